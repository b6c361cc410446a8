-- Waits for a descriptor in a thread of nginx's pool, which has a Lua state of its own.

local ffi = require "ffi"

-- The alias avoids a conflict with other declarations of poll.
ffi.cdef 'int neap_nginx_poll(void *fds, unsigned long count, int timeout_ms) asm("poll");'

local POLLIN = 1
local entry = ffi.new "struct { int fd; short events, revents; }"

local poll = {}

--- Blocks until a descriptor is readable, or until the timeout.
---@param fd integer
---@param timeout_ms integer
function poll.wait(fd, timeout_ms)
  entry.fd, entry.events = fd, POLLIN
  ffi.C.neap_nginx_poll(entry, 1, timeout_ms)
end

return poll
