-- neap history: checks that the operations in history files are linearizable.

local history = require "neap.history"
local redact = require "neap.base.redact"

local command = {}

local EXIT_STATUS = { linearizable = 0, ["not linearizable"] = 1, undecided = 3 }

local function check(recorded, args)
  local model = args.model
  if model:find "%.lua$" then
    local chunk, problem = loadfile(model)
    if not chunk then error(redact.file_error(problem, model), 0) end
    model = chunk() or error(model .. " does not return a model", 0)
  end
  local _, _, verdict = recorded:check { model = model, timeout = args.timeout,
    memory = args.memory }
  return verdict
end

--- Runs `neap history`, which prints the verdict.
---@param args table the arguments declared in syntax.lua
---@return integer status
---@return string? error
function command.main(args)
  local recorded, _, problem = history.read(args.files)
  if not recorded then return 2, problem end
  local ok, verdict = pcall(check, recorded, args)
  if not ok then return 2, (tostring(verdict):gsub("^%?: ", "")) end
  if not recorded:has_results() then
    local torn = recorded.torn[1]
    return 2, "nothing to check: the history has no operation that ends in 'ok'"
      .. (torn and ", and a torn record at " .. torn.location or "")
  end
  io.write(verdict.text, "\n")
  return EXIT_STATUS[verdict.status]
end

return command
