-- Isolates a block of specs in a private network namespace that has only a loopback interface.
--
--     setup(namespace.enter); teardown(namespace.leave)
--
-- Child processes inherit the namespace.

local build = require "support.build"
local ffi = require "ffi"
local processes = require "support.processes"

ffi.cdef [[
int unshare(int flags);
int setns(int fd, int kind);
int getpid(void);
int fileno(void *file);
]]

local CLONE_NEWNET = 0x40000000

local namespace = {}

local original -- Open handle of the original namespace, or nil while the process is in it.

local function switch_to(handle) return ffi.C.setns(ffi.C.fileno(handle), CLONE_NEWNET) == 0 end

--- Creates a network namespace, which exists until it is unused and the returned handle is closed.
---@return file*|nil handle nil without the necessary privileges
function namespace.create()
  local current, created = io.open "/proc/self/ns/net", nil
  if not current then return nil end
  -- Try setns first, to make sure that returning will be permitted.
  if switch_to(current) and ffi.C.unshare(CLONE_NEWNET) == 0 then
    created = io.open "/proc/self/ns/net"
    assert(switch_to(current), "setns: cannot restore namespace")
  end
  current:close()
  return created
end

--- Returns a path by which other programs can open the namespace `handle`.
function namespace.path(handle)
  return ("/proc/%d/fd/%d"):format(ffi.C.getpid(), ffi.C.fileno(handle))
end

--- Returns to the original namespace, if the process has left it.
function namespace.leave()
  if not original then return end
  assert(switch_to(original), "setns: cannot restore namespace")
  original:close()
  original = nil
end

--- Moves this process to a new network namespace. Does nothing without the necessary privileges.
function namespace.enter()
  local created = namespace.create()
  if not created then return end
  original = assert(io.open "/proc/self/ns/net")
  assert(switch_to(created), "setns: cannot enter namespace")
  created:close()
  if not processes.shell "ip link set lo up" then namespace.leave() end
end

--- Returns a prefix by which a shell command runs in a new network namespace.
---@return string|nil prefix nil without the necessary privileges
function namespace.command_prefix()
  local prefix = [[unshare --net sh -c 'ip link set lo up && exec "$@"' sh ]]
  return select(2, build.run(prefix .. "true")) == 0 and prefix or nil
end

return namespace
