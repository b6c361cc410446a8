-- A failure is told in messages: steps for the network's faults, causes in the timeline, and the
-- command that runs the reduced steps after an edit.

local States = require "neap.scenario.states"
local build = require "support.build"
local expect = require "support.expect"
local fs = require "neap.base.fs"
local neap = require "neap"
local scenario = require "neap.scenario"

local at, has = scenario.at, expect.has

local LAYER = [[
return require("neap").layer "naive" {
  doc = "Delivers whatever arrives.", fixed_members = true,
  headers = { { "data", "seq", "body" }, { "hello" } },
  open = function(self)
    self.seq, self.seen = 0, {}
    self.greeter = self:timer(function() self.is_up = true self:broadcast "hello" end):start "5ms"
  end,
  each_down = function(self, m)
    self.seq = self.seq + 1
    self:broadcast("data", { seq = self.seq, body = m.body })
  end,
  on = {
    hello = function(self, from) self.seen[from] = true end,
    data = function(self, from, fields)
      if self.last == "never" then return end
      self.last = fields.seq
      self:pass_up(self:new { from = from, body = fields.body })
    end,
  },
}
]]
local naive = assert(loadstring(LAYER))()

local function stack(s) return s.stack "naive" { "A test.", naive {}, s.ping {}, s.udp {} } end

local function fail(options)
  local spec = { "naive", members = { "ann", "bob" }, stack = stack, report = false }
  for key, value in pairs(options) do spec[key] = value end
  local failure = assert(scenario.try(spec))
  os.remove(failure.recording)
  os.remove(failure.text:match "NEAP_CASE=(%S+)")
  return failure, (failure.text:gsub("%s+", " "))
end

local function sends(count, gap)
  local steps = {}
  for n = 1, count do steps[n] = at(n * gap .. "ms") { "send", "ann", "m" .. n } end
  return steps
end

local function actions(failure)
  local list = {}
  for index, step in ipairs(failure.case.steps) do list[index] = step[1] end
  return table.concat(list, " ")
end

local function has_copy(members)
  local seen = {}
  for _, body in ipairs(members.bob and members.bob.received or {}) do
    if seen[body] then return true end
    seen[body] = true
  end
end

describe("a failure that the network causes #once", function()
  it("is reduced to the copy that matters, despite jitter #slow", function()
    local failure, text = fail { net = { loss = 0.1, duplicate = 0.1, jitter = "2ms" },
      schedule = sends(30, 3), never = has_copy }
    assert.same({}, failure.case.net)
    assert.equal("duplicate send", actions(failure))
    assert.matches("bob gets data seq=1 body=m%d+ from ann: passes up %S+ last=1 "
      .. "[%d.]+ bob gets data seq=1 body=m%d+ from ann %(copy%): passes up", text)
  end)

  it("does not count jitter towards the limit of steps #slow", function()
    local failure = fail { net = { duplicate = 0.02, jitter = "500us" }, schedule = sends(300, 1),
      never = function(members, sim) return sim:now() > 450e6 and has_copy(members) end,
      seeds = 1, shrink = 1 }
    assert.same({}, failure.case.net)
    assert.not_matches("delay", actions(failure))
  end)

  it("is reduced if a step sets the network's faults #slow", function()
    local failure = fail { schedule = { { "net", { duplicate = 0.2 } }, unpack(sends(20, 3)) },
      never = has_copy }
    assert.equal("duplicate send", actions(failure))
  end)

  it("names a message that was lost before the schedule started #slow", function()
    local failure, text = fail { net = { loss = 0.3 }, schedule = { at "1ms" { "heal" } },
      never = function(members, sim)
        return members.ann and members.bob and sim:now() > 100e6 and not members.bob.naive.seen.ann
      end }
    assert.same({}, failure.case.net)
    assert.matches('at "%-[%d.]+ms" { "drop"', text)
    has(text, "bob * misses hello from ann (dropped by a rule)")
  end)

  it("keeps the settings if they have hit too many messages #slow", function()
    local failure = fail { net = { duplicate = 1 }, schedule = sends(250, 1), seeds = 1, shrink = 3,
      never = function(members) return members.bob and members.bob.received[500] end }
    assert.same({ duplicate = 1 }, failure.case.net)
  end)

  it("allows a negative time only for a rule", function()
    expect.fails("its time", scenario.try, { "early", schedule = { at "-1ms" { "heal" } } })
  end)
end)

