-- Replays a recording (see runtime/recorder.lua) in a new simulation.
--
-- The channels and layers run normally, but the application is absent. Each entry of the recording
-- is one call that the application made, with a position that says when it was made. The player
-- repeats the call at that position. The event loop and the channels therefore invoke the player at
-- every point where the application could have acted:
--
--     play_due                       after each item passed to the application, and when idle
--     on_delivery, after_delivery    during and just after a message callback
--     next_time, on_idle             to find out how far the engine may run
--
-- The engine thus receives the same calls in the same order, so the hash of all simulated events
-- must equal the recorded one. If the replay never reaches the position of an entry, it has
-- diverged and an error is raised. A call that is not from the recording, for example from the
-- REPL, ends the replay and discards the remaining entries.
--
-- Invariant: without the option `trust`, a recording runs no code of its own and makes Neap search
-- no directory for code. check_is_data establishes this before the first entry is played.

local C = require "neap.base.cdef"
local Options = require "neap.base.options"
local PRIVATE = require "neap.runtime.private"
local Recorder = require "neap.runtime.recorder"
local Sim = require "neap.sim"
local argument = require "neap.base.argument"
local attribute = require "neap.runtime.attribute"
local classes = require "neap.stack.classes"
local commands = require "neap.channel.commands"
local core = require "neap.core"
local errors = require "neap.base.errors"
local format = require "neap.base.format"
local fs = require "neap.base.fs"
local guarantees = require "neap.runtime.guarantees"
local keys = require "neap.base.keys"
local public = require "neap.base.public"
local quantity = require "neap.base.quantity"
local recording = require "neap.sim.recording"
local secrets = require "neap.runtime.secrets"
local stacks = require "neap.stack"
local suggest = require "neap.base.suggest"

local replay = {}

local FOREVER = math.huge
local MAX_LINE = 400 -- Bytes of a line that describes code in a recording.
local OPTIONS = { handlers = "table", log = "any", report = "boolean|list", record = "any",
  now = "boolean", trust = "boolean" }

--- A replay in progress, created by replay.open.
---@class neap.Player
---@field sim neap.Sim the simulation; it stays usable after the replay, and the caller closes it
---@field channels table<string,neap.Channel> by member name; "bob#2" is the second one named bob
---@field same? boolean at the end of a complete recording, whether the hash and time match it
---@field hash? string at the end of a complete recording, the hash of the replay
---@field recorded_hash? string at the end of a complete recording, the hash that it contains
---@field raised? { text: string, time: number } the error that the recorded run raised
---@field failure? { text: string, time: number } the failure, if a scenario wrote the recording
---@field notes string[] warnings, for example that a layer's source has changed
local Player = {}
Player.__index = Player

replay.parse, replay.read = recording.parse, recording.read

-- ---- Entry handlers -----------------------------------------------------------------------------

-- The functions that replay each kind of recording entry. Each is called as f(player, entry).
local actions = {}

-- Errors from simulator methods are ignored. Calls are recorded before their arguments are
-- validated, so an invalid call failed in the original run too.
for _, name in ipairs(Sim.INPUT_METHODS) do
  actions[name] = function(player, entry) pcall(Sim[name], player.sim, unpack(entry, 2)) end
end

-- Loads a Lua layer from the source saved in the recording and returns the newly loaded class. If
-- another class is already registered under that name, lookups by name still find the other class.
local function load_class(entry)
  local name, before = entry[2], classes.find(entry[2])
  local chunk, problem = loadstring(entry.text, "@" .. tostring(entry.file))
  if not chunk then errors.raise("%s: %s", name, problem) end
  chunk()
  local class = classes.find(name)
  if class == before then
    errors.raise("the recorded source of %s does not define layer '%s'", tostring(entry.file), name)
  end
  if before then classes.add(before) end
  return class
end

-- Adds a note if the file of a layer or stack has been edited since it was recorded.
local function note_edit(self, entry, name)
  local path = type(entry.version) == "table" and tostring(entry.version.path)
  local text = path and fs.type(path) == "file" and fs.read_text(path)
  if not text or keys.deep_equal(Recorder.file_version(path, text), entry.version) then return end
  table.insert(self.notes, ("%s %s: %s has changed, but the replay uses the recorded code; to try "
    .. "the new code, %s"):format(entry[1], name, format.printable(path, MAX_LINE),
    self.failure and "run the failure's command 'after an edit'" or "repeat the recorded run"))
