-- A simulated host that writes arbitrary bytes to the port of a tcp transport.
--
--     local eve = tcp_peer.new(sim, "eve")
--     local connection = eve:connect("10.0.0.1:7800", tcp_peer.greeting "10.0.0.9:7800")

local Field = require "neap.wire.field"
local dissect = require "neap.wire.dissect"
local sockets = require "support.sockets"

local tcp_peer = { CLOSE = "\255\255\255\251" }

local WRITE_BYTES = 1024 -- The limit of fixtures/sockets_plugin.c.

--- Returns `n` as four big-endian bytes.
function tcp_peer.u32(n)
  return string.char(bit.band(bit.rshift(n, 24), 255), bit.band(bit.rshift(n, 16), 255),
    bit.band(bit.rshift(n, 8), 255), bit.band(n, 255))
end

--- Returns the greeting of a member that listens at an IPv4 address and port.
function tcp_peer.greeting(address)
  local a, b, c, d, port = address:match "^(%d+)%.(%d+)%.(%d+)%.(%d+):(%d+)$"
  return "bela\41\70\0\7\4" .. string.char(a, b, c, d) .. tcp_peer.u32(tonumber(port)):sub(3)
end

--- Prefixes `bytes` with their length.
function tcp_peer.frame(bytes) return tcp_peer.u32(#bytes) .. bytes end

--- Returns a frame with a valid multicast to the group "chat" from a member that never joins.
function tcp_peer.multicast(body)
  return tcp_peer.frame(dissect.encode { version = 0x2946, list = true, multicast = true,
    cluster = "chat", src = "4a470000-0000-0001-8000-000000000001",
    messages = { { type = "bytes", flags = 0, body = body, headers = {} } } })
end

local function to_hex(char) return ("%02x"):format(char:byte()) end

local Connection = {}
Connection.__index = Connection

--- Writes `bytes` and lets them arrive. Stops early if the connection ends.
function Connection:write(bytes)
  while #bytes > 0 and self:is_open() do
    local hex = bytes:sub(1, WRITE_BYTES):gsub(".", to_hex)
    local count = self.raw:write(self.id .. " " .. hex)
    bytes = bytes:sub(count + 1)
    if count < WRITE_BYTES then self.sim:run "5ms" end
  end
  self.sim:run "5ms"
  return self
end

--- Writes `bytes` without running the simulation. They must fit into the socket's buffer.
function Connection:write_now(bytes)
  for first = 1, #bytes, WRITE_BYTES do
    local piece = bytes:sub(first, first + WRITE_BYTES - 1)
    assert(self.raw:write(self.id .. " " .. Field.hex(piece)) == #piece, "incomplete write")
  end
end

function Connection:is_open() return self.raw:status(self.id).state == "open" end

--- Returns the first kilobyte that has arrived.
function Connection:input() return Field.bytes(self.raw:status(self.id).hex) end

function Connection:close() self.raw:shut(self.id) end

local Peer = {}
Peer.__index = Peer

--- Creates a host that can open up to 256 connections.
function tcp_peer.new(sim, name)
  local channel = sim:join("raw", { name = name, stack = sockets.stack() })
  sim:run "1ms"
  return setmetatable({ sim = sim, raw = channel.stack.sockets, channel = channel }, Peer)
end

--- Connects to `address`, and writes `bytes` if given.
---@return table connection has the methods above
function Peer:connect(address, bytes)
  local id = tostring(self.raw:connect(address))
  self.sim:run "5ms"
  return setmetatable({ sim = self.sim, raw = self.raw, id = id }, Connection):write(bytes or "")
end

--- Listens at `address`.
---@return table connection the first that will be accepted
function Peer:listen(address)
  local id = tostring(self.raw:listen(address) + 1)
  return setmetatable({ sim = self.sim, raw = self.raw, id = id }, Connection)
end

--- Listens at `address`, and waits up to a minute for input from the member at `member`.
---@return table connection has the methods above
function Peer:accept(address, member)
  local listener, greeting = self.raw:listen(address), tcp_peer.greeting(member)
  for _ = 1, 600 do
    self.sim:run "100ms"
    for id = listener + 1, listener + 8 do
      local connection = setmetatable({ sim = self.sim, raw = self.raw, id = tostring(id) },
        Connection)
      if connection:input():sub(1, #greeting) == greeting then return connection end
    end
  end
  error(member .. " did not connect")
end

return tcp_peer
