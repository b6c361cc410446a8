-- An application whose state counts how often it has applied each update. Its state callbacks
-- yield and fail as the plan says. A state is transferred as one word per application of an update,
-- and a final ".".

local keys = require "neap.base.keys"

---@class swarm.Replica
---@field run swarm.EdgesRun
---@field name string
---@field channel? neap.Channel
---@field applied table<integer, integer> The state: a count for each update's id.
---@field has_state boolean It is a founder, or its last transfer was complete.
---@field is_fetching boolean It is in get_state.
---@field automatic_problem? string Why its automatic fetch has failed, as for Replica:fetch.
---@field installs integer The number of transfers that have begun to replace its state.
---@field is_spoiled boolean One of its callbacks has failed in this transfer.
---@field group { planned_failures: integer, failures: integer } Shared by all replicas.
local Replica = {}
Replica.__index = Replica

--- The updates 1 to INITIAL_UPDATES are in the founders' state from the start.
Replica.INITIAL_UPDATES = 20

local REASON = "planned failure"

--- Adds the choices for the state callbacks to a plan.
---@param choices table
---@param rng table
function Replica.plan(choices, rng)
  choices.provider = rng:pick { "string", "chunks" }
  choices.receiver = rng:pick { "string", "chunks", "chunks" }
  choices.delay_before_read = rng:pick { 0, 0, 0.01, 1, 12 }
  choices.delay_after_read = rng:pick { 0, 0, 0.01, 1, 30 }
  choices.provider_chunk_delay = rng:pick { 0, 0.01, 0.5 }
  choices.receiver_delay = rng:pick { 0, 0.01, 0.5, 3 }
  choices.padding = rng:pick { 0, 0, 1000, 200000 } -- Per chunk; the largest exceeds the window.
  if rng:chance(0.25) then
    choices.failing = rng:pick(choices.receiver == "string" and { "state_request", "state" }
      or { "state_request", "begin", "chunk", "commit" })
  end
end

--- Creates a replica for each member.
---@param run swarm.EdgesRun
---@param founders integer how many of them start with the state
---@return swarm.Replica[]
function Replica.new_group(run, founders)
  local replicas, group = {}, { planned_failures = run.rng:between(1, 2), failures = 0 }
  for index, name in ipairs(run.names) do
    local applied = {}
    for id = 1, index <= founders and Replica.INITIAL_UPDATES or 0 do applied[id] = 1 end
    replicas[index] = setmetatable({ run = run, name = name, group = group, applied = applied,
      has_state = index <= founders, is_fetching = false, is_spoiled = false, installs = 0,
    }, Replica)
  end
  return replicas
end

--- Applies an update.
---@param id integer
function Replica:apply(id) self.applied[id] = (self.applied[id] or 0) + 1 end

local function should_fail(self, callback)
  local group = self.group
  if self.run.choices.failing ~= callback or group.planned_failures == 0 then return false end
  group.planned_failures, group.failures = group.planned_failures - 1, group.failures + 1
  self.run:log("%s of %s returns a failure", callback, self.name)
  self.run:count("failures of " .. callback)
  return true
end

-- ---- Provider -----------------------------------------------------------------------------------

local function encode(self)
  local chunks, padding = { "", "", "" }, (" "):rep(self.run.choices.padding)
  for _, id in ipairs(keys.sorted(self.applied)) do
    local index = id % #chunks + 1
    chunks[index] = chunks[index] .. (id .. ","):rep(self.applied[id])
  end
  return { padding .. chunks[1], padding .. chunks[2], padding .. chunks[3] .. "." }
end

local function provide(self, out)
  local run, choices = self.run, self.run.choices
  if not self.has_state then
    self.group.failures = self.group.failures + 1
    return nil, REASON
  end
  run:log("%s is asked for the state", self.name)
  run.sleep(choices.delay_before_read)
  local chunks = encode(self)
  run.sleep(choices.delay_after_read)
  if should_fail(self, "state_request") then
    if choices.provider == "chunks" then out:write(chunks[1]) end
    return nil, REASON
  end
  if choices.provider == "string" then return table.concat(chunks) end
  for _, chunk in ipairs(chunks) do
    if not out:write(chunk) then return end
    run.sleep(choices.provider_chunk_delay)
  end
end

-- ---- Requester ----------------------------------------------------------------------------------

local function begin(self)
  self.applied, self.has_state, self.is_spoiled, self.rest = {}, false, false, ""
  self.installs = self.installs + 1
end

-- Loads a chunk straight into the state, which is therefore partial until the last one.
local function load(self, text)
  local words = self.rest .. text:sub(text:find "[^ ]" or #text + 1)
  self.rest = words:gsub(" ", ""):gsub("(%d+),", function(id)
    self:apply(tonumber(id))
    return ""
  end)
end

-- Ends each callback of the requester.
local function conclude(self, callback)
  self.run.sleep(self.run.choices.receiver_delay)
  if should_fail(self, callback) then
    self.is_spoiled = true
    return nil, REASON
  end
  if callback == "commit" or callback == "state" then
    self.has_state = self.rest == "." and not self.is_spoiled
  end
end

local function new_receiver(self)
  if self.run.choices.receiver == "string" then
    return function(text)
      begin(self)
      load(self, text)
      return conclude(self, "state")
    end
  end
  return {
    begin = function()
      begin(self)
      return conclude(self, "begin")
    end,
    chunk = function(text)
      load(self, text)
      return conclude(self, "chunk")
    end,
    commit = function() return conclude(self, "commit") end,
    abort = function(reason) self.run:log("%s aborts: %s", self.name, reason) end,
  }
end

--- Joins the group, and yields until that is done.
---@param on_message fun(msg: neap.Message)
function Replica:join(on_message)
  local handled, failures = {}, self.group.failures
  self.channel = self.run:join(self.name, {
    message = function(msg)
      local key = not msg.to and msg.from_address .. " " .. tostring(msg.seqno)
      if handled[key] then self.run:fail("duplicate", "%s got %s twice", self.name, key) end
      if key then handled[key] = true end
      return on_message(msg)
    end,
    state_request = function(out) return provide(self, out) end,
    state = new_receiver(self),
    error = function(text)
      if text:find(REASON, 1, true) then return end
      if text:find("cannot fetch the state after joining", 1, true) then
        self.run:count "automatic fetch failed"
        self.automatic_problem = self.group.failures == failures and text or nil
        return
      end
      self.run:fail("handler raised", "at %s: %s", self.name, text)
    end,
  })
  -- The founders all start with the same state.
  if self.has_state then assert(self.channel:get_state { from = self.name }) end
end

--- Calls get_state, and checks that a success has installed a whole state.
---@param options? neap.StateOptions
---@return boolean ok
---@return string? problem why it has failed, unless a state callback has failed meanwhile
function Replica:fetch(options)
  local run, failures, installs = self.run, self.group.failures, self.installs
  run:log("%s calls get_state", self.name)
  self.is_fetching = true
  local ok, code, detail = self.channel:get_state(options)
  self.is_fetching = false
  run:log("get_state of %s returns %s", self.name, ok or ("%s: %s"):format(code, detail))
  run:count(ok and "get_state succeeded" or "get_state failed")
  if not ok then
    return false, self.group.failures == failures and ("%s: %s"):format(code, detail) or nil
  end
  if not self.has_state or self.installs == installs then
    run:fail("false success", "get_state of %s returned true without a whole state", self.name)
  end
  return true
end

return Replica
