-- The rules of drop, delay and duplicate in a live process.
--
-- Each rule gets a layer of its own directly above the transport and encrypt, where messages are as
-- on the network: they have all their headers, and the reliable layers repair what happens to them.
-- Such a layer has no header, so other members do not notice it. Its rule is a parameter, which
-- survives a rejoin.
--
-- A name does not identify a layer: another one can take it, even through a change by another
-- member. A rule therefore ends as soon as the journal shows an edit of its layer.

local Recorder = require "neap.runtime.recorder"
local errors = require "neap.base.errors"
local fault_rule = require "neap.runtime.fault_rule"
local format = require "neap.base.format"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local session_channels = require("neap.repl.members").channels
local stack_proxy = require "neap.channel.stack_proxy"
local suggest = require "neap.base.suggest"
local undo = require "neap.channel.undo"

local live_rules = {}

local DEFAULT_DELAY = "10ms"
local MAX_DELAYED = 65536 -- The largest delay.max_queued, so that a delay also holds under load.

-- The number of messages that a layer has affected.
local HITS = {
  drop = function(layer) return layer.dropped end,
  delay = function(layer) return layer.delayed end,
  duplicate = function(layer) return layer.copies_up + layer.copies_down end,
}

local function has_layer(member, name) return keys.set(member.stack:layers())[name] end

local function require_stack(what, member)
  if introspect.has_stack(member) then return end
  errors.raise("%s: %s is rejoining; try again", what, member.name)
end

-- Returns the class of the layer that performs an action.
local function class_for(action) return action == "duplicate" and "dupl" or action end

-- Takes the results of a stack method, and raises an error if it failed.
local function raise_if_failed(action, ok, code, detail)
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

--- The layer that a rule has inserted at one member.
---@class RuleSite
---@field member neap.Channel
---@field layer string the name of the layer
---@field when string its parameter `when`
---@field above string the layer above which it was inserted
---@field entry table the journal entry of the insertion

