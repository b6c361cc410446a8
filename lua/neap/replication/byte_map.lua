-- An ordered map of strings that lives outside the Lua heap (csrc/core/byte_map.h), so that the
-- garbage collector neither visits its contents nor lets as much garbage accumulate.
--
-- LuaJIT interns all strings, and some builds hash only the ends and a few samples of a long one.
-- Creating a string then takes time in proportion to the number of similar ones, dead or alive. The
-- users of this module therefore end each long string with a tag that tells it from the others.

local C = require "neap.base.cdef"
local bit = require "bit"
local ffi = require "ffi"

-- The last finalizers cannot look up symbols.
local remove_first, thaw = C.neap_byte_map_remove_first, C.neap_byte_map_thaw

local ByteMap = { TAG_BYTES = C.NEAP_MAP_TAG_BYTES }
ByteMap.__index = ByteMap

--- Returns a tag with the low bits of an integer.
function ByteMap.tag(number) return bit.tohex(number % 2 ^ 31, ByteMap.TAG_BYTES) end

local LONG_STRING = 128 -- Shorter strings are hashed in full.
local STRINGS_PER_STEP = 256 -- A step then takes about a millisecond.
local string_count = 0

--- If a temporary string is long, advances the collector as 1 kB would, even between its cycles.
--- Few dead ones then remain. That matters most for the application's strings, which have no tags.
---@param text string|integer|false|nil the string or its length
function ByteMap.advance_collector(text)
  if not text or (type(text) == "number" and text or #text) < LONG_STRING then return end
  string_count = (string_count + 1) % STRINGS_PER_STEP
  if string_count == 0 and collectgarbage "isrunning" then
    collectgarbage("step", STRINGS_PER_STEP)
  end
end

local function clear(map, pause)
  thaw(map)
  while remove_first(map) do
    if pause then pause() end
  end
end

--- Creates an empty map.
---@param suffix_len? integer the number of bytes at the end of each key that comparisons ignore
function ByteMap.new(suffix_len)
  local map = ffi.gc(ffi.new "struct neap_byte_map", clear)
  map.suffix_len = suffix_len or 0
  return setmetatable({ map = map }, ByteMap)
end

--- Removes the frozen copy and all entries, and calls the optional function `pause` after each.
function ByteMap:clear(pause) clear(self.map, pause) end

--- Returns the number of entries, and the size of their keys and values.
function ByteMap:size() return tonumber(self.map.count), tonumber(self.map.bytes) end

local function value_of(entry) return ffi.string(entry.bytes + entry.key_len, entry.value_len) end

--- Returns the value of a key, or false.
function ByteMap:get(key)
  local entry = C.neap_byte_map_get(self.map, key, #key)
  return entry ~= nil and value_of(entry)
end

--- Sets a key, or removes it if `value` is nil or false.
function ByteMap:set(key, value)
  C.neap_byte_map_set(self.map, key, #key, value or nil, value and #value or 0)
end

--- Iterates over the keys that start with `prefix`, and their values. The map may change meanwhile.
---@param read? fun(entry: ffi.cdata*): any makes the value from a struct neap_byte_entry
function ByteMap:each(prefix, read)
  local map, entry, changes = self.map, nil, nil
  local key = prefix .. (" "):rep(map.suffix_len)
  return function()
    if changes ~= tonumber(map.changes) then
      entry = changes and C.neap_byte_map_get(map, key, #key)
    end
    local found = entry ~= nil and entry.forward[0] or C.neap_byte_map_seek(map, key, #key, false)
    if found == nil then return nil end
    entry = found
    key, changes = ffi.string(entry.bytes, entry.key_len), tonumber(map.changes)
    if key:sub(1, #prefix) == prefix then return key, (read or value_of)(entry) end
  end
end

--- Makes a frozen copy, which takes memory only for the entries that change before they are read.
--- The map must have no other; see ByteMap:thaw.
---@return fun(): string?, string? iterator over the keys and values that the map has now
function ByteMap:freeze()
  C.neap_byte_map_freeze(self.map)
  return function()
    local entry = C.neap_byte_map_read_frozen(self.map)
    if entry ~= nil then return ffi.string(entry.bytes, entry.key_len), value_of(entry) end
  end
end

--- Frees the frozen copy, if there is one, and so ends its iterator.
function ByteMap:thaw() thaw(self.map) end

return ByteMap