describe("copies on links without reordering", function()
  local function received(add_fault)
    local sim, members, bodies = neap.sim {}, {}, {}
    for _, name in ipairs { "ann", "bob" } do
      members[name] = assert(sim:join("g", { stack = stack, name = name,
        with = { naive = { members = "ann,bob" } }, on = { message = function(m)
          if name == "bob" then table.insert(bodies, m.body) end
        end } }))
    end
    sim:run "20ms"
    add_fault(sim)
    sim:spawn(function() -- These share a packet.
      for body in ("abc"):gmatch "." do members.ann:send(body) end
    end)
    sim:run "20ms"
    sim:close()
    return table.concat(bodies)
  end

  it("are next to their originals if a rule hits a message of a bundle", function()
    for seq, expected in ipairs { "aabc", "abbc", "abcc" } do
      assert.equal(expected, received(function(sim)
        sim:duplicate { to = "bob", layer = "naive", type = "data", seq = seq }
      end))
    end
  end)

  it("are next to their originals if the network duplicates a bundle", function()
    assert.equal("aabbcc", received(function(sim) sim:set { duplicate = 1 } end))
    assert.equal("aacc", received(function(sim)
      sim:set { duplicate = 1 }
      sim:drop { to = "bob", layer = "naive", type = "data", seq = 2 }
    end))
  end)
end)

