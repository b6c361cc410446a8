-- A linearizable key-value store with an HTTP interface. See README.md for how to run it.
--
--     GET, PUT, DELETE /keys/KEY    a write is answered when a majority has it on disk
--     GET /health, /ready           whether the process is running, and whether it is up to date
--     GET /metrics                  in the Prometheus text format

local http = require "http"
local neap = require "neap"
local uv = require "luv"

-- Reads a variable as env() does in a stack file: without white space, and unset if it is blank.
local function variable(name) return (os.getenv(name) or ""):match "^%s*(.*%S)" end

local NAME = variable "KV_NAME" or uv.os_gethostname()
local ADDRESS = variable "KV_ADDRESS" or "127.0.0.1"
local PORT = assert(tonumber(variable "KV_PORT" or 8080), "KV_PORT must be a number")
local QUOTA = variable "KV_QUOTA" or "128MB" -- At most 30 % of the memory limit.
local STACK = arg[0]:gsub("[^/]*$", variable "KV_PEERS" and "stack_dns.lua" or "stack.lua", 1)
local REQUEST = { timeout = "4s" } -- Outlasts an election.

local replica, map -- nil until this node has joined the group
local is_leader = false
local writes = { acknowledged = 0, failed = 0 }

local function read(key, query)
  local value, code, detail = map:get(key, query.stale and { stale = true } or REQUEST)
  if code then return 503, ("unavailable: %s\n"):format(detail or code) end
  return value and 200 or 404, value
end

-- Sets a key, or removes it if `value` is nil.
local function write(key, value, query)
  local ok, code, detail, current
  if query.expect or query.absent then
    ok, code, detail, current = map:cas(key, query.expect, value, REQUEST)
  elseif value then
    ok, code, detail = map:put(key, value, REQUEST)
  else
    ok, code, detail = map:remove(key, REQUEST)
  end
  if code == "mismatch" then return 412, current end
  if ok then
    writes.acknowledged = writes.acknowledged + 1
    return 204
  end
  writes.failed = writes.failed + 1
  if code == "over quota" then return 507, "the store is full; delete keys, or raise KV_QUOTA\n" end
  return 503, ("%s: %s\n"):format(code == "unknown" and "outcome unknown" or "unavailable",
    detail or code)
end

local METRICS = [[
# HELP kv_leader Whether this node is the leader.
# TYPE kv_leader gauge
kv_leader %d
# HELP kv_keys Number of keys in the local replica.
# TYPE kv_keys gauge
kv_keys %d
# HELP kv_used_bytes Size of the keys and values in the local replica.
# TYPE kv_used_bytes gauge
kv_used_bytes %.0f
# HELP kv_quota_bytes Limit of that size, or 0.
# TYPE kv_quota_bytes gauge
kv_quota_bytes %.0f
# HELP kv_writes_total Number of writes made through this node.
# TYPE kv_writes_total counter
kv_writes_total{result="acknowledged"} %d
kv_writes_total{result="failed"} %d
]]

-- A node with a new disk serves keys too, but a rollout must wait until it can vote.
local function is_ready() return replica.channel:is_open() and replica.channel.raft.ready end

local function handle(request)
  local method, path, query = request.method, request.path, request.query
  if path == "/health" then return 200, "ok\n" end
  if path == "/metrics" then
    local usage = map and replica:usage { stale = true } or { bytes = 0, quota = 0 }
    return 200, METRICS:format(is_leader and 1 or 0, map and map:size { stale = true } or 0,
      usage.bytes, usage.quota, writes.acknowledged, writes.failed)
      .. neap.metrics.text()
  end
  local key = path:match "^/keys/(.+)"
  if not key and path ~= "/ready" then return 404 end
  if not map or not key and not is_ready() then return 503, "not ready\n" end
  if not key then return 200, "ready\n" end
  if method == "GET" then return read(key, query) end
  if method ~= "PUT" and method ~= "DELETE" then return 405 end
  for name in pairs(query) do -- A misspelled condition must not overwrite the key.
    if name ~= (query.expect and "expect" or "absent") then
      return 400, "the only parameter of a write is expect or absent\n"
    end
  end
  return write(key, method == "PUT" and request.body or nil, query)
end

neap.run(function()
  local server = http.listen(ADDRESS, PORT, handle)
  neap.on_shutdown(function(reason)
    neap.log.info("draining requests", { reason = reason })
    server:drain()
  end)
  replica = neap.assert(neap.replicate("kv", { stack = STACK, name = NAME, on = {
    leader = function(_, name) is_leader = name == NAME end,
    error = function(text) -- For example, the disk has failed. Let the supervisor restart the node.
      neap.spawn(function()
        -- A node whose data differs is not ready, but must keep voting.
        if replica and replica.channel:is_open() then return neap.log.error(text) end
        neap.stop()
        error(text, 0)
      end)
    end,
  } }))
  map = replica:linearizable_map "keys"
  neap.log.info("serving", { address = ADDRESS, port = PORT })
  -- The nodes share one quota, so the one that has started last decides.
  repeat local ok, code = replica:set_quota(QUOTA, { timeout = 0 }) until ok or code == "closed"
end, { shutdown_timeout = "25s" })
