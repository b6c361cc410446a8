-- Tracing: prints one line per matching trace event, in a simulation or a real group.
--
--     local t = trace.new(world, { member = "bob", layer = "nakack", seqno = "5..9" })
--     ... t:stop()
--
-- The engine applies the filter (csrc/debug/trace_filter.h) and stores the matching events in a
-- buffer called a "tap". The event loop drains each tap after the engine returns, so the `where`
-- predicate and the print function never run while a layer is executing.
--
-- Remote inspection traffic (remote.lua) is hidden by default, so that using the REPL does not
-- clutter the trace.

--- Selects trace events for sim:trace and sim:stop_when. All given fields must match.
--- Any other key is the name of a header field, as in `type = "msg"` or `seqno = 5`. A range is
--- written "5..9" or `{ 5, 9 }`.
---@class neap.TraceFilter
---@field member? string|neap.Channel member at which the event occurs
---@field layer? string layer at which the event occurs; "app" is the application. A trace then
---  also shows the messages that the layer passes on.
---@field direction? string "up" or "down"
---@field from? string sender of the message
---@field to? string destination of the message
---@field body? string|table<any, any> The whole body, as it was sent. Fragments match once all
---  those of the message have been seen.
---@field header? string layer whose header the message must have
---@field event? string|true select layer events of this kind, such as "suspect"; true for any
---@field view? integer|true select the view event with this view number; true for any
---@field timer? true select expiring timers
---@field packet? string|true select packets: "sent", "arrived" or "lost"; true for any
---@field dropped? true Select the messages that a fault layer drops, and those without its own
---  header that your layer drops at once. Most built-in layers only count their drops.

--- A function that returns true for the events that it selects.
---@alias neap.TracePredicate fun(event: neap.TraceEvent): any

--- Options of a trace. They go in the same table as the fields of neap.TraceFilter.
---
--- At the REPL, a trace reaches a member in another process that was started with `--repl`. For one
--- inside nginx, the C API or neap.start, attach to its process instead. A trace in another process
--- lasts at most 10 min, and ends within 5 s if the REPL dies. A process runs four such traces, and
--- holds 1,000 events for each; the trace counts those that were dropped. Events have no bodies,
--- `body` selects only those of up to 48 bytes, and `where` runs at the REPL. Packets and unicast
--- acks between the two processes need `internal`. A name that is not in the view is awaited in the
--- REPL's own process.
---@class neap.TraceOptions
---@field count? integer number of events to print; later ones are only counted (default 100)
---@field time? neap.DurationLike time after which the trace ends (default "10s"; 0 for never)
---@field where? neap.TracePredicate additional predicate on the event; an error in it ends the
---  trace
---@field print? fun(text: string, event?: neap.TraceEvent) Called instead of writing to standard
---  output. `event` is nil for status lines.
---@field internal? boolean include the requests and replies of remote inspection

--- One traced occurrence: messages entering or leaving a layer, an event, a timer, a packet or a
--- drop. A batch with different kinds of message gives several.
---@class neap.TraceEvent
---@field time number nanoseconds
---@field turn number identifies the turn (one uninterrupted run of a stack) in which it occurred
---@field member string
---@field layer string
---@field kind string the kind of occurrence: "up", "down", "pass up", "pass down", "event up",
---  "event down", "timer", "sent", "arrived", "lost" or "dropped"
---@field label string short description, such as "nakack msg" or the kind of a layer event
---@field header? string name of the header that `type` and `seqno` come from
---@field type? string
---@field from? string
---@field to? string
---@field seqno? number|string first seqno of the batch; a string if too large for a Lua number
---@field last? number|string last seqno of the batch
---@field count? integer number of messages
---@field bytes? integer
---@field view? number number of the member's current view
---@field coordinator? string creator of that view
---@field text string the formatted line

local Options = require "neap.base.options"
local core = require "neap.core"
local errors = require "neap.base.errors"
local keys = require "neap.base.keys"
local public = require "neap.base.public"
local quantity = require "neap.base.quantity"
local serialize = require "neap.base.serialize"
local suggest = require "neap.base.suggest"

local trace = {}

--- The key of a filter that selects a group on a real network. No header field has such a name.
trace.GROUP = ":group"

