-- sim: a world in virtual time.  The same channels, the same stacks, the same C code; time passes
-- only while it is told to run, and the same seed and script give the same run.

local C = require "neap.base.cdef"
local Channel = require "neap.channel"
local Options = require "neap.base.options"
local Record = require "neap.runtime.recorder"
local World = require "neap.runtime.world"
local aliases = require "neap.base.aliases"
local capture = require "neap.runtime.capture"
local core = require "neap.core"
local decode_result = require("neap.runtime.result").decode
local keys = require "neap.base.keys"
local errors = require "neap.base.errors"
local quantity = require "neap.base.quantity"
local suggest = require "neap.base.suggest"

require "neap.debug.remote" -- Lets other members inspect the channels of this process.

local Sim = aliases.install(aliases.methods.sim, {})
Sim.__index = Sim

local HOUR = 3600e9
local LOG_MAX = 10000000 -- packets
local REPORT_LOG = 20000 -- of a run that is reported, unless log says another number

-- The seed of a sim that was made without one: `neap sim FILE --seeds A..B` sets it.
Sim.default_seed = 1

local function world_of(sim, what)
  if type(sim) == "table" and sim.world then return sim.world end
  errors.raise("%s is called with a colon: sim:%s(...)", what, what)
end

-- ---- settings -----------------------------------------------------------------------------------

-- Of what Record.plain gave: a call has to mean the same now and when it is played again.
local function as_text(name, value)
  if type(value) == "number" or type(value) == "string" then return value end
  errors.raise("%s: a %s is no value", name, type(value))
end

local CHANCES = keys.set { "loss", "duplicate", "reorder" }

-- What strikes by chance, as it was set: sim.chances["loss ann -> bob"] = { what, value, link }.
local function note_chance(sim, name, settings)
  local link = settings.from and ("%s -> %s"):format(settings.from, settings.to)
  local strikes = tostring(settings[name]):find "[1-9]"
  sim.chances[name .. " " .. (link or "")] = strikes
    and { what = name, value = settings[name], link = link }
end

-- Network settings from now on.  { from = "ann", to = "bob", loss = 1 }: of that link only.
function Sim:set(settings)
  if type(settings) ~= "table" then errors.raise("set takes a table: { loss = 0.1 }") end
  local names = core.sim_setting_names()
  settings = Record.plain(settings)
  if (settings.from == nil) ~= (settings.to == nil) then
    errors.raise("a link has both ends: { from = \"ann\", to = \"bob\", ... }")
  end
  for _, name in ipairs(keys.sorted(settings)) do
    if name ~= "from" and name ~= "to" then
      if not (" " .. names):find(" " .. tostring(name) .. " ", 1, true) then
        errors.raise("a sim has no setting '%s'%s", tostring(name), suggest.nearest(name, names))
      end
      local ok, problem = core.sim_set(self.handle, name, as_text(name, settings[name]),
        settings.from, settings.to)
      if not ok then errors.raise("%s", problem) end
      if CHANCES[name] then note_chance(self, name, settings) end
    end
  end
  return true
end

-- Options that are no settings of the network.  One that changes a run stands in its record, too.
local OWN = keys.set { "seed", "log", "checking", "direct", "report", "record" }

-- true, or what is drawn over time besides: { "third.dropped" }.
local function check_report(report)
  if report == nil or type(report) == "boolean" then return end
  for _, name in ipairs(type(report) == "table" and report or { report }) do
    if type(report) ~= "table" or type(name) ~= "string" or not name:match "^[%w_]+%.[%w_]+$" then
      errors.raise("report is true or false, or names attributes: { \"nakack.buffered\" }, not %s",
        tostring(name))
    end
  end
end

