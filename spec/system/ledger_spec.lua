-- Runs a state machine on the stack `total`, support/fixtures/ledger, on five hosts that lose 5% of
-- frames. While all members submit transfers, the sequencer is killed and replaced again and again.
-- There are more kills than hosts, so every survivor has obtained its ledger by state transfer.

local Ledger = dofile "spec/support/fixtures/ledger/ledger.lua"
local build = require "support.build"
local fs = require "neap.base.fs"
local netns = require "support.netns"

local HOSTS = { "h1", "h2", "h3", "h4", "h5" }
local LOSS, KILLS = 0.05, 7
local TRANSFERS_PER_STEP = 100 -- Of each member, between two faults.
local PATIENCE = 90            -- Seconds to wait for a condition; longer than fd_all.timeout.

-- Returns what a member has last printed, or nil.
local function status_of(member)
  local line = member:output():match ".*%f[^\n%z]status ([^\n]*)\n"
  if not line then return nil end
  local view, submitted, applied, stopped, recovered, ledger =
    line:match "^(%S+) submitted=(%d+) applied=(%d+) stopped=(%a+) recovered=(%d+) (.*)$"
  return { view = view, submitted = tonumber(submitted), applied = tonumber(applied),
    is_stopped = stopped == "true", recovered = tonumber(recovered), ledger = ledger }
end

local Bank = {}
Bank.__index = Bank

-- Starts a member under a new name.
function Bank:start(host)
  local name = "m" .. #self.net.processes + 1
  local member = self.net:spawn(host,
    ("env NEAP_INTERFACE=eth0 NEAP_LOG=info %s run spec/support/fixtures/ledger/member.lua %s %s")
    :format(build.neap, name, self.net.dir))
  member.name = name
  table.insert(self.members, member)
end

-- Waits until all members are in one view and condition(status, member, first_status) holds for
-- each. Returns their statuses.
function Bank:await(condition, failure)
  return self.net:await(PATIENCE, function()
    local statuses = {}
    for index, member in ipairs(self.members) do
      assert(member:is_running(), member.name .. " has exited:\n" .. member:output():sub(-2000))
      statuses[index] = status_of(member)
      if not statuses[index] or statuses[index].view ~= statuses[1].view then return false end
    end
    if select(2, statuses[1].view:gsub("[^,]+", "")) ~= #self.members then return false end
    for index, member in ipairs(self.members) do
      if not condition(statuses[index], member, statuses[1]) then return false end
    end
    return statuses
  end, failure)
end

function Bank:await_view() return self:await(function() return true end, "no common view") end

-- Waits until each member has had more of its own transfers applied. Returns the statuses.
function Bank:await_transfers()
  local targets = {}
  for index, status in ipairs(self:await_view()) do
    targets[self.members[index]] = status.applied + TRANSFERS_PER_STEP
  end
  return self:await(function(status, member) return status.applied >= targets[member] end,
    "the transfers did not continue")
end

-- Kills a member with SIGKILL and returns its host.
function Bank:kill(name)
  for index, member in ipairs(self.members) do
    if member.name == name then
      table.remove(self.members, index):kill()
      table.insert(self.killed, member)
      return member.host
    end
  end
end

-- Returns the entries that a member has applied, by position in the ledger.
function Bank:read_journal(member)
  local entries = {}
  local text = assert(fs.read_file(("%s/%s.journal"):format(self.net.dir, member.name)))
  for position, entry in text:gmatch "(%d+)|([^\n]*)\n" do
    assert(not entries[tonumber(position)], member.name .. " applied two entries at " .. position)
    entries[tonumber(position)] = entry
  end
  return entries
end

-- Returns all entries since the start. No survivor has seen the early ones, so they come from the
-- killed members. Each of these may have seen a different ending, which later journals replace.
function Bank:read_history()
  local history, of_survivors = {}, {}
  for _, member in ipairs(self.killed) do
    for position, entry in pairs(self:read_journal(member)) do history[position] = entry end
  end
  for _, member in ipairs(self.members) do
    for position, entry in pairs(self:read_journal(member)) do
      assert.equal(of_survivors[position] or entry, entry)
      history[position], of_survivors[position] = entry, entry
    end
  end
  return history
end

-- Applies a history to a new ledger, and checks that each sender's transfers appear once each, in
-- order and without gaps. Returns the ledger, and the number of transfers by sender and by outcome.
local function replay(history)
  local ledger, by_sender, by_outcome = Ledger.new(), {}, {}
  for position, entry in ipairs(history) do
    local transfer, sender, number, outcome = entry:match "^(%S+ %S+ %d+ (%S+) (%d+))|(.*)$"
    by_sender[sender] = (by_sender[sender] or 0) + 1
    by_outcome[outcome] = (by_outcome[outcome] or 0) + 1
    assert(by_sender[sender] == tonumber(number) and ledger:apply(transfer) == outcome,
      ("unexpected entry %d: %s"):format(position, entry))
  end
  return ledger, by_sender, by_outcome
end

describe("a ledger on total order, in the simulator", function()
  it("is that of the larger side after a partition", function()
    local text, code = build.run(build.neap .. " run spec/support/fixtures/ledger/merge.lua")
    assert(code == 0, text)
    assert.matches("split\nann length=2 [^\n]* alice=0 bruno=130 carla=170 ", text)
    local ledger = text:match "\nbob (length=2 [^\n]* alice=0 bruno=130 carla=100 dmitri=170 .-\n)"
    assert(ledger, text)
    assert.equal(("ann %sbob %scho %s"):format(ledger, ledger, ledger), text:match "merged\n(.*)")
  end)
end)

describe("a ledger on total order #real #slow", function()
  it("ends identical at all survivors under loss, joins and kills of the sequencer", function()
    if netns.unavailable() then pending(netns.unavailable()) return end
    netns.with(HOSTS, function(net)
      local bank = setmetatable({ net = net, members = {}, killed = {} }, Bank)
      net:lose(LOSS)
      for _, host in ipairs(HOSTS) do
        bank:start(host)
        bank:await_view()
      end
      for round = 1, KILLS do
        local host = bank:kill(bank:await_transfers()[1].view:match "[^,]+")
        -- In every other round, the join can overlap with the failover.
        if round % 2 == 1 then bank:await_transfers() end
        bank:start(host)
      end
      bank:await_transfers()

      assert(io.open(net.dir .. "/stop", "w")):close()
      local statuses = bank:await(function(status, _, first)
        return status.is_stopped and status.applied == status.submitted
          and status.ledger == first.ledger
      end, "the ledgers did not become identical and complete")

      local ledger, by_sender, by_outcome = replay(bank:read_history())
      assert.equal(statuses[1].ledger, ledger:encode())
      local money = 0
      for _, balance in pairs(Ledger.decode(statuses[1].ledger).balances) do
        money = money + balance
      end
      assert.equal(#Ledger.ACCOUNTS * Ledger.OPENING_BALANCE, money)
      for index, member in ipairs(bank.members) do
        assert.equal(statuses[index].submitted, by_sender[member.name], member.name)
      end
      -- The order matters only if some transfers are refused.
      assert(by_outcome.done > 0 and by_outcome["insufficient funds"] > 0)
      local recovered = 0
      for _, member in ipairs(net.processes) do
        recovered = recovered + status_of(member).recovered
      end
      print(("# ledger: %d transfers, %d refused, %d multicasts recovered by flushes")
        :format(ledger.length, by_outcome["insufficient funds"], recovered))
    end)
  end)
end)
