-- Merging with a scripted JGroups member. Neap's messages are compared with a recorded merge.

local codec = require "support.codec"
local foreign = require "support.fixtures.jgroups_member"
local golden = require "support.golden"
local group = require "support.group"
local has = require("support.expect").has
local why = require "neap.why"

local VIEW, MERGE_REQ, MERGE_RSP, INSTALL_MERGE, VIEW_ACK, GET_DIGEST, DIGEST_RSP =
  5, 6, 7, 8, 10, 13, 14
local CANCEL_MERGE = 9
local GMS, HAS_ID, REJECTED = 12, 4, 16

-- Returns the header fields and payload of the first recorded gms message of a type.
local function recorded(kind)
  for _, packet in ipairs(golden.records "udp-merge.jsonl") do
    for _, message in ipairs(packet.messages or {}) do
      for _, header in ipairs(message.headers) do
        if header.protocol == GMS and header.fields.type == kind then
          return header.fields, message.payload
        end
      end
    end
  end
end

local function assert_as_recorded(message)
  local fields, body = recorded(message.fields.type)
  assert.equal(HAS_ID, message.fields.bits)
  assert.equal(not golden.addr(fields.mbr), not message.fields.member)
  assert.equal(body.gms_flags, message.payload.bits)
end

-- Returns a group of ann and bob, the JGroups member, and a function that sends its gms messages.
local function start(with, stack)
  local g = group.new { names = { "ann", "bob" }, with = with, stack = stack }
  local fay = foreign.new(g.sim, "fay", "chat")
  fay.address = "7f" .. fay.address:sub(3) -- Above all Neap addresses, so that ann may lead.
  for n = 1, 3 do g.bob:send(tostring(n)) end
  g.sim:run "100ms"
  local function send(to, fields, kind, value)
    if fields.merge then fields.initiator = fields.initiator or fay.address end
    fields.bits = fields.merge and HAS_ID or 0
    fay:reliable(to.address, { foreign.header("gms", fields) },
      kind and codec.write_payload(kind, value))
    g.sim:run "300ms"
  end
  return g, fay, send
end

local function entry(seqno) return { delivered = seqno, received = seqno } end