end

-- The entries whose layer a replay has defined from a closure. A later replay of the same entries,
-- as after back(), must use the recorded code too, even if the layer has been reloaded since.
local was_rebuilt = setmetatable({}, { __mode = "k" })

-- Loads a layer class that the recording uses. If the layer's source has changed since, the source
-- saved in the recording is used, unless use_current_layers is set.
function actions.layer(self, entry)
  local name, class = entry[2], classes.find(entry[2])
  local use_recorded = entry.text and not self.use_current_layers
  local differs = class and use_recorded and select(2, Recorder.source_of(class)) ~= entry.text
  if differs or not class then note_edit(self, entry, name) end
  if differs then
    self.classes[name] = load_class(entry)
  elseif not class and entry.text then
    load_class(entry)
  elseif entry.closure and (not class or was_rebuilt[entry] and class.earlier_hashes) then
    local definition = assert(loadstring(entry.closure, "=" .. name))(self.closure_values)
    -- The layer is defined from a chunk with its file's name, or it would count as Neap's own.
    loadstring("local define, name, definition = ...; define(name)(definition)",
      "@" .. tostring(entry.file))(require("neap.layer").define, name, definition)
    self.classes[name], was_rebuilt[entry] = classes.find(name), true
    if class then classes.add(class) end
  elseif not class and tostring(entry.file):find "%.so$" then
    classes.plugin(entry.file)
  elseif not class then
    errors.raise("layer '%s' is neither loaded nor included in the recording; it was defined in %s",
      name, tostring(entry.file))
  end
end

function actions.variant(self, entry)
  local file = tostring(entry[2])
  self.classes[file] = classes.plugin(file)
  if (self.classes[file].variant or {}).build ~= entry.build then
    table.insert(self.notes, ("%s has changed; replaying with its current build"):format(file))
  end
end

function actions.guarantee(_, entry)
  if guarantees.defined[entry[2]] then return end
  guarantees.define(entry[2]) { doc = entry.doc, checker = entry.checker }
end

-- Repeats a reload of a Lua layer, for the instances in this simulation only.
function actions.reload(self, entry)
  local use_recorded = entry.text and not self.use_current_layers
  local new = use_recorded and load_class(entry) or classes.find(entry[2])
  require("neap.layer.reload").adopt(self.world, new)
  self.classes[entry[2]] = new
  for _, description in keys.each(self.stacks) do -- any order: the stacks are independent
    for _, layer in ipairs(description.layers) do
      if layer.class.name == new.name then layer.class = new end -- For the members that join later.
    end
  end
end

local function reveal(self, class, name, value)
  local recorder = self.world and self.world.recorder -- check_is_data has no world.
  return secrets.reveal(recorder and recorder.secrets or {}, C.neap_attr_find(class, name), value)
end

-- Converts a recorded { class name, parameters } to a layer of a stack description. Unlike a stack
-- file, a recording cannot name a layer that has to be searched for.
local function layer_of(self, recorded)
  local name = recorded[1]
  local class = self.classes[name] or classes.find(name)
    or errors.raise("no layer called '%s'%s", name, suggest.nearest(name, classes.names()))
  local given = keys.copy(recorded[2])
  for _, key in ipairs(keys.sorted(given)) do
    given[key] = reveal(self, class.class, tostring(key), given[key])
  end
  local layer = stacks.layer(class, given)
  for _, setting in ipairs(layer.settings) do
    setting.origin = (recorded.origins or {})[setting.name]
  end
  return rawset(layer, "origin", recorded.origin)
end

function actions.stack(self, entry)
  local list = { tostring(entry[4]) }
  note_edit(self, entry, entry[3])
  for index, layer in ipairs(entry[5]) do list[index + 1] = layer_of(self, layer) end
  self.stacks[entry[2]] = stacks.describe(function(s) return s.stack(entry[3])(list) end)
end

function actions.join(self, entry)
  local channel = self.sim:join(entry.group, { stack = self.stacks[entry.stack],
    name = entry.name, metadata = entry.metadata })
  if not channel then return end
  self.channels[entry[2]] = channel
  channel[PRIVATE].label = entry[2]
  channel[PRIVATE].pointer.origins.file = tostring(entry.file):match "^%x?%x?%x?%x?%x?%x?%x?%x?"
