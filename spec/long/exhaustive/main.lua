-- Tests the exhaustive check against walks and timed runs, on generated mutants of three protocols.
--
--     make long WHAT=exhaustive [SEEDS=1..4] [SHARE=3/10] [ONLY=paxos:44]
--
-- Fails if the check passes bounds within which a walk or a timed run violates safety, if the
-- engine does not confirm a violation of the check or of a walk, or if the check crashes. It also
-- fails if a protocol does not pass without a mutation. ONLY is the start of a mutant's name.

package.path = "spec/?.lua;" .. package.path
local compare = require "long.exhaustive.compare"
local keys = require "neap.base.keys"
local mutants = require "long.exhaustive.mutants"
local protocols = require "long.exhaustive.protocols"
local share = require "support.share"

local seed_range, part, only = arg[1] or "1..4", arg[2] or "1/1", arg[3] or ""
-- A mutant counts for the first of these verdicts that one of its bounds has.
local VERDICTS = { "crash", "unconfirmed", "violation", "stuck", "untested", "refused",
  "incomplete", "pass" }
local ROWS = { "mutants", "check: violation", "check: stuck", "check: pass", "check: untested",
  "check: incomplete", "check: refused", "found by walks", "found by timed runs",
  "found only by the check", "found only beyond the bounds", "with a problem" }

local function read_seeds(text)
  local first, last = text:match "^(%d+)%.%.(%d+)$"
  first, last = tonumber(first or text), tonumber(last or text)
  if not first or first > last then
    error(("SEEDS must be a number or a range such as 1..4; got '%s'"):format(text), 0)
  end
  local seeds = {}
  for seed = first, last do table.insert(seeds, seed) end
  return seeds
end

local function select_mutants(protocol)
  local list = {}
  for _, mutant in ipairs(mutants.generate(protocol.source, protocol.name)) do
    if mutant.name:sub(1, #only) == only then table.insert(list, mutant) end
  end
  return share.select(list, part)
end

-- Returns the set of the rows that count a result.
local function rows_of(result)
  local has, is_found = keys.set(result.verdicts), result.walk or result.timed
  local rows = { mutants = true, ["with a problem"] = result.problems[1],
    ["found by walks"] = result.walk, ["found by timed runs"] = result.timed,
    ["found only by the check"] = has.violation and not is_found,
    ["found only beyond the bounds"] = result.has_failed and not (has.violation or is_found) }
  for _, verdict in ipairs(VERDICTS) do
    if has[verdict] then
      rows["check: " .. verdict] = true
      return rows
    end
  end
end

local seeds, totals, has_problem = read_seeds(seed_range), {}, false

local function test(protocol, mutant)
  io.stdout:write(("%-13s "):format(mutant.name)) -- Names the mutant if the process dies.
  io.stdout:flush()
  local result = compare.run(protocol, mutant, seeds)
  if mutant.source == protocol.source and (result.has_failed
    or not keys.deep_equal(keys.set(result.verdicts), { pass = true })) then
    table.insert(result.problems, "the protocol itself must pass")
  end
  print(("%-21s %-4s %-5s %s"):format(table.concat(result.verdicts, " "),
    result.walk and "walk" or "-", result.timed and "timed" or "-", mutant.text))
  for _, problem in ipairs(result.problems) do
    print(("FAIL %s: %s"):format(mutant.name, problem))
    has_problem = true
  end
  return result
end

for _, protocol in ipairs(protocols) do
  local selected = select_mutants(protocol)
  if selected[1] and only == "" then
    test(protocol, { name = protocol.name, source = protocol.source, text = "(no mutation)" })
  end
  for _, mutant in ipairs(selected) do
    for row, is_counted in pairs(rows_of(test(protocol, mutant))) do
      totals[row] = totals[row] or {}
      for _, column in ipairs(is_counted and { protocol.name, "all" } or {}) do
        totals[row][column] = (totals[row][column] or 0) + 1
      end
    end
  end
end
if not totals.mutants then error("exhaustive: ONLY and SHARE select no mutant", 0) end

local function print_row(title, cell)
  local line = ("%-28s"):format(title)
  for _, protocol in ipairs(protocols) do line = line .. ("%8s"):format(cell(protocol.name)) end
  print(line .. ("%8s"):format(cell "all"))
end

print()
print_row("", tostring)
for _, row in ipairs(ROWS) do
  print_row(row, function(column) return (totals[row] or {})[column] or 0 end)
end
os.exit(has_problem and 1 or 0)