-- neap.sim { seed = 7, loss = 0.1 }
function Sim.new(options)
  options = aliases.translate(aliases.options.sim, options)
  options = Options.check("sim", options, { ["*"] = "any" })
  local seed, settings = options.seed or Sim.default_seed, {}
  local log = options.log or options.report and REPORT_LOG or 0
  if type(seed) ~= "number" or seed < 0 or seed ~= math.floor(seed) then
    errors.raise("seed is a whole number from 0 on")
  end
  if type(log) ~= "number" or not (log >= 0 and log <= LOG_MAX) or log ~= math.floor(log) then
    errors.raise("log is a number of packets to remember, 0 to %d", LOG_MAX)
  end
  if options.record ~= nil and options.record ~= true and type(options.record) ~= "string" then
    errors.raise("record is the name of a file, or true, not %s", tostring(options.record))
  end
  check_report(options.report)
  for _, name in ipairs(keys.sorted(options)) do
    if not OWN[name] then settings[name] = options[name] end
  end
  local handle, env = core.sim(seed, log)
  local world = World.new(handle, env)
  world.is_sim, world.seed, world.log_size = true, seed, log
  world.pointer.checking = options.checking ~= false
  world.pointer.direct = options.direct == true -- Batches pass layers as in the real world.
  function world:default_name()
    self.names = (self.names or 0) + 1
    return "m" .. self.names
  end
  local sim = setmetatable({ handle = handle, world = world, seed = seed, hosts = {}, met = {} },
    Sim)
  world.sim, sim.divided, sim.chances = sim, {}, {}
  sim.ruled = {} -- Rules by their number: what, given, cleared.
  if options.record then Record.new(world) end
  sim:set(settings)
  sim.settings, sim.fresh = settings, sim:hash()
  if type(options.record) == "string" then sim:record(options.record) end
  if options.report then require("neap.report.collector").new(sim, options.report) end
  return sim
end

-- ---- members ------------------------------------------------------------------------------------

-- Remembers the name, in the order of coming.
local function meet(sim, name)
  if sim.met[name] then return end
  sim.met[name] = true
  table.insert(sim.hosts, name)
end

-- The channel, at once; it joins as time runs.
function Sim:join(cluster, options)
  local channel, code, detail = Channel.open(world_of(self, "join"), cluster, options)
  if channel then meet(self, channel.name) end
  return channel, code, detail
end

local function code_of(code)
  if code >= 0 then return true end
  local ffi = require "ffi"
  return nil, ffi.string(C.neap_bind_code_text(code))
end

local function member(name, what)
  if type(name) == "table" and name.name then return name.name end
  if type(name) ~= "string" then errors.raise("%s takes the name of a member", what) end
  return name
end

-- Does to one member what `f` does; who is not there may be a slip.
local function to_member(sim, f, name, what)
  name = member(name, what)
  local ok, code = code_of(f(sim.handle, name))
  if ok or sim.met[name] then return ok, code end
  return ok, code, ("nobody is called '%s'%s"):format(name, suggest.nearest(name, sim.hosts))
end

function Sim:pause(name) return to_member(self, core.sim_pause, name, "pause") end
function Sim:resume(name) return to_member(self, core.sim_resume, name, "resume") end

-- Everything of it stops at once, without a goodbye.
function Sim:kill(name) return to_member(self, core.sim_kill, name, "kill") end

function Sim:inject_view(name, members)
  if type(members) ~= "table" then
    errors.raise("inject_view takes a name and a list: inject_view(\"bob\", { \"bob\" })")
  end
  local code, problem = core.sim_view(self.handle, member(name, "inject_view"), members)
  if code >= 0 then return true end
  local ok, text = code_of(code)
  return ok, text, problem ~= "" and problem or nil
end

-- ---- the network --------------------------------------------------------------------------------

