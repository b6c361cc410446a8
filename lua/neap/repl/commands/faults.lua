-- REPL commands for fault injection.
--
-- In a simulation they act on the simulated network and its members. In a live process only drop,
-- delay and duplicate can inject faults; see live_rules.lua.

local argument = require "neap.base.argument"
local changes = require "neap.repl.changes"
local errors = require "neap.base.errors"
local fault_rule = require "neap.runtime.fault_rule"
local group_in_effect = require("neap.repl.members").group_in_effect
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local live_rules = require "neap.repl.live_rules"

local faults = { title = "Inject faults", mutates = true }

faults.usage = {
  { "drop", "drop { layer = \"nakack\", seqno = 5, times = 1 }",
    "drop messages that match from, to, layer, header fields or body (a string or a whole table); "
    .. "returns a rule id" },
  { "delay", "delay { to = \"bob\", by = \"30ms\" }", "delay matching messages (see drop)" },
  { "duplicate", "duplicate { to = \"bob\", times = 3 }",
    "duplicate matching messages (see drop)" },
  { "inject", "inject { from = \"ann\", nakack = { type = \"highest\", seqno = 1 } }",
    "send a forged message, given its body (a string or a table) and header fields",
    simulated = true },
  { "rules", "rules()", "list the active faults and their match counts", readonly = true },
  { "hits", "hits(1)", "show how many times rule 1 has matched", readonly = true,
    example = "hits(drop { to = \"bob\" })" },
  { "clear", "clear(1)", "remove rule 1; clear() removes all rules" },
  { "loss", "loss(0.1)", "drop 10% of all packets at random", simulated = true },
  { "latency", "latency \"5ms\"", "set the one-way network latency", simulated = true },
  { "latency", "latency(\"40ms\", { \"ann\" }, { \"bob\", \"cho\" })",
    "set it only between two sets of members, in both directions; likewise for loss",
    simulated = true },
  { "partition", "partition({ \"ann\" }, { \"bob\" })", "block traffic between sets of members",
    simulated = true },
  { "cut", "cut { from = \"ann\", to = \"bob\" }", "block traffic in one direction",
    simulated = true },
  { "heal", "heal()", "remove all partitions and cuts", simulated = true },
  { "reset", "reset { from = \"ann\", to = \"bob\" }", "break the TCP connections from ann to "
    .. "bob, as a firewall might; it resets no settings (undo), rules (clear) or members (restart)",
    simulated = true },
  { "pause", "pause \"bob\"", "suspend a member; its incoming packets are queued",
    simulated = true },
  { "resume", "resume \"bob\"", "resume a paused member", simulated = true },
  { "kill", "kill \"bob\"",
    "crash a member; kill(\"bob\", { silent = true }) is a power loss", simulated = true },
  { "restart", "restart \"bob\"", "start a member again, after killing it if it is running",
    simulated = true },
  { "wipe", "wipe \"bob\"", "crash a member and delete its stores", simulated = true },
  { "fail_disk", "fail_disk(\"bob\", \"sync\")", "make a member's next write or sync fail",
    simulated = true },
  { "drift", "drift(\"bob\", 1.05)", "set the rate of a member's clock", simulated = true },
  { "join", "join \"dee\"", "add a member, and advance time until it has joined",
    simulated = true },
}

-- ---- Listing and removing rules -----------------------------------------------------------------

-- Returns the drop, delay and duplicate rules by id. They are stored outside the REPL session, so
-- they persist when a client detaches.
local function rules_of(session)
  if session.sim then return session.sim.rules end
  local rules = session.world and session.world.rules or {}
  live_rules.prune(rules)
  return rules
end

local function each_rule(session, f)
  local all, group = rules_of(session), not session.sim and group_in_effect(session)
  for _, id in ipairs(keys.sorted(all)) do
    local rule = all[id]
    if not rule.cleared and (not group or rule.sites[1].member.group == group) then f(rule, id) end
  end
end

local function rule_of(session, id)
  local rule = rules_of(session)[id]
  if rule and not rule.cleared then return rule end
  errors.raise("no fault rule has id %s; see rules()", tostring(id))
end

local function hits_of(session, id)
  return session.sim and session.sim:hits(id) or live_rules.hits(rule_of(session, id))
end

