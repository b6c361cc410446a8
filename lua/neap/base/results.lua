-- The results of a program's function that Neap returns to a caller: those of a service, of `apply`
-- and of the function given to replica:read.
--
-- They arrive as they are, but `nil, code, detail` is a failure, and must not pass for one of
-- Neap's: a caller that gets "timeout" may repeat a command that has in fact been applied.

local C = require "neap.base.cdef"
local errors = require "neap.base.errors"

local results = {}

--- The most results that a function may return. Lua's `unpack` fails at about 8000.
results.MAX = 4096

--- Returns its arguments as a list, with their number as the field `n`.
---@param ... any
---@return { n: integer, [integer]: any }
function results.pack(...) return { n = select("#", ...), ... } end

--- Returns the problem with this many results, if there is one.
---@param count integer
---@return string? problem
function results.check_count(count)
  if count <= results.MAX then return nil end
  return ("%d results exceed the limit of %d"):format(count, results.MAX)
end

--- Returns the text for the failure `nil, code, detail`, and whether Neap reserves that code. The
--- caller then gets the code "error", with the text as its detail.
---@param code any
---@param detail any
---@return string text
---@return boolean is_reserved
function results.describe_failure(code, detail)
  local text = errors.describe(code) .. (detail ~= nil and ": " .. errors.describe(detail) or "")
  for own = C.NEAP_TOO_FEW, -1 do
    if rawequal(code, errors.code_name(own)) then return text, true end
  end
  return text, false
end

return results
