-- neap run: runs a script as `luajit FILE` would, with Neap on the module path.

local World = require "neap.runtime.world"
local core = require "neap.core"
local errors = require "neap.base.errors"
local escape = require "neap.base.escape"
local loop = require "neap.runtime.loop"
local require_lazily = require "neap.base.lazy"

---@module "neap.base.redact"
local redact = require_lazily "neap.base.redact"

local run = {}

-- The xpcall handler for the script: adds a traceback to an error. A nil error is left alone; it
-- means that the failure has already been reported.
local function add_traceback(value)
  if value == nil then return nil end
  local rethrown = errors.rethrown
  if rethrown and rawequal(rethrown.value, value) then return rethrown.traceback end
  return errors.traceback(value)
end

--- Seeds math.random differently in each process, and lets each new simulation seed it again.
--- Only a command may do this: a program that loads Neap as a library owns the generator.
function run.seed_random()
  local file, seed = assert(io.open("/dev/urandom", "rb")), 0
  for byte in file:read(6):gmatch "." do seed = seed * 256 + byte:byte() end
  file:close()
  math.randomseed(seed)
  World.seeds_math_random = true
end

-- Runs a script, prints its error, if any, to standard error, and closes its simulations.
local function run_script(path, arguments)
  local chunk, load_error = loadfile(path)
  if not chunk then
    io.stderr:write("neap: ", redact.file_error(load_error, path), "\n")
    return false
  end
  require "neap"
  require("neap.cli.module_path").add_script(path)
  rawset(_G, "arg", { [0] = path, launcher = "neap run", unpack(arguments) })
  local ok, err = xpcall(chunk, add_traceback, unpack(arguments))
  if not ok and err ~= nil then
    require("neap.runtime.recorder").on_fatal_error(tostring(err))
    io.stdout:flush()
    io.stderr:write("neap: ", escape.lines(tostring(err)), "\n")
  end
  local sim_world = package.loaded["neap.sim.world"]
  if sim_world then sim_world.close_all() end
  return ok
end

--- Implements `neap run`. With `repl`, a REPL may attach to the process while the script runs.
---@param args { file: string, args: string[], repl: boolean?, metrics: string? }
---@return integer status
---@return string? error
function run.main(args)
  require("neap.runtime.metrics").endpoint_flag = args.metrics
  local valid, problem = pcall(require("neap.runtime.logger").configure,
    { default_level = core.is_tty(2) and "warning" or "info" })
  if not valid then return 2, problem end
  loop.repl_by_default = args.repl or false
  io.stdout:setvbuf "line" -- A log file or the journal gets each line when it is printed.
  loop.own_process()
  run.seed_random()
  local ok = run_script(args.file, args.args)
  local has_left = loop.leave_before_exit() -- After neap.start, channels can outlive the script.
  local option = args.repl and "--repl" or args.metrics and "--metrics"
  if ok and option and not loop.has_existed then
    return 2, ("option '%s' had no effect: %s called neither neap.run nor neap.start%s"):format(
      option, args.file, args.repl and "; in a simulation, call neap.repl(sim)" or "")
  end
  local saved_case = package.loaded["neap.scenario.saved_case"]
  if ok and saved_case and saved_case.is_unused then
    return 1, "NEAP_CASE: no scenario has the title of the saved case"
  end
  local sim_world = package.loaded["neap.sim.world"]
  if ok and sim_world and sim_world.unread_violation then
    return 1, ("a checker has reported a violation: %s\nif that is intended, read sim:violations()")
      :format(sim_world.unread_violation)
  end
  return ok and has_left and 0 or 1
end

return run
