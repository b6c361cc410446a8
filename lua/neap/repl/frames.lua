-- The protocol between an attached REPL (client.lua) and the application (server.lua).
--
-- A frame is "KIND LENGTH\n" followed by LENGTH bytes of text. Each request has one response:
--
--     Request                    Response
--     hello "read" | "write"     hello, with the member names separated by spaces
--     run INPUT                  done "done" | "failed" | "more" (incomplete) | "quit"
--     complete INPUT             found, with the word, then "replacement\tlabel\tdetail" per line
--     detach                     done
--
-- A `run` that starts a watch is acknowledged with `watching`, and is done when the watch ends or
-- the client sends `interrupt`. If the client has appended " redraw" to its hello, the watch
-- sends `frame` with each text to show, and with "" at its end. " width=N" then gives the
-- width of the terminal. A `secret` frame before `done` keeps the input out of the history.
-- A `used` frame there names the member that the prompt is to show from now on, or is empty.
--
-- The server may send output in `print` frames at any time. The client may append " colour" and
-- " piped" to its hello; " piped" delays `done` until a suspended chunk has finished. The server
-- disconnects a client that sends a malformed, oversized or unexpected frame. A `lost` frame stands
-- for output that the server has discarded, and gives the reason. If the client has appended
-- " pager", the values that an input returns come in `result` frames instead of `print` frames.
--
-- To have the client write a file, the server sends its contents in `data` frames, and then its
-- path in a `file` frame.

local C = require "neap.base.cdef"
local core = require "neap.core"
local escape = require "neap.base.escape"
local ffi = require "ffi"
local fs = require "neap.base.fs"

local setmetatable = setmetatable -- Accepting a client must not depend on global variables.

local frames = {}

local MAX_TEXT_BYTES = 4000000
local MAX_HEADER_BYTES = 30
-- Maximum socket writes per Writer:send_queued, so that a fast peer cannot starve the event loop.
local MAX_WRITES = 100
local FRAME_OVERHEAD_BYTES = 64 -- Approximate memory of a queued frame, apart from its bytes.

-- A queue of frames to send. `offset` bytes of the first one have been sent.
local Writer = {}
Writer.__index = Writer

--- Creates a writer, which never blocks. Its field `queued_bytes` is the memory that unsent frames
--- occupy, and `is_broken` is set when the connection has failed.
---@param fd integer a connected Unix socket
---@return table writer
function frames.writer(fd)
  return setmetatable({ fd = fd, queue = {}, first = 1, last = 0, offset = 0, queued_bytes = 0 },
    Writer)
end

--- Sends queued frames while the socket has room.
function Writer:send_queued()
  for _ = 1, MAX_WRITES do
    local frame = self.queue[self.first]
    if not frame then return end
    local rest = ffi.cast("const char *", frame) + self.offset
    local sent = C.neap_unix_send(self.fd, rest, #frame - self.offset)
    if sent < 0 then return self:close() end
    self.offset = self.offset + sent
    if self.offset < #frame then return end
    self.queue[self.first] = nil
    self.first, self.offset = self.first + 1, 0
    self.queued_bytes = self.queued_bytes - #frame - FRAME_OVERHEAD_BYTES
  end
end

--- Queues a frame and tries to send it. Call Writer:send_queued until the queue is empty.
---@param kind string
---@param text string
function Writer:write(kind, text)
  if self.is_broken then return end
  local frame = kind .. " " .. #text .. "\n" .. text
  self.queue[self.last + 1] = frame
  self.last = self.last + 1
  self.queued_bytes = self.queued_bytes + #frame + FRAME_OVERHEAD_BYTES
  -- Behind a backlog, the socket is probably still full, so most attempts would be wasted.
  if self.first == self.last or self.last % MAX_WRITES == 0 then self:send_queued() end
end

--- Discards the queued frames and all later ones. Does not close the socket.
function Writer:close()
  self.is_broken, self.queue, self.queued_bytes = true, {}, 0
end

--- Parses the first frame in a buffer.
---@param bytes string
---@return string|false|nil kind nil if the frame is incomplete, false if it is invalid
---@return string? text
---@return string? rest the bytes after the frame
function frames.parse(bytes)
  local kind, length, at = bytes:match "^(%l+) (%d+)\n()"
  if not kind then
    if #bytes > MAX_HEADER_BYTES or bytes:find "\n" then return false end
    return nil
  end
  length = tonumber(length)
  if length > MAX_TEXT_BYTES then return false end
  if #bytes < at - 1 + length then return nil end
  return kind, bytes:sub(at, at - 1 + length), bytes:sub(at + length)
end

--- Appends one read to a buffer, without blocking. More would make frames.parse copy too much.
---@param fd integer
---@param bytes string the buffer
---@return string|nil bytes nil if the peer has closed the connection and all its input was read
function frames.read(fd, bytes)
  if not C.neap_bind_unix_wait(fd, 0) then return bytes end
  local more = core.line_read(fd)
  return more and bytes .. more or nil
end

--- Returns the directory of this user's sockets, which is created if necessary.
---@return string? path
---@return string? error
function frames.directory()
  local path, reason = ffi.new("char[?]", fs.PATH_MAX), ffi.new "const char *[1]"
  if C.neap_unix_directory(path, fs.PATH_MAX, reason) == 0 then return ffi.string(path) end
  return nil, ffi.string(path) .. ": " .. ffi.string(reason[0])
end

--- Returns a member's name as it stands in `hello`, where spaces separate the names.
---@param name string
---@return string word
function frames.name_word(name) return (escape.line(name):gsub(" ", "\\x20")) end

return frames