end

-- Returns the channel that a recording entry refers to, and the channel's private state.
local function channel_of(self, entry)
  local channel = self.channels[entry[2]]
  if not channel then self:diverged "the entry refers to an unknown channel" end
  return channel, channel[PRIVATE]
end

-- Replays the setting or removal of a message or batch callback. The application's callback is not
-- available, so a substitute repeats the calls that it made.
function actions.takes(self, entry)
  local _, private = channel_of(self, entry)
  local function handler(delivered)
    self:on_delivery(private)
    local observer = self.handlers[entry[2]]
    if observer and observer.message and entry[3] == "message" then observer.message(delivered) end
  end
  private.dispatcher:set_handler(entry[3], entry[4] and handler or nil)
end

local function play_command(self, entry)
  local _, private = channel_of(self, entry)
  if entry.to and not private.by_address[entry.to] then
    self:diverged(entry.to .. " is not a member")
  end
  commands.replay(private, entry)
end

for name in keys.each(commands.declared) do actions[name] = play_command end -- any order

function actions.change(self, entry)
  local channel, copy = channel_of(self, entry), keys.deep_copy(entry)
  for _, item in ipairs(copy[3]) do
    item[3] = reveal(self, attribute.layer(channel, item[1]).class, tostring(item[2]), item[3])
  end
  require("neap.channel.reconfig").replay(channel, copy)
end

function actions.edit(self, entry)
  local layer = entry[5] and layer_of(self, entry[5])
  local edit = require("neap.channel.layer_edit").new(entry[3], entry[4], entry.below, layer)
  require("neap.channel.reconfig").replay(channel_of(self, entry), entry, edit)
end

function actions.op(self, entry)
  local channel = channel_of(self, entry)
  local stack = channel.stack
  pcall(function() return stack[entry[3]][entry[4]](stack[entry[3]], unpack(entry[5])) end)
end

function actions.stop(self) self.world:stop() end

-- A "typed" entry is a line of REPL input. It needs no replay; its effects are recorded separately.
function actions.typed() end

-- Saves the text and time of an error that the recorded run raised, in self.raised. The error is
-- not raised again here.
function actions.raised(self, entry)
  self.raised = { text = entry[2], time = entry.time }
end

-- A "halt" entry marks where a breakpoint or single step stopped the recorded run. Nothing is left
-- to do here, because find_halt reads the entry in advance.
function actions.halt() end

-- Replays the return of a message callback that had yielded. During a replay, a suspended coroutine
-- stands in for that callback. Resuming it frees the messages and lets delivery continue.
function actions.returns(self, entry)
  local key = entry[2] .. " " .. entry[3]
  local co = self.waiting[key] or self:diverged "no callback is suspended in this delivery"
  self.waiting[key] = nil
  self.world:resume(co)
end

-- When a replay is itself being recorded, entries of these kinds are not copied to the new
-- recording, because the recorder generates them again.
local REGENERATED = { returns = true, halt = true }

local function perform(self, entry)
  self.index = self.index + 1
  local action = actions[entry[1]]
  if not action then recording.raise_at(entry, ("unknown entry kind '%s'"):format(entry[1])) end
  local recorder = self.world.recorder
  if recorder and not REGENERATED[entry[1]] then recorder:add_replayed(entry) end
  self.perform_depth = self.perform_depth + 1
  local ok, problem = pcall(action, self, entry)
  self.perform_depth = self.perform_depth - 1
  if not ok then recording.raise_at(entry, problem) end
end

-- ---- Code in a recording ------------------------------------------------------------------------

-- Describes the code that playing an entry would load, or returns nil.
local function describe_code(entry, use_current_layers)
  local kind, name, file = entry[1], tostring(entry[2]), tostring(entry.file)
  if kind == "guarantee" and entry.checker and not classes.find(tostring(entry.checker)) then
    return ("the checker '%s' of guarantee '%s'"):format(tostring(entry.checker), name)
  end
  if kind == "variant" then return ("the variant %s"):format(name) end
  if kind ~= "layer" and kind ~= "reload" then return nil end
  local class = classes.find(name)
  if entry.closure and not class then return ("layer '%s', from %s"):format(name, file) end
  if not entry.text then
    return not class and file:find "%.so$" and ("the plug-in %s"):format(file) or nil
  end
  local is_same = class and kind == "layer" and select(2, Recorder.source_of(class)) == entry.text
  if is_same or class and use_current_layers then return nil end
  return ("the source of layer '%s', from %s"):format(name, file)
