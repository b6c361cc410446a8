-- Messages dropped by a layer. The packet log shows them as arrived, so traces, breakpoints, follow
-- and reports must show the drop.

local neap = require "neap"
local sample = require "support.fixtures.sample_report"

neap.layer "careless" {
  doc = "Drops messages, either by freeing them or by not passing them on.",
  attrs = { neap.param { "limit", default = 0, live = "now", doc = "Total messages to drop." } },
  open = function(self) self.lost = 0 end,
  each_up = function(self, m)
    if self.lost == self.limit or m.body == "kept" then return self:pass_up(m) end
    self.lost = self.lost + 1
    if m.body == "freed" then self:free(m) end
  end,
}

neap.layer "consumer" {
  doc = "Consumes messages that carry its header.",
  headers = { id = 2911, { "n", "clong", "Unused." } },
  each_down = function(self, m)
    if m.body == "taken" then self:put(m, { n = 1 }) end
    self:pass_down(m)
  end,
  each_up = function(self, m) if not self:get(m) then self:pass_up(m) end end,
}

local stack = neap.stack(function(s)
  return s.extend("lan", { "The lan stack with lossy layers.", s.before("rsvp", s.consumer {}),
    s.before("udp", s.careless {}), s.before("udp", s.discard {}) })
end)

describe("a message dropped by a layer", function()
  local sim, m, first

  before_each(function()
    sim, m = sample.group(sample.options { report = true, follow = true }, nil, stack)
    m.bob.careless.limit = 3
    first = m.ann.nakack.current_seqno + 1
    for _, body in ipairs { "ignored", "kept", "freed", "last in batch" } do m.ann:send(body) end
  end)

  after_each(function() sim:close() end)

  local function traced()
    local lines = {}
    sim:trace { dropped = true, type = "msg", print = function(_, event)
      table.insert(lines, ("%s %s %d"):format(event.member, event.layer, event.seqno - first))
      table.sort(lines)
    end }
    return lines
  end

  it("is traced in Lua and C layers, unless it carries the layer's own header", function()
    local lines = traced()
    sim:run "100ms"
    m.cho.discard.up = 1
    m.ann:send "taken"
    sim:run "2ms"
    assert.same({ "bob careless 0", "bob careless 2", "bob careless 3", "cho discard 4" }, lines)
  end)

  it("can trigger a breakpoint", function()
    sim:stop_when { dropped = true, where = function(event) return event.seqno == first + 2 end }
    local _, code, where = sim:run "1s"
    assert.same({ "stopped", "bob", "careless" }, { code, where.member, where.layer })
  end)

  it("appears in the message's timeline", function()
    sim:run "100ms"
    assert.matches("bob  dropped by layer careless.*bob  sent a NAK to ann,.*bob  delivered",
      tostring(sim:follow { from = "ann", body = "freed" }))
    assert.not_matches("dropped", tostring(sim:follow { from = "ann", body = "kept" }))
  end)

  it("is not shown as arrived when its neighbours in the batch arrive", function()
    sim:run "100ms"
    m.cho.careless.limit = 1
    for _, body in ipairs { "kept", "between", "kept" } do m.ann:send(body) end
    sim:run "100ms"
    assert.matches("cho  dropped.*repair to cho.*cho  arrived",
      tostring(sim:follow { from = "ann", body = "between" }))
  end)

  it("is counted and marked every time a report is written #slow", function()
    sim:run "100ms"
    for _ = 1, 2 do
      local run, html = sample.page_data(sim)
      assert.equal(3, run.dropped)
      assert.equal(3, #sample.marks_of(run, "dropped"))
      assert.matches(("by careless: nakack msg %d from ann"):format(first), html)
    end
  end)
end)
