-- Expands the grid of scenario.compare or stack:tune into cells.
--
-- A grid is a list of axes, and a cell is one combination of their values.

local argument = require "neap.base.argument"
local errors = require "neap.base.errors"
local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"
local to_text = require "neap.base.to_text"

local grid = {}

local function is_setting(name)
  return name == "stack" or name == "members"
    or type(name) == "string" and name:find "^[%w_]+%.[%w_]+$" ~= nil
end

local function raise(caller, format, ...) errors.raise("%s: " .. format, caller.name, ...) end

-- A preset is a value that names several settings: { "label", ["layer.parameter"] = value }.
local function read_preset(caller, axis, given)
  local changes = keys.copy(given)
  changes[1] = nil
  for _, name in ipairs(keys.sorted(changes)) do
    if not is_setting(name) then
      raise(caller, "'%s' of axis '%s' has the unknown setting '%s'; %s", given[1], axis,
        tostring(name), caller.hint)
    end
  end
  return { value = given[1], changes = changes }
end

-- Returns one value of an axis as { value, changes }, where `changes` are settings by name.
local function read_value(caller, axis, given)
  if type(given) == "table" and type(given[1]) == "string" then
    return read_preset(caller, axis, given)
  end
  if not is_setting(axis) then
    raise(caller, "unknown axis '%s'; %s, or values such as { \"label\", %s }", axis,
      caller.hint, '["stable.interval"] = "1s"')
  end
  local value = quantity.is(given) and tostring(given) or given
  if axis == "stack" and type(given) == "table" then value = given.name or given end
  if type(value) ~= "string" and type(value) ~= "number" and type(value) ~= "boolean" then
    raise(caller, "a %s on axis '%s' needs a label, as in { \"label\", [%q] = value }",
      type(given), axis, axis)
  end
  return { value = value, changes = { [axis] = given } }
end

local function read_axis(caller, given, index)
  local name, list = unpack(type(given) == "table" and given or {}, 1, 2)
  if type(name) ~= "string" or type(list) ~= "table" or #keys.sorted(given) ~= 2
    or #list == 0 or #keys.sorted(list) ~= #list then
    raise(caller, "axis %d must be a name and a non-empty list of values, such as "
      .. "{ \"stable.interval\", { \"20s\", \"1s\" } }", index)
  end
  local axis, seen = { name = name }, {}
  for i, value in ipairs(list) do
    axis[i] = read_value(caller, name, value)
    local label = to_text(axis[i].value)
    if seen[label] then raise(caller, "axis '%s' has '%s' twice", name, label) end
    seen[label] = true
  end
  return axis
end

local function read_axes(caller, given)
  if given and given[1] then argument.list(caller.name, "option 'grid'", given) end
  if given == nil or #given == 0 or #keys.sorted(given) ~= #given then
    raise(caller, "option 'grid' must be a non-empty list of axes, such as "
      .. "{ { \"net.loss\", { 0, 0.1 } } }")
  end
  local axes, count, owners = {}, 1, {}
  local function claim(name, index)
    if (owners[name] or index) ~= index then
      raise(caller, "axes %d and %d both set '%s'", owners[name], index, name)
    end
    owners[name] = index
  end
  for index, entry in ipairs(given) do
    local axis = read_axis(caller, entry, index)
    claim(axis.name, index)
    for _, value in ipairs(axis) do
      for _, name in ipairs(keys.sorted(value.changes)) do claim(name, index) end
    end
    axes[index], count = axis, count * #axis
  end
  if count > caller.max_cells then
    raise(caller, "the grid has %.0f cells; the limit is %d", count, caller.max_cells)
  end
  return axes, count
end

--- Lists the cells of a grid, with the last axis varying fastest. Raises an error if it is invalid.
---@param caller { name: string, max_cells: integer, hint: string } `hint` says what a setting is
---@param given table|nil the axes
---@return table[] cells each has a `label`, its `settings` by axis name, and the `changes` to apply
---@return string[] axes the names of the axes
function grid.cells(caller, given)
  local axes, count = read_axes(caller, given)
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

return grid
