-- trace: a line for each move that fits, until its limit; the run stays the same.

local fails = require("support.expect").fails
local group = require "support.group"

-- What is traced while ann sends five and bob one to cho.
local function traced(options, story)
  local g, lines, rows = group.new(), {}, {}
  options.print = function(text, row)
    lines[#lines + 1] = text
    rows[#rows + 1] = row
  end
  local t = g.sim:trace(options)
  for i = 1, 5 do g.ann:send(tostring(i)) end
  g.bob:send("psst", { to = "cho" })
  if story then story(g) end
  g.sim:run "1s"
  return table.concat(lines, "\n"), rows, t, g
end

local function all(rows, field, value)
  assert.is_true(#rows > 0)
  for _, row in ipairs(rows) do assert.equal(value, row[field]) end
end

describe("a trace", function()
  it("shows by member, layer and direction, a line each", function()
    local text, rows = traced { member = "bob", layer = "nakack", direction = "up", type = "msg" }
    assert.equal(" 6001.000000ms bob      nakack         up         ann|2    "
      .. "nakack msg #3..7 x5 from ann, 5 B", text)
    assert.equal("bob nakack up ann 3 7 5 5", table.concat({ rows[1].member, rows[1].layer,
      rows[1].move, rows[1].from, rows[1].seqno, rows[1].last, rows[1].count, rows[1].bytes }, " "))
    assert.equal("ann 2", rows[1].coordinator .. " " .. rows[1].view)
    assert.equal(6001e6, rows[1].time)
  end)

  it("shows by type, sender, range and body", function()
    local _, rows = traced { type = "highest" }
    all(rows, "type", "highest")
    _, rows = traced { from = "bob", to = "cho", member = "cho" }
    all(rows, "to", "cho")
    _, rows = traced { layer = "app", seqno = "6..9" }
    assert.equal(3, #rows)
    _, rows = traced { layer = "app", seqno = { 8, 9 } }
    assert.equal(0, #rows)
    _, rows = traced { body = "psst", direction = "down" }
    all(rows, "member", "bob")
  end)

  it("shows events, views, timers and packets", function()
    local _, rows = traced({ event = "view", layer = "app", time = "1h" }, function(g)
      g.sim:kill "cho"
      g.sim:run "2min"
    end)
    all(rows, "what", "view")
    _, rows = traced { timer = true, member = "ann" }
    all(rows, "move", "timer")
    _, rows = traced({ packet = "lost" }, function(g) g.sim:set { loss = 1 } end)
    all(rows, "what", "lost by chance")
  end)

  it("shows what a predicate says yes to, and counts only that", function()
    local _, rows = traced { where = function(row) return (row.bytes or 0) == 4 end, count = 3 }
    all(rows, "bytes", 4)
    assert.equal(3, #rows)
    local text = traced { where = function(row) return row.nothing.there end }
    assert.truthy(text:find("trace 1 ended: ", 1, true), text)
  end)

  it("ends after so many rows and so long, and says so", function()
    local text, rows, t = traced { count = 2, time = "500ms" }
    assert.equal(2, #rows)
    assert.truthy(text:find("trace 1: 2 rows; others are only counted", 1, true), text)
    assert.truthy(text:match "trace 1 ended after 500ms, (%d+) more suppressed$", text)
    assert.truthy(tostring(t):match "^trace 1, ended: 2 rows, %d+ more suppressed$", tostring(t))
    text, rows = traced { direction = "down", time = "5ms" }
    for _, row in ipairs(rows) do assert.is_true(row.time <= 6005e6) end
    assert.truthy(text:find("trace 1 ended after 5ms$"), text)
    assert.equal(100, #select(2, traced {}))
    fails("option 'count' must be between 1 and", traced, { count = 0 })
    fails("no layer called 'nakak' has a header", traced, { header = "nakak" })
    fails("option 'where' must be a function", traced, { where = 5 })
  end)

  it("leaves the run as it is", function()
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

  it("never shows what a prompt asks others, unless it is told to", function()
    local look = require "neap.debug.remote"
    local function shown(own)
      local said, count = nil, 0
      local _, rows = traced({ layer = "app", direction = "up", internal = own }, function(g)
        said = g:call(function() return look.member(g.ann, "bob"):view().id end)
      end)
      assert.equal("ann|2", said)
      for _, row in ipairs(rows) do
        if row.to == "bob" or row.to == "ann" then count = count + 1 end
      end
      return count
    end
    assert.equal(0, shown(nil))
    assert.equal(2, shown(true)) -- A question and its answer.
  end)

  it("is bounded in number", function()
    local g = group.new()
    for _ = 1, 16 do g.sim:trace {} end
    fails("too many active traces; stop one first", g.sim.trace, g.sim, {})
  end)
end)
