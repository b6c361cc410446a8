-- Keeps the user's code from depending on anything that a captured state (capture.lua) lacks.
--
-- All that the code can reach before the check starts, such as the variables of its module, is
-- *constant*: the members share it, and a change declines the scenario. So does a use of a clock, a
-- file or math.random. The functions get a new environment for that, until the check ends.

local Group = require "neap.scenario.group"
local Timers = require "neap.layer.timer"
local capture = require "neap.scenario.exhaustive.capture"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local layer_api = require "neap.layer.instance"
local order = require "neap.sim.order"

---@class scenario.Confinement
---@field numbers table<any, integer> the constants, for capture.take
---@field group scenario.Group
---@field snapshot scenario.Snapshot of the constants that could change
---@field names table<integer, string> by position in the snapshot, the variable that leads there
---@field stand_ins table<any, any> by library or function, what the user's code gets instead
---@field environments table<table, table> by the original one
---@field deferred function[] undo the changes, the last one first
---@field reads table<string, integer> by counter, its reads minus its writes in this step
---@field count integer of the constants
local Confinement = {}
Confinement.__index = Confinement

local LIBRARIES = keys.set { "bit", "coroutine", "math", "string", "table", "string.buffer",
  "table.new", "table.clear" }
local FORBIDDEN_GLOBALS = { "collectgarbage", "dofile", "gcinfo", "getfenv", "load", "loadfile",
  "loadstring", "module", "newproxy", "setfenv" }
local PURE_GLOBALS = { "assert", "error", "getmetatable", "ipairs", "next", "pairs", "pcall",
  "rawequal", "rawget", "rawlen", "rawset", "select", "setmetatable", "tonumber", "tostring",
  "type", "unpack", "xpcall" }
local IS_SCALAR = keys.set { "nil", "boolean", "number", "string" }
local PURE_IN_NEAP = keys.set { "assert", "duration" }

local function ignore() end

local function add_number(self, value)
  self.count = self.count + 1
  self.numbers[value] = self.numbers[value] or self.count
end

local function defer(self, undo) table.insert(self.deferred, undo) end

-- ---- Stand-ins ----

local function forbid(self, f, name)
  self.stand_ins[f] = function() self.group:decline_step("a call of " .. name) end
  add_number(self, self.stand_ins[f])
end

-- Replaces a library by a table that has only the fields for which `is_pure` is true.
local function restrict(self, library, name, is_pure)
  local pure = {}
  for key, value in keys.each(library) do -- any order: builds maps
    if is_pure(key) then
      pure[key] = value
      if type(value) == "function" then add_number(self, value) end
    elseif type(value) == "function" then
      forbid(self, value, name .. "." .. key)
    end
  end
  self.stand_ins[library] = self.group:declining(name .. ".", pure)
end

local function add_libraries(self)
  for _, name in ipairs(PURE_GLOBALS) do add_number(self, rawget(_G, name) or ignore) end
  for _, name in ipairs(FORBIDDEN_GLOBALS) do forbid(self, rawget(_G, name) or {}, name) end
  for _, name in ipairs { "debug", "ffi", "io", "jit", "os", "package" } do
    restrict(self, require(name), name, ignore)
  end
  restrict(self, math, "math", function(key) return not key:find "^random" end)
  restrict(self, package.loaded.neap or {}, "neap", function(key) return PURE_IN_NEAP[key] end)
  for name, module in keys.each(package.loaded) do -- any order: the numbers only have to differ
    if (LIBRARIES[name] or tostring(name):find "^neap%.") and not self.stand_ins[module] then
      add_number(self, module)
      for _, f in keys.each(type(module) == "table" and module or {}) do -- any order: as above
        local is_added = LIBRARIES[name] and type(f) == "function"
          and debug.getinfo(f, "S").source:find "^@"
        if type(f) == "function" and not is_added then add_number(self, f) end
      end
    end
  end
  self.stand_ins[print] = ignore
  self.stand_ins[keys.next] = order.next
  self.stand_ins[require] = function(name) return self:admit(require(name), name) end
  add_number(self, self.stand_ins[require])
