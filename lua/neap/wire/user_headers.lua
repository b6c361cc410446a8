-- The header declarations of the user-defined layers that this process has loaded.
--
-- The packet decoder (dissect.lua) looks up every header that is not built in here, so all tools
-- that decode packets know a header as soon as its layer is loaded. If two layers use the same ids,
-- the one that was defined or put into a stack last applies.

local C = require "neap.base.cdef"
local keys = require "neap.base.keys"

local user_headers = {}

local declared = {} -- struct neap_header, which is never freed, by key_of()

local function key_of(protocol, class) return protocol * 65536 + class end

--- Declares the headers of a layer. Built-in headers are ignored.
---@param class LayerClass
function user_headers.declare(class)
  local header = class.class.headers
  while header ~= nil and header.name ~= nil do
    if header.protocol >= C.NEAP_USER_HEADERS or header.dynamic_fields ~= nil then
      declared[key_of(header.protocol, header.class)] = header
    end
    header = header + 1
  end
end

--- Finds a declaration by the ids that precede the header on the wire.
---@param protocol integer
---@param class integer
---@return ffi.cdata*? header struct neap_header
function user_headers.find(protocol, class) return declared[key_of(protocol, class)] end

--- Returns all declarations in the order of their ids.
---@return ffi.cdata*[] headers struct neap_header
function user_headers.list()
  local list = {}
  for index, key in ipairs(keys.sorted(declared)) do list[index] = declared[key] end
  return list
end

--- Adds the ids of a message's unknown headers, and of those nested in it, to the set `ids`.
---@param ids table<integer, true>
---@param message wire.Message
function user_headers.add_unknown(ids, message)
  for _, header in ipairs(message.headers) do
    if header.unknown then ids[header.protocol] = true end
  end
  for _, inner in ipairs(message.messages or {}) do user_headers.add_unknown(ids, inner) end
end

local MAX_IDS_SHOWN = 8

--- Returns a sentence that tells the user how to have unknown headers decoded.
---@param ids table<integer, true> filled by add_unknown()
---@param in_process? boolean the user is at a REPL or in a script, rather than reading a capture
---@return string? hint nil if the set is empty
function user_headers.hint(ids, in_process)
  local list = keys.sorted(ids)
  if #list == 0 then return nil end
  local shown = table.concat(list, ", ", 1, math.min(#list, MAX_IDS_SHOWN))
  return ("no matching declaration for header id %s%s; %s"):format(shown,
    #list > MAX_IDS_SHOWN and ", ..." or "",
    in_process and 'load the layer in this process, for example with dofile "NAME.lua"'
      or "load the layer with --layer FILE or --stack FILE")
end

return user_headers
