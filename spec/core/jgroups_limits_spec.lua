-- What Neap does with the features and versions of JGroups that it does not support.

local codec = require "support.codec"
local dissect = require "neap.wire.dissect"
local foreign = require "support.fixtures.jgroups_member"
local group = require "support.group"
local has = require("support.expect").has
local neap = require "neap"
local tcp_peer = require "support.tcp_peer"
local why = require "neap.why"

local header = foreign.header
local LEAVE_REQ, VIEW, INSTALL_MERGE = 3, 5, 8

local function record_warnings(channel)
  local warnings = {}
  channel:on("warning", function(warning) warnings[#warnings + 1] = warning.text end)
  return warnings
end

-- Returns why a channel has closed, or nil if it is open.
local function failure_of(channel)
  local failure = channel[require "neap.runtime.private"].join_failure
  assert.equal(not failure, channel:is_open())
  return failure and failure.reason
end

describe("forked messages", function()
  local g, fay, warnings
  local function fork() return header("fork", { stack = "side", channel = "one" }) end
  local function multicast(headers, body, options)
    fay.seqno = fay.seqno + 1
    table.insert(headers, header("nakack", { type = 1, seqno = fay.seqno }))
    fay:unreliable(nil, headers, body, options)
  end
  local function unicast(headers, body) fay:reliable(g.ann.address, headers, body) end
  local function dropped()
    return tonumber(neap.metrics.text(g.ann):match "\nneap_channel_stray_messages%S* (%d+)")
  end

  before_each(function()
    g = group.new { names = { "ann" }, stack = "jgroups_udp",
      with = { mfc = { max_credits = "200KB" }, ufc = { max_credits = "200KB" } } }
    fay, warnings = foreign.new(g.sim, "fay", "chat"), record_warnings(g.ann)
    fay:join(g.ann.address)
    g.sim:run "1s"
  end)

  for kind, send in pairs { multicasts = multicast, unicasts = unicast } do
    it("are dropped without holding up the main channel's " .. kind, function()
      send({ fork() }, "forked")
      send({ header("correlator", { type = 0, id = 1, correlator = 200 }), fork() }, "request")
      send({ header("gms", { type = LEAVE_REQ, bits = 0, member = fay.address }), fork() })
      send({}, "main")
      g.sim:run "1s"
      assert.same({ { "main" }, 3 }, { g.bodies.ann, dropped() })
      assert.same({ "ann", "fay" }, g.ann:view().members)
      assert.same({ "udp: fay uses FORK; Neap drops the messages of fork channels, and delivers "
        .. "those of the main channel" }, warnings)
    end)

    it("return the credits of " .. kind .. ", whatever the fork stack's protocols", function()
      local replenish = kind == "multicasts" and "mfc replenish" or "ufc replenish"
      local before = fay.header_counts[replenish] or 0
      for _ = 1, 190 do
        send({ fork(), header("sequencer", { type = 3, seqno = 1 }) }, ("x"):rep(1000))
        g.sim:run "1ms"
      end
      g.sim:run "100ms"
      assert.is_true((fay.header_counts[replenish] or 0) > before)
      assert.equal(190, dropped())
      assert.equal(1, #warnings)
      has(warnings[1], "fay uses FORK")
    end)

    it("are reassembled and dropped whole if they are fragmented " .. kind, function()
      -- Only the first fragment has the headers. A serialized message has them in its payload.
      local serialized = dissect.encode { version = 0, list = false,
        messages = { { type = "bytes", flags = 0, headers = { fork() }, body = "ab" } } }:sub(4)
      send({ fork(), header("frag", { id = 1, index = 0, count = 2 }) }, "a")
      send({ header("frag", { id = 1, index = 1, count = 2 }) }, "b")
      for index, part in ipairs { serialized:sub(1, 9), serialized:sub(10) } do
        send({ header("frag", { id = 2, index = index - 1, count = 2, encoded = true }) }, part)
      end
      send({}, "main")
      g.sim:run "1s"
      assert.same({ { "main" }, 2, 2 }, { g.bodies.ann, dropped(), g.ann.frag.reassembled })
    end)
  end
end)

describe("a JGroups coordinator with a Neap member of another version", function()
  it("is not joined, and is told so", function()
    local g = group.new { names = {} }
    local fay = foreign.new(g.sim, "fay", "chat")
    g:join("ann", { stack = "jgroups_udp" })
    g.sim:run "10ms"
    fay:answer_discovery(true)
    g.sim:run "100ms"
    fay:admit(g.ann.address, { fay.address, "6e656170-0200-0000-0000-000000000001", g.ann.address })
    g.sim:run "100ms"
    fay:read()
    has(failure_of(g.ann), "000000000001 runs an incompatible, older version of Neap")
    assert.truthy(fay.inbox[LEAVE_REQ])
  end)
end)

describe("a member with an ExtendedUUID", function()
  local EVE = "e1e1e1e1-e1e1-e1e1-e1e1-e1e1e1e1e1e1"
  local REASON = "has an address of the JGroups type ExtendedUUID; Neap can share a group only"

  -- Replaces the encoding of EVE by that of an ExtendedUUID without keys.
  local function extend(bytes)
    local uuid = ("\225"):rep(16)
    return (bytes:gsub("\2" .. uuid, function() return "\0\0\12" .. uuid .. "\0\0" end))
  end

  local function discover(sim, cluster)
    sim:inject { from = "eve", bytes = extend(dissect.encode { version = 0x2946, list = false,
      messages = { { type = "empty", flags = 0, src = EVE, headers = {
        header("ping", { type = 1, cluster = cluster }), header("tp", { cluster = cluster }) } } },
    }) }
  end

  local function start()
    local g = group.new { names = {} }
    local fay = foreign.new(g.sim, "fay", "chat")
    g:join("ann", { stack = "jgroups_udp" })
    g.sim:run "10ms"
    return g, fay
  end

  it("keeps a joiner from founding a second group", function()
    local g = start()
    discover(g.sim, "chat")
    g.sim:run "5s"
    has(failure_of(g.ann), REASON)
  end)

  it("fails the join at once if only other members of its cluster answer", function()
    local g, fay = start()
    discover(g.sim, "chat")
    fay:answer_discovery(false)
    g.sim:run "5s"
    has(failure_of(g.ann), REASON)
  end)

  it("does not affect a joiner of another cluster", function()
    local g = start()
    discover(g.sim, "other")
    g.sim:run "5s"
    assert.same({ "ann" }, g.ann:view().members)
  end)

  it("fails a join through another coordinator, which is told so", function()
    local g, fay = start()
    fay:answer_discovery(true)
    g.sim:run "100ms"
    fay:admit(g.ann.address, { fay.address, EVE, g.ann.address }, nil, extend)
    g.sim:run "100ms"
    fay:read()
    has(failure_of(g.ann), "a member of the cluster " .. REASON)
    assert.truthy(fay.inbox[LEAVE_REQ])
  end)

  for _, case in ipairs { "view", "delta view", "merge request" } do
    it("makes a member leave when it appears in a " .. case, function()
      local g, fay = start()
      local warnings, ann = record_warnings(g.ann), g.ann.address
      fay:answer_discovery(true)
      g.sim:run "100ms"
      fay:admit(ann, { fay.address, ann })
      g.sim:run "100ms"
      local payload = extend(codec.write_payload("view_digest", case == "delta view"
        and { bits = 9, delta_view = { creator = fay.address, number = 2, left = {},
          old_creator = fay.address, old_number = 1, joined = { EVE } } }
        or { bits = 1, view = { creator = fay.address, number = 2,
          members = { fay.address, ann, EVE } } }))
      local function headers()
        return { header("gms", case == "merge request"
          and { type = INSTALL_MERGE, bits = 4, initiator = fay.address, merge = 1 }
          or { type = VIEW, bits = 0 }) }
      end
      foreign.new(g.sim, "outsider", "chat"):unreliable(ann, headers(), payload)
      g.sim:run "1s"
      assert.same({ "fay", "ann" }, g.ann:view().members)

      fay:reliable(ann, headers(), payload)
      g.sim:run "100ms"
      fay:read()
      assert.truthy(fay.inbox[LEAVE_REQ])
      g.sim:run "5s"
      has(failure_of(g.ann), REASON)
      has(warnings[1], "gms: leaving: a member of the cluster " .. REASON)
      has(tostring(why(g.ann)), "it had to leave: a member of the cluster " .. REASON)
    end)
  end

  it("is reported by a Neap coordinator, whose group goes on", function()
    local g = group.new { names = { "ann", "bob" }, stack = "jgroups_udp" }
    local warnings = record_warnings(g.ann)
    for _ = 1, 3 do discover(g.sim, "chat") end
    g.sim:run "1s"
    assert.equal(1, #warnings)
    has(warnings[1], REASON)
    has(tostring(why(g.ann)), REASON)
    assert.same({ 3, 0 }, { g.ann.udp.bad_address, g.ann.udp.dropped_peer_limit })
    g:join("cho", { stack = "jgroups_udp" })
    g.sim:run "5ms"
    discover(g.sim, "chat")
    g.sim:run "61s"
    assert.same({ "ann", "bob", "cho" }, g.cho:view().members)
    assert.is_false(why(g.ann).stuck)
  end)
end)

describe("a version that cannot be joined", function()
  -- A heartbeat of a version whose transport header has only the cluster name.
  local function old_packet(major, minor, micro, cluster, is_list)
    local fay = { address = "0a0b0c0d-0e0f-1011-1213-141516171803", cluster = cluster }
    local message = foreign.message(fay, nil, { header "fd_all" })
    if is_list then message.headers[2], message.src = nil, nil end
    local bytes = dissect.encode { version = major * 2048 + minor * 64 + micro, list = is_list,
      src = is_list and fay.address or nil, cluster = is_list and cluster or nil,
      messages = { message } }
    return is_list and bytes or bytes:sub(1, -2)
  end

  local function join_beside(packet)
    local g = group.new { names = {} }
    g:join("ann", { stack = "jgroups_udp", with = { udp = { version = "5.3.16" } } })
    g.sim:run "10ms"
    g.sim:inject { from = "fay", bytes = packet }
    g.sim:run "5s"
    return failure_of(g.ann)
  end

  it("fails the join if it is heard over UDP", function()
    for _, v in ipairs { { 3, 6, 20 }, { 4, 2, 30 }, { 5, 2, 29 }, { 5, 3, 7 } } do
      for _, is_list in ipairs { false, true } do
        has(join_beside(old_packet(v[1], v[2], v[3], "chat", is_list)),
          ("uses JGroups %d.%d.%d, which Neap cannot join"):format(unpack(v)))
      end
    end
  end)

  it("fails the join if it connects over TCP #slow", function()
    local g = group.new { names = {} }
    local fay = tcp_peer.new(g.sim, "fay")
    g:join("ann", { stack = "jgroups_tcp" })
    g.sim:run "10ms"
    fay:connect(g.ann.tcp:status().local_address, tcp_peer.greeting "10.0.0.9:7800"
      .. tcp_peer.frame(old_packet(5, 2, 29, "chat", false)))
    g.sim:run "10s"
    has(failure_of(g.ann), "10.0.0.9:7800 uses JGroups 5.2.29, which Neap cannot join")
  end)

  it("does not affect a joiner of another cluster", function()
    assert.is_nil(join_beside(old_packet(4, 2, 30, "chat2", false)))
    assert.is_nil(join_beside(old_packet(4, 2, 30, "chat2", true)))
  end)

  it("cannot be configured", function()
    local sim = neap.sim {}
    local _, problem = pcall(sim.join, sim, "chat",
      { stack = "jgroups_udp", with = { udp = { version = "5.2.29" } } })
    has(problem, "5.3.8 or later, because Neap cannot join older versions of JGroups")
  end)
end)