describe("gms merge with JGroups", function()
  it("answers for its subgroup, and installs a view with overlapping subviews #slow", function()
    local g, fay, send = start()
    local ann, bob = g.ann.address, g.bob.address
    fay:start()
    send(g.ann, { type = MERGE_REQ, merge = 1 }, "addrs", { ann, bob })
    assert_as_recorded(fay.inbox[MERGE_RSP])
    local response = fay.inbox[MERGE_RSP].payload
    assert.same({ ann, bob }, response.view.members)
    assert.same(entry(3), response.pairs[2])

    send(g.ann, { type = MERGE_REQ, merge = 1, initiator = "7e" .. ann:sub(3) }, "addrs", { ann })
    assert.equal(HAS_ID + REJECTED, fay.inbox[MERGE_RSP].fields.bits)

    local members = { fay.address, ann, bob }
    local merged = {
      bits = 7, pairs = { entry(40), response.pairs[1], response.pairs[2] },
      merge_view = { creator = fay.address, number = 9, members = members, parts = {
        { creator = fay.address, number = 8, members = members },
        { creator = ann, number = 1, members = { ann, bob } },
      } },
    }
    send(g.ann, { type = INSTALL_MERGE, merge = 2 }, "view_digest", merged)
    assert.equal(1, g.ann.gms.views_refused)
    send(g.ann, { type = INSTALL_MERGE, merge = 1 }, "view_digest", merged)
    fay.seqno = 40
    fay:multicast "41"
    g.sim:run "100ms"
    for _, name in ipairs(g.names) do
      assert.same({ "ann", "bob" }, g[name]:view().parts[1].members)
      assert.same({ "fay" }, g[name]:view().reunited)
      assert.equal("1 2 3 41", g:received(name))
    end
    assert.same({}, fay.unknown)
  end)

  for version, stays in pairs { [2] = false, [5] = true } do
    local verb = stays and "stays in" or "leaves"
    it(("%s a merge view with a Neap member of version %d"):format(verb, version), function()
      local g, fay, send = start()
      local ann, bob = g.ann.address, g.bob.address
      local other = ("6e656170-%02x00-0000-0000-000000000001"):format(version)
      fay:start()
      send(g.ann, { type = MERGE_REQ, merge = 1 }, "addrs", { ann, bob })
      local response = fay.inbox[MERGE_RSP].payload
      send(g.ann, { type = INSTALL_MERGE, merge = 1 }, "view_digest", {
        bits = 7, pairs = { entry(0), entry(0), response.pairs[1], response.pairs[2] },
        merge_view = { creator = fay.address, number = 9,
          members = { fay.address, other, ann, bob },
          parts = { response.view,
            { creator = fay.address, number = 8, members = { fay.address, other } } } },
      })
      assert.equal(stays, g.ann:is_open())
      if stays then
        assert.equal(4, #g.ann:view().members)
      else
        has((tostring(why(g.ann)):gsub("%s+", " ")), "runs an incompatible, older version of Neap")
      end
    end)
  end

  describe("after a merge, a gap that the JGroups member does not repair", function()
    -- Merges with fay at seqno 40. Returns the group, and a function by which fay multicasts.
    local function merge(mode)
      local g, fay, send = start({ unicast = { protocol = "UNICAST3" } },
        mode == "ack" and "jgroups_udp_new" or "jgroups_udp")
      fay:start()
      send(g.ann, { type = MERGE_REQ, merge = 1 }, "addrs", { g.ann.address, g.bob.address })
      local response = fay.inbox[MERGE_RSP].payload
      send(g.ann, { type = INSTALL_MERGE, merge = 1 }, "view_digest", {
        bits = 7, pairs = { response.pairs[1], response.pairs[2], entry(40) },
        merge_view = { creator = fay.address, number = 9,
          members = { g.ann.address, g.bob.address, fay.address },
          parts = { response.view,
            { creator = fay.address, number = 8, members = { fay.address } } } },
      })
      return g, function(seqno)
        fay.seqno = seqno - 1
        fay:multicast(tostring(seqno))
      end
    end

    it("is skipped, because the member may have purged it during the merge #slow", function()
      local g, multicast = merge "ack"
      for _, seqno in ipairs { 41, 44, 46 } do multicast(seqno) end
      g.sim:run "9s"
      assert.equal("1 2 3 41", g:received "bob")
      g.sim:run "7s"
      assert.equal("1 2 3 41 44 46", g:received "bob")
    end)

    it("is skipped even if it shows only much later #slow", function()
      local g, multicast = merge "ack"
      multicast(41)
      g.sim:run "2min"
      multicast(43)
      g.sim:run "4s"
      assert.equal("1 2 3 41", g:received "bob")
      g.sim:run "7s"
      assert.equal("1 2 3 41 43", g:received "bob")
    end)

    it("is not skipped in nak mode, in which JGroups does not purge during a merge #slow",
      function()
      local g, multicast = merge "nak"
      multicast(42)
      g.sim:run "1min"
      assert.equal("1 2 3", g:received "bob")
    end)

    it("is not skipped if a message has arrived in order well after the merge #slow", function()
      local g, multicast = merge "ack"
      g.sim:run "6s"
      multicast(41)
      g.sim:run "6s"
      multicast(43)
      g.sim:run "1min"
      assert.equal("1 2 3 41", g:received "bob")
    end)
  end)

  it("refuses a late request for a merge that it has left, even after another leader's", function()
    local g, fay, send = start()
    fay:start()
    for _, leader in ipairs { fay.address, "7e" .. fay.address:sub(3) } do
      send(g.ann, { type = MERGE_REQ, merge = 1, initiator = leader }, "addrs", { g.ann.address })
      send(g.ann, { type = CANCEL_MERGE, merge = 1, initiator = leader })
    end
    assert.equal(2, g.ann.gms.merges_cancelled)
    send(g.ann, { type = MERGE_REQ, merge = 1 }, "addrs", { g.ann.address })
    assert.equal(HAS_ID + REJECTED, fay.inbox[MERGE_RSP].fields.bits)
  end)

  it("reports its seqno to a subgroup coordinator, and refuses a view with a lower one", function()
    local g, fay, send = start()
    local members = { fay.address, g.bob.address }
    fay:join(g.ann.address)
    g.sim:run "1s"
    send(g.bob, { type = GET_DIGEST, merge = 1 })
    assert.same({ bits = 18,
      digest = { { address = g.bob.address, delivered = 3, received = 3 } } },
      fay.inbox[DIGEST_RSP].payload)
    local view = { creator = fay.address, number = 9, members = members,
      parts = { { creator = g.ann.address, number = 2, members = members } } }
    for seqno = 2, 3 do
      send(g.bob, { type = VIEW }, "view_digest",
        { bits = 7, merge_view = view, pairs = { entry(0), entry(seqno) } })
      assert.equal(seqno == 3, g.bob:view().merged)
      assert.equal(seqno == 3, fay.inbox[VIEW_ACK] ~= nil)
    end
    assert.same({}, fay.unknown)
  end)

  -- Sends an INFO and a VIEW_RSP with `view` from fay.
  local function announce(g, fay, view)
    fay:unreliable(nil, { foreign.header("merge", { type = 0, view = view }) })
    fay:unreliable(g.ann.address, { foreign.header("merge", { type = 2 }) },
      codec.write_payload("view_rsp", view))
    g.sim:run "100ms"
  end

  -- Excludes fay, which announces its view until ann starts a merge. Returns the request and view.
  local function exclude_and_merge(g, fay)
    fay:join(g.ann.address)
    g.sim:run "1s"
    local view = fay.view
    g.ann.gms:suspect "fay"
    for _ = 1, 50 do
      announce(g, fay, view)
      if fay.inbox[MERGE_REQ] then break end
    end
    return fay.inbox[MERGE_REQ], view
  end

  it("ignores a view number that leaves no room for later views #slow", function()
    local g, fay, send = start()
    local request, view = exclude_and_merge(g, fay)
    view.members, view.number = request.payload, 0x7fffffffffffffffLL
    send(g.ann, { type = MERGE_RSP, initiator = g.ann.address, merge = request.fields.merge },
      "view_digest", { bits = 3, view = view, pairs = { entry(7) } })
    g:join "cho"
    g.sim:run "30s"
    assert.same({ "ann", "bob", "cho" }, g.bob:view().members)
    assert.equal(1, g.ann.gms.malformed)
  end)

  it("accepts a view number that is far ahead once it is repeated", function()
    local g, fay, send = start()
    local request, view = exclude_and_merge(g, fay)
    view.members, view.number = request.payload, 2 ^ 32 + 100
    for _ = 1, 2 do
      send(g.ann, { type = MERGE_RSP, initiator = g.ann.address, merge = request.fields.merge },
        "view_digest", { bits = 3, view = view, pairs = { entry(7) } })
    end
    assert.equal(view.number + 1, tonumber(g.bob:view().number))
  end)

  it("leads the merge with an excluded member that has kept its view #slow", function()
    local g, fay, send = start()
    local request, view = exclude_and_merge(g, fay)
    assert_as_recorded(request)
    assert.same({ fay.address }, request.payload)
    view.members = request.payload
    send(g.ann, { type = MERGE_RSP, initiator = g.ann.address, merge = request.fields.merge },
      "view_digest", { bits = 3, view = view, pairs = { entry(7) } })
    assert_as_recorded(fay.inbox[INSTALL_MERGE])
    local merged = fay.inbox[INSTALL_MERGE].payload
    assert.same(g.bob:view().addresses, merged.merge_view.members)
    assert.same({ fay.address }, merged.merge_view.parts[2].members)
    assert.same({ entry(3), entry(7) }, { unpack(merged.pairs, 2) })
    assert.same({}, fay.unknown)
  end)

  it("does not report a timeout if it gives up on a suspected member", function()
    local g, fay = start()
    -- The wait for bob's ack delays the view without the suspect, which would end the merge.
    g.ann.gms.view_ack_collection_timeout = "20s"
    g.sim:drop { layer = "gms", type = "view_ack", from = "bob" }
    fay:join(g.ann.address)
    g.sim:run "1s"
    local view = { creator = fay.address, number = 9, members = { fay.address } }
    repeat announce(g, fay, view) until fay.inbox[MERGE_REQ] or g.sim:now() > 30e9
    g.ann.gms:suspect "fay"
    g.sim:run "300ms"
    local reasons = {}
    for _, decision in ipairs(g.ann.gms:decisions()) do
      if decision.action == "merge_cancelled" then table.insert(reasons, decision.reason) end
    end
    assert.same({ "fay is suspected and has not answered" }, reasons)
  end)
end)
