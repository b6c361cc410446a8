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
local result = require "neap.runtime.result"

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

function Scene:inspect(channel, class, op)
  return once(self, channel, class .. "." .. op, function()
    local name = self:layer(channel, class)
    return name and result.decode(core.inspect(self.world.handle, own_of(channel).id, name, op))
      or result.wrap {}
  end)
end

function Scene:stream(channel, sender)
  return self:inspect(channel, "nakack", "windows"):get(sender)
end

function Scene:waiting(channel) return self:inspect(channel, "rsvp", "list_pending") end

function Scene:heard(channel, name)
  local found = self:inspect(channel, "fd_all", "last_heard"):get(name)
  if found then return found.age.ns, found.suspected end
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
  ns = tonumber(quantity.is(ns) and ns.ns or ns)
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
