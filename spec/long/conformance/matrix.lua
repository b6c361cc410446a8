-- The conformance matrix. It has a row for each pair of a shipped stack and a kind of change:
--
--     lua_cloning, c_filtering, ...   that layer of layers.lua at each position
--     moves                           each built-in layer at each other position
--     omissions                       the stack without each of its layers, and unchanged
--
-- Validation must reject a cell, or the conformance scenario must pass on it.

local conformance = require "neap.scenario.conformance"
local key_file = require "support.key_file"
local keys = require "neap.base.keys"
local layers = require "long.conformance.layers"
local runner = require "neap.scenario.runner"
local stacks = require "neap.stack"

local matrix = { STACKS = conformance.shipped_stacks(), CHANGES = {} }

for _, language in ipairs { "lua", "c" } do
  for _, behaviour in ipairs(layers.BEHAVIOURS) do
    table.insert(matrix.CHANGES, language .. "_" .. behaviour)
  end
end
for _, change in ipairs { "lua_selective", "lua_splitting", "moves", "omissions" } do
  table.insert(matrix.CHANGES, change)
end

local function new_cell(title, list)
  local problems, description = stacks.problems(function(s)
    return s.stack "cell" { "A cell of the conformance matrix.", unpack(list) }
  end)
  return { title = title, description = description, rejected = problems[1] }
end

local function moves(stack)
  local original, cells = stacks.describe(stack).layers, {}
  for from, layer in ipairs(original) do
    for to = 1, #original do
      if to ~= from and to ~= from - 1 then -- The latter is also a move of the layer above.
        local list = keys.copy(original)
        table.insert(list, to, table.remove(list, from))
        table.insert(cells, new_cell(("%s %s %s in %s"):format(layer.name,
          to < from and "above" or "below", original[to].name, stack), list))
      end
    end
  end
  return cells
end

local function omissions(stack)
  local original = stacks.describe(stack).layers
  local cells = { new_cell(stack, original) }
  for index, layer in ipairs(original) do
    local list = keys.copy(original)
    table.remove(list, index)
    table.insert(cells, new_cell(("%s without %s"):format(stack, layer.name), list))
  end
  return cells
end

--- Returns the cells of a row, as conformance.insertions does.
function matrix.row(stack, change)
  if change == "moves" then return moves(stack) end
  if change == "omissions" then return omissions(stack) end
  local cells = conformance.insertions(layers.get(change), stack)
  for _, cell in ipairs(cells) do
    cell.may_drop = change:find "filtering" and layers.is_filtered or nil
  end
  return cells
end

--- Returns the scenario of a cell that is not rejected, and the counts that its runs update.
function matrix.scenario(cell, seed)
  local spec, counts = conformance.scenario(cell.title, cell.description,
    { seeds = { seed }, may_drop = cell.may_drop })
  for _, layer in ipairs(cell.description.layers) do
    -- With several keys, the scenario switches to another.
    if layer.name == "encrypt" then spec.with.encrypt = { key_file = key_file.write(1, 2) } end
  end
  return spec, counts
end

--- Runs a cell that is not rejected.
---@return string|nil failure
---@return table counts
function matrix.run(cell, seed)
  local spec, counts = matrix.scenario(cell, seed)
  spec = runner.prepare(spec)
  local failure, run = runner.run_case(spec, runner.new_case(spec, seed), {})
  run.sim:close()
  return failure and (failure.detail or failure.summary):match "^[^\n]*", counts
end

return matrix
