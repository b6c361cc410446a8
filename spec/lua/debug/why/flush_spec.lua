-- The `why` queries on stacks with flush and sequencer.

local Snapshot = require "neap.debug.why.snapshot"
local flush = require "neap.debug.why.flush"
local group = require "support.group"
local has = require("support.expect").has_all
local neap = require "neap"
local why = require "neap.why"

local function blames(answer, name, ...)
  assert.same({ name }, answer.responsible, tostring(answer))
  assert.is_true(answer.stuck)
  has(answer, ...)
end

describe("why(channel)", function()
  it("does not repeat its summary as evidence #slow", function()
    local g = group.new { stack = "total" }
    g.sim:kill("ann", { silent = true })
    g.bob:send("x", { rsvp = true, wait = false })
    g.sim:run "3s"
    local answer = why(g.bob)
    has(answer.summary, "waiting for an ORDER message")
    for _, line in ipairs(answer.evidence) do assert.not_equal(answer.summary, line) end
  end)
end)

describe("why, during a flush,", function()
  local g
  before_each(function() g = group.new { stack = "vsync" } end)
  after_each(function() g.sim:close() end)

  local function start_flush(channel)
    g.sim:spawn(function() channel:flush_group() end)
    g.sim:run "2s"
  end

  it("names a paused member in every query", function()
    g.sim:pause "cho"
    start_flush(g.bob)
    for _, answer in ipairs { why.flush(g.bob), why.blocked(g.ann), why(g.bob), why(nil, g.ann) } do
      blames(answer, "cho", "flushing view ann|3", "waiting for a report from cho", "cho is paused",
        "flush.timeout (10s)", 'sim:resume "cho"')
    end
    has(why.blocked(g.ann), "ann cannot multicast: blocked by a flush")
    g.sim:resume "cho"
    g.sim:run "1s"
    assert.equal("bob is not in a flush", tostring(why.flush(g.bob)))
    assert.is_false(why(nil, g.ann).stuck)
  end)

  it("names the coordinator if a requested flush does not begin", function()
    g.sim:pause "ann"
    start_flush(g.bob)
    blames(why.flush(g.bob), "ann", "bob has requested a flush", "ann is paused")
    blames(why(g.bob), "ann", "bob has requested a flush")
  end)

  it("names the member that holds up a join", function()
    g.sim:pause "cho"
    g:join("dee", { stack = "vsync" })
    g.sim:run "3s"
    blames(why.not_joined(g.dee), "cho", "dee has not joined", "a report from cho", "cho is paused")
  end)

  it("follows the chain to a link between two other members", function()
    g.sim:cut { from = "cho", to = "bob" }
    start_flush(g.ann)
    blames(why.flush(g.ann), "cho", "waiting for bob to become ready",
      "bob has been flushing view ann|3", "a report from cho", "the link from cho to bob is cut")
  end)

  it("reports a member that has not received the view", function()
    local rule = g.sim:drop { to = "cho", layer = "gms", type = "view" }
    start_flush(g.ann)
    blames(why.flush(g.bob), "cho", "cho is not flushing view ann|3",
      ("sim:clear(%d)"):format(rule))
  end)

  it("follows the chain to a multicast that is not forwarded", function()
    g:join("dee", { stack = "vsync" })
    g.sim:run "2s"
    g.sim:drop { from = "dee", to = "cho", body = "last" }
    local rule = g.sim:drop { from = "ann", to = "cho", layer = "flush", type = "forward" }
    g.dee:send "last"
    g.sim:run "2ms"
    g.sim:kill "dee"
    g.sim:run "4s"
    blames(why.blocked(g.bob), "ann", "waiting for cho to become ready",
      "waiting for ann to forward missing multicasts", ("sim:clear(%d)"):format(rule))
  end)

  it("explains a multicast and a synchronous send that the flush holds", function()
    g.sim:pause "cho"
    g.sim:delay { from = "ann", to = "bob", layer = "gms", type = "view", by = "50ms" }
    g.sim:spawn(function() g.ann:flush_group() end)
    g.sim:run "10ms"
    local handle = g.bob:send("held", { rsvp = true, wait = false })
    g.sim:run "1ms"
    local seqno = g.bob.nakack.current_seqno
    g.sim:run "2s"
    blames(why.message(g.bob, seqno), "cho", "not been applied by ann and cho",
      "ann has been flushing view ann|3", "cho is paused")
    blames(why(handle), "cho", "ann has been flushing view ann|3")
  end)

  it("names a callback that keeps the new view from being delivered", function()
    g.bob:on("message", function() neap.sleep "30s" end)
    g.ann:send "slow"
    g.sim:run "10ms"
    start_flush(g.ann)
    blames(why.blocked(g.bob), "bob", "blocked by a flush", "bob's callback for ann#")
  end)

  it("names a member in another process, and says how to continue there", function()
    g.sim:pause "cho"
    start_flush(g.ann)
    local snapshot = Snapshot.of(setmetatable({ is_sim = false,
      list_channels = function() return { g.ann } end }, { __index = g.sim.world }))
    blames(flush.explain(snapshot, g.ann), "cho", "a report from cho", 'on("cho", "why")')
  end)

  it("does not advise to restart a joiner that is alive", function()
    g:drop_flush("report", "dan")
    g:join("dan", { stack = "vsync" })
    g:run_until(function() return g:phase "ann" == "reporting" end, "100ms", 50)
    g:run "2s"
    local snapshot = Snapshot.of(setmetatable({ is_sim = false,
      list_channels = function() return { g.ann } end }, { __index = g.sim.world }))
    blames(flush.explain(snapshot, g.ann), "dan", 'on("dan", "why")')
  end)

  it("counts the multicasts that precede a report", function()
    g.sim:drop { from = "cho", to = "bob", layer = "nakack", type = "xmit_rsp" }
    g.sim:drop { from = "cho", to = "bob", layer = "nakack", type = "msg" }
    g:send("cho", 1, 5)
    start_flush(g.ann)
    blames(why.flush(g.bob), "cho", "bob is missing 7 multicasts from cho")
  end)
end)

