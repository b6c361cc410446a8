-- Expands the grid of scenario.compare into cells, and a declared workload into a schedule.
--
-- A grid is a list of axes, and a cell is one combination of their values. Each cell gets a copy
-- of the scenario's definition in which its settings have replaced the common ones.

local Options = require "neap.base.options"
local errors = require "neap.base.errors"
local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"

local grid = {}

local MAX_CELLS = 1000
local MAX_MEMBERS = 1000
-- A run keeps a coroutine and a body per message, and a latency per delivery.
local MAX_MESSAGES, MAX_WORKLOAD_BYTES, MAX_DELIVERIES = 200000, 256e6, 5e6

-- ---- Axes ---------------------------------------------------------------------------------------

local function is_setting(name)
  return name == "stack" or name == "members"
    or type(name) == "string" and name:find "^[%w_]+%.[%w_]+$" ~= nil
end

local SETTINGS_HINT =
  [[expected "LAYER.PARAMETER", "net.SETTING", "workload.OPTION", "stack" or "members"]]

-- A variant is a value that names several settings: { "label", ["layer.parameter"] = value }.
local function read_variant(axis, given)
  local changes = keys.copy(given)
  changes[1] = nil
  for _, name in ipairs(keys.sorted(changes)) do
    if not is_setting(name) then
      errors.raise("compare: '%s' of axis '%s' has the unknown setting '%s'; %s", given[1], axis,
        tostring(name), SETTINGS_HINT)
    end
  end
  return { value = given[1], changes = changes }
end

-- Returns one value of an axis as { value, changes }, where `changes` are settings by name.
local function read_value(axis, given)
  if type(given) == "table" and type(given[1]) == "string" then return read_variant(axis, given) end
  if not is_setting(axis) then
    errors.raise("compare: unknown axis '%s'; %s, or values such as { \"label\", stack = \"tcp\" }",
      axis, SETTINGS_HINT)
  end
  local value = quantity.is(given) and tostring(given) or given
  if axis == "stack" and type(given) == "table" then value = given.name or given end
  if type(value) ~= "string" and type(value) ~= "number" and type(value) ~= "boolean" then
    errors.raise("compare: a %s on axis '%s' needs a label, as in { \"label\", [%q] = value }",
      type(given), axis, axis)
  end
  return { value = value, changes = { [axis] = given } }
end

local function read_axis(given, index)
  local name, list = unpack(type(given) == "table" and given or {}, 1, 2)
  if type(name) ~= "string" or type(list) ~= "table" or #keys.sorted(given) ~= 2
    or #list == 0 or #keys.sorted(list) ~= #list then
    errors.raise("compare: axis %d must be a name and a non-empty list of values, such as "
      .. "{ \"net.loss\", { 0, 0.1 } }", index)
  end
  local axis, seen = { name = name }, {}
  for i, value in ipairs(list) do
    axis[i] = read_value(name, value)
    local label = tostring(axis[i].value)
    if seen[label] then errors.raise("compare: axis '%s' has '%s' twice", name, label) end
    seen[label] = true
  end
  return axis
end

local function read_axes(given)
  if given == nil or #given == 0 or #keys.sorted(given) ~= #given then
    errors.raise("compare: option 'grid' must be a non-empty list of axes, such as "
      .. "{ { \"net.loss\", { 0, 0.1 } } }")
  end
  local axes, count, owners = {}, 1, {}
  local function claim(name, index)
    if (owners[name] or index) ~= index then
      errors.raise("compare: axes %d and %d both set '%s'", owners[name], index, name)
    end
    owners[name] = index
  end
  for index, entry in ipairs(given) do
    local axis = read_axis(entry, index)
    claim(axis.name, index)
    for _, value in ipairs(axis) do
      for _, name in ipairs(keys.sorted(value.changes)) do claim(name, index) end
    end
    axes[index], count = axis, count * #axis
  end
  if count > MAX_CELLS then
    errors.raise("compare: the grid has %.0f cells; the limit is %d", count, MAX_CELLS)
  end
  return axes, count
end

