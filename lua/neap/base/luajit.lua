-- Works around compiler bugs of LuaJIT. Builds from before mid-2022, such as Debian 12's package
-- luajit, generate wrong code for two constructs (the LuaJIT commits are those of the fixes):
--
--   - A table traversal with `next` or `pairs` can crash or yield wrong values, depending on the
--     register allocation: 5e3c45c4 (issue 829), 1cdff194, 32984282, e1339aed and dad04f17.
--   - `local a, b = ...` reads the wrong arguments in a trace that starts inside the function:
--     6bda30d8.
--
-- A hook aborts the recording of every trace that reaches one of them, so the interpreter runs
-- them, in Neap and in the application alike. LuaJIT compiled no traversal before 2021 either.
-- There is only one such hook, so jit.dump switches the workaround off.

local ffi = require "ffi"
local funcbc = require("jit.util").funcbc

local luajit = {}

-- A simulation replaces the globals (sim/order.lua), and a test runner may load this module again.
local registry = debug.getregistry()
registry["neap.next"] = registry["neap.next"] or next
registry["neap.pairs"] = registry["neap.pairs"] or pairs

--- LuaJIT's own `next` and `pairs`.
luajit.next, luajit.pairs = registry["neap.next"], registry["neap.pairs"]

--- True on a build with these bugs. Good and bad builds print the same version, so this tests for
--- a harmless bug that was fixed a day after 6bda30d8: the alignment of a reference (36b2962d).
luajit.is_faulty = ffi.alignof "char &" ~= 1

--- What a faulty build means for the user, and what to do about it.
luajit.PROBLEM = "this LuaJIT miscompiles pairs and next (LuaJIT issue 829), so Neap keeps code "
  .. "that uses them in the slower interpreter"
luajit.ADVICE = "install a LuaJIT from 2025 or later, such as Debian 13's luajit"

--- Makes room for all the compiled code of a simulation. With LuaJIT's defaults, its cache
--- overflows and is emptied about ten times a second, which halves the speed.
function luajit.raise_limits()
  jit.opt.start("maxmcode=16384", "maxtrace=8000", "sizemcode=1024", "maxirconst=2000")
end

-- LuaJIT crashes if a trace exceeds `maxsnap` at the call of a C function that returns bool: it has
-- then switched to the caller's frame, and the abort does not switch back. A trace has fewer
-- instructions than this, and so fewer snapshots. The assembler rejects a long one safely.
jit.opt.start "maxsnap=32768"

local ITERN, VARG = 70, 71 -- Opcodes of a faulty build.

-- LuaJIT calls this before it records an instruction of `f`, or a built-in function (pc is -1).
-- `depth` is the number of calls that the trace has entered.
local function on_record(_, f, pc, depth)
  local instruction = pc >= 0 and funcbc(f, pc) or 0
  local opcode, has_fixed_results = bit.band(instruction, 0xff), bit.rshift(instruction, 24) > 0
  local is_traversal = f == luajit.next or opcode == ITERN
  if is_traversal or opcode == VARG and has_fixed_results and depth == 0 then
    jit.off(on_record) -- Any call of jit.off aborts the recording.
  end
end

if luajit.is_faulty then
  jit.off(on_record) -- A hook must not run as a trace.
  jit.attach(on_record, "record")
  jit.flush()
end

return luajit
