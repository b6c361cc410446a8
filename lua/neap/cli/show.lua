-- neap show: prints every parameter of a stack, with the origin of its value.

local classes = require "neap.stack.classes"
local config = require "neap.stack.config"
local escape = require "neap.base.escape"
local format = require "neap.base.format"
local origin = require "neap.runtime.origin"
local reference = require "neap.stack.reference"
local stack = require "neap.stack"

local show = {}

local function print_layer(layer)
  local rows = {}
  for _, attr in ipairs(reference.layer(layer.class, layer.described.class).attrs) do
    local value, location = reference.setting(layer.described, attr.name)
    if attr.kind == "param" and (value or attr.visibility ~= "hidden") then
      local assignment = layer.values[attr.name]
      if assignment and assignment.origin ~= "file" then
        location = ("%s (%s)"):format(origin.describe(assignment), location)
      end
      rows[#rows + 1] = { attr.name, value or attr.default, location or "default" }
    end
  end
  io.write(escape.format("\n%s (%s)\n", layer.name,
    layer.variant and classes.describe_code(layer.variant) or layer.described.at))
  if #rows > 0 then io.write(format.columns(rows, math.huge), "\n") end
end

--- Runs `neap show`, which prints the parameters of a stack, or its errors if it is invalid.
---@param args { stack: string }
---@return integer status
function show.main(args)
  local problems, description = stack.problems(args.stack)
  for _, problem in ipairs(problems) do io.stderr:write(escape.lines(problem), "\n") end
  if #problems > 0 then return 1 end
  local base = description.name ~= args.stack and (" (from %s)"):format(description.name) or ""
  io.write(escape.format("%s%s - %s\n", args.stack, base, description.summary or ""))
  for _, layer in ipairs(config.of_description(description)) do print_layer(layer) end
  return 0
end

return show
