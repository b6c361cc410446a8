-- Keeps the results of stack files, so that a join does not evaluate an unchanged file again.
--
-- While a file runs, it reads everything outside itself through cache.observe: its own text, other
-- files, variables and layer classes. Its result is valid for as long as each of those reads gives
-- the same answer. The reads of a base count for the file that extends it too.

local cache = {}

local MAX_ENTRIES = 100 -- A guess. Only a program that generates stack files has more.

---@class CacheObservation
---@field read function
---@field arguments table with their number in `n`
---@field result any

---@class CacheEntry
---@field observations CacheObservation[]
---@field is_volatile? boolean the result depends on something that cannot be observed
---@field value? any

---@type CacheEntry|nil
local current -- That of the file which is running.

---@type table<string, CacheEntry>, integer
local entries, entry_count = {}, 0

--- Returns the first result of read(...), on which the running file, if any, now depends.
---@generic T
---@param read fun(...): T is called again before the file's result is reused
---@return T
function cache.observe(read, ...)
  local result = read(...)
  if current then
    table.insert(current.observations,
      { read = read, arguments = { n = select("#", ...), ... }, result = result })
  end
  return result
end

--- Declares that the running file, if any, must run again each time.
function cache.set_volatile()
  if current then current.is_volatile = true end
end

---@param entry CacheEntry
---@return boolean
local function is_valid(entry)
  for _, observation in ipairs(entry.observations) do
    local ok, result = pcall(observation.read, unpack(observation.arguments, 1,
      observation.arguments.n))
    if not ok or not rawequal(result, observation.result) then return false end
  end
  return true
end

---@param path string
---@param evaluate fun(): any, boolean
---@return CacheEntry
local function run(path, evaluate)
  local outer, entry = current, { observations = {} }
  current = entry
  local ok, value, has_problems = pcall(evaluate)
  current = outer
  if not ok then error(value, 0) end
  entry.value, entry.is_volatile = value, entry.is_volatile or has_problems
  if entry.is_volatile then return entry end
  if not entries[path] then entry_count = entry_count + 1 end
  if entry_count > MAX_ENTRIES then entries, entry_count = {}, 1 end
  entries[path] = entry
  return entry
end

--- Returns the result of a file. It is shared, so the caller must not modify it.
---@param path string
---@param evaluate fun(): any, boolean runs the file, and also tells whether it has problems
---@return any result
function cache.get(path, evaluate)
  local entry = entries[path]
  if not entry or not is_valid(entry) then entry = run(path, evaluate) end
  if not current then return entry.value end
  current.is_volatile = current.is_volatile or entry.is_volatile
  for _, observation in ipairs(entry.observations) do
    table.insert(current.observations, observation)
  end
  return entry.value
end

return cache
