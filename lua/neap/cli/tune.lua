-- neap tune: has a running process run the REPL command tune.

local Comparison = require "neap.debug.report.comparison"
local client = require "neap.repl.client"
local errors = require "neap.base.errors"
local format = require "neap.base.format"
local input = require "neap.base.input"
local keys = require "neap.base.keys"

local tune = {}

-- The code that runs in the process. It fails without a verdict.
local CODE = "local trial, code, detail = tune(%s{ %s }); "
  .. "if not trial then error(code .. ': ' .. tostring(detail), 0) end; print(tostring(trial)); "
  .. "if not trial.best then error('the trial has no verdict', 0) end"
-- Leaves the group of a member chosen, if the process has several, so that the client learns it.
local USE_GROUP = "; local _ = use %q; use()"

-- Returns the Lua source of the axis for an argument, or nil if it is no setting.
---@param word string such as "nakack.retransmission" or "stable.interval=20s,200ms"
---@return string|nil
local function to_axis(word)
  local name, rest = word:match "^([%a_][%w_]*%.[%a_][%w_]*)(.*)$"
  if rest == "" then return ("%q"):format(name) end
  if not (rest and rest:find "^=") then return nil end
  local values = {}
  for index, value in ipairs(input.list(rest:sub(2))) do values[index] = ("%q"):format(value) end
  return ("{ %q, { %s } }"):format(name, table.concat(values, ", "))
end

--- Runs `neap tune`.
---@param args table
---@return integer status
---@return string? error
function tune.main(args)
  local first, fields = args.words[1], {}
  for index = 2, #args.words do
    local word = args.words[index]
    fields[index - 1] = to_axis(word)
    if not fields[index - 1] then
      return 2, ("expected LAYER.PARAMETER or LAYER.PARAMETER=VALUE,VALUE, got '%s'"):format(word)
    end
  end
  local options = { goal = args.goal, maximize = args.maximize, rounds = args.rounds,
    slot = args.slot, csv = args.csv, html = args.html }
  for name, value in keys.each(options) do -- any order
    table.insert(fields, (type(value) == "string" and "%s = %q" or "%s = %s"):format(name, value))
  end
  local is_valid, path_problem = pcall(Comparison.check_paths, "tune", args)
  if not is_valid then return 2, (errors.text(path_problem):gsub("^.-tune: ", "")) end
  -- A word such as db.east is a setting only if no listening member has that name.
  local first_axis = first and to_axis(first)
  local target = { name = first, is_optional = first_axis ~= nil, group = args.group }
  local status, problem, group = client.execute(target, true, function(member)
    if first_axis and not member then
      table.insert(fields, 1, first_axis)
      target.name = nil
    end
    return CODE:format(member and ("%q, "):format(member) or "", table.concat(fields, ", "))
      .. (member and USE_GROUP:format(member) or "")
  end, { args.csv or args.html, args.html })
  if status == 0 then
    io.write("To keep row N: echo 'keep(N)' | neap repl --write --attach",
      target.name and " " .. format.shell_word(target.name) or "",
      group and " --group " .. format.shell_word(group) or "", "\n")
  end
  return status, problem
end

return tune
