-- Builds the C unit tests in spec/unit against the objects of the build, and runs one by name.
--
--     unit "window"     -- raises an error with the test's output if it fails
--
-- NEAP_WRAPPER is an optional command prefix, such as valgrind.

local build = require "support.build"

local dir = build.dir
local sanitizers = os.getenv "NEAP_SAN" and "-fsanitize=address,undefined" or ""
-- The list comes from the sources, because the build keeps the objects of files that are gone.
local sources = ("base schema core config reliable wire channel debug"):gsub("%a+", "csrc/%0/*.c")
local objects = build.run("echo " .. sources):gsub("csrc/(%S+)%.c\n?", dir .. "/obj/%1.o")
local program = dir .. "/unit-tests"

-- Runs a command without the sanitizer runtimes that may have been preloaded for LuaJIT.
local function run(command)
  local output, code = build.run("env -u LD_PRELOAD " .. command)
  assert(code == 0, output)
  return output
end

-- Rebuilds the program if it is out of date. The lock is needed because specs run in parallel.
local function compile()
  local is_current = ("test -x %s && ! find spec/unit %s -newer %s | grep -q ."):format(
    program, objects, program)
  local link = ("${CC:-cc} -std=c11 -D_GNU_SOURCE -O1 -g -Wall -Wextra -Werror -Icsrc -Ispec/unit "
    .. "%s -o %s.new spec/unit/*.c %s -lsodium -lm && mv %s.new %s"):format(
    sanitizers, program, objects, program, program)
  run(("flock %s.lock sh -c '%s || { %s; }'"):format(program, is_current, link))
end

return function(name)
  compile()
  return run(("%s %s %s"):format(os.getenv "NEAP_WRAPPER" or "", program, name))
end
