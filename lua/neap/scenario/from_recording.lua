-- loose: a kept run as a scenario, whose steps can be left out.
--
-- In a kept run each input has its exact place; take one away and those behind it stand elsewhere.
-- Here only times are kept, to when the inputs were made, and callbacks that waited do so by the
-- text of their message.  What was done to messages held in a mailbox has no loose form; `left`
-- counts that.
--
-- A run that still fails like this can be made short (shrink.lua).

local C = require "neap.base.cdef"
local aliases = require "neap.base.aliases"
local PRIVATE = require "neap.runtime.private"
local Record = require "neap.runtime.recorder"
local keys = require "neap.base.keys"
local message = require "neap.runtime.message"
local replay = require "neap.sim.replay"
local schedule = require "neap.sim.schedule"

local loose = {}

local ACK_ON = { [C.NEAP_ACK_ON_RECEPTION] = "reception", [C.NEAP_ACK_ON_COMPLETION] = "completion",
  [C.NEAP_ACK_ON_DELIVERY] = "delivery" }

-- ---- steps --------------------------------------------------------------------------------------

-- The name of a member by its address, in the view of this channel; nil: nobody knows.
local function name_of(player, label, address)
  local inside = player.channels[label][PRIVATE]
  local peer = address and inside.by_address[address]
  return peer and message.name(peer)
end

-- Of the second channel of a name, too.
local function member(label) return (label:gsub("#%d+$", "")) end

local steps = {}

function steps.send(player, entry)
  if entry.flush then return { "flush_sent", member(entry[2]), { timeout = "1s" } } end
  local flags, options = entry.flags or 0, {}
  if entry.to then
    options.to = name_of(player, entry[2], entry.to)
    if not options.to then return nil end
  end
  if bit.band(flags, C.NEAP_OOB) ~= 0 then options.oob = true end
  if bit.band(flags, C.NEAP_NO_RELIABILITY) ~= 0 then options.reliable = false end
  if entry.no_loopback then options.loopback = false end
  if entry.rsvp then
    options.rsvp, options.wait = ACK_ON[entry.ack_on] or true, false
    if entry.timeout then options.timeout = entry.timeout .. "ns" end
  end
  return { "send", member(entry[2]), entry.body, next(options) and options or nil }
end

function steps.change(_, entry)
  local shape = {}
  for _, row in ipairs(entry[3]) do
    shape[row[1]] = shape[row[1]] or {}
    shape[row[1]][row[2]] = row[3]
  end
  return { "set", member(entry[2]), shape, entry.all and { all = true, wait = false } or nil }
end

function steps.state(player, entry)
  if aliases.resolve(aliases.state_opcodes, entry[3]) ~= "get_state" then return nil end
  return { "get_state", member(entry[2]),
    { from = name_of(player, entry[2], entry.to), timeout = "30s" } }
end

function steps.op(_, entry)
  return { "op", member(entry[2]), entry[3], entry[4], unpack(entry[5]) }
end

function steps.join(_, entry) return { "join", entry.name } end
function steps.set(_, entry) return { "net", entry[2] } end
function steps.leave(_, entry) return { "leave", member(entry[2]) } end
function steps.close(_, entry) return { "close", member(entry[2]) } end

for _, name in ipairs { "kill", "pause", "resume", "inject_view", "cut", "heal", "partition",
  "drop", "delay", "duplicate", "clear", "inject" } do
  steps[name] = function(_, entry)
    local step = {}
    for index = 1, #entry do step[index] = entry[index] end
    return step
  end
end

local HELD = keys.set { "held_edit", "held_drop", "held_delay", "held_duplicate", "step_paused" }

-- ---- from a kept run ----------------------------------------------------------------------------

