-- Groups so large that most members multicast only some of their heartbeats.

local group = require "support.group"

local SIZE = 66 -- The stride is 3.

-- Starts all members within half a second. Returns the group and the names in view order.
local function start_together()
  local g, names = group.empty { stack = "lan", checking = false }, {}
  for index = 1, SIZE do
    names[index] = "m" .. index
    g:join(names[index]):run "7ms"
  end
  g:wait(names, 2e9)
  return g, { unpack(g:last_view("m1").members) }
end

local function kill(g, names, first, last)
  for _ = first, last do g:kill(table.remove(names, first)) end
end

describe("a large group #once", function()
  it("forms without a view per joiner, or all requests of all joiners", function()
    local g, names = start_together()
    assert(g:gms(names[1]).views <= 0.75 * SIZE, g:gms(names[1]).views)
    assert(g:total("ping", "requests_sent") <= 5 * SIZE, g:total("ping", "requests_sent"))
    g:close()
  end)

  it("delivers only some of the idle members' packets to each member", function()
    local g = start_together():run "10s"
    local before = g.sim:counts().arrived
    local received = (g:run("24s").sim:counts().arrived - before) / SIZE
    local heartbeats = 24 / 1.6 * (SIZE - 1)
    assert(received <= 0.7 * heartbeats, received)
    assert.equal(0, g:total("fd_all", "suspected"))
    g:close()
  end)

  for title, dead in pairs {
    ["the youngest member"] = { { SIZE, SIZE } },
    ["the coordinator and the youngest member"] = { { SIZE, SIZE }, { 1, 1 } },
    ["most of the younger members"] = { { 21, SIZE } },
  } do
    it(("excludes %s within 12 s"):format(title), function()
      local g, names = start_together()
      g:run "3s"
      for _, range in ipairs(dead) do kill(g, names, unpack(range)) end
      g:wait(names, 12e9)
      g:close()
    end)
  end

  -- The coordinator reports the silence to its successor after about 4 s.
  for _, seconds in ipairs { 3, 7 } do
    it(("excludes a member within 12 s if the coordinator leaves after %d s"):format(seconds),
      function()
        local g, names = start_together()
        g:run("3s"):kill(table.remove(names)):run(seconds .. "s"):leave(table.remove(names, 1))
        g:wait(names, (12 - seconds) * 1e9)
        g:close()
      end)
  end

  it("keeps a member that pauses for 5 s while the coordinator leaves", function()
    local g, names = start_together()
    g:run("3s").sim:pause(names[SIZE])
    g:leave(table.remove(names, 1)):run("5s").sim:resume(names[SIZE - 1])
    local view = g:view(names[1])
    assert.equal(view, g:run("3s"):agree(names):view(names[1]))
    g:close()
  end)

  it("finds a failed link between two young members within the documented time", function()
    local g, names = start_together()
    g.sim:cut { from = names[40], to = table.remove(names) }
    g:wait(names, (2 + SIZE / 160) * 8e9)
    g:close()
  end)
end)
