-- Searches for faults under which a map or a counter is not linearizable, two members hold a lock,
-- or fencing tokens do not increase. All of these share one group.

local neap = require "neap"
local scenario = require "neap.scenario"
local seeds = require "support.seeds"

local LEASE, OPTIONS = "1500ms", { timeout = "3s" }
local registers = require("neap.debug.linearizability.models").register

local model = { apply = function(state, operation)
  if operation.key ~= "counter" then return registers.apply(state, operation) end
  local count = (state or 0) + (operation.value or 0)
  return count, count
end }

-- What the members of one run have done, by simulation.
local runs = setmetatable({}, { __mode = "k" })
local function run_of(channel)
  local world = require("neap.runtime.introspect").world(channel)
  runs[world] = runs[world] or { locks = {}, token = 0, grants = {}, writes = 0 }
  return runs[world]
end

local function record(invocation, f)
  local operation = scenario.invoke(invocation)
  local result, code = f()
  if code == "unknown" then return end
  if code == "mismatch" then return operation:ok(false) end
  if code then return operation:fail() end
  if invocation.op == "write" then operation:ok() else operation:ok(result) end
  return result
end

local function use_state(replica, run, read_count)
  local map, client, seen = replica:linearizable_map "m", replica.channel.name, nil
  for step = 1, math.huge do
    run.writes = run.writes + 1
    local key, value = "k" .. math.floor(run.writes / 40), run.writes
    if step % 4 == 0 then
      record({ client = client, op = "write", key = key, value = value },
        function() return map:put(key, value, OPTIONS) end)
    elseif step % 4 == 2 then
      record({ client = client, op = "cas", key = key, value = value, expect = seen },
        function() return map:cas(key, seen, value, OPTIONS) end)
    elseif step % 16 == 3 then
      record({ client = client, op = "add", key = "counter", value = 1 },
        function() return replica:submit(1, OPTIONS) end)
    elseif step % 16 == 11 then
      record({ client = client, op = "read", key = "counter" },
        function() return replica:read(read_count, OPTIONS) end)
    else
      seen = record({ client = client, op = "read", key = key },
        function() return map:get(key, OPTIONS) end)
    end
    neap.sleep(50 + value * 37 % 200 .. "ms")
  end
end

local function use_lock(replica, run)
  local name, lock = replica.channel.name, replica:lock("l", { lease = LEASE })
  run.locks[name], run.grants[name] = lock, 0
  while true do
    local token = neap.assert(lock:acquire())
    assert(token > run.token, "a token has not increased")
    run.token, run.grants[name] = token, run.grants[name] + 1
    neap.sleep(token % 3 == 0 and "4s" or "300ms")
    lock:release(OPTIONS)
  end
end

local function program(channel)
  local count = 0
  local replica = neap.assert(neap.replicate(channel, {
    apply = function(amount)
      count = count + amount
      return count
    end,
    snapshot = function() return count end,
    restore = function(saved) count = saved end,
  }))
  neap.spawn(use_lock, replica, run_of(channel))
  use_state(replica, run_of(channel), function() return count end)
end

local function count_holders(members)
  local holders = 0
  for _, lock in pairs(members.ann and run_of(members.ann).locks or {}) do
    if lock:held() then holders = holders + 1 end
  end
  return holders
end

describe("the building blocks on raft", function()
  it("stay correct under partitions, pauses, restarts, wiped disks and drift #slow", function()
    scenario {
      "consensus", stack = "raft", seeds = 2 * seeds.count(10), program = program,
      with = { raft = { snapshot_bytes = "2kB" } },
      search = { layers = { "raft" }, period = "1s",
        faults = "loss duplicate reorder isolate minority cut pause restart drop delay wipe drift",
      },
      history = { model = model },
      never = { ["two members hold the lock"] = function(members)
        return count_holders(members) > 1
      end },
      eventually = { ["every member gets the lock"] = function(members)
        for name, channel in pairs(members) do
          if run_of(channel).grants[name] == 0 then return false end
        end
        return count_holders(members) == 1
      end },
      within = "1min",
    }
  end)
end)
