-- scene: what can be seen from here.
--
-- Of a simulated world that is everything: each member, and what was done to it.  Of a live one it
-- is the members of this process, and what they know of others.  All of it is only looked at: no
-- message is sent and no stack runs, so a run is the same whether somebody asked or not.

local C = require "neap.base.cdef"
local PRIVATE = require "neap.runtime.private"
local attribute = require "neap.runtime.attribute"
local core = require "neap.core"
local ffi = require "ffi"
local quantity = require "neap.base.quantity"

local Scene = {}
Scene.__index = Scene

local NAMED = 6 -- members that a sentence names

local function own_of(channel) return channel[PRIVATE] end
Scene.inside = own_of

function Scene.of(world)
  local scene = setmetatable({ world = world, sim = world.is_sim and world.sim or nil,
    channels = {}, by_name = {}, read_once = {} }, Scene)
  for id = 1, world.last_id or 0 do
    local channel = world.channels[id]
    local inside = channel and own_of(channel)
    if inside and not inside.closed and inside.pointer.stack ~= nil then
      table.insert(scene.channels, channel)
      local key = channel.cluster .. "\0" .. channel.name
      scene.by_name[key] = scene.by_name[key] or channel
    end
  end
  return scene
end

-- The member of this name in that group, if it can be seen.
function Scene:member(name, cluster)
  return self.by_name[cluster .. "\0" .. name]
end

-- What f gives, once for each channel and key: while one looks nothing changes.
local function once(scene, channel, key, f)
  local known = scene.read_once[channel] or {}
  scene.read_once[channel] = known
  if known[key] == nil then known[key] = f() end
  return known[key]
end

-- ---- layers -------------------------------------------------------------------------------------

-- The layer made from this class, by the name it has in the stack; or nil.
local function layer_of(channel, class)
  local pointer, index = own_of(channel).pointer, 0
  local layer = pointer and C.neap_bind_layer_at(pointer, index)
  while layer ~= nil do
    if ffi.string(layer.class.name) == class then return layer, ffi.string(layer.name) end
    index = index + 1
    layer = C.neap_bind_layer_at(pointer, index)
  end
end

function Scene.layer(_, channel, class)
  local _, name = layer_of(channel, class)
  return name
end

