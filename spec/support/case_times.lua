-- A busted helper that prints each case's CPU time before its result, as "# cpu: SECONDS LINE".
--
-- The time includes that of the processes that the case has waited for. It excludes the loading of
-- modules, for which the first case of a file would otherwise pay.

local busted = require "busted"
local ffi = require "ffi"

ffi.cdef [[
  struct case_usage { long user[2], system[2], counters[14]; };
  int case_getrusage(int who, struct case_usage *usage) __asm__("getrusage");
]]
local RUSAGE_SELF, RUSAGE_CHILDREN = 0, -1

local usage = ffi.new "struct case_usage"
local function seconds_of(who)
  ffi.C.case_getrusage(who, usage)
  return tonumber(usage.user[0] + usage.system[0]) + tonumber(usage.user[1] + usage.system[1]) / 1e6
end

local function cpu_seconds() return seconds_of(RUSAGE_SELF) + seconds_of(RUSAGE_CHILDREN) end

local started = 0

local search_lua = package.loaders[2]
package.loaders[2] = function(name)
  local before = cpu_seconds()
  local chunk = search_lua(name)
  started = started + cpu_seconds() - before
  return chunk
end

busted.subscribe({ "test", "start" }, function()
  started = cpu_seconds()
  return nil, true
end)

busted.subscribe({ "test", "end" }, function(case)
  io.write(("\n# cpu: %.3f %d\n"):format(cpu_seconds() - started, case.trace.currentline))
  return nil, true
end, { priority = 1 })
