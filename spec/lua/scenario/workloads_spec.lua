-- Each ready-made workload passes a correct layer, and fails an idle one and several wrong ones.

local has = require("support.expect").has
local keys = require "neap.base.keys"
local neap = require "neap"
local scenario = require "neap.scenario"

local function deliver(self, body) self:pass_up(self:new { body = body }) end

local function submit(self, body)
  local number = #self.outbox + 1
  table.insert(self.outbox, { from = self.name, life = self.life, number = number, body = body })
end

local function is_own(self, entry) return entry.from == self.name and entry.life == self.life end

-- The first member keeps a log of all requests, which the others poll. Each member calls
-- `service.apply` for its entries, from the start after a restart.
local function new_layer(service)
  local function poll(self)
    local first = (self.logged[self.name] or 0) + 1
    self:send(self.members[1], "poll", { applied = self.applied,
      entries = { unpack(self.outbox, first) } })
    self:after(self.interval, poll)
  end
  local on = {}
  function on.poll(self, from, fields)
    for _, entry in ipairs(fields.entries) do
      if entry.number == (self.taken[from] or 0) + 1 then
        self.taken[from] = entry.number
        table.insert(self.log, entry)
      end
    end
    self:send(from, "entries", { applied = fields.applied,
      entries = { unpack(self.log, fields.applied + 1) } })
  end
  function on.entries(self, _, fields)
    for _, entry in ipairs(fields.applied == self.applied and fields.entries or {}) do
      self.applied, self.logged[entry.from] = self.applied + 1, entry.number
      service.apply(self, entry)
    end
  end
  return neap.layer "service" {
    doc = "A replicated state machine with a fixed leader.", fixed_members = true, on = on,
    headers = { { "poll", "applied", "entries" }, { "entries", "applied", "entries" } },
    attrs = { neap.param { "interval", unit = "ns", default = "100ms", doc = "Between polls." } },
    durable = { life = 0, outbox = {}, log = {}, taken = {} },
    ops = { read = { doc = "Returns the set.", run = function(self) return self.state end } },
    open = function(self)
      self.life, self.applied, self.logged, self.state = self.life + 1, 0, {}, {}
      if service.first_request then submit(self, service.first_request) end
      poll(self)
    end,
    each_down = function(self, m) (service.request or submit)(self, m.body) end,
  }
end

local function deliver_entry(self, entry) deliver(self, entry.body) end

local function update_set(self, body)
  local verb, element = body:match "(%a+) (.*)"
  self.state[element] = verb == "add" or nil
end

local function update_lock(self, entry)
  local queue, holder = self.state, self.state[1]
  for index = #queue, 1, -1 do
    if queue[index].from == entry.from then table.remove(queue, index) end
  end
  if entry.body == "acquire" then table.insert(queue, entry) end
  if queue[1] and queue[1] ~= holder and is_own(self, queue[1]) then deliver(self, "granted") end
end

local function update_register(self, entry)
  self.value = entry.body:match "^write (.*)" or self.value
  if is_own(self, entry) then deliver(self, self.value or "") end
end

local CORRECT = {
  broadcast = { apply = deliver_entry },
  log = { apply = deliver_entry },
  consensus = { apply = function(self, entry)
    if self.applied == 1 then deliver_entry(self, entry) end
  end },
  convergence = { apply = function(self, entry) update_set(self, entry.body) end },
  mutex = { apply = update_lock, first_request = "release" },
  register = { apply = update_register },
}

local function nothing() end

local function deliver_twice(self, entry)
  for _ = 1, 2 do deliver_entry(self, entry) end
end

