-- The tables that member.lua sends. Each has the number of its message in the field `id`.
-- values.c builds the same.

local bit = require "bit"

local NAMES = {}

local kinds = {}

function kinds.order(id)
  return { item = "bolt", count = 12, price = 3.25, id = id, tags = { "a", "b" } }
end

-- Six shapes in an irregular order, with lists of varying length.
function kinds.mixed(id)
  local shape, user = bit.rshift(bit.tobit(id * 40503), 7) % 6, NAMES[id % 4096]
  if shape == 0 then return { id = id, op = "put", key = user, value = id * 0.37 } end
  if shape == 1 then return { id = id, op = "remove", key = user } end
  if shape == 2 then return { id = id, op = "move", user = user, at = { x = id % 97, y = 1.5 } } end
  if shape == 3 then return { id = id, op = "say", user = user, text = "hello " .. id } end
  if shape == 4 then return { id = id, op = "ping", urgent = id % 3 == 0 } end
  local items = {}
  for i = 1, 1 + id % 7 do items[i] = id + i end
  return { id = id, op = "cart", user = user, items = items }
end

-- The keys are data.
function kinds.dictionary(id)
  return { id = id, [NAMES[id % 1000]] = 1, [NAMES[id % 1009 + 1000]] = "on",
    [NAMES[id % 1013 + 2010]] = id }
end

local values = {}

--- Returns a function that builds the table for a message number.
---@param kind "order"|"mixed"|"dictionary"
---@param length? integer makes each message a list of this many such tables
---@return fun(id: integer): table
function values.maker(kind, length)
  local new = kinds[kind]
  for i = 0, kind == "order" and -1 or 4095 do NAMES[i] = "user" .. i end
  if not length then return new end
  return function(id)
    local list = {}
    for i = 1, length do list[i] = new(id * length + i) end
    return { id = id, list = list }
  end
end

return values
