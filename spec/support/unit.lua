-- Builds the C unit tests in spec/unit against the objects of the build, and runs one by name.
--
--     unit "window"     -- raises an error with the test's output if it fails
--
-- NEAP_WRAPPER is an optional command prefix, such as valgrind.

local dir = require("support.build").folder
local sanitizers = os.getenv "NEAP_SAN" and "-fsanitize=address,undefined" or ""
local objects = ("base schema core wire channel debug"):gsub("%a+", dir .. "/obj/%0/*.o")

local function run(command)
  -- Do not pass on sanitizer runtimes that were preloaded for LuaJIT.
  local pipe = assert(io.popen(("env -u LD_PRELOAD sh -c '%s' 2>&1; echo rc $?"):format(command)))
  local text = pipe:read "*a"
  pipe:close()
  return text:match "rc (%d+)\n$" == "0", text
end

-- Returns true if the program is missing or older than one of its inputs.
local function stale(program)
  local ok = run(("test -x %s && ! find spec/unit %s/obj -newer %s "
    .. "| grep -q ."):format(program, dir, program))
  return not ok
end

return function(name)
  local program = dir .. "/proof"
  if stale(program) then
    local ok, text = run(("gcc -std=c11 -D_GNU_SOURCE -O1 -g -Wall -Wextra -Werror -Icsrc "
      .. "-Ispec/unit %s -o %s.new spec/unit/*.c %s "
      .. "-lm && mv %s.new %s"):format(sanitizers, program, objects, program, program))
    assert(ok, text)
  end
  local ok, text = run(("%s %s %s"):format(os.getenv "NEAP_WRAPPER" or "", program, name))
  assert(ok, text)
  return text
end
