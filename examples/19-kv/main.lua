-- A replicated key-value store with an HTTP interface. See README.md for how to run it.
--
--     GET, PUT, DELETE /keys/KEY    a write is answered when the replicas have applied it
--     GET /health, /ready           whether the process is running, and whether it serves keys
--     GET /metrics                  in the Prometheus text format

local http = require "http"
local neap = require "neap"
local uv = require "luv"

local function number_setting(name, default)
  return assert(tonumber(os.getenv(name) or default), name .. " must be a number")
end

local NAME = os.getenv "KV_NAME" or uv.os_gethostname()
local ADDRESS = os.getenv "KV_ADDRESS" or "127.0.0.1"
local PORT = number_setting("KV_PORT", 8080)
local MIN_REPLICAS = number_setting("KV_MIN_REPLICAS", 2) -- A majority of up to three nodes.
local STACK = arg[0]:gsub("[^/]*$", os.getenv "KV_PEERS" and "stack_dns.lua" or "stack.lua", 1)

local map -- nil until this node has joined the group and fetched the contents
local writes = { acknowledged = 0, failed = 0 }

-- A node that is alone may be cut off from the others, and would hold the only copy of a write.
local function is_ready()
  local view = map and map.channel:view()
  return view ~= nil and #view.members >= MIN_REPLICAS
end

-- Sets a key, or removes it if `value` is nil. Yields until each member of the view has applied
-- that or has dropped out. Returns true if enough have applied it, or else nil and the reason.
local function replicate(key, value)
  local options = { rsvp = "delivery", wait = false }
  local handle, ok, code
  if value then
    handle, code = map:put(key, value, options)
  else
    handle, code = map:remove(key, options)
  end
  if handle then ok, code = handle:wait() end
  if not ok then return nil, code end
  -- Count the acks. The view may by now have members that joined or merged, and lack the write.
  local replicas = 0
  for _ in pairs(handle.acked) do replicas = replicas + 1 end
  if replicas < MIN_REPLICAS then return nil, "too few replicas" end
  return true
end

local function write(key, value)
  local ok, reason = replicate(key, value)
  if ok then
    writes.acknowledged = writes.acknowledged + 1
    return 204
  end
  writes.failed = writes.failed + 1
  neap.log.warning("write not acknowledged", { key = key, reason = reason })
  return 503, ("outcome unknown: %s\n"):format(reason)
end

local METRICS = [[
# HELP kv_ready Whether this node serves keys.
# TYPE kv_ready gauge
kv_ready %d
# HELP kv_keys Number of keys in the local replica.
# TYPE kv_keys gauge
kv_keys %d
# HELP kv_writes_total Number of writes made through this node.
# TYPE kv_writes_total counter
kv_writes_total{result="acknowledged"} %d
kv_writes_total{result="failed"} %d
]]

local function handle(request)
  local method, path = request.method, request.path
  if path == "/health" then return 200, "ok\n" end
  if path == "/metrics" then
    return 200, METRICS:format(is_ready() and 1 or 0, map and map:size() or 0, writes.acknowledged,
      writes.failed) .. neap.metrics.text()
  end
  local key = path:match "^/keys/(.+)"
  if not key and path ~= "/ready" then return 404 end
  if not is_ready() then return 503, "not ready\n" end
  if not key then return 200, "ready\n" end
  if method == "PUT" then return write(key, request.body) end
  if method == "DELETE" then return write(key, nil) end
  if method ~= "GET" then return 405 end
  local value = map:get(key)
  return value and 200 or 404, value
end

neap.run(function()
  local server = http.listen(ADDRESS, PORT, handle)
  neap.on_shutdown(function(reason)
    neap.log.info("draining requests", { reason = reason })
    server:drain()
    if map then map:leave() end
  end)
  map = neap.assert(neap.map("kv", { stack = STACK, name = NAME }))
  neap.log.info("serving", { address = ADDRESS, port = PORT, keys = map:size() })
end, { shutdown_timeout = "25s" })
