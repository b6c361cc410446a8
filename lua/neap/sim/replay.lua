-- replay: plays a run that was kept (record.lua) again, to the same hash.
--
-- The channels are real ones, driven as always, but nothing of the application runs: what it did is
-- done by entries, each at its place.  The world asks for them,
--
--     after a row, and when nothing is left to do       gap()
--     inside and right after a taking of messages       called(), late()
--     for how long to step at most                      due(), idle()
--
-- so C gets the calls of the kept run, in their order.  An entry whose place does not come is told:
-- then the program is another than the one that was kept.  What somebody else does meanwhile (at
-- the prompt) leaves the record, and the entries behind are not played.

local C = require "neap.base.cdef"
local PRIVATE = require "neap.runtime.private"
local Record = require "neap.runtime.recorder"
local Sim = require "neap.sim"
local aliases = require "neap.base.aliases"
local classes = require "neap.stack.classes"
local core = require "neap.core"
local events = require "neap.runtime.events"
local files = require "neap.sim.recording"
local errors = require "neap.base.errors"
local stacks = require "neap.stack"

local replay = {}

local FOREVER = math.huge

local Player = {}
Player.__index = Player

replay.parse, replay.read, replay.shown = files.parse, files.read, files.shown

-- ---- what entries do ----------------------------------------------------------------------------

local acts = {}

-- Calls of the sim, by their own names; what was a mistake then is one now.
for _, name in ipairs(Sim.WATCHED) do
  acts[name] = function(player, entry) pcall(Sim[name], player.sim, unpack(entry, 2)) end
end

-- The class that the kept text of a layer makes; the name stays with whoever had it.
local function class_of(entry)
  local name, before = entry[2], classes.find(entry[2])
  local chunk, problem = loadstring(entry.text, "@" .. tostring(entry.file))
  if not chunk then errors.raise("%s: %s", name, problem) end
  chunk()
  local class = classes.find(name)
  if class == before then errors.raise("%s makes no layer %s", tostring(entry.file), name) end
  if before then classes.add(before) end
  return class
end

-- A layer in Lua is as it was kept, also when its file has changed since: player.notes says so.
function acts.layer(self, entry)
  local name, class = entry[2], classes.find(entry[2])
  if class and entry.text and not self.now and select(2, Record.source_of(class)) ~= entry.text then
    table.insert(self.notes, ("%s is as it was kept; it has changed since"):format(name))
    self.classes[name] = class_of(entry)
  elseif not class and entry.text then
    class_of(entry)
  elseif not class and tostring(entry.file):find "%.so$" then
    require("neap.stack.classes").plugin(entry.file)
  elseif not class then
    errors.raise("the layer %s is not there: it was made in %s", name, tostring(entry.file))
  end
end

-- It had new code from here on.
function acts.reload(self, entry)
  local running, kept = {}, entry.text and not self.now
  local new = kept and class_of(entry) or classes.find(entry[2])
  for _, instance in ipairs(require("neap.layer").instances(entry[2])) do
    if instance.c.layer.stack.world == self.world.pointer then table.insert(running, instance) end
  end
  require("neap.layer.reload").adopt(running, new)
end

function acts.stack(self, entry)
  self.stacks[entry[2]] = stacks.describe(function(s)
    local list = { entry[4] }
    for index, layer in ipairs(entry[5]) do
      local class = self.classes[layer[1]]
      list[index + 1] = class and stacks.layer(class, layer[2]) or s[layer[1]](layer[2])
    end
    return s.stack(entry[3])(list)
  end)
end

function acts.join(self, entry)
  local channel = self.sim:join(entry.cluster, { stack = self.stacks[entry.stack],
    name = entry.name })
  if not channel then return end
  self.channels[entry[2]] = channel
  channel[PRIVATE].label = entry[2]
end

-- The channel of an entry, and what is inside it.
local function channel_of(self, entry)
  local channel = self.channels[entry[2]]
  if not channel then self:astray "there is no such channel" end
  return channel, channel[PRIVATE]
