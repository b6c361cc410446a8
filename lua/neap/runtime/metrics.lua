-- Opens the HTTP endpoint for metrics, which is implemented in csrc/real/metrics_server.c.

local C = require "neap.base.cdef"
local Options = require "neap.base.options"
local core = require "neap.core"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local input = require "neap.base.input"
local public = require "neap.base.public"

local metrics = {}

local MAX_PORT = 65535

--- The argument of `neap run --metrics`. It overrides the environment variable NEAP_METRICS.
---@type string?
metrics.endpoint_flag = nil

--- Options of neap.metrics.serve.
---@class neap.MetricsOptions: NeapStrict
---@field port? integer TCP port (default 9464). 0 selects a free port.
---@field address? string Numeric IPv4 or IPv6 address to listen on (default "127.0.0.1").
---  "0.0.0.0" and "::" accept connections from other hosts.

--- An HTTP endpoint for metrics. It stays open even if this object is garbage collected.
---@class neap.MetricsServer
---@field port integer The port on which it listens.
---@field close fun(self: neap.MetricsServer) Closes the listener and all connections. Idempotent.

local function open(world, address, port)
  local opened, err = ffi.new "struct neap_metrics_server *[1]", ffi.new "struct neap_error"
  local code =
    C.neap_metrics_server_open(world:c(), address, port or C.NEAP_METRICS_PORT, opened, err)
  if code < 0 then return errors.failure(code, ffi.string(err.text)) end
  local pointer = opened[0]
  local server = { port = C.neap_metrics_server_port(pointer) }
  function server.close(_)
    if pointer and not world.finished then core.metrics_close(world.handle, pointer) end
    pointer = nil
  end
  public.methods(server, "server")
  return setmetatable(server, public.seal({}, "server", "pass options to neap.metrics.serve"))
end

--- Implements neap.metrics.serve.
---@param world table
---@param options? neap.MetricsOptions
---@return neap.MetricsServer|nil server
---@return neap.ErrorCode? code
---@return string? detail
function metrics.serve(world, options)
  options = Options.check("metrics.serve", options, { port = "number", address = "string" })
  local port = options.port
  if port and not (port >= 0 and port <= MAX_PORT and port % 1 == 0) then
    errors.raise("metrics.serve: option 'port' must be an integer from 0 to %d, got %s", MAX_PORT,
      port)
  end
  if world.owner and world.owner.program then
    world.owner.program:write "(metrics.serve is skipped in a simulation)\n"
    return { port = port or 0, close = function() end }
  elseif world.is_sim then
    errors.raise "metrics.serve: not available in a simulation; use neap.metrics.text()"
  end
  local server, code, detail = open(world, options.address, port)
  if code == "config" then errors.raise("metrics.serve: option 'address': %s", detail) end
  if not server then return nil, code, detail end
  return server
end

-- Splits "PORT", "IPV4:PORT" or "[IPV6]:PORT" into the port and the address, if any.
local function parse_endpoint(text)
  local address, port = text:match "^%[(.+)%]:(%d+)$"
  if not address then address, port = text:match "^([^:]+):(%d+)$" end
  return tonumber(port or text:match "^%d+$"), address
end

--- Opens the endpoint that `neap run --metrics` or NEAP_METRICS asks for, if any. If that fails,
--- finishes the world and raises an error.
---@param world table a new real world
function metrics.serve_if_requested(world)
  local endpoint = metrics.endpoint_flag or input.variable "NEAP_METRICS" or ""
  if endpoint == "" and not metrics.endpoint_flag then return end
  if package.loaded.ngx then
    return world.logger:write("warning", "environment", "NEAP_METRICS has no effect in nginx, "
      .. "whose workers cannot share the port; serve neap.metrics.text() from a location")
  end
  local port, address = parse_endpoint(endpoint)
  local problem
  if port and port >= 1 and port <= MAX_PORT then
    problem = select(3, open(world, address, port))
    if not problem then return end
  end
  world:finish()
  errors.raise("%s: %s", metrics.endpoint_flag and "--metrics" or "NEAP_METRICS",
    problem or ("expected a port from 1 to %d with an optional address, such as 9464, "
      .. "0.0.0.0:9464 or [::1]:9464, got '%s'"):format(MAX_PORT, endpoint))
end

return metrics
