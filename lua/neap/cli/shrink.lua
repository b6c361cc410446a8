-- neap shrink: converts a failing recording to a scenario and minimizes it.
--
-- A recording without a final entry was cut short, usually by a failed C assertion. Because an
-- assertion aborts the process, each candidate scenario then runs in a child process.

local core = require "neap.core"
local errors = require "neap.base.errors"
local from_recording = require "neap.scenario.from_recording"
local fs = require "neap.base.fs"
local quantity = require "neap.base.quantity"
local replay = require "neap.sim.replay"
local same_failure = require "neap.scenario.same_failure"
local scenario = require "neap.scenario"
local shrink = require "neap.scenario.shrink"

local command = {}

local function write(path, text)
  local ok, err = fs.write_file(path, text)
  if not ok then errors.raise("shrink: cannot write %s", err) end
end

-- The script that runs one scenario in a child process. It writes the failure summary to a result
-- file, or an empty file if the scenario passes.
local CHILD_SCRIPT = [[
local spec = assert(loadstring(%q, "=scenario"))()
spec.report = false
local failure = require("neap.scenario").try(spec)
if failure then os.remove(failure.recording) end
assert(require("neap.base.fs").write_file(%q, failure and failure.summary .. "\n"
  .. (failure.detail or ""):match "^[^\n]*" or ""))
]]

-- Runs a test case in a child process. Returns the failure message, or nil if it passes. If the
-- child exits without reporting either outcome, returns nil and the child's output.
local function run_in_child(case, title)
  -- Put the script in a new directory. `neap run` searches the script's directory for modules, so
  -- in a shared temporary directory it could load unrelated files.
  local directory = fs.temp_file()
  os.remove(directory)
  assert(core.make_directory(directory)) -- Fails if another user has taken the name.
  local path, result_path = directory .. "/scenario.lua", directory .. "/result"
  write(path, CHILD_SCRIPT:format(from_recording.definition(case, title), result_path))
  local pipe = assert(io.popen(("luajit %q run %q 2>&1"):format(
    assert(package.searchpath("neap.cli.main", package.path)), path)))
  local output = pipe:read "*a"
  pipe:close()
  local summary = fs.read_file(result_path)
  os.remove(result_path)
  os.remove(path)
  os.remove(directory)
  -- A failed assertion aborts the child, so its message is only available on standard error.
  local verdict = output:match "(csrc/[^\n]*assertion failed[^\n]*)" or summary
  if not verdict then return nil, output end
  return verdict ~= "" and verdict or nil
end

-- Minimizes a failing test case, running each attempt in a child process. Returns the smallest case
-- and its failure message, or nil if the original case passes.
local function shrink_in_children(case, title, tries)
  local first, output = run_in_child(case, title)
  if output then
    errors.raise("shrink: the scenario did not finish in a child process:\n%s", output)
  end
  if not first then return nil end
  local small = shrink.case(case, function(other)
    local failure = run_in_child(other, title)
    return failure ~= nil and same_failure.mask(failure) == same_failure.mask(first)
  end, tries)
  return small, first
end

-- Minimizes a failing test case in this process. Returns the smallest case and its diagnosis, or
-- nil if the original case passes.
local function shrink_in_process(case, title, tries)
  local spec = assert(loadstring(from_recording.definition(case, title)))()
  spec.shrink = tries
  local failure = scenario.try(spec)
  if not failure then return nil end
  for _, name in ipairs { "stacks", "delays", "direct", "definitions" } do
    failure.case[name] = case[name]
  end
  return failure.case, failure.diagnosis
end

-- Returns the message to print when the scenario generated from a recording does not fail.
local function explain_no_failure(path, case, player, replay_command)
  local text = ("%s: no failure occurs when the recorded steps run as a scenario, without the "
    .. "application%s"):format(path,
    case.omitted > 0 and "; changes made to messages at breakpoints were omitted" or "")
  if case.reloaded then
    text = ("%s\na scenario cannot reload %q; record a run that starts with the new code")
      :format(text, case.reloaded)
  end
  if not player.raised then return text end
  local origin = player.sim.world.has_failed_layer and "a layer"
    or "the application, which is not recorded"
  return ("%s\nthe recorded error came from %s: %s\n"
    .. "to investigate: %s --until %s"):format(text, origin,
    player.raised.text:match "^[^\n]*", replay_command, tostring(quantity.time(player.raised.time)))
end

--- Runs `neap shrink`. Raises an error if a file cannot be read or written.
---@param options { file: string, out: string?, tries: number, trust: boolean? }
---@return integer status 1 if the failure cannot be reproduced
function command.main(options)
  local title = ("reproduces the failure in %s"):format(options.file:match "[^/]*$")
  local entries = replay.read(options.file)
  local case, player = from_recording.read(entries, options.trust)
  local aborted = entries[#entries][1] ~= "end" and entries[#entries][1] ~= "raised"
  player.sim:close()
  local minimize = aborted and shrink_in_children or shrink_in_process
  local small, failure = minimize(case, title, options.tries)
  local replay_command = "neap replay " .. options.file .. (options.trust and " --trust" or "")
  if not small then
    io.write(explain_no_failure(options.file, case, player, replay_command), "\n")
    return 1
  end
  local out = options.out or options.file:gsub("%.run$", "") .. "_small.lua"
  if not options.out then os.remove(out) end -- A symbolic link may have come with the recording.
  write(out, from_recording.script(small, title))
  io.write(("%s\nreduced to %d of %d steps in %d runs; to reproduce: neap run %s\n")
    :format(failure, #small.steps, small.original_steps, small.tries, out))
  io.write("to replay the original run: ", replay_command, "\n")
  return 0
end

return command
