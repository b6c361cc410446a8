-- namespace: a network of its own for the specs of one block, with nothing but a loopback.
--
--     setup(namespace.enter); teardown(namespace.leave)
--
-- This process goes there, and whatever it starts.  Where it may not, it stays on the host's.

local ffi = require "ffi"
local processes = require "support.processes"

ffi.cdef [[
int unshare(int flags);
int setns(int fd, int kind);
int fileno(void *file);
]]

local CLONE_NEWNET = 0x40000000

local namespace = {}

local home -- Open while this process is away.

function namespace.leave()
  if not home then return end
  assert(ffi.C.setns(ffi.C.fileno(home), CLONE_NEWNET) == 0, "no way back to the host's network")
  home:close()
  home = nil
end

function namespace.enter()
  local here = io.open "/proc/self/ns/net"
  if not here then return end
  -- The way back is tried first.
  if ffi.C.setns(ffi.C.fileno(here), CLONE_NEWNET) ~= 0 or ffi.C.unshare(CLONE_NEWNET) ~= 0 then
    here:close()
    return
  end
  home = here
  if not processes.shell "ip link set lo up" then namespace.leave() end
end

return namespace
