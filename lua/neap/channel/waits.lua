-- Adds to and reads the waits of a channel's synchronous sends and calls (csrc/channel/waits.h).

local C = require "neap.base.cdef"
local PRIVATE = require "neap.runtime.private"
local errors = require "neap.base.errors"
local ffi = require "ffi"

local waits = {}

local CODES = {} -- By their names.
for index = 0, C.NEAP_WAITS_RESULTS - 1 do CODES[errors.code_name(-index)] = -index end

--- The waits of the synchronous sends, or of the calls of one service, since the channel opened.
---@class Waits
---@field histogram ffi.cdata* struct neap_histogram of all waits; borrowed until the channel closes
---@field results table<string, integer> by code; has "ok", and the other codes that have occurred
---@field count integer

--- Returns the number of a result for C. A code that Neap does not know counts as "error".
---@param code? string nil for a success
---@return integer
function waits.code_number(code)
  if not code then return 0 end
  return code ~= "ok" and CODES[code] or C.NEAP_RAISED --[[@as integer]]
end

--- Counts a wait that ends now.
---@param private table the channel's private state
---@param index integer of the record, such as C.NEAP_WAITS_SENDS
---@param started_at number
---@param code? string nil for a success
---@param member? string at which it has failed
function waits.add(private, index, started_at, code, member)
  if not private.pointer then return end
  C.neap_waits_add(private.pointer, index, started_at, waits.code_number(code), member)
end

---@return Waits
local function read_record(record)
  local results = {}
  for index = 0, C.NEAP_WAITS_RESULTS - 1 do
    local count = tonumber(record.results[index])
    if count > 0 or index == 0 then results[errors.code_name(-index)] = count end
  end
  if record.declined > 0 then results.declined = tonumber(record.declined) end
  local count = tonumber(record.histogram.count) --[[@as integer]]
  return { histogram = ffi.cast("struct neap_histogram *", record.histogram), results = results,
    count = count }
end

--- Returns the waits of an open channel. Calls without a service name are under "", and those of
--- the services beyond C.NEAP_WAITS_MAX_SERVICES under "neap.other".
---@param channel neap.Channel
---@return { sends: Waits, calls: table<string, Waits> }
function waits.read(channel)
  local records, calls = channel[PRIVATE].pointer.waits.records, {}
  for index = C.NEAP_WAITS_OTHER, C.NEAP_WAITS_RECORDS - 1 do
    local record = records[index]
    if record ~= nil then calls[ffi.string(record.service)] = read_record(record) end
  end
  return { sends = read_record(records[C.NEAP_WAITS_SENDS]), calls = calls }
end

return waits