end

function acts.takes(self, entry)
  local channel, inside = channel_of(self, entry)
  local function handler(given)
    self:called(inside, given)
    local shown = self.handlers[entry[2]]
    if shown and shown.message and entry[3] == "message" then shown.message(given) end
  end
  inside.handlers[entry[3]] = entry[4] and handler or nil
  return channel
end

function acts.serve(self, entry)
  local _, inside = channel_of(self, entry)
  inside.dispatcher:deliver_waiting()
end

function acts.policy(self, entry)
  local _, inside = channel_of(self, entry)
  if inside.pointer then C.neap_bind_set_policy(inside.pointer, entry[3]) end
end

function acts.ordered(self, entry)
  local _, inside = channel_of(self, entry)
  require("neap.channel.policy").order(inside.pointer, entry[3], entry[4])
end

local function peer_of(self, inside, address)
  if address == nil then return nil end
  return inside.by_address[address] or self:astray(address .. " is no member")
end

function acts.send(self, entry)
  local _, inside = channel_of(self, entry)
  inside.sender:try {
    body = entry.body, flags = entry.flags or 0, stream = entry.to or "all",
    to = peer_of(self, inside, entry.to), no_loopback = entry.no_loopback, rsvp = entry.rsvp,
    ack_on = entry.ack_on, timeout = entry.timeout, flush = entry.flush,
  }
end

function acts.leave(self, entry)
  local _, inside = channel_of(self, entry)
  core.leave(inside.world.handle, inside.id)
end

function acts.close(self, entry) channel_of(self, entry):close() end

function acts.change(self, entry)
  require("neap.channel.reconfig").replay(channel_of(self, entry), entry)
end

function acts.undone(self, entry)
  local _, inside = channel_of(self, entry)
  if inside.pointer then C.neap_bind_journal_undone(inside.pointer, entry[3]) end
end

function acts.op(self, entry)
  local channel = channel_of(self, entry)
  local stack = channel.stack
  pcall(function() return stack[entry[3]][entry[4]](stack[entry[3]], unpack(entry[5])) end)
end

function acts.state(self, entry)
  local _, inside = channel_of(self, entry)
  inside.state:send_event(aliases.resolve(aliases.state_opcodes, entry[3]), entry[4],
    entry.bytes, entry.time, peer_of(self, inside, entry.to))
end

function acts.digest(self, entry)
  local _, inside = channel_of(self, entry)
  local event = events.describe(aliases.resolve(aliases.state_opcodes, entry[3]))
  core.state_digest(inside.world.handle, inside.id, event.kind, entry[4])
end

function acts.drained(self, entry)
  local _, inside = channel_of(self, entry)
  C.neap_bind_drained(inside.pointer, entry[3], entry[4])
end

function acts.pick(self, entry)
  local _, inside = channel_of(self, entry)
  inside.rpc:replay_pick(entry[3], entry[4])
end

function acts.stop(self) self.world:stop() end

-- What led to the entries behind it, for who reads the file.
function acts.typed() end

-- The program's error, of which nothing is here but its text.
function acts.raised(self, entry)
  self.raised = { text = entry[2], time = entry.time }
end

-- What the drive before it looked for.
function acts.halt() end

-- A callback that waited returns: its messages go, and the next ones are taken.
function acts.returns(self, entry)
  local key = entry[2] .. " " .. entry[3]
  local co = self.waiting[key] or self:astray "no callback waits"
  self.waiting[key] = nil
  self.world:resume(co)
end

-- Entries that a recorder makes by itself.
local TOLD = { returns = true, halt = true }

local function perform(self, entry)
  self.at = self.at + 1
  local act = acts[entry[1]]
  if not act then files.told(entry, ("a kept run has no entry '%s'"):format(entry[1])) end
  local recorder = self.world.recorder
  if self.watch then self.watch(entry, self.world:now()) end
  if recorder and not TOLD[entry[1]] then recorder:add_replayed(entry) end
  self.acting = self.acting + 1
  local ok, problem = pcall(act, self, entry)
  self.acting = self.acting - 1
  if not ok then files.told(entry, problem) end
  if self.at > self.last then self.world:stop() end
