-- neap recover. The guide on operating raft also recovers a cluster of three from a backup.

local build = require "support.build"
local expect = require "support.expect"
local namespace = require "support.namespace"

-- Appends an entry, and prints the state, the index and the cluster's id.
local MEMBER = [[
  local neap = require "neap"
  local state = ""
  neap.run(function()
    local channel = neap.assert(neap.join("recover", { stack = "raft", name = "ann",
      with = { raft = { voters = "ann", snapshot_bytes = arg[2] } },
      on = { message = function(msg) state = state .. msg.body end,
        state_request = function() return state end, state = function(s) state = s end } }))
    local _, index = neap.assert(channel:send(arg[1], { rsvp = true }))
    print(("result %s %d %s"):format(state, index, channel.raft:status().cluster))
    if arg[1] == "crash" then os.execute "kill -KILL $PPID" end
    neap.sleep "50ms"
    channel:leave()
  end)]]

describe("neap recover #real #once", function()
  local directory
  setup(namespace.enter)
  teardown(namespace.leave)
  before_each(function() directory = build.temp_dir() end)
  after_each(function() build.run("rm -r " .. directory) end)

  local function append(entry, snapshot_bytes)
    local text = build.run(("NEAP_DATA_DIR=%s timeout 60 %s run %s %s %s"):format(directory,
      build.neap, build.write("recover_member.lua", MEMBER), entry, snapshot_bytes or "16MB"))
    local state, index, cluster = text:match "result (%S+) (%d+) (%x+)"
    return state or text, tonumber(index), cluster
  end

  local function recover(flags, status)
    local text, code = build.run(("%s recover %s %s"):format(build.neap, directory, flags))
    assert.equal(status, code, text)
    return text
  end

  for _, snapshot_bytes in ipairs { "16MB", "1B" } do
    local title = "keeps the state and advances the index, with snapshots after " .. snapshot_bytes
    it(title .. (snapshot_bytes == "16MB" and "" or " #slow"), function()
      append("a", snapshot_bytes)
      local _, before, old = append("b", snapshot_bytes)
      expect.has(recover("", 1), "ann in group recover, cluster " .. old)
      assert.equal(old, select(3, append("c", snapshot_bytes)))
      for round, expected in ipairs { "abcd", "abcdd" } do
        expect.has(recover("--force", 0), "may\nhave been lost")
        local state, index, cluster = append("d", snapshot_bytes)
        assert.equal(expected, state)
        assert.is_true(index > before + round * 2 ^ 32)
        assert.are_not.equal(old, cluster)
      end
    end)
  end

  it("warns of a state that differed from the majority's #slow", function()
    local script = build.write("recover_outvoted.lua", [[
      local neap = require "neap"
      neap.run(function()
        local replica
        for _, name in ipairs { "ann", "bob", "cho" } do
          replica = neap.assert(neap.replicate("recover", { name = name, on = { error = print },
            with = { raft = { voters = "ann,bob,cho", snapshot_bytes = "1B",
              directory = arg[1] .. "/" .. name } },
            apply = os.clock, restore = os.clock, snapshot = function() return name == "cho" end }))
        end
        repeat until select(2, replica:submit "next") == "refused"
        neap.stop()
      end)]])
    build.run(("timeout 60 %s run %s %s"):format(build.neap, script, directory))
    for name, is_outvoted in pairs { ann = false, cho = true } do
      local text = build.run(("%s recover %s/%s"):format(build.neap, directory, name))
      assert.equal(is_outvoted, text:find "differed from the majority's" ~= nil, text)
    end
  end)

  it("changes nothing without --force, and needs no permission to write #slow", function()
    local copy = ("'%s/a?%%41#'"):format(directory)
    local function list() return (build.run(("cd %s; stat -c %%y . *; cksum *"):format(copy))) end
    local function describe_copy(change)
      build.run(("cd %s; mkdir %s; cp raft.* %s; cd %s && %s"):format(directory, copy, copy, copy,
        change))
      local before, command = list(), ("%s recover %s"):format(build.neap, copy)
      local text = build.run(command)
      build.run("chmod -R a-w " .. copy)
      local prefix = build.run "id -u" == "0\n" and "setpriv --bounding-set -dac_override " or ""
      assert.equal(text, (build.run(prefix .. command)))
      assert.equal(before, list())
      build.run(("chmod -R u+w %s; rm -r %s"):format(copy, copy))
      return text
    end
    append "crash"
    local text = describe_copy "true"
    expect.has(text, "nothing was changed")
    assert.equal(text, describe_copy "rm raft.db-shm")
    assert.equal(text, describe_copy "sqlite3 raft.db 'PRAGMA wal_checkpoint'")
    assert.equal(text, describe_copy [[sqlite3 raft.db "VACUUM INTO 'b'"; rm raft.*; mv b raft.db]])
    expect.has(describe_copy "rm raft.db-wal", "is corrupt")
    expect.has(describe_copy "truncate -s 0 raft.db", "is corrupt")
    expect.has(recover("--force", 0), text:match "[^\n]*")
  end)

  it("ends the verdict on an outvoted member #slow", function()
    local program = build.write("recover_outvoted.lua", [[
      local neap = require "neap"
      neap.run(function()
        local function start(name, directory)
          return neap.assert(neap.replicate("recover", { name = name, on = { error = print },
            with = { raft = { voters = "ann", directory = directory, snapshot_bytes = "1B" } },
            apply = os.clock, restore = os.clock, snapshot = function() return name end }))
        end
        local bob = start("bob", arg[1])
        local ann = arg[2] and start("ann", arg[2])
        while ann and bob.channel.raft.outvoted == 0 do
          bob:submit "next"
          neap.sleep "50ms"
        end
        print("result", select(2, bob:submit "next") or "served")
        neap.stop()
      end)]])
    local command = ("timeout 60 %s run %s %s"):format(build.neap, program, directory)
    expect.has(build.run(("%s %s/ann"):format(command, directory)), "result\trefused")
    recover("--force", 0)
    expect.has(build.run(command), "result\tserved")
  end)

  it("is the only way to start from a backup #slow", function()
    append "a"
    assert.same({ "", 0 }, { build.run(("cd %s && sqlite3 raft.db \"VACUUM INTO 'backup'\" && "
      .. "rm raft.db* && mv backup raft.db"):format(directory)) })
    expect.has(recover("", 1), "nothing was changed")
    expect.has(append "b", "restore a backup of raft with `neap recover`")
    recover("--force", 0)
    assert.equal("ac", (append "c"))
  end)

  it("refuses a missing, corrupt or open store #slow", function()
    expect.has(recover("--force", 1), "raft.db does not exist")
    append "a"
    for _, flags in ipairs { "", "--force" } do
      local text = build.run(("flock %s/raft.db-lock %s recover %s %s"):format(directory,
        build.neap, flags, directory))
      expect.has(text, "is in use; stop its member first")
    end
    expect.has(build.run(("%s recover %s/raft.db"):format(build.neap, directory)), "is a file")
    build.run(("truncate -s 5000 %s/raft.db"):format(directory))
    expect.has(recover("--force", 1), "is corrupt")
  end)
end)
