-- Misuse of the Lua API that used to corrupt data, abort the process or hang it. spec/long/fuzz/api
-- looks for more.

local build = require "support.build"
local expect = require "support.expect"
local ffi = require "ffi"
local neap = require "neap"
local stacks = require "neap.stack"

local function nothing() end

describe("misuse of the Lua API", function()
  local sim, ann, layer, problems

  -- Starts one member with a layer above `below`. Its operation `run` calls f(self).
  local function start(definition, below)
    definition.doc, problems = "Misuses the API.", {}
    definition.open = function(self) layer = self end
    definition.ops = { run = { doc = "Calls f.", run = function(self, f) f(self) end } }
    local misuse = neap.layer "misuse"(definition)
    local stack = neap.stack(function(s)
      return s.extend("lan", { "Test.", s.before(below or "rsvp", misuse {}) })
    end)
    ann = sim:join("g", { name = "ann", stack = stack,
      on = { message = nothing, error = function(text) problems[#problems + 1] = text end } })
    sim:run "2s"
    return stack
  end

  before_each(function() sim = neap.sim {} end)
  after_each(function() sim:close() end)

  it("rejects header values that would not arrive unchanged", function()
    start { headers = { id = 3400, { "small", "u8" }, { "pair", "seq2" }, { "clock", "digest" } } }
    local m, me = layer:put(layer:new(), { small = 7, clock = {} }), layer:address()
    local function rejects(text, fields) expect.fails(text, layer.put, layer, m, fields) end
    rejects("field 'small' must be an integer from 0 to 255, got 300", { small = 300 })
    rejects("field 'small' must be an integer from 0 to 255, got 1.5", { small = 1.5 })
    rejects("field 'pair' must have ascending seqnos", { pair = { 2, 1 } })
    rejects("field 'clock' is required", { small = 1 })
    rejects("field 'clock[1]' has the unknown key 'member'",
      { clock = { { member = me, delivered = 1, received = 1 } } })
    local header = layer:get(m)
    layer:free(m)
    layer:put(layer:new(), { small = 8, clock = {} })
    assert.equal(7, header.small)
  end)

  it("rejects bad options and numbers without leaking the message", function()
    start {}
    local m = layer:new { body = "x" }
    expect.fails("unknown option 'relaible'", layer.new, layer, { relaible = false })
    expect.fails("unknown member 'nobody'", layer.clone, layer, m, { to = "nobody" })
    expect.fails("the bound must be an integer from 1", layer.random, layer, 0)
    expect.fails("'bytes' must be an integer from 0", layer.event_up, layer, "send_filler",
      { bytes = 2 ^ 31 })
    expect.fails("the tag must be an integer", layer.done, layer, m, 0 / 0)
  end)

  it("rejects stale and foreign handles", function()
    local kept
    start { down = function(_, batch) kept = batch end }
    ann:send "x"
    sim:run "1ms"
    expect.fails("this batch is no longer valid", kept.each, kept)
    local receipts, counter = layer:receipts "ann", layer:byte_counter "ann"
    receipts:close()
    counter:close()
    expect.fails("the tracker is closed", receipts.mark, receipts, 1)
    expect.fails("the tracker is closed", counter.bytes, counter)
    local first = layer
    start {}
    expect.fails("belongs to the application, to another layer", layer.free, layer, first:new())
    ann:close()
    expect.fails("layer misuse is closed", layer.now, layer)
  end)

  it("gives validate the value of a real-valued parameter", function()
    start { attrs = { neap.param { "rate", default = 0.5, live = "now", doc = "A rate." } },
      validate = function(_, _, value) return "got " .. value end }
    expect.has(select(3, ann.stack:set { misuse = { rate = 0.25 } }), "got 0.25")
  end)

  it("keeps the values of a change alive while validate collects garbage #slow", function()
    start { attrs = { neap.param { "level", default = 1, live = "now", doc = "A level." } },
      validate = function()
        collectgarbage()
        local reused = {}
        for n = 1, 20000 do
          reused[n] = ffi.new("struct neap_change[?]", 1)
          ffi.fill(reused[n], ffi.sizeof(reused[n]), 255)
        end
      end }
    assert(ann.stack:set({ misuse = { level = 2 } }, { all = true, wait = false }))
    sim:run "1s"
    assert.equal(2, ann.misuse.level)
  end)

  it("survives events whose request id is 0", function()
    start {}
    ann.misuse:run(function(self)
      self:event_down("settings_request", { msg = self:new { body = "stable.interval=5s\n" } })
      self:event_up("rsvp_done", { code = -5 })
    end)
    sim:run "1s"
    assert.same({}, problems)
  end)

  it("ends a request only with the kind of event that it waits for", function()
    start {}
    sim:join("g", { name = "bob", stack = "lan", on = { message = nothing } })
    sim:run "2s"
    local send = assert(ann:send("x", { rsvp = true, wait = false }))
    ann.misuse:run(function(self)
      for id = 1, 8 do self:event_up("settings_done", { request_id = id, code = -5 }) end
    end)
    sim:run "1s"
    assert.is_true((send:wait()))
    assert.same({}, problems)
  end)

  it("survives a merge event whose members have no views", function()
    start({}, "merge")
    ann.misuse:run(function(self) self:event_up("merge", { members = { { name = "ann" } } }) end)
    sim:run "1s"
    assert.same({}, problems)
  end)

  it("survives a byte counter below flow control", function()
    start({ each_up = function(self, m, sender)
      sender.counter = sender.counter or self:byte_counter(m)
      sender.counter:attach(m)
      self:pass_up(m)
    end }, "settings")
    local bob = sim:join("g", { name = "bob", stack = "lan", on = { message = nothing } })
    sim:run "2s"
    bob:send "x"
    sim:run "1s"
    assert.same({}, problems)
  end)

  it("does not forward the event of a byte counter to flow control", function()
    start({ event = function(self) self:pass_event() end }, "settings")
    ann.misuse:run(function(self)
      local m = self:new { body = "x" }
      self:byte_counter "ann":attach(m)
      self:free(m)
    end)
    sim:run "1s"
    assert.same({}, problems)
  end)

  it("names a stopped member for which a step waits in vain", function()
    start { each_down = function() error "deliberate" end }
    ann:send "x"
    sim:join("g", { name = "bob", stack = "lan", on = { message = nothing } })
    sim:run "5s"
    expect.fails("gave up waiting for a turn of ann", sim.step, sim, "ann")
  end)

  it("counts a message as processed when a reliable layer above attaches its receipt", function()
    local receipts, count = nil, 0
    start({ each_up = function(self, m)
      receipts, count = receipts or self:receipts(m), count + 1
      receipts:attach(m, count)
      self:pass_up(m)
    end }, "verify_suspect")
    local received = {}
    ann:on("message", function(m) received[#received + 1] = m.body end)
    local bob = sim:join("g", { name = "bob", stack = "lan", on = { message = nothing } })
    sim:run "2s"
    bob:send "multicast"
    bob:send("unicast", { to = "ann" })
    sim:run "1s"
    assert.same({}, problems)
    assert.same({ "multicast", "unicast" }, received)
    assert.equal(count, receipts:applied())
  end)

  it("leaves the copy in a send window unchanged when it tracks and changes a message", function()
    local stack = start({ headers = { { "changed" } }, each_down = function(self, m)
      if m.body == "original" then
        self:receipts(m):attach(m, 1)
        self:set_body(m, "changed, and longer")
      end
      self:pass_down(m)
    end }, "verify_suspect")
    sim:join("g", { name = "bob", stack = stack, on = { message = nothing } })
    sim:run "2s"
    ann:send("original", { to = "bob" })
    sim:run "1s"
    assert.same({}, problems)
  end)

  it("refuses to inject a packet from a layer's handler", function()
    start { each_down = function() sim:inject { from = "eve", to = "ann", bytes = "x" } end }
    sim:interface("ann", { up = false })
    sim:stop_when(nothing) -- The loss of the packet would call this from within the handler.
    ann:send "x"
    sim:run "1ms"
    expect.has(problems[1], "cannot run or change a stack while layers are running")
  end)

  it("rejects a step with an invalid time", function()
    expect.fails("step 1: its time must be set with scenario.at", require "neap.scenario".try,
      { "title", stack = "lan", members = { "ann" }, schedule = { { "heal", at = "1s" } } })
  end)

  it("rejects a stack without a transport", function()
    neap.layer "lonely" { doc = "Does nothing." }
    for _, last in ipairs { "lonely", "drop" } do
      expect.fails("is the last layer, but is not a transport", function()
        sim:join("g", { name = "ann",
          stack = neap.stack(function(s) return s.stack "s" { ".", s[last] {} } end) })
      end)
    end
  end)

  it("rejects options that contain themselves", function()
    local options = {}
    options.to = options
    expect.fails("a table that contains itself", sim.drop, sim, options)
    expect.fails("a table that contains itself", sim.set, sim, options)
    start { headers = { id = 3400, { "items", "list", of = "clong" } } }
    expect.fails("a table that contains itself", sim.inject, sim,
      { from = "ann", misuse = { items = options } })
  end)

  it("survives a layer that duplicates a synchronous send", function()
    start { each_down = function(self, m)
      self:pass_down(self:clone(m))
      self:pass_down(m)
    end }
    local ok
    sim:spawn(function() ok = ann:send("x", { rsvp = true }) end)
    sim:run "1s"
    assert.is_true(ok)
  end)

  it("stops the stack if a Lua layer breaks the invariants of a C layer", function()
    start({ each_down = function(self, m)
      if m.to then m.m.charge_count = 1 end -- It is already in unicast's window, without a charge.
      self:pass_down(m)
    end }, "nakack")
    sim:join("g", { name = "bob", stack = "lan", on = { message = nothing } })
    sim:run "2s"
    assert.matches("^ann: an invariant check stopped its stack: [^\n]*%.c:%d+: assertion failed: ",
      problems[1])
    expect.has(problems[1], "unless a user-defined layer (misuse) has dropped, forged or changed")
    assert.matches("\nseed %d+, turn %d+, [%d.]+ s\n +[%d.]+ms ", problems[1])
  end)

  it("stops a layer that floods its stack #slow", function()
    start { each_down = function(self)
      for _ = 1, 2 ^ 19 + 1 do self:pass_up(self:new()) end
    end }
    ann:send "x"
    sim:run "1ms"
    expect.has(problems[1], "too many messages and events are queued")
  end)

  it("wakes a group-wide change when a layer fails", function()
    start { event = function(_, e) assert(e.kind ~= "settings_request") end }
    sim:join("g", { name = "bob", stack = "lan", on = { message = nothing } })
    sim:run "2s"
    local codes = {}
    sim:spawn(function()
      for n = 1, 2 do
        codes[n] = select(2, ann.stack:set({ stable = { interval = "5s" } }, { all = true }))
      end
    end)
    sim:run "1s"
    assert.same({ "closed", "closed" }, codes)
  end)

  it("rejects an attribute whose name was overwritten", function()
    local gauge = neap.gauge { "level", doc = "A level." }
    gauge.name = 7
    expect.fails("attrs[1] must be created by", start, { attrs = { gauge } })
  end)

  it("rejects a table that only resembles a layer", function()
    start {}
    expect.fails("a table must start with the layer's name", ann.stack.insert, ann.stack,
      { class = {} }, { above = "udp" })
  end)

  it("reports an endless chain of coroutines #once #slow", function()
    local function again() neap.spawn(again) end
    sim:spawn(again)
    expect.fails("livelock: virtual time has stopped", sim.run, sim, "1s")
  end)

  it("reports a timer that never lets time advance #once #slow", function()
    start {}
    local timer
    timer = layer:after(0, function() timer:start(0) end)
    expect.fails("livelock: virtual time has stopped", sim.run, sim, "1s")
  end)

  it("does not run an application that is given as a stack file", function()
    local path = build.write("app.lua", 'require "neap".run(function() error "it ran" end)')
    expect.has(stacks.problems(path)[1], "is a program, not a stack file")
  end)
end)
