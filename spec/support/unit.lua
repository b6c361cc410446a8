-- proof: builds and runs the properties in spec/unit/*.c, with the objects of the build.
--
--     unit "window"     an error with what was believed, unless it holds
--
-- NEAP_WRAPPER: a program that runs it, as valgrind.

local folder = require("support.build").folder
local sanitizers = os.getenv "NEAP_SAN" and "-fsanitize=address,undefined" or ""
local objects = ("base schema core wire channel debug"):gsub("%a+", folder .. "/obj/%0/*.o")

local function run(command)
  -- Without a sanitizer that was loaded for the machine itself.
  local pipe = assert(io.popen(("env -u LD_PRELOAD sh -c '%s' 2>&1; echo rc $?"):format(command)))
  local text = pipe:read "*a"
  pipe:close()
  return text:match "rc (%d+)\n$" == "0", text
end

-- Something is newer than the program, or there is none.
local function stale(program)
  local ok = run(("test -x %s && ! find spec/unit %s/obj -newer %s "
    .. "| grep -q ."):format(program, folder, program))
  return not ok
end

return function(name)
  local program = folder .. "/proof"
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
