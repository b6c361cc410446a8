-- A partly isolated member suspects healthy members (Consul issue 5928, serf issue 336).
--
-- One of 12 members can reach only two others for 40 s, so it accuses the remaining nine. Its
-- reports must not get a healthy member excluded, either during the fault or afterwards. Once
-- the network heals, the group must reunite with at most two view changes per member.

local group = require "support.group"

local NAMES = {}
for i = 1, 12 do NAMES[i] = ("m%02d"):format(i) end
local VICTIM = NAMES[7]

-- Cuts the victim's links to all but two members, chosen by the seed. With an even seed both are
-- younger than the victim, so it is the oldest member it can reach and might take over.
local function cut_off(g, seed)
  local reachable = { [(seed - 1) % 11 + 1] = true, [(seed + 3) % 11 + 1] = true }
  if seed % 2 == 0 then reachable = { [7 + seed % 5] = true, [7 + (seed + 2) % 5] = true } end
  local index = 0
  for _, name in ipairs(NAMES) do
    if name ~= VICTIM then
      index = index + 1
      if not reachable[index] then
        g.sim:cut { from = name, to = VICTIM }
        g.sim:cut { from = VICTIM, to = name }
      end
    end
  end
end

-- Returns the number of views that each member has installed, by name.
local function view_counts(g)
  local counts = {}
  for _, name in ipairs(NAMES) do counts[name] = g:gms(name).views end
  return counts
end

local function run_scenario(seed, mode)
  local g = group.empty {
    seed = seed, latency = "1ms", jitter = "1ms",
    with = { fd_all = { timeout = "4s", interval = "1s" }, merge = { max_interval = "3s" },
      nakack = { retransmission = mode } },
  }
  -- Stagger the joins so that the members' heartbeat timers are out of phase.
  for _, name in ipairs(NAMES) do g:form { name }:run(seed * 37 .. "ms") end
  g:agree(NAMES)
  local initial_views = #g.history
  cut_off(g, seed)
  local before = view_counts(g)
  g:run "40s"
  g.sim:heal()
  g:wait(NAMES, 12e9)
  g:run("20s"):agree(NAMES)
  -- Every view installed by a healthy member must contain all healthy members.
  for n = initial_views + 1, #g.history do
    local installer, members = g.history[n]:match "^(%S+) at .*{(.*)}"
    for _, name in ipairs(NAMES) do
      assert(name == VICTIM or installer == VICTIM or members:find(name, 1, true), g.history[n])
    end
  end
  local after = view_counts(g)
  for _, name in ipairs(NAMES) do
    assert(after[name] - before[name] <= 2, name)
  end
  g:close()
end

describe("a group with a partly isolated member", function()
  for _, mode in ipairs { "nak", "ack" } do
    local tag = mode == "nak" and "" or " #slow"
    it("excludes no healthy member, in " .. mode .. " mode" .. tag, function()
      group.each_seed(20, function(seed) run_scenario(seed, mode) end)
    end)
  end
end)
