-- A state machine whose state is a random graph of tables, and a comparison of such graphs that
-- shares no code with the encoding of snapshots.
--
-- A command is a seed. It walks along random edges and changes the table where it ends, so a table
-- with several references is changed through each of them.

local Rng = require "long.swarm.rng"

local shapes = {}

local EDGES = { 1, 2, "next", 0.5, true }
local KEYS = { 3, 4, 7, 0, -1, -2.25, 2 ^ 53, math.huge, false, "", "1", "\0\255", "end" }
local SCALARS = {
  { "negative zero", -1 / math.huge }, { "NaN", 0 / 0 }, { "boolean", true, false },
  { "number", 0, 127, 128, -1, 0.1, 2 ^ 50 - 1, 2 ^ 50, 2 ^ 53 + 2, 5e-324, math.huge, -math.huge },
  { "64-bit integer", 0LL, 0ULL, -1ULL, 9007199254740993LL, -9223372036854775807LL - 1 },
  { "binary string", "", "\0", "\255\254\n;:", ("\0\128"):rep(70) },
}
local DEPTH = 210 -- Beyond the nesting that LuaJIT's parser and string.buffer accept.

local function walk(rng, node)
  for _ = 1, rng:between(0, 6) do node = node[rng:pick(EDGES)] or node end
  return node
end

--- Changes the graph below `root`, in a way that depends only on that graph and on `seed`.
function shapes.apply(root, seed)
  local rng = Rng.new(seed)
  for _ = 1, 3 do
    local node, draw = walk(rng, root), rng:real()
    if draw < 0.45 then
      local values = rng:pick(SCALARS)
      node[rng:pick(KEYS)] = values[rng:between(2, #values)]
    elseif draw < 0.55 then
      node[rng:pick(KEYS)] = nil
    elseif draw < 0.8 then
      local edge = rng:pick(EDGES)
      node[edge] = { [rng:pick(EDGES)] = node[edge] }
    elseif draw < 0.997 then
      node[rng:pick(EDGES)] = walk(rng, root)
    else
      for _ = 1, DEPTH do node.next = { next = node.next } end
    end
  end
end

local function scalar_text(value)
  if type(value) == "number" then return ("%a"):format(value) end
  return type(value) == "string" and ("%q"):format(value) or tostring(value)
end

local KIND_OF = {}
for _, values in ipairs(SCALARS) do
  for index = 2, #values do KIND_OF[scalar_text(values[index])] = values[1] end
end

--- Describes a graph.
---@return string text equal for two graphs only if they have the same values and the same sharing
---@return table features the set of the kinds of shape in it
function shapes.describe(root)
  local words, features, ids, is_open = {}, {}, {}, {}
  local function visit(node, depth)
    table.insert(words, "{")
    ids[node], is_open[node] = #words, true
    if depth >= DEPTH then features["deep nesting"] = true end
    if node[3] == nil and node[4] ~= nil then features.hole = true end
    if node[0.5] and node.next then features["mixed keys"] = true end
    local names, values = {}, {}
    for key, value in pairs(node) do
      table.insert(names, scalar_text(key))
      values[names[#names]] = value
    end
    table.sort(names)
    for _, name in ipairs(names) do
      local value = values[name]
      table.insert(words, name)
      if type(value) ~= "table" then
        table.insert(words, scalar_text(value))
        features[KIND_OF[words[#words]] or "unknown value"] = true
      elseif ids[value] then
        table.insert(words, "@" .. ids[value])
        features[is_open[value] and "cycle" or "shared table"] = true
      else
        visit(value, depth + 1)
      end
    end
    is_open[node] = false
    table.insert(words, "}")
  end
  visit(root, 0)
  return table.concat(words, " "), features
end

return shapes
