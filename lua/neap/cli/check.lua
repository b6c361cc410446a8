-- neap check: validates stacks without opening a socket, and lists the guarantees they provide.

local core = require "neap.core"
local errors = require "neap.base.errors"
local neap = require "neap"
local reference = require "neap.doc.reference"
local stack = require "neap.stack"

local check = {}

-- Prints what JGroups members need in order to share a group with the stack. The layers decide
-- that when they open, so this opens them in a simulation.
local function print_jgroups_needs(name, description)
  local sim = neap.sim {}
  for _, layer in ipairs(description.layers) do
    local member = layer.class.name == "gms" and sim:join("check", { stack = name })
    local needs = member and member.stack[layer.name]:jgroups()
    if needs and needs.problem then
      io.write("  incompatible with JGroups: ", needs.problem, "\n")
    elseif needs then
      io.write("  JGroups members need: ", table.concat(needs.protocols, " "), "\n")
    end
  end
  sim:close()
end

local function print_summary(name, description)
  io.write(("%s: valid: %s\n"):format(name, description.summary or ""))
  local prepared = stack.prepare(name) -- Passed along, because its `spec` points into it.
  io.write("  provides: ", table.concat(core.guarantees(prepared.spec, prepared), " "), "\n")
  local incompatible = {}
  for _, layer in ipairs(description.layers) do
    if reference.has_guarantee(reference.layer(layer.class.name).breaks, "jgroups5") then
      incompatible[#incompatible + 1] = layer.name
    end
  end
  if #incompatible > 0 then
    io.write("  layers incompatible with JGroups: ", table.concat(incompatible, " "), "\n")
  else
    print_jgroups_needs(name, description)
  end
end

-- Validates the `when` rules of fault injection layers. A rule refers to the headers of its stack,
-- so it can only be parsed once the stack is open. To report every invalid rule, this opens the
-- stack in a simulation without the rules and then sets them one at a time.
local function check_rules(name, description, problems)
  local overrides = {}
  for _, layer in ipairs(description.layers) do
    if not reference.layer(layer.class.name).lua and reference.setting(layer, "when") then
      overrides[layer.name] = { when = "" }
    end
  end
  if not next(overrides) then return end
  local sim = neap.sim {}
  local member = sim:join("check", { stack = name, with = overrides })
  for _, layer in ipairs(member and description.layers or {}) do
    if overrides[layer.name] then
      local rule, location = reference.setting(layer, "when")
      local function set_rule() member.stack[layer.name].when = rule end
      local ok, problem = pcall(errors.at, location, set_rule)
      if not ok then problems[#problems + 1] = problem end
    end
  end
  sim:close()
end

--- Runs `neap check`, which validates each stack and prints its errors or its guarantees.
---@param args table the arguments declared in syntax.lua
---@return integer status 1 if any stack is invalid
---@return string? error
function check.main(args)
  for _, name in ipairs(args.stacks) do
    if name:find "%.%a*jsonl?$" then
      return 2, ("%s is not a stack; to check a history, use `neap history`"):format(name)
    end
  end
  local status = 0
  for _, name in ipairs(args.stacks) do
    local problems, description = stack.problems(name)
    if #problems == 0 then check_rules(name, description, problems) end
    for _, problem in ipairs(problems) do io.stderr:write(problem, "\n") end
    if #problems == 0 then print_summary(name, description) else status = 1 end
  end
  return status
end

return check
