-- Paths that drop large packets: detection, the lower packet size, and segments.

local dissect = require "neap.wire.dissect"
local group = require "support.group"
local neap = require "neap"
local why = require "neap.why"

-- Returns a group, and a list that collects the transport warnings of its members.
local function new_group(options)
  local g, warnings = group.new(options), {}
  for _, name in ipairs(g.names) do
    g[name]:on("warning", function(warning)
      if warning.text:find "^udp" then table.insert(warnings, name .. ": " .. warning.text) end
    end)
  end
  return g, warnings
end

local BODY = group.sequence(5000)

local function packet_size(channel) return channel.udp.effective_max_packet.bytes end

local function send_sync(g, to)
  assert(g:call(function() return g.ann:send(BODY, { to = to, rsvp = true, timeout = "20s" }) end))
end

describe("a path that starts to drop large packets", function()
  for _, case in ipairs { { 8972, 1472 }, { 1472, 1252 }, { 1472, 548 }, { 8972, 1372, "bob" } } do
    local mtu, limit, to = unpack(case)
    it(("delivers messages cut for %d bytes through %d #slow"):format(mtu, limit),
      group.modes(function()
      local g, warnings = new_group { mtu = mtu .. "B", loss = 0.05, reorder = 0.1,
        duplicate = 0.1 }
      send_sync(g, to)
      g.sim:set { from = "ann", to = "bob", black_hole = limit .. "B" }
      send_sync(g, to)
      assert.equal(limit, packet_size(g.ann))
      assert.equal(1, #warnings)
      assert.matches("^ann: .*do not reach bob.* " .. limit .. " bytes; check the MTU", warnings[1])
      assert.matches("from ann do not reach bob %(MTU", tostring(why(g.ann)))

      g.sim:settle()
      local segmented = g.ann.udp.segmented
      send_sync(g, to)
      assert.equal(segmented, g.ann.udp.segmented) -- New messages are cut to the new size.
      assert.same({ BODY, BODY, BODY }, g.bodies.bob)
      assert.equal(0, g.bob.udp.bad_value)
    end))
  end

  it("is detected if it drops only multicasts #slow", group.modes(function()
    local g, warnings = new_group { mtu = "1472B" }
    g.sim:set { from = "ann", to = "bob", multicast_black_hole = "1372B" }
    send_sync(g, "bob") -- Large unicasts must not count as evidence for multicasts.
    for _ = 1, 10 do send_sync(g) end
    g.sim:run "35s"
    assert.equal(1372, packet_size(g.ann))
    assert.equal(1, #warnings)
    assert.matches("multicasts of %d+ bytes do not reach bob", warnings[1])
    g.sim:run "11min"
    assert.equal(1372, packet_size(g.ann))
    g.sim:set { from = "ann", to = "bob", multicast_black_hole = 0 }
    g.sim:run "11min"
    assert.equal(1472, packet_size(g.ann))
  end))

  it("combines the segments of several retransmissions", group.seeds(function()
    send_sync((new_group { black_hole = "548B", loss = 0.15 })) -- 51 segments per attempt
  end))

  for _, stack in ipairs { "lan", "raft" } do
    for _, limit in ipairs { "policer", "queue" } do
      it(("passes a packet larger than a %s with %s #slow"):format(limit, stack), function()
        group.each_seed(10, function(seed)
          local sim, members, delivered = neap.sim { seed = seed }, {}, 0
          for _, name in ipairs { "ann", "bob", "cho" } do
            members[name] = sim:join("g", { stack = stack, name = name,
              with = stack == "raft" and { raft = { voters = "ann,bob,cho" } } or nil,
              on = { message = function() delivered = delivered + 1 end } })
            sim:run "2s"
          end
          sim:set { capacity = "125kB", [limit] = "16kB", mtu = "1472B" }
          assert(members.ann:send(("x"):rep(40000)))
          assert(sim:run_until(function() return delivered == 3 end, "1min"))
          assert.is_true(packet_size(members.ann) > 548)
          sim:close()
        end)
      end)
    end
  end

  it("is no longer a fault once max_packet is low enough", function()
    local g = new_group { mtu = "8972B", black_hole = "1472B" }
    send_sync(g)
    g.ann.udp.max_packet = "1473B"
    assert.matches("set udp.max_packet", tostring(why(g.ann)))
    g.ann.udp.max_packet = "1472B"
    assert.not_matches("max_packet", tostring(why(g.ann)))
  end)

  it("is detected without retransmissions", function()
    local g = new_group { mtu = "8972B", black_hole = "1472B" }
    g.ann:send(BODY, { reliable = false })
    g.sim:run "35s"
    g.ann:send(BODY, { reliable = false })
    g.sim:settle()
    assert.same({ BODY }, g.bodies.bob)
  end)

  for _, case in ipairs { { "multicast" }, { "unicast", to = "bob" } } do
    it("is detected by one unreliable " .. case[1] .. ", although older ones arrived", function()
      local g = new_group { mtu = "8972B" }
      for _ = 1, 3 do send_sync(g:run "5s", case.to) end
      g:run("40s").sim:set { from = "ann", to = "bob", black_hole = "1472B" }
      g.ann:send(BODY, { to = case.to, reliable = false })
      g:run("400ms").sim:cut { from = "ann", to = "bob" } -- The first notice is lost.
      g:run("200ms").sim:heal()
      assert.equal(1472, packet_size(g:run("3s").ann))
    end)
  end

  it("is detected soon if unicasts repair the multicasts that it drops", function()
    local g = new_group { mtu = "1472B" }
    g.sim:set { from = "ann", to = "bob", multicast_black_hole = "1372B" }
    for _ = 1, 30 do
      send_sync(g)
      g.sim:run "100ms"
    end
    assert.equal(1372, packet_size(g.ann))
  end)

  it("keeps its limit until it carries large packets again #slow", function()
    local g, warnings = new_group { mtu = "8972B", black_hole = "1472B" }
    send_sync(g)
    g.sim:run "15min"
    assert.equal(1472, packet_size(g.ann))
    g.sim:set { black_hole = 0 }
    g.sim:run "11min"
    assert.equal(8972, packet_size(g.ann))
    assert.equal(1, #warnings)
  end)

  local function large_group(size)
    local names = { "ann", "bob" }
    for i = 3, size do names[i] = "m" .. i end
    return group.empty { stack = "lan", mtu = "1472B" }:form(names), names
  end

  it("is found soon although all paths have just been checked #slow", function()
    local g = large_group(40)
    local checks = g:run("40s").ann.udp.path_checks
    g.sim:cut { from = "ann", to = "bob" }
    g.ann:send(BODY)
    g:run("10ms").sim:heal()
    g:run_until(function() return g.ann.udp.path_checks > checks end, "100ms", 400)
    g:run("100ms").sim:set { from = "ann", to = "bob", black_hole = "1172B" }
    assert(g:call(function() return g.ann:send(BODY, { rsvp = true, timeout = "3s" }) end))
  end)

  it("is found soon although earlier packets let the first check pass #slow", function()
    local g = large_group(40)
    send_sync(g:run "40s")
    send_sync(g, "bob")
    g.sim:set { from = "ann", to = "bob", black_hole = "1172B" }
    local options = { to = "bob", rsvp = true, timeout = "3s" }
    assert(g:call(function() return g.ann:send(BODY:sub(1, 1250), options) end))
  end)

  it("does not delay a merge whose view exceeds its limit #slow", function()
    local g, names = large_group(40)
    g.sim:partition({ "ann" }, { unpack(names, 2) })
    g:run "1min"
    g.sim:set { black_hole = "548B" }
    g.sim:heal()
    g:run "15s"
    assert.equal(40, #g.ann:view().members)
  end)

  it("no longer limits the sender once its member has left", function()
    local g = new_group { mtu = "8972B" }
    g.sim:set { from = "ann", to = "bob", black_hole = "1472B" }
    send_sync(g)
    assert(g:call(function() return g.bob:leave() end))
    assert.equal(8972, packet_size(g.ann))
  end)
end)

describe("a path check", function()
  it("is not needed while large packets arrive", function()
    local g = new_group { mtu = "1472B" }
    for round = 1, 20 do send_sync(g:run "7s", round % 2 == 0 and "bob" or nil) end
    assert.equal(0, g.ann.udp.path_checks)
  end)

  for name, options in pairs {
    ["random loss"] = { mtu = "1472B", loss = 0.4 },
    ["a full queue"] = { mtu = "1472B", capacity = "100KB", queue = "4KB" },
  } do
    it("is not misled by " .. name .. " or by outages #slow", group.seeds(function()
      local g, warnings = new_group(options)
      g.sim:spawn(function() for _ = 1, 20 do g.ann:send(BODY) end end)
      for _ = 1, 10 do
        g.sim:run "700ms"
        g.sim:cut { from = "ann", to = "bob" }
        g.sim:run "1500ms"
        g.sim:heal()
      end
      assert.is_true(g.ann.udp.path_checks > 0)
      assert.same({}, warnings)
      assert.equal(1472, packet_size(g.ann))
    end))
  end
end)

describe("a segment", function()
  local function inject_segment(g, fields)
    fields.type = 4
    g.sim:inject { from = "ann", to = "bob", bytes = dissect.encode { version = 0x2946,
      messages = { { type = "bytes", flags = 0, src = g.ann.address, body = "12345",
        headers = { { protocol = 1035, class = 1035, fields = fields } } } } } }
  end

  it("does not displace those of other packets while there is room", function()
    local g = group.new {}
    for index = 0, 1 do
      for packet = 1, 2 do -- Reassembly reveals that the ids are not the hashes of the bytes.
        inject_segment(g, { id = 61 * packet, index = index, count = 2, size = 10 })
      end
    end
    g.sim:settle()
    assert.equal(2, g.bob.udp.bad_value)
  end)

  it("is dropped and counted if its position and length do not agree", function()
    local g = group.new {}
    local cases = { { 0, 0, 10 }, { 0, 2, 0 }, { 2, 2, 10 }, { 1, 2, 9 }, { 255, 255, 65535 } }
    for _, case in ipairs(cases) do
      inject_segment(g, { id = 1, index = case[1], count = case[2], size = case[3] })
    end
    g.sim:settle()
    assert.equal(#cases, g.bob.udp.bad_length)
  end)
end)
