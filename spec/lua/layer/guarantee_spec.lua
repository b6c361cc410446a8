-- User-defined guarantees, and the built-in checkers above user-defined layers.

local build = require "support.build"
local checkers = require "neap.stack.checkers"
local neap = require "neap"
local scenario = require "neap.scenario"
local verified = require "neap.stack.verified"
local stacks = require "neap.stack"

local at = scenario.at

local function on_lan(layer)
  return neap.stack(function(s) return s.extend("lan", { s.before("rsvp", layer) }) end)
end

local function try(spec)
  spec[1], spec.report, spec.seeds = "test", false, spec.seeds or 1
  spec.schedule = spec.schedule or {}
  local failure = scenario.try(spec)
  if failure then
    os.remove(failure.recording)
  end
  return failure
end

neap.guarantee "everywhere" {
  doc = "all members deliver the same number of messages",
  checker = neap.layer "counts_deliveries" {
    doc = "Compares the numbers of deliveries at the end.",
    open = function(self) self.count = 0 end,
    each_up = function(self, m)
      self.count = self.count + 1
      self:shared().highest = math.max(self:shared().highest or 0, self.count)
      self:pass_up(m)
    end,
    ops = { check_complete = { doc = "Compares.", run = function(self)
      if self.count < (self:shared().highest or 0) then self:violation "a message is missing" end
    end } },
  },
}

local spreads = neap.layer "spreads" {
  doc = "Claims to deliver everywhere, but loses the message 'x' at bob.",
  provides = "everywhere",
  each_up = function(self, m)
    if m.body ~= "x" or self:name_of(self:address()) ~= "bob" then self:pass_up(m) end
  end,
}