--- Lists the cells of a grid, with the last axis varying fastest. Raises an error if it is invalid.
---@param given table|nil the option `grid`
---@return table[] cells each has a `label`, its `settings` by axis name, and the `changes` to apply
---@return string[] axes the names of the axes
function grid.cells(given)
  local axes, count = read_axes(given)
  local cells, names = {}, {}
  for number = 1, count do
    local cell, labels, stride = { settings = {}, changes = {} }, {}, count
    for index, axis in ipairs(axes) do
      stride = stride / #axis
      local chosen = axis[math.floor((number - 1) / stride) % #axis + 1]
      names[index], cell.settings[axis.name] = axis.name, chosen.value
      labels[index] = ("%s = %s"):format(axis.name, tostring(chosen.value))
      for name, value in keys.each(chosen.changes) do cell.changes[name] = value end -- any order
    end
    cell.label = table.concat(labels, ", ")
    cells[number] = cell
  end
  return cells, names
end

-- ---- Settings -----------------------------------------------------------------------------------

local function check_count(name, value, max)
  if type(value) ~= "number" or not (value >= 1 and value <= max) or value % 1 ~= 0 then
    errors.raise("%s must be an integer from 1 to %d, got %s", name, max, tostring(value))
  end
  return value
end

local function with_field(t, key, value)
  local copy = keys.copy(t or {})
  copy[key] = value
  return copy
end

--- Returns a copy of the options with a cell's changes applied, and with `members` as a list.
---@param options table as for scenario.compare
---@param changes table values by setting, such as { ["net.loss"] = 0.1 }
---@return table options
function grid.apply(options, changes)
  local copy = keys.copy(options)
  for _, setting in ipairs(keys.sorted(changes)) do
    local value, prefix, name = changes[setting], setting:match "^(.*)%.(.*)$"
    if not prefix then
      copy[setting] = value
    elseif prefix == "net" or prefix == "workload" then
      copy[prefix] = with_field(copy[prefix], name, value)
    else
      copy.with = with_field(copy.with, prefix, with_field((copy.with or {})[prefix], name, value))
    end
  end
  if copy.members ~= nil and type(copy.members) ~= "table" then
    local count = check_count("members", copy.members, MAX_MEMBERS)
    copy.members = {}
    for index = 1, count do copy.members[index] = "m" .. index end
  end
  return copy
end

-- ---- Workloads ----------------------------------------------------------------------------------

--- Messages that are sent at a constant rate. The senders take turns at equal intervals, and do not
--- slow down if the stack blocks.
---@class neap.Workload
---@field senders? integer how many members send, counted from the first (default: all)
---@field rate? number messages per second from each sender (default 100)
---@field size? string|neap.Size size of a message body, at least "8B" (default "1KB")
---@field duration? string|neap.Duration how long to send (default "2s")
---@field unicast? boolean send to the next member instead of multicasting

local WORKLOAD_OPTIONS = { senders = "number", rate = "number", size = "any", duration = "any",
  unicast = "boolean" }
local ID_BYTES = 8 -- A body starts with the number of the message, which makes it unique.

--- Validates a workload. Raises an error if it is invalid or too large.
---@param given neap.Workload
---@param members string[]
---@return function add_steps appends the workload's steps to a schedule
function grid.workload(given, members)
  Options.check("workload", given, WORKLOAD_OPTIONS)
  local senders = check_count("workload.senders", given.senders or #members, #members)
  local rate, size = given.rate or 100, tonumber(quantity.bytes(given.size or "1KB"))
  local duration = quantity.ns(given.duration or "2s")
  if size < ID_BYTES then
    errors.raise("workload.size must be at least %dB, got %s", ID_BYTES, tostring(given.size))
  end
  local count = senders * math.floor(duration * rate / 1e9 + 0.5)
  local max = math.min(MAX_MESSAGES, math.floor(MAX_WORKLOAD_BYTES / size),
    math.floor(MAX_DELIVERIES / #members))
  if not (count >= 1 and count <= max) then
    errors.raise("workload: senders * rate * duration must be from 1 to %d messages for this size "
      .. "and group, got %s", max, tostring(count))
  end
  return function(steps)
    local padding = ("."):rep(size - ID_BYTES)
    for n = 0, count - 1 do
      local sender = n % senders + 1
      table.insert(steps, { "send", members[sender], ("%08d"):format(n) .. padding,
        given.unicast and { to = members[sender % #members + 1] } or nil,
        at = math.floor(n * 1e9 / (rate * senders)) })
    end
    table.insert(steps, { function() end, at = duration }) -- The schedule ends with its last step.
  end
end

return grid