describe("the timeline of a failure #once", function()
  it("has a row for each message of a turn, each timer and each start #slow", function()
    local _, text = fail { seeds = 1, shrink = 0,
      schedule = { { "send", "ann", "a" }, { "send", "ann", "b" }, at "2ms" { "restart", "bob" } },
      never = function(_, sim) return sim:now() > 106e6 end }
    has(text, 'ann is asked to send "b": seq=2')
    has(text, "gets data seq=1 body=a from ann: passes up \"a\" last=1")
    has(text, "gets data seq=2 body=b from ann: passes up \"b\" last=2")
    assert.not_matches("%* send", text)
    has(text, "bob starts: is_up=nil (was true) last=nil (was 2)")
    has(text, "bob timer 'greeter' fires: is_up=true")
  end)

  local echo = neap.layer "story_echo" { doc = "Answers a request.", fixed_members = true,
    headers = { { "request" }, { "reply" }, { "note" } },
    each_down = function(self, m) self:send("bob", m.body == "note" and "note" or "request") end,
    on = {
      note = function() end,
      request = function(self, from) self:send(from, "reply") end,
      reply = function(self) self.is_answered = true end,
    } }

  local function fail_echo(options)
    options.seeds, options.shrink = 1, 0
    function options.stack(s)
      return s.stack "echo" { "A test.", echo {}, s.unicast {}, s.ping {}, s.udp {} }
    end
    function options.never(members) return members.ann and members.ann.story_echo.is_answered end
    return select(2, fail(options))
  end

  it("has a row for a handler that only sends", function()
    local text = fail_echo { schedule = { { "send", "ann", "a" } } }
    has(text, "bob gets request from ann: sends reply")
    assert.matches("ann gets reply from bob: is_answered=true [%d.]+ %* ", text)
  end)

  it("says in manual mode that a reliable message is missed only if no step delivers it #slow",
    function()
    local text = fail_echo { manual = "story_echo", schedule = {
      { "send", "ann", "a" }, { "deliver", "bob", "request", "ann" },
      { "send", "ann", "b" }, { "deliver", "ann", "reply", "bob" } } }
    assert.not_matches("misses reply", text)
    assert.matches('"b": sends request [%d.]+ bob %* misses request from ann', text)
    assert.equal(1, select(2, text:gsub("misses request", "")))
  end)

  it("says in manual mode that a message is missed although an ack had the same seqno #slow",
    function()
    local text = fail_echo { manual = "story_echo", schedule = {
      { "send", "ann", "note" }, { "deliver", "bob", "note", "ann" },
      at "1s" { "send", "ann", "a" }, at "1100ms" { "deliver", "bob", "request", "ann" },
      at "2s" (function() error "the end" end) } }
    has(text, "misses reply from bob")
  end)

  it("keeps an early delivery rather than later routine changes #slow", function()
    local steps = { { "send", "bob", "early" }, at "1ms" { "cut", { from = "ann", to = "bob" } } }
    steps[3] = at "2ms" (function(members)
      for n = 1, 60 do
        members.ann.naive:note(n)
        neap.sleep "1ms"
      end
      error "the end"
    end)
    local noting = assert(loadstring((LAYER:gsub("  on = {", [[
      ops = { note = { doc = "Sets a field.", run = function(self, n) self["f" .. n] = n end } },
      %0]]))))()
    local _, text = fail { seeds = 1, shrink = 0, schedule = steps,
      stack = function(s) return s.stack "naive" { "A test.", noting {}, s.ping {}, s.udp {} } end }
    assert.matches("timeline in ms.*passes up .early.*%* cut.*f60=60.*%d+ more rows.*watch", text)
    assert.not_matches("f5=5.*last state", text)
  end)

  it("can be read without a scenario", function()
    local sim = neap.sim { report = true }
    local states, members = States.new(sim), {}
    for _, name in ipairs { "ann", "bob" } do
      members[name] = assert(sim:join("g", { stack = stack, name = name,
        with = { naive = { members = "ann,bob" } } }))
    end
    sim:run "20ms"
    local first = #states.changes + 1
    sim:duplicate { layer = "naive", by = "1ms" }
    sim:spawn(function() members.ann:send "x" end)
    sim:run "20ms"
    assert.same({ 'ann  is asked to send "x": seq=1',
      'ann  gets data seq=1 body=x from ann: passes up "x"  last=1',
      'bob  gets data seq=1 body=x from ann: passes up "x"  last=1',
      'bob  gets data seq=1 body=x from ann (copy): passes up "x"' }, states:lines(first))
    sim:close()
  end)
end)

describe("a message from before its sender's restart #once", function()
  local function fail_at_end(options)
    options.seeds, options.shrink = 1, 0
    table.insert(options.schedule, at "2s" (function() error "the end" end))
    return fail(options)
  end

  it("is marked in manual mode, with the number of restarts #slow", function()
    local path = build.write("restarts.html", "")
    local _, text = fail_at_end { manual = "naive", report = path, schedule = {
      { "send", "ann", "a" }, { "restart", "ann" }, { "send", "ann", "b" }, { "restart", "ann" },
      { "send", "ann", "c" }, { "deliver", "bob", "data", "ann", { body = "c" } },
      { "deliver", "bob", "data", "ann", { body = "b" } },
      { "deliver", "bob", "data", "ann", { body = "a" } },
      { "deliver", "bob", "data", "ann", { body = "b" } } } }
    for _, cause in ipairs { "body=c from ann: ", "body=b from ann (sent before ann's restart): ",
      "body=a from ann (sent before ann's last 2 restarts): ",
      "body=b from ann (copy, sent before ann's restart): " } do
      has(text, "bob gets data seq=1 " .. cause .. "passes up")
      has(fs.read_file(path), cause)
    end
  end)

  it("is marked if the network has delayed it", function()
    local _, text = fail_at_end { schedule = {
      { "delay", { layer = "naive", type = "data", to = "bob", times = 1, by = "50ms" } },
      { "send", "ann", "a" }, at "10ms" { "restart", "ann" }, at "30ms" { "send", "ann", "b" } } }
    has(text, "bob gets data seq=1 body=a from ann (sent before ann's restart): passes up")
    has(text, "bob gets data seq=1 body=b from ann: passes up")
  end)

  it("is not marked until the sender has restarted #slow", function()
    local _, text = fail_at_end { schedule = {
      { "duplicate", { layer = "naive", type = "data", to = "bob", by = "50ms" } },
      { "send", "ann", "a" }, at "10ms" { "restart", "ann" } } }
    has(text, "bob gets data seq=1 body=a from ann: passes up")
    has(text, "bob gets data seq=1 body=a from ann (copy, sent before ann's restart): passes up")
  end)

  it("is marked in the REPL #slow", function()
    local dir = build.temp_dir()
    finally(function() build.run("rm -rf " .. dir) end)
    fs.write_file(dir .. "/naive.lua", LAYER)
    fs.write_file(dir .. "/s.lua", 'return stack "s" { "A test.", naive {}, ping {}, udp {} }')
    fs.write_file(dir .. "/input",
      'ann:send "a"\nsim:restart "ann"\ndeliver("bob", "data", "ann")\n')
    has(build.run(('neap="$(realpath %s)"; cd %s; "$neap" repl s.lua --manual < input')
      :format(build.neap, dir)), "bob  gets data seq=1 body=a from ann (sent before ann's restart)")
  end)
end)

