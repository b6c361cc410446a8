-- A cache in every nginx worker, whose keys a request can invalidate on all hosts.

local neap = require "neap"
local nginx = require "neap.nginx"

local entries = require("resty.lrucache").new(10000)
local fills = setmetatable({}, { __mode = "v" }) -- By key, a token that its current loads share.
local is_usable = false -- All members tell this worker of their invalidations.
local resets = 0

local function forget(msg)
  entries:delete(msg.body)
  fills[msg.body] = nil
end

local function clear()
  is_usable, resets = false, resets + 1
  entries:flush_all()
  for key in pairs(fills) do fills[key] = nil end
end

-- After a join, a rejoin or a merge, this worker may have missed invalidations. Other members may
-- not even know it yet, so it bypasses the cache until all have confirmed a message from it.
local function start_over(channel)
  clear()
  local reset = resets
  while not channel:send("", { rsvp = true }) do neap.sleep "100ms" end
  if reset == resets then is_usable = true end
end

local member = nginx.start(function()
  local channel = neap.assert(neap.join("cache", { stack = "lan", on = { message = forget } }))
  local address = channel.address
  channel:on("view", function(view)
    if not view.merged and channel.address == address then return end
    address = channel.address
    clear()
    neap.spawn(start_over, channel)
  end)
  neap.on_shutdown(clear)
  neap.spawn(start_over, channel)
  return channel
end, { repl = true })

local cache = {}

-- Returns the value of a key. load(key) reads it from the database, and may wait.
function cache.get(key, load)
  assert(type(key) == "string", "the key must be a string")
  if not is_usable then return load(key) end
  local value = entries:get(key)
  if value then return value end
  local fill = fills[key] or {}
  fills[key] = fill
  value = load(key)
  if fills[key] == fill then entries:set(key, value) end -- Otherwise it was invalidated meanwhile.
  return value
end

-- Call this after changing the database. Returns true once all members have forgotten the key.
function cache.invalidate(key) return member:send(key, { rsvp = true }) end

return cache