-- What to say of names that nobody has had so far: a slip, or somebody who will join.  Or nil.
local function strangers(sim, names)
  local lines = {}
  for _, name in ipairs(names) do
    if not sim.met[name] then
      lines[#lines + 1] = ("nobody is called '%s' so far%s: it holds when one joins")
        :format(name, suggest.nearest(name, sim.hosts))
    end
  end
  return lines[1] and table.concat(lines, "\n") or nil
end

-- Names in a table, in this order.
local function ends_of(options)
  local names = {}
  for _, key in ipairs { "from", "to" } do
    if type(options[key]) == "string" then names[#names + 1] = options[key] end
  end
  return names
end

local function rule(sim, act, what, options)
  if type(options) ~= "table" then
    errors.raise("%s: options must be a table, got %s", what, type(options))
  end
  options = Record.plain(options)
  local rows = {}
  for _, name in ipairs(keys.sorted(options)) do
    rows[#rows + 1] = tostring(name)
    local value = options[name]
    if type(value) == "boolean" then value = value and 1 or 0 end
    rows[#rows + 1] = as_text(name, value)
  end
  local id, problem = core.sim_rule(sim.handle, act, rows)
  if not id then errors.raise("%s: %s", what, problem) end
  sim.ruled[id] = { what = what, given = options }
  return id, strangers(sim, ends_of(options))
end

-- What drop, delay or duplicate gave; and, as all below, a note on names that nobody has.
function Sim:drop(options) return rule(self, C.NEAP_RULE_DROP, "drop", options) end
function Sim:delay(options) return rule(self, C.NEAP_RULE_DELAY, "delay", options) end
function Sim:duplicate(options) return rule(self, C.NEAP_RULE_DUPLICATE, "duplicate", options) end

local function rule_id(id, what)
  if type(id) == "number" then return id end
  errors.raise("%s takes what drop, delay or duplicate gave", what)
end

-- How often a rule has hit, also after it was cleared.
function Sim:hits(id)
  rule_id(id, "hits")
  local hits = core.sim_hits(self.handle, id)
  if hits < 0 then errors.raise("there never was a rule %s", tostring(id)) end
  return hits
end

function Sim:clear(id)
  local cleared = core.sim_clear(self.handle, rule_id(id, "clear"))
  if cleared then self.ruled[id].cleared = true end
  return cleared
end

-- What cut and partition did and heal did not end: { what, text }; the same once.
local function divide(sim, what, text)
  for _, one in ipairs(sim.divided) do if one.what == what and one.text == text then return end end
  table.insert(sim.divided, { what = what, text = text })
end

-- Members of different groups no longer hear each other: partition({ "ann" }, { "bob", "cho" }).
function Sim:partition(...)
  local rows, named, texts = {}, {}, {}
  for group = 1, select("#", ...) do
    local names = select(group, ...)
    if type(names) ~= "table" then
      errors.raise("partition takes lists: partition({ \"ann\" }, { \"bob\" })")
    end
    local first = #named + 1
    for _, name in ipairs(names) do
      rows[#rows + 1], rows[#rows + 2] = member(name, "partition"), group
      named[#named + 1] = rows[#rows - 1]
    end
    texts[group] = table.concat(named, " ", first)
  end
  core.sim_partition(self.handle, rows)
  divide(self, "partition", table.concat(texts, " | "))
  return true, strangers(self, named)
end

function Sim:cut(options)
  if type(options) ~= "table" or options.from == nil or options.to == nil then
    errors.raise("cut takes both ends: { from = \"ann\", to = \"bob\" }")
  end
  local from, to = member(options.from, "cut"), member(options.to, "cut")
  core.sim_cut(self.handle, from, to)
  divide(self, "cut", ("%s -> %s"):format(from, to))
  return true, strangers(self, { from, to })
end

function Sim:heal()
  core.sim_heal(self.handle)
  self.divided = {}
  return true
end

-- Bytes on the wire, from a host that need not be a member: inject { from = "fay", to = "bob",
-- bytes = "..." }, to everybody without `to`.  Gives the place they come from.
function Sim:inject(options)
  local given = type(options) == "table" and options or {}
  if type(given.from) ~= "string" or type(given.bytes) ~= "string" then
    errors.raise("inject takes a host and bytes: " ..
      "{ from = \"fay\", to = \"bob\", bytes = \"...\" }")
  end
  local to = given.to ~= nil and member(given.to, "inject") or nil
  local place, problem = core.sim_inject(self.handle, given.from, to, given.bytes)
  if not place then errors.raise("inject: %s", problem) end
  meet(self, given.from)
  return place
end

-- ---- time ---------------------------------------------------------------------------------------

local function outside(sim, what)
  if World.current() == world_of(sim, what) then
    errors.raise("%s moves the time of this sim, and is called outside of it", what)
  end
end

-- What was kept comes first, up to this time or to its end: "stop" if something stopped it.
local function play(sim, limit)
  local player = sim.world.player
  return player and player:play(limit)
end

-- Advances virtual time: true; or nil, "stopped" and where, if something stopped it (stopping.lua).
function Sim:run(time)
  outside(self, "run")
  local goal = self.world:now() + quantity.ns(time)
  local stopped = play(self, goal) == "stop"
  return self:driven(stopped and "halt" or self.world:drive(goal))
end

-- Until only background work is left; an error after a virtual hour.
function Sim:settle()
  outside(self, "settle")
  if play(self) == "stop" then return self:driven "halt" end
  local limit = self.world:now() + HOUR
  local result = self.world:drive(limit, true)
  if result ~= "time" then return self:driven(result) end
  self.world:raise_errors()
  errors.raise("not settled after a virtual hour (seed %d); what is left:\n%s", self.seed,
    core.sim_pending(self.handle))
end

-- A coroutine in virtual time; an error in it comes out of run and settle.
function Sim:spawn(f, ...)
  local world = world_of(self, "spawn")
  if type(f) ~= "function" then errors.raise("spawn takes a function") end
  world:spawn(f, nil, ...)
end

function Sim:now() return self.world:now() end

function Sim:hash() return core.sim_hash(self.handle) end

-- What checkers (the layers check_...) have found wrong so far: a list of lines.
function Sim:violations()
  local lines = {}
  for line in core.sim_violations(self.handle):gmatch "[^\n]+" do lines[#lines + 1] = line end
  return lines
end

-- What became of the packets so far: sent, arrived, ..., lost = { why = count }.
function Sim:counts() return core.sim_counts(self.handle) end

-- The packets that were remembered (neap.sim { log = 1000 }), oldest first.
function Sim:log()
  local rows = {}
  local summaries = {} -- By packet content, so that the copies of a multicast are decoded once.
  for row = 1, core.sim_log_count(self.handle) do
    local packet = core.sim_log(self.handle, row)
    packet.summaries = summaries[packet.bytes]
      or decode_result(core.sim_summarize(self.handle, packet.bytes))
    rows[row], summaries[packet.bytes] = packet, packet.summaries
  end
  return rows
end

-- A page about the run so far (lua/neap/report).  true, or nil, "system" and why.
function Sim:report(path, options) return require("neap.report").write(self, path, options) end

-- The run as a file that `neap replay` plays again (record.lua).  Before anything happens: from its
-- beginning to its end, as with neap.sim { record = path }.  Later, in a run that is kept, as it is.
function Sim:record(path)
  if type(path) ~= "string" then errors.raise("record takes the name of a file") end
  local recorder, fresh = self.world.recorder, self:hash() == self.fresh and not self.world.last_id
  if not recorder and not fresh then
    errors.raise("a run is kept from its beginning: neap.sim { record = \"%s\" }", path)
  elseif not recorder then
    Record.new(self.world)
    self:set(self.settings)
  end
  recorder = self.world.recorder
  if fresh then recorder:stream_to(path) else recorder:save(path) end
  return true
end

-- Into a pcapng file from now on; false ends it (lua/neap/runtime/capture.lua).  The run stays the same.
function Sim:capture(path, options) return capture(self.world, path, options) end

-- Ends the world and what is in it; twice is fine.  Otherwise the collector does.
function Sim:close()
  local recorder = self.world.recorder
  if recorder and not self.world.finished then recorder:finish() end
  self.world:finish()
end

Sim.outside, Sim.play = outside, play
require("neap.debug.breakpoint").add(Sim)

-- In a run that is watched, what is done to it from outside; a report has a mark for each.
Sim.WATCHED = { "set", "pause", "resume", "kill", "inject_view", "drop", "delay", "duplicate",
  "clear", "partition", "cut", "heal", "inject", "step_paused", "held_drop", "held_duplicate",
  "held_delay", "held_edit" }

for _, name in ipairs(Sim.WATCHED) do
  local f = Sim[name]
  Sim[name] = function(sim, ...)
    local world = world_of(sim, name)
    if world.tracks_input then world:input(Record.call(name, ...)) end
    if not world.collector then return f(sim, ...) end
    return world.collector:did(name, { n = select("#", ...), ... }, f(sim, ...))
  end
end

function Sim:__tostring()
  return ("sim seed %d at %s"):format(self.seed, tostring(quantity.time(self.world:now())))
end

return Sim