-- By default, a trace prints this many events and lasts this long, so as not to flood a terminal.
local DEFAULT_COUNT, DEFAULT_TIME = 100, "10s"
local MAX_COUNT = 1000000
local NON_FILTER_OPTIONS = keys.set { "count", "time", "where", "print", "internal" }

-- Filter fields that select a kind of trace event. Setting one to false is an error.
local KIND_SELECTORS = keys.set { "dropped", "timer", "event", "packet", "view" }

--- A trace started by sim:trace.
---@class neap.Trace
---@field id integer
---@field shown integer number of events printed
---@field more? integer number of matching events that were only counted
---@field ended? boolean
local Trace = {}
Trace.__index = Trace

-- Maps each trace object to its event loop. The loop is not stored in the trace object, because any
-- code with that object could then reach all channels of the loop. The values are weak too, because
-- a loop refers to its running traces.
local worlds = setmetatable({}, { __mode = "kv" })

-- ---- Filters ------------------------------------------------------------------------------------

local function term_value(name, value)
  if name == "body" then value = serialize.with_body({ body = value }, "filter").body end
  if name == "view" and value == true then return "any" end
  if type(value) == "boolean" then return value and 1 or 0 end
  -- A channel stands for its name.
  if type(value) == "table" and value.name then return value.name end
  if type(value) == "table" and type(value[1]) == "number" and type(value[2]) == "number" then
    return ("%d..%d"):format(value[1], value[2])
  end
  if type(value) == "number" or type(value) == "string" then return value end
  errors.raise("filter field '%s' must be a number, string, boolean or range, got %s",
    tostring(name), type(value))
end