end

local function confined_environment(self, original)
  if self.environments[original] then return self.environments[original] end
  local known = setmetatable({}, { __index = function(known, name)
    if name == "assert" then add_number(self, original.assert) end -- busted has its own.
    known[name] = self:admit(original[name], name)
    return rawget(known, name)
  end })
  local environment = setmetatable({}, { __index = known, __newindex = function(_, name)
    self.group:decline_step(("an assignment to the global '%s'"):format(tostring(name)))
  end })
  known._G = self.group:declining("_G.", {})
  self.environments[original], self.environments[environment] = environment, environment
  return environment
end

-- ---- Constants ----

local function freeze_function(self, f, variable)
  if debug.getinfo(f, "S").what == "C" then
    self.group:decline_step(("the function in C that '%s' leads to"):format(variable))
  end
  local original = getfenv(f)
  setfenv(f, confined_environment(self, original))
  defer(self, function() setfenv(f, original) end)
  for index = 1, debug.getinfo(f, "u").nups do
    local name, value = debug.getupvalue(f, index)
    if not self.numbers[debug.upvalueid(f, index)] then
      add_number(self, debug.upvalueid(f, index))
      local admitted = self:admit(value, name)
      if not rawequal(admitted, value) then
        debug.setupvalue(f, index, admitted)
        defer(self, function() debug.setupvalue(f, index, value) end)
      end
      self.names[self.snapshot.n + 1] = name
      capture.save_upvalue(self.snapshot, f, index, admitted)
    end
  end
end

local function freeze_table(self, t, name)
  for key, value in keys.each(t) do -- any order: all are visited
    self:admit(key, name)
    local admitted = self:admit(value, name)
    if not rawequal(admitted, value) and value == value then
      rawset(t, key, admitted)
      defer(self, function() rawset(t, key, value) end)
    end
  end
  self:admit(debug.getmetatable(t), name)
  self.names[self.snapshot.n + 1] = name
  capture.save_table(self.snapshot, t)
end

--- Makes all that a value reaches constant. Returns the value that the user's code may have.
---@param value any
---@param name string the variable that has it
---@return any
function Confinement:admit(value, name)
  local kind = type(value)
  if IS_SCALAR[kind] then return value end
  local stand_in = self.stand_ins[value]
  if stand_in then
    add_number(self, stand_in)
    return stand_in
  end
  if self.numbers[value] then return value end
  add_number(self, value)
  if kind == "table" then
    freeze_table(self, value, name)
  elseif kind == "function" then
    freeze_function(self, value, name)
  elseif not capture.is_immutable(value) then
    self.group:decline_step(("the variable '%s', which holds mutable %s"):format(name, kind))
  end
  return value
end

-- ---- Counters and deadlines ----

-- Stands for a number that the state lacks. `what` describes a use of it, for the refusal.
local Unknown = ffi.typeof "struct { bool is_counter; char what[200]; }"

local function decline_use(a, b)
  Group.decline(ffi.string((ffi.istype(Unknown, a) and a or b).what))
end

local unknown_methods = {}
for name in ("sub mul div mod pow unm lt le concat tostring"):gmatch "%a+" do
  unknown_methods["__" .. name] = decline_use
end

function unknown_methods.__add(a, b)
  local unknown = ffi.istype(Unknown, a) and a or b
  return unknown.is_counter and unknown or decline_use(a, b)
end

function unknown_methods.__eq(a, b)
  return type(a) ~= "nil" and type(b) ~= "nil" and decline_use(a, b)
end

ffi.metatype(Unknown, unknown_methods)

local function counter_use(name)
  return ("a use of the counter '%s'; if it matters, make it a gauge"):format(name)
end

