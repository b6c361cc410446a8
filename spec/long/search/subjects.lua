-- The protocols with planted mistakes on which the fault search is tested. Each subject has the
-- list `mistakes`, and a function `scenario(mistake)` that returns a definition without a schedule.

local abd = require "long.search.abd"
local chain = require "long.search.chain"
local lua_raft = require "long.search.lua_raft"
local paxos = dofile "examples/protocols/paxos/paxos.lua"
local reconfig = require "long.search.reconfig"

local subjects = {}

local function stack_of(layer)
  return function(s) return s.stack "fixed" { "Fixed members.", layer {}, s.ping {}, s.udp {} } end
end

subjects.raft = {
  mistakes = { "vote_counted_twice", "stale_append_truncates", "compare_lengths", "figure_8",
    "vote_not_stored" },
  scenario = function(mistake)
    return {
      "Raft", stack = stack_of(lua_raft), model = "asynchronous",
      with = { lua_raft = { mistake = mistake } },
      eventually = { ["all members commit the whole log"] = function(members)
        local length = select(2, next(members)).lua_raft.last_index
        for _, member in pairs(members) do
          local raft = member.lua_raft
          if raft.commit_index ~= length or raft.last_index ~= length then return false end
        end
        return length > 0
      end },
    }
  end,
}

local SERVERS = { "ann", "bob", "cho", "dee" }

local function write_or_toggle(random, member, n)
  if random:chance(0.5) then return { "send", member, "m" .. n } end
  return { "send", member, ("toggle %s %d"):format(random:pick(SERVERS), n) }
end

local function logs_differ(members)
  local longest = {}
  for _, name in ipairs(SERVERS) do
    if #members[name].received > #longest then longest = members[name].received end
  end
  for _, name in ipairs(SERVERS) do
    for index, body in ipairs(members[name].received) do
      if body ~= longest[index] then
        return true, ("index %d has %s and %s"):format(index, body, longest[index])
      end
    end
  end
  return false
end

subjects.reconfig = {
  mistakes = { "early_change" },
  scenario = function(mistake)
    return { "Raft's membership changes", stack = stack_of(reconfig), model = "asynchronous",
      members = SERVERS, with = { reconfig = { mistake = mistake } },
      search = { workload = write_or_toggle },
      never = { ["two entries are committed at one index"] = logs_differ } }
  end,
}

subjects.chain = {
  mistakes = { "sent_not_resent", "forward_before_sync" },
  scenario = function(mistake)
    return {
      "Chain replication", stack = stack_of(chain),
      with = { chain = { mistake = mistake } },
      eventually = { ["all servers in the chain have all updates"] = function(members)
        local length, has_master
        for _, member in pairs(members) do
          has_master = has_master or member.chain.role == "master"
        end
        if not has_master then return true end -- The paper assumes that the master never fails.
        for _, member in pairs(members) do
          if member.chain.role ~= "removed" and member.chain.role ~= "master" then
            length = length or member.chain.length
            if member.chain.length ~= length then return false end
          end
        end
        return true
      end },
    }
  end,
}

subjects.paxos = {
  mistakes = { "own_value", "any_value", "stale_promise", "broken_promise", "promise_not_stored",
    "accept_not_stored" },
  scenario = function(mistake)
    return { "Paxos", workload = "consensus", stack = stack_of(paxos), model = "asynchronous",
      with = { paxos = { mistake = mistake } } }
  end,
}

subjects.abd = {
  mistakes = { "no_write_back", "no_tie_break", "blind_store", "stale_reply", "op_not_stored",
    "tag_not_stored" },
  scenario = function(mistake)
    return { "ABD", workload = "register", stack = stack_of(abd), model = "asynchronous",
      with = { abd = { mistake = mistake } } }
  end,
}

subjects.commit = {
  mistakes = { "abort_in_doubt", "decision_not_stored", "vote_not_stored" },
  scenario = dofile "examples/protocols/two-phase-commit/test.lua",
}

return subjects
