-- Expands the grid of scenario.compare into cells.
--
-- A grid is a list of axes, and a cell is one combination of their values. Each cell gets a copy
-- of the scenario's definition in which its settings have replaced the common ones.

local argument = require "neap.base.argument"
local errors = require "neap.base.errors"
local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"
local to_text = require "neap.base.to_text"

local grid = {}

local MAX_CELLS = 1000
local MAX_MEMBERS = 1000

-- ---- Axes ---------------------------------------------------------------------------------------

local function is_setting(name)
  return name == "stack" or name == "members"
    or type(name) == "string" and name:find "^[%w_]+%.[%w_]+$" ~= nil
end

local SETTINGS_HINT =
  [[expected "LAYER.PARAMETER", "net.SETTING", "workload.OPTION", "stack" or "members"]]

-- A preset is a value that names several settings: { "label", ["layer.parameter"] = value }.
local function read_preset(axis, given)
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
  if type(given) == "table" and type(given[1]) == "string" then return read_preset(axis, given) end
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
    local label = to_text(axis[i].value)
    if seen[label] then errors.raise("compare: axis '%s' has '%s' twice", name, label) end
    seen[label] = true
  end
  return axis
end

local function read_axes(given)
  if given and given[1] then argument.list("compare", "option 'grid'", given) end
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
      labels[index] = ("%s = %s"):format(axis.name, to_text(chosen.value))
      for name, value in keys.each(chosen.changes) do cell.changes[name] = value end -- any order
    end
    cell.label = table.concat(labels, ", ")
    cells[number] = cell
  end
  return cells, names
end

-- ---- Settings -----------------------------------------------------------------------------------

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
    local count = copy.members
    if not argument.is_integer(count, 1, MAX_MEMBERS + 1) then
      errors.raise("members must be an integer from 1 to %d, got %s", MAX_MEMBERS, count)
    end
    copy.members = {}
    for index = 1, tonumber(count) do copy.members[index] = "m" .. index end
  end
  return copy
end

return grid
