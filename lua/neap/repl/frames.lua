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
-- width of the terminal.
--
-- The server may send output in `print` frames at any time. The client may append " colour" and
-- " piped" to its hello; " piped" delays `done` until a suspended chunk has finished. The server
-- disconnects a client that sends a malformed, oversized or unexpected frame.
--
-- To have the client write a file, the server sends its contents in `data` frames, and then its
-- path in a `file` frame.

local core = require "neap.core"

local frames = {}

local MAX_TEXT_BYTES = 4000000
local MAX_HEADER_BYTES = 30
-- Maximum socket reads per call of frames.read, so that a fast peer cannot starve the event loop.
local MAX_READS = 100

--- Sends a frame.
---@param fd integer a connected Unix socket
---@param kind string
---@param text string
---@return boolean ok
function frames.write(fd, kind, text)
  return core.unix_send(fd, ("%s %d\n%s"):format(kind, #text, text)) == true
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

--- Appends the available input to a buffer, without blocking.
---@param fd integer
---@param bytes string the buffer
---@return string|nil bytes nil if the peer has closed the connection
function frames.read(fd, bytes)
  local parts = { bytes }
  while core.unix_wait(fd, 0) do
    local more = core.line_read(fd)
    if not more then return nil end
    parts[#parts + 1] = more
    if #parts > MAX_READS then break end
  end
  return table.concat(parts)
end

return frames
