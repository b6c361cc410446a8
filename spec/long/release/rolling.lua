-- Replaces three members of the last release with this build, one at a time and under load, and
-- then goes back in the same way. No confirmed message may be lost; see history.lua.
--
--     luajit spec/long/release/rolling.lua OLD_NEAP NEW_NEAP STACK
--
-- After each step, all members must exchange multicasts, and each uses the stack's other features.

package.path = "spec/?.lua;" .. package.path

local History = require "long.release.history"
local Process = require "long.release.process"
local build = require "support.build"
local uv = require "luv"

local COMMANDS, stack = { old = arg[1], new = arg[2] }, arg[3]

local NAMES = { "ann", "bob", "cho" }
-- In this order, each build's coordinator sees another member leave, and hands over to both builds.
local ORDERS = { new = { "bob", "ann", "cho" }, old = { "cho", "bob", "ann" } }
local MESSAGES_PER_STEP = 100 -- From each member to each member.

local directory, group = build.temp_dir(), "rolling-" .. math.floor(uv.os_getpid())
local members, histories, round = {}, {}, 0

-- Waits for a condition, and fails as soon as a member does.
local function await(what, condition)
  Process.await(what, function()
    for _, member in pairs(members) do
      if member.history.problem then error(member.id .. ": " .. member.history.problem, 0) end
      if member.process.status then error(member.process:describe(), 0) end
    end
    return condition()
  end)
end

local function start(name, version)
  local id = ("%s.%d.%s"):format(name, #histories + 1, version)
  local history = History.new(id)
  table.insert(histories, history)
  local process = Process.start {
    name = id,
    neap = COMMANDS[version],
    args = { "run", uv.cwd() .. "/spec/long/release/member.lua", stack, group, name, id },
    directory = directory,
    on_line = function(line) history:read(line) end,
  }
  members[name] = { id = id, history = history, process = process }
end

local function await_ready(name)
  await(name .. " to be ready", function() return members[name].history.promises end)
end

local function stop(name)
  local member = members[name]
  members[name] = nil
  if member.process:wait "sigterm" ~= 0 then error(member.process:describe(), 0) end
end

-- Waits until each member has delivered further multicasts of each, and had its own confirmed.
local function await_traffic()
  local goals = {}
  local function add_goal(what, count)
    table.insert(goals, { what = what, count = count, target = count() + MESSAGES_PER_STEP })
  end
  for _, member in pairs(members) do
    local history = member.history
    for _, sender in pairs(members) do
      add_goal(("multicasts of %s at %s"):format(sender.id, member.id),
        function() return history.counts[sender.id] or 0 end)
    end
    if history.promises.reliable then
      add_goal("confirmations at " .. member.id, function() return history.confirmed_count end)
    end
  end
  for _, goal in ipairs(goals) do
    await(goal.what, function() return goal.count() >= goal.target end)
  end
end

local function exercise()
  await_traffic()
  for _, name in ipairs(NAMES) do
    round = round + 1
    local member = members[name]
    member.process:write(tostring(round))
    await(member.id .. " to use the features", function() return member.history.round == round end)
  end
end

-- A voter that restarts gets only the entries that it has missed. To send a snapshot from one build
-- to the other, a learner joins with an empty directory while all voters run the other build.
local function send_snapshot_to(version)
  local name = version .. "_learner"
  start(name, version)
  await_ready(name)
  assert(members[name].history.has_fetched_state, name .. " has received no snapshot")
  stop(name)
end

local function create_key()
  local path = directory .. "/group.key"
  local output, status = build.run(("%s keygen %s"):format(build.quote(COMMANDS.old), path))
  assert(status == 0, output)
  uv.os_setenv("NEAP_KEY_FILE", path)
end

local function replace_members()
  -- Members that start together could found separate groups, but Raft needs all voters at first.
  for _, name in ipairs(NAMES) do
    start(name, "old")
    if stack ~= "raft" then await_ready(name) end
  end
  for _, name in ipairs(NAMES) do await_ready(name) end
  exercise()
  for _, version in ipairs { "new", "old" } do
    if stack == "raft" then send_snapshot_to(version) end
    for _, name in ipairs(ORDERS[version]) do
      stop(name)
      start(name, version)
      await_ready(name)
      exercise()
    end
  end
  for _, member in pairs(members) do member.process.handle:kill "sigkill" end
  for _, member in pairs(members) do member.process:wait() end
end

local function summarize()
  local confirmed, longest_pause = 0, 0
  for _, history in ipairs(histories) do
    confirmed = confirmed + history.confirmed_count
    longest_pause = math.max(longest_pause, history.longest_pause)
  end
  if not histories[1].promises.reliable then return "messages flow; the stack confirms none" end
  return ("%d confirmed, none lost; the longest pause of a sender was %.0f ms"):format(confirmed,
    longest_pause * 1e3)
end

Process.run(function()
  if stack:find "^secure" then create_key() end
  replace_members()
  History.check(histories)
  print(summarize())
end)