describe("a workload's final requests #once", function()
  -- Returns the timeline of a layer that answers nothing.
  local function stall(workload, each_down, schedule, members)
    local layer = neap.layer "deaf" { doc = "Answers nothing.", each_down = each_down,
      ops = { note = { doc = "Sets a field.", run = function(self, name) self[name] = true end } } }
    local _, text = fail { workload = workload, seeds = 1, shrink = 0, schedule = schedule,
      members = members,
      stack = function(s) return s.stack "deaf" { "A test.", layer {}, s.ping {}, s.udp {} } end }
    return text:match "timeline in ms.*"
  end

  it("are folded if the layer ignores them #slow", function()
    local text = stall("log", function() end, { { "send", "ann", "m1" } })
    assert.matches('ann %* send "m1" 100.0 %* heal [^*]* ann %* send "last1" %(and 18 like it%) '
      .. '100.0 bob %* send "last2" %(and 18 like it%) [%d.]+ %* the log takes no', text)
  end)

  it("are folded if each one changes the layer's state #slow", function()
    local text = stall("log", function(self, m) self[m.body] = true end, { { "heal" } })
    has(text, 'ann is asked to send "last1": last1=true (and 18 like it)',
      'bob is asked to send "last2": last2=true (and 18 like it)')
    assert.not_matches("more rows", text)
  end)

  for _, workload in ipairs { "broadcast", "consensus", "log" } do
    it(("rank below the changes of state, with '%s' #slow"):format(workload), function()
      local text = stall(workload, function() end, { function(members)
        for n = 1, 34 do -- With the heal and eight requests, that is three rows too many.
          members.ann.deaf:note(("f"):rep(n))
          neap.sleep "10ms"
        end
      end }, { "ann", "bob", "cho", "dee", "eve", "fay", "gus", "hal" })
      has(text, "100.0 ann f=true ", 'dee * send "last4"', "(3 more rows")
      assert.not_matches('send "last3"', text)
    end)
  end
end)

