-- Drives the report page with mouse and keyboard input in headless Chromium. Chromium is an
-- optional dependency; these specs are pending if it is not installed.

local build = require "support.build"
local chromium = require "support.chromium"
local fs = require "neap.base.fs"
local neap = require "neap"
local observe = require "support.fixtures.observers"
local sample = require "support.fixtures.sample_report"

local group, options, run_sample = sample.group, sample.options, sample.run
local HOSTILE = sample.HOSTILE

describe("the report page #real #slow #serial", function()
  local page
  local missing = chromium.missing()

  local function open(sim, report_options)
    local path = build.write("report.html", "")
    assert(sim:report(path, report_options))
    page = page or chromium.start { width = 1280, height = 900 }
    page:visit(path)
  end

  teardown(function()
    if page then page:close() end
  end)

  -- Clicks the first arrow with the given label and returns the text of the details panel.
  local function click(label)
    local point = page:value(([[(() => {
      document.getElementById("diagram").scrollIntoView({ block: "center" });
      return neapReport.locate(neapReport.packets.find((packet) => packet.label === %q).index);
    })()]]):format(label))
    page:click(point.x, point.y)
    return page:value 'document.getElementById("details").innerText'
  end

  it("opens at a scenario's failure, and shows the states at a selected event", function()
    if missing then pending(missing) end
    local path = build.write("failure.html", "")
    local failure = require "support.fixtures.failing_scenario" { report = path }
    os.remove(failure.recording)
    page = page or chromium.start { width = 1280, height = 900 }
    page:visit(path)
    local function text(id)
      return page:value(("document.getElementById(%q).innerText"):format(id))
    end
    assert.matches("two leaders", text "failure-head")
    assert.matches("role%s+leader%s+leader", text "states")
    assert.matches("crown claim.*crown beat", text "kinds")
    assert(page:value [[(() => {
      const [a, b] = ["story", "diagram"]
        .map((id) => document.getElementById(id).getBoundingClientRect());
      const [from, to] = neapReport.timeSpan();
      return b.left > a.right && b.top < 400 && from <= 100e6 && to >= 525e6;
    })()]], "the packets are not beside the events")
    assert.not_matches("ot checked", page:value "document.body.innerText")
    assert.matches('schedule = function%(%) return {.*at "425ms"', text "failure-source")
    page:value 'document.querySelector("#story tr.state").dispatchEvent(new Event("focus"))'
    assert.matches("role%s+leader%s+follower", text "states")
    assert.same({}, page:errors())
  end)

  it("shows the headers and the message history of a clicked arrow", function()
    if missing then pending(missing) end
    local sim, members = run_sample { report = true }
    members.ann:send(HOSTILE)
    sim:run "10ms"
    open(sim, { title = HOSTILE })
    local text = click "xmit_rsp 4"
    for _, pattern in ipairs { "xmit_rsp 4", "retransmission", "from%s+ann", "to cho", "message 3",
      "nakack xmit_rsp", "seqno%s+4", "requested%s+3.0%d+ s by cho", "delivered%s+cho, after" } do
      assert(text:find(pattern), ("no %q in:\n%s"):format(pattern, text))
    end
    page:value 'document.querySelector("button[data-theme=dark]").click()'
    assert.equal("dark", page:value "document.documentElement.dataset.theme")
    page:value 'document.getElementById("find").focus()'
    page:call("Input.insertText", { text = "window.broken" })
    assert(page:value('document.getElementById("found").textContent'):find "^1 of")
    assert(page:value 'document.title' == HOSTILE and page:value "window.broken === undefined")
    page:call("Input.dispatchKeyEvent", { type = "keyDown", key = "Enter" })
    local details = page:value 'document.getElementById("details").innerText'
    assert(details:find("window.broken", 1, true), details)
    assert(page:value "location.hash":find "^#packet%-%d+$")
    assert.same({}, page:errors())
    assert(page:value "document.documentElement.scrollWidth <= innerWidth", "wider than the window")
  end)

  it("lists each view once in the timeline, even if two sides install theirs in turns", function()
    if missing then pending(missing) end
    local sim = neap.sim { seed = 1, latency = "100ms", report = true }
    local stack = neap.stack(function(s)
      return s.extend("lan", { "Frequent heartbeats.", s.fd_all { interval = "50ms" } })
    end)
    for _, name in ipairs { "ann", "bob", "cho", "dee" } do
      sim:join("group", { stack = stack, name = name })
      sim:run "3s"
    end
    sim:partition({ "ann", "bob" }, { "cho", "dee" })
    sim:run "15s"
    open(sim)
    local views = page:value [[JSON.parse(document.getElementById("run").textContent).marks
      .filter((mark) => mark[1] === "view").map((mark) => mark[4]).join(" ")]]
    assert.matches("ann|4 cho|4 ann|4", views)
    local timeline = page:value 'document.getElementById("marks").innerText'
    assert.equal(1, select(2, timeline:gsub("view ann|4", "")), timeline)
  end)

  it("makes room for the widest axis label of the charts", function()
    if missing then pending(missing) end
    local sim, members = group(options { report = { "udp.bytes_sent" } }, { "ann", "bob" })
    for _ = 1, 300 do
      members.ann:send(("x"):rep(500))
      sim:run "1ms"
    end
    open(sim)
    assert.matches("100.0 kB/s", page:value 'document.getElementById("charts").textContent')
    for _, width in ipairs { 360, 1280 } do
      page:size(width, 900)
      assert.same({}, page:label_problems "#charts")
    end
  end)

  it("shows a change next to an outlier, and the newest of many changes", function()
    if missing then pending(missing) end
    local member, changes = { name = "ann", span = 900e9, ends = {}, series = { {} } }, {}
    member.views = { 30e9, 60e9, 850e9 }
    for n = 1, 180 do
      member.ends[n] = (180 - n) * 5e9
      member.series[1][n] = n == 40 and 4e9 or n < 120 and 12e6 or 1e6
    end
    for n = 1, 12 do changes[n] = { age = (13 - n) * 60e9, text = "change " .. n } end
    local _, _, merged = require("neap.debug.packet_log").merge {}
    local source = require("neap.debug.report.observed").source(merged, { kind = "live",
      title = "g",
      members = {}, warnings = {}, recent_samples = { members = { member }, changes = changes,
        measures = { { label = "RSVP latency", unit = "ns" } } } })
    page = page or chromium.start { width = 1280, height = 900 }
    page:visit(build.write("recent.html", require("neap.debug.report").html(source)))
    local heights = page:value [[[...new Set(document.querySelector("#recent-charts [fill=none]")
      .getAttribute("d").match(/ [-\d.]+/g).map(Number))] ]]
    local before, peak, after = unpack(heights)
    assert(#heights == 3 and peak > 0 and before - peak > 20 and after - before > 20)
    assert.matches("logarithmic", page:value 'document.getElementById("recent").innerText')
    assert.matches("change 12", page:value 'document.querySelector("#changes li").innerText')
    assert.equal(3, page:value 'document.querySelectorAll("#recent-charts .view-mark").length')
    assert.same({}, page:label_problems "#recent-charts")
  end)

  -- Opens the report of captures. Returns the page's text.
  local function open_capture(arguments)
    local path = build.write("capture.html", "")
    local text, status = build.run(("%s report %s -o %s"):format(build.neap, arguments, path))
    assert.equal(0, status, text)
    page = page or chromium.start { width = 1280, height = 900 }
    page:visit(path)
    return page:value "document.body.innerText"
  end

  local function assert_readable()
    for _, width in ipairs { 1400, 800 } do
      page:size(width, 900)
      page:value "new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)))"
      assert.same({}, page:value(fs.read_file "spec/support/fixtures/label_check.js"))
    end
    page:size(1280, 900)
    assert.same({}, page:errors())
  end

  it("has no overlapping or clipped labels for a simulation", function()
    if missing then pending(missing) end
    open((run_sample { report = true, loss = 0.05 }))
    assert_readable()
  end)

  it("says what one capture of JGroups cannot show", function()
    if missing then pending(missing) end
    local text = open_capture "spec/support/golden/udp-drops.pcap"
    for _, pattern in ipairs { "Guarantees%s+Not checked", "Lost in transit%s+Unknown",
      "B%s+is missing multicast 5..6 9 from A" } do
      assert.matches(pattern, text)
    end
    assert(not text:find "seed" and not text:find "undefined" and not text:find "NaN", text)
    assert.equal(0, page:value 'document.querySelectorAll(".good").length')
    assert.matches("to B%s+unknown: receiver not observed", click "msg 3..12")
    assert_readable()
  end)

  it("shows losses and latency from the captures of many hosts with long names", function()
    if missing then pending(missing) end
    local names, paths = {}, {}
    for index = 1, 10 do names[index] = "inventory-service-eu-west-1a-replica-" .. index end
    local clocks = { [names[2]] = function(time) return time + 90e9 end }
    for index, observer in ipairs(observe.members(observe.run({ loss = 0.05 }, names), clocks)) do
      paths[index] = build.write(observer.name .. ".pcap", observe.pcap(observer.records))
    end
    -- The limit cuts off the joins, but not the messages that precede the idle time.
    local text = open_capture(table.concat(paths, " ") .. " --events 2500")
    for _, pattern in ipairs { "Lost in transit%s+[1-9]", "Median latency%s+1.00 ms",
      "90.0 s ahead", "Only %d+ of %d+ packets" } do
      assert.matches(pattern, text)
    end
    assert_readable()
  end)

  it("draws 20,000 packets quickly and filters them", function()
    if missing then pending(missing) end
    local sim, members = group(options { report = true, loss = 0.02 },
      { "ann", "bob", "cho", "dee", "eve" })
    for n = 1, 5000 do
      members.ann:send("message " .. n)
      sim:run "1ms"
    end
    open(sim)
    assert.matches("^2%d%.%d k packets",
      page:value 'document.getElementById("diagram-note").textContent')
    page:value 'document.getElementById("zoom-all").click()'
    local elapsed = page:value [[(() => {
      const times = Array.from({ length: 9 }, () => {
        const start = performance.now();
        neapReport.draw();
        return performance.now() - start;
      });
      return times.sort((a, b) => a - b)[4];
    })()]]
    -- Drawing takes about 25 ms on an idle machine.
    assert(elapsed < 250, ("drawing the whole run took %d ms"):format(elapsed))
    -- Clicks a filter button and returns the number of arrows in the viewport.
    local function toggle(selector)
      page:value(([[document.querySelector(%q).click(), neapReport.draw()]]):format(selector))
      return page:value "neapReport.arrowCount()"
    end
    local all = page:value "neapReport.arrowCount()"
    assert(all > 15000, all)
    assert(toggle "#lanes button:nth-of-type(1)" > 15000, "one member keeps all its packets")
    local two = toggle "#lanes button:nth-of-type(2)"
    assert(two > 3000 and two < all / 3, two)
    assert(toggle "#kinds button:nth-of-type(1)" < two / 10, "data packets were not hidden")
    local file = io.open(build.scratch .. "/report.html")
    local size = file:seek "end"
    file:close()
    assert(size < 5e6, size)
    assert.same({}, page:errors())
  end)
end)
