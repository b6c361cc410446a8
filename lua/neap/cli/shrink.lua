-- neap shrink FILE [--out FILE] [--tries N]
--
-- A kept run that fails (a checker, a layer in Lua, an assertion) as a scenario that is as short as
-- it gets and fails in the same way.  Where the run ended in an assertion each try is a process of
-- its own.

local loose = require "neap.scenario.from_recording"
local errors = require "neap.base.errors"
local quantity = require "neap.base.quantity"
local replay = require "neap.sim.replay"
local scenario = require "neap.scenario"
local shrink = require "neap.scenario.shrink"

local command = {}

local TRIES = 400

local function options_of(args)
  local options, index = { tries = TRIES }, 1
  while index <= #args do
    local word = args[index]:match "^%-%-(%w+)$"
    if word == "out" or word == "tries" then
      index = index + 1
      options[word] = args[index] or errors.raise("--%s is followed by its value", word)
    elseif args[index]:sub(1, 1) == "-" or options.path then
      errors.raise("no option %s; see neap help shrink", args[index])
    else
      options.path = args[index]
    end
    index = index + 1
  end
  options.tries = tonumber(options.tries) or errors.raise("--tries is a number")
  return options
end

local function write(path, text)
  local file, problem = io.open(path, "w")
  if not file then errors.raise("cannot write: %s", problem) end
  file:write(text)
  file:close()
end

-- What the file's scenario fails with, in a process of its own; nil: it does not.
local function failure_of(text)
  local folder = os.tmpname() -- Of its own: what lies beside a script is found by it.
  os.remove(folder)
  os.execute(("mkdir %q"):format(folder))
  local path = folder .. "/scenario.lua"
  write(path, text)
  local pipe = assert(io.popen(("luajit %q run %q 2>&1"):format(
    (os.getenv "NEAP_ROOT" or ".") .. "/lua/neap/cli/main.lua", path)))
  local said = pipe:read "*a"
  pipe:close()
  os.remove(path)
  os.remove(folder)
  return said:match "(csrc/[^\n]*assertion failed[^\n]*)"
    or said:match "(a checker: [^\n]*)" or said:match "(an error: [^\n]*)"
end

local function shape(text) return (text:gsub("%d+", "0")) end

-- Shrinks it, each try in a process; nil when it does not fail like this.
local function in_processes(case, sentence, tries)
  local first = failure_of(loose.text(case, sentence))
  if not first then return nil end
  local small = shrink.case(case, function(other)
    local now = failure_of(loose.text(other, sentence))
    return now ~= nil and shape(now) == shape(first)
  end, tries)
  return small, first
end

-- The same here.
local function in_here(case, sentence, tries)
  local spec = loadstring((loose.text(case, sentence):gsub("\nscenario {", "\nreturn {", 1)))()
  spec.shrink = tries
  local failed = scenario.try(spec)
  if not failed then return nil end
  for _, name in ipairs { "stacks", "holds", "left", "direct" } do
    failed.case[name] = case[name]
  end
  return failed.case, (failed.text:gsub("\nagain: [^\n]*$", ""))
end

-- A callback's error needs the callback, which no kept run has.
local function nothing_fails(path, case, player)
  local text = ("%s: nothing fails when its steps are made at their times alone, without the "
    .. "program%s"):format(path,
    case.left > 0 and "; what was done to held messages was left out" or "")
  if case.reloaded then
    text = ("%s\nreload %q is no step of a scenario: keep a run that begins with the new code")
      :format(text, case.reloaded)
  end
  if not player.raised then return text end
  local whose = player.sim.world.has_failed_layer and "a layer's"
    or "the program's own, which only the program raises"
  return ("%s\nthe error of then is %s: %s\n"
    .. "what led to it: neap replay %s --until %s"):format(text, whose,
    player.raised.text:match "^[^\n]*", path, tostring(quantity.time(player.raised.time)))
end

function command.main(args)
  local options = options_of(args)
  if not options.path then
    io.stderr:write "neap shrink FILE [--out FILE] [--tries N]\n"
    return 2
  end
  local sentence = ("what %s shows"):format(options.path:match "[^/]*$")
  local entries = replay.read(options.path)
  local case, player = loose.read(entries)
  local broken = entries[#entries][1] ~= "end" and entries[#entries][1] ~= "raised"
  player.sim:close()
  local small, told = (broken and in_processes or in_here)(case, sentence, options.tries)
  if not small then
    io.write(nothing_fails(options.path, case, player), "\n")
    return 1
  end
  local out = options.out or options.path:gsub("%.run$", "") .. "_small.lua"
  write(out, loose.text(small, sentence))
  io.write(("%s\n%d of %d steps, in %d runs: neap run %s\n"):format(told, #small.steps, small.whole,
    small.tries, out))
  return 0
end

return command
