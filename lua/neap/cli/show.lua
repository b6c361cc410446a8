-- neap show: prints every parameter of a stack, with the file and line that sets it.

local format = require "neap.base.format"
local reference = require "neap.doc.reference"
local stack = require "neap.stack"

local show = {}

local function print_layer(layer)
  local rows = {}
  for _, attr in ipairs(reference.layer(layer.class.name).attrs) do
    local value, location = reference.setting(layer, attr.name)
    if attr.kind == "param" and (value or attr.visibility ~= "hidden") then
      rows[#rows + 1] = { attr.name, value or attr.default, location or "default" }
    end
  end
  io.write(("\n%s (%s)\n"):format(layer.name, layer.at))
  if #rows > 0 then io.write(format.columns(rows), "\n") end
end

--- Runs `neap show`, which prints the parameters of a stack, or its errors if it is invalid.
---@param args { stack: string }
---@return integer status
function show.main(args)
  local problems, description = stack.problems(args.stack)
  for _, problem in ipairs(problems) do io.stderr:write(problem, "\n") end
  if #problems > 0 then return 1 end
  local base = description.name ~= args.stack and (" (from %s)"):format(description.name) or ""
  io.write(("%s%s - %s\n"):format(args.stack, base, description.summary or ""))
  for _, layer in ipairs(description.layers) do print_layer(layer) end
  return 0
end

return show
