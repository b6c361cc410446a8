-- A scenario passes only if its group has formed, and its steps and programs have done their work.

local has = require("support.expect").has
local neap = require "neap"
local scenario = require "neap.scenario"

local at = scenario.at

local function try(options)
  options[1], options.seeds, options.shrink, options.report = "test", 1, 0, false
  options.stack, options.schedule = options.stack or "bare", options.schedule or {}
  options.members, options.within = { "ann", "bob" }, options.within or "5s"
  local failure = scenario.try(options)
  if failure and failure.recording then os.remove(failure.recording) end
  return failure
end

local function has_any(members) return members.bob.received[1] ~= nil end

describe("a scenario #once", function()
  it("fails if the group does not form, unless it expects that #slow", function()
    local options = { stack = "lossy", with = { discard = { up = 1 } } }
    local failure = try(options)
    assert.equal("formation", failure.kind)
    has(failure.text, "ann has the view ann;")
    options.expect_isolated = true
    assert.is_nil(try(options))
  end)

  it("applies network faults to a program or step from its start to its end", function()
    local function send_twice(channel)
      channel:send "first"
      neap.sleep "2s"
      channel:send "last"
    end
    assert.equal("never", try { never = has_any, program = { ann = send_twice } }.kind)
    assert.is_nil(try { net = { loss = 1 }, never = has_any, program = { ann = send_twice } })
    assert.is_nil(try { net = { loss = 1 }, never = has_any,
      schedule = { function(members) send_twice(members.ann) end } })
    assert.is_nil(try { schedule = { { "cut", { from = "ann", to = "bob" } } },
      never = has_any, program = { ann = send_twice } })
  end)

  it("keeps the faults of `net` until a wait times out under them #slow", function()
    local function send_later(channel)
      neap.spawn(function()
        neap.sleep "2s"
        channel:send "x"
      end)
    end
    assert.equal("never", try { never = has_any, program = { ann = send_later } }.kind)
    assert.is_nil(try { net = { loss = 1 }, never = has_any, program = { ann = send_later } })
    assert.equal("workload", try { net = { loss = 1 }, workload = "broadcast" }.kind)
    assert.is_nil(try { stack = "lan", net = { loss = 1 }, within = "2s", eventually = has_any,
      schedule = { { "send", "ann", "x" } } })
  end)

  it("fails if a program never starts or never goes on, but not if it is endless", function()
    has(try { schedule = function() return {} end, program = { anne = error } }.text, "'anne'")
    has(try { program = function() neap.sleep "1h" end }.text, "never returned")
    assert.is_nil(try { program = function() while true do neap.sleep "1s" end end })
  end)

  it("applies faults and conditions to what a layer does when it opens", function()
    local eager = neap.layer "eager" { doc = "Sends when it opens.",
      open = function(self) self:pass_down(self:new { body = "x" }) end }
    local function stack(s) return s.stack "eager" { "Eager.", eager {}, s.udp {} } end
    local function has_heard(members) return members.ann.received[1] end
    assert.is_true(try { stack = stack, never = has_heard }.at < 10e6)
    assert.is_nil(try { stack = stack, never = has_heard, net = { loss = 1 } })
  end)

  it("evaluates conditions from a program's first instruction #slow", function()
    local is_early
    assert.equal("never", try { stack = "lan", never = function() return is_early end,
      program = { ann = function(channel)
        is_early = true
        channel:send "x"
        neap.sleep "5ms"
        is_early = false
      end } }.kind)
  end)

  it("lists the deliveries whichever handler takes them", function()
    for _, event in ipairs { "message", "batch" } do
      local calls = 0
      local function count() calls = calls + 1 end
      local steps = { { "send", "ann", "x" } }
      assert.is_nil(try { schedule = steps, eventually = has_any,
        program = { bob = function(channel) channel:on(event, count) end } })
      assert.is_nil(try { schedule = steps, eventually = has_any,
        on = function(name) return name == "bob" and { [event] = count } end })
      assert.equal(2, calls)
    end
  end)

  it("reports a send that stays blocked, with its line #slow", function()
    local line = debug.getinfo(1, "l").currentline + 3
    local failure = try { stack = "lan", check_delivery = false, within = "1s",
      on = function() return { message = function() neap.sleep "1h" end } end,
      program = { ann = function(channel) while channel:send(("x"):rep(50000)) do end end } }
    assert.equal("blocked", failure.kind)
    assert.matches("ann's send waits at .*activity_spec.lua:" .. line, failure.values)
  end)
end)

describe("a step #once", function()
  it("fails if it is refused, unless it expects that code", function()
    local function send_after(fault, expect)
      return try { schedule = { fault, { "send", "ann", "x", expect = expect } } }
    end
    has(send_after { "kill", "ann" }.text, 'add expect = "closed"')
    assert.is_nil(send_after({ "kill", "ann" }, "closed"))
    assert.equal("step", send_after({ "kill", "ann" }, "timeout").kind)
    has(send_after({ "kill", "bob" }, "closed").text, "it has succeeded")
  end)

  it("may be refused if it is generated", function()
    assert.is_nil(try { schedule = function()
      return { { "kill", "ann" }, { "send", "ann", "x" }, { "send", "bob", "x" } }
    end })
  end)

  it("fails if it names a member that never joins #slow", function()
    for _, step in ipairs { { "partition", { "ann" }, { "bbo" } }, { "drop", { to = "bbo" } },
      { "drift", "bbo", 2 }, { "cut", { from = "ann", to = "bbo" } } } do
      has(try { schedule = { step } }.summary, "no member 'bbo' has joined")
      assert.is_nil(try { schedule = { step, { "join", "bbo" }, at "1s" { "send", "ann", "x" } } })
    end
  end)

  it("fails if it never returns", function()
    assert.equal("blocked", try { schedule = { function() neap.await(function() end) end } }.kind)
  end)

  it("can be used twice", function()
    local step, times = { "send", "ann", "x" }, {}
    assert.is_nil(try { schedule = { at "10ms" (step), at "30ms" (step) }, program = {
      bob = function(channel)
        channel:on("message", function() table.insert(times, neap.now()) end)
      end } })
    assert.near(20e6, times[2] - times[1], 1e6)
  end)

  it("has no part that is ignored", function()
    local function problem(step) return select(2, pcall(try, { schedule = { step } })) end
    has(problem { "send", "ann", "x", to = "bob" }, "unknown field 'to'")
    has(problem { "join", "cho", "dee" }, "too many arguments")
    has(problem(at "1s"), "is only a time")
  end)
end)
