-- neap sim: runs a script once for each seed, in one process.

local Sim = require "neap.sim"
local run = require "neap.cli.run"

local sim = {}

local function quote_arguments(arguments)
  local text = ""
  for _, word in ipairs(arguments) do text = text .. " '" .. word:gsub("'", [['\'']]) .. "'" end
  return text
end

--- Implements `neap sim`: runs a script once per seed and reports the seeds that fail.
---@param args { file: string, args: string[], seeds: { first: integer, last: integer } }
---@return integer status
---@return string? error
function sim.main(args)
  local chunk, load_error = loadfile(args.file) -- Report a syntax error once, not for every seed.
  if not chunk then return 1, load_error end
  local failures = 0
  run.seed_random()
  for seed = args.seeds.first, args.seeds.last do
    Sim.default_seed = seed
    math.randomseed(seed) -- The script may draw numbers before it creates its simulation.
    if not run.script(args.file, args.args) then
      failures = failures + 1
      io.stderr:write(("seed %d failed; to reproduce: neap sim %s --seeds %d%s\n")
        :format(seed, args.file, seed, quote_arguments(args.args)))
    elseif not Sim.has_used_default_seed then
      return 1, ("option '--seeds' has no effect: %s calls no neap.sim {} without a seed; remove "
        .. "its seed, or use `neap run` (a scenario takes `seeds` or NEAP_SEED)"):format(args.file)
    end
  end
  io.write(("%d seeds, %d failed\n"):format(args.seeds.last - args.seeds.first + 1, failures))
  return failures == 0 and 0 or 1
end

return sim
