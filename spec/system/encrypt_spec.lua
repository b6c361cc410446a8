-- The encrypt layer on real sockets.

local Field = require "neap.wire.field"
local build = require "support.build"
local capture_reader = require "neap.wire.capture_reader"
local expect = require "support.expect"
local fs = require "neap.base.fs"
local namespace = require "support.namespace"
local processes = require "support.processes"
local sealing = require "support.sealing"

describe("encrypt on a real network #real", function()
  setup(namespace.enter)
  teardown(namespace.leave)

  local key = sealing.new_key()

  -- Joins with a fixed seed and sends one message. Returns the output and the exit status.
  local function run_member(key_file, capture)
    local path = build.write("encrypt/member.lua", [[
      local neap = require "neap"
      local core = require "neap.core"
      local new_world = core.real
      function core.real() return new_world(1) end
      neap.run(function()
        local ann, _, detail = neap.join("chat", { name = "ann", stack = "secure",
          with = { gms = { join_timeout = "10ms" } } })
        assert(ann, detail):on("message", function() end)
        assert(neap.capture(arg[1]))
        assert(ann:send("attack at dawn", { rsvp = true }))
        neap.capture(false)
        neap.stop()
      end)]])
    return build.run(("NEAP_KEY_FILE=%s timeout 60 %s run %s %s"):format(key_file, build.neap, path,
      capture or "/dev/null"))
  end

  it("refuses to run without a usable key file", function()
    for path, message in pairs { [""] = "no key file: create one with `neap keygen FILE`, and "
      .. "name it in key_file, or in NEAP_KEY_FILE",
      ["/none"] = "key file /none: No such file or directory" } do
      local text, status = run_member(path)
      assert.equal(1, status)
      expect.has(text, "encrypt: cannot open: " .. message)
    end
  end)

  it("is required of a member that has a key file #slow", function()
    local path = build.write("encrypt/plain.lua", [[
      local neap = require "neap"
      neap.run(function()
        assert(neap.join("chat", { stack = "tcp", with = { gms = { join_timeout = "10ms" } } }))
        neap.stop()
      end)]])
    local function run(file)
      return build.run(("NEAP_LOG=warning NEAP_KEY_FILE=%s timeout 60 %s run %s")
        :format(file, build.neap, path))
    end
    local text, status = run "group.key"
    expect.has(text, "join: NEAP_KEY_FILE is set, but the stack has no encrypt layer")
    assert.equal(1, status)
    assert.same({ "", 0 }, { run "" })
  end)

  it("seals with the key of the file, and draws a new session at each start (E3) #slow", function()
    local sessions = {}
    for n = 1, 2 do
      local capture, found = build.write("encrypt/capture", ""), false
      assert.same({ "", 0 }, { run_member(sealing.write(nil, key), capture) })
      assert(capture_reader.read(fs.read_file(capture), function(item)
        sessions[n] = item.sealed.session
        assert.is_nil(sealing.open(item.bytes))
        found = found or sealing.open(item.bytes, Field.bytes(key.hex)):find "attack at dawn"
      end))
      assert.is_truthy(found)
    end
    assert.not_equal(sessions[1], sessions[2])
  end)

  local tcp = build.write("encrypt/tcp_secure.lua",
    'return extend("tcp", { before("tcp", encrypt {}) })')
  for transport, stack in pairs { udp = "secure", tcp = tcp } do
    it("carries the traffic of three processes over " .. transport .. " #slow", function()
      local members, key_file = {}, sealing.write(nil, key)
      for index, name in ipairs { "ann", "bob", "cho" } do
        members[index] = { name = name, members = 3, multicasts = 2000, unicasts = 200, size = 1000,
          stack = stack, time = 50, show = "encrypt", ["encrypt.key_file"] = key_file,
          [transport .. ".max_packet"] = "1472B" } -- Small packets use segmentation offload.
      end
      local results = processes.run(members)
      for _, member in ipairs(members) do
        local result = results[member.name]
        assert.is_falsy(result.failed, results.text)
        for _, sender in ipairs(members) do
          assert.same({ 2000, 0 },
            { result.received[sender.name].multicasts, result.received[sender.name].wrong })
        end
        assert.equal(0, result.attr["encrypt.dropped_bad_tag"])
      end
    end)
  end
end)
