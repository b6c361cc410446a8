-- A member process of rolling.lua. It runs on both builds, so it uses only the API of the release.
--
--     neap run member.lua STACK GROUP NAME ID
--
-- ID tells the processes of one name apart. The member multicasts until it is stopped, and writes
-- the log that history.lua describes to standard output. For a line with a number on standard
-- input, it uses the stack's other features once, and expects the effects of the previous number.

local neap = require "neap"
local uv = require "luv"

local stack, group, name, id = ...

local NAMES = { "ann", "bob", "cho" }
local BURST = 4 -- Multicasts per confirmation.
local LARGE_EVERY, LARGE_BYTES = 101, 100000 -- These are fragmented.

io.stdout:setvbuf "line" -- SIGKILL must not lose any lines.

local is_leaving = false

local function now() return ("%.6f"):format(uv.hrtime() / 1e9) end

local function log(...) io.write(table.concat({ ... }, " "), "\n") end

local function expect(what, expected, found)
  if expected == found then return end
  error(("%s: expected %s, found %s"):format(what, tostring(expected), tostring(found)), 2)
end

local function on_error(problem) log("error", (tostring(problem):gsub("\n", " "))) end

local has = {}
for _, layer in ipairs(neap.stack(stack).layers) do has[layer.name] = true end

-- ---- The replicated state: the labels of all multicasts, in the order of delivery ----

local labels = {}

local function deliver(label)
  table.insert(labels, label)
  log("deliver", label)
end

local function restore(list)
  labels = {}
  log "state"
  for _, label in ipairs(list) do deliver(label) end
end

