-- sim:trace: filters, limits, and the invariant that tracing does not change the run.

local fails = require("support.expect").fails
local group = require "support.group"

-- Traces five multicasts from ann and a unicast from bob to cho. `extra` may add more activity.
local function traced(options, extra)
  local g, lines, events = group.new(), {}, {}
  options.print = function(text, event)
    lines[#lines + 1] = text
    events[#events + 1] = event
  end
  local t = g.sim:trace(options)
  for i = 1, 5 do g.ann:send(tostring(i)) end
  g.bob:send("psst", { to = "cho" })
  if extra then extra(g) end
  g.sim:run "1s"
  return table.concat(lines, "\n"), events, t, g
end

local function assert_all(events, field, value)
  assert.is_true(#events > 0)
  for _, event in ipairs(events) do assert.equal(value, event[field]) end
end

describe("a trace", function()
  it("filters by member, layer and direction, and prints one line per event", function()
    local text, events = traced { member = "bob", layer = "nakack", direction = "up", type = "msg" }
    assert.equal(" 6001.000000ms bob      nakack         up         ann|2    "
      .. "nakack msg #3..7 x5 from ann, 5 B\n"
      .. " 6001.000000ms bob      nakack         pass up    ann|2    "
      .. "nakack msg #3..7 x5 from ann, 5 B", text)
    local e = events[1]
    assert.equal("bob nakack up ann 3 7 5 5",
      table.concat({ e.member, e.layer, e.kind, e.from, e.seqno, e.last, e.count, e.bytes }, " "))
    assert.equal("ann 2", events[1].coordinator .. " " .. events[1].view)
    assert.equal(6001e6, events[1].time)
    assert.equal("nakack msg", e.label)
  end)

  it("filters by type, sender, seqno range and body #slow", function()
    local _, events = traced { type = "highest" }
    assert_all(events, "type", "highest")
    _, events = traced { from = "bob", to = "cho", member = "cho" }
    assert_all(events, "to", "cho")
    _, events = traced { layer = "app", seqno = "6..9" }
    assert.equal(3, #events)
    _, events = traced { layer = "app", seqno = { 8, 9 } }
    assert.equal(0, #events)
    _, events = traced { body = "psst", direction = "down" }
    assert_all(events, "member", "bob")
  end)

  it("shows events, views, timers and packets", function()
    local _, events = traced({ event = "view", layer = "app", time = "1h" }, function(g)
      g.sim:kill "cho"
      g.sim:run "2min"
    end)
    assert_all(events, "label", "view")
    _, events = traced { timer = true, member = "ann" }
    assert_all(events, "kind", "timer")
    _, events = traced({ packet = "lost" }, function(g) g.sim:set { loss = 1 } end)
    assert_all(events, "label", "random loss")
  end)

  it("prints and counts only the events that a predicate accepts", function()
    local _, events = traced { where = function(e) return (e.bytes or 0) == 4 end, count = 3 }
    assert_all(events, "bytes", 4)
    assert.equal(3, #events)
    local text = traced { where = function(event) return event.nothing.there end }
    assert.truthy(text:find("trace 1 ended: ", 1, true), text)
  end)

  it("reports when it reaches its count and time limits #slow", function()
    local text, events, t = traced { count = 2, time = "500ms" }
    assert.equal(2, #events)
    assert.truthy(text:find("trace 1: printed 2 events; the rest are only counted", 1, true), text)
    assert.truthy(text:match "trace 1 ended after 500ms, (%d+) more suppressed$", text)
    assert.truthy(tostring(t):match "^trace 1, ended: 2 events, %d+ more suppressed$", tostring(t))
    text, events = traced { direction = "down", time = "5ms" }
    for _, event in ipairs(events) do assert.is_true(event.time <= 6005e6) end
    assert.truthy(text:find("trace 1 ended after 5ms$"), text)
    assert.equal(100, #select(2, traced {}))
    fails("option 'count' must be between 1 and", traced, { count = 0 })
    fails("no layer called 'nakak' has a header", traced, { header = "nakak" })
    fails("option 'where' must be a function", traced, { where = 5 })
  end)

  it("does not change the run", function()
    local plain = group.new()
    for i = 1, 5 do plain.ann:send(tostring(i)) end
    plain.bob:send("psst", { to = "cho" })
    plain.sim:run "1s"
    local _, _, t, g = traced { count = 100000, time = "1h" }
    assert.equal(plain.sim:hash(), g.sim:hash())
    t:stop()
    t:stop()
    assert.equal(0, #g.sim.world.traces)
  end)

  it("hides remote inspection traffic unless `internal` is set", function()
    local remote = require "neap.debug.remote"
    local function shown(internal)
      local view_id, count = nil, 0
      local _, events = traced({ layer = "app", direction = "up", internal = internal }, function(g)
        view_id = g:call(function() return remote.member(g.ann, "bob"):view().id end)
      end)
      assert.equal("ann|2", view_id)
      for _, event in ipairs(events) do
        if event.to == "bob" or event.to == "ann" then count = count + 1 end
      end
      return count
    end
    assert.equal(0, shown(nil))
    assert.equal(2, shown(true)) -- The request and its reply.
  end)

  it("is refused when 16 traces are already active", function()
    local g = group.new()
    for _ = 1, 16 do g.sim:trace {} end
    fails("too many active traces; stop one first", g.sim.trace, g.sim, {})
  end)
end)
