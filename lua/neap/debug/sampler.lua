-- Finds the application's busiest functions with LuaJIT's sampling profiler.
--
-- The profiler's timer counts the CPU time of the process, and raises SIGPROF. A sample counts for
-- the innermost function of the application on the stack, together with the outermost one, which is
-- the handler. Neap's functions and C functions thus count for the function that has called them.

local World = require "neap.runtime.world"
local core = require "neap.core"
local errors = require "neap.base.errors"
local format = require "neap.base.format"
local keys = require "neap.base.keys"
local loop = require "neap.runtime.loop"
local profile = require "jit.profile"
local shape = require "neap.base.shape"
local text = require "neap.debug.why.text"

local sampler = {}

-- Only in line mode ("l") does every compiled loop check for the signal. In other modes, its
-- samples would count for the code that runs next. The interval ("i") is in milliseconds.
local MODE = "li4"
local MAX_LEVELS = 100 -- Frames that are examined per sample.
local MAX_ROWS, MAX_NAME_BYTES = 12, 100

local function place_of(frame) return ("%s:%d"):format(frame.short_src, frame.linedefined) end

-- Returns the row of `rows` for the stack of `thread`, or nil if only Neap's code is running.
local function find_row(rows, thread)
  local inner, outer, caller
  for level = 0, MAX_LEVELS do
    local frame = debug.getinfo(thread, level, "Snf")
    if not frame or frame.func == World.drive or frame.func == loop.run then break end
    if frame.linedefined >= 0 and not errors.is_internal(frame.source) then
      inner, outer, caller = inner or frame, frame, inner and place_of(frame)
    end
  end
  if not inner then return nil end
  local key = place_of(inner) .. " " .. place_of(outer)
  -- The name of the outermost function is that of a variable of Neap.
  local name = caller and inner.name and " " .. inner.name:sub(1, MAX_NAME_BYTES) or ""
  rows[key] = rows[key] or { key = key, samples = 0, place = place_of(inner) .. name,
    caller = caller }
  return rows[key]
end

local function is_busier(a, b)
  if a.samples ~= b.samples then return a.samples > b.samples end
  return a.key < b.key
end

-- A later profile.start silently replaces the callback, which LuaJIT keeps in the registry.
local function is_installed(callback)
  for _, value in keys.each(debug.getregistry()) do -- any order: a search
    if rawequal(value, callback) then return true end
  end
  return false
end

-- Returns the CPU time of the loop's thread in ns, without that of others such as a store's.
local function read_cpu_time(world)
  return world.is_sim and 0 or tonumber(world.pointer.cpu_time())
end

--- Starts the profiler. Raises an error if it is running, or if the process is not Neap's.
---@param world World
---@return fun(): table read returns the figures so far, for sampler.format
---@return fun() stop
function sampler.start(world)
  if world.is_guest then errors.raise "Neap takes no signals inside a host program" end
  if core.is_profiling() then errors.raise "the program itself is using the profiler or SIGPROF" end
  local rows, total, own, start, start_cpu = {}, 0, 0, world:now(), read_cpu_time(world)
  local function on_sample(thread, samples)
    local ok, row = pcall(find_row, rows, thread) -- An error here would end the process.
    total = total + samples
    if ok and row then row.samples = row.samples + samples else own = own + samples end
  end
  local function read()
    if not is_installed(on_sample) then errors.raise "the program has taken over the profiler" end
    local list = {}
    for _, row in keys.each(rows) do table.insert(list, row) end -- any order: sorted below
    table.sort(list, is_busier)
    return { rows = { unpack(list, 1, MAX_ROWS) }, total = total, own = own,
      cpu = read_cpu_time(world) - start_cpu, elapsed = world:now() - start }
  end
  profile.start(MODE, on_sample)
  return read, function() if is_installed(on_sample) then profile.stop() end end
end

local read_row = shape.record { samples = shape.number, place = shape.text,
  caller = shape.optional(shape.text) }
local read_reply = shape.record { rows = shape.cut_list(read_row, MAX_ROWS), total = shape.number,
  own = shape.number, cpu = shape.number, elapsed = shape.number }

--- Formats the figures, which may come from another member. Raises an error if they are malformed.
---@param reply any
---@param is_sim? boolean the elapsed time is virtual, so the shares are those of the CPU time
---@return string
function sampler.format(reply, is_sim)
  local figures = read_reply(reply, "reply")
  local busy = is_sim and 1 or math.min(figures.cpu / math.max(figures.elapsed, 1), 1)
  local rows, others = { { "share", "function" } }, figures.total - figures.own
  local function add(share, name) table.insert(rows, { ("%4.0f%%"):format(share * 100), name }) end
  local function share_of(samples) return busy * samples / math.max(figures.total, samples, 1) end
  for _, row in ipairs(figures.rows) do
    add(share_of(row.samples), row.place .. (row.caller and " < " .. row.caller or ""))
    others = others - row.samples
  end
  if others > 0 then add(share_of(others), "(other functions)") end
  add(share_of(figures.own), "(Neap's own code and C layers)")
  if not is_sim then add(1 - busy, "(idle, or waiting for I/O or a CPU)") end
  return ("%s in %s\n%s"):format(format.count(figures.total, "sample"),
    text.elapsed(figures.elapsed), format.columns(rows))
end

return sampler
