-- Slow message handlers on a real network. The cases count handler calls instead of measuring time,
-- so a loaded machine does not affect them.

local build = require "support.build"
local namespace = require "support.namespace"

local PRELUDE = [[
local neap, uv = require "neap", require "luv"
local function join(name, on, group)
  return neap.assert(neap.join(group or "slow", { stack = "lan", name = name, on = on,
    with = { gms = { join_timeout = "100ms", leave_timeout = "20s" } } }))
end
local function await(condition) repeat neap.sleep "1ms" until condition() end
local function send(channel, count) for index = 1, count do channel:send(tostring(index)) end end

-- A handler that takes longer than a time slice. `longest` is the number of calls in a row that
-- a luv timer or a sleeping coroutine has had to wait for.
local calls, received, longest, seen_by_luv, seen_by_neap = 0, 0, 0, 0, 0
local function slow(msg)
  received = received + 1
  assert(msg.body == tostring(received))
  calls = calls + 1
  longest = math.max(longest, calls - seen_by_luv, calls - seen_by_neap)
  uv.sleep(6)
end
local function watch()
  uv.new_timer():start(1, 1, function() seen_by_luv = calls end)
  neap.spawn(await, function() seen_by_neap = calls end)
end
]]

local function prints(expected, body)
  local source = ("%s neap.run(function() watch()\n%s\nneap.stop() end)"):format(PRELUDE, body)
  assert.same({ expected .. "\n", 0 }, { build.run(("NEAP_LOG=error timeout -s KILL 60 %s run %s")
    :format(build.neap, build.write("slow_handler/case.lua", source))) })
end

local function is_fair(body)
  prints("fair", body .. [[

    await(function() return received == 40 end)
    print(longest <= 5 and "fair" or longest)]])
end

describe("a slow handler #real", function()
  setup(namespace.enter)
  teardown(namespace.leave)

  it("does not starve timers and coroutines", function()
    is_fair [[send(join("ann", { message = slow }), 40)]]
  end)

  it("does not starve them with messages that waited for a handler #slow", function()
    is_fair [[
      local ann = join "ann"
      send(ann, 40)
      await(function() return ann.nakack:windows()[1].received >= 40 end)
      ann:on("message", slow)]]
  end)

  it("does not starve them with messages that waited for a suspended call #slow", function()
    is_fair [[
      send(join("ann", { message = function(msg)
        if received == 0 then neap.sleep "20ms" end
        slow(msg)
      end }), 40)]]
  end)

  it("does not starve them with batches #slow", function()
    prints("fair", [[
      local count = 0
      send(join("ann", { batch = function(list)
        count = count + #list
        slow { body = tostring(received + 1) }
      end }), 5000)
      await(function() return count == 5000 end)
      print(longest <= 5 and "fair" or longest)]])
  end)

  it("does not starve another channel #slow", function()
    prints("true", [[
      local behind
      local ann = join("ann", { message = slow })
      local bob = join("bob", { message = function() behind = received end }, "other")
      send(ann, 40)
      send(bob, 1)
      await(function() return behind end)
      print(behind < 20)]])
  end)

  it("lets the stack answer, and sees a view only after the earlier messages #slow", function()
    prints("true\t200", [[
      local at_view
      local ann = join("ann", { message = slow, view = function(view)
        if view.left[1] then at_view = received end
      end })
      local bob = join("bob", { message = type })
      await(function() return #ann:view().members == 2 and #bob:view().members == 2 end)
      send(bob, 200)
      assert(select("#", bob:leave()) == 1)
      local at_leave = received
      await(function() return at_view end)
      print(at_leave < 200, at_view)]])
  end)

  it("gets the messages that arrived before its member left #slow", function()
    prints("40", [[
      local ann = join("ann", { message = slow })
      send(ann, 40)
      await(function() return received > 0 end)
      ann:leave()
      print(received)]])
  end)
end)