local function insert_layer(member, action, match)
  require_stack(action, member)
  local class = class_for(action)
  local layer, name, number = parameters(action, match), class, 1
  while has_layer(member, name) do
    number = number + 1
    name = class .. number
  end
  layer[1], layer.as = class, name ~= class and name or nil
  -- As on a network, other messages overtake a delayed one.
  if action == "delay" then layer.ordered, layer.max_queued = false, MAX_DELAYED end
  local names = member.stack:layers()
  local below = names[#names - 1]
  if not below or stack_proxy.class_of(member.stack[below]) ~= "encrypt" then
    below = names[#names]
  end
  local _, entry = raise_if_failed(action, member.stack:insert(layer, { above = below }))
  return { member = member, layer = name, when = member.stack[name].when, above = below,
    entry = entry }
end

-- ---- Noticing that a rule has ended -------------------------------------------------------------

-- Tests whether a journal entry inserts, removes or replaces a layer called `name`.
local function edits_layer(entry, name)
  for _, line in ipairs(entry) do
    if line.op and line.layer == name then return true end
    if line.op == "replace" and line.inverse.target == name then return true end
  end
  return false
end

-- Tests whether the rule is still in effect at a site, in the layer in which it was installed.
local function is_in_effect(site, action)
  local member = site.member
  if not member:is_open() then return false end
  local journal = member.stack:journal()
  for _, entry in ipairs(journal) do
    if entry.set > site.entry.set and edits_layer(entry, site.layer) then return false end
  end
  local is_journal_complete = not journal[1] or journal[1].set <= site.entry.set
  if is_journal_complete or not introspect.has_stack(member) then return true end
  -- The journal has discarded entries that may matter, so compare the class and the rule instead.
  return has_layer(member, site.layer)
    and stack_proxy.class_of(member.stack[site.layer]) == class_for(action)
    and member.stack[site.layer].when == site.when
end

--- Forgets the sites at which a rule is no longer in effect, for example after undo(), and marks
--- the rules without any as `cleared`.
---@param rules LiveRule[]
function live_rules.prune(rules)
  for _, rule in ipairs(rules) do
    for index = #rule.sites, 1, -1 do
      if not is_in_effect(rule.sites[index], rule.action) then table.remove(rule.sites, index) end
    end
    rule.cleared = #rule.sites == 0
  end
end

-- ---- Choosing the members -----------------------------------------------------------------------

-- Returns the members with a name or address, or nil if there are none.
local function members_called(members, name)
  local found = {}
  for _, member in ipairs(members) do
    if member.name == name or member.address == name then found[#found + 1] = member end
  end
  return found[1] and found
end

-- Returns the members at which a rule takes effect, and the rule for them. A message between two
-- local members passes both stacks, but the rule should apply to it only once.
local function choose_members(action, members, match)
  local receivers = match.direction ~= "down" and members_called(members, match.to)
  if receivers then
    match = keys.copy(match)
    match.direction = "up"
    return receivers, match
  end
  local senders = members_called(members, match.from)
  if match.from and match.to and not senders and not members_called(members, match.to) then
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
  if known[match.to] and not members_called(members, match.to) then
    list[#list + 1] = ("%s is in another process, so this matches only unicasts from here; for "
      .. "multicasts, add the rule at %s"):format(match.to, match.to)
  end
  return list
end

-- ---- Rules --------------------------------------------------------------------------------------

--- A rule in a live process. Those of a simulation have the first three fields too.
---@class LiveRule
---@field action "drop"|"delay"|"duplicate"
---@field match neap.RuleOptions
---@field cleared? boolean as of the latest live_rules.prune
---@field sites RuleSite[]

--- Returns the number of messages that a rule has affected in its members' current stacks.
---@param rule LiveRule
---@return integer
function live_rules.hits(rule)
  local hits = 0
  for _, site in ipairs(rule.sites) do
    if introspect.has_stack(site.member) then
      hits = hits + HITS[rule.action](site.member.stack[site.layer])
    end
  end
  return hits
end

--- Removes a rule. If that raises an error, the rule remains at the sites not yet reached.
---@param rule LiveRule
function live_rules.clear(rule)
  while rule.sites[1] do
    local site = rule.sites[1]
    require_stack("clear", site.member)
    -- Removing the layer as an undo keeps a later undo() from bringing the fault back.
    raise_if_failed("clear", undo.revert(site.member, site.entry))
    table.remove(rule.sites, 1)
  end
end

local function describe_insertions(rule, id)
  local places = {}
  for index, site in ipairs(rule.sites) do
    places[index] = ("%s above %s at %s"):format(site.layer, site.above, site.member.name)
  end
  return ("inserted layer %s; clear(%d) removes it"):format(table.concat(places, ", "), id)
end

--- Installs a rule at the local members that it concerns, or raises an error and changes nothing.
---@param session ReplSession
---@param rules LiveRule[] the pruned rules so far, to which the new one is appended
---@param action "drop"|"delay"|"duplicate"
---@param options neap.RuleOptions
---@return integer id the rule's index in `rules`
function live_rules.add(session, rules, action, options)
  if type(options) ~= "table" then
    errors.raise("%s: expected a table, as in %s { layer = \"nakack\", times = 1 }", action, action)
  end
  options = fault_rule.options(action, options)
  local rule, members = { action = action, match = Recorder.plain(options), sites = {} }, {}
  for _, member in ipairs(session_channels(session)) do
    if member:is_open() then members[#members + 1] = member end
  end
  if not members[1] then errors.raise("%s: this process has no open channel", action) end
  local targets, match = choose_members(action, members, rule.match)
  local ok, err = pcall(function()
    for index, member in ipairs(targets) do
      rule.sites[index] = insert_layer(member, action, match)
    end
  end)
  if not ok then
    -- If the rollback fails too, keep what remains, so that rules() shows it.
    if not pcall(live_rules.clear, rule) then table.insert(rules, rule) end
    error(err, 0)
  end
  table.insert(rules, rule)
  session.print(describe_insertions(rule, #rules))
  for _, remark in ipairs(remarks(members, rule.match)) do session.print(remark) end
  return #rules
end

--- Returns a reminder of the rules that are active in a process, or nil if there are none.
---@param world table
---@return string|nil text
function live_rules.reminder(world)
  local rules, count = world.rules, 0
  live_rules.prune(rules)
  for _, rule in ipairs(rules) do count = count + (rule.cleared and 0 or 1) end
  if count == 0 then return nil end
  return ("%d fault rule%s active in this process; see rules(), and clear() with --write")
    :format(count, count == 1 and " is" or "s are")
end

return live_rules
