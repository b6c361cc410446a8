-- The option `exhaustive` of a scenario.

local Random = require "neap.sim.random"
local build = require "support.build"
local capture = require "neap.scenario.exhaustive.capture"
local checks = require "neap.scenario.checks"
local exhaustive = require "neap.scenario.exhaustive"
local expect = require "support.expect"
local history = require "neap.history"
local keys = require "neap.base.keys"
local neap = require "neap"
local scenario = require "neap.scenario"
local subjects = require "long.search.subjects"
local verdict = require "neap.scenario.exhaustive.verdict"
local watchdog = require "neap.scenario.watchdog"

local has = expect.has_all

local function try(definition)
  definition.report, definition.search = false, definition.search or {}
  definition.search.progress = false
  local failure, summary = scenario.try(definition)
  if failure and failure.recording then os.remove(failure.recording) end
  return failure, summary
end

local function subject(name, mistake, bounds, faults)
  local definition = subjects[name].scenario(mistake)
  definition.exhaustive, definition.search = bounds, { faults = faults, time = "10min" }
  return definition
end

-- Checks a layer of ann and bob. `source` has its fields, in which `bad(self)` is a violation. By
-- default, ann's request sends "hi" to bob.
local function check(source, options)
  local fields = assert(loadstring([[
    local neap, total, cache, clock = ..., 0, {}, os.clock
    local function bad(self) self:violation "bad" end
    return { ]] .. source .. " }", "=probe.lua"))(neap)
  fields.doc, fields.fixed_members = "A probe.", true
  fields.headers = fields.headers or { { "hi", "n" } }
  fields.on = fields.on or { hi = fields.hi or function() end }
  fields.hi = nil
  fields.each_down = fields.each_down or function(self)
    if self.name == "ann" then self:send("bob", "hi") end
  end
  local layer = neap.layer "probe" (fields)
  local definition = { "probe", members = { "ann", "bob" },
    exhaustive = { requests = 1, timeouts = 2, restarts = 0 },
    stack = function(s) return s.stack "probe" { "A test.", layer {}, s.ping {}, s.udp {} } end }
  for name, value in pairs(options or {}) do definition[name] = value end
  return try(definition)
end

local function on_hi(body, options)
  return check("hi = function(self) " .. body .. " end", options)
end

-- Returns the actions of a failure's steps, sorted if several orders would do.
local function actions(failure, is_sorted)
  assert(failure and failure.case, failure and failure.text or "the check has passed")
  local list = {}
  for index, step in ipairs(failure.case.steps) do list[index] = step[1] end
  if is_sorted then table.sort(list) end
  return table.concat(list, " ")
end

local function passes(failure, summary)
  assert(not failure, failure and failure.text)
  return summary
end

local function with_faults(faults, requests, restarts)
  return { search = { faults = faults },
    exhaustive = { requests = requests or 1, timeouts = 2, restarts = restarts or 0 } }
end

describe("an exhaustive check", function()
  it("names its bounds, states and assumptions", function()
    local summary = passes(check([[attrs = { neap.counter { "calls", doc = "Calls." } },
      headers = { { "hi" }, { "unused" } },
      on = { unused = bad, hi = function(self)
        for _ in pairs(self.members) do self.calls, self.seen = self.calls + 1, true end
      end }]],
      { eventually = function() return false end }))
    assert.same({ 1, math.huge, 0 }, { summary.bounds[1].requests, summary.bounds[1].timeouts,
      summary.bounds[1].restarts })
    -- The start, a request at bob, one at ann, and its delivery.
    has(tostring(summary), "1 request, any number of timeouts, 0 restarts: 4 states",
      "faults: loss duplicate reorder restart", "assumes: pairs visits a list in order",
      "never sent: unused", "left to timed runs: 'eventually'")
  end)

  it("raises the bounds until it finds the violation #slow", function()
    local failure = check([[durable = { starts = 0, requests = 0 },
      open = function(self) self.starts = self.starts + 1 end,
      each_down = function(self)
        self.requests = self.requests + 1
        self:after("1s", function()
          if self.requests == 3 and self.starts == 2 then bad(self) end
        end)
      end]], { exhaustive = true })
    assert.equal("fire restart send send send", actions(failure, true))
    has(failure.text, "manual steps, found by the exhaustive check", "timeline", "NEAP_CASE=")
  end)

  it("ends when no bound is left to raise", function()
    local summary = passes(check([[hi = function(self) self.seen = true end]],
      { exhaustive = true, search = { workload = function(_, _, n)
        return n < 3 and { "send", "ann", "m" .. n } or nil
      end } }))
    assert.equal("bounds", summary.ended_by)
    has(tostring(summary), "any number of requests, any number of timeouts")
  end)

  it("tries every member as a client", function()
    local failure = check("each_down = function(self) return self:rank() == 3 and bad(self) end",
      { members = { "ann", "bob", "cho" } })
    assert.same({ "send", "cho" }, { unpack(failure.case.steps[1], 1, 2) })
  end)

  it("tries all that search.workload can return #slow", function()
    local failure = check([[each_down = function(self, m)
      return m.value.n == 7 and m.value.is_set and self.name == "bob" and bad(self) end]],
      { search = { workload = function(random, member)
        return { "send", member, { n = random:between(5, 8), is_set = random:chance(0.01) } }
      end } })
    assert.same({ n = 7, is_set = true }, failure.case.steps[1][3])
  end)

  for fault, example in pairs {
    duplicate = { "self.seen[h.n]", "loss reorder" },
    reorder = { "h.n == 1 and self.seen[2] and not self.seen[1]", "loss duplicate" },
    loss = { "h.n == 2 and not self.seen[1]", "duplicate" },
  } do
    it(("needs the fault %s for a violation that only it can cause #slow"):format(fault), function()
      local source = ([[open = function(self) self.seen = {} end,
        each_down = function(self)
          if self.name ~= "ann" then return end
          for n = 1, 2 do self:send("bob", "hi", { n = n }) end
        end,
        hi = function(self, _, h) if %s then bad(self) end self.seen[h.n] = true end]])
        :format(example[1])
      assert.equal("checker", check(source, with_faults(fault)).kind)
      local options = with_faults(example[2])
      options.exhaustive.duplicates = 3
      passes(check(source, options))
    end)
  end

  it("keeps only the durable fields and the messages from a member in a restart #slow", function()
    local source = [[durable = { starts = 0 },
      open = function(self) self.starts = self.starts + 1 end,
      each_down = function(self)
        self.is_set = true
        self:send("bob", "hi", { n = self.starts })
      end,
      hi = function(self, from, h) if %s then bad(self) end end]]
    passes(check(source:format 'from == "bob" and h.n < self.starts', with_faults("restart", 1, 2)))
    passes(check(source:format 'from == "bob" and not self.is_set', with_faults("restart", 1, 2)))
    assert.equal("checker", check(source:format "h.n == 3", with_faults("restart", 1, 2)).kind)
  end)

  for title, example in pairs {
    ["a counter in a closure"] = { "send deliver deliver deliver", [[
      if not self.f then local n = 0; self.f = function() n = n + 1; return n end end
      if self.f() == 3 then bad(self) end]] },
    ["aliased tables"] = { "send choose deliver deliver", [[
      if self.a then self.a.x = 1; return self.b.x and bad(self) end
      self.a = {}; self.b = self:random(2) == 1 and self.a or {}]] },
    ["a wide random choice"] = { "send choose deliver", [[
      local n = self:random(100); self.is_low = n < 30; if n == 17 then bad(self) end]] },
    ["a loop that draws until it is content"] = { "send choose deliver", [[
      local n; repeat n = self:random(3) until n > 0; if n == 2 then bad(self) end]] },
    ["the order of pairs"] = { "send choose deliver", [[
      local s = ""; for k in pairs { a = 1, b = 1, c = 1 } do s = s .. k end
      if s == "bca" then bad(self) end]] },
    ["the order of timers"] = { "send deliver fire", [[
      if self.on then return end; self.on = true
      self:after("1ms", function() self.x = true end)
      self:after("1s", function() return self.x or bad(self) end)]] },
    ["the second timer of one function"] = { "send deliver fire", [[
      if self.on then return end; self.on = true
      for n = 1, 2 do self:after(n .. "s", function() self.n = self.n or n
        return self.n == 2 and bad(self) end) end]] },
    ["the second of two timers that look alike"] = { "send deliver fire", [[
      if self.all then return end; self.all = { {}, {} }
      for _, peer in ipairs(self.all) do self:after("1s", function() peer.is_late = true
        return not self.all[1].is_late and bad(self) end) end]] },
    ["an invalid call of self:log"] = { "send deliver", "self:log 'no level'" },
    ["a timer that is not running"] = { "send deliver fire deliver", [[
      if self.t and not self.t:due() then bad(self) end
      self.t = self.t or self:after("1s", function() end, { jitter = "1s" })]] },
    ["an error"] = { "send deliver deliver", "if self.x then return self.x.y.z end; self.x = {}" },
  } do
    it(("finds a violation that depends on %s #slow"):format(title), function()
      assert.equal(example[1], actions(on_hi(example[2])))
    end)
  end

  it("does not combine orders of pairs that have no effect", function()
    local summary = passes(on_hi [[
      for _, keys in ipairs { "abcd", "efgh", "ijkl", "mnop" } do
        local set = {}
        for key in keys:gmatch "." do set[key] = true end
        for key in pairs(set) do self[key] = true end
      end]])
    has(tostring(summary), "an order of pairs that has no effect alone")
  end)

  it("loses the output of a step whose write survives a crash #slow", function()
    local source = [[durable = { n = 0 },
      hi = function(self) self.n = self.n + 1; self:pass_up(self:new { body = "x" }) end,
      each_down = function(self) self:send("bob", "hi") end]]
    local options = with_faults("loss restart", 1, 1)
    function options.always(members) return members.bob.probe.n == #members.bob.received end
    assert.equal("send stall_disk deliver", actions(check(source, options)))
    options.search.faults, options.exhaustive.restarts = "loss", nil
    passes(check(source, options))
  end)

  it("delivers ignored messages on a link that neither loses nor reorders", function()
    assert.equal("send deliver deliver", actions(check([[
      each_down = function(self) for n = 1, 2 do self:send("ann", "hi", { n = n }) end end,
      hi = function(self, from, h) return from == "bob" and h.n == 2 and bad(self) end]],
      with_faults "")))
  end)

  it("gives each member the larger value in some state", function()
    assert.equal("send send", actions(check("each_down = function(self, m) self.v = m.body end", {
      exhaustive = { requests = 2 },
      never = function(all) return all.ann.probe.v == "m2" and all.bob.probe.v == "m1" end })))
  end)

  it("goes on after a call of search.workload that returns nothing", function()
    local function workload(_, _, n) return n ~= 2 and { "send", "ann", "m" .. n } or nil end
    assert.equal("send send", actions(check(
      "each_down = function(self, m) return m.body == 'm3' and bad(self) end",
      { exhaustive = true, search = { workload = workload } })))
  end)

  it("lets the layers and conditions of a spec use assert", function()
    passes(on_hi("self.x = assert(true)", { always = function(all) return assert(all.ann) end }))
  end)

  it("finds an error in open, in check, in a condition, and in a durable field #slow", function()
    assert.equal("error", check "open = function(self) assert(self.name == 'ann') end".kind)
    assert.equal("send deliver", actions(check [[hi = function(self) self.x = true end,
      check = function(self) assert(not self.x) end]]))
    assert.equal("send deliver", actions(on_hi("self.x = true",
      { never = function(members) return members.bob.probe.x and error "oops" end })))
    local failure = check "durable = { f = false }, hi = function(self) self.f = bad end"
    has(failure.text, "durable field")
  end)

  it("shows conditions the fields, operations and deliveries of the members #slow", function()
    local source = [[
      ops = { twice = { doc = "Twice n.", run = function(self) return 2 * self.n end } },
      open = function(self) self.n, self.list = 0, { 1 } end,
      hi = function(self)
        self.n = math.min(self.n + 1, 2)
        self:pass_up(self:new { body = "x" })
      end]]
    local failure = check(source,
      { always = function(members) return members.bob.probe:twice() < 4 end })
    assert.same({ "always", "send deliver deliver" }, { failure.kind, actions(failure) })
    assert.equal("send deliver deliver deliver", actions(check(source,
      { never = function(members) return members.bob.received[3] == "x" end })))
    passes(check(source, { always = function(members)
      return table.remove(members.bob.probe.list) == 1 and not members.bob.probe.list[1]
    end }))
  end)

  it("fails if a 'sometimes' condition is never true, or if no message is sent", function()
    local function is_set(members) return members.bob.probe.x end
    passes(on_hi("self.x = true", { sometimes = is_set }))
    assert.equal("sometimes", on_hi("", { sometimes = is_set }).kind)
    assert.equal("untested", check "each_down = function() end".kind)
    assert.equal("untested", check([[each_down = function(self)
      self:after("1s", function() self:send("bob", "hi") end)
    end]], { exhaustive = { requests = 1, timeouts = 0, restarts = 0 } }).kind)
  end)

  it("follows self:shared #slow", function()
    local source = [[each_down = function(self) self:send("bob", "hi", { n = self:rank() }) end,
      hi = function(self, _, h)
        self:shared().first = self:shared().first or h.n
        if self:shared().first == %d and h.n == 1 then bad(self) end
      end]]
    assert.equal("deliver send send", actions(check(source:format(2), with_faults("", 2)), true))
    passes(check(source:format(3), with_faults("", 2)))
  end)
end)

describe("in an exhaustive check, a message to oneself", function()
  local SOURCE = [[headers = { { "own", "n" }, { "ask" }, { "answer" } }, durable = { stored = 0 },
    each_down = function(self)
      if self.name == "bob" then return self:send("ann", "ask") end
      if self.is_waiting ~= nil then return end
      self.is_waiting = true
      for n = 1, 2 do self:send("ann", "own", { n = n }) end
      self:send("bob", "ask")
    end,
    on = {
      own = function(self, _, h)
        if %s then bad(self) end
        self.stored, self.is_waiting = h.n, h.n < 2
      end,
      ask = function(self, from) if %s then bad(self) end self:send(from, "answer") end,
      answer = function(self) if %s then bad(self) end end,
    }]]

  it("arrives once, in order, and before any answer to what was sent with it", function()
    passes(check(SOURCE:format("h.n ~= self.stored + 1", false, "self.is_waiting"),
      with_faults("loss duplicate reorder", 2)))
  end)

  it("can be overtaken #slow", function()
    local failure = check(SOURCE:format(false, "self.is_waiting", false), with_faults("", 2))
    assert.equal("deliver hold_own send send", actions(failure, true))
  end)

  it("can be overtaken after the start", function()
    local failure = check [[open = function(self)
        if self.name == "ann" then self:send("ann", "hi") else self:send("ann", "hi", { n = 1 }) end
      end,
      hi = function(self, _, h) self.n = self.n or h.n or 0; return self.n == 1 and bad(self) end]]
    assert.equal("hold_own deliver", actions(failure))
  end)

  it("is lost in a restart, although the others get theirs #slow", function()
    local options = with_faults("restart", 1, 1)
    function options.never(members)
      return members.bob.probe.is_asked and members.ann.probe.stored == 0
    end
    local source = SOURCE:format(false, false, false)
      :gsub("ask = function%(self, from%)", "%0 self.is_asked = true;")
    assert.equal("hold_own send restart deliver", actions(check(source, options)))
  end)
end)

describe("an exhaustive check that cannot finish", function()
  local GROWING = "self.flag, self.count = not self.flag, (self.count or 0) + 1"

  it("is no pass, and names the field that grows #slow", function()
    local failure = on_hi(GROWING, { search = { time = "100ms" } })
    assert.equal("incomplete", failure.kind)
    has(failure.text, "no pass: search.time is used up", "the field 'count' grows the most")
  end)

  it("names the field of a message that grows #slow", function()
    local failure = check [[hi = function(self, from, h)
      self:send(from, "hi", { n = (h.n or 0) + 1 }) end]]
    has(failure.text, "500 messages wait at one member", "the field 'n' of the message 'hi' grows")
  end)

  it("stops at its limit of memory #slow", function()
    local limit = verdict.max_bytes
    finally(function() verdict.max_bytes = limit end)
    collectgarbage()
    verdict.max_bytes = (math.floor(collectgarbage "count" / 1e3) + 10) * 1e6
    has(on_hi(GROWING).text, "no pass: the memory limit of ", "the field 'count'")
  end)

  it("finishes within the user's limit, and says so #slow", function()
    local function limit(self) return (self.count or 0) <= 5 end
    local options = { exhaustive = { requests = 1, restarts = 0, limit = limit } }
    has(tostring(passes(on_hi(GROWING, options))), "8 states", "the states that 'limit' allows")
    local failure = on_hi(GROWING .. "; return self.count == 6 and bad(self)", options)
    assert.equal("checker", failure.kind)
  end)

  it("reports an endless loop #slow", function()
    local seconds = watchdog.seconds
    finally(function() watchdog.seconds = seconds end)
    watchdog.seconds = 0.3
    has(on_hi("repeat until not self").summary, "endless loop at probe.lua:")
  end)

  it("ends at Ctrl-C #slow #real", function()
    local path = build.write("long.lua", [[
      local paxos = dofile "examples/protocols/paxos/paxos.lua"
      require "neap.scenario" { "long", workload = "consensus", exhaustive = { requests = 9 },
        stack = function(s) return s.stack "s" { "A test.", paxos {}, s.ping {}, s.udp {} } end }]])
    has(build.run(("timeout -s INT 2 %s run %s"):format(build.neap, path)), "interrupted")
  end)
end)

describe("an exhaustive check of a workload", function()
  local ECHO = [[headers = { { "ask" }, { "answer" } },
    each_down = function(self, m)
      if m.body == "release" then return end
      self.is_waiting = true
      local function ask()
        if not self.is_waiting then return end
        self:send(self.name == "ann" and "bob" or "ann", "ask")
        if %s then self:after("1s", ask) end
      end
      ask()
    end,
    on = { ask = function(self, from) self:send(from, "answer") end,
      answer = function(self)
        if self.is_waiting then self:pass_up(self:new { body = "" }) end
        self.is_waiting = nil
      end }]]

  local function check_echo(repeats, faults, requests)
    local options = with_faults(faults, requests)
    options.workload = "mutex"
    return check(ECHO:format(repeats), options)
  end

  it("reports a state from which a request gets no answer as stuck #slow", function()
    local failure = check_echo(false, "loss")
    assert.same({ "stuck", "send" }, { failure.kind, actions(failure) })
    has(failure.text, "a request gets no answer", "stuck: after these steps")
  end)

  it("finds no stuck state if the layer repeats its messages, or if none is lost", function()
    passes(check_echo(true, "loss"))
    passes(check_echo(true, "loss duplicate reorder"))
    passes(check_echo(false, "reorder"))
  end)

  it("fails if no request is ever answered, although no state is known to be stuck", function()
    local failure = check([[each_down = function(self)
      local function retry()
        self.n = (self.n or 0) + 1
        self:broadcast "hi"
        self:after("1s", retry)
      end
      retry()
    end]], { workload = "consensus" })
    assert.same({ "untested", "no member delivered anything" }, { failure.kind, failure.subject })
  end)

  it("applies the workload's check #slow", function()
    has(check_echo(true, "", 2).summary, "two members hold the lock")
  end)

  it("judges a register's history as the checker of histories does #slow", function()
    local names, invalid = { "ann", "bob", "cho" }, 0
    for seed = 1, 300 do
      local random, recorded = Random.new(seed), history.new()
      local automaton = checks.new("register", false)
      local operations, is_valid, written = {}, true, 0
      for _ = 1, 12 do
        local name = random:pick(names)
        local request = automaton.waiting[name]
        if not request then
          local value = random:chance(0.5) and "m" .. written + 1 or nil
          written = written + (value and 1 or 0)
          automaton:send(name, value and "write " .. value or "read")
          operations[name] = recorded:invoke { client = name, op = value and "write" or "read",
            value = value }
        elseif random:chance(0.2) then
          automaton:restart(name)
        else
          local number = math.max(0, written - random:below(2))
          local value = request == "read" and number > 0 and "m" .. number or nil
          is_valid = not automaton:deliver(name, value or "") and is_valid
          operations[name]:ok(value)
        end
      end
      assert.equal(recorded:check() == true, is_valid, "seed " .. seed)
      invalid = invalid + (is_valid and 0 or 1)
    end
    assert.is_true(invalid > 30 and invalid < 270, invalid)
  end)
end)

describe("an exhaustive check refuses", function()
  local function refuses(text, ...)
    local ok, problem = pcall(...)
    assert.is_false(ok)
    has(problem, "probe: the exhaustive check does not support ", text)
  end

  for body, text in pairs {
    ["total = total + 1"] = "a change of 'total'",
    ["cache.x = true"] = "a change of 'cache'",
    ["leak = 1"] = "an assignment to the global 'leak'",
    ["self.t = self:now()"] = "self:now (when bob handles 'hi')",
    ["pcall(self.now, self)"] = "self:now",
    ["self.t = neap.now()"] = "neap.now",
    ["self.t = os.time()"] = "os.time",
    ["self.t = clock()"] = "os.clock",
    ["self.r = math.random(2)"] = "math.random",
    ["self.r = self:random(10000)"] = "a step with over 5040 combinations",
    ["self.c = coroutine.create(bad)"] = "a coroutine",
    ["self.i = ('x'):gmatch '.'"] = "a C closure",
    ["self.p = require 'ffi'.new 'int[1]'"] = "ffi.new",
    ["self.w = setmetatable({}, { __mode = 'k' })"] = "a weak table",
    ["self.k = { [{}] = 1 }"] = "a table with a table as a key",
    ["self.d = self:after('1s', bad):due() + 1"] = "timer:due",
    ["self.e = self:after('1s', bad):due() == self:after('2s', bad):due()"] = "timer:due",
    ["self.s = self:shared()"] = "keeping the result of self:shared",
    ["self:hold(self:new())"] = "self:hold",
    ["self.a = self:new().from_address"] = "addresses",
    ["self:pass_down(self:put(self:new(), {}))"] = "messages other than those of self:send",
    ["self:open_store 'x'"] = "self:open_store",
    ["self:others()"] = "self:others",
    ["self.t = {}; self:shared().t = self.t"] = "both in self:shared and in the layer",
  } do
    it(body .. " #slow", function() refuses(text, on_hi, body) end)
  end

  it("a counter that has an effect", function()
    local attrs = [[attrs = { neap.counter { "n", doc = "A count." } }, ]]
    refuses("the counter 'n'", check,
      attrs .. "hi = function(self) self.n = self.n + 1; return self.n == 3 and bad(self) end")
    for _, use in ipairs { "if n == 2 then bad(self) end", "self.last = n", "self.k = n % 2" } do
      refuses("the counter 'n'", check,
        attrs .. "hi = function(self) local n = self.n + 1; self.n = n; " .. use .. " end")
    end
    refuses("the counter 'n'", check,
      attrs .. "hi = function(self) self:send('ann', 'hi', { n = self.n }) end")
    refuses("the counter 'n'", check, attrs .. "hi = function(self) self.n = self.n + 1 end",
      { never = function(members) return members.bob.probe.n == 3 end })
  end)

  it("conditions that remember, or look beyond the layer", function()
    local calls = 0
    refuses("a change of 'calls'", on_hi, "", { never = function() calls = calls + 1 end })
    refuses("sim:now", on_hi, "", { never = function(_, sim) return sim:now() < 0 end })
    refuses("channel.udp", on_hi, "", { always = function(members) return members.ann.udp end })
  end)

  it("other stacks and options #slow", function()
    refuses("this stack", on_hi, "", { stack = "lan" })
    refuses("the callback 'end_turn'", check, "end_turn = function() end")
    refuses("the first call of 'open'", check, "open = function(self) self.n = self:random(2) end")
    refuses("the fault 'wipe'", on_hi, "", { search = { faults = "wipe" } })
    refuses("the workload 'convergence'", on_hi, "", { workload = "convergence" })
    refuses("the option 'program'", on_hi, "", { program = function() end })
  end)

  it("invalid bounds", function()
    for text, options in pairs {
      ["unknown option 'request' (did you mean 'requests'?)"] = { exhaustive = { request = 1 } },
      ["option 'timeouts' must be"] = { exhaustive = { timeouts = -1 } },
      ["needs the fault 'restart'"] = with_faults("loss", 1, 1),
      ["takes no 'schedule'"] = { schedule = {} },
      ["'limit' is false for ann from the start"] = { exhaustive = { limit = function() end } },
    } do
      has(select(2, pcall(on_hi, "", options)), text)
    end
  end)

  it("nothing after it has ended", function()
    local time = os.time
    local function never() return time == nil or os.time == nil end
    refuses("os.time", on_hi, "", { never = never })
    assert.equal(os.time, time)
    assert.is_false(never())
  end)
end)

describe("the reductions #once", function()
  -- Returns the reachable combinations of local states, and the number of states.
  local function explore(definition, spent, eager)
    local reached, texts, reductions = {}, {}, exhaustive.reductions
    exhaustive.reductions = { spent = spent, eager = eager }
    function exhaustive.on_local_states(moves, ...)
      local parts = {}
      for rank, id in ipairs { ... } do
        local state = moves.states[id]
        if not texts[state] then
          moves.load(state)
          local fields = {}
          for _, name in ipairs(keys.sorted(state.member.object)) do
            if type(name) == "string" then
              fields[name] = moves.group:read_field(state.member, name)
            end
          end
          fields.retry = nil -- It shows a deadline.
          texts[state] = capture.take { fields, #state.timers }
        end
        parts[rank] = texts[state]
      end
      reached[table.concat(parts, "\n")] = true
    end
    local ok, failure, summary = pcall(try, definition)
    exhaustive.reductions, exhaustive.on_local_states = reductions, nil
    assert(ok, failure)
    return keys.sorted(reached), passes(failure, summary).bounds[1].states
  end

  for _, example in ipairs {
    { "paxos", "none", { requests = 1, timeouts = 1, restarts = 1 } },
    { "paxos", "stale_promise", { requests = 1, timeouts = 2, restarts = 0 } },
    { "paxos", "none", { requests = 2, timeouts = 0, restarts = 0 }, "loss" },
    { "paxos", "none", { requests = 1, timeouts = 1, restarts = 1 }, "reorder restart" },
    { "abd", "none", { requests = 1, timeouts = 0, restarts = 1 } },
    { "abd", "stale_reply", { requests = 2, timeouts = 0, restarts = 0 }, nil, { "ann", "bob" } },
    { "commit", "none", { requests = 1, timeouts = 1, restarts = 1 } },
  } do
    local name, mistake, bounds, faults, members = unpack(example, 1, 5)
    it(("reach the same local states in %s (%s) with %s #slow #heavy"):format(name, mistake,
      verdict.bounds_text(bounds)), function()
      local definition = subject(name, mistake, bounds, faults)
      definition.members = members
      local expected, most = explore(definition, false, false)
      local fewest = most
      for _, switches in ipairs { { true, false }, { false, true }, { true, true } } do
        local reached, states = explore(definition, unpack(switches))
        assert.same(expected, reached)
        fewest = math.min(fewest, states)
      end
      assert.is_true(#expected > 50 and fewest < most)
    end)
  end
end)

describe("an exhaustive check without bounds #once #slow #heavy", function()
  local function finds(name, mistake, text, max_steps)
    it(("finds the mistake %s in %s"):format(mistake, name), function()
      local definition = subject(name, mistake, true)
      definition.search.time = "1h" -- The order of the searches does not depend on their speed.
      local failure = try(definition)
      has(failure.text, text)
      assert.is_true(#failure.case.steps <= max_steps, failure.text)
    end)
  end

  for _, mistake in ipairs(subjects.paxos.mistakes) do
    finds("paxos", mistake, "two values are chosen", 13)
  end
  for _, mistake in ipairs(subjects.abd.mistakes) do
    finds("abd", mistake, "not linearizable", 21)
  end
  finds("commit", "abort_in_doubt", "here, but was", 8)
  finds("commit", "decision_not_stored", "here, but was", 11)
end)
