-- Compares each kind of page, in headless Chromium, with the terminal's output for the same run.

local build = require "support.build"
local chromium = require "support.chromium"
local expect = require "support.expect"
local fs = require "neap.base.fs"
local neap = require "neap"
local sample = require "support.fixtures.sample_report"
local scenario = require "neap.scenario"

local has = expect.has_all

-- ann forgets `chosen` when she restarts.
local ARBITER = [[
local arbiter = require("neap").layer "arbiter" { doc = "Agrees on a value.", fixed_members = true,
  headers = { { "propose", "value" }, { "decide", "value" } },
  each_down = function(self, m) self:send(self.members[1], "propose", { value = m.body }) end,
  on = {
    propose = function(self, from, fields)
      self.chosen = self.chosen or fields.value
      self:send(from, "decide", { value = self.chosen })
    end,
    decide = function(self, _, fields) self:pass_up(self:new { body = fields.value }) end,
  } }
local scenario = require "neap.scenario"
local at = scenario.at
scenario { "arbiter", workload = "consensus", members = { "ann", "bob" }, seeds = 1, shrink = 0,
  report = "bug.html", schedule = { at "0ms" { "send", "bob", "old" },
    at "100ms" { "restart", "ann", { silent = true } } },
  stack = function(s) return s.stack "test" { "A test.", arbiter {}, s.ping {}, s.udp {} } end }
]]

