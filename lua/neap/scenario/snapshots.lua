-- Makes applications on a raft stack take and restore snapshots early in a scenario.
--
-- The log is kept short, but a member installs a snapshot only after a restart or a lag. So a state
-- machine of neap.replicate also skips some commands, and restores the snapshot that another member
-- took after them, as if it had lagged. Whatever its functions forget is then out of date, which
-- shows when its states and results are compared with those of the others.

local Random = require "neap.sim.random"
local argument = require "neap.base.argument"
local errors = require "neap.base.errors"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local message = require "neap.runtime.message"
local require_lazily = require "neap.base.lazy"
local to_text = require "neap.base.to_text"

-- Loaded on first use, because it needs string.buffer, which an old LuaJIT lacks.
---@module "neap.replication.replica_snapshot"
local encoding = require_lazily "neap.replication.replica_snapshot"

local SHORT_LOG = "1kB"
-- The bytes of state that a group may encode, so that a large state does not take quadratic time.
-- Beyond that, it takes a snapshot whenever the number of commands has doubled.
local INITIAL_CREDIT, CREDIT_PER_COMMAND = 65536, 256
local DIFFERENCE = "at entry %.0f, %s and %s differ in %s\n"
  .. "snapshot must return all of the state, restore must replace all of it, and apply must be "
  .. "deterministic"
local NOTE = "note: to test snapshots, %s has restored one instead of applying entry %.0f, as a "
  .. "member that lags does. If the test needs every call of apply, set raft.snapshot_bytes."

local function encode(...)
  local chunks = {}
  local writer = encoding.writer(function(chunk) table.insert(chunks, chunk) end, function() end)
  writer:put(...)
  return { hash = writer:finish(), bytes = table.concat(chunks) }
end

local function decode(encoded)
  local reader = encoding.reader(function(reader) return reader:get() end)
  reader:feed(encoded.bytes)
  return reader:finish()
end

-- Describes the difference between two values that has the shortest path.
local function find_difference(theirs, ours)
  local queue, seen = { { "value", theirs, ours } }, {}
  for _, item in ipairs(queue) do
    local path, a, b = unpack(item, 1, 3)
    local are_tables = type(a) == "table" and type(b) == "table"
    if not are_tables and not keys.deep_equal(a, b) then
      return ("%s: %s and %s"):format(path, argument.describe(a), argument.describe(b))
    elseif are_tables and not seen[a] then
      seen[a] = true
      local left, right = keys.sorted(a), keys.sorted(b)
      for _, key in ipairs(#left > #right and left or right) do
        table.insert(queue, { path .. "." .. to_text(key), a[key], b[key] })
      end
    end
  end
  return "the references between its tables"
end

-- Returns a replacement for machine.apply.
local function checked_apply(run, member, machine)
  local name, group = member.channel.name, member.group
  local skips_next, entries = true, nil
  group.machines = group.machines + 1

  local function check(subject, ok, ...)
    if ok then return ... end
    run.fail("snapshot", subject, ("at %s: %s"):format(name, (...)))
    error((...), 0)
  end
  local function call(subject, f, ...) return check(subject, errors.pcall(f, ...)) end
  local function take()
    return call("cannot take a snapshot", function() return encode(machine.snapshot()) end)
  end
  local function compare(subject, entry, theirs, ours)
    if run.failure or machine.compare == false or entry.compare == false then return end
    if not (theirs and ours) or theirs.hash == ours.hash then return end
    run.fail("snapshot", subject, DIFFERENCE:format(entry.index, entry.name, name,
      find_difference(decode(theirs), decode(ours))))
  end
  local function restore(entry)
    call("cannot restore a snapshot", machine.restore, decode(entry.state))
    compare("the state after restore differs from the snapshot", entry, entry.state, take())
  end
  local function after_apply(index, ...)
    local is_plain, results = pcall(encode, { ... }) -- A result may be any value.
    local entry = entries[index]
    if entry then
      compare("the results of apply differ", entry, entry.results, is_plain and results)
      compare("the states differ", entry, entry.state, entry.state and take())
      return ...
    end
    group.commands = group.commands + 1
    local state = (group.credit > 0 or math.frexp(group.commands) == 0.5) and take() -- At 2^n.
    group.credit = group.credit + CREDIT_PER_COMMAND - (state and #state.bytes or 0)
    entries[index] = { index = index, name = name, state = state, results = is_plain and results,
      compare = machine.compare }
    if state and group.machines == 1 then restore(entries[index]) end
    return ...
  end

  return function(command, index)
    local is_proposer = member.proposed[index]
    member.proposed[index] = nil
    if not member.is_early then return machine.apply(command, index) end
    if not entries then
      local cluster = member.channel.raft:status().cluster
      entries = group.clusters[cluster] or {}
      group.clusters[cluster] = entries
    end
    local entry = entries[index]
    if not entry then return after_apply(index, machine.apply(command, index)) end
    if skips_next and entry.state and not is_proposer then -- A proposer needs the result.
      skips_next = false
      run.note = run.note or NOTE:format(name, index)
      return restore(entry)
    end
    skips_next = skips_next or group.random:chance(0.5)
    return after_apply(index, call("apply fails at only some members; do snapshot and restore "
      .. "cover all of the state?", machine.apply, command, index))
  end
end

local function has_default_log(channel)
  for _, layer in ipairs(introspect.description(channel).layers) do
    for _, setting in ipairs(layer.name == "raft" and layer.settings or {}) do
      if setting.name == "snapshot_bytes" then return false end
    end
  end
  return introspect.layer(channel, "raft") ~= nil
end

local function can_all_install(group)
  for _, channel in keys.each(group.channels) do -- any order: only tests them
    if not introspect.handler(channel, "state") then return false end
  end
  return true
end

--- Applies to every channel that is opened in a run, unless the user sets its snapshot_bytes.
---@param run table see runner.run_case
return function(run)
  local observer, members, groups = {}, {}, {}
  function observer.on_open(_, channel)
    if not has_default_log(channel) then return end
    local group = groups[channel.group] or { channels = {}, clusters = {}, machines = 0,
      commands = 0, credit = INITIAL_CREDIT, random = Random.new(run.case.seed) }
    groups[channel.group], group.channels[channel.name] = group, channel
    members[channel] = { channel = channel, group = group, default = channel.raft.snapshot_bytes,
      proposed = {} } -- A set of the indexes of its own entries, which may be applied later.
  end
  function observer.on_deliver(_, channel, m)
    local member = members[channel]
    if not member then return end
    local msg = message.box(m, 0)
    member.proposed[msg.index] = msg.from == channel.name or nil
    if member.is_early ~= nil then return end
    -- At its first delivery, a program has set its handlers and parameters.
    member.is_early = channel.raft.snapshot_bytes == member.default
    if member.is_early and can_all_install(member.group) then
      channel.raft.snapshot_bytes = SHORT_LOG
    end
  end
  run.sim.world:add_observer(observer)
  function run.sim.world.wrap_apply(channel, machine)
    return members[channel] and checked_apply(run, members[channel], machine) or machine.apply
  end
end
