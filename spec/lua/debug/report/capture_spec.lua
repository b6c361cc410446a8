-- `neap report` and `neap decode --ladder`, on captures of JGroups, simulations and real hosts.

local build = require "support.build"
local capture_log = require "neap.debug.capture_log"
local deployment = require "support.deployment"
local dissect = require "neap.wire.dissect"
local dkjson = require "dkjson"
local frames = require "support.frames"
local fs = require "neap.base.fs"
local keys = require "neap.base.keys"
local neap = require "neap"
local netns = require "support.netns"
local observe = require "support.fixtures.observers"
local observed = require "neap.debug.report.observed"
local sample = require "support.fixtures.sample_report"

local DROPS = "spec/support/golden/udp-drops.pcap"

-- Runs the command. Returns the data in the page, if there is one, the output and the status.
local function run_report(arguments)
  local path = build.write("capture.html", "")
  local text, status = build.run(("%s report %s -o %s"):format(build.neap, arguments, path))
  local data = fs.read_file(path):match '<script type="application/json" id="run">(.-)</script>'
  return data and dkjson.decode(data), text, status
end

local function marks(run, kind)
  local list = {}
  for index, mark in ipairs(sample.marks_of(run, kind)) do
    list[index] = run.lanes[mark[3] + 1] .. ": " .. mark[4]
  end
  return list
end

