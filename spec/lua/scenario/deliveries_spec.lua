-- A scenario checks at the end that reliable messages have reached the application.

local buffer = require "string.buffer"
local ffi = require "ffi"
local neap = require "neap"
local scenario = require "neap.scenario"
local seeds = require "support.seeds"

local at = scenario.at

local stalls = neap.layer "stalls_at_stop" {
  doc = "Delivers nothing from the message 'stop' on.",
  each_up = function(self, m)
    self.is_stalled = self.is_stalled or m.body == "stop"
    if not self.is_stalled then self:pass_up(m) end
  end,
}
local function stalling(s) return s.extend("lan", { s.before("rsvp", stalls {}) }) end

local function try(spec)
  spec[1], spec.seeds, spec.report = "test", spec.seeds or 1, false
  spec.schedule = spec.schedule or {}
  local failure = scenario.try(spec)
  if failure then
    os.remove(failure.recording)
  end
  return failure
end

describe("the delivery check of a scenario", function()
  local STEPS = { { "send", "ann", "a" }, at "1ms" { "send", "ann", "stop" } }

  it("catches a layer that stops delivering, and shrinks the case #slow", function()
    local failure = assert(try { stack = stalling, schedule = STEPS, within = "2s" })
    assert.same({ "delivery", 1, 2 }, { failure.kind, #failure.case.steps, #failure.case.members })
    assert.matches("bob has not received ann's multicast 'stop'", failure.text, 1, true)
  end)

  it("covers unicasts, batch handlers and messages from before a view change #slow", function()
    local failure = assert(try { stack = stalling, shrink = 0, within = "2s",
      on = function() return { batch = function() end } end,
      schedule = { { "send", "ann", "stop", { to = "bob" } }, at "5ms" { "leave", "cho" } } })
    assert.equal("a reliable unicast was not delivered", failure.summary)
  end)

  it("covers a member that could install a state, but has not #slow", function()
    local failure = assert(try { shrink = 0, within = "2s", schedule = STEPS,
      stack = function(s) return s.extend("state", { s.before("state_transfer", stalls {}) }) end,
      on = function() return { message = function() end, state = function() end } end })
    assert.equal("a reliable multicast was not delivered", failure.summary)
  end)

  it("covers a member with a state handler on a stack that transfers no state #slow", function()
    local failure = assert(try { stack = stalling, shrink = 0, within = "2s", schedule = STEPS,
      on = function() return { state = function() end } end })
    assert.equal("a reliable multicast was not delivered", failure.summary)
  end)

  for _, case in ipairs {
    { "send_batch", function(ann) ann:send_batch { { 1 }, "stop" } end },
    { "a pointer", function(ann) ann:send(ffi.new("char[6]", "stop!"), 4, { to = "bob" }) end },
    { "a string.buffer", function(ann) ann:send(buffer.new():put "stop") end },
  } do
    it("covers messages that are sent with " .. case[1] .. " #slow", function()
      local schedule = { function(members) case[2](members.ann) end }
      assert.is_nil(try { schedule = schedule })
      local failure = assert(try { stack = stalling, shrink = 0, within = "2s",
        schedule = schedule })
      assert.matches("bob has not received ann's %a+ 'stop'", failure.text)
    end)
  end

  it("expects only the part of a batch that was accepted #slow", function()
    assert.is_nil(try { schedule = { function(members)
      local _, code, _, sent = members.ann:send_batch { "a", ("x"):rep(17 * 2 ^ 20), "b" }
      assert.same({ "too big", 1 }, { code, sent })
    end } })
  end)

  it("covers an empty message that is forwarded as msg.data and msg.len #slow", function()
    local drops = neap.layer "drops_all" { doc = "Delivers nothing.", each_up = function() end }
    local failure = assert(try { shrink = 0, within = "2s",
      stack = function(s) return s.extend("lan", { s.before("rsvp", drops {}) }) end,
      schedule = { function(members) members.ann:send(nil, 0, { to = "bob" }) end } })
    assert.equal("a reliable unicast was not delivered", failure.summary)
  end)

  it("does not expect a message whose send has raised an error", function()
    assert.is_nil(try { schedule = { function(members)
      local ann = members.ann
      local _, err = pcall(function() ann:send("a", { too = "bob" }) end)
      assert.matches("deliveries_spec.lua:%d+: send: unknown option 'too'", err)
      assert.is_false(pcall(ann.send_batch, ann, { "a", true }))
      ann:send "a"
    end } })
  end)

  it("can be turned off #slow", function()
    assert.is_nil(try { stack = stalling, schedule = STEPS, check_delivery = false })
    assert.is_nil(try { stack = stalling, schedule = STEPS, checkers = false })
  end)

  it("expects nothing of unreliable messages and stacks", function()
    local cut = { "cut", { from = "ann", to = "bob" } }
    assert.is_nil(try { stack = "bare", schedule = { cut, STEPS[2], at "5ms" { "heal" } } })
    assert.is_nil(try { stack = stalling,
      schedule = { { "send", "ann", "stop", { reliable = false } } } })
  end)

  it("skips a member whose handler has been replaced", function()
    assert.is_nil(try { schedule = {
      function(members) members.bob:on("message", function() end) end, STEPS[2] } })
  end)

  it("accepts the standard stacks under crashes, joins and partitions #slow", function()
    for _, stack in ipairs { "lan", "total" } do
      local failure = try { stack = stack, seeds = seeds.count(20),
        members = { "ann", "bob", "cho", "dee" }, net = { loss = 0.1, jitter = "2ms" }, shrink = 0,
        schedule = function(random)
          local steps = { at "1s" { "kill", "dee" }, at "2s" { "join", "eve" },
            at "5s" { "partition", { "ann", "eve" }, { "bob", "cho" } }, at "25s" { "heal" } }
          for n = 1, 60 do
            local from, to = random:pick { "ann", "bob", "dee" }, n % 3 == 0 and "cho" or nil
            table.insert(steps,
              at(random:below(40000) .. "ms") { "send", from, "m" .. n % 7, { to = to } })
          end
          return steps
        end }
      assert.is_nil(failure and failure.text)
    end
  end)
end)