end

-- Raises an error if a recording contains code, or names a layer that is not loaded. The latter
-- cannot wait until the entry is played: an error in a callback does not end a replay.
local function check_is_data(entries, use_current_layers)
  local lines = {}
  for _, entry in ipairs(entries) do
    local code = describe_code(entry, use_current_layers)
    if code then
      table.insert(lines, "  " .. format.printable(recording.location(entry) .. code, MAX_LINE))
    end
  end
  if lines[1] then
    errors.raise("the recording contains code, which can do anything that you can:\n%s\n"
      .. "if you trust its author, add the option --trust (in Lua: trust = true)",
      table.concat(lines, "\n"))
  end
  local scratch = { classes = {}, stacks = {}, notes = {}, use_current_layers = true }
  local function check_layers(entry)
    if entry[1] == "layer" or entry[1] == "stack" then actions[entry[1]](scratch, entry) end
    if entry[1] == "edit" and entry[5] then layer_of(scratch, entry[5]) end
  end
  for _, entry in ipairs(entries) do
    local ok, problem = pcall(check_layers, entry)
    if not ok then recording.raise_at(entry, problem) end
  end
end

-- ---- Positions ----------------------------------------------------------------------------------

--- Raises an error which says that the replay no longer matches the recording.
---@param reason string
function Player:diverged(reason)
  local index = self.perform_depth > 0 and self.index - 1 or self.index
  local entry = self.entries[index]
  error(("%sreplay diverged from the recording at %s: %s\n  entry %d: %s"):format(
    recording.location(entry), tostring(quantity.time(self.world:now())), reason, index,
    entry and recording.format_entry(entry) or "(end of the recording)"), 0)
end

local function raise_item_mismatch(self, entry)
  self:diverged(("the application has received %d items, expected %d"):format(
    self.world.items_taken, entry.after))
end

-- Tests whether the replay has reached the point at which `entry` was recorded. Raises an error if
-- the replay is already past that point.
local function is_due(self, entry)
  local world = self.world
  if not entry.after or entry.call or entry[1] == "idle" then return false end
  if entry.after < world.items_taken then raise_item_mismatch(self, entry) end
  -- Such a call may create items, which the recorded run took only after the next engine step.
  if entry.drained and world.draining then return false end
  if not entry.at then return entry.after == world.items_taken end
  local now = world:now()
  if entry.at < now then self:diverged "the time of the entry has already passed" end
  if not world.quiet or entry.at > now then return false end
  if entry.after > world.items_taken then raise_item_mismatch(self, entry) end
  return true
end

--- Repeats the recorded calls that are due now, except those made from a message callback.
function Player:play_due()
  local world = self.world
  repeat
    world:run_ready() -- The call that was just replayed may have woken coroutines.
    local entry = self.entries[self.index]
    local due = entry and is_due(self, entry)
    if due then perform(self, entry) end
  until not due
end

-- Repeats the calls that the application made in invocation number `call` of a channel's message
-- callback, or just after it if `late` is true. If the original callback yielded, this function
-- also yields, until the recording says that the callback returned.
local function play_delivery(self, private, call, late)
  local label = private.label
  while true do
    local entry = self.entries[self.index]
    if not entry or entry.by ~= label or entry.call ~= call or (entry.late or false) ~= late then
      return
    end
    if entry[1] == "waits" then
      self.index = self.index + 1
      self.waiting[label .. " " .. call] = coroutine.running()
      coroutine.yield()
      return
    end
    perform(self, entry)
  end
end

--- Replaces the application's message callback and repeats the calls that it made. May yield.
---@param private table the channel's private state
function Player:on_delivery(private)
  play_delivery(self, private, private.dispatcher.deliveries, false)
end

--- Repeats the calls that the application made just after a message callback returned.
---@param private table the channel's private state
---@param call integer which invocation of the channel's callback returned, counting from 1
function Player:after_delivery(private, call) play_delivery(self, private, call, true) end