-- Layers of a channel that are written in Lua: { name, instance }.
function Scene.instances(channel)
  local pointer, list, index = own_of(channel).pointer, {}, 0
  local layer = pointer and C.neap_bind_layer_at(pointer, index)
  while layer ~= nil do
    local instance = require("neap.layer").instance(layer)
    if instance then list[#list + 1] = { name = ffi.string(layer.name), instance = instance } end
    index = index + 1
    layer = C.neap_bind_layer_at(pointer, index)
  end
  return list
end

-- An attribute as one reads it at the prompt; nil where there is no such layer.
function Scene.read(_, channel, class, name)
  local layer = layer_of(channel, class)
  local attr = layer and C.neap_bind_attr_find(layer.class, name)
  if attr ~= nil and layer then return attribute.read(layer, attr) end
end

-- The same as a plain number: nanoseconds, bytes, a count; 0 where there is none.
function Scene:number(channel, class, name)
  local value = self:read(channel, class, name)
  if quantity.is(value) then value = value.number end
  return tonumber(value) or 0
end

-- What an operation that only reads says, line by line.
function Scene:lines(channel, class, op, argument)
  local name, list = self:layer(channel, class), {}
  local text = name and core.look(self.world.handle, own_of(channel).id, name, op, argument)
  for line in (text or ""):gmatch "[^\n]+" do list[#list + 1] = line end
  return list
end

-- "bob low=1 has=4 full" as { name = "bob", low = "1", has = "4", full = true }.
local function row_of(line)
  local name, rest = line:match "^(.-) (%w+=.*)$"
  local row = { name = name or line }
  for word in (rest or ""):gmatch "%S+" do
    local key, value = word:match "^(%w+)=(.*)$"
    row[key or word] = value and (tonumber(value) or value) or true
  end
  return row
end

-- Rows of an operation such as nakack's `windows`, by name.
function Scene:rows(channel, class, op)
  local found = once(self, channel, class .. "." .. op, function()
    local lines = self:lines(channel, class, op)
    if lines[#lines] and lines[#lines]:find "^... and more" then -- Each by its name.
      lines = {}
      for index, name in ipairs(channel:view() and channel:view().members or {}) do
        lines[index] = self:lines(channel, class, op, name)[1]
      end
    end
    local rows, by_name = {}, {}
    for index, line in ipairs(lines) do
      rows[index] = row_of(line)
      by_name[rows[index].name] = by_name[rows[index].name] or rows[index]
    end
    return { rows, by_name }
  end)
  return found[1], found[2]
end

function Scene:stream(channel, sender)
  local _, rows = self:rows(channel, "nakack", "windows")
  return rows[sender]
end

-- Sends of a member that wait for answers, oldest first.
function Scene:waiting(channel)
  local rows = {}
  for index, line in ipairs(self:lines(channel, "rsvp", "waiting")) do
    local row = row_of("send " .. line)
    row.age, row.left = quantity.ns(row.age), row.left and quantity.ns(row.left)
    row.names = {}
    for name in tostring(row.missing):gmatch "[^,]+" do table.insert(row.names, name) end
    rows[index] = row
  end
  return rows
end

-- How long ago `name` was heard by this member, and if it suspects it; nil: it does not watch.
function Scene:heard(channel, name)
  local ages = once(self, channel, "ages", function()
    local by_name = {}
    for _, line in ipairs(self:lines(channel, "fd_all", "ages")) do
      local who, age, rest = line:match "^(.-) (%d[%w.]*)(.*)$"
      if who then
        by_name[who] = { tonumber(quantity.ns(age)), rest:find "suspected" ~= nil }
      end
    end
    return by_name
  end)
  local found = ages[name]
  if found then return found[1], found[2] end
end

-- Where sends to `name` (nil: to all) are bounded; rows as core.gate gives them, or nil.
function Scene:gate(channel, name)
  local inside = own_of(channel)
  if not name then return core.gate(self.world.handle, inside.id) end
  local view = inside.view
  for index, member in ipairs(view and view.members or {}) do
    if member == name then return core.gate(self.world.handle, inside.id, view.addresses[index]) end
  end
end

function Scene:inboxes(channel) return core.inboxes(self.world.handle, own_of(channel).id) end

-- ---- what was done to a simulation --------------------------------------------------------------

-- "paused", "killed", or nil.
function Scene:fate(name) return self.sim and core.sim_fate(self.world.handle, name) end

function Scene:is_cut(from, to)
  return self.sim ~= nil and core.sim_is_cut(self.world.handle, from, to)
end

-- The share of packets that get lost on this way.
function Scene:loss(from, to)
  return self.sim and tonumber(core.sim_get(self.world.handle, "loss", from, to)) or 0
end

-- Rules that have hit between these two, and may again: { id, what, given, hits }.
function Scene:rules(from, to)
  local list = {}
  for id, rule in ipairs(self.sim and self.sim.ruled or {}) do
    local given = rule.given
    local fits = (given.from == nil or given.from == from) and (given.to == nil or given.to == to)
    local hits = fits and core.sim_hits(self.world.handle, id) or 0
    if hits > 0 and hits < (given.times or math.huge) and not rule.cleared then
      list[#list + 1] = { id = id, what = rule.what, given = given, hits = hits }
    end
  end
  return list
end

-- ---- words --------------------------------------------------------------------------------------

-- 1.0 s, 12.3 ms: how long something has been so.
function Scene.time(ns)
  ns = tonumber(ns)
  if ns >= 1e9 then return ("%.1f s"):format(ns / 1e9) end
  return ("%.1f ms"):format(ns / 1e6)
end

-- 40 s: what something is set to.
function Scene.set_to(value)
  return (tostring(value):gsub("(%d)(%a)", "%1 %2", 1))
end

function Scene.names(list)
  if #list < 2 then return list[1] or "nobody" end
  if #list > NAMED then
    return ("%s and %d more"):format(table.concat(list, ", ", 1, NAMED - 1), #list - NAMED + 1)
  end
  return table.concat(list, ", ", 1, #list - 1) .. " and " .. list[#list]
end

return Scene
