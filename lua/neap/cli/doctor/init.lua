-- neap doctor: checks that this host can run a stack, and lists the groups that it hears.

local count_of = require("neap.base.format").count
local escape = require "neap.base.escape"
local examine = require("neap.cli.doctor.checks").examine
local format = require "neap.base.format"
local stack = require "neap.stack"

local doctor = {}

local WIDTH, INDENT = 100, (" "):rep(20)

local function print_finding(finding)
  local line = ("%-9s%-11s%s"):format(finding.level, finding.topic, finding.text)
  io.write(format.wrap(line, WIDTH, INDENT), "\n")
  if finding.advice then
    io.write(format.wrap(INDENT .. "Fix: " .. finding.advice, WIDTH, INDENT), "\n")
  end
  io.stdout:flush()
end

--- Runs `neap doctor`, which prints each finding as soon as it is known.
---@param args { stack: string?, listen: number } `listen` is in nanoseconds
---@return integer status 1 if the stack is invalid or there is a problem
function doctor.main(args)
  local name = args.stack or "lan"
  local problems, description = stack.problems(name)
  for _, problem in ipairs(problems) do io.stderr:write(escape.lines(problem), "\n") end
  if #problems > 0 then return 1 end
  local counts = { ok = 0, warning = 0, problem = 0 }
  examine(description, args.listen, function(finding)
    counts[finding.level] = counts[finding.level] + 1
    print_finding(finding)
  end)
  io.write(("%s: %s, %s\n"):format(name, count_of(counts.problem, "problem"),
    count_of(counts.warning, "warning")))
  return counts.problem > 0 and 1 or 0
end

return doctor