end

-- ---- places -------------------------------------------------------------------------------------

-- The run went another way than the one that was kept.
function Player:astray(why)
  local at = self.acting > 0 and self.at - 1 or self.at
  local entry = self.entries[at]
  error(("%sthe run goes another way than it was kept, at %s: %s\n  entry %d: %s"):format(
    files.at(entry), tostring(require("neap.base.quantity").time(self.world:now())), why, at,
    entry and replay.shown(entry) or "the end"), 0)
end

-- Is its place between these two calls of C's?
local function is_here(self, entry)
  local world = self.world
  if not entry.after or entry.call or entry[1] == "idle" then return false end
  if entry.after < world.items_taken then self:astray(("after %d rows"):format(world.items_taken)) end
  if not entry.at then return entry.after == world.items_taken end
  local now = world:now()
  if entry.at < now then self:astray "its time has passed" end
  if not world.quiet or entry.at > now then return false end
  if entry.after > world.items_taken then self:astray(("after only %d rows"):format(world.items_taken)) end
  return true
end

-- Entries whose place is here.
function Player:gap()
  local world = self.world
  repeat
    world:run_ready() -- What the entry before it left to do.
    local entry = self.entries[self.at]
    local here = entry and is_here(self, entry)
    if here then perform(self, entry) end
  until not here
end

-- A taking of this channel's callbacks: what happened inside it.
local function taking(self, inside, call, late, given)
  local label = inside.label
  while true do
    local entry = self.entries[self.at]
    if not entry or entry.by ~= label or entry.call ~= call or (entry.late or false) ~= late then
      return
    end
    if entry[1] == "waits" then
      self.at = self.at + 1
      if self.watch then self.watch(entry, self.world:now(), given) end
      self.waiting[label .. " " .. call] = coroutine.running()
      coroutine.yield()
      return
    end
    perform(self, entry)
  end
end

function Player:called(inside, given)
  taking(self, inside, inside.dispatcher.deliveries, false, given)
end

function Player:late(inside, call) taking(self, inside, call, true) end

-- When the next entry is due that waits for its time.
function Player:due()
  local entry = self.entries[self.at]
  return entry and entry.at and entry[1] ~= "idle" and entry.at or FOREVER
end

-- Nothing but background work is left: until when it goes on all the same.
function Player:idle(limit, due)
  local entry = self.entries[self.at]
  if not entry or entry[1] ~= "idle" or entry.after ~= self.world.items_taken then return limit, due end
  self.at = self.at + 1
  return math.min(limit, entry.to), entry.to
end

-- ---- playing ------------------------------------------------------------------------------------

