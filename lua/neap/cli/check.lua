-- neap check: validates stacks without opening a socket, says what they lack, and compares two.

local errors = require "neap.base.errors"
local escape = require "neap.base.escape"
local neap = require "neap"
local reference = require "neap.stack.reference"
local sharing = require "neap.stack.sharing"
local stack = require "neap.stack"

local check = {}

-- What a stack can lack, and the consequence. The first element names a guarantee, or with `of`,
-- the built-in layer for one part of that guarantee. The other fields are:
--
--   besides  The layer that provides only the other part.
--   given    The entry applies only to a stack with this guarantee.
--   always   The entry also applies to a stack with consensus, which replaces most other layers.
local LACKS = {
  { "mcast_reliable", "multicasts can be lost" },
  { "mcast_fifo", "multicasts can be duplicated or reordered" },
  { "ucast_reliable", "unicasts can be lost" },
  { "ucast_fifo", "unicasts can be duplicated or reordered" },
  { "frag", "a message must fit in one packet" },
  { "mfc", "multicasts can overrun a slow receiver", of = "flow", besides = "ufc" },
  { "ufc", "unicasts can overrun a slow receiver", of = "flow", besides = "mfc" },
  { "rsvp", "a sender cannot wait for its receivers" },
  { "view", "members are not told who joins or leaves", always = true },
  { "verification", "a false suspicion excludes a member", given = "suspicion" },
  { "merge", "partitions never heal", given = "view" },
  { "settings", "parameters cannot be changed for the whole group", given = "view" },
  { "state", "a new member cannot fetch the application state", given = "view" },
  { "sync", "after a crash, survivors may have delivered different multicasts", given = "view" },
  { "total", "members may deliver concurrent multicasts in different orders", given = "view" },
  { "consensus", "in a partition, every side continues on its own", given = "view" },
  { "sealed", "anyone who can reach the port can read and forge messages", always = true },
}

local provided_by, providers = sharing.provided_by, sharing.providers

local function is_lacking(lack, description, provided)
  if provided.consensus and not lack.always then return false end
  if lack.given and not provided[lack.given] then return false end
  if not lack.of then return not provided[lack[1]] end
  for _, name in ipairs(providers(description, lack.of)) do
    if name ~= lack.besides then return false end
  end
  return true
end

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
  io.write(escape.format("%s: valid: %s\n", name, description.summary or ""))
  local provided = provided_by(stack.prepare(name))
  for _, lack in ipairs(LACKS) do
    if is_lacking(lack, description, provided) then
      io.write(("  no %s: %s\n"):format(lack[1], lack[2]))
    end
  end
  local incompatible = {}
  for _, layer in ipairs(description.layers) do
    local breaks = reference.layer(layer.class.name, layer.class).breaks
    if reference.has_guarantee(breaks, "jgroups5") then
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
  local member = sim:join("check",
    { stack = name, name = "ann", with = stack.with_members(name, overrides, { "ann" }) })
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

local function print_comparison(a_name, b_name)
  local obstacles = sharing.obstacles(stack.prepare(a_name), a_name, stack.prepare(b_name), b_name)
  io.write(escape.format("%s and %s %s share a group\n", a_name, b_name,
    obstacles[1] and "cannot" or "can"))
  for _, obstacle in ipairs(obstacles) do io.write("  ", obstacle, "\n") end
end

--- Runs `neap check`, which validates each stack and prints its errors or what it lacks. For two
--- valid stacks, it also prints whether they can share a group.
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
    for _, problem in ipairs(problems) do io.stderr:write(escape.lines(problem), "\n") end
    if #problems == 0 then print_summary(name, description) else status = 1 end
  end
  if status == 0 and #args.stacks == 2 then print_comparison(unpack(args.stacks)) end
  return status
end

return check
