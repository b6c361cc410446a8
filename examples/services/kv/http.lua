-- A small HTTP/1.1 server on luv, with one coroutine per connection. It limits the number of
-- connections, the size of a request, and the time for which a client can keep it waiting.

local neap = require "neap"
local uv = require "luv"

local MAX_CONNECTIONS = 512 -- Stays below the usual limit of 1024 open files.
local MAX_HEAD_BYTES, MAX_BODY_BYTES = 8192, 65536
local TIMEOUT_MS = 10000 -- For a client to read the previous response and send a whole request.

local REASONS = { [200] = "OK", [204] = "No Content", [400] = "Bad Request", [404] = "Not Found",
  [405] = "Method Not Allowed", [411] = "Length Required", [412] = "Precondition Failed",
  [413] = "Content Too Large", [431] = "Request Header Fields Too Large",
  [500] = "Internal Server Error", [503] = "Service Unavailable", [507] = "Insufficient Storage" }

-- ---- Connections --------------------------------------------------------------------------------

local Connection = {}
Connection.__index = Connection

-- Waits for more input and appends it to the buffer. Returns false if the connection has closed.
function Connection:receive()
  if self.socket:is_closing() then return false end
  local chunk = neap.await(function(resume)
    self.reader = resume
    self.socket:read_start(function(_, data)
      self.socket:read_stop()
      self.reader = nil
      resume(data)
    end)
  end)
  self.buffer = self.buffer .. (chunk or "")
  return chunk ~= nil
end

-- Waits until the text is written. Returns false if the connection has closed.
function Connection:send(text)
  return not self.socket:is_closing() and neap.await(function(resume)
    if not self.socket:write(text, function(err) resume(not err) end) then resume(false) end
  end)
end

function Connection:close()
  if self.socket:is_closing() then return end
  self.timer:close()
  self.socket:close() -- This cancels a write, but does not call back a reader.
  if self.reader then self.reader(nil) end
end

function Connection:start_timeout() self.timer:start(TIMEOUT_MS, 0, function() self:close() end) end

-- Returns the header fields of a request's head in lower case, or nil if a line is malformed.
-- A proxy might read such a line differently, and disagree on where the next request starts.
local function parse_headers(head)
  local headers = {}
  for line in head:lower():match "\r\n(.*)\r\n$":gmatch "(.-)\r\n" do
    local name, value = line:gsub("\t", " "):match "^([%w!#$%%&'*+.^_`|~-]+):(%C*)$"
    if not name then return nil end
    value = value:match "[^ ].*[^ ]" or value:match "[^ ]" or "" -- Trims it.
    headers[name] = headers[name] and headers[name] .. "," .. value or value
  end
  return headers
end

local function unescape(text)
  return (text:gsub("%%(%x%x)", function(hex) return string.char(tonumber(hex, 16)) end))
end

-- Returns the next request; or nil and a status if it is invalid; or nil if there is none.
function Connection:read_request()
  local head_end
  while true do
    head_end = select(2, self.buffer:find("\r\n\r\n", 1, true))
    if (head_end or #self.buffer) > MAX_HEAD_BYTES then return nil, 431 end
    if head_end then break end
    if not self:receive() then return nil end
  end
  local head = self.buffer:sub(1, head_end)
  local method, target, minor = head:match "^(%u+) ([^%c ]+) HTTP/1%.([01])\r\n"
  -- A target can also be a whole URL (RFC 9112, 3.2.2).
  target = target and target:gsub("^[Hh][Tt][Tt][Pp][Ss]?://[^/?]+/?", "/"):match "^/.*"
  local headers = parse_headers(head)
  local length = headers and tonumber((headers["content-length"] or "0"):match "^%d+$")
  if not target or not headers or not length then return nil, 400 end
  if headers["transfer-encoding"] then return nil, 411 end
  if length > MAX_BODY_BYTES then return nil, 413 end
  if headers.expect == "100-continue" then self:send "HTTP/1.1 100 Continue\r\n\r\n" end
  while #self.buffer < head_end + length do
    if not self:receive() then return nil end
  end
  local body = self.buffer:sub(head_end + 1, head_end + length)
  self.buffer = self.buffer:sub(head_end + length + 1)
  local path, parameters = target:match "^([^?]*)%??(.*)"
  local query = {}
  for name, value in parameters:gsub("+", " "):gmatch "([^&=]+)=?([^&]*)" do
    query[unescape(name)] = unescape(value)
  end
  local options = "," .. (headers.connection or ""):gsub(" ", "") .. ","
  return { method = method, path = unescape(path), query = query, body = body,
    keep_alive = minor == "1" and not options:find ",close," }
end

function Connection:respond(status, body, keep_alive, omits_body)
  return self:send {
    ("HTTP/1.1 %d %s\r\n"):format(status, REASONS[status]),
    status == 204 and "" or ("Content-Type: text/plain\r\nContent-Length: %d\r\n"):format(#body),
    keep_alive and "\r\n" or "Connection: close\r\n\r\n",
    omits_body and "" or body,
  }
end

-- Answers an invalid request. Closing with unread input would reset the connection, which can
-- destroy the response, so this discards input until the client closes or the timeout expires.
function Connection:refuse(status)
  if not self:respond(status, "", false) or self.socket:is_closing() then return end
  self.socket:shutdown()
  repeat self.buffer = "" until not self:receive()
end

-- ---- Server -------------------------------------------------------------------------------------

local Server = {}
Server.__index = Server

-- Answers the requests of a connection, one at a time, until it should be closed.
function Server:serve(connection)
  connection:start_timeout()
  repeat
    local request, refusal = connection:read_request()
    if not request then return refusal and connection:refuse(refusal) end
    if connection.socket:is_closing() then return end -- The response could not be sent.
    connection.timer:stop()
    connection.is_busy = true
    local ok, status, body = xpcall(self.handler, debug.traceback, request)
    if not ok then
      neap.log.error("request failed", { error = status })
      status = 500
    end
    local keep_alive = request.keep_alive and not self.is_draining
    connection:start_timeout()
    local is_sent = connection:respond(status, body or "", keep_alive, request.method == "HEAD")
    connection.is_busy = false
  until not (is_sent and keep_alive) or self.is_draining
end

function Server:accept()
  local socket = uv.new_tcp()
  if not self.listener:accept(socket) or self.count >= MAX_CONNECTIONS then
    return socket:close()
  end
  socket:nodelay(true)
  local connection = setmetatable({ socket = socket, timer = uv.new_timer(), buffer = "" },
    Connection)
  self.connections[connection], self.count = true, self.count + 1
  neap.spawn(function()
    self:serve(connection)
    connection:close()
    self.connections[connection], self.count = nil, self.count - 1
    if self.count == 0 and self.on_drained then self.on_drained() end
  end)
end

--- Stops accepting requests, and yields until those that have been received are answered.
function Server:drain()
  self.is_draining = true
  self.listener:close()
  for connection in pairs(self.connections) do
    if not connection.is_busy then connection:close() end
  end
  if self.count > 0 then neap.await(function(resume) self.on_drained = resume end) end
end

local http = {}

--- Starts a server. Raises an error if it cannot listen.
---@param address string an IP address
---@param port integer
---@param handler function takes { method, path, query, body }, may yield, and returns a status
---  and a body
function http.listen(address, port, handler)
  local server = setmetatable({ listener = uv.new_tcp(), handler = handler, connections = {},
    count = 0 }, Server)
  assert(server.listener:bind(address, port))
  assert(server.listener:listen(MAX_CONNECTIONS, function() server:accept() end))
  return server
end

return http
