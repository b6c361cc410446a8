-- Answers the questions of a search that concern the whole group: which requests the members may
-- make, and whether the workload's check and the scenario's conditions hold.
--
-- A *monitor* is the part of a state that no member has: the workload's check (checks.lua), the
-- contents of self:shared, and the counts of the requests.

local C = require "neap.base.cdef"
local Group = require "neap.scenario.group"
local Moves = require "neap.scenario.exhaustive.moves"
local capture = require "neap.scenario.exhaustive.capture"
local checks = require "neap.scenario.checks"
local keys = require "neap.base.keys"
local runner = require "neap.scenario.runner"
local serialize = require "neap.base.serialize"

---@class scenario.Monitor
---@field check? scenario.Check
---@field shared table
---@field values integer the number of values that were sent, or of calls of `search.workload`
---@field stalled table<string, true> the members whose disks have stalled

---@class scenario.Monitors
---@field list scenario.Monitor[] by id
---@field conditions { kind: string, name: string, test: function, is_reached: any }[]
---@field moves scenario.Moves
---@field group scenario.Group
---@field [string] any
local Monitors = {}
Monitors.__index = Monitors

--- The error with which a condition ends the check, so that it starts again with `received`.
Monitors.NEEDS_RECEIVED = {}

local NARROW_CLIENTS = 2 -- In a narrow search, only the first members make requests.

local function monitor_id(self, monitor)
  local check = monitor.check
  local notes = check and check.notes
  if check then check.notes = nil end
  local text = capture.take(monitor, self.numbers)
  if check then check.notes = notes end
  if not self.ids[text] then
    table.insert(self.list, monitor)
    self.ids[text] = #self.list
  end
  return self.ids[text]
end

-- ---- Requests ----

