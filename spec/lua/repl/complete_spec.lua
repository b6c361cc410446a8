-- What Tab offers for the arguments of commands.

local complete = require "neap.repl.complete"
local keys = require "neap.base.keys"
local repl_session = require "support.repl_session"

describe("Tab #once", function()
  local t
  setup(function()
    t = repl_session.new()
    t.members.ann:expose("stock", function() return { left = { tea = 3 }, orders = 1 } end)
    t.members.ann:expose("stuck", function() error "broken" end)
  end)
  teardown(function() t:close() end)

  local function words(text) return (complete.at(t.session, text) or { words = {} }).words end

  for _, case in ipairs {
    { 'tune { "nakack.retr', "nakack.retransmission" },
    { 'tune "stable.inte', "stable.interval" },
    { 'ann.stack:tune { "rsvp.ack_on", { "stable.inte', "stable.interval" },
    { 'tune { "udp.grou', "" },
    { 'tune { { "nakack.retransmission", { "nak", "ac', 'ack"' },
    { 'tune { "rsvp.ack_on", go', "goal" },
    { 'tune(ann, { { "stable.interval", { "1s" } }, rou', "rounds" },
    { 'tune { goal = "pack', "packets" },
    { 'tune { goal = "rsvp_latency.', "rsvp_latency.p99" },
    { 'tune { goal = "nakack.xmit_reqs_s', "nakack.xmit_reqs_sent" },
    { 'tune { goal = "stock.ord', "stock.orders" },
    { 'tune { csv = "Makef', "Makefile" },
    { "timeline { kin", "kind" },
    { "timeline { ", "kind member since" },
    { 'timeline { kind = "sett', "setting" },
    { 'timeline { kind = { "view", "sett', "setting" },
    { 'timeline { member = "', "ann bob cho" },
    { 'timeline { since = "', "" },
    { 'why.suspected "', "ann bob cho" },
    { 'partition({ "ann" }, { "b', "bob" },
    { 'use "ch', "cho chat" },
    { 'ann:send "', "" },
    { 'ann:send("x", { to = "b', "bob" },
    { 'trace { layer = "naka', "nakack" },
    { 'stop.when { counter = "bob.nakack.xmit_reqs_s', "bob.nakack.xmit_reqs_sent" },
    { 'all "sto', "stock" },
    { 'on("bob", "stock.left.', "stock.left.tea" },
    { 'watch "ann.stock.ord', "ann.stock.orders" },
    { "stock.", "stock.left stock.orders" },
    { "stuck.", "" },
    { 'apply "stacks/vsy', "stacks/vsync.lua" },
    { 'my_function "stacks/vsy', "stacks/vsync.lua" },
  } do
    it(("after %s offers '%s'"):format(case[1], case[2]), function()
      assert.equal(case[2], table.concat(words(case[1]), " "))
    end)
  end

  it("offers only parameters that tune accepts", function()
    local plan = require "neap.tune.plan"
    local names = words 'tune { "'
    assert.truthy(keys.set(names)["nakack.retransmission"])
    for _, name in ipairs(names) do
      local ok, problem = pcall(plan.read, t.members.ann, name)
      assert(ok or tostring(problem):find "has no fixed choices", problem)
    end
  end)
end)