local function stack_lines(entry)
  local lines = { ("return s.stack(%s) {"):format(Record.text(entry[3])),
    ("  %s,"):format(Record.text(entry[4])) }
  for _, layer in ipairs(entry[5]) do
    lines[#lines + 1] = ("  s.%s %s,"):format(layer[1], Record.text(layer[2]))
  end
  lines[#lines + 1] = "}"
  return table.concat(lines, "\n")
end

local function hold(holds, entry, now, given)
  if entry[1] == "waits" and type(given) ~= "table" and given and given.body then
    table.insert(holds, { member(entry.by), given.body, from = now, by = entry.by,
      call = entry.call })
  elseif entry[1] == "returns" then
    for _, one in ipairs(holds) do
      if one.by == entry[2] and one.call == entry[3] then one[3] = now - one.from end
    end
  end
end

-- Settings of the network before anything else are those it begins with; times count from the
-- first step after that.
local function settle(case, list)
  local start
  for _, step in ipairs(list) do
    if step[1] == "net" and step.at == 0 then
      for _, name in ipairs(keys.sorted(step[2])) do case.net[name] = step[2][name] end
    else
      start = start or step.at
      step.at = step.at - start
      table.insert(case.steps, step)
    end
  end
end

-- What can be played again in a loose form, and the player at the run's end (behind the last entry,
-- where the run has no end):
-- { seed, members, stacks = { name = lines of a function }, net, steps, left, reloaded (a layer),
--   holds = { { member, body, nanoseconds } } }
function loose.read(entries)
  local case = { seed = entries[1].seed, direct = entries[1].direct, members = {}, stacks = {},
    net = {}, steps = {}, holds = {}, left = 0 }
  local stacks, list, holds, player = {}, {}, {}, nil
  local function watch(entry, now, given)
    hold(holds, entry, now, given)
    if entry[1] == "stack" then stacks[entry[2]] = stack_lines(entry) end
    if entry[1] == "join" then case.stacks[entry.name] = stacks[entry.stack] end
    if entry[1] == "reload" then case.reloaded = entry[2] end
    if HELD[entry[1]] then case.left = case.left + 1 end
    if entry[1] == "join" and now == 0 then
      table.insert(case.members, entry.name)
    elseif steps[entry[1]] then
      local step = steps[entry[1]](player, entry)
      if step then step.at = now end
      table.insert(list, step)
    end
  end
  player = replay.open(entries, { watch = watch, stop = entries[#entries][1] ~= "end" })
  player:play()
  settle(case, list)
  for _, one in ipairs(holds) do
    if one[3] then table.insert(case.holds, { one[1], one[2], one[3] }) end
  end
  return case, player
end

-- ---- as text ------------------------------------------------------------------------------------

local FILE = [[
-- Shrunk from a kept run: neap run FILE.

local neap = require "neap"
local scenario = require "neap.scenario"

local at = scenario.at
%s
scenario {
  %s, seeds = { %d }, checkers = false, shrink = 0,
  members = %s,
  net = %s,
%s  schedule = {
%s
  },
}
]]

local HOLDS = [[

-- Callbacks that take their time: member, message, nanoseconds.
local holds = {
%s
}

local function on(name)
  return { message = function(msg)
    for _, hold in ipairs(holds) do
      if hold[1] == name and hold[2] == msg.body then neap.sleep(hold[3] .. "ns") end
    end
  end, state = function() end, state_request = function() return "a state" end }
end
]]

-- Functions for the stacks, each once, and the line that says whose is which.
local function stacks_of(case)
  local parts, rows, names = {}, {}, {}
  for _, name in ipairs(keys.sorted(case.stacks)) do
    local lines = case.stacks[name]
    if not names[lines] then
      names[lines] = "stack_of_" .. name:gsub("[^%w]", "_")
      parts[#parts + 1] = ("\nlocal function %s(s)\n  %s\nend\n"):format(names[lines],
        (lines:gsub("\n", "\n  ")))
    end
    rows[#rows + 1] = ("[%q] = %s"):format(name, names[lines])
  end
  return table.concat(parts), ("  stacks = { %s },\n"):format(table.concat(rows, ", "))
end

-- The scenario as a file.
function loose.text(case, sentence)
  local functions, stacks = stacks_of(case)
  local holds = {}
  for index, one in ipairs(case.holds) do holds[index] = "  " .. Record.text(one) .. "," end
  if case.direct then stacks = stacks .. "  direct = true,\n" end
  return FILE:format(functions .. HOLDS:format(table.concat(holds, "\n")), Record.text(sentence),
    case.seed, Record.text(case.members), Record.text(case.net), stacks .. "  on = on,\n",
    schedule.text(case.steps, "    "))
end

return loose
