-- Groups so large that most members multicast only some of their heartbeats.

local group = require "support.group"
local keys = require "neap.base.keys"
local neap = require "neap"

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

  it("delivers only some of the idle members' packets to each member #slow", function()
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
    it(("excludes %s within 12 s #slow"):format(title), function()
      local g, names = start_together()
      g:run "3s"
      for _, range in ipairs(dead) do kill(g, names, unpack(range)) end
      g:wait(names, 12e9)
      g:close()
    end)
  end

  -- The coordinator reports the silence to its successor after about 4 s.
  for _, seconds in ipairs { 3, 7 } do
    it(("excludes a member within 12 s if the coordinator leaves after %d s #slow"):format(seconds),
      function()
        local g, names = start_together()
        g:run("3s"):kill(table.remove(names)):run(seconds .. "s"):leave(table.remove(names, 1))
        g:wait(names, (12 - seconds) * 1e9)
        g:close()
      end)
  end

  for _, how in ipairs { "leave", "crash" } do
    local title = ("excludes a dead host within 12 s if the 20 oldest members %s"):format(how)
    it(title .. " #slow", function()
      local g, names = start_together()
      g:run("3s"):kill(table.remove(names)):run "6s"
      for _ = 1, 20 do
        local name = table.remove(names, 1)
        if how == "leave" then g:leave(name) else g.sim:kill(name) end
      end
      g:wait(names, 6e9)
      g:close()
    end)
  end

  it("leaves it to the oldest members to suspect dead hosts #slow", function()
    local g, names = start_together()
    g:run "3s"
    for _ = 1, 4 do g:kill(table.remove(names)) end
    g:wait(names, 12e9)
    assert(g:total("fd_all", "suspected") <= 4 * 17, g:total("fd_all", "suspected"))
    g:close()
  end)

  -- As in a rolling restart that begins with the oldest member.
  for _, case in ipairs { { 0.75, "leave" }, { 1, "crash" }, { 3, "leave" } } do
    local seconds, how = unpack(case)
    it(("excludes a dead host within 12 s if coordinators %s every %g s"):format(how, seconds)
      .. " #slow",
      function()
        local g, names = start_together()
        local dead, paused = table.remove(names, 50), names[40]
        g:run("3s"):kill(dead).sim:pause(paused)
        g.sim:spawn(function()
          neap.sleep "5s"
          g.sim:resume(paused)
        end)
        for _ = 1, 12 / seconds do
          local name = table.remove(names, 1)
          if how == "leave" then g:leave(name) else g.sim:kill(name) end
          g:run(seconds .. "s")
        end
        local members = keys.set(g:last_view(names[#names]).members)
        assert.is_nil(members[dead])
        g:wait(names, 10e9)
        for _, view in ipairs(g.views[names[1]]) do assert.is_false(view.merged) end
        g:close()
      end)
  end

  it("does not take dead hosts for bad links after two changes of coordinator #slow", function()
    local g, names = start_together()
    kill(g:run "3s", names, 30, SIZE)
    g:run("2s"):leave(table.remove(names, 1)):run("4.5s"):leave(table.remove(names, 1))
    g:wait(names, 5.5e9)
    for _, name in ipairs(names) do assert.equal(0, g[name].fd_all.bad_links) end
    g:close()
  end)

  it("keeps a member that pauses for 5 s while the coordinator leaves #slow", function()
    local g, names = start_together()
    g:run("3s").sim:pause(names[SIZE])
    g:leave(table.remove(names, 1)):run("5s").sim:resume(names[SIZE - 1])
    local view = g:view(names[1])
    assert.equal(view, g:run("3s"):agree(names):view(names[1]))
    g:close()
  end)

  it("finds a failed link between two young members within the documented time #slow", function()
    local g, names = start_together()
    g.sim:cut { from = names[40], to = table.remove(names) }
    g:wait(names, (2 + SIZE / 160) * 8e9)
    g:close()
  end)
end)
