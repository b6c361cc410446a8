-- Returns the FFI namespace of Neap's C library.
--
-- The build generates the declarations (csrc/bind/cdef.lua), so Lua has no copy to maintain. FFI
-- types cannot be declared twice; the typedef neap_is_declared detects a second load of this file.

local core = require "neap.core"
local ffi = require "ffi"

if not pcall(ffi.typeof, "neap_is_declared") then
  ffi.cdef(core.cdef() .. "typedef int neap_is_declared;")
end

return ffi.load(core.library_path())