describe("after an edit #once #slow", function()
  local TEST = [[
local scenario = require "neap.scenario"
scenario { "other", schedule = { function() io.write "other has run\n" end }, seeds = 1 }
scenario { os.getenv "TITLE" or "naive", members = { "ann", "bob" }, report = false, seeds = 1,
  stack = function(s) return s.stack "naive" { "A test.", s.naive {}, s.ping {}, s.udp {} } end,
  schedule = { { "send", "ann", "x" }, function(members) members.ann:send "y" end,
    { "send", "ann", "z" } },
  never = function(members) return members.bob and members.bob.received[3] end }
]]

  local function set_up()
    local dir = build.temp_dir()
    fs.write_file(dir .. "/naive.lua", LAYER)
    fs.write_file(dir .. "/test.lua", TEST)
    local function run(line)
      return build.run(('export PATH="$(realpath %s):$PATH"; cd %s; %s; echo "status $?"')
        :format(build.dir, dir, line))
    end
    return dir, run, run "neap run test.lua"
  end

  it("one command runs the reduced steps with the present code", function()
    local dir, run, text = set_up()
    local command, replay = text:match "after an edit: ([^\n]*)", text:match "(neap replay %S+ %S+)"
    assert.matches("not shrunk, because it comes from NEAP_CASE.*the function at.*status 1",
      run(command))
    assert.not_matches("has changed", run(replay))
    fs.write_file(dir .. "/naive.lua", (LAYER:gsub('"never"', "1")))
    assert.matches("^other: skipped.*naive: 1 run passed.*steps now pass.*status 0", run(command))
    assert.matches("naive.lua has changed, but the replay uses the recorded code", run(replay))
    assert.matches("naive.lua has changed", run("cd /; " .. replay))
  end)

  it("a replay notices a change to the stack file", function()
    local dir, run = set_up()
    local source = 'return stack "naive" { "A test.", naive {}, ping {}, udp {} }'
    fs.write_file(dir .. "/s.lua", source)
    fs.write_file(dir .. "/test.lua", (TEST:gsub("stack = function.-end,", 'stack = "s.lua",')))
    local replay = "cd /; " .. run "neap run test.lua":match "(neap replay %S+ %S+)"
    assert.not_matches("has changed", run(replay))
    fs.write_file(dir .. "/s.lua", (source:gsub("A test", "Edited")))
    assert.matches("stack naive: .*s.lua has changed", run(replay))
  end)

  it("the verdict names a step that is now refused", function()
    local dir, run, text = set_up()
    local closing = TEST:gsub('members.ann:send "y"', "members.ann:close()")
    fs.write_file(dir .. "/test.lua", closing)
    has(run(text:match "after an edit: ([^\n]*)"),
      'refused steps: at "0ms" { "send", "ann", "z" }: closed')
  end)

  it("a missing file, a garbled file and an unknown title are errors", function()
    local dir, run, text = set_up()
    assert.matches("no scenario has the title.*status 1",
      run("TITLE=renamed " .. text:match "after an edit: ([^\n]*)"))
    assert.matches("NEAP_CASE: .*missing.*status 1", run "NEAP_CASE=missing neap run test.lua")
    fs.write_file(dir .. "/bad", '{ "naive", seed = os.exit(0) }')
    assert.matches("not the saved case.*status 1", run "NEAP_CASE=bad neap run test.lua")
  end)

  it("a replay notices a change to the program that defines a layer", function()
    local dir, run = set_up()
    local program = LAYER:gsub("^return", "local _ =") .. TEST
    fs.write_file(dir .. "/all.lua", program)
    local replay = run "neap run all.lua":match "(neap replay %S+ %S+)"
    assert.not_matches("has changed", run(replay))
    fs.write_file(dir .. "/all.lua", (program:gsub('"never"', "1")))
    assert.matches("all.lua has changed", run(replay))
  end)
end)

describe("a timeline with many random losses", function()
  it("shows the earlier changes of state rather than those #slow", function()
    local function beat(self)
      self:broadcast "beat"
      self:after("5ms", beat)
    end
    local layer = neap.layer "beats" { doc = "Counts its first beat.", fixed_members = true,
      headers = { { "beat" }, { "unused" } }, open = beat,
      on = { beat = function(self, from) self[from] = true end, unused = error } }
    local _, text = fail { seeds = 1, shrink = 0, net = { loss = 0.3 }, schedule = {},
      stack = function(s) return s.stack "beats" { "A test.", layer {}, s.ping {}, s.udp {} } end,
      never = function(_, sim) return sim:now() > 1e9 end }
    has(text, "gets beat from bob: bob=true")
    has(text, "more rows")
  end)
end)