--- Returns the time at which the engine must pause so that the next recording entry can be played.
---@return number time nanoseconds; math.huge if the entry is not tied to a time
function Player:next_time()
  local entry = self.entries[self.index]
  return entry and entry.at and entry[1] ~= "idle" and entry.at or FOREVER
end

--- Called when only background timers, such as heartbeats, remain. The recorded run may have kept
--- going at this point because a coroutine was sleeping. If so, returns `limit` capped at that
--- coroutine's wake-up time, and the wake-up time as `due`. Otherwise returns both unchanged.
---@param limit number time up to which the engine may run
---@param due number time of the next wake-up
---@return number limit
---@return number due
function Player:on_idle(limit, due)
  local entry = self.entries[self.index]
  if not entry or entry[1] ~= "idle" or entry.after ~= self.world.items_taken then
    return limit, due
  end
  self.index = self.index + 1
  return math.min(limit, entry.to), entry.to
end

-- ---- Playing ------------------------------------------------------------------------------------

--- Options of replay.open.
---@class neap.ReplayOptions: NeapStrict
---@field handlers? table<string, neap.Handlers> event handlers by member name, for example `{ ann =
---  { message = f } }`
---@field log? integer as for neap.sim
---@field report? boolean|string[] as for neap.sim
---@field record? string|true record the replay and any input that follows it, as for neap.sim
---@field now? boolean use the currently loaded Lua layers instead of their recorded source
---@field trust? boolean Run the Lua layers and load the plug-ins in the recording, with the rights
---  of this process. Not needed for a layer that is already loaded from the same source.