-- The label determines the whole body, so that a receiver can detect damage.
local function text_of(label)
  local is_large = has.frag and tonumber(label:match "%d+$") % LARGE_EVERY == 0
  return (label .. " "):rep(is_large and math.ceil(LARGE_BYTES / #label) or 10)
end

-- ---- Stacks without consensus ----

local function exercise_calls(channel)
  for _, other in ipairs(NAMES) do
    local reply = neap.assert(channel:call(other, "echo", { 1.5, nested = { true, "\0\255" } }))
    expect("the reply of " .. other, "\0\255", reply.nested[2])
    expect("the error of " .. other, "sold out", (select(2, channel:call(other, "refuse"))))
    expect("the first result of " .. other, "first", (channel:call(other, "several")))
  end
end

local function exercise_settings(channel, round)
  local function expect_everywhere(seconds)
    for _, result in ipairs(neap.assert(channel:call(nil, "setting"))) do
      expect("the setting at " .. result.member, seconds .. "s", result.value)
    end
  end
  local base = 20 -- Any valid number of seconds.
  if round > 1 then expect_everywhere(base + round - 1) end
  local values = { merge = { max_interval = base + round .. "s" } }
  if not stack:find "^jgroups" then -- There, the name of the protocol fixes the mode.
    values.nakack = { retransmission = round % 2 == 1 and "ack" or "nak" }
  end
  neap.assert(channel.stack:set(values, { all = true }))
  expect_everywhere(base + round)
end

local function exercise_status(channel)
  local rows = channel:status()
  expect("the rows of status()", #NAMES, #rows)
  for _, row in ipairs(rows) do
    expect("the problem of " .. row.name, nil, row.problem)
    assert(row.release and row.file, row.name .. " does not report its release and its stack file")
  end
end

-- A dry run asks all members for their configuration, and for their votes.
local function exercise_diff(channel)
  local diff = neap.assert(channel.stack:diff(stack, { all = true }))
  assert(tostring(diff):find "merge.max_interval", "the diff lacks the changed setting")
end

local function exercise_timeline(channel)
  local timeline = channel:timeline { kind = "view" }
  assert(timeline[1], "the timeline has no view")
  expect("a member without records", nil, (next(timeline.missing)))
end

local function exercise_eventual_map(map, round)
  for earlier = 1, round - 1 do
    expect("the value in the map", earlier, (map:get("key " .. earlier) or {})[1])
  end
  neap.assert(map:put("key " .. round, { round }, { rsvp = true }))
end

local function join_group()
  -- On a busy machine, a joiner must not miss the group and found its own.
  local with = has.gms and { gms = { join_timeout = "3s" } } or nil
  local channel = neap.assert(neap.join(group, { stack = stack, name = name, with = with, on = {
    message = function(msg)
      local text = msg.value and msg.value.text or msg.body
      local label = text:match "^%S*"
      assert(text == text_of(label), "a damaged message")
      deliver(label)
    end,
    state_request = function() return table.concat(labels, " ") end,
    state = function(text)
      local list = {}
      for label in text:gmatch "%S+" do table.insert(list, label) end
      restore(list)
    end,
    error = on_error,
  } }))
  if has.gms then
    channel:serve("echo", function(value) return value end)
    channel:serve("several", function() return "first", nil, 3 end)
    channel:serve("refuse", function() return nil, "sold out" end)
    channel:serve("setting", function() return tostring(channel.merge.max_interval) end)
  end
  if has.state_transfer then neap.assert(channel:get_state()) end
  local map = has.state_transfer and has.rsvp
    and neap.assert(neap.eventual_map(group .. "-map", { stack = stack, name = name, with = with }))
  neap.on_shutdown(function()
    log("complete", now())
    is_leaving = true
    neap.assert(channel:leave())
    log("left", now())
  end)
  log("ready", now(), has.state_transfer and "with_state" or "-",
    has.sequencer and "total" or "-", has.gms and "reliable" or "-", has.fifo and "fifo" or "-")

  local member, sent = {}, 0

  -- Each sender's multicasts arrive in order, so confirming the last confirms the whole burst. A
  -- call to all members is in that order too, and serves the stacks without synchronous sends.
  function member.send()
    local started = now()
    for i = 1, BURST do
      local label = ("%s/%d"):format(id, sent + 1)
      local text = text_of(label)
      local options = { rsvp = has.rsvp and i == BURST or nil }
      local ok, code, detail = channel:send(i % 2 == 0 and text or { text = text }, options)
      if is_leaving and not ok then return end
      neap.assert(ok, code, detail)
      sent = sent + 1
      log("sent", label, started)
    end
    if not (has.rsvp or has.gms and channel:call(nil, "echo")) then return end
    for n = sent - BURST + 1, sent do log("confirmed", ("%s/%d"):format(id, n), now()) end
  end

  function member.exercise(round)
    if not has.gms then return end
    exercise_calls(channel)
    exercise_settings(channel, round)
    exercise_status(channel)
    exercise_diff(channel)
    exercise_timeline(channel)
    if map then exercise_eventual_map(map, round) end
    log("complete", now())
  end

  return member
end

-- ---- Raft ----

local function join_cluster()
  local replica = neap.assert(neap.replicate(group, { stack = stack, name = name,
    -- Snapshots are frequent, so that the builds compare them and send them to each other.
    with = { raft = { snapshot_bytes = "4kB", voters = "ann,bob,cho", directory = name } },
    apply = function(command)
      assert(command.text == text_of(command.label), "a damaged command")
      deliver(command.label)
    end,
    snapshot = function() return labels end,
    restore = restore,
    on = { error = on_error },
  }))
  while not replica.channel.raft.ready do neap.sleep "10ms" end

  local function catch_up()
    local started = now()
    neap.assert(replica:read(function() return true end))
    log("complete", started)
  end
  neap.on_shutdown(catch_up)
  log("ready", now(), "with_state", "total", "reliable")

  local member, sent = {}, 0

  function member.send()
    sent = sent + 1
    local label = ("%s/%d"):format(id, sent)
    log("proposed", label, now())
    local ok = replica:submit { label = label, text = text_of(label) }
    if ok then log("confirmed", label, now()) end
  end

  function member.exercise(round)
    local map, lock = replica:linearizable_map "rounds", replica:lock "rounds"
    local token = neap.assert(lock:acquire())
    local previous = map:get "last"
    expect("the last round", round - 1, previous and previous.round or 0)
    assert(not previous or token > previous.token, "the fencing token has not grown")
    neap.assert(map:cas("last", previous, { round = round, token = token }))
    neap.assert(lock:release())
    expect("the replicas that differ", 0, replica.channel.raft.diverged)
    assert(#replica.channel:status() >= #NAMES, "status() lacks a voter")
    catch_up()
  end

  return member
end

neap.run(function()
  local member = has.raft and join_cluster() or join_group()
  neap.spawn(function()
    for line in neap.read_line do
      xpcall(member.exercise, on_error, tonumber(line))
      log("exercised", line)
    end
  end)
  while not is_leaving do
    member.send()
    neap.sleep "10ms"
  end
end)
