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

function checks.grid()
  local lines, most = {}, 0
  -- A slot of 30 calls has too few for a p99.
  for _, goal in ipairs { "retransmissions", "call.post", "call.post.p90" } do
    for _, rows in ipairs { 2, 16 } do
      for _, rounds in ipairs { 2, 4, 12 } do
        local options = { rows = rows, rounds = rounds, goal = goal, calls = 30, loss = 0.02 }
        local found = count(TRIALS, function(seed)
          local trial = trials.calling(seed, options)
          return #assert(trial.best, tostring(trial)) < rows
        end)
        most = math.max(most, found)
        table.insert(lines, ("\n  %s, %d rows, %d rounds: %d"):format(goal, rows, rounds, found))
      end
    end
  end
  return most <= 0.08 * TRIALS,
    ("of %d trials, these name a winner or exclude a row:%s"):format(TRIALS, table.concat(lines))
end

function checks.percentile()
  local options = { rows = 2, rounds = 12, goal = "call.post.p99", calls = 1000, factor = 1.3 }
  local found = count(TRIALS, function(seed)
    local best = trials.calling(seed, options).best
    return best[1] == 1 and not best[2]
  end)
  return found >= 0.8 * TRIALS, ("%d of %d trials find the slower row"):format(found, TRIALS)
end

function checks.interrupted()
  for _, stack in ipairs { "lan", "total" } do
    count(INTERRUPTIONS, function(seed) trials.interrupted(seed, stack) end)
  end
  return true, ("%d trials on each stack have left the settings unchanged"):format(INTERRUPTIONS)
end

local NAMES = { "identical", "planted", "grid", "percentile", "interrupted" }
assert(not only or checks[only], "ONLY must be one of " .. table.concat(NAMES, ", "))
local has_failed = false
for _, name in ipairs(only and { only } or NAMES) do
  local ok, text = checks[name]()
  print(("%s %s: %s"):format(ok and "ok    " or "FAILED", name, text))
  has_failed = has_failed or not ok
end
os.exit(has_failed and 1 or 0)