-- The workload, the failure, and what differs from the correct service.
local WRONG = {
  { "broadcast", "does not reach every member", request = deliver },
  { "broadcast", "delivered twice", apply = deliver_twice },
  { "broadcast", "no member has sent", apply = function(self) deliver(self, "x") end },
  { "log", "logs differ", request = deliver },
  { "log", "in the log twice", apply = deliver_twice },
  { "log", "takes no new entries", apply = CORRECT.consensus.apply },
  { "log", "does not catch up", apply = function(self, entry)
    if self.name ~= "bob" then deliver_entry(self, entry) end
  end },
  { "consensus", "two values are chosen", request = deliver },
  { "convergence", "do not converge", request = update_set },
  { "convergence", "an added element is lost", apply = function(self, entry)
    self.state = {}
    update_set(self, entry.body)
  end },
  { "convergence", "a removed element is in the set", apply = function(self, entry)
    self.state[#self.state + 1] = entry.body:match "add (.*)"
  end },
  { "mutex", "two members hold the lock", request = function(self, body)
    if body == "acquire" then deliver(self, "granted") end
  end },
  { "mutex", "gets no answer", first_request = false },
  { "register", "an answer has no request", apply = deliver_entry },
  { "register", "not linearizable", request = function(self, body)
    if body == "read" then deliver(self, self.value or "") else submit(self, body) end
  end },
}

-- No "crash": nothing replaces the leader.
local FAULTS = "loss duplicate reorder jitter isolate minority cut pause restart drop delay"

local function try(workload, changes, options)
  local layer = new_layer(setmetatable(changes, { __index = CORRECT[workload] }))
  options[1], options.workload, options.report = "test", workload, false
  options.within = options.within == nil and "5s" or nil
  options.shrink = options.shrink or 0
  options.search = not options.schedule and { jobs = 1, progress = false, faults = FAULTS } or nil
  function options.stack(s) return s.stack "test" { "A test.", layer {}, s.ping {}, s.udp {} } end
  local failure = scenario.try(options)
  if failure and failure.recording then os.remove(failure.recording) end
  return failure
end

describe("the workload #once", function()
  for _, name in ipairs(keys.sorted(CORRECT)) do
    it(name .. " passes a correct layer under faults #slow", function()
      local failure = try(name, {}, { seeds = 12 })
      assert.is_nil(failure and failure.text)
    end)

    it(name .. " expects progress of the survivors of a crash, and only of them #slow", function()
      assert.is_nil((try(name, {}, { seeds = 1, schedule = { { "crash", "cho" } } })))
      assert.equal("workload", try(name, {}, { seeds = 1, schedule = { { "crash", "ann" } } }).kind)
    end)

    it(name .. " fails a layer that does nothing, even without a step #slow", function()
      assert.equal("workload", try(name, { request = nothing }, { schedule = {} }).kind)
    end)
  end

  for _, wrong in ipairs(WRONG) do
    it(("%s finds: %s #slow"):format(wrong[1], wrong[2]), function()
      has(try(wrong[1], wrong, { seeds = 200 }).summary, wrong[2])
    end)
  end

  it("shrinks a failure to a schedule that repeats it #slow", function()
    local failure = try("mutex", { first_request = false }, { seeds = 200, shrink = 40 })
    local case = failure.case
    assert.equal(failure.summary, try("mutex", { first_request = false }, { schedule = case.steps,
      members = case.members, net = case.net, seeds = { failure.seed } }).summary)
  end)

  it("runs at the members that the stack lists, at the pace of its timeouts #slow", function()
    assert.is_nil((try("log", {}, { seeds = 3, within = false,
      with = { service = { members = { "x", "y" }, interval = "40s" } } })))
  end)

  it("expects nothing from a member that stays paused", function()
    assert.is_nil((try("broadcast", {}, { seeds = 1, schedule = { { "pause", "cho" } } })))
  end)

  it("is named in the error for a wrong word or place", function()
    has(select(2, pcall(scenario.try, { "x", workload = "lock" })), "log, mutex, register")
    has(select(2, pcall(scenario.try, { "x", search = { workload = "log" } })), "beside 'search'")
  end)

  it("of the user is blamed for its error, which a replay cannot repeat", function()
    local failure = scenario.try { "x", stack = "bare", seeds = 1,
      search = { workload = function() error "out of ideas" end } }
    has(failure.text, "out of ideas", "the error is in search.workload")
    assert.is_nil(failure.text:find "did not repeat")
  end)

  it("of the user is blamed for a malformed step", function()
    local failure = scenario.try { "x", stack = "bare", seeds = 1,
      search = { workload = function(_, member) return { "snd", member } end } }
    has(failure.text, "snd", "the error is in search.workload")
    assert.is_nil(failure.text:find "did not repeat")
  end)
end)
