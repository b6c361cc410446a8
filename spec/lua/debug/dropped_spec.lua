-- What a layer drops has arrived, so no packet tells of it: traces, stops, follow and reports do.

local follow = require "neap.debug.follow"
local neap = require "neap"
local sample = require "fixtures.sample_report"

neap.layer "careless" {
  doc = "Loses what it is told to, in each way that a layer in Lua can.",
  attrs = { neap.param { "left", default = 0, live = "now", doc = "Messages to lose." } },
  open = function(self) self.lost = 0 end,
  each_up = function(self, m)
    if self.lost == self.left or m.body == "kept" then return self:pass_up(m) end
    self.lost = self.lost + 1
    if m.body == "freed" then self:free(m) end
  end,
}

neap.layer "taker" {
  doc = "Takes what has its header.",
  headers = { id = 2911, { "n", "clong", "nothing" } },
  each_down = function(self, m)
    if m.body == "taken" then self:put(m, { n = 1 }) end
    self:pass_down(m)
  end,
  each_up = function(self, m) if not self:get(m) then self:pass_up(m) end end,
}

local stack = neap.stack(function(s)
  return s.extend("lan", { "As lan, with layers that lose.", s.before("rsvp", s.taker {}),
    s.before("udp", s.careless {}), s.before("udp", s.discard {}) })
end)

describe("what a layer drops", function()
  local sim, m, first

  before_each(function()
    sim, m = sample.group(sample.options { report = true }, nil, stack)
    follow.prepare(sim)
    m.bob.careless.left = 3
    first = m.ann.nakack.current_seqno + 1
    for _, body in ipairs { "let go", "kept", "freed", "last in hand" } do m.ann:send(body) end
  end)

  after_each(function() sim:close() end)

  local function traced()
    local lines = {}
    sim:trace { dropped = true, type = "msg", print = function(_, row)
      table.insert(lines, ("%s %s %d"):format(row.member, row.layer, row.seqno - first))
      table.sort(lines)
    end }
    return lines
  end

  it("is traced, of layers in Lua and in C; what a layer takes as its own is not", function()
    local lines = traced()
    sim:run "100ms"
    m.cho.discard.up = 1
    m.ann:send "taken"
    sim:run "2ms"
    assert.same({ "bob careless 0", "bob careless 2", "bob careless 3", "cho discard 4" }, lines)
  end)

  it("stops time for who asks", function()
    sim:stop_when { dropped = true, where = function(move) return move.seqno == first + 2 end }
    local _, code, where = sim:run "1s"
    assert.same({ "stopped", "bob", "careless" }, { code, where.member, where.layer })
  end)

  it("is part of the life of its message", function()
    sim:run "100ms"
    assert.matches("bob  dropped by layer careless.*bob  asked ann for it.*bob  delivered",
      tostring(sim:follow { from = "ann", body = "freed" }))
    assert.not_matches("dropped", tostring(sim:follow { from = "ann", body = "kept" }))
  end)

  it("has not arrived, though those before and behind it have", function()
    sim:run "100ms"
    m.cho.careless.left = 1
    for _, body in ipairs { "kept", "between", "kept" } do m.ann:send(body) end
    sim:run "100ms"
    assert.matches("cho  dropped.*repair to cho.*cho  arrived",
      tostring(sim:follow { from = "ann", body = "between" }))
  end)

  it("is counted and marked in each report", function()
    sim:run "100ms"
    for _ = 1, 2 do
      local run, html = sample.page_data(sim)
      assert.equal(3, run.dropped)
      assert.equal(3, #sample.marks_of(run, "dropped"))
      assert.matches(("by careless: nakack msg %d from ann"):format(first), html)
    end
  end)
end)
