-- Tests that unicast uses only ack mode and timestamp resynchronization with JGroups members.

local jgroups_member = require "support.fixtures.jgroups_member"
local group = require "support.group"

local UNICAST3 = { protocol = 48, class = 82 }

local function new_mixed_group()
  local g = group.new { names = { "ann", "bob" }, with = { unicast = {
    sync = "handshake", retransmission = "nak", sync_min_interval = "200ms",
  } } }
  local fay = jgroups_member.new(g.sim, "fay", "chat")
  fay:join(g.ann.address)
  g.sim:run "3s"
  fay:listen()
  return g, fay
end

-- Sends DATA without the `first` flag on a connection that the receiver does not know.
local function send_mid_connection(fay, to, seqno)
  fay:unreliable(to, { { protocol = UNICAST3.protocol, class = UNICAST3.class,
    fields = { type = 0, seqno = seqno, conn = 9, first = false } } }, "late")
end

describe("unicast with a JGroups member", function()
  it("requests the first seqno five times, then drops and counts the early message #slow",
    function()
    local g, fay = new_mixed_group()
    local unicast = g.bob.stack.unicast
    send_mid_connection(fay, g.bob.address, 5)
    g.sim:run "100ms"
    assert.equal(1, unicast.buffered_early)
    g.sim:run "5s"
    assert.equal(5, fay.header_counts["unicast send_first"])
    assert.equal(5, unicast.first_seqno_reqs_sent)
    assert.equal(0, unicast.syncs_sent)
    assert.equal(0, unicast.buffered_early)
    assert.equal(1, unicast.dropped_early)
    assert.equal(0, #g.bodies.bob)
    -- Another message makes bob resume its requests for the first seqno.
    send_mid_connection(fay, g.bob.address, 6)
    g.sim:run "100ms"
    assert.equal(6, unicast.first_seqno_reqs_sent)
    assert.same({}, fay.unknown)
    fay:stop()
  end)

  it("retransmits a lost last message, but not before the member's periodic ack is due", function()
    local g, fay = new_mixed_group()
    fay:lose "last"
    g.ann:send("first", { to = "fay" })
    g.ann:send("last", { to = "fay" })
    g.sim:run "600ms"
    assert.same({ "first" }, fay.received)
    assert.equal(0, g.ann.unicast.tail_xmits)
    g.sim:run "100ms"
    assert.same({ "first", "last" }, fay.received)
    assert.equal(0, g.ann.unicast.unacked)
    assert.same({}, fay.unknown)
    fay:stop()
  end)

  it("stays in ack mode regardless of the retransmission setting", function()
    local g, fay = new_mixed_group()
    g.ann:send("to fay", { to = "fay" })
    g.sim:run "1s"
    assert.same({ "to fay" }, fay.received)
    local windows = g.ann.stack.unicast:windows()
    assert.same({ "ack", 0 }, { windows:get("fay").send.mode, windows:get("fay").send.epoch })
    assert.same({ "nak", 1 }, { windows:get("bob").send.mode, windows:get("bob").send.epoch })
    local ok, code, detail = g.ann.stack.unicast:nak "fay"
    assert.same({ nil, "refused" }, { ok, code })
    assert.truthy(detail:find "not a Neap member")
    assert.is_true(g.ann.stack:set { unicast = { retransmission = "ack" } })
    assert.is_true(g.ann.stack:set { unicast = { retransmission = "nak" } })
    g.sim:run "1s"
    assert.equal(0, g.ann.stack.unicast.mode_pending)
    assert.same({}, fay.unknown)
    fay:stop()
  end)
end)
