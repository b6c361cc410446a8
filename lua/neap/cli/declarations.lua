-- The options --stack and --layer, which make user-defined layers known to a command.

local classes = require "neap.stack.classes"
local stack = require "neap.stack"

local declarations = {}

--- Loads the layers that a command line names, which declares their headers to neap.wire.dissect.
--- The parameters of a stack are not validated, because it is not going to run.
---@param args { stacks: string[]?, layers: string[]? }
---@return { class: LayerClass, as: string? }[]? layers those of all the files and stacks
---@return string? error
function declarations.load(args)
  local layers = {}
  for _, path in ipairs(args.layers or {}) do
    local ok, class = pcall(classes.load_file, path)
    if not ok then return nil, tostring(class) end
    table.insert(layers, { class = class })
  end
  for _, source in ipairs(args.stacks or {}) do
    local problems = {}
    local description = stack.load(source, problems, "--stack")
    if #problems > 0 then return nil, table.concat(problems, "\n") end
    for _, layer in ipairs(description.layers) do table.insert(layers, layer) end
  end
  return layers
end

return declarations
