-- neap run FILE [ARGS]: the file as with `luajit FILE`, with `require "neap"` at hand.
-- neap sim FILE --seeds A..B: the file once per seed; neap.sim {} without a seed takes it.

local aliases = require "neap.base.aliases"
local errors = require "neap.base.errors"

local run = {}

local function load_file(path)
  local chunk, problem = loadfile(path)
  if not chunk then io.stderr:write("neap: ", problem, "\n") end
  return chunk
end

-- What lies beside the file is found by `require` from wherever it is run.
local function beside(path)
  local folder = path:match "^(.*/)"
  if folder and package.path:sub(1, #folder + 6) ~= folder .. "?.lua;" then
    package.path = folder .. "?.lua;" .. package.path
  end
end

-- Runs the file; 0, or 1 after its error was told.
local function run_file(path, args)
  local chunk = load_file(path)
  if not chunk then return 1 end
  require "neap" -- Before a neap.lua beside the file, such as Wireshark's, could be taken for it.
  beside(path)
  args[0], args.launcher = path, "neap run"
  rawset(_G, "arg", args)
  local ok, why = xpcall(function() return chunk(unpack(args)) end, function(value)
    if value == nil then return nil end -- It only ends: whoever raised it has told why.
    local before = errors.rethrown
    if before and rawequal(before.value, value) then return before.traceback end
    return type(value) == "string" and value:find "\nstack traceback:" and value
      or debug.traceback(tostring(value), 2)
  end)
  if ok then return 0 end
  if why == nil then return 1 end
  require("neap.runtime.recorder").ended_by(tostring(why))
  io.stdout:flush()
  io.stderr:write("neap: ", errors.trimmed(tostring(why)), "\n")
  return 1
end

function run.main(args)
  local path = table.remove(args, 1)
  if aliases.resolve(aliases.flags, path) == "--repl" then
    require("neap.repl.server").wanted = true
    path = table.remove(args, 1)
  end
  if not path then
    io.stderr:write "neap run FILE [ARGS]\n"
    return 2
  end
  return run_file(path, args)
end

function run.sim(args)
  local path, from, to, rest = nil, nil, nil, {}
  local index = 1
  while index <= #args do
    if args[index] == "--seeds" then
      from, to = (args[index + 1] or ""):match "^(%d+)%.%.(%d+)$"
      if not from then from = (args[index + 1] or ""):match "^%d+$"; to = from end
      index = index + 1
    elseif not path then
      path = args[index]
    else
      rest[#rest + 1] = args[index]
    end
    index = index + 1
  end
  if not path or not from or tonumber(from) > tonumber(to) or tonumber(to) >= 2 ^ 53 then
    io.stderr:write "neap sim FILE --seeds A..B [ARGS]: each seed from A up to B\n"
    return 2
  end
  if not load_file(path) then return 1 end
  local Sim, failed = require "neap.sim", 0
  for seed = tonumber(from), tonumber(to) do
    Sim.default_seed = seed
    if run_file(path, { unpack(rest) }) ~= 0 then
      failed = failed + 1
      io.stderr:write(("seed %d failed; again: neap sim %s --seeds %d\n"):format(seed, path, seed))
    end
  end
  io.write(("%d seeds, %d failed\n"):format(tonumber(to) - tonumber(from) + 1, failed))
  return failed == 0 and 0 or 1
end

return run