local function list(session)
  local lines = {}
  each_rule(session, function(rule, id)
    lines[#lines + 1] = { id = id, action = rule.action,
      rule = fault_rule.text(rule.match), hits = hits_of(session, id) }
  end)
  for _, fault in ipairs(session.sim and session.sim.cuts or {}) do
    lines[#lines + 1] = { id = "-", action = fault.action, rule = fault.text .. "; heal() ends it",
      hits = "" }
  end
  for _, key in ipairs(keys.sorted(session.sim and session.sim.network_faults or {})) do
    local fault = session.sim.network_faults[key]
    local pattern = fault.action == "latency" and "%s for %s" or "%s of %s; set to 0 to disable"
    lines[#lines + 1] = { id = "-", action = fault.action, hits = "",
      rule = pattern:format(fault.value, fault.link or "all packets") }
  end
  return lines[1] and lines or "no rules"
end

local function clear(session, id)
  if id == nil then
    each_rule(session, function(_, n) clear(session, n) end)
    return true
  end
  local rule = rule_of(session, id)
  if session.sim then return session.sim:clear(id) end
  live_rules.clear(rule)
  return true
end

-- ---- Faults in a simulation ---------------------------------------------------------------------

local function list_names(sim, command, members)
  if introspect.is_channel(members) or type(members) == "string" then members = { members } end
  local names = {}
  for index, member in ipairs(argument.list(command, "each of two sets of members", members)) do
    names[index] = sim:known_name(member, command)
  end
  return names[1] and names or errors.raise("%s: a set of members is empty", command)
end

-- Changes a network setting for all links, or for those between two sets of members.
local function set_links(sim, setting, value, left, right)
  if left == nil and right == nil then return sim:set { [setting] = value } end
  left, right = list_names(sim, setting, left), list_names(sim, setting, right)
  for _, a in ipairs(left) do
    for _, b in ipairs(right) do
      sim:set { from = a, to = b, [setting] = value }
      sim:set { from = b, to = a, [setting] = value }
    end
  end
  return true
end

local function register_network(sim, define)
  define("loss", function(probability, left, right)
    if probability == nil then errors.raise("loss: expected a probability, as in loss(0.1)") end
    return set_links(sim, "loss", probability, left, right)
  end)
  define("latency", function(time, left, right)
    if time == nil then errors.raise("latency: expected a duration, as in latency \"5ms\"") end
    return set_links(sim, "latency", time, left, right)
  end)
  for _, name in ipairs { "cut", "reset", "inject", "drop", "delay", "duplicate" } do
    define(name, function(options) return sim[name](sim, options) end)
  end
  define("partition", function(...) return sim:partition(...) end)
  define("heal", function() return sim:heal() end)
end

-- Validates a new member's name. It becomes a REPL variable, so it must be an unused identifier.
local function check_name(session, name)
  local existing = rawget(session.globals, name)
  if not keys.is_name(name) then
    errors.raise("join: invalid member name %q: must be a Lua identifier", name)
  elseif existing ~= nil and not introspect.is_channel(existing) then
    errors.raise("join: invalid member name %q: already used by a command or variable", name)
  end
end

local function register_members(session, define)
  local sim = session.sim
  for _, name in ipairs { "pause", "resume", "kill", "restart", "wipe", "fail_disk", "drift" } do
    define(name, function(...)
      local ok, code, detail = sim[name](sim, ...)
      if not ok and detail then errors.raise("%s (%s)", detail, code) end
      return ok, code
    end)
  end
  define("join", function(name)
    if type(name) ~= "string" then errors.raise("join: expected a name, as in join \"dee\"") end
    local existing = session.members[name]
    if existing and not introspect.is_closed(existing) then
      errors.raise("join: member '%s' already exists", name)
    end
    check_name(session, name)
    local ok, code, detail = session.join(name)
    if not ok then return nil, code, detail end
    changes.advance(session, function() return changes.has_formed(session, { name }) end)
    return session.members[name]
  end)
end

--- Defines the fault injection commands by calling `define(name, f)` for each.
function faults.register(session, define)
  define("rules", function() return list(session) end)
  define("hits", function(id)
    if type(id) ~= "number" then
      errors.raise("hits: expected a rule id, as in hits(1)")
    end
    return hits_of(session, id)
  end)
  define("clear", function(id) return clear(session, id) end)
  if session.sim then
    register_network(session.sim, define)
    return register_members(session, define)
  end
  for _, name in ipairs { "drop", "delay", "duplicate" } do
    define(name, function(rule) return live_rules.add(session, rules_of(session), name, rule) end)
  end
end

return faults