-- Begins to play entries; options: handlers = { ann = { message = f } }, log = packets,
-- report = true (watched for one), record = true (it can be kept as it goes on from here),
-- now = true: layers in Lua are those of now,
-- watch = f(entry, time, message or nil): called before each is done,
-- stop = true: it is not driven on behind the last.
function replay.open(entries, options)
  options = aliases.translate(aliases.options.sim, options)
  options = options or {}
  local head = entries[1]
  local ok, sim = pcall(Sim.new, { seed = head.seed, checking = head.checking,
    direct = head.direct, log = options.log, report = options.report, record = options.record })
  if not ok then files.told(head, sim) end
  local last = entries[#entries]
  local self = setmetatable({
    sim = sim, world = sim.world, entries = entries, at = 2, stacks = {}, channels = {},
    waiting = {}, acting = 0, notes = {}, classes = {}, now = options.now,
    handlers = options.handlers or {},
    ends = last[1] == "end" and last.time or FOREVER,
    watch = options.watch, last = options.stop and #entries or FOREVER,
  }, Player)
  self.notes[1] = entries.cut and entries.cut .. " is cut short, and was left out"
  sim.world.player, sim.world.tracks_input = self, true
  return self
end

-- From here on nothing is played.
local function leave(self)
  local world = self.world
  self.over, world.player, world.tracks_input = true, nil, world.recorder ~= nil
end

-- Plays all of a text; the player, whose sim is open.
function replay.play(text)
  local player = replay.open(replay.parse(text))
  player:play()
  return player
end

-- The run is at its end; does it show the same hash?
local function ended(self, entry)
  leave(self)
  if not entry then return end
  self.hash, self.wanted = self.sim:hash(), entry.hash
  self.same = self.hash == entry.hash and self.world:now() == entry.time
end

-- Where the present drive halted, if it did: what was done inside it comes before that.
local function place_of_halt(self)
  local at = self.at
  while self.entries[at] and self.entries[at].after do at = at + 1 end
  local entry = self.entries[at]
  return entry and entry[1] == "halt" and { steps = entry.steps, items = entry.items } or nil
end

-- Or is it a stop of now?
local function is_at(self, place)
  local steps, items = core.sim_position(self.world.handle)
  return place and place.steps == steps and place.items == items
end

-- A step that found nothing left to happen has no time to go to: a goal would move the clock.
local function drive_dry(world, goal)
  local result = world:drive(FOREVER, false, nil, { once = true, again = function()
    return not core.halted(world.handle) and world:now() <= goal
  end })
  return world:now() > goal and "time" or result
end

local function drive(self, limit)
  local entry = self.driving
  local to = math.min(entry.to or FOREVER, self.ends)
  local goal = math.min(to, limit)
  local place = place_of_halt(self)
  local result = entry[1] == "run" and not entry.to and not place and drive_dry(self.world, goal)
    or self.world:drive(goal, entry[1] == "settle", nil, place)
  if self.stopped or result == "halt" and not is_at(self, place) then return "stop" end
  if result == "time" and goal < to then return "time" end
  if result == "time" and to < (entry.to or FOREVER) then
    self:astray "it goes on when it should have ended"
  end
  self.driving = nil
  local next_entry = self.entries[self.at]
  if next_entry and next_entry.after then self:astray "its place did not come" end
end

-- Plays on, at most until this time (nil: to the end): "end", "time"; or "stop": after stop(), or
-- because something stopped it (stopping.lua).
function Player:play(limit)
  limit = limit or FOREVER
  self.stopped = false
  while not self.over do
    local result = self.driving and drive(self, limit)
    if result then return result end
    local entry = self.entries[self.at]
    local is_drive = entry and (entry[1] == "run" or entry[1] == "settle")
    if not entry or entry[1] == "end" or is_drive and self.at == self.last then
      ended(self, not is_drive and entry)
    elseif self.world:now() >= limit then
      return "time"
    elseif is_drive then
      self.driving = entry
      self.at = self.at + 1
    else
      perform(self, entry)
    end
  end
  return "end"
end

-- One thing, as World:drive does it with `how.once`; entries on the way to it are done.
function Player:once(goal, how)
  while not self.over do
    local entry = self.driving or self.entries[self.at]
    if self.driving then
      local place, to = place_of_halt(self), entry.to or FOREVER
      local result = self.world:drive(math.min(to, goal), entry[1] == "settle", nil, { once = true,
        again = how.again, steps = place and place.steps, items = place and place.items })
      if result ~= "halt" and goal < to then return result end
      if result ~= "halt" or is_at(self, place) then self.driving = nil end
      if result == "halt" then return result end
    elseif not entry or entry[1] == "end" then
      ended(self, entry)
    else
      if entry[1] == "run" or entry[1] == "settle" then
        self.driving, self.at = entry, self.at + 1
      else
        perform(self, entry)
      end
    end
  end
  return self.world:drive(goal, false, nil, how)
end

-- From inside: play() returns as soon as it can.
function Player:stop()
  self.stopped = true
  self.world:stop()
end

-- Somebody else does something: what was kept of the rest is not played.  How many entries that is.
function Player:leave()
  leave(self)
  return #self.entries - self.at + 1
end

return replay
