-- Packet capture writes a size-limited pcapng file that `neap decode` and tshark can read, and
-- does not affect the run.

local build = require "support.build"
local capture_reader = require "neap.wire.capture_reader"
local neap = require "neap"
local seeds = require "support.seeds"

local function scratch_file(name) return build.write(name, "") end

local function read_capture(path)
  local all = {}
  local counts = assert(capture_reader.read(build.read(path),
    function(item) all[#all + 1] = item end))
  assert.equal(0, counts.broken)
  return all
end

-- Runs two members on a lossy network, calling `prepare(sim)` first. Returns the hash and the sim.
local function run_group(seed, prepare, stack)
  local sim = neap.sim { seed = seed, loss = 0.2, log = 10000 }
  if prepare then prepare(sim) end
  local ann = sim:join("chat", { stack = stack or "lan", name = "ann" })
  sim:join("chat", { stack = stack or "lan", name = "bob" })
  sim:run "2s"
  for n = 1, 20 do ann:send(("hello %d"):format(n)) end
  sim:run "2s"
  return sim:hash(), sim
end

describe("packet capture", function()
  it("does not change the hash of a run #slow", function()
    seeds.each(5, function(seed)
      local path = scratch_file "run.pcapng"
      local hash, sim = run_group(seed, function(s) assert(s:capture(path)) end)
      assert.equal(hash, (run_group(seed)))
      local counts = sim:capture(false)
      assert.equal(counts.frames, #read_capture(path))
    end)
  end)

  it("records each sent packet with its timestamp and addresses", function()
    local path = scratch_file "sent.pcapng"
    local _, sim = run_group(3, function(s) s:capture(path) end)
    sim:capture(false)
    local sent, lost, address = {}, 0, {}
    for _, packet in ipairs(sim:log()) do -- The log has one entry per receiver.
      if packet.from ~= packet.to then sent[#sent + 1] = packet end
      lost = lost + (packet.lost and 1 or 0)
    end
    assert(lost > 0)
    local items = read_capture(path)
    assert(#items >= #sent)
    local n = 0
    for _, packet in ipairs(sent) do
      repeat n = n + 1 until not items[n] or items[n].bytes == packet.bytes
      local item = assert(items[n], "a sent packet is missing from the capture")
      assert(math.abs(item.time - (packet.sent - sent[1].sent) / 1e9) < 2e-9)
      address[packet.from] = address[packet.from] or item.from
      assert.equal(address[packet.from], item.from)
      assert.equal(packet.multicast, item.to == "239.7.7.7:7600")
    end
    assert.are_not.equal(address.ann, address.bob)
  end)

  it("respects the size limit and counts the omitted packets", function()
    local path = scratch_file "bound.pcapng"
    local _, sim = run_group(1, function(s) s:capture(path, { bytes = "3KB" }) end)
    local counts = sim:capture(false)
    assert(counts.dropped > 0 and counts.frames > 5)
    assert.equal(counts.bytes, #build.read(path))
    assert(counts.bytes <= 3072)
    assert.equal(counts.frames, #read_capture(path))
    assert.is_nil(sim:capture(false))
  end)

  it("records injected packets", function()
    local path, sim = scratch_file "injected.pcapng", neap.sim {}
    sim:capture(path)
    sim:join("chat", { stack = "lan", name = "ann" })
    local address = sim:inject { from = "fay", to = "ann", bytes = "\41\70\0\0\2\0\0\0\0\0" }
    sim:capture(false)
    local items = read_capture(path)
    assert.equal(address, items[#items].from)
    sim:close()
  end)

  it("reports an unwritable file and invalid options", function()
    local sim = neap.sim {}
    assert.same({ nil, "system", "/nowhere/at/all.pcapng: No such file or directory" },
      { sim:capture "/nowhere/at/all.pcapng" })
    assert.error_matches(function() sim:capture() end, "capture: expected a file name")
    assert.error_matches(function() sim:capture("x", { size = 1 }) end, "unknown option 'size'")
    assert.error_matches(function() sim:capture("x", { bytes = "100B" }) end,
      "between 1 KB and 1 TB")
    sim:close()
  end)

  it("writes IPv4 and IPv6 frames whose lengths and checksums tshark accepts #slow", function()
    if select(2, build.run "command -v tshark") ~= 0 then
      pending "tshark is not installed (apt-get install tshark)"
    end
    local ipv6 = neap.stack(function(s)
      return s.extend("lan", { "Over IP version 6.", s.udp { group = "[ff15::7]:7600" } })
    end)
    for _, stack in ipairs { "lan", ipv6 } do
      local path = scratch_file "whole.pcapng"
      local _, sim = run_group(2, function(s) s:capture(path) end, stack)
      local counts = sim:capture(false)
      local output = build.run(("env -u LD_PRELOAD tshark -o ip.check_checksum:TRUE -o "
        .. "udp.check_checksum:TRUE -r %s -T fields -e frame.len -e udp.checksum.status "
        .. "-e ip.checksum.status -e _ws.malformed 2>/dev/null"):format(path))
      local valid = 0
      for status in output:gmatch "%d+\t1\t1?\t\n" do valid = valid + #status:sub(1, 1) end
      assert.equal(counts.frames, valid)
    end
  end)

  it("records both sent and received packets on real sockets #real", function()
    local path, counts = scratch_file "live.pcapng", nil
    neap.run(function()
      assert(neap.capture(path))
      local with = { gms = { join_timeout = "500ms" } }
      local ann = assert(neap.join("captured", { stack = "lan", name = "ann", with = with }))
      local bob = assert(neap.join("captured", { stack = "lan", name = "bob", with = with }))
      ann:send "hello"
      local function has_received() return bob.udp.packets_received > 5 end
      for _ = 1, 500 do
        if has_received() then break end
        neap.sleep "10ms"
      end
      assert(has_received())
      bob:leave()
      ann:leave()
      counts = neap.capture(false)
    end)
    local seen, duplicates = {}, 0
    for _, item in ipairs(read_capture(path)) do
      local key = item.from .. item.to .. item.bytes
      duplicates, seen[key] = duplicates + (seen[key] and 1 or 0), true
    end
    assert(duplicates > 5, "expected packets to be recorded at both the sender and the receiver")
    assert(counts.frames > 10 and counts.dropped == 0)
  end)
end)

describe("a full disk", function()
  it("is reported when a capture starts or stops, and when a recording fails #slow", function()
    local script = build.write("full.lua", [[
      local sim = require("neap").sim { record = "/dev/full" }
      local ann, path = sim:join("chat", { stack = "lan" }), arg[0] .. ".pcap"
      print(sim:capture "/dev/full")
      for _, ending in ipairs { sim.capture, sim.close } do
        sim:capture(path)
        sim:run "3s"
        ann:send(("x"):rep(9000))
        sim:run "1s"
        print(ending(sim, false))
      end]])
    local output = build.run(("(trap '' XFSZ; ulimit -f 1; %s run %s 2>&1) | cat")
      :format(build.neap, script))
    assert.matches("recording stopped: cannot write /dev/full", output)
    assert.matches("nil\tsystem\t/dev/full: No space", output)
    assert.matches("nil\tsystem\tthe capture file is incomplete", output)
    assert.matches("neap: the capture file is incomplete", output)
  end)
end)