--- Creates a simulation that replays a recording. The application's code is not needed.
--- Advance it with player:play or `player.sim:run`. Any new input, such as a send, ends the replay
--- and the simulation continues from there. Raises an error if the recording contains code, unless
--- the option `trust` is set.
---
---     local replay = require "neap.sim.replay"
---     local player = replay.open(replay.read "bug.run")
---     assert(player:play() == "end" and player.same)
---@api replay.open
---@param entries neap.RecordingEntry[] result of replay.read or replay.parse
---@param options? neap.ReplayOptions
---@return neap.Player player
function replay.open(entries, options)
  options = Options.check("replay.open", options, OPTIONS)
  if not argument.is_list(entries, recording.is_entry) or not entries[1] then
    argument.reject("replay.open", "the entries", "a parsed recording", entries)
  end
  local header = entries[1]
  recording.check_header(header, "replay.open: the list of entries")
  if not options.trust then check_is_data(entries, options.now) end
  local ok, sim = pcall(Sim.new, { seed = header.seed, checking = header.checking,
    direct = header.direct, log = options.log, report = options.report, record = options.record })
  if not ok then recording.raise_at(header, sim) end
  local last = entries[#entries]
  local self = setmetatable({
    sim = sim, world = sim.world, entries = entries, channels = {}, notes = {},
    index = 2, -- index of the next entry to play; entries[1] is the recording's header
    stacks = {},  -- stack descriptions by their number in the recording
    classes = {}, -- recorded layer classes that override the loaded ones, by name
    closure_values = {}, -- shared by the layers that runtime/closure.lua has saved
    failure = last[1] == "end" and last.failure and { text = last.failure, time = last.failed_at },
    waiting = {}, -- coroutines of message callbacks that yielded, by channel and invocation number
    perform_depth = 0, -- positive while a recorded call is being repeated
    handlers = options.handlers or {}, use_current_layers = options.now,
    end_time = last[1] == "end" and last.time or FOREVER,
  }, Player)
  if entries.truncated_at then
    self.notes[1] = entries.truncated_at .. ": the last line is truncated and was ignored"
  end
  sim.world.player, sim.world.tracks_input = self, true
  return self
end

--- Ends the replay and discards the remaining entries. The simulation continues on its own.
function Player:detach()
  local world = self.world
  self.detached, world.player, world.tracks_input = true, nil, world.recorder ~= nil
end

--- Parses a recording and plays it to the end. Raises an error if it is malformed or diverges.
---@api replay.play
---@param text string contents of a recording
---@param options? neap.ReplayOptions
---@return neap.Player player its simulation is still open
function replay.play(text, options)
  local player = replay.open(replay.parse(text), options)
  player:play()
  return player
end

-- Ends the replay. `entry` is the recording's final "end" entry, if it has one; its hash and time
-- are compared with those of the replay.
local function finish(self, entry)
  self:detach()
  if not entry then return end
  self.hash, self.recorded_hash = self.sim:hash(), entry.hash
  self.same = self.hash == entry.hash and self.world:now() == entry.time
end

-- Looks ahead in the recording for a breakpoint or single step that stopped the sim:run or
-- sim:settle now being replayed. Returns the engine's progress counters at that point, or nil.
local function find_halt(self)
  local index = self.index
  while self.entries[index] and self.entries[index].after do index = index + 1 end
  local entry = self.entries[index]
  return entry and entry[1] == "halt" and { steps = entry.steps, items = entry.items } or nil
end

-- Tests whether the simulation is at `position`, a point where the recorded run halted. This tells
-- a recorded halt from a breakpoint that the user set during the replay.
local function is_at(self, position)
  local steps, items = self.world:position()
  return position and position.steps == steps and position.items == items
end

-- Repeats a recorded sim:step call that ended because the simulation had no more work. The time
-- limit `goal` is checked in Lua after each step. Given that limit, the C simulator would wrongly
-- advance the clock to `goal` on running out of work.
local function drive_until_idle(world, goal)
  local result = world:drive(FOREVER, false, nil, { once = true, again = function()
    return not core.halted(world.handle) and world:now() <= goal
  end })
  return world:now() > goal and "time" or result
end

-- Continues the recorded sim:run or sim:settle call that is being replayed. Returns nil when the
-- call is complete, "time" if time `limit` comes first, or "stop" at a breakpoint or player:stop.
local function drive(self, limit)
  local entry = self.driving
  local to = math.min(entry.to or FOREVER, self.end_time)
  local goal = math.min(to, limit)
  local position = find_halt(self)
  local result
  if entry[1] == "run" and not entry.to and not position then
    result = drive_until_idle(self.world, goal)
  else
    result = self.world:drive(goal, entry[1] == "settle", nil, position)
  end
  if self.stopped or result == "halt" and not is_at(self, position) then return "stop" end
  if result == "time" and goal < to then return "time" end
  if result == "time" and to < (entry.to or FOREVER) then
    self:diverged "the run continues past the recorded end time"
  end
  self.driving = nil
  local next_entry = self.entries[self.index]
  if next_entry and next_entry.after then
    self:diverged "the position of the entry was never reached"
  end
end

-- Plays the next entry while the event loop is not running.
local function play_next(self)
  local entry = self.entries[self.index]
  if not entry or entry[1] == "end" then return finish(self, entry) end
  if entry[1] ~= "run" and entry[1] ~= "settle" then return perform(self, entry) end
  self.driving, self.index = entry, self.index + 1
end

--- Continues the replay. Raises an error if it diverges from the recording.
---@api player:play
---@param time? number virtual time at which to pause, in nanoseconds (default: play to the end)
---@return string reason "end", "time" or "stop" (a breakpoint or player:stop)
function Player:play(time)
  local limit = time or FOREVER
  self.stopped = false
  while not self.detached do
    local result = self.driving and drive(self, limit)
    if result then return result end
    local entry = self.entries[self.index]
    local is_over = self.world:now() >= limit and limit ~= (self.failure and self.failure.time)
    -- A failure follows the calls that were made at its time, so those are still played.
    if is_over and entry and entry[1] ~= "end" then return "time" end
    play_next(self)
  end
  return "end"
end

--- Advances the replay by one engine step, after repeating the recorded calls that precede it.
--- The parameters and the result are those of World:drive.
function Player:step(goal, stepping)
  while not self.detached do
    local entry = self.driving
    if entry then
      local position, to = find_halt(self), entry.to or FOREVER
      local result = self.world:drive(math.min(to, goal), entry[1] == "settle", nil, { once = true,
        again = stepping.again, steps = position and position.steps,
        items = position and position.items })
      if result ~= "halt" and goal < to then return result end
      if result ~= "halt" or is_at(self, position) then self.driving = nil end
      if result == "halt" then return result end
    else
      play_next(self)
    end
  end
  return self.world:drive(goal, false, nil, stepping)
end

--- Makes player:play return "stop" as soon as possible. Call it from a handler.
---@api player:stop
function Player:stop()
  self.stopped = true
  self.world:stop()
end

public.class(Player, "player", "pass options to replay.open")
public.module(replay, "replay")

return replay
