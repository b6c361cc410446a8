-- Stores the snapshot and log of three voters: maps, a state machine, locks, a quota and a change
-- of voters. With a third argument, one voter runs in that recovered directory. See contents.lua.

local contents = require "contents"
local neap = require "neap"

local recovered = arg[3]
local NAMES = recovered and { "ann" } or { "ann", "bob", "cho" }

local replicas, lists = {}, {}

local function start(name)
  local settings = { voters = "ann,bob", directory = recovered or name, snapshot_bytes = "512kB" }
  lists[name] = {}
  replicas[name] = neap.assert(neap.replicate("shop", { name = name,
    with = { raft = settings },
    apply = function(command) table.insert(lists[name], command) end,
    snapshot = function() return { list = lists[name], shared = lists[name] } end,
    restore = function(state)
      assert(state.list == state.shared, "a shared table has become two")
      lists[name] = state.list
    end,
  }))
end

local function voters_at(name)
  local voters = {}
  for _, member in ipairs(replicas[name].channel.raft:status().members) do
    if member.voter and (member.name ~= name or member.self) then
      table.insert(voters, member.name)
    end
  end
  table.sort(voters)
  return voters
end

local function check_replica(name, rounds)
  local replica, commands = replicas[name], {}
  for round = 1, rounds do
    local map, found = replica:linearizable_map("map " .. round), {}
    for _, key in ipairs(neap.assert(map:keys())) do found[key] = map:get(key) end
    commands[round] = contents.values(round)
    contents.expect(name .. ", map " .. round, commands[round], found)
    local token = replica:linearizable_map("tokens"):get(tostring(round))
    local holder, held_token = replica:lock("lock " .. round):holder()
    contents.expect(name .. ", lock " .. round, { "ann", token }, { holder, held_token })
  end
  local list = replica:read(function() return lists[name] end)
  contents.expect(name .. ", state machine", commands, list)
  contents.expect(name .. ", quota", rounds * 1e8, replica:usage().quota)
  contents.expect(name .. ", voters", NAMES, voters_at(name))
end

local function add_third_voter()
  repeat
    neap.sleep "200ms"
  until replicas.ann.channel.raft:add_voter "cho" or replicas.bob.channel.raft:add_voter "cho"
end

local function check(rounds)
  for _, name in ipairs(NAMES) do start(name) end
  if rounds == 0 then return add_third_voter() end
  for _, name in ipairs(NAMES) do check_replica(name, rounds) end
end

local function snapshot_index(name) return replicas[name].channel.raft:status().snapshot_index end

local function write(round)
  local replica, earlier_snapshot = replicas.ann, snapshot_index "ann"
  local map, tokens = replica:linearizable_map("map " .. round), replica:linearizable_map "tokens"
  for key, value in pairs(contents.values(round)) do neap.assert(map:put(key, value)) end
  neap.assert(map:put("removed", 1))
  neap.assert(map:cas("removed", 1, 2))
  assert(not map:cas("yes", "another value", "wrong"))
  neap.assert(map:remove "removed")
  neap.assert(replica:submit(contents.values(round)))
  neap.assert(replica:set_quota(round .. "00MB"))
  local token = neap.assert(replica:lock("lock " .. round, { lease = "1h" }):acquire())
  assert(token > (tokens:get(tostring(round - 1)) or 0), "the fencing token has not grown")
  neap.assert(tokens:put(tostring(round), token))
  for _, name in ipairs(NAMES) do
    while round == 1 and snapshot_index(name) <= token do
      neap.assert(replica:linearizable_map("filler"):put("filler", ("x"):rep(10000)))
    end
    neap.assert(replicas[name]:read(function() return true end))
  end
  assert(round ~= 2 or snapshot_index "ann" == earlier_snapshot, "round 2 must stay in the log")
end

contents.main(check, write)
