-- The rules of drop, delay and dupl in a live process.
--
-- A rule uses the layer of the same name if the member's stack has one. Otherwise it gets a layer
-- of its own directly above the transport and encrypt, where messages are as on the network: they
-- have all their headers, and the reliable layers repair what happens to them. Such a layer has no
-- header, so other members do not notice it. Its rule is a parameter, which survives a rejoin.

local PRIVATE = require "neap.runtime.private"
local Recorder = require "neap.runtime.recorder"
local errors = require "neap.base.errors"
local format = require "neap.base.format"
local keys = require "neap.base.keys"
local layer_edit = require "neap.channel.layer_edit"
local stack_proxy = require "neap.channel.stack_proxy"
local suggest = require "neap.base.suggest"

local live_rules = {}

local DEFAULT_DELAY = "10ms"
local MAX_DELAYED = 65536 -- The largest delay.max_queued, so that a delay also holds under load.

-- The number of messages that a layer has affected.
local HITS = {
  drop = function(layer) return layer.dropped end,
  delay = function(layer) return layer.delayed end,
  dupl = function(layer) return layer.copies_up + layer.copies_down end,
}

local function has_layer(member, name)
  return member:is_open() and keys.set(member.stack:layers())[name]
end

local function check(action, ok, code, detail)
  if not ok then errors.raise("%s: %s", action, tostring(detail or code)) end
  return ok, code
end

-- Returns the parameters that make a layer apply a rule.
local function parameters(action, match)
  local terms = keys.copy(match)
  if action == "drop" then
    return { when = next(terms) and format.arguments(terms) or "probability=1" }
  end
  local amount = 1
  if action == "delay" then amount, terms.by = match.by or DEFAULT_DELAY, nil end
  return { when = format.arguments(terms), up = amount, down = amount }
end

-- ---- Installing a rule at one member ------------------------------------------------------------

-- The functions below return a "part" of a rule: `member`, `layer` (a name), and the functions
-- `hits` and `remove`.

local function add_drop_rule(member, match)
  local id = check("drop", member.drop:rule(match))
  return { member = member, layer = "drop", hits = function()
    for _, rule in ipairs(member.drop:list()) do
      if rule.id == id then return rule.hits end
    end
    return 0
  end, remove = function() member.drop:clear(id) end }
end

local function configure_layer(member, action, match)
  local before, values, saved = HITS[action](member[action]), parameters(action, match), {}
  for _, name in ipairs(keys.sorted(values)) do saved[name] = member[action][name] end
  check(action, member.stack:set { [action] = values })
  return { member = member, layer = action,
    hits = function() return HITS[action](member[action]) - before end,
    remove = function() check("clear", member.stack:set { [action] = saved }) end }
end

