-- Joins through a JGroups coordinator with NAKACK4, which lets senders purge what a joiner needs.

local codec = require "support.codec"
local foreign = require "support.fixtures.jgroups_member"
local group = require "support.group"
local neap = require "neap"

local header = foreign.header
local NAKACK4 = { 77, 99 }
local MSG, XMIT_REQ, HIGHEST, ACK = 1, 2, 4, 5
local VIEW, INSTALL_DIGEST, GET_VIEW = 5, 15, 16

describe("a JGroups joiner that needs multicasts from a group of Neap members", function()
  it("gets them without Neap's headers #slow", function()
    local g = group.new { names = { "ann" }, log = 4096, message = function(_, name)
      if name == "ann" then neap.sleep "10s" end -- The join digests stay behind this message.
    end }
    g.ann:send "first"
    g:join("bob"):run "2s"
    assert(g:call(function() return g.ann.stack:set({ stable = { interval = "7s" } },
      { all = true }) end))
    local fay = foreign.new(g.sim, "fay", "chat")
    fay:join(g.ann.address)
    g:run("1s").ann:send "last"
    g:run "2s"
    assert.same({}, fay.unknown)
    assert.same({ "first", "last" }, fay.received)
    fay:listen() -- Later Neap joiners need the same repairs.
    g:join "cho":join "dee":join "eve":run "2s".ann:send "end"
    g:run "2s"
    assert.same({}, fay.unknown)
    g:close()
  end)
end)

