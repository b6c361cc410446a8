-- keys: the keys of a table that somebody wrote down, in the order of the alphabet.  The one place
-- that walks a table as it comes: the order of `pairs` differs from run to run, so nothing may see
-- it.

local keys = {}

function keys.sorted(t)
  local list = {}
  for key in pairs(t) do list[#list + 1] = key end -- any order: sorted right after
  table.sort(list, function(a, b)
    local kind = type(a)
    if kind ~= type(b) then return kind < type(b) end -- "boolean" < "number" < "string"
    if kind == "string" or kind == "number" then return a < b end
    return tostring(a) < tostring(b)
  end)
  return list
end

-- The first key, in that order, that is not in `known`; nil when all are.
function keys.unknown(t, known)
  local found
  for key in pairs(t) do -- any order: the first by name is found
    if not known[key] and (found == nil or tostring(key) < tostring(found)) then found = key end
  end
  return found
end

function keys.set(list)
  local set = {}
  for _, key in ipairs(list) do set[key] = true end
  return set
end

local RESERVED = keys.set { "and", "break", "do", "else", "elseif", "end", "false", "for",
  "function", "goto", "if", "in", "local", "nil", "not", "or", "repeat", "return", "then", "true",
  "until", "while" }

-- Can it be written without brackets?
function keys.is_name(key)
  return type(key) == "string" and key:find "^[%a_][%w_]*$" ~= nil and not RESERVED[key]
end

return keys
