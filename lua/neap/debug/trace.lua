-- trace: a line for each move that somebody asked to see, in a simulated or a living group.
--
--     local t = trace.new(world, { member = "bob", layer = "nakack", seqno = "5..9" })
--     ... t:stop()
--
-- What is plain is decided in C (debug/trace_filter.h); `where`, a predicate of the user's, is asked about
-- rows that passed there, and outside of turns.  It shows `count` rows, counts the others, and ends
-- after `time`.
--
-- It never traces itself: what prompts ask other members (look.lua), and their answers, is shown
-- with internal = true only.
--
-- A row has time (ns), turn, member, layer, move ("up", "down", "event up", "event down", "timer",
-- "sent", "arrived", "lost", "dropped"), what, and where there is one: header, type, from, to,
-- seqno and last (of a batch), count, bytes, view, coordinator; text is its line, whose time is
-- counted from the trace's beginning in a living group.

local Options = require "neap.base.options"
local aliases = require "neap.base.aliases"
local core = require "neap.core"
local keys = require "neap.base.keys"
local errors = require "neap.base.errors"
local quantity = require "neap.base.quantity"
local suggest = require "neap.base.suggest"

local trace = {}

local COUNT, TIME = 100, "10s" -- enough to read, too few to be flooded by
local COUNT_MAX = 1000000
local OWN = keys.set { "count", "time", "where", "print", "internal" }
local KINDS = keys.set { "dropped", "timer", "event", "packet", "view" } -- asked for by naming them

-- How questions of prompts and their answers begin (call.lua).
local LOOKS = { "\0neap call @", "\0neap call ?d-", "\0neap call !d-" }

local Trace = {}
Trace.__index = Trace

-- Theirs; nobody gets from a trace to the members.
local worlds = setmetatable({}, { __mode = "k" })

-- ---- filters ------------------------------------------------------------------------------------

local function row_value(name, value)
  if name == "event" then value = aliases.resolve(aliases.layer_events, value) end
  if type(value) == "boolean" then return value and 1 or 0 end
  if type(value) == "table" and value.name then return value.name end -- a channel
  if type(value) == "table" and type(value[1]) == "number" and type(value[2]) == "number" then
    return ("%d..%d"):format(value[1], value[2])
  end
  if type(value) == "number" or type(value) == "string" then return value end
  errors.raise("%s: a %s is no value", tostring(name), type(value))
end

-- { name, value, ... } for C, of all names that are not in `own`.
function trace.rows(options, own)
  local rows = {}
  for _, name in ipairs(keys.sorted(options)) do
    if KINDS[name] and options[name] == false then
      errors.raise("%s = false selects nothing: leave it out, or say where = a function", name)
    elseif not own[name] then
      rows[#rows + 1] = tostring(name)
      rows[#rows + 1] = row_value(name, options[name])
    end
  end
  return rows
end

local function each_member(world, f)
  for id = 1, world.last_id or 0 do
    if world.channels[id] then f(world.channels[id]) end
  end
end

-- Some member has such a layer, or there is none so far.
local function check_layer(world, wanted)
  local names, known = { "app" }, wanted == "app"
  each_member(world, function(channel)
    for _, name in ipairs(channel.stack:layers()) do
      names[#names + 1] = name
      known = known or name == wanted
    end
  end)
  if known or not names[2] then return end
  errors.raise("no layer is called '%s'%s", tostring(wanted), suggest.nearest(wanted, names))
end

-- Of whom and where it is: a layer has to be there, and of a member who is not a note is given.
function trace.place(world, options)
  if options.layer ~= nil then check_layer(world, options.layer) end
  local wanted, names = options.member, {}
  if type(wanted) ~= "string" or world.sim and world.sim.met[wanted] then return nil end
  each_member(world, function(channel) names[#names + 1] = channel.name end)
  for _, name in ipairs(names) do if name == wanted then return nil end end
  return ("nobody is called '%s' so far%s: it holds when one joins"):format(wanted,
    suggest.nearest(wanted, names))
end

-- ---- a trace ------------------------------------------------------------------------------------

local function checked(options)
  options = aliases.translate(aliases.options.trace, options)
  if type(options) == "function" then return { where = options } end
  options = Options.check("trace", options,
    { count = "number", where = "function", print = "function", ["*"] = "any" })
  local count = options.count
  if count and not (count >= 1 and count <= COUNT_MAX) then
    errors.raise("trace: option 'count' must be between 1 and %d, got %s", COUNT_MAX, count)
  end
  return options
end

local function to_output(text) io.write(text, "\n") end

function trace.new(world, options)
  options = checked(options)
  local note = trace.place(world, options)
  local count, time = options.count or COUNT, options.time or TIME
  -- With a predicate rows are counted when it has said yes.
  local most = options.where and COUNT_MAX or count
  local tap, problem = core.tap_open(world.handle, trace.rows(options, OWN), most,
    quantity.ns(time), not options.internal and LOOKS or nil)
  if not tap then errors.raise("trace: %s", problem) end
  world.last_trace = (world.last_trace or 0) + 1
  local t = setmetatable({ id = world.last_trace, tap = tap, where = options.where, count = count,
    limit = tostring(time), show = options.print or to_output, shown = 0, suppressed = 0 }, Trace)
  if not world.is_sim then t.began = world:now() end
  worlds[t] = world
  table.insert(world.traces, t)
  return t, note
end

-- Is it to be shown?  A predicate that fails ends the trace.
local function wanted(self, row)
  if not self.where then return true end
  local ok, answer = pcall(self.where, row)
  if ok then return answer end
  self.failed = errors.traceback(answer):match "^[^\n]*"
end

-- What clocks of a machine say is a long number that tells nothing: a line has the time since the
-- trace began.
local function since(row, began)
  row.text = row.text:gsub("^ *[%d.]+ms", function()
    return ("%12.6fms"):format(math.max(row.time - began, 0) / 1e6)
  end, 1)
end

local function show_rows(self, rows)
  for _, row in ipairs(rows) do
    if self.began then since(row, self.began) end
    local text = row.text -- ORDER: before a predicate has had the row.
    if wanted(self, row) then
      if self.shown < self.count then
        self.shown = self.shown + 1
        self.show(text, row)
      else
        self.suppressed = self.suppressed + 1
      end
    end
    if self.failed then return end
  end
end

-- Shows what there is; its end, too.  Whoever it is shown to may be gone: that ends it as well.
function Trace:take()
  local ok, problem = pcall(self.take_rows, self)
  if ok then return end
  self:stop()
  if worlds[self].is_sim then worlds[self]:report_error(tostring(problem)) end
end

function Trace:take_rows()
  local rows, ended, more = core.tap_take(worlds[self].handle, self.tap)
  if not rows then return end
  show_rows(self, rows)
  self.more = more + self.suppressed
  if self.shown == self.count and not self.full then
    self.full = true
    self.show(("trace %d: %d rows; others are only counted (count = ... shows more)"):format(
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

-- Ends it; twice is fine.
function Trace:stop()
  local world = worlds[self]
  self.ended = true
  if not world.finished then core.tap_close(world.handle, self.tap) end
  for index, other in ipairs(world.traces) do
    if other == self then table.remove(world.traces, index) break end
  end
end

function Trace:__tostring()
  local more = (self.more or 0) > 0 and (", %d more suppressed"):format(self.more) or ""
  return ("trace %d%s: %d rows%s"):format(self.id, self.ended and ", ended" or "", self.shown, more)
end

return trace
