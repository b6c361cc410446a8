-- Transfers a 6 MB state over real sockets, in both modes, while the provider multicasts.

local neap = require "neap"

local PORTS = { applied = 7711, barrier = 7712 }
local CHUNK, CHUNKS = ("x"):rep(500000), 12

local function join(name, mode, on)
  return assert(neap.join("state", { stack = "state", name = name, on = on, with = {
    state_transfer = { mode = mode },
    udp = { group = "239.7.7.11:" .. PORTS[mode] },
  } }))
end

-- bob fetches ann's state when he joins and once more. It is her message count and padding.
local function transfer(mode)
  local count, bytes, replayed, ok = { ann = 0, bob = 0 }, 0, 0, nil
  neap.run(function()
    local ann = join("ann", mode, {
      message = function() count.ann = count.ann + 1 end,
      state_request = function(out)
        out:write(("%-20d"):format(count.ann))
        for _ = 1, CHUNKS do out:write(CHUNK) end
      end,
    })
    local first, text
    local bob = join("bob", mode, {
      message = function(msg)
        if msg.replayed then replayed = replayed + 1 else count.bob = count.bob + 1 end
      end,
      state = {
        begin = function() text = nil end,
        chunk = function(part)
          text = text or part
          bytes = bytes + #part
        end,
        commit = function() count.bob, first = tonumber(text:match "%d+"), text end,
      },
    })
    local sending = true
    neap.spawn(function()
      while sending do
        ann:send "one more"
        neap.sleep "1ms"
      end
    end)
    while count.ann <= 20 do neap.sleep "1ms" end
    ok = bob:get_state { timeout = "20s" }
    sending = false
    assert(first)
    assert(ann:send("last", { rsvp = "delivery" }))
    bob:close()
    ann:close()
  end)
  return ok, bytes, count, replayed
end

for _, mode in ipairs { "applied", "barrier" } do
  describe("state transfer over real sockets, mode " .. mode .. " #real", function()
    it("delivers the whole state and every later message", function()
      local ok, bytes, count, replayed = transfer(mode)
      assert.is_true(ok)
      assert.equal(2 * (#CHUNK * CHUNKS + 20), bytes)
      assert.same({ count.ann, 0 }, { count.bob, replayed })
    end)
  end)
end

it("hands the state on through restarted processes that never call get_state #real #slow",
  function()
  local build = require "support.build"
  local program = build.write("successor.lua", [[
    local neap = require "neap"
    neap.run(function()
      local balance, has_provided = arg[1] == "ann" and "100" or nil, false
      local channel = assert(neap.join("succession", { stack = "state", name = arg[1],
        with = { udp = { group = "239.7.7.11:7713" } }, on = {
          state_request = function()
            has_provided = true
            return balance
          end,
          state = function(text) balance = text end,
        } }))
      local function await(condition)
        for _ = 1, 2000 do
          if condition() then return end
          neap.sleep "10ms"
        end
      end
      await(function() return balance end)
      print(arg[1], balance)
      io.stdout:flush()
      await(function() return arg[1] == "cho" or has_provided end)
      await(function() return not channel.state_transfer.providing end)
      channel:leave()
    end)
  ]])
  local function start(name)
    local pipe = assert(io.popen(("timeout 60 %s run %s %s"):format(build.neap, program, name)))
    return pipe, pipe:read "*l"
  end
  local previous
  for _, name in ipairs { "ann", "bob", "cho" } do
    local pipe, line = start(name)
    if previous then previous:close() end
    previous = pipe
    assert.equal(name .. "\t100", line)
  end
  previous:close()
end)
