-- The report: a page about a simulated run.  What it is told is read back from the page; what it
-- shows is asked in report_page_spec.

local build = require "support.build"
local dkjson = require "dkjson"
local neap = require "neap"
local sample = require "fixtures.sample_report"
local json = require "neap.base.json"

local group, options, story, told = sample.group, sample.options, sample.run, sample.page_data
local packets_called, marks_of = sample.packets_labelled, sample.marks_of
local kind_of, label_of = sample.kind_of, sample.label_of
local HOSTILE = sample.HOSTILE

describe("a witness", function()
  it("leaves the run and its hash as they are", function()
    local plain = story { loss = 0.1 }
    local watched = story { loss = 0.1, report = true }
    assert.equal(plain:hash(), watched:hash())
    assert.equal(plain:now(), watched:now())
  end)

  it("looks only where something happens", function()
    local sim, members = group(options { report = true })
    for _ = 1, 40 do
      members.ann:send(("x"):rep(1000))
      sim:run "35ms"
    end
    sim:run "60s"
    local run = told(sim)
    local times = run.samples.times
    assert(#times > 100 and #times <= 600, #times)
    for at = 2, #times do assert(times[at] > times[at - 1]) end
    local most, sent = 0, 0
    for number, metric in ipairs(run.samples.metrics) do
      local series = run.samples.members[1].series[number]
      assert.equal(#times, #series)
      for _, value in ipairs(series) do
        if metric.name == "window" and value ~= dkjson.null then most = math.max(most, value) end
        if metric.name == "sent" then sent = value end
      end
    end
    assert(most >= 30000, most)
    assert.equal(40, sent)
  end)

  it("has at most a thousand samples, in which no peak is forgotten", function()
    local sim, members = group(options { report = true })
    local witness, window = sim.world.collector, nil
    for number, metric in ipairs(witness.metrics) do
      if metric.name == "window" then window = number end
    end
    members.ann:send(("x"):rep(50000))
    for n = 1, 5000 do
      witness.turn = -1 -- As if something had happened meanwhile.
      if n == 1234 then sim:run(0) end
      witness:sample(3e9 + n * 1e6)
      if n == 1234 then witness.rows[1].channel = nil end -- Seen once, and never again.
      assert(#witness.times < 1024)
    end
    local most = 0
    for _, value in ipairs(witness.rows[1].series[window]) do most = math.max(most, value or 0) end
    assert.equal(50000, most)
  end)

  it("samples the attributes that it was asked for, and says what nobody has", function()
    local sim, members = group(options { report = { "nakack.sent", "nakack.buffered",
      "udp.homeless", "nakack.bufered", "nope.x" } })
    for _ = 1, 20 do
      members.ann:send "x"
      sim:run "1ms"
    end
    local samples, found = told(sim).samples, {}
    for number, metric in ipairs(samples.metrics) do
      if metric.asked then
        found[metric.name] = metric
        metric.series = samples.members[1].series[number]
      end
    end
    local sent = found["nakack.sent"]
    assert(sent.counter and sent.asked.problem == "" and sent.asked.doc:find "Multicasts sent")
    assert.equal(members.ann.nakack.sent, sent.series[#sent.series])
    assert.equal("", found["udp.homeless"].asked.problem) -- a deprecated name
    assert.equal(false, found["nakack.buffered"].counter)
    assert.equal("nakack has no attribute 'bufered' (did you mean 'buffered'?)",
      found["nakack.bufered"].asked.problem)
    assert.equal("no stack has nope.x", found["nope.x"].asked.problem)
  end)

  it("marks views, changes, faults and ends", function()
    local sim, members = story { report = true }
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
    local run = told(sim)
    local toggle = marks_of(run, "toggle")
    assert.equal(1, #toggle)
    assert.same({ 3.01e9, "toggle", 0, "nakack.retransmission nak -> ack",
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
    assert(#ends == 1 and ends[1][3] == 2, "cho's close, and no other")
    for at = 2, #run.marks do assert(run.marks[at][1] >= run.marks[at - 1][1]) end
  end)
end)

describe("the report", function()
  local run, html
  setup(function() run, html = told((story { report = true })) end)

  it("knows what is sent for the first time, again, and asked for", function()
    local first, again = packets_called(run, "msg 4"), packets_called(run, "xmit_rsp 4")
    local asks = packets_called(run, "xmit_req 4")
    assert.equal("data", kind_of(run, first[1]))
    assert.equal("again", kind_of(run, again[1]))
    assert.equal("request", kind_of(run, asks[1]))
    local key = first[1][8][1][7]
    assert.equal(key, again[1][8][1][7])
    assert.equal(key, asks[1][8][1][9][1])
    assert.equal("message 3", run.strings[first[1][8][1][5] + 1])
  end)

  it("says of each copy when it arrived or why it did not", function()
    local copies = packets_called(run, "msg 4")[1][9]
    assert.same({ 1, 1e6, 0 }, { copies[1], copies[2], copies[3] })
    assert.equal(2, copies[4])
    assert.equal("dropped by a rule", run.strings[-copies[5]])
  end)

  it("has every header with its fields and what they mean", function()
    local header = packets_called(run, "msg 4")[1][8][1][8][1]
    local template = run.templates[header[1] + 1]
    assert.equal("nakack", template[1])
    assert.equal("msg", template[2])
    for at, name in ipairs(template[3]) do
      if name == "seqno" then
        assert.equal(4, header[at + 1])
        assert(#template[4][at] > 0, "the doc of seqno")
      end
    end
  end)

  it("knows how long messages took to the application, with their repair", function()
    local lost = packets_called(run, "msg 4")[1][8][1][7]
    local whole = packets_called(run, "msg 5")[1][8][1][7]
    local delays = {}
    for at = 1, #run.deliveries, 4 do
      delays[run.deliveries[at + 1] .. " " .. run.deliveries[at + 2]] = run.deliveries[at + 3]
    end
    assert.equal(1e6, delays["1 " .. lost])
    assert(delays["2 " .. lost] > 3e6, delays["2 " .. lost])
    assert.equal(1e6, delays["1 " .. whole])
    assert(delays["2 " .. whole] < delays["2 " .. lost])
  end)

  it("needs nothing but itself", function()
    local rest = html:gsub("http://www%.w3%.org/2000/svg", "")
    for _, word in ipairs { "http:", "https:", "src=", "@import", "url%(", "<link" } do
      assert(not rest:find(word), word)
    end
    assert(html:find("default-src 'none'", 1, true))
  end)

  it("decodes headers of layers in Lua by their own rows", function()
    local third = neap.layer "report_third" {
      doc = "Numbers messages.", headers = { id = 3101, { "place", "clong", "which it is" } },
      open = function(self) self.n = 0 end,
      each_down = function(self, m)
        self.n = self.n + 1
        self:put(m, { place = self.n })
        self:pass_down(m)
      end,
    }
    local stack = neap.stack(function(s)
      return s.extend("lan", { "With numbers.", s.before("rsvp", third {}) })
    end)
    local sim, members = group(options { report = true }, { "ann", "bob" }, stack)
    members.ann:send "x"
    sim:run "10ms"
    local own = told(sim)
    local found
    for number, template in ipairs(own.templates) do
      if template[1] == "report_third" then found = number - 1 end
    end
    assert(found, "no template of report_third")
    local place
    for _, packet in ipairs(own.packets) do
      for _, message in ipairs(packet[8]) do
        for _, header in ipairs(message[8]) do
          if header[1] == found then place = header[2] end
        end
      end
    end
    assert.equal(1, place)
  end)

  it("draws what there is of a run that nobody watched", function()
    local bare = story { log = 500 }
    local own = told(bare)
    assert(not own.watched and #own.packets > 20 and #own.marks == 0)
    assert.equal(0, #told((story {})).packets)
  end)

  it("keeps to the last packets of a long log", function()
    local sim = story { report = true }
    local few = told(sim, { events = 50 })
    assert.equal(50, few.events)
    assert.equal(run.events - 50, few.left_off)
    assert.equal(label_of(run, run.packets[#run.packets]), label_of(few, few.packets[#few.packets]))
  end)

  it("has verdicts of the checkers", function()
    local sim = group(options { report = true }, nil, "spec/fixtures/checked.lua")
    local own = told(sim)
    assert.equal("check_rsvp", own.verdicts.checkers[1].name)
    assert(#own.verdicts.checkers >= 5 and #own.verdicts.violations == 0)
  end)

  it("lets no text of the run become markup", function()
    local sim, members = group(options { report = true }, { "<b>\"&'", "bob" })
    members.bob:send(HOSTILE)
    members.bob:send "\255\254 no text \240\159\140\138"
    sim:run "10ms"
    local own, page = told(sim, { title = HOSTILE })
    assert.equal(2, select(2, page:gsub("</script", "")))
    assert(not page:find("<img", 1, true))
    assert.equal(HOSTILE, own.title)
    assert.equal("<b>\"&'", own.lanes[1])
  end)

  it("says at the caller's line what is wrong", function()
    local sim = neap.sim {}
    for text, call in pairs {
      ["report_spec.lua:%d+: report: unknown option 'titel' %(did you mean 'title'"] = function()
        sim:report("x.html", { titel = "x" })
      end,
      ["report_spec.lua:%d+: report takes a file to write"] = function() sim:report() end,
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
    assert(not ok and problem:find "report_spec.lua:%d+: a report is made before", problem)
    local code, why
    ok, code, why = sim:report "no/such/folder/run.html"
    assert(ok == nil and code == "system" and why:find "no/such/folder", why)
  end)
end)

describe("a kept run", function()
  it("has a page like the run itself", function()
    local path = build.write("kept.run", "")
    local sim = story { record = path }
    local hash = sim:hash()
    sim:close()
    local page = build.write("kept.html", "")
    local text, code = build.run(("%s replay %s --report %s"):format(build.neap, path, page))
    assert(code == 0 and text:find(hash) and text:find("wrote [^\n]*kept%.html"), text)
    local file = io.open(page)
    local run = assert(dkjson.decode(file:read "*a":match 'id="run">(.-)</script>', 1, dkjson.null))
    file:close()
    assert.equal(hash, run.hash)
    assert.equal("kept.run", run.title)
    assert.same({ 3.11e9, "kill", 1, "" }, marks_of(run, "kill")[1])
    assert.equal(1, #marks_of(run, "toggle"))
    assert.equal(1, #packets_called(run, "xmit_rsp 4"))
  end)
end)

describe("runs beside each other", function()
  local beside = require "neap.report.compare"

  it("are told in numbers", function()
    local one, other = story { report = true }, story { report = true, seed = 6, loss = 0.2 }
    local text = beside { { "quiet", one }, { "lossy", other } }
    assert(text:find "^%s+quiet%s+lossy\n", text)
    assert(text:find "\nseed%s+5%s+6\n", text)
    assert(text:find "\nmessages sent%s+6%s+6\n", text)
    assert(text:find "\ndelay 50 %%%s+1ms%s+[%d.]+m?s\n", text)
    assert(tonumber(text:match "\npackets lost%s+%d+%s+(%d+)")
      > tonumber(text:match "\npackets lost%s+(%d+)"), text)
    assert.equal(13, select(2, text:gsub("\n", "")) + 1)
  end)

  it("have to be watched", function()
    local ok, problem = pcall(beside, { { "bare", neap.sim {} } })
    assert(not ok and problem:find "report_spec.lua:%d+: beside takes runs", problem)
  end)
end)

describe("a log for ShiViz", function()
  it("has clocks that say what happened before what", function()
    local sim = story { log = 5000, loss = 0.1 }
    local text = require "neap.report.shiviz"(sim)
    local own, sends, gets = {}, 0, 0
    local sent = {} -- who sent this, and how far its own clock was
    for event, name, clock in text:gmatch "([^\n]*)\n(%S+) ({[^\n]*})\n" do
      local counts = assert(dkjson.decode(clock, 1, dkjson.null))
      assert.equal((own[name] or 0) + 1, counts[name])
      own[name] = counts[name]
      local what = event:match "^%l+ (.*)"
      if event:find "^sends" then
        sends = sends + 1
        sent[what] = sent[what] or {}
        table.insert(sent[what], { name, counts[name] })
      else
        local known = false
        gets = gets + 1
        for _, by in ipairs(sent[what] or {}) do
          known = known or by[1] ~= name and (counts[by[1]] or 0) >= by[2]
        end
        assert(known, "no clock of who sent it: " .. event .. " " .. clock)
      end
    end
    local counts = sim:counts()
    assert.equal(counts.sent, sends)
    assert(gets > sends / 2 and gets < counts.arrived, gets) -- Without what one sends oneself.
    assert.equal(2 * (sends + gets), select(2, text:gsub("\n", "")))
  end)
end)

describe("json for a page", function()
  it("reads back as what it was, whatever bytes it has", function()
    local bytes = {}
    for byte = 0, 127 do bytes[#bytes + 1] = string.char(byte) end
    local text = table.concat(bytes) .. "\195\164\226\130\172\240\159\140\138"
    local out = json.encode { text = text, list = { 1, 2.5, false, "x" }, none = {}, [1] = nil }
    assert(not out:find "[^\32-\126]" and not out:find "[<>&]", out)
    local back = assert(dkjson.decode(out, 1, dkjson.null))
    assert.equal(text, back.text)
    assert.same({ 1, 2.5, dkjson.null, "x" }, back.list)
  end)

  it("has a mark for what is no UTF-8", function()
    local mark = "\239\191\189"
    for given, expected in pairs { ["a\255b"] = "a" .. mark .. "b", ["\195"] = mark,
      ["\192\128"] = mark .. mark, ["\237\160\128"] = mark .. mark .. mark,
      ["\226\130x"] = mark .. mark .. "x" } do
      assert.equal(expected, assert(dkjson.decode(json.encode { t = given }, 1, dkjson.null)).t)
    end
  end)
end)
