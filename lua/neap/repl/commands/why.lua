-- The REPL command `why`. It wraps neap.why, and accepts a member's name in place of a channel.

local Snapshot = require "neap.debug.why.snapshot"
local Survey = require "neap.debug.why.survey"
local explain_all = require("neap.debug.why.group").explain_all
local group_in_effect = require("neap.repl.members").group_in_effect
local introspect = require "neap.runtime.introspect"
local remote = require "neap.repl.commands.remote"
local why = require "neap.debug.why"

local group = { title = "Diagnose" }

group.usage = {
  { "why", "why()", "show what is stuck, the cause, and what to try" },
  { "why", "why(ann)", "show what one member is waiting for" },
  { "why", "why(send)", "show which acks a synchronous send is waiting for",
    example = "why(ann:send(\"now\", { rsvp = true, wait = false }))" },
  { "why", "why.blocked(ann)", "explain why sends block" },
  { "why", "why.not_purged(ann)", "explain why sent messages are retained" },
  { "why", "why.message(ann, 1)", "show which members have ann's multicast #1" },
  { "why", "why.suspected \"bob\"", "explain why bob is suspected or was excluded" },
  { "why", "why.not_joined()", "explain why a member has not joined the others" },
  { "why", "why.settings(ann)", "explain why a configuration change is pending" },
  { "why", "why.no_state(ann)", "explain why a state transfer has not completed" },
  { "why", "why.flush(ann)", "show which member holds up a flush" },
}

local QUERIES = { "blocked", "not_purged", "not_joined", "settings", "no_state", "flush" }

--- Defines the REPL command `why` by calling `define(name, f)`.
function group.register(session, define)
  local default_member = session.member
  local function resolve(value)
    if type(value) ~= "string" then return (session.unwrap(value)) end
    return session.member(value)
  end
  local function take_snapshot()
    return Snapshot.of_group(session.world, group_in_effect(session))
  end
  local function can_survey() return not session.sim and session.world:can_wait() end
  -- Runs a query. In a live group, first asks the members in other processes for their state.
  local function ask(query, ...)
    if not (session.world and can_survey()) then return query(...) end
    session.enter_foreground()
    return Snapshot.with_survey(Survey.take(take_snapshot()), query, ...)
  end
  local function explain_group()
    local snapshot = take_snapshot()
    return explain_all(snapshot, snapshot.survey or Survey.NONE)
  end
  define("why", remote.at_member(session, "why", function(value)
    local subject, channel = resolve(value), default_member()
    local is_member = introspect.is_channel(subject)
    if subject == nil then return ask(explain_group) end
    if not (is_member and can_survey()) then return ask(why, subject, channel) end
    session.enter_foreground()
    return why.group(subject, { only_this_member = true })
  end))
  local queries = session.globals.why
  for _, query in ipairs(QUERIES) do
    -- Without a member argument, a query such as why.blocked() reports on the first member for
    -- which it finds a problem.
    local function find_first_problem()
      local first_answer
      for _, name in ipairs(session.names()) do
        local member = session.members[name]
        local answer = not introspect.is_closed(member) and why[query](member)
        if answer and answer.stuck then return answer end
        first_answer = first_answer or answer
      end
      return first_answer or why[query](default_member())
    end
    queries[query] = remote.at_member(session, "why." .. query, function(value)
      if value == nil then return ask(find_first_problem) end
      return ask(why[query], resolve(value))
    end)
  end
  local message = remote.at_member(session, "why.message", function(value, seqno)
    return ask(why.message, resolve(value), seqno)
  end)
  queries.message = function(value, seqno)
    if session.used and seqno == nil then return message(nil, value) end
    return message(value, seqno)
  end
  queries.suspected = function(value)
    return ask(why.suspected, introspect.name_of(value or session.used), default_member())
  end
end

return group
