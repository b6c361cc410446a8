-- The data embedded in the HTML report, and run comparison. page_spec.lua tests how a
-- browser renders the report.

local build = require "support.build"
local dkjson = require "dkjson"
local neap = require "neap"
local sample = require "support.fixtures.sample_report"
local json = require "neap.base.json"

local group, options = sample.group, sample.options
local run_sample, page_data = sample.run, sample.page_data
local packets_labelled, marks_of = sample.packets_labelled, sample.marks_of
local kind_of, label_of = sample.kind_of, sample.label_of
local HOSTILE = sample.HOSTILE

-- Field positions in an encoded packet and an encoded message (see neap/debug/report/packets.lua).
local MESSAGES, COPIES = 8, 9
local BODY, KEY, HEADERS, REQUESTED = 5, 7, 8, 9

describe("the report collector", function()
  it("changes neither the run nor its hash #slow", function()
    local plain = run_sample { loss = 0.1 }
    local collected = run_sample { loss = 0.1, report = true }
    assert.equal(plain:hash(), collected:hash())
    assert.equal(plain:now(), collected:now())
  end)

  it("stores no samples while the simulation is idle #slow", function()
    local sim, members = group(options { report = true })
    members.ann.nakack.resend_last_seqno_max_times = 2 -- Without acks, the send window grows.
    for _ = 1, 40 do
      members.ann:send(("x"):rep(1000))
      sim:run "35ms"
    end
    sim:run "60s"
    local run = page_data(sim)
    local times = run.samples.times
    assert(#times > 100 and #times <= 600, #times)
    for i = 2, #times do assert(times[i] > times[i - 1]) end
    local peak, sent = 0, 0
    for number, metric in ipairs(run.samples.metrics) do
      local series = run.samples.members[1].series[number]
      assert.equal(#times, #series)
      for _, value in ipairs(series) do
        if metric.name == "window" and value ~= dkjson.null then peak = math.max(peak, value) end
        if metric.name == "sent" then sent = value end
      end
    end
    assert(peak >= 30000, peak)
    assert.equal(40, sent)
  end)

  it("keeps fewer than 1024 samples and preserves peaks when downsampling #slow", function()
    local sim, members = group(options { report = true })
    local collector, window = sim.world.collector, nil
    for number, metric in ipairs(collector.metrics) do
      if metric.name == "window" then window = number end
    end
    members.ann:send(("x"):rep(50000))
    for n = 1, 5000 do
      -- The collector reads the metrics again only if a stack has run since the previous sample.
      -- Invalidate its saved run counter (`turn`) to force a new reading.
      collector.turn = -1
      if n == 1234 then sim:run(0) end
      collector:sample(3e9 + n * 1e6)
      if n == 1234 then collector.members[1].channel = nil end -- Later samples have no value.
      assert(#collector.times < 1024)
    end
    local peak = 0
    for _, value in ipairs(collector.members[1].series[window]) do
      peak = math.max(peak, value or 0)
    end
    assert.equal(50000, peak)
  end)

  it("samples custom attributes and reports unknown ones #slow", function()
    local sim, members = group(options { report = { "nakack.sent", "nakack.buffered",
      "udp.dropped_no_address", "nakack.bufered", "nope.x" } })
    for _ = 1, 20 do
      members.ann:send "x"
      sim:run "1ms"
    end
    local samples, found = page_data(sim).samples, {}
    for number, metric in ipairs(samples.metrics) do
      if metric.custom then
        found[metric.name] = metric
        metric.series = samples.members[1].series[number]
      end
    end
    local sent = found["nakack.sent"]
    assert(sent.counter and sent.custom.problem == "" and sent.custom.doc:find "multicasts sent")
    assert.equal(members.ann.nakack.sent, sent.series[#sent.series])
    assert.equal("", found["udp.dropped_no_address"].custom.problem)
    assert.equal(false, found["nakack.buffered"].counter)
    assert.equal("nakack has no attribute 'bufered' (did you mean 'buffered'?)",
      found["nakack.bufered"].custom.problem)
    assert.equal("no stack has the attribute nope.x", found["nope.x"].custom.problem)
  end)

  it("marks views, parameter changes, faults and closed channels #slow", function()
    local sim, members = run_sample { report = true }
    sim:cut { from = "ann", to = "cho" }
    sim:heal()
    sim:pause "cho"
    sim:resume "cho"
    sim:run "1s"
    sim:set { loss = 0.25 }
    members.cho:close()
    sim:kill "ann"
    sim:set { loss = 0 }
    sim:run "1s"
    local run = page_data(sim)
    local toggle = marks_of(run, "toggle")
    assert.equal(1, #toggle)
    assert.same({ 3.01e9, "toggle", 0, "nakack.retransmission: nak -> ack",
      "nakack: nak \u{2192} ack" }, toggle[1])
    local kill = marks_of(run, "kill")
    assert.same({ 3.11e9, "kill", 1, "" }, kill[1])
    assert.equal(2, #kill)
    assert(#marks_of(run, "view") >= 4)
    assert(marks_of(run, "cut")[1][4]:find('from = "ann"', 1, true))
    for _, kind in ipairs { "heal", "pause", "resume" } do
      assert.equal(1, #marks_of(run, kind), kind)
    end
    assert.equal("{ loss = 0.25 }", marks_of(run, "set")[1][4])
    local ends = marks_of(run, "end")
    assert(#ends == 1 and ends[1][3] == 2, "expected exactly one 'end' mark, for cho")
    for i = 2, #run.marks do assert(run.marks[i][1] >= run.marks[i - 1][1]) end
  end)
end)

describe("the report", function()
  local run, html
  setup(function() run, html = page_data((run_sample { report = true })) end)

  it("classifies and links a message, its NAK and its retransmission", function()
    local first = packets_labelled(run, "msg 4")
    local resent = packets_labelled(run, "xmit_rsp 4")
    local requests = packets_labelled(run, "xmit_req 4")
    assert.equal("data", kind_of(run, first[1]))
    assert.equal("retransmission", kind_of(run, resent[1]))
    assert.equal("request", kind_of(run, requests[1]))
    local key = first[1][MESSAGES][1][KEY]
    assert.equal(key, resent[1][MESSAGES][1][KEY])
    assert.equal(key, requests[1][MESSAGES][1][REQUESTED][1])
    assert.equal("message 3", run.strings[first[1][MESSAGES][1][BODY] + 1])
  end)

  it("records the transit time or the cause of loss for each receiver", function()
    local copies = packets_labelled(run, "msg 4")[1][COPIES]
    assert.same({ 1, 1e6, 0 }, { copies[1], copies[2], copies[3] })
    assert.equal(2, copies[4])
    assert.equal("dropped by a rule", run.strings[-copies[5]])
  end)

  it("includes header fields and their descriptions", function()
    local header = packets_labelled(run, "msg 4")[1][MESSAGES][1][HEADERS][1]
    local template = run.templates[header[1] + 1]
    assert.equal("nakack", template[1])
    assert.equal("msg", template[2])
    for i, name in ipairs(template[3]) do
      if name == "seqno" then
        assert.equal(4, header[i + 1])
        assert(#template[4][i] > 0, "the seqno field has no description")
      end
    end
  end)

  it("includes retransmission time in the delivery latency", function()
    local lost = packets_labelled(run, "msg 4")[1][MESSAGES][1][KEY]
    local intact = packets_labelled(run, "msg 5")[1][MESSAGES][1][KEY]
    local delays = {}
    for i = 1, #run.deliveries, 4 do
      delays[run.deliveries[i + 1] .. " " .. run.deliveries[i + 2]] = run.deliveries[i + 3]
    end
    assert.equal(1e6, delays["1 " .. lost])
    assert(delays["2 " .. lost] > 3e6, delays["2 " .. lost])
    assert.equal(1e6, delays["1 " .. intact])
    assert(delays["2 " .. intact] < delays["2 " .. lost])
  end)

  it("loads no external resources", function()
    local rest = html:gsub("http://www%.w3%.org/2000/svg", "")
    for _, pattern in ipairs { "http:", "https:", "src=", "@import", "url%(", "<link" } do
      assert(not rest:find(pattern), pattern)
    end
    assert(html:find("default-src 'none'", 1, true))
  end)

  it("decodes the header of a Lua layer from its declaration", function()
    local numbering = neap.layer "report_numbering" {
      doc = "Numbers messages.", headers = { id = 3101, { "position", "clong", "Send order." } },
      open = function(self) self.n = 0 end,
      each_down = function(self, m)
        self.n = self.n + 1
        self:put(m, { position = self.n })
        self:pass_down(m)
      end,
    }
    local stack = neap.stack(function(s)
      return s.extend("lan", { "With numbers.", s.before("rsvp", numbering {}) })
    end)
    local sim, members = group(options { report = true }, { "ann", "bob" }, stack)
    members.ann:send "x"
    sim:run "10ms"
    local data = page_data(sim)
    local found
    for number, template in ipairs(data.templates) do
      if template[1] == "report_numbering" then found = number - 1 end
    end
    assert(found, "no template of report_numbering")
    local position
    for _, packet in ipairs(data.packets) do
      for _, message in ipairs(packet[MESSAGES]) do
        for _, header in ipairs(message[HEADERS]) do
          if header[1] == found then position = header[2] end
        end
      end
    end
    assert.equal(1, position)
  end)

  it("uses only the packet log if there is no collector #slow", function()
    local bare = run_sample { log = 500 }
    local data = page_data(bare)
    assert(not data.collected and #data.packets > 20 and #data.marks == 0)
    assert.equal(0, #page_data((run_sample {})).packets)
  end)

  it("keeps only the latest packets when `events` is exceeded #slow", function()
    local sim = run_sample { report = true }
    local few = page_data(sim, { events = 50 })
    assert.equal(50, few.events)
    assert.equal(run.events - 50, few.omitted)
    assert.equal(label_of(run, run.packets[#run.packets]), label_of(few, few.packets[#few.packets]))
  end)

  it("lists the checkers and their violations #slow", function()
    local sim = group(options { report = true }, nil, "spec/support/fixtures/checked.lua")
    local data = page_data(sim)
    assert.equal("check_rsvp", data.checks.checkers[1].name)
    assert(#data.checks.checkers >= 5 and #data.checks.violations == 0)
  end)

  it("says for each guarantee of the stacks whether it was checked #slow", function()
    local function statuses(...)
      local sim, by_name = neap.sim(options { report = true }), {}
      for _, stack in ipairs { ... } do sim:join("group", { stack = stack }) end
      sim:run "3s"
      local checks = page_data(sim).checks
      for _, item in ipairs(checks.guarantees) do by_name[item.name] = item.status end
      sim:close()
      return by_name
    end
    local checked = "spec/support/fixtures/checked.lua"
    assert.equal("not checked", statuses("lan").view)
    assert.equal("not checked", statuses(checked, "lan").view)
    local all = statuses(checked, checked)
    assert.same({ "held", "held", "not checked" }, { all.view, all.mcast_fifo, all.flow })
    assert.is_nil(all.total)
    -- Without multicasts, check_total has had nothing to compare.
    assert.equal("not checked", statuses("spec/support/fixtures/checked_total.lua").total)
  end)

  it("escapes markup in titles, member names and message bodies", function()
    local sim, members = group(options { report = true }, { "<b>\"&'", "bob" })
    members.bob:send(HOSTILE)
    members.bob:send "\255\254 no text \240\159\140\138"
    sim:run "10ms"
    local data, page = page_data(sim, { title = HOSTILE })
    assert.equal(2, select(2, page:gsub("</script", "")))
    assert(not page:find("<img", 1, true))
    assert.equal(HOSTILE, data.title)
    assert.equal("<b>\"&'", data.lanes[1])
  end)

  it("raises usage errors at the caller's line and returns I/O errors", function()
    local sim = neap.sim {}
    for text, call in pairs {
      ["report_spec.lua:%d+: report: unknown option 'titel' %(did you mean 'title'"] = function()
        sim:report("x.html", { titel = "x" })
      end,
      ["report_spec.lua:%d+: report: expected a file name"] = function() sim:report() end,
      ["report_spec.lua:%d+: sim: option 'report' must be a boolean.* got x"] = function()
        neap.sim { report = "x" }
      end,
      ["report_spec.lua:%d+: sim: option 'report' must be a boolean.* got nakack"] = function()
        neap.sim { report = { "nakack" } }
      end,
    } do
      local ok, problem = pcall(call)
      assert(not ok and problem:find(text), problem)
    end
    local closed = neap.sim {}
    closed:close()
    local ok, problem = pcall(function() closed:report "x.html" end)
    assert(not ok and problem:find "report_spec.lua:%d+: report: the simulation is already closed",
      problem)
    local code, detail
    ok, code, detail = sim:report "no/such/dir/run.html"
    assert(ok == nil and code == "system" and detail:find "no/such/dir", detail)
  end)
end)

describe("neap replay --report", function()
  it("reports the same hash, marks and packets as the recorded run #slow", function()
    local path = build.write("recorded.run", "")
    local sim = run_sample { record = path }
    local hash = sim:hash()
    sim:close()
    local page = build.write("recorded.html", "")
    local text, code = build.run(("%s replay %s --report %s"):format(build.neap, path, page))
    assert(code == 0 and text:find(hash) and text:find("wrote [^\n]*recorded%.html"), text)
    local file = io.open(page)
    local run = assert(dkjson.decode(file:read "*a":match 'id="run">(.-)</script>', 1, dkjson.null))
    file:close()
    assert.equal(hash, run.hash)
    assert.equal("recorded.run", run.title)
    assert.same({ 3.11e9, "kill", 1, "" }, marks_of(run, "kill")[1])
    assert.equal(1, #marks_of(run, "toggle"))
    assert.equal(1, #packets_labelled(run, "xmit_rsp 4"))
  end)
end)

describe("JSON embedded in HTML", function()
  it("round-trips ASCII and UTF-8 without emitting HTML metacharacters", function()
    local bytes = {}
    for byte = 0, 127 do bytes[#bytes + 1] = string.char(byte) end
    local text = table.concat(bytes) .. "\195\164\226\130\172\240\159\140\138"
    local out = json.encode { text = text, list = { 1, 2.5, false, "x" }, none = {}, [1] = nil }
    assert(not out:find "[^\32-\126]" and not out:find "[<>&]", out)
    local back = assert(dkjson.decode(out, 1, dkjson.null))
    assert.equal(text, back.text)
    assert.same({ 1, 2.5, dkjson.null, "x" }, back.list)
  end)

  it("replaces invalid UTF-8 with U+FFFD", function()
    local mark = "\239\191\189"
    for given, expected in pairs { ["a\255b"] = "a" .. mark .. "b", ["\195"] = mark,
      ["\192\128"] = mark .. mark, ["\237\160\128"] = mark .. mark .. mark,
      ["\226\130x"] = mark .. mark .. "x" } do
      assert.equal(expected, assert(dkjson.decode(json.encode { t = given }, 1, dkjson.null)).t)
    end
  end)
end)

describe("a violation", function()
  it("is attributed to its member and layer whatever the text contains", function()
    local layer = neap.layer "strict" { doc = "Reports every message.",
      each_down = function(self) self:violation "unlike check_fifo:\nsecond line" end }
    local sim = neap.sim {}
    local stack = neap.stack(function(s)
      return s.extend("bare", { "Test.", s.before("udp", layer {}) })
    end)
    sim:join("group", { stack = stack, name = "ann" }):send "x"
    sim:run "1ms"
    local text = "ann strict: unlike check_fifo:\nsecond line, at 0.000000 s"
    assert.same({ text }, sim:violations())
    assert.same({ { member = "ann", time = 0, layer = "strict", text = text } },
      sim:violation_records())
    sim:close()
  end)
end)

describe("the packet log of a report", function()
  it("shares its room among many faults, and stays bounded #slow", function()
    local sim, members = group(options { report = true, log = 500 }, nil, "bare")
    local faults = {}
    for n = 1, 20000 do
      if n % 500 == 0 then
        sim:set { latency = "1ms" }
        faults[#faults + 1] = sim:now()
      end
      members.ann:send "x"
      sim:run "1ms"
    end
    local run = page_data(sim)
    assert(run.events > 15000 and run.events <= 20500 and #run.gaps >= 39, run.events)
    for _, gap in ipairs(run.gaps) do
      for _, time in ipairs(faults) do assert(time < gap[1] - 50e6 or time > gap[2] + 50e6) end
    end
    assert.equal(40000, run.latency.count)
  end)

  for _, stack in ipairs { "lan", "tcp", "secure" } do
    it("has a unicast that a rule drops from a bundle, on " .. stack .. " #slow", function()
      local function run_with(overrides)
        local sim, members = group(options(overrides), { "ann", "bob" }, stack)
        sim:drop { from = "ann", body = "two", times = 1 }
        for body in ("one two three"):gmatch "%S+" do members.ann:send(body, { to = "bob" }) end
        sim:run "5s"
        return sim
      end
      local sim = run_with { report = true }
      assert.equal(run_with {}:hash(), sim:hash())
      assert.equal(1, sim:counts().lost["dropped by a rule"])
      assert.matches("packet to bob, a rule dropped it",
        tostring(sim:follow { from = "ann", to = "bob", body = "two" }))
      local run, lost = page_data(sim), {}
      for _, packet in ipairs(run.packets) do
        if run.strings[-packet[COPIES][2]] == "dropped by a rule" then
          table.insert(lost, run.strings[packet[MESSAGES][1][BODY] + 1])
        end
      end
      assert.same({ "two" }, lost)
    end)
  end
end)

describe("the CSV of a comparison", function()
  it("keeps text from being evaluated, and numbers numbers", function()
    local cells = {}
    for index, label in ipairs { "=1+1", "+A1", "-A1", "@SUM(A1)", " =1", "\t=1", "\r=1", "a\n=1",
      "\27[2J", "a;b", "-1+1", -2.5, -1e-30 } do
      cells[index] = { settings = { ["=axis"] = label },
        runs = { { seed = 1, values = { ["@m"] = -3 } } } }
    end
    local csv = require("neap.debug.report.comparison").new { title = "t", axes = { "=axis" },
      seeds = { 1 }, measures = { { name = "@m", unit = "" } }, cells = cells }:csv()
    assert.equal("'=axis,seed,'@m,failure\n" .. table.concat({ "'=1+1", "'+A1", "'-A1", "'@SUM(A1)",
      "' =1", "\\x09=1", "\\r=1", "a\\x0a=1", "\\x1b[2J", '"a;b"', "'-1+1", "-2.5", "-1e-30",
      "" }, ",1,-3,\n"), csv)
  end)
end)
