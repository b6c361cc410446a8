-- Runs busted with output in the Test Anything Protocol, and reads that output.

local MAX_TAIL = 3000 -- Bytes of output that are shown for a crash.

local tap = {}

--- The arguments of luajit that start busted. Debian's busted would choose another interpreter.
tap.BUSTED = '"$(command -v busted)" --ignore-lua -o TAP'

---@class tap.Case
---@field outcome "passed"|"failed"|"skipped"
---@field name string for a skipped case, the reason
---@field details string[] the lines that follow a failure
---@field notes string[] what the case has printed after "# note: "
---@field cpu_seconds? number if case_times.lua has measured it
---@field line? integer likewise, where the case is declared

--- Lists the cases that a busted process has run. A crash, a timeout or a leak report counts as one
--- more failed case.
---@param result pool.Result
---@return tap.Case[]
function tap.cases(result)
  local cases, notes, planned, has_failed = {}, {}, nil, false
  local seconds, declared_at
  for line in result.output:gmatch "[^\n]+" do
    -- A case may have printed an unfinished line, or one that looks like a result.
    local next_result = ("ok %d %%- (.*)"):format(#cases + 1)
    local failed, name = line:match("not " .. next_result), line:match(next_result)
    if name then
      local case = { outcome = failed and "failed" or "passed", name = name,
        details = {}, notes = notes, cpu_seconds = tonumber(seconds), line = tonumber(declared_at) }
      if not failed and name:find "^# SKIP" then
        case.outcome = "skipped"
        case.name = name:match "^# SKIP .-%.lua:%d+: (.*)" or name:match "^# SKIP ?(.*)"
      end
      table.insert(cases, case)
      notes, has_failed = {}, has_failed or failed ~= nil
      seconds, declared_at = nil, nil
    elseif line:find "^# cpu: " then
      seconds, declared_at = line:match ": (%S+) (%d+)"
    elseif line:find "^# note: " then
      table.insert(notes, line:match ": (.*)")
    elseif line:find "^1%.%.%d+$" then
      planned = tonumber(line:match "%d+$")
    elseif cases[1] and cases[#cases].outcome == "failed" then
      table.insert(cases[#cases].details, line)
    end
  end
  if planned ~= #cases or result.problem and not has_failed then
    table.insert(cases, { outcome = "failed", name = result.problem or "ended before its last case",
      details = { result.output:sub(-MAX_TAIL) }, notes = {} })
  end
  return cases
end

--- Prints a failed case of the job `name`.
---@param name string
---@param case tap.Case
function tap.print_failure(name, case)
  print(("FAILED %s: %s"):format(name, case.name))
  print("    " .. table.concat(case.details, "\n"):gsub("\n", "\n    "))
end

return tap