-- A rule drops a message at bob. After ann's report, she excludes him.
local LIVE = [[
local neap = require "neap"
local function await(condition) while not condition() do neap.sleep "10ms" end end
local stack = neap.stack(function(s)
  return s.extend("lan", { "With rules.", s.before("udp", s.drop {}) })
end)
neap.run(function()
  local members, received = {}, 0
  for _, name in ipairs { "ann", "bob" } do
    members[name] = neap.assert(neap.join(arg[1], { stack = stack, name = name,
      with = { gms = { join_timeout = "200ms" }, fd_all = { timeout = "5min" } },
      on = { message = function() received = received + 1 end } }))
  end
  local ann, bob = members.ann, members.bob
  await(function() return #ann:view().members == 2 end)
  ann:packet_buffer(true, { all = true })
  bob.drop:rule { from = "ann", layer = "nakack", type = "msg", times = 1 }
  ann:send "hello"
  await(function() return received == 2 end)
  bob:serve("echo", function(text) return text end)
  neap.assert(ann:call("bob", "echo", "hello"))
  neap.sleep "200ms" -- An interval of the charts has to end.
  print(ann:ladder { lost = true })
  neap.assert(ann:report "live.html")
  ann.gms:suspect "bob"
  await(function() return #ann:view().members == 1 end)
  print(ann:timeline())
  await(function() return require("neap.base.fs").find(".", "%.incident$")[1] end)
  ann:close()
  bob:close()
end)
]]

describe("a page says what the terminal says #real #slow #serial", function()
  local page, directory
  local missing = chromium.missing()
  if missing then return it("in a browser", function() pending(missing) end) end

  setup(function() directory = fs.absolute(build.temp_dir()) end)
  after_each(function() if page then assert.same({}, page:errors()) end end)
  teardown(function()
    if page then page:close() end
    build.run("rm -rf " .. directory)
  end)

  -- Runs `neap ARGUMENTS` in the directory, and returns its output.
  local function terminal(arguments)
    return (build.run(("cd %s && env TMPDIR=. NEAP_INCIDENTS=. timeout 40 %s %s"):format(directory,
      fs.absolute(build.neap), arguments)))
  end

  local function save(name, contents)
    assert(fs.write_file(directory .. "/" .. name, contents))
    return name
  end

  local function open(name)
    page = page or chromium.start { width = 1440, height = 900 }
    page:visit(directory .. "/" .. name)
  end

  local function squeeze(text) return (text:gsub("%s+", " "):gsub("^ ", ""):gsub(" $", "")) end

  local function text(selector)
    return squeeze(page:value(("document.querySelector(%q).innerText"):format(selector)))
  end

  local function click(selector)
    page:value(("document.querySelector(%q).click()"):format(selector))
  end

  local function search(words)
    page:value(([[(() => {
      const box = document.getElementById("find");
      box.value = %q;
      box.dispatchEvent(new Event("input"));
    })()]]):format(words))
    return text "#details"
  end

  -- Returns the texts of the cells of a table, by row.
  local function rows(selector)
    return page:value(([[Array.from(document.querySelectorAll(%q), (row) =>
      Array.from(row.cells, (cell) => cell.textContent))]]):format(selector .. " tr"))
  end

  it("about a message that a rule has dropped from a packet", function()
    local output = terminal("repl <" .. save("loss.txt", [[
      drop { from = "ann", to = "cho", body = "two", times = 1 }
      ann:send "one"; ann:send "two"; ann:send "three"
      run "3s"
      follow { from = "ann", body = "two" }
      ladder { lost = true }
      print("lost " .. sim:counts().lost["dropped by a rule"])
      report "loss.html"
    ]]))
    has(output, "packet to cho, a rule dropped it", "a rule dropped nakack msg seqno=2", "lost 1")
    open "loss.html"
    has(text "#tiles", "Lost in transit 1 1 dropped by a rule")
    has(search "lost", "1 packet found", "msg 2 from ann, lost to cho")
    local nak_time = output:match "([%d.]+) +cho +sent a NAK"
    has(search "NAK", "1 packet found", ("%.4f s xmit_req 2 from cho"):format(nak_time / 1000))
    has(search "retransmission", "1 packet found", "xmit_rsp 2 from ann")
    has(search "msg 2", "2 packets found", "msg 1..3 from ann")
    assert.matches("^[1-9]%d* packets found", search "heartbeat")

    search "msg 2"
    click "#lanes button:nth-of-type(1)"
    click "#lanes button:nth-of-type(2)"
    assert.matches("^1 of", text "#found")
    search ""
    page:value 'location.hash = "#packet-0"; new Promise((done) => setTimeout(done))'
    assert(page:value [[(() => {
      const { top, bottom } = document.getElementById("diagram").getBoundingClientRect();
      return top >= 0 && bottom <= innerHeight;
    })()]], "a link has not scrolled to the diagram")
    for _ = 1, 10 do
      click '[title="Next packet"]'
      assert.equal("Next packet", page:value "document.activeElement.title")
      assert(page:value [[(() => {
        const { from, copies } = neapReport.packets[neapReport.selected()];
        return from < 2 && copies.some((copy) => copy.to < 2);
      })()]], "a packet of a hidden member is selected")
    end
    click "#zoom-all"
    local span = "neapReport.timeSpan()[1] - neapReport.timeSpan()[0]"
    local whole = page:value(span)
    click "#marks button:last-of-type"
    assert(page:value(span) < whole, "an entry of the timeline has not zoomed in")
  end)

  it("about the packets that it omits from a long run, and its latencies", function()
    local names = { "Zo\u{eb}", "bob", "cho", "dee", "eve", "fay" }
    local sim, members = sample.group({ seed = 1, latency = "1ms", report = true, log = 2000 }, {})
    local latencies = {}
    for _, name in ipairs(names) do
      members[name] = sim:join("group", { stack = "lan", name = name, on = { message = function(m)
        if m.from ~= name then table.insert(latencies, sim:now() - tonumber(m.body)) end
      end } })
    end
    sim:run "3s"
    local function send(count)
      for _ = 1, count do
        members.bob:send(("%d"):format(sim:now()))
        sim:run "2ms"
      end
    end
    send(3000)
    local fault = sim:now()
    sim:partition({ names[1], "cho", "dee" }, { "bob", "eve", "fay" })
    send(150)
    sim:heal()
    send(4000)
    local _, omission = assert(require("neap.debug.report").write(sim, directory .. "/long.html"))
    expect.fails("option 'events' is 200000, but the packet log holds only 2000", sim.report, sim,
      directory .. "/more.html", { events = 200000 })
    sim:close()
    open "long.html"
    assert.equal(omission, text "#omission")
    has(omission, "Packets are not shown from", "--events N")
    has(text "#marks", 'partition { "Zo\u{eb}", ')
    local omitted = 0
    for _, band in ipairs(page:value "neapReport.bands()") do
      if band[1] > 6e9 and band[2] - band[1] > 10e6 then
        assert(band[3]:find "not shown$", table.concat(band, " "))
        omitted = omitted + 1
      end
    end
    assert.equal(2, omitted)
    local near = page:value(([[neapReport.packets.filter((packet) => packet.label.startsWith("msg")
      && Math.abs(packet.sent - %d) < 100e6).length]]):format(fault))
    assert.equal(99, near)
    table.sort(latencies)
    local p99 = latencies[math.ceil(0.99 * #latencies)] / 1e6
    assert(p99 > 10, p99)
    assert.equal(tonumber(("%.3g"):format(p99)), tonumber(text "#tiles":match "p99: (%S+) ms$"))
  end)

  it("about a failed scenario and its replay", function()
    local output = terminal("run " .. save("arbiter.lua", ARBITER))
    open "bug.html"
    local summary, detail = output:match "at 200ms: ([^\n]+)\n([^\n]+)"
    assert.equal(("Failed at 0.2000 s: %s %s"):format(summary, detail), text "#verdict")
    local count = 0
    for row in output:gmatch "\n +[%d.]+  %a+  ([^*\n][^\n]*)" do
      has(text "#story", squeeze(row))
      count = count + 1
    end
    assert(count >= 5, output)
    local chosen = output:match "last state of each member:\n +ann +chosen=(%S+)"
    has(text "#states", "chosen " .. chosen)
    page:value [[[...document.querySelectorAll("#story tr")]
      .find((row) => row.innerText.includes("chosen=nil")).dispatchEvent(new Event("focus"))]]
    has(text "#states", "chosen nil")
    assert(page:value 'document.getElementById("states").getBoundingClientRect().bottom < 900')
    has(text "#tiles", "Lost in transit 0")
    assert.same({ "1", "1" }, { rows "#members"[2][4], rows "#members"[3][4] }) -- Deliveries.

    output = terminal(("replay %s --trust --report replay.html"):format(output:match "%S+%.run"))
    open "replay.html"
    has(output, summary, "same hash")
    for line in output:gsub("wrote replay.html", ""):gmatch "[^\n]+" do
      has(text "#verdict", line)
    end
    assert.not_matches("Not checked", text "#tiles")
  end)

  it("about the state at a violation that a message arrives after", function()
    local failure = scenario.try { "a local copy", members = { "ann", "bob" }, schedule = {},
      seeds = 1, report = directory .. "/read.html", program = function(channel)
        if channel.name == "bob" then
          neap.sleep "100us"
          return scenario.invoke { client = "bob", op = "read", key = "x" }:ok(channel.received[1])
        end
        local write = scenario.invoke { client = "ann", op = "write", key = "x", value = "new" }
        if channel:send "new" then write:ok() end
      end }
    os.remove(failure.recording)
    has(failure.text, "last state of each member:\n  ann  received={new}\nreport")
    open "read.html"
    assert.same({ { "", "ann", "bob" }, { "received", "{new}", "" } }, rows "#states")
    assert.equal("", text "#constants")
  end)

  it("about a comparison", function()
    local result = scenario.compare { "Loss", seeds = 3, progress = false,
      workload = { duration = "200ms" }, grid = { { "net.loss", { 0, 0.1 } } } }
    open(save("comparison.html", result:html()))
    local shown, names = rows "#table", {}
    for index = 2, #shown[1] do names[index - 1] = shown[1][index]:gsub(" ", "_") end
    assert(#names >= 5 and #shown == 3)
    for column, name in ipairs(names) do
      local lines = {}
      for line in result:text { name }:gmatch "[^\n]+" do table.insert(lines, squeeze(line)) end
      for row = 2, 3 do
        local line = shown[row][1] .. " " .. shown[row][column + 1]
        assert.equal((lines[row + 1]:gsub("[()]", "")), line)
      end
    end
  end)

  it("about a trial", function()
    local sim, members = sample.group { seed = 1, latency = "1ms", loss = 0.05 }
    local trial
    sim:spawn(function() while members.bob:send "tick" do neap.sleep "5ms" end end)
    sim:spawn(function()
      trial = neap.assert(members.ann.stack:tune { { "nakack.retransmission", { "ack" } },
        goal = "packets", rounds = 6, slot = "300ms", progress = false })
    end)
    assert(sim:run_until(function() return trial end, "60s"))
    local output = squeeze(tostring(trial))
    open(save("trial.html", trial:html()))
    sim:close()
    for line in page:value 'document.getElementById("verdict").innerText':gmatch "[^\n]+" do
      has(output, line)
    end
    has(text "#verdict", squeeze(trial.verdict))
    has(output, text "#about")
    local shown = rows "#table"
    for column = 3, #shown[1] do
      for _, row in ipairs(shown) do has(output, row[column]) end
    end
    assert.matches("^%S+ [+-]%d+%.%.[+-]%d+%%$", shown[3][3])
    has(shown[2][1], "present setting")
    assert.equal(1, #trial.best)
    assert.matches("^" .. trial.best[1] .. " .*best", text "#table .best")
  end)

  it("about a capture", function()
    local capture = fs.absolute "spec/support/golden/udp-drops.pcap"
    local output = terminal(("report %s --events 20 -o capture.html"):format(capture))
    open "capture.html"
    local packets, members = output:match "wrote capture.html: (%d+) packets of (%d+) members"
    has(text "#tiles", "Packets " .. packets, "Members " .. members)
    has(squeeze(output), text "#omission")
    has(text "#omission", "--until and --events")
    local requests = select(2, terminal("decode " .. capture):gsub("xmit_req", ""))
    has(text "#tiles", requests .. " NAKs sent")
  end)

  it("about a live group and its incident", function()
    local output = terminal(("run %s pages-%d"):format(save("live.lua", LIVE), os.time()))
    open "live.html"
    local seqno = assert(output:match "nakack msg seqno=(%d+)[^\n]*bob: dropped by a rule", output)
    has(search "lost", "1 packet found", ("msg %s from ann, lost to bob"):format(seqno))
    has(text "#tiles", "Dropped on purpose 1")
    assert.matches("[Cc]all", text "#recent-charts")

    has(terminal "report *-ann-*.incident -o incident.html", "wrote incident.html")
    open "incident.html"
    local exclusion = assert(output:match "excluded bob[^\n]*", output)
    has(text "#faults", exclusion)
    for _, row in ipairs(rows "#timeline") do has(squeeze(output), squeeze(row[4])) end
  end)
end)
