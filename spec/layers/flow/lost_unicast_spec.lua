-- Credits for unicasts that are buffered behind a lost one.

local group = require "support.group"

local BODY = ("x"):rep(1000)

describe("ufc with a lost unicast", function()
  local g, sent
  after_each(function() g:close() end)

  local function send(count)
    sent = 0
    g.sim:spawn(function()
      for i = 1, count do
        assert(g.ann:send(BODY, { to = "bob" }))
        sent = i
      end
    end)
    g.sim:run "1s"
  end

  -- Returns the rule that keeps ann's tenth unicast from reaching bob.
  local function form_with_gap(stack)
    g = group.new { names = { "ann", "bob" }, stack = stack,
      with = { ufc = { max_credits = "100KB" } } }
    return g.sim:drop { from = "ann", to = "bob", layer = "unicast", seqno = 10 }
  end

  it("allows up to max_credits of additional data behind the gap #slow", function()
    local lost = form_with_gap()
    send(300)
    assert(#g.bodies.bob < 10, #g.bodies.bob)
    assert(sent > 170 and sent <= 210, sent)
    g.sim:clear(lost)
    g.sim:run "1s"
    assert.equal(300, #g.bodies.bob)
    assert.equal(0, g.ann.ufc.credit_requests_sent)
  end)

  it("does not withhold credits after a reset has discarded that data", function()
    local lost = form_with_gap()
    send(90)
    g.ann.unicast:close "bob"
    g.sim:clear(lost)
    send(300)
    assert.equal(300, sent)
  end)

  it("does not withhold credits after a state transfer, which costs none", function()
    local state = ("s"):rep(500000)
    local lost = form_with_gap "state"
    g.ann:on("state_request", function(out) out:write(state) end)
    g.bob:on("state", function() end)
    g.sim:spawn(function() assert(g.bob:get_state()) end)
    g.sim:run "500ms"
    assert(g.bob.ufc.credit_responses_sent > 0)
    g.sim:clear(lost)
    g.sim:run "1s"
    send(300)
    assert.equal(300, sent)
  end)
end)