describe("a user-defined guarantee", function()
  it("is validated and described like a built-in one #slow", function()
    local needs = neap.layer "needs_everywhere" { doc = "Needs it.", requires = "everywhere" }
    assert.matches("requires 'everywhere' %(all members deliver the same number",
      stacks.problems(on_lan(needs {}))[1])
    assert.same({}, (stacks.problems(function(s)
      return s.extend("lan", { s.before("rsvp", needs {}), s.before("rsvp", spreads {}) })
    end)))
    local typo = neap.layer "misspells" { doc = "Misspells it.", provides = "everywere" }
    assert.matches("did you mean 'everywhere'", stacks.problems(on_lan(typo {}))[1])
    local text = require("neap.repl.help").text("everywhere", 100)
    assert.matches("Provided by: spreads.*Checked by: counts_deliveries", text)
  end)

  it("must have a valid definition", function()
    for pattern, definition in pairs {
      ["must have a 'doc'"] = {},
      ["did you mean 'checker'"] = { doc = "x", cheker = "y" },
      ["'checker' must be a layer"] = { doc = "x", checker = { doc = "y" } },
    } do
      assert.error_matches(function() neap.guarantee "invalid" (definition) end, pattern)
    end
    assert.error_matches(function() neap.guarantee "a b" end, "must be an identifier")
  end)

  it("is refused once the table of guarantees is full #once", function()
    local text = build.run(build.neap .. " run " .. build.write("many_guarantees.lua",
      'for n = 1, 64 do require("neap").guarantee("g" .. n) { doc = "x" } end'))
    assert.matches("guarantee g%d+: the process already has the maximum", text)
  end)

  it("gets its checker, whose final check waits for messages in flight #slow", function()
    local stack = on_lan(spreads {})
    assert.is_nil(try { stack = stack, holds_for = "0ms", seeds = 2,
      schedule = { { "delay", { to = "bob", layer = "nakack", by = "2s", times = 1 } },
        { "send", "ann", "y" } } })
    local failure = try { stack = stack, schedule = { { "pause", "bob" }, { "send", "ann", "y" },
      { "send", "ann", "x" }, at "5ms" { "resume", "bob" } } }
    assert.equal("bob counts_deliveries", failure.subject)
    -- The case also fails with only the pause and "y", but not because of the layer.
    assert.same({ 1, "x" }, { #failure.case.steps, failure.case.steps[1][3] })
  end)

  it("is reported as violated #slow", function()
    local sim = neap.sim {}
    local stack = checkers.add_to(on_lan(spreads {}))
    local ann, bob = sim:join("g", { stack = stack, name = "ann" }),
      sim:join("g", { stack = stack, name = "bob" })
    sim:run "3s"
    ann:send "x"
    sim:run "1s"
    bob.counts_deliveries:check_complete()
    local statuses = {}
    for _, item in ipairs(verified.results(sim.world, sim:violation_records())) do
      statuses[item.name] = item.status
    end
    assert.same({ "violated", "held" }, { statuses.everywhere, statuses.view })
    sim:close()
  end)

  it("survives a reload and a replay in other processes #once #slow", function()
    local source = [[
local neap = require "neap"
neap.guarantee "clean" { doc = "no dirt", checker = neap.layer "check_clean" {
  doc = "Checks for dirt.",
  each_up = function(self, m)
    self:shared().count = (self:shared().count or 0) + 1
    if m.body == "dirt" then self:violation("OLD %d", self:shared().count) end
    self:pass_up(m)
  end,
} }
return neap.layer "cleaner" { doc = "Does not clean.", provides = "clean" }
]]
    local path, run = build.write("cleaner.lua", source), build.write("clean.run", "")
    local stack = build.write("cleaner_stack.lua",
      'return extend("lan", { before("rsvp", cleaner {}) })')
    local function repl(input)
      return build.run(("%s repl %s --nodes ann < %s"):format(build.neap, stack,
        build.write("clean.txt", input)))
    end
    repl(('ann:send "a"\nann:send "dirt"\nann:send "b"\nrun "1s"\nrecord %q\n'):format(run))
    assert.matches("with the same hash", (build.run(build.neap .. " replay --trust " .. run)))

    local new = build.write("cleaner.new", (source:gsub("OLD", "NEW")))
    assert.matches("guarantee violated: ann check_clean: NEW 2", (repl(
      ('ann:send "a"\nrun "1s"\nos.rename(%q, %q)\nreload "cleaner"\nann:send "dirt"\nrun "1s"\n')
      :format(new, path))))
  end)
end)

-- A token ring. The holder of the token numbers its queued multicasts, and receivers deliver by
-- number. With `ordering` off, they deliver on arrival.
local function use_token(self, token)
  for _, m in ipairs(self.queue) do
    token = token + 1
    self:pass_down(self:put(m, { number = token }))
  end
  self.queue = {}
  local members = self:view().addresses
  local successor = members[self:rank(self:address()) % #members + 1]
  self:pass_down(self:put(self:new { to = successor, background = true }, { number = token }))
end

local ring = neap.layer "ring" {
  doc = "Total order by a circulating token, in a group of three.",
  requires = "view mcast_reliable ucast_reliable", provides = "total",
  headers = { id = 2230, { "number", "clong", "Position in the order." } },
  attrs = { neap.param { "ordering", default = true, doc = "Deliver by number." } },
  open = function(self) self.queue, self.early, self.next = {}, {}, 1 end,
  each_down = function(self, m)
    if m.to then self:pass_down(m) else table.insert(self.queue, self:hold(m)) end
  end,
  each_up = function(self, m)
    local header = self:get(m)
    if header and m.to then return use_token(self, header.number) end
    if not header or not self.ordering then return self:pass_up(m) end
    self.early[header.number] = self:hold(m)
    while self.early[self.next] do
      self:pass_up(self.early[self.next])
      self.early[self.next], self.next = nil, self.next + 1
    end
  end,
  event = function(self, e)
    if e.kind == "view" and #self:view().members == 3 and self:rank(self:address()) == 1 then
      self:after("50ms", function() use_token(self, 0) end)
    end
  end,
}

local function sends(random)
  local steps = {}
  for n = 1, 40 do
    steps[n] = at(random:below(200) .. "ms") {
      "send", random:pick { "ann", "bob", "cho" }, n % 3 == 0 and "same" or "m" .. n }
  end
  return steps
end

describe("a user's layer that claims a built-in guarantee", function()
  local function total(ordering)
    return try { stack = on_lan(ring { ordering = ordering }), seeds = 3, shrink = 0,
      net = { loss = 0.2 }, schedule = sends, holds_for = "10ms",
      eventually = function(members) return #members.bob.received == 40 end }
  end

  it("is not accused if it provides total order #slow", function() assert.is_nil(total(true)) end)

  it("is caught if it does not #slow",
    function() assert.matches("check_total", total(false).subject) end)

  it("is checked for FIFO order on a stack without views #slow", function()
    local claims = neap.layer "claims_fifo" { doc = "Does nothing.", provides = "mcast_fifo" }
    local function fifo(layer)
      return try { seeds = 3, shrink = 0, schedule = sends,
        net = { loss = 0.1, reorder = 0.3, duplicate = 0.1 },
        stack = function(s) return s.stack "t" { "Test.", (layer or s.fifo) {}, s.udp {} } end }
    end
    assert.is_nil(fifo())
    assert.matches("check_order: .* is a duplicate or out of order", fifo(claims).detail)
  end)
end)
