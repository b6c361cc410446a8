-- Two raft clusters with the same group and member names, which a simulation cannot have.

local build = require "support.build"
local expect = require "support.expect"
local namespace = require "support.namespace"

local PROGRAM = [[
  local ffi, neap = require "ffi", require "neap"
  ffi.cdef "int setenv(const char *, const char *, int);"
  local directory, transport, second_voters, second_label = unpack(arg)
  local function stack(s)
    if transport == "udp" then return s.extend("raft", { "" }) end
    return s.extend("raft", { "", s.over_tcp { bind_port = 7800 },
      s.tcpping { initial_hosts = "127.0.0.1[7800]", port_range = 8 } })
  end
  local function await(condition) repeat neap.sleep "10ms" until condition() end
  local function install(owner, voters, label)
    ffi.C.setenv("NEAP_CLUSTER_LABEL", label or "", 1)
    local replicas = {}
    for name in voters:gmatch "%a+" do
      local raft = { voters = voters, directory = directory .. "/" .. owner .. name,
        heartbeat_interval = "300ms", election_timeout = "2s" } -- Heartbeats then go by name.
      replicas[name] = neap.assert(neap.replicate("shop",
        { name = name, stack = stack, with = { raft = raft } }))
    end
    return replicas
  end
  neap.run(function()
    local first = install("first", "ann,bob,cho")
    neap.assert(first.ann:linearizable_map "m":cas("owner", nil, "first"))
    if not second_label then -- Members that hear the first cluster name them found no other.
      for _, replica in pairs(first) do replica.channel:leave() end
    end
    local second = install("second", second_voters, second_label)
    neap.assert(second.ann:linearizable_map "m":cas("owner", nil, "second"))
    if not second_label then first = install("first", "ann,bob,cho") end
    for _, replicas in ipairs { first, second } do
      for _, name in ipairs { "ann", "bob", "cho" } do
        await(function()
          for _, replica in pairs(replicas) do replica.channel.raft:transfer(name) end
          return replicas[name].channel.raft.role == "leader"
        end)
        for _, replica in pairs(replicas) do
          neap.assert(replica:linearizable_map "m":get "owner")
        end
      end
    end
    await(function() -- Once the namesakes are known, none gets the others' heartbeats.
      local before = second.bob.channel.raft.foreign
      neap.sleep "1s"
      return second.bob.channel.raft.foreign == before
    end)
    print(("owners: %s %s"):format(first.bob:linearizable_map "m":get "owner",
      second.bob:linearizable_map "m":get "owner"))
    os.exit(0)
  end)]]

describe("two raft installations with the same names #real #once", function()
  setup(namespace.enter)
  teardown(namespace.leave)

  for _, transport in ipairs { "udp", "tcp" } do
    for by, second in pairs { lists = "ann,bob,cho,dan", labels = "ann,bob,cho staging" } do
      local tag = by == "labels" and transport == "udp" and "" or " #slow"
      it(("are separated by their %s, over %s"):format(by, transport) .. tag, function()
        local directory = build.temp_dir()
        finally(function() build.run("rm -r " .. directory) end)
        expect.has(build.run(("timeout 60 %s run %s %s %s %s"):format(build.neap,
          build.write("raft_installations.lua", PROGRAM), directory, transport, second)),
          "owners: first second")
      end)
    end
  end
end)
