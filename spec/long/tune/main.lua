-- make long WHAT=tune: `neap run main.lua FIRST_SEED [ONLY]`; see spec/README.md.

package.path = "spec/?.lua;" .. package.path
local trials = require "long.tune.trials"

local first, only = tonumber(arg[1]), arg[2] ~= "" and arg[2] or nil
local TRIALS, INTERRUPTIONS = 200, 300

local function count(total, test)
  local sum = 0
  for seed = first, first + total - 1 do
    local ok, result = pcall(test, seed)
    if not ok then error(("seed %d: %s"):format(seed, result), 0) end
    sum = sum + (result and 1 or 0)
  end
  return sum
end

local checks = {}

function checks.identical()
  local found = count(TRIALS, function(seed) return #trials.drifting(seed, 1).best < 8 end)
  return found <= 0.08 * TRIALS, ("%d of %d trials report a difference"):format(found, TRIALS)
end

function checks.planted()
  local found = count(TRIALS, function(seed)
    local trial, planted = trials.drifting(seed, 1 / 1.3)
    return trial.best[1] == planted and not trial.best[2]
  end)
  return found >= 0.9 * TRIALS, ("%d of %d trials name only the best row"):format(found, TRIALS)
end

function checks.interrupted()
  for _, stack in ipairs { "lan", "total" } do
    count(INTERRUPTIONS, function(seed) trials.interrupted(seed, stack) end)
  end
  return true, ("%d trials on each stack have left the settings unchanged"):format(INTERRUPTIONS)
end

assert(not only or checks[only], "ONLY must be identical, planted or interrupted")
local has_failed = false
for _, name in ipairs(only and { only } or { "identical", "planted", "interrupted" }) do
  local ok, text = checks[name]()
  print(("%s %s: %s"):format(ok and "ok    " or "FAILED", name, text))
  has_failed = has_failed or not ok
end
os.exit(has_failed and 1 or 0)
