-- Detection of JGroups members with an incompatible stack.

local build = require "support.build"
local codec = require "support.codec"
local dissect = require "neap.wire.dissect"
local foreign = require "support.fixtures.jgroups_member"
local group = require "support.group"
local neap = require "neap"

local header = foreign.header
local NAKACK3, NAKACK4, UNICAST4, FRAG4 = { 76, 99 }, { 77, 99 }, { 78, 100 }, { 69, 52 }
local JOIN_REQ, JOIN_RSP, LEAVE_REQ = 1, 2, 3

local function record_warnings(channel)
  local warnings = {}
  channel:on("warning", function(warning) warnings[#warnings + 1] = warning.text end)
  return warnings
end

describe("a Neap joiner", function()
  -- Lets ann join, while `script(fay, ann)` runs. Returns the reason of the failure, and fay.
  local function join(stack, script)
    local sim = neap.sim {}
    local fay = foreign.new(sim, "fay", "chat")
    local ann = sim:join("chat", { stack = stack, name = "ann" })
    sim:spawn(function()
      neap.sleep "10ms"
      script(fay, ann)
    end)
    sim:run "3s"
    fay:read()
    local failure = ann[require "neap.runtime.private"].join_failure
    assert.equal(not failure, ann:is_open())
    return failure and failure.reason, fay, ann
  end

  -- Returns a script in which fay is the coordinator. The multicast arrives after the response.
  local function admit(unicast, nakack, is_merged)
    return function(fay, ann)
      local record = { member = fay.address, bits = 3, name = "fay",
        physical_addr = fay:unreliable(nil, { header "fd_all" }) }
      fay:unreliable(nil, { header("ping", { type = 2 }) },
        codec.write_payload("records", { record }))
      neap.sleep "200ms"
      local none = { delivered = 0, received = 0 }
      local view = { creator = fay.address, number = 1, members = { fay.address, ann.address } }
      view.parts = is_merged and { { creator = fay.address, number = 0, members = view.members } }
      local response = is_merged and { bits = 10, merge_view = view } or { bits = 3, view = view }
      response.pairs = { none, none }
      fay:unreliable(ann.address, { header("gms", { type = JOIN_RSP, bits = 0 }),
        header(unicast, { type = 0, seqno = 1, conn = 1, first = true }) },
        codec.write_payload("join_rsp", response))
      neap.sleep "5ms"
      fay:unreliable(nil, { header(nakack, { type = 4, seqno = 0 }) })
    end
  end

  it("joins a cluster with the same protocols, and sends only those", function()
    assert.is_nil((join("jgroups_udp", admit("unicast", "nakack"))))
    local reason, fay = join("jgroups_udp_new", admit(UNICAST4, NAKACK4))
    assert.is_nil(reason)
    assert.same({ true }, { fay.protocols[UNICAST4[1]], fay.protocols[48], fay.protocols[41] })
  end)

  it("joins with a response that has a merge view", function()
    local reason, _, ann = join("jgroups_udp", admit("unicast", "nakack", true))
    assert.is_nil(reason)
    assert.equal(0, ann.gms.malformed)
    assert.same({ "fay", "ann" }, { unpack(ann:view().members) })
  end)

  it("fails with another UNICAST protocol, and leaves again", function()
    local reason, fay = join("jgroups_udp", admit(UNICAST4, NAKACK4))
    assert.equal("fay uses UNICAST4, but ann uses UNICAST3 and needs "
      .. 'unicast.protocol = "UNICAST4", as in the stack jgroups_udp_new', reason)
    assert.truthy(fay.inbox[LEAVE_REQ])
  end)

  it("fails with another NAKACK protocol", function()
    assert.matches("fay uses NAKACK3, but ann uses NAKACK2",
      (join("jgroups_udp", admit("unicast", NAKACK3))))
  end)

  it("fails if its stable layer does not fit its NAKACK protocol", function()
    assert.matches("JGroups has no STABLE with NAKACK4", (join(neap.stack(function(s)
      return s.extend("jgroups_udp_new", { "With stable.", s.before("unicast", s.stable {}) })
    end), admit(UNICAST4, NAKACK4))))
    assert.matches("JGroups needs STABLE with NAKACK2", (join(neap.stack(function(s)
      return s.extend("jgroups_udp",
        { "Without stable.", s.remove "stable", s.nakack { retransmission = "ack" } })
    end), admit("unicast", "nakack"))))
  end)

  it("does not found a group beside members with another discovery protocol", function()
    assert.matches("uses MPING, but ann does not and needs the layer mping",
      (join("jgroups_udp", function(fay)
        fay:unreliable(nil, { header("mping", { type = 1, cluster = "chat" }) })
      end)))
  end)

  it("does not found a group beside members with another wire version", function()
    assert.matches("uses JGroups 5.4; set udp.version, or NEAP_JGROUPS_VERSION .* to 5.4.12",
      (join("jgroups_udp", function(fay)
        fay.sim:inject { from = "fay", bytes = dissect.encode { version = 5 * 2048 + 4 * 64 + 12,
          list = false, messages = { fay:message(nil, { header "fd_all" }) } } }
      end)))
  end)

  it("founds a group if a packet of another version only mentions its name", function()
    local g = group.new { names = {}, stack = "jgroups_udp" }
    g:join "ann"
    g.sim:run "100ms"
    g.sim:inject { from = "fay", bytes = dissect.encode { version = 5 * 2048 + 4 * 64, list = false,
      messages = { { type = "bytes", flags = 0, src = "4a470000-0000-0001-8000-000000000001",
        body = "chat", headers = {} } } } }
    g.sim:run "5s"
    assert.same({ "ann" }, g.ann:view().members)
  end)
end)

describe("the failure detectors of a JGroups member", function()
  local FD_ALL = { FD_ALL = { 20, 62 }, FD_ALL2 = { 21, 62 }, FD_ALL3 = { 70, 62 } }
  local VERIFY_SUSPECT, VERIFY_SUSPECT2, FD_SOCK = { 11, 54 }, { 72, 94 }, { 2, 51 }
  local ARE_YOU_DEAD, WHO_HAS_SOCK = 1, 12

  -- Lets fay join ann with the given heartbeats, and then use VERIFY_SUSPECT and FD_SOCK.
  local function run(stack, heartbeat)
    local g = group.new { names = { "ann" }, stack = stack }
    local fay, warnings = foreign.new(g.sim, "fay", "chat"), record_warnings(g.ann)
    fay.heartbeat = heartbeat
    fay:join(g.ann.address)
    for _ = 1, 3 do
      g.sim:run "4s"
      fay:unreliable(nil,
        { header(FD_SOCK, { type = WHO_HAS_SOCK, member = g.ann.address, members = {} }) })
      fay:unreliable(g.ann.address,
        { header(VERIFY_SUSPECT, { type = ARE_YOU_DEAD, from = fay.address }) })
    end
    g.sim:run "100ms"
    assert.same({ "ann", "fay" }, g.ann:view().members)
    assert.same({ 3, 0 }, { g.ann.udp.stray_fd_sock, g.ann.udp.bad_header })
    assert.same({}, g.bodies.ann)
    return warnings, fay.protocols
  end

  for _, name in ipairs { "FD_ALL", "FD_ALL2" } do
    it("can be " .. name .. ", VERIFY_SUSPECT and FD_SOCK, without a warning #slow", function()
      local warnings, sent = run(neap.stack(function(s)
        return s.extend("jgroups_udp", { "Old detectors.", s.remove "fd_sock",
          s.fd_all { protocol = name, timeout = "5s" },
          s.verify_suspect { protocol = "VERIFY_SUSPECT" } })
      end), FD_ALL[name])
      assert.same({}, warnings)
      assert.same({ true, true }, { sent[FD_ALL[name][1]], sent[VERIFY_SUSPECT[1]] })
      assert.same({}, { sent[FD_ALL.FD_ALL3[1]], sent[VERIFY_SUSPECT2[1]] })
    end)
  end

  it("cause one warning each if this stack has others", function()
    local text = table.concat((run("jgroups_udp", FD_ALL.FD_ALL2)), "\n") .. "\n"
    for _, warning in ipairs {
      'FD_ALL2, but ann uses FD_ALL3 and needs fd_all.protocol = "FD_ALL2"',
      "FD_SOCK, but ann uses FD_SOCK2 and needs a stack without the layer fd_sock",
      "VERIFY_SUSPECT, but ann uses VERIFY_SUSPECT2 and needs "
        .. 'verify_suspect.protocol = "VERIFY_SUSPECT"',
    } do
      assert.equal(1, select(2, text:gsub("fay uses " .. warning .. "\n", "")), text)
    end
  end)
end)

describe("a flood of invented senders", function()
  it("causes one warning when the peer table is full #slow", function()
    local g = group.new { names = { "ann" } }
    local warnings = record_warnings(g.ann)
    for n = 1, 3000 do
      g.sim:inject { from = "eve", bytes = dissect.encode { version = 0x2946, list = false,
        messages = { { type = "bytes", flags = 0, body = "", headers = {},
          src = ("4a470000-0000-0001-8000-%012x"):format(n) } } } }
      g.sim:run "100us"
    end
    assert.is_true(g.ann.udp.dropped_peer_limit > 1)
    assert.equal(1, #warnings)
    assert.matches("too many senders outside the view", warnings[1])
  end)
end)

describe("a Neap coordinator", function()
  local g, fay, warnings
  before_each(function()
    g = group.new { names = { "ann" }, stack = "jgroups_udp" }
    fay, warnings = foreign.new(g.sim, "fay", "chat"), record_warnings(g.ann)
  end)

  it("rejects a joiner with another UNICAST protocol, in that protocol", function()
    fay:start()
    fay:unreliable(g.ann.address, { header("gms", { type = JOIN_REQ, bits = 0,
      member = fay.address }), header(UNICAST4, { type = 0, seqno = 1, conn = 1, first = true }) })
    g.sim:run "100ms"
    assert.matches("fay uses UNICAST4, but ann uses UNICAST3", fay.inbox[JOIN_RSP].payload.failure)
    assert.same({ "ann" }, g.ann:view().members)
    assert.is_true(fay.protocols[UNICAST4[1]])
  end)

  it("admits a joiner despite an earlier forged packet", function()
    fay:unreliable(g.ann.address, { header(UNICAST4, { type = 4, conn = 0 }) })
    fay:join(g.ann.address)
    g.sim:run "1s"
    assert.same({ "ann", "fay" }, g.ann:view().members)
  end)

  it("warns once about each mismatch of a member, counts strays, and stays", function()
    fay:join(g.ann.address)
    g.sim:run "10s"
    for _ = 1, 3 do
      fay:unreliable(nil, { header("sequencer", { type = 4, seqno = 1 }) }, "x")
      fay:unreliable(nil, { header("rsvp", { type = 1, id = 1 }) }, "x")
      fay:unreliable(nil, { header(FRAG4, { id = 1, index = 0, count = 1 }) }, "x")
    end
    g.sim:run "1s"
    assert.same({ "udp: fay uses SEQUENCER, which Neap does not support",
      "udp: fay uses RSVP, but ann does not and needs the layer rsvp",
      'udp: fay uses FRAG4, but ann uses FRAG2 and needs frag.protocol = "FRAG4"' }, warnings)
    local metrics = g.ann.stack:metrics().udp
    assert.same({ 3, 3, 0 }, { metrics.stray_sequencer, metrics.stray_rsvp, metrics.stray_mfc })
    assert.same({ "ann", "fay" }, g.ann:view().members)
  end)

  it("names a member's protocol whose header it cannot decode", function()
    fay:join(g.ann.address)
    g.sim:run "1s"
    local bytes = dissect.encode { version = 5 * 2048 + 5 * 64, list = false,
      messages = { fay:message(nil, { header "fd_all" }) } }
    g.sim:inject { from = "fay", bytes = (bytes:gsub("%z\70%z\62", "\0\15\0\58")) }
    g.sim:run "100ms"
    assert.same({ "udp: fay uses COMPRESS, which Neap does not support" }, warnings)
  end)

  it("warns about a member without flow control", function()
    fay.flow_control = false
    fay:join(g.ann.address)
    g.sim:run "20s"
    table.sort(warnings)
    assert.equal(2, #warnings, table.concat(warnings, "\n"))
    assert.matches("^mfc: fay does not answer credit requests; .* no MFC", warnings[1])
    assert.matches("^ufc: fay does not answer credit requests; .* no UFC", warnings[2])
  end)

  it("reads only the headers that the decoder's fast path has filled in #once #slow", function()
    local script = build.write("fast_path.lua", [[
      package.path = "spec/?.lua;" .. package.path
      local g = require("support.group").new { names = { "ann" }, stack = "jgroups_udp" }
      local fay = require("support.fixtures.jgroups_member").new(g.sim, "fay", "chat")
      fay:join(g.ann.address)
      g.sim:run "1s"
      for _ = 1, 500 do fay:multicast(("x"):rep(100)) end
      g.sim:run "1s"
      print(#g.bodies.ann)]])
    -- glibc then fills new memory with a byte that is no valid form of a header.
    local text, code = build.run(("MALLOC_PERTURB_=85 %s run %s"):format(build.neap, script))
    assert.same({ "500\n", 0 }, { text, code })
  end)

  it("limits its warnings about senders outside the view", function()
    for n = 10, 60 do
      fay.address = fay.address:sub(1, -3) .. n
      fay:unreliable(nil, { header(NAKACK3, { type = 4, seqno = 0 }) })
    end
    g.sim:run "1s"
    assert.equal(1, #warnings)
  end)
end)