-- A counter grows forever, so it must not be part of the state. The layer can only add to it, and
-- each read must be followed by a write, as in `self.sent = self.sent + 1`.
local function hide_counters(self)
  local group, reads = self.group, self.reads
  local metrics, unknowns, durable = {}, {}, group.class.definition.durable or {}
  for _, attr in ipairs(group.class.attr_defs) do
    if attr.kind == "counter" and durable[attr.name] == nil then
      reads[attr.name], unknowns[attr.name] = 0, Unknown(true, counter_use(attr.name))
    end
  end
  if not keys.next(reads) then return end
  for _, metric in ipairs(group.class.metrics) do
    if not reads[metric.name] then table.insert(metrics, metric) end
  end
  for _, member in ipairs(group.members) do
    member.instance.class = setmetatable({ metrics = metrics }, { __index = group.class })
    for name in keys.each(reads) do member.blank[name] = nil end -- any order: all are removed
  end
  setmetatable(group.methods, { __index = function(_, name)
    if not reads[name] then return nil end
    reads[name] = reads[name] + 1
    return unknowns[name]
  end })
  function group.metatable.__newindex(object, name, value)
    if not reads[name] then return rawset(object, name, value) end
    reads[name] = math.max(reads[name] - 1, 0)
  end
end

-- Any timer may fire at any step, so timer:due can only tell whether a timer is running.
local function hide_deadlines(self)
  local Timer = getmetatable(self.group.members[1].instance.timers:create("timer", ignore))
  local due = Timer.due
  function Timer.due(timer) return due(timer) and Unknown(false, "a use of timer:due's time") end
  defer(self, function() Timer.due = due end)
end

-- ---- The interface ----

--- Declines the scenario if a constant has changed, or if a counter has had an effect. Call it
--- after running the user's code.
function Confinement:verify()
  local position = capture.find_change(self.snapshot)
  if position then
    self.group:decline_step(("a change of '%s', which is not part of a member's state; keep it in "
      .. "self"):format(self.names[position]))
  end
  for name, count in keys.each(self.reads) do -- any order: any of them will do
    if count > 0 then self:decline_counter(name) end
  end
end

--- Declines the scenario because it depends on a counter.
---@param name string
function Confinement:decline_counter(name) self.group:decline_step(counter_use(name)) end

--- Undoes all changes to the user's code and to Neap.
function Confinement:close()
  for index = #self.deferred, 1, -1 do self.deferred[index]() end
  jit.flush() -- Compiled code treats an upvalue that is never assigned as a constant.
end

--- Creates a confinement, which the caller must close. It confines nothing until Confinement:start.
---@param group scenario.Group
---@return scenario.Confinement
function Confinement.new(group)
  return setmetatable({ group = group, numbers = { [layer_api.INSTANCE] = -1 }, count = 0,
    snapshot = { n = 0 }, names = {}, stand_ins = {}, environments = {}, deferred = {},
    reads = {} }, Confinement)
end

--- Confines the layer's code, and the functions of the scenario.
---@param functions table holds them at any depth
function Confinement:start(functions)
  local group = self.group
  add_libraries(self)
  add_number(self, group.metatable)
  add_number(self, layer_api.Layer)
  add_number(self, Timers)
  for _, f in keys.each(group.methods) do add_number(self, f) end -- any order: see add_libraries
  for name, value in keys.each(group.class.definition) do -- any order: as above
    if type(value) == "function" or name == "on" or name == "ops" then self:admit(value, name) end
  end
  self:admit(functions, "a condition")
  for _, library in ipairs { math, string, table } do -- The user may have added functions.
    for name, f in keys.each(library) do self:admit(f, name) end -- any order: as above
  end
  for _, member in ipairs(group.members) do
    for _, value in keys.each(member.blank) do -- any order: as above
      if type(value) == "cdata" then add_number(self, value) end
    end
  end
  hide_counters(self)
  hide_deadlines(self)
  jit.flush()
end

return Confinement