describe("a join through a NAKACK4 coordinator", function()
  local g, fay, warnings

  local function join(name, members, seqnos)
    g:join(name, { stack = "jgroups_udp_new",
      with = { unicast = { protocol = "UNICAST3" }, nakack = { window_messages = 64 } } })
    g[name]:on("warning", function(warning) table.insert(warnings, warning.text) end)
    g.sim:run "10ms"
    fay:answer_discovery(true)
    g.sim:run "200ms"
    table.insert(members, g[name].address)
    fay:admit(g[name].address, members, seqnos)
    fay.streams[g[name].address] = 0
    g.sim:run "100ms"
  end

  local function send_view(to)
    fay:reliable(to.address, { header("gms", { type = VIEW, bits = 0 }) },
      codec.write_payload("view_digest", { bits = 1, view = fay.view }))
  end

  local function multicast(seqno)
    fay:unreliable(nil, { header(NAKACK4, { type = MSG, seqno = seqno }) }, tostring(seqno))
  end

  -- Lets fay announce `seqno` twice per second, as a sender does that waits for an ack.
  local function announce(seqno, seconds)
    for _ = 1, 2 * seconds do
      fay:unreliable(nil, { header(NAKACK4, { type = HIGHEST, seqno = seqno }) })
      g.sim:run "500ms"
    end
  end

  -- Makes fay answer the NAKs for the seqnos from `first`.
  local function retain(first)
    function fay.on_nak(seqnos)
      for _, seqno in ipairs(seqnos) do
        if seqno >= first then multicast(seqno) end
      end
    end
  end

  local function flood(first, last)
    for from = first, last, 20 do
      g:send("ann", from, math.min(from + 19, last))
      g.sim:run "50ms"
    end
  end

  before_each(function()
    g = group.new { names = {} }
    fay, warnings = foreign.new(g.sim, "fay", "chat"), {}
    fay:start()
    join("ann", { fay.address })
  end)

  it("skips what a Neap sender has purged before it had the view, and reports that", function()
    flood(1, 100)
    join("bob", { fay.address, g.ann.address }, { [g.ann.address] = 10 })
    flood(101, 200)
    send_view(g.ann)
    flood(201, 400)
    g.sim:run "1s"
    local bodies = g.bodies.bob
    assert.same({ "400", 401 - bodies[1] }, { bodies[#bodies], #bodies })
    assert.is_true(tonumber(bodies[1]) <= 201)
    assert.same({ ("nakack: skipped multicasts 11..%d, which ann purged before it learned of this "
      .. "member's join"):format(bodies[1] - 1) }, warnings)
  end)

  it("ignores a purge notice that would make seqnos wrap around", function()
    join("bob", { fay.address, g.ann.address })
    for _, low in ipairs { 0x7fffffffffffffffULL, -100ULL } do
      g.sim:inject { from = "ann", to = "bob",
        nakack = { type = "purged", sender = "ann", low = low } }
      g.sim:run "10ms"
    end
    assert.equal(1, g.bob.nakack.malformed)
  end)

  it("queries a sender whose seqnos have reached 2^63", function()
    join("bob", { fay.address }, { [fay.address] = 0x7fffffffffffffffULL })
    announce(0x8000000000000000ULL, 7)
    multicast(0x8000000000000000ULL)
    g.sim:run "10ms"
    assert.equal(1, #g.bodies.bob)
  end)

  it("skips what a JGroups sender does not retransmit, and reports that", function()
    for _, seqno in ipairs { 1, 3, 5, 7, 8 } do multicast(seqno) end
    retain(7)
    announce(8, 7)
    assert.same({ "1", "7", "8" }, g.bodies.ann)
    assert.same({ "nakack: skipped multicasts 2..6, which fay purged before it learned of this "
      .. "member's join" }, warnings)
    assert.equal(8, g.ann.nakack:windows():get("fay").applied)
    assert.truthy(fay.inbox[GET_VIEW]) -- The skipped multicasts may have included a view.
  end)

  it("starts with what a JGroups sender has retained, even beyond the window", function()
    retain(49998)
    announce(50000, 6)
    multicast(50001)
    g.sim:run "10ms"
    assert.same({ "49998", "49999", "50000", "50001" }, g.bodies.ann)
  end)

  it("skips nothing while the JGroups sender is silent", function()
    fay:stop()
    multicast(2)
    g.sim:run "8s"
    multicast(1)
    g.sim:run "10ms"
    assert.same({ { "1", "2" }, {} }, { g.bodies.ann, warnings })
  end)

  it("skips nothing while the NAKs or their answers are lost", function()
    for _, seqno in ipairs { 1, 3 } do multicast(seqno) end
    announce(3, 12)
    retain(1)
    announce(3, 5)
    assert.same({ { "1", "2", "3" }, {} }, { g.bodies.ann, warnings })
  end)

  it("skips nothing once the sender has shown that it retains its multicasts", function()
    for seqno = 1, 13 do
      multicast(seqno)
      g.sim:run "1s"
    end
    multicast(15)
    retain(15)
    announce(15, 10)
    assert.same({ 13, {} }, { #g.bodies.ann, warnings })
  end)

  it("moves a JGroups joiner past what a Neap sender has purged", function()
    local ann, gus = g.ann.address, foreign.new(g.sim, "gus-1", "chat")
    local function ack(seqno)
      gus:unreliable(ann, { header(NAKACK4, { type = ACK, seqno = seqno }) })
    end
    local function nak(seqno)
      gus:unreliable(ann, { header(NAKACK4, { type = XMIT_REQ, sender = ann }) },
        codec.write_payload("object", { class = 15, value = { seqno, first = seqno, bits = 1 } }),
        { type = "object" })
    end
    flood(1, 100)
    g.sim:run "2s"
    fay.view = { creator = fay.address, number = 2, members = { fay.address, ann, gus.address } }
    send_view(g.ann)
    g.sim:run "10ms"
    fay:stop()
    gus:start()
    g.sim:run "10ms"

    -- An ack alone does not show that the joiner lacks anything, so it gets only an announcement.
    local sent = g.ann.nakack.announcements_sent
    gus.header_counts = {}
    ack(10)
    g.sim:run "10ms"
    assert.equal(g.ann.nakack.announcements_sent - sent + 1, gus.header_counts["nakack highest"])
    assert.is_nil(gus.inbox[INSTALL_DIGEST])

    nak(100)
    g.sim:run "10ms"
    assert.same({ { address = ann, delivered = 100, received = 100 } },
      gus.inbox[INSTALL_DIGEST].payload.digest)
    assert.matches("skips multicasts up to 100, which this member purged", warnings[1])

    gus.inbox = {}
    ack(100)
    nak(100) -- It was delayed.
    g.sim:run "10ms"
    assert.same({ {}, 1 }, { gus.inbox, #warnings })
  end)
end)
