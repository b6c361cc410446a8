-- rows: a table as one line of names and values, as operations in C read it (debug/match.h).
--
--     { layer = "nakack", seqno = 5, body = "x y" }   ->   body="x y" layer="nakack" seqno=5

local keys = require "neap.base.keys"
local mistake = require "neap.base.errors"
local quantity = require "neap.base.quantity"

local format = {}

local function escaped(char)
  if char == '"' or char == "\\" then return "\\" .. char end
  return ("\\x%02x"):format(char:byte())
end

local function value_text(name, value)
  if type(value) == "boolean" then return tostring(value) end
  if type(value) == "number" then return ("%.17g"):format(value) end
  if quantity.is(value) then value = tostring(value) end
  if type(value) ~= "string" then mistake.raise("%s: a %s is no value", name, type(value)) end
  return '"' .. value:gsub('[%z\1-\31"\\]', escaped) .. '"'
end

function format.arguments(given)
  local parts = {}
  for index, name in ipairs(keys.sorted(given)) do
    if type(name) ~= "string" or not name:match "^[%w_]+$" then
      mistake.raise("'%s' is no name of a row", tostring(name))
    end
    parts[index] = name .. "=" .. value_text(name, given[name])
  end
  return table.concat(parts, " ")
end

-- few: names in a line that stays short however many there are: "ann bob cho and 197 more".

local ALL, SOME = 10, 3 -- so many are all named; of more, so many

function format.names(names)
  if #names <= ALL then return table.concat(names, " ") end
  return ("%s and %d more"):format(table.concat(names, " ", 1, SOME), #names - SOME)
end

return format
