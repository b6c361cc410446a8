-- Merges random excerpts of random traffic, and compares the reported losses with the true ones.

local packet_log = require "neap.debug.packet_log"

local MS, GROUP = 1e6, "239.7.7.7:7600"
local DURATION = 3000 * MS

local function new_random(seed)
  local state = seed * 7919
  return function(limit)
    state = state * 48271 % 2147483647
    return state / 2147483647 * (limit or 1)
  end
end

-- A member may join late or leave early, and does not run from `stalls` to `resumes`.
local function new_member(index, random, is_partial)
  local stalls = random(DURATION)
  return { name = "m" .. index, endpoint = ("10.0.0.%d:7800"):format(index), records = {},
    offset = random(1e12), stalls = stalls, resumes = stalls + random() ^ 2 * DURATION / 2,
    joins = is_partial and random() < 0.2 and random(DURATION / 2) or 0,
    leaves = is_partial and random() < 0.2 and DURATION - random(DURATION / 2) or 2 * DURATION,
    read_at = {} }
end

local function is_present(member, time) return time >= member.joins and time < member.leaves end
local function is_stalled(member, time) return time >= member.stalls and time < member.resumes end

local function record(member, time, direction, packet)
  if not is_present(member, time) then return end
  table.insert(member.records, { time = time + member.offset, direction = direction,
    from = packet.from, to = packet.to, bytes = packet.bytes })
end

-- Each of a member's two sockets is a queue.
local function receive(member, time, packet, random)
  if not is_present(member, time) then return end
  if is_stalled(member, time) then time = member.resumes end
  member.read_at[packet.to] = math.max(time, member.read_at[packet.to] or 0) + random(MS)
  record(member, member.read_at[packet.to], "received", packet)
end

-- Cuts the records at either end, often while the member is catching up.
local function cut(member, random)
  local function instant(otherwise)
    return member.offset + (random() < 0.3 and member.resumes + random(10 * MS) or otherwise)
  end
  local a, b, kept = instant(random(DURATION / 2)), instant(DURATION - random(DURATION / 2)), {}
  member.truncated, member.stop = true, math.min(math.max(a, b), member.offset + member.leaves)
  for _, item in ipairs(member.records) do
    if item.time >= math.min(a, b) and item.time <= member.stop then kept[#kept + 1] = item end
  end
  member.records = kept
end

-- Asserts that every reported loss is true. Returns the numbers of reported and of true losses.
local function run(seed, is_lost, is_partial)
  local random, members, lost, total = new_random(seed), {}, {}, 0
  for index = 1, 3 do members[index] = new_member(index, random, is_partial) end
  local repeats = random(0.8)
  for time = 0, DURATION, 10 * MS do
    local sender, target = members[math.ceil(random(3))], members[math.ceil(random(9))]
    if is_present(sender, time) and not is_stalled(sender, time) and target ~= sender then
      if random() > repeats then sender.latest = time end
      local packet = { from = sender.endpoint, to = target and target.endpoint or GROUP }
      packet.bytes = ("%s %s %s"):format(sender.name, packet.to,
        random() < 0.05 and "heartbeat" or sender.latest)
      record(sender, time, "sent", packet)
      for _, member in ipairs(target and { target } or members) do
        local key = packet.bytes .. " at " .. member.name
        if member ~= sender and is_lost(random, sender.name, member.name) then
          lost[key], total = (lost[key] or 0) + 1, total + 1
        else
          receive(member, time + 0.2 * MS, packet, random)
        end
      end
    end
  end
  for _, member in ipairs(members) do
    table.sort(member.records, function(a, b) return a.time < b.time end)
    if is_partial then cut(member, random) end
    member.is_capture = seed % 4 == 0
  end
  local reported = 0
  for _, entry in ipairs((packet_log.merge(members))) do
    if entry.lost then
      local key = entry.bytes .. " at " .. entry.to:gsub("^10%.0%.0%.(%d).*", "m%1")
      lost[key], reported = (lost[key] or 0) - 1, reported + 1
      assert(lost[key] >= 0, ("seed %d: %s was not lost"):format(seed, key))
    end
  end
  return reported, total
end

-- Returns the share of the true losses that is reported.
local function run_seeds(count, is_lost, is_partial)
  local reported, total = 0, 0
  for seed = 1, count do
    local found, lost = run(seed, is_lost, is_partial)
    reported, total = reported + found, total + lost
  end
  return reported / total
end

describe("the losses in a merged packet log", function()
  local function never() return false end
  local function sometimes(random) return random() < 0.1 end

  for _, case in ipairs { { 30, "" }, { 1000, " #slow #once" } } do
    it(("are true in %d runs with partial records%s #slow"):format(unpack(case)), function()
      run_seeds(case[1], never, true)
      assert.is_true(run_seeds(case[1], sometimes, true) > 0.1)
    end)
  end

  it("are nearly complete if the records are #slow", function()
    assert.is_true(run_seeds(20, sometimes) > 0.85)
  end)

  it("include those of a link on which nothing arrives", function()
    local function is_cut(_, from, to) return from == "m2" and to == "m3" end
    assert.is_true(run_seeds(20, is_cut) > 0.5)
  end)
end)