describe("why, with total order,", function()
  local g
  before_each(function() g = group.new { stack = "total" } end)
  after_each(function() g.sim:close() end)

  it("names a paused sequencer", function()
    g.sim:pause "ann"
    local handle = g.bob:send("x", { rsvp = true, wait = false })
    g.sim:run "1ms"
    local seqno = g.bob.nakack.current_seqno
    g.sim:run "2s"
    for _, answer in ipairs { why(handle), why(g.cho), why.message(g.bob, seqno) } do
      blames(answer, "ann", "waiting for an ORDER message from the sequencer ann", "ann is paused")
    end
  end)

  it("names the sender of an earlier multicast that has not arrived", function()
    g.sim:cut { from = "bob", to = "cho" }
    g.bob:send "first"
    g.sim:run "10ms"
    g.ann:send "second"
    g.sim:run "1s"
    blames(why(g.cho), "bob", "cho holds 1 multicast", "the next one in the order, from bob",
      "the link from bob to cho is cut")
  end)
end)

describe("why.flush", function()
  it("says so if the stack has no flush layer", function()
    local g = group.new { names = { "ann" } }
    assert.equal("ann does not flush: its stack has no flush layer", tostring(why.flush(g.ann)))
    g.sim:close()
  end)

  it("names the member that holds up a flush on a real network #real #slow", function()
    local stack = neap.stack(function(s)
      return s.extend("vsync", { "With a fault layer.", s.before("udp", s.discard {}) })
    end)
    neap.run(function()
      local cluster = "why-flush-" .. require("neap.core").pid()
      local ann = neap.assert(neap.join(cluster, { stack = stack, name = "ann" }))
      local bob = neap.assert(neap.join(cluster, { stack = stack, name = "bob" }))
      neap.assert(ann:flush_group())
      bob.discard.up = 1
      assert.equal("timeout", select(2, ann:flush_group { timeout = "1500ms" }))
      local answer = why.blocked(ann)
      ann:close()
      bob:close()
      blames(answer, "bob", "blocked by a flush", "waiting for a report from bob")
    end)
  end)
end)