local function total(run, metric)
  local sum = 0
  for index, each in ipairs(run.samples.metrics) do
    for _, member in ipairs(each.name == metric and run.samples.members or {}) do
      sum = sum + member.series[index][#run.samples.times]
    end
  end
  return sum
end

-- Captures a simulation in which ann multicasts five messages in each of `groups`.
local function capture_sim(stack, groups)
  local path, sim = build.write("sim.pcapng", ""), neap.sim { seed = 1 }
  assert(sim:capture(path))
  for index, group in ipairs(groups) do
    local members = {}
    for n = 1, 4 - index do
      members[n] = sim:join(group,
        { name = group .. n, stack = stack, on = { message = function() end } })
      sim:run "3s"
    end
    for n = 1, 5 do members[1]:send("message " .. n) end
    sim:run "1s"
  end
  sim:capture(false)
  sim:close()
  return path
end

-- Returns a multicast of the member with this number.
local function multicast(number, body)
  return (dissect.encode { version = 0x2946, messages = { { type = "bytes", flags = 0, body = body,
    src = ("4a470000-0000-0001-8000-%012x"):format(number),
    headers = { { protocol = 57, class = 60, fields = { cluster = "gold", flag = 0 } } } } } })
end

describe("neap report", function()
  it("locates the losses in a JGroups capture by its NAKs, and claims no more #slow", function()
    local run, text, status = run_report(DROPS)
    assert.equal(0, status, text)
    assert.same({ "A", "B", "C" }, run.lanes)
    assert.same({ "B: multicast 5..6 9 from A", "C: multicast 12 from A", "B: multicast 12 from A",
      "C: multicast 11 from A", "C: unicast 3 5 from B" }, marks(run, "nak"))
    assert.same({ "A: A|1: A B", "B: A|1: A B", "A: A|2: A B C", "B: A|2: A B C", "C: A|2: A B C" },
      marks(run, "view"))
    assert.equal(16, total(run, "sent"))
    assert.same({ 0, 0 }, { run.counts.arrived, run.counts.lost["not received"] })
    assert.same({ "capture" }, { run.source, run.checks, run.seed, run.hash })
  end)

  it("gives a member one lane over TCP, and counts its multicasts once #slow", function()
    local udp = run_report "spec/support/golden/udp-basic.pcap"
    local tcp = run_report "spec/support/golden/tcp-basic.pcap"
    assert.same({ "B", "A", "C" }, tcp.lanes)
    assert.equal(total(udp, "sent"), total(tcp, "sent"))
    assert.equal(0, total(tcp, "retransmissions"))
    for _, packet in ipairs(tcp.packets) do
      assert.not_equal("retransmission", sample.kind_of(tcp, packet), sample.label_of(tcp, packet))
    end
  end)

  it("shows the losses and arrivals in captures of several hosts #slow", function()
    local truth, paths = observe.run { loss = 0.1 }, {}
    local clocks = { bob = function(time) return time + 3600e9 end }
    for index, observer in ipairs(observe.members(truth, clocks)) do
      paths[index] = build.write(observer.name .. ".pcap", observe.pcap(observer.records))
    end
    local run, lost = run_report(table.concat(paths, " ")), 0
    for _, entry in ipairs(truth) do lost = lost + (entry.lost and 1 or 0) end
    assert.near(lost, run.counts.lost["not received"], 3)
    assert.same({ "bob" }, run.observers[2].members)
    assert.near(3600e9, run.observers[2].ahead, 1e5)
  end)

  it("counts a packet once if it was captured on two interfaces #slow", function()
    local records, doubled = observe.members((observe.run {}))[1].records, {}
    for _, record in ipairs(records) do
      doubled[#doubled + 1] = record
      doubled[#doubled + 1] = setmetatable({ interface = 2, time = record.time + 2000 },
        { __index = record })
    end
    local run = run_report(build.write("any.pcap", observe.pcap(doubled, true)))
    assert.equal(#records, run.counts.sent)
    assert.same({ "ann" }, run.observers[1].members)
  end)

  it("shows the busiest of several groups, or the one that is asked for #slow", function()
    local path = capture_sim("lan", { "orders", "stock" })
    local run, text = run_report(path)
    assert.same({ "orders1", "orders2", "orders3" }, run.lanes)
    assert.matches("warning: Only the first .*'orders'.*'stock'.*%-%-group", text)
    assert.same({ 0, 5 }, { run.counts.lost["not received"], total(run, "sent") })
    assert.same({ "stock1", "stock2" }, run_report(path .. " --group stock").lanes)
    assert.matches("no packets of the group 'x'; found 'orders'",
      select(2, run_report(path .. " --group x")))
  end)

  it("says that packets are encrypted #slow", function()
    local run = run_report(capture_sim("secure", { "orders" }))
    assert.equal(3, #run.lanes)
    assert.matches("^(%d+) of %1 packets are encrypted", run.warnings[1])
  end)

  it("gives a member one lane over encrypted TCP #slow", function()
    local stack = build.write("tcp_secure.lua",
      'return extend("tcp", { before("tcp", encrypt {}) })')
    local path = capture_sim(stack, { "orders" })
    local run = run_report(path)
    assert.equal(3, #run.lanes)
    assert.matches("^(%d+) of %1 packets are encrypted", run.warnings[1])
    local links = {}
    for _, entry in ipairs(capture_log.read({ path }, {}).log) do
      assert.not_equal(entry.from, entry.to)
      if entry.to ~= "" then links[entry.from .. ">" .. entry.to] = true end
    end
    assert.equal(6, #keys.sorted(links))
  end)

  it("tells apart two members that connect from the same TCP port", function()
    local packets = {}
    local function add(from, to, seq, data, flags)
      table.insert(packets, frames.ip4(6, frames.tcp(from, to, seq, data, flags)))
    end
    local function frame(bytes) return frames.big(#bytes, 4) .. bytes end
    for number = 1, 2 do
      local greeting = "bela\41\70\0\7\4\127\0\0\1" .. frames.big(7800 + number, 2)
      add(40000, 7800, 0, "", 2)
      add(7800, 40000, 0, "", 2)
      add(40000, 7800, 1, greeting .. frame(multicast(number, "request")))
      add(7800, 40000, 1, frame(multicast(3, "reply")))
    end
    local links = {}
    local merged = capture_log.read({ build.write("reuse.pcap", frames.pcap(101, packets)) }, {})
    for index, entry in ipairs(merged.log) do
      links[index] = (entry.from .. ">" .. entry.to):gsub("127.0.0.1:", "")
    end
    assert.same({ "7801>7800", "7800>7801", "7802>7800", "7800>7802" }, links)
  end)

  it("warns of the frames that the capturing program has dropped #slow", function()
    local section = frames.pcapng(101, { frames.ip4(17, frames.udp(1, 2, multicast(1, "x"))) })
    assert.same({}, run_report(build.write("whole.pcapng", section .. frames.dropped(0))).warnings)
    local path = build.write("dropped.pcapng",
      section .. frames.dropped(3) .. frames.dropped(5) .. section .. frames.dropped(2))
    local run, text = run_report(path)
    assert.matches("the capturing program dropped 7 frames", run.warnings[1])
    assert.matches("warning: .*dropped 7 frames", text)
    assert.matches("program dropped 7 frames", build.run(build.neap .. " decode " .. path))
  end)

  it("shows the quietest of very many senders as one, and keeps their packets #slow", function()
    local records = {}
    for n = 1, 1001 do
      local number = math.min(n, 1000)
      records[n] = { time = n * 1e6, from = "10.0.0.1:" .. number, to = "239.1.1.1:7600",
        bytes = multicast(number, "x") }
    end
    local run = run_report(build.write("senders.pcap", observe.pcap(records)))
    assert.same({ 257, 1001 }, { #run.lanes, run.counts.sent })
    assert(keys.set(run.lanes)["10.0.0.1:1000"])
    assert.matches("744 more are shown as '(others)'", run.warnings[1], 1, true)
  end)

  it("says how many of the messages have each header of a user-defined layer #slow", function()
    local layer = build.write("parity.lua", [[
      return require("neap").layer "parity" {
        doc = "Follows each multicast with a message of its own.",
        headers = { { "data", id = 3210, { "n", "u8", "Unused." } },
          { "check", id = 3211, { "n", "u8", "Unused." } } },
        each_down = function(self, m)
          self:pass_down(self:put(m, { n = 0 }, "data"))
          self:pass_down(self:put(self:new { body = "xor" }, { n = 0 }, "check"))
        end,
        each_up = function(self, m) self:free(m) end,
      }]])
    local stack = build.write("parity_stack.lua",
      'return extend("bare", { before("udp", parity {}) })')
    local run = run_report(capture_sim(stack, { "orders" }) .. " --layer " .. layer)
    assert.same({ ["parity data"] = 5, ["parity check"] = 5 }, run.counts.custom)
  end)

  it("does not overwrite a capture, under any of its names #slow", function()
    local bytes = fs.read_file(DROPS)
    local path = build.write("precious.pcap", bytes)
    local text, status = build.run(("%s report %s -o %s"):format(build.neap, path,
      (path:gsub("precious", "./%0"))))
    assert.equal(2, status)
    assert.matches("would overwrite the capture", text)
    assert(fs.read_file(path) == bytes)
  end)

  it("limits the diagram, but not the totals #slow", function()
    local run = run_report(DROPS .. " --events 10 --until 5.6s")
    assert(#run.packets <= 10 and run.omitted > 0 and run.ends_early)
    assert.equal("msg 12, msg 12", sample.label_of(run, run.packets[#run.packets]))
    assert.same({ 66, 5 }, { run.counts.sent, #marks(run, "nak") })
  end)

  it("reports the readable part of a truncated or corrupt file, with a warning #slow", function()
    for _, path in ipairs { DROPS, capture_sim("lan", { "orders" }) } do
      local whole, bytes = run_report(path), fs.read_file(path)
      local half = bytes:sub(1, math.floor(#bytes / 2) + 1)
      for problem, contents in pairs { truncated = half, corrupt = half .. ("\255"):rep(4000) } do
        local run, text, status = run_report(build.write("damaged.pcap", contents))
        assert.equal(0, status, text)
        assert(run.counts.sent > 5 and run.counts.sent < whole.counts.sent)
        assert.matches("warning: .*the file is " .. problem .. " after %d+ frames", text)
        assert.matches(problem, run.warnings[1])
      end
    end
  end)

  it("survives changed bytes anywhere in a capture #once #slow", function()
    math.randomseed(1)
    for _, name in ipairs { "udp-merge", "udp-drops", "tcp-discard" } do
      local original = fs.read_file(("spec/support/golden/%s.pcap"):format(name))
      for _ = 1, 15 do
        local bytes = original
        for _ = 1, 60 do
          local at = math.random(2000, #bytes)
          bytes = bytes:sub(1, at - 1) .. string.char(math.random(0, 255)) .. bytes:sub(at + 1)
        end
        local path = build.write("mutated.pcap", bytes)
        local run =
          assert(capture_log.read({ path, ("spec/support/golden/%s.pcap"):format(name) }, {}))
        sample.page_data(observed.source(run, { kind = "capture" }))
      end
    end
  end)

  it("fails clearly without group traffic, or without a capture #slow", function()
    local dns = { time = 0, from = "10.0.0.1:53", to = "10.0.0.2:53", bytes = "not a packet" }
    for arguments, message in pairs {
      [build.write("dns.pcap", observe.pcap { dns })] = "no Neap or JGroups packets in 1 frame",
      ["README.md"] = "README.md: not a capture file",
      ["missing.pcap"] = "missing.pcap: No such file",
      [DROPS .. " --events 200001"] = "'--events' must be between 1 and 200000, got 200001",
    } do
      local run, text, status = run_report(arguments)
      assert.same({ nil, 2 }, { run, status })
      assert.matches(message, text, 1, true)
    end
  end)

  it("matches the packets in the encrypted captures of two processes #real #slow #once", function()
    if netns.unavailable() then return pending(netns.unavailable()) end
    local script = build.write("capturing_member.lua", [[
      local neap = require "neap"
      neap.run(function()
        local count = 0
        assert(neap.capture(arg[1]))
        local channel = neap.assert(neap.join("orders",
          { stack = "secure", on = { message = function() count = count + 1 end } }))
        while #channel:view().members < 2 do neap.sleep "10ms" end
        for _ = 1, 10 do
          channel:send "hello"
          neap.sleep "20ms"
        end
        while count < 20 do neap.sleep "10ms" end
        neap.capture(false)
        channel:close()
      end)
    ]])
    netns.with({ "host" }, function(net)
      local paths, members, key = {}, {}, net.dir .. "/key"
      build.run(("%s keygen %s"):format(build.neap, key))
      for index = 1, 2 do
        paths[index] = ("%s/%d.pcapng"):format(net.dir, index)
        members[index] = net:spawn("host",
          ("env NEAP_KEY_FILE=%s %s run %s %s"):format(key, build.neap, script, paths[index]))
      end
      net:await(60, function()
        return not members[1]:is_running() and not members[2]:is_running()
      end, "the members did not finish")
      local run, multicasts, unicasts = assert(capture_log.read(paths, {})), 0, 0
      for _, entry in ipairs(run.log) do
        assert.is_nil(entry.lost)
        -- A transit time of 1 ns means that the arrival was dated before the send.
        if entry.arrives and entry.arrives > entry.sent + 1 then
          multicasts = multicasts + (entry.multicast and 1 or 0)
          unicasts = unicasts + (entry.multicast and 0 or 1)
        end
      end
      assert(multicasts >= 18 and unicasts > 0, multicasts)
    end)
  end)

  it("finds the lossy link in captures of real hosts #real #slow #once", function()
    if netns.unavailable() then return pending(netns.unavailable()) end
    if select(2, build.run "command -v dumpcap") ~= 0 then return pending "dumpcap is missing" end
    netns.with({ "ann", "bob", "cho" }, function(net)
      local group, names, captures, paths = deployment.new(net), { "ann", "bob", "cho" }, {}, {}
      for index, name in ipairs(names) do
        paths[index] = build.write(name .. ".pcapng", "")
        captures[index] = net:spawn(name, ("sh -c 'exec dumpcap -q -B 32 -i %s -w - >%s'")
          :format(name == "cho" and "any" or "eth0", paths[index]))
        net:await(30, function() return captures[index]:output():find "File:" end, "no capture")
      end
      for _, name in ipairs(names) do group:start(name, 'return extend("lan", { "A test." })') end
      group:await_view(names)
      net:lose(0.2, { from = "ann", to = "bob" })
      group:await_traffic(names)
      net:heal()
      group:await_traffic(names)
      for _, capture in ipairs(captures) do capture:terminate() end
      for _, capture in ipairs(captures) do
        net:await(30, function() return not capture:is_running() end, "dumpcap did not stop")
      end
      local run, lost = assert(capture_log.read(paths, {})), {}
      for index, name in ipairs(names) do assert.same({ name }, run.vantages[index].members) end
      for _, entry in ipairs(run.log) do
        if entry.lost then lost[entry.from .. ">" .. entry.to] = true end
      end
      assert.same({ ["ann>bob"] = true }, lost)
    end)
  end)
end)

describe("neap decode --ladder", function()
  it("shows the whole names of lanes that would look the same", function()
    local records = {}
    for n = 1, 2 do
      records[n] = { time = n, from = ("10.0.0.%d:7800"):format(n), to = "239.1.1.1:7600",
        bytes = multicast(n, "x") }
    end
    local path = build.write("unnamed.pcap", observe.pcap(records))
    assert.matches("            10.0.0.1:7800\n        ms  |       10.0.0.2:7800\n",
      build.run(("%s decode --ladder %s"):format(build.neap, path)), 1, true)
  end)

  it("draws a capture, with question marks for arrivals that it does not show #slow", function()
    local text, status = build.run(("%s decode --ladder %s"):format(build.neap, DROPS))
    assert.equal(0, status, text)
    assert.matches("?-------o       |        nakack xmit_req, missing 5..6 9", text, 1, true)
  end)
end)
