-- frames: what an attached prompt and a member say to each other.
--
--     kind length\n bytes
--
--     prompt -> member   hello "read" | "write"      run text      complete text
--     member -> prompt   hello names                 done "done" | "failed" | "more" | "over"
--                        print text                  found words
--
-- Behind the mode may stand " colour", and " piped": done comes when a chunk waits no more.
-- Each side drops the other at the first frame that is none of these, or too long.

local core = require "neap.core"

local frames = {}

local MOST = 4000000 -- bytes of a frame

function frames.write(fd, kind, text)
  return core.unix_send(fd, ("%s %d\n%s"):format(kind, #text, text)) == true
end

-- The first whole frame of `bytes`: kind, text, the rest; nil while there is none; false when it is
-- no frame.
function frames.first(bytes)
  local kind, length, at = bytes:match "^(%l+) (%d+)\n()"
  if not kind then
    if #bytes > 30 or bytes:find "\n" then return false end
    return nil
  end
  length = tonumber(length)
  if length > MOST then return false end
  if #bytes < at - 1 + length then return nil end
  return kind, bytes:sub(at, at - 1 + length), bytes:sub(at + length)
end

-- Takes what can be read now; nil when the other side has ended.
function frames.read(fd, bytes)
  local parts = { bytes }
  while core.unix_wait(fd, 0) do
    local more = core.line_read(fd)
    if not more then return nil end
    parts[#parts + 1] = more
    if #parts > 100 then break end
  end
  return table.concat(parts)
end

return frames
