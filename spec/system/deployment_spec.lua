-- Three hosts without multicast that find each other through DNS, and encrypt their traffic.

local C = require "neap.base.cdef"
local build = require "support.build"
local deployment = require "support.deployment"
local dnsmasq = require "support.dnsmasq"
local netns = require "support.netns"

local NAMES = { "ann", "bob", "cho" }
local TRANSPORTS = {
  tcp = 'tcp { interface = "eth0" }',
  udp = 'udp { interface = "eth0", bind_port = 7800, multicast = false }',
}
local STACK = [[return extend("secure", {
  "Encrypted, with discovery through DNS.",
  replace("udp", %s),
  replace("ping", dns_ping { dns_query = "members.test", dns_address = "%s", port_range = 0 }),
  encrypt { key_file = "%s" },
  fd_all { timeout = "6s", interval = "1s" },
})]]
local NO_MULTICAST = [[nft 'table ip host { chain output {
  type filter hook output priority 0; ip daddr 224.0.0.0/4 drop; }; }']]
local EAVESDROPPER = "luajit spec/support/fixtures/eavesdropper.lua "

local function key_file(net, name) return ("%s/%s.key"):format(net.dir, name) end

-- Adds a key to the operator's file, and returns its id.
local function new_key(net)
  return build.run(build.neap .. " keygen " .. key_file(net, "operator")):match(("%x"):rep(8))
end

local function distribute_keys(net)
  for _, name in ipairs(NAMES) do
    net:run(name, ("cp -p %s %s"):format(key_file(net, "operator"), key_file(net, name)))
  end
end

local function reload_keys(net, members)
  distribute_keys(net)
  for _, name in ipairs(NAMES) do members:repl(name, name .. ".encrypt:reload()") end
end

local function read_number(members, name, attribute)
  return assert(tonumber(members:repl(name, name .. "." .. attribute):match "(%d+)%s*$"))
end

local function start_group(net, transport)
  local members, addresses = deployment.new(net), {}
  for index, name in ipairs(NAMES) do addresses[index] = net:address(name) end
  local dns = dnsmasq.start(net, "dns", { hosts = { ["members.test"] = addresses } })
  for _, name in ipairs(NAMES) do
    net:run(name, NO_MULTICAST)
    members:start(name, STACK:format(TRANSPORTS[transport], dns.address, key_file(net, name)))
  end
  members:await_view(NAMES)
  members:await_traffic(NAMES)
  return members
end

local function partition_and_heal(net, members)
  net:partition({ "ann" }, { "bob", "cho" })
  members:await_view { "ann" }
  members:await_view { "bob", "cho" }
  net:heal()
  members:await_view(NAMES)
  members:await_traffic(NAMES)
end

local function rotate_key(net, members, old_id)
  local id = new_key(net)
  reload_keys(net, members)
  members:repl("bob",
    ('neap.assert(bob.stack:set({ encrypt = { key_id = "%s" } }, { all = true }))'):format(id))
  members:await_traffic(NAMES)
  net:run("ann", ("sed -i /%s/d %s"):format(old_id, key_file(net, "operator")))
  reload_keys(net, members)
  members:await_traffic(NAMES)
  for _, name in ipairs(NAMES) do
    assert.matches(id, members:repl(name, name .. ".encrypt.key_in_use"))
    assert.equal(1, read_number(members, name, "encrypt.keys"))
  end
end

local function assert_no_plaintext(capture)
  local bytes = build.read(capture)
  assert.is_true(#bytes > 500000)
  assert.truthy(bytes:find("\7members\4test", 1, true)) -- DNS is not encrypted.
  assert.is_nil(bytes:find("classified", 1, true)) -- The group's name and the payloads.
  -- A member address.
  assert.is_nil(bytes:find("neap" .. string.char(C.NEAP_PROTOCOL_VERSION), 1, true))
end

local function dropped_replays(members)
  local sum = 0
  for _, name in ipairs(NAMES) do
    sum = sum + read_number(members, name, "encrypt.dropped_replay")
  end
  return sum
end

local function replay(net, members, capture)
  local before = dropped_replays(members)
  local report = net:run("eve", EAVESDROPPER .. "replay " .. capture .. " 7800 7903")
  members:await_traffic(NAMES)
  local dropped = dropped_replays(members) - before
  assert.is_true(dropped > 50, ("%s, but %d packets were dropped"):format(report, dropped))
end

describe("an encrypted group without multicast #real #slow", function()
  for _, transport in ipairs { "tcp", "udp" } do
    it(("forms, merges, resists a replay and rotates its key over %s"):format(transport), function()
      local reason = netns.unavailable() or dnsmasq.unavailable()
      if reason then pending(reason) return end
      netns.with({ "ann", "bob", "cho", "dns", "eve" }, function(net)
        local capture, first_key = net.dir .. "/capture", new_key(net)
        local recorder = net:spawn("ann", EAVESDROPPER .. "record " .. capture)
        net:await(20, function() return recorder:output():find "recording" end, "no recorder")
        distribute_keys(net)
        local members = start_group(net, transport)
        partition_and_heal(net, members)

        local view = members:await_view(NAMES)
        replay(net, members, capture) -- While the recorded key is still in use.
        rotate_key(net, members, first_key)
        recorder:kill()
        assert_no_plaintext(capture)
        assert.equal(view, members:await_view(NAMES))
        for _, name in ipairs(NAMES) do assert.is_nil(members:output(name):match "GAP[^\n]*") end
      end)
    end)
  end
end)