local function new_random(choices)
  local random = {}
  function random.below(_, bound) return choices:pick(bound) end
  function random.between(_, low, high) return low + choices:pick(high - low + 1) end
  function random.pick(_, list) return list[choices:pick(#list) + 1] end
  function random.chance(_, p) return p >= 1 or p > 0 and choices:pick(2) == 1 end
  return random
end

-- Returns the number of the first call of `search.workload` after the nth that can return a step,
-- and the ids of all the requests that it can return.
local function draw_requests(self, n)
  if self.draws[n] then return unpack(self.draws[n]) end
  local choices, number, ids = self.moves.choices, n, { 0 }
  while ids[1] == 0 and not ids[2] and number < n + C.NEAP_BOUND_MAX do
    number = number + 1
    ids = choices:explore(function()
      local name = self.names[choices:pick(#self.names) + 1]
      local ok, step = pcall(self.draw, new_random(choices), name, number)
      if not ok and not choices.is_abandoned then
        Group.decline(self.group.declined or ("a search.workload that raises %s"):format(step))
      end
      if not (ok and step) then return 0 end
      return self.moves:request_id(C.NEAP_INPUT_REQUEST, self.group:read_request(step))
    end)
  end
  self.moves.confinement:verify()
  if ids[2] and keys.set(ids)[0] then
    choices.assumptions["search.workload gets the same n again if it could have sent"] = true
  end
  self.draws[n] = { number, ids }
  return number, ids
end

--- Answers NEAP_ASK_REQUESTS.
---@param id integer of a monitor
---@param member scenario.Member
---@return integer[] inputs
function Monitors:requests(id, member)
  local monitor, moves, list = self.list[id], self.moves, {}
  local check, value = monitor.check, "m" .. monitor.values + 1
  for _, input in ipairs(self.draw and select(2, draw_requests(self, monitor.values)) or {}) do
    local is_here = input > 0 and input % C.NEAP_INPUT_TO == member.rank - 1
    local body = moves.inputs[input] --[[@as string]]
    if is_here and (not check or check:accepts(member.name, body)) then
      table.insert(list, input)
    end
  end
  local kind = member.rank > NARROW_CLIENTS and C.NEAP_INPUT_WIDE_REQUEST or C.NEAP_INPUT_REQUEST
  if self.has_default_requests then
    for index, body in ipairs(check and check:requests(member.name, value) or { value }) do
      list[index] = moves:request_id(kind, member, body)
    end
  end
  local final = check and check:final_request(member.name, self.draw and "last" .. value or value)
  if final then table.insert(list, moves:request_id(C.NEAP_INPUT_FINAL_REQUEST, member, final)) end
  return list
end

-- ---- Events ----

local function apply(self, monitor, event)
  local check, name, request = monitor.check, event.name, event.request
  if request and self.draw then
    monitor.values = draw_requests(self, monitor.values)
  elseif request and request:find "m%d+$" then
    monitor.values = monitor.values + 1
  end
  if not check then return true end
  if event.is_restart or event.stalls then monitor.stalled[name] = event.stalls end
  if event.is_restart then check:restart(name) end
  if request then check:send(name, request) end
  for _, body in ipairs(event) do
    if check:deliver(name, body) then return false end
  end
  return true
end

--- Answers NEAP_ASK_OBSERVE.
---@param id integer of a monitor
---@param event scenario.Event
---@return integer id 0 for a violation
function Monitors:observe(id, event)
  if event.has_failed then return 0 end
  local before = self.list[id]
  local monitor = { check = keys.deep_copy(before.check, true), values = before.values,
    stalled = keys.copy(before.stalled), shared = event.shared or before.shared }
  local ok, holds = pcall(apply, self, monitor, event)
  return ok and holds and monitor_id(self, monitor) or 0
end

--- Answers NEAP_ASK_WAITS.
---@param id integer of a monitor
---@return boolean
function Monitors:waits(id)
  local check = self.list[id].check
  if keys.next(self.list[id].stalled) then return false end -- The answer may be on its way.
  return check ~= nil and check:find_waiting(self.names) ~= nil
end

-- ---- Conditions ----

local function read_field(self, state, name)
  local group, confinement = self.group, self.moves.confinement
  if confinement.reads[name] then confinement:decline_counter(name) end
  state.fields = state.fields or {}
  if not state.fields[name] then
    Moves.load(state)
    state.fields[name] = { group:read_field(state.member, name) }
  end
  local value = state.fields[name][1]
  if not group.class.ops[name] then return keys.deep_copy(value) end
  return function(...)
    Moves.load(state)
    local results = { value(...) }
    if capture.find_change(state.snapshot) then
      group:decline_step(("a condition whose call of '%s' changes the layer"):format(name))
    end
    return unpack(keys.deep_copy(results), 1, table.maxn(results))
  end
end

local function decode(bodies)
  local values = {}
  for index, body in ipairs(bodies) do values[index] = serialize.from_body(body) end
  return values
end

-- Returns a stand-in for the channel of a member, which is in the state `view.state`. It keeps the
-- copies that a condition has read, until `view.copies` is replaced.
local function new_channel(self, member, view)
  local layer = setmetatable({}, { __index = function(_, name)
    if view.copies[name] == nil then view.copies[name] = read_field(self, view.state, name) end
    return view.copies[name]
  end })
  local function is_open() return true end
  return setmetatable({ name = member.name, [self.group.layer] = layer, is_open = is_open },
    { __index = function(_, key)
      if key ~= "received" then self.group:decline_step("channel." .. tostring(key)) end
      self.needs_received = not self.moves.tracks_received
      view.copies[view] = view.copies[view] or decode(view.state.received)
      return view.copies[view]
    end })
end

local function holds(self, condition)
  for _, view in ipairs(self.views) do view.copies = {} end
  local ok, value = pcall(condition.test, self.channels, self.sim)
  local declined = self.group.declined or not ok and type(value) == "table" and value.declined
  if declined then Group.decline(declined) end
  if self.needs_received then error(Monitors.NEEDS_RECEIVED) end
  if condition.kind == "sometimes" then condition.is_reached = ok and value end
  return ok and (condition.kind == "sometimes" or (not value) == (condition.kind == "never"))
end

--- Answers NEAP_ASK_HOLDS.
---@param ... integer the id of each member's local state
---@return boolean
function Monitors:holds(...)
  for rank, view in ipairs(self.views) do view.state = self.moves.states[select(rank, ...)] end
  for _, condition in ipairs(self.conditions) do
    if not condition.is_reached and not holds(self, condition) then return false end
  end
  return true
end

-- ---- Starting ----

--- Creates the monitors of a scenario. The one from before the members' start has the id 1.
---@param spec table result of runner.prepare
---@param moves scenario.Moves
---@return scenario.Monitors
function Monitors.new(spec, moves)
  local group, workload = moves.group, spec.search.workload
  local self = setmetatable({ group = group, moves = moves, list = {}, ids = {}, names = {},
    draws = {}, conditions = {}, views = {}, channels = {},
    sim = group:declining("sim:", {}),
    draw = type(workload) == "function" and workload or nil }, Monitors)
  self.has_default_requests = not self.draw and workload ~= false
    and (spec.workload or group.class.definition.each_down) ~= nil
  for _, kind in ipairs { "always", "never", "sometimes" } do
    for _, condition in ipairs(runner.conditions(spec[kind])) do
      table.insert(self.conditions, { kind = kind, name = condition.name, test = condition.test })
    end
  end
  local check = spec.workload and checks.new(spec.workload, false)
  for rank, member in ipairs(group.members) do
    self.names[rank], self.views[rank] = member.name, {}
    self.channels[member.name] = new_channel(self, member, self.views[rank])
    if check then check:restart(member.name) end
  end
  self.numbers = check and { [getmetatable(check)] = 0 }
  moves.has_workload = check ~= nil
  monitor_id(self, { check = check, shared = {}, values = 0, stalled = {} })
  return self
end

return Monitors