local function insert_layer(member, action, match)
  local layer, name, number = parameters(action, match), action, 1
  while has_layer(member, name) do
    number = number + 1
    name = action .. number
  end
  layer[1], layer.as = action, name ~= action and name or nil
  -- As on a network, other messages overtake a delayed one.
  if action == "delay" then layer.ordered, layer.max_queued = false, MAX_DELAYED end
  local names = member.stack:layers()
  local below = names[#names - 1]
  if not below or stack_proxy.class_of(member.stack[below]) ~= "encrypt" then
    below = names[#names]
  end
  local _, entry = check(action, member.stack:insert(layer, { above = below }))
  return { member = member, layer = name, above = below,
    hits = function() return HITS[action](member.stack[name]) end,
    -- Removing the layer as an undo keeps a later undo() from bringing the fault back.
    remove = function() check("clear", layer_edit.undo(member, entry)) end }
end

-- Returns the id of an active rule that uses the member's layer `name`, and that part of it.
local function find_user(rules, member, name)
  for id, rule in ipairs(rules) do
    for _, part in ipairs(rule.is_active() and rule.parts or {}) do
      if part.member == member and part.layer == name then return id, part end
    end
  end
end

local function install(rules, member, action, match)
  local id, part = find_user(rules, member, action)
  if not has_layer(member, action) or part and part.above then
    return insert_layer(member, action, match)
  end
  if action == "drop" then return add_drop_rule(member, match) end
  if id then
    errors.raise("%s: the layer supports one rule at a time; call clear(%d) first", action, id)
  end
  return configure_layer(member, action, match)
end

-- ---- Choosing the members -----------------------------------------------------------------------

local function named(members, name)
  local found = {}
  for _, member in ipairs(members) do
    if member.name == name or member.address == name then found[#found + 1] = member end
  end
  return found[1] and found
end

-- Returns the members at which a rule takes effect, and the rule for them. A message between two
-- local members passes both stacks, but the rule should apply to it only once.
local function place(action, members, match)
  local receivers = match.direction ~= "down" and named(members, match.to)
  if receivers then
    match = keys.copy(match)
    match.direction = "up"
    return receivers, match
  end
  local senders = named(members, match.from)
  if match.from and match.to and not senders and not named(members, match.to) then
    errors.raise("%s: neither %s nor %s is in this process; add the rule at one of them", action,
      tostring(match.from), tostring(match.to))
  end
  return match.direction ~= "up" and senders or members, match
end

-- Returns remarks about a rule that may match less than its author expects.
local function remarks(members, match)
  local list, names, known = {}, {}, {}
  for _, member in ipairs(members) do
    local view = member:view() or { members = { member.name }, addresses = { member.address } }
    for index, name in ipairs(view.members) do
      names[#names + 1], known[name], known[view.addresses[index]] = name, true, true
    end
  end
  for _, name in ipairs { match.from or false, match.to or false } do
    if name and not known[name] then
      list[#list + 1] = ("no member is called '%s' yet%s"):format(tostring(name),
        suggest.nearest(tostring(name), names))
    end
  end
  if known[match.to] and not named(members, match.to) then
    list[#list + 1] = ("%s is in another process, so this matches only unicasts from here; for "
      .. "multicasts, add the rule at %s"):format(match.to, match.to)
  end
  return list
end

-- ---- Rules --------------------------------------------------------------------------------------

local function new_rule(action, match)
  local rule = { action = action, match = match, parts = {} }
  -- Forgets the parts whose member has closed, or whose layer was removed, for example by undo().
  function rule.is_active()
    for index = #rule.parts, 1, -1 do
      local part = rule.parts[index]
      local is_rejoining = part.member:is_open() and part.member[PRIVATE].pointer.stack == nil
      if not is_rejoining and not has_layer(part.member, part.layer) then
        table.remove(rule.parts, index)
      end
    end
    return rule.parts[1] ~= nil
  end
  function rule.hits()
    local hits = 0
    for _, part in ipairs(rule.parts) do hits = hits + part.hits() end
    return hits
  end
  function rule.clear()
    while rule.parts[1] do
      rule.parts[1].remove()
      table.remove(rule.parts, 1)
    end
  end
  return rule
end

local function describe_insertions(rule, id)
  local places = {}
  for _, part in ipairs(rule.parts) do
    places[#places + 1] = part.above
      and ("%s above %s at %s"):format(part.layer, part.above, part.member.name)
  end
  return places[1]
    and ("inserted layer %s; clear(%d) removes it"):format(table.concat(places, ", "), id)
end

--- Installs a rule at the local members that it concerns, or raises an error and changes nothing.
---@param session ReplSession
---@param rules table[] the rules so far, to which the new one is appended. Each has `action`,
---  `match` and the functions `is_active`, `hits` and `clear`.
---@param action "drop"|"delay"|"dupl"
---@param options neap.RuleOptions
---@return integer id the rule's index in `rules`
function live_rules.add(session, rules, action, options)
  if type(options) ~= "table" then
    errors.raise("%s: expected a table, as in %s { layer = \"nakack\", times = 1 }", action, action)
  end
  local rule, members = new_rule(action, Recorder.plain(options)), {}
  for _, member in ipairs(session.world and session.world:list_channels() or {}) do
    if member:is_open() then members[#members + 1] = member end
  end
  if not members[1] then errors.raise("%s: this process has no open channel", action) end
  local targets, match = place(action, members, rule.match)
  local ok, err = pcall(function()
    for index, member in ipairs(targets) do
      rule.parts[index] = install(rules, member, action, match)
    end
  end)
  if not ok then
    rule.clear()
    error(err, 0)
  end
  table.insert(rules, rule)
  local insertions = describe_insertions(rule, #rules)
  if insertions then session.print(insertions) end
  for _, remark in ipairs(remarks(members, rule.match)) do session.print(remark) end
  return #rules
end

--- Returns a reminder of the rules that are active in a process, or nil if there are none.
---@param world table
---@return string|nil text
function live_rules.reminder(world)
  local count = 0
  for _, rule in ipairs(world.rules or {}) do count = count + (rule.is_active() and 1 or 0) end
  if count == 0 then return nil end
  return ("%d fault rule%s active in this process; see rules(), and clear() with --write")
    :format(count, count == 1 and " is" or "s are")
end

return live_rules
