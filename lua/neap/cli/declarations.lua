-- The options --stack and --layer, which give user-defined headers to the commands that decode.

local classes = require "neap.stack.classes"
local stack = require "neap.stack"

local declarations = {}

--- Loads the layers that a command line names, which declares their headers to neap.wire.dissect.
--- The parameters of a stack are not validated, because it is not going to run.
---@param args { stacks: string[]?, layers: string[]? }
---@return true? ok
---@return string? error
function declarations.load(args)
  for _, path in ipairs(args.layers or {}) do
    local ok, problem = pcall(classes.load_file, path)
    if not ok then return nil, tostring(problem) end
  end
  for _, source in ipairs(args.stacks or {}) do
    local problems = {}
    stack.load(source, problems, "--stack")
    if #problems > 0 then return nil, table.concat(problems, "\n") end
  end
  return true
end

return declarations