--- Converts a filter to the flat list that C expects. Raises an error for an invalid value.
---@param options table
---@param ignored table<string, true> option names that are not part of the filter
---@return table terms `{ name, value, name, value, ... }`
function trace.filter_terms(options, ignored)
  local terms = {}
  for _, name in ipairs(keys.sorted(options)) do
    if KIND_SELECTORS[name] and options[name] == false then
      errors.raise("filter field '%s' cannot be false; omit it or use a 'where' function", name)
    elseif not ignored[name] then
      terms[#terms + 1] = tostring(name)
      terms[#terms + 1] = term_value(name, options[name])
    end
  end
  return terms
end

-- Raises an error unless some member has a layer named `wanted`. Skips the check if there are no
-- members yet.
local function check_layer(world, wanted)
  local names, known = { "app" }, wanted == "app"
  for _, channel in ipairs(world:list_channels()) do
    for _, name in ipairs(channel.stack:layers()) do
      names[#names + 1] = name
      known = known or name == wanted
    end
  end
  if known or not names[2] then return end
  errors.raise("unknown layer '%s'%s", tostring(wanted), suggest.nearest(wanted, names))
end

--- Checks the `layer` and `member` of a filter. An unknown layer raises an error. An unknown member
--- only causes a warning, because it may join later.
---@param world table
---@param options table
---@return string|nil warning
function trace.check_target(world, options)
  if options.layer ~= nil then check_layer(world, options.layer) end
  local wanted, names = options.member, {}
  if world.sim then
    for _, key in ipairs { "member", "from", "to" } do
      if type(options[key]) == "string" then table.insert(names, options[key]) end
    end
    return world.sim:warn_unknown(names)
  end
  if type(wanted) ~= "string" then return nil end
  for _, channel in ipairs(world:list_channels()) do
    if channel.name == wanted then return nil end
    local view = channel:view()
    for _, name in ipairs(view and view.members or { channel.name }) do
      if name ~= wanted then table.insert(names, name) end
    end
  end
  return ("member '%s' has not joined yet%s; this applies once it joins"):format(wanted,
    suggest.nearest(wanted, names))
end

-- ---- Traces -------------------------------------------------------------------------------------

local function check_options(options)
  if type(options) == "function" then return { where = options } end
  options = Options.check("trace", options,
    { count = "number", where = "function", print = "function", ["*"] = "any" })
  local count = rawget(options, "count")
  if count and not (count >= 1 and count <= MAX_COUNT) then
    errors.raise("trace: option 'count' must be between 1 and %d, got %s", MAX_COUNT, count)
  end
  return options
end

local function to_stdout(text) io.write(text, "\n") end

--- Starts a trace. Raises an error if an option is invalid or too many traces are active.
---@param world table
---@param options? neap.TraceOptions|neap.TraceFilter|function
---@param source? table has functions to call in place of core.tap_open, tap_take and tap_close
---@return neap.Trace trace
---@return string|nil warning if the filter names a member that has not joined yet
function trace.new(world, options, source)
  options = check_options(options)
  local warning = not source and trace.check_target(world, options) or nil
  local count, time = options.count or DEFAULT_COUNT, options.time or DEFAULT_TIME
  -- With a `where` predicate, `count` is enforced in Lua rather than in C, because only the events
  -- that pass the predicate are counted.
  local max_events = options.where and MAX_COUNT or count
  local open = (source or core).tap_open
  local tap, problem = open(world.handle, trace.filter_terms(options, NON_FILTER_OPTIONS),
    max_events, math.min(quantity.limit(time), quantity.LONGEST), not options.internal)
  if not tap then errors.raise("trace: %s", problem) end
  world.last_trace = world.last_trace + 1
  local t = setmetatable({ id = world.last_trace, tap = tap, where = options.where, count = count,
    limit = tostring(time), show = options.print or to_stdout, shown = 0, suppressed = 0 }, Trace)
  if not world.is_sim then t.start_time = world:now() end
  worlds[t], t.source = world, source
  table.insert(world.traces, t)
  return t, warning
end

-- Applies the `where` predicate. An error is saved in self.failed, which ends the trace.
local function matches(self, event)
  if not self.where then return true end
  local ok, answer = errors.pcall(self.where, event)
  if ok then return answer end
  self.failed = answer
end

-- Makes the printed time relative to the start of the trace. The real clock has an arbitrary epoch.
local function rebase_time(event, start_time)
  event.text = event.text:gsub("^ *[%d.]+ms", function()
    return ("%12.6fms"):format(math.max(event.time - start_time, 0) / 1e6)
  end, 1)
end

local function print_events(self, events)
  for _, event in ipairs(events) do
    if self.start_time then rebase_time(event, self.start_time) end
    local text = event.text -- Saved first, because the predicate may modify the event.
    if matches(self, event) then
      if self.shown < self.count then
        self.shown = self.shown + 1
        self.show(text, event)
      else
        self.suppressed = self.suppressed + 1
      end
    end
    if self.failed then return end
  end
end

local function print_pending(self)
  local events, ended, more = (self.source or core).tap_take(worlds[self].handle, self.tap)
  if not events then return end
  print_events(self, events)
  self.more = more + self.suppressed
  if self.shown == self.count and not self.full then
    self.full = true
    self.show(("trace %d: printed %d events; the rest are only counted (raise 'count')"):format(
      self.id, self.shown))
  end
  if self.failed then
    self.show(("trace %d ended: %s"):format(self.id, self.failed))
  elseif ended then
    self.show(("trace %d ended after %s%s"):format(self.id, self.limit,
      self.more > 0 and (", %d more suppressed"):format(self.more) or ""))
  end
  if self.failed or ended then self:stop() end
end

--- Prints the buffered events. Ends the trace if printing fails, as it does when a REPL detaches.
---@package
function Trace:print_buffered()
  local ok, problem = pcall(print_pending, self)
  if ok then return end
  self:stop()
  if worlds[self].is_sim then worlds[self]:report_error(errors.text(problem)) end
end

--- Ends the trace. Does nothing if it has already ended.
---@api trace:stop
function Trace:stop()
  local world = worlds[self]
  self.ended = true
  if not world then return end -- It has been collected.
  if not world.finished then (self.source or core).tap_close(world.handle, self.tap) end
  for index, other in ipairs(world.traces) do
    if other == self then table.remove(world.traces, index) break end
  end
end

public.class(Trace, "trace", "start another trace")

function Trace:__tostring()
  local more = (self.more or 0) > 0 and (", %d more suppressed"):format(self.more) or ""
  local state = self.ended and ", ended" or ""
  return ("trace %d%s: %d events%s"):format(self.id, state, self.shown, more)
end

return trace
