local Channel = require "neap.channel"
local PRIVATE = require "neap.runtime.private"
local Sim = require "neap.sim"
local World = require "neap.runtime.world"
local capture = require "neap.runtime.capture"
local input = require "neap.runtime.stdin"
local layer = require "neap.layer"
local map = require "neap.blocks.map"
local errors = require "neap.base.errors"
local quantity = require "neap.base.quantity"
local stack = require "neap.stack"

local neap = {}

-- The world of whoever asks: the one that runs, or the prompt's.
local function world_for(what)
  local world = World.current() or neap.repl_world
  if not world then
    errors.raise("%s is called inside neap.run(function() ... end) or sim:spawn", what)
  end
  return world
end

-- Joins a group; returns when the first view is there.  nil, code, detail.
function neap.join(cluster, options)
  return Channel.join(world_for "join", cluster, options)
end

-- A replicated map (neap/blocks/map.lua): joins and takes it, then returns.  nil, code, detail.
function neap.map(group, options)
  return map(neap.join, group, options)
end

local function calls_of(channel, what)
  local inside = type(channel) == "table" and channel[PRIVATE]
  if not inside then errors.raise("%s takes a channel first: neap.%s(ann, ...)", what, what) end
  return inside.calls
end

-- Asks a member, or all (`to` nil), what it serves under this name, and waits: its answer, or nil,
-- code, detail; of all a row for each.
function neap.call(channel, to, name, args, options)
  return calls_of(channel, "call"):call(to, name, args, options)
end

-- Answers calls of this name: f(args, from).
function neap.serve(channel, name, f)
  return calls_of(channel, "serve"):serve(name, f)
end

-- As assert, for results: what is raised has the detail too, "timeout: missing cho".
function neap.assert(ok, ...)
  if ok then return ok, ... end
  local code, detail = ...
  if type(detail) == "table" and detail.missing and detail.missing[1] then
    detail = "missing " .. table.concat(detail.missing, ", ")
  elseif type(detail) == "table" and not getmetatable(detail) then
    detail = nil
  end
  errors.raise("%s%s", tostring(code or "failed"), detail and ": " .. tostring(detail) or "")
end

function neap.spawn(f, ...)
  if type(f) ~= "function" then errors.raise("spawn takes a function") end
  world_for("spawn"):spawn(f, nil, ...)
end

function neap.sleep(time)
  local world = world_for "sleep"
  local length = quantity.ns(time)
  world:must_wait "sleep"
  world:wait(world:waiter(), length)
end

-- Nanoseconds on the world's clock.
function neap.now()
  return world_for("now"):now()
end

function neap.stop()
  world_for("stop"):stop()
end

-- What all members in here send and get, into a pcapng file; false ends it.
function neap.capture(path, options)
  return capture(world_for "capture", path, options)
end

-- The next line of the standard input, nil at its end; the group goes on meanwhile.
function neap.read_line()
  return input.read_line(world_for "read_line")
end

neap.sim = Sim.new
neap.stack = stack.describe
neap.layer = layer.make
neap.param, neap.gauge, neap.counter = layer.param, layer.gauge, layer.counter

return neap
