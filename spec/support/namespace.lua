-- Isolates a block of specs in a private network namespace that has only a loopback interface.
--
--     setup(namespace.enter); teardown(namespace.leave)
--
-- Child processes inherit the namespace.

local ffi = require "ffi"
local processes = require "support.processes"

ffi.cdef [[
int unshare(int flags);
int setns(int fd, int kind);
int fileno(void *file);
]]

local CLONE_NEWNET = 0x40000000

local namespace = {}

local original -- Open handle of the original namespace, or nil while the process is in it.

--- Returns to the original namespace, if the process has left it.
function namespace.leave()
  if not original then return end
  assert(ffi.C.setns(ffi.C.fileno(original), CLONE_NEWNET) == 0, "setns: cannot restore namespace")
  original:close()
  original = nil
end

--- Moves this process to a new network namespace. Does nothing without the necessary privileges.
function namespace.enter()
  local current = io.open "/proc/self/ns/net"
  if not current then return end
  -- Try setns first, to make sure that returning will be permitted.
  if ffi.C.setns(ffi.C.fileno(current), CLONE_NEWNET) ~= 0 or ffi.C.unshare(CLONE_NEWNET) ~= 0 then
    current:close()
    return
  end
  original = current
  if not processes.shell "ip link set lo up" then namespace.leave() end
end

return namespace
