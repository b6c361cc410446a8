-- Reads the logs of the member processes of rolling.lua, and checks that nothing is lost.
--
-- A label is "ID/N" for the Nth multicast of a process. Times are seconds of the host's monotonic
-- clock. A log has these lines:
--
--     ready TIME PROMISE...   the member has joined, with a stack that makes these promises
--     sent LABEL TIME         the stack has accepted a multicast, whose send began after TIME
--     proposed LABEL TIME     likewise for an entry of Raft, which may yet be abandoned
--     confirmed LABEL TIME    all members, or a majority of the voters, have it
--     deliver LABEL           the label is appended to the member's state
--     state                   a transfer replaces the state with the labels that follow
--     complete TIME           the member should have whatever was confirmed before TIME
--     left TIME               a leave has confirmed all multicasts
--     exercised ROUND         the member has used the other features of its stack
--     error TEXT              a handler or a feature has failed

---@class release.History
---@field id string
---@field labels string[] the member's state
---@field counts table<string, integer> the number of deliveries, by sender
---@field confirmed_count integer
---@field longest_pause number the most seconds between two confirmations
---@field promises? table<string, boolean> set once the member is ready
---@field has_fetched_state? boolean
---@field round? integer the last one that the member has exercised
---@field problem? string the first error
local History = {}
History.__index = History

---@param id string
---@return release.History
function History.new(id)
  return setmetatable({ id = id, labels = {}, counts = {}, sent_at = {}, confirmed_at = {},
    accepted = {}, confirmed_count = 0, longest_pause = 0 }, History)
end

local READERS = {}

function READERS:ready(time, rest)
  self.ready_at, self.promises = tonumber(time), {}
  for promise in rest:gmatch "%S+" do self.promises[promise] = true end
end

function READERS:proposed(label, time) self.sent_at[label] = tonumber(time) end

function READERS:sent(label, time)
  self.sent_at[label] = tonumber(time)
  table.insert(self.accepted, label)
end

function READERS:confirmed(label, time)
  time = tonumber(time)
  self.longest_pause = math.max(self.longest_pause, time - (self.last_confirmed_at or time))
  self.confirmed_at[label], self.last_confirmed_at = time, time
  self.confirmed_count = self.confirmed_count + 1
end

function READERS:deliver(label)
  local sender = label:match "^[^/]*"
  table.insert(self.labels, label)
  self.counts[sender] = (self.counts[sender] or 0) + 1
end

function READERS:state() self.labels, self.has_fetched_state = {}, true end

function READERS:complete(time)
  self.complete_at, self.count_when_complete = tonumber(time), #self.labels
end

function READERS:left(time)
  self.has_left = true
  for _, label in ipairs(self.accepted) do
    self.confirmed_at[label] = self.confirmed_at[label] or tonumber(time)
  end
end

function READERS:exercised(round) self.round = tonumber(round) end

function READERS:error(first, rest) self.problem = self.problem or first .. " " .. rest end

--- Adds a line of the log.
---@param line string
function History:read(line)
  local kind, first, rest = line:match "^(%S*) ?(%S*) ?(.*)"
  if not READERS[kind] then return READERS.error(self, "unexpected output:", line) end
  READERS[kind](self, first, rest)
end

local function fail(format, ...) error(format:format(...), 0) end

-- Returns the set of the labels of a member. Each sender's must be in order, and none repeated.
local function check_fifo(history)
  local has, last = {}, {}
  for _, label in ipairs(history.labels) do
    local sender, n = label:match "^(.*)/(%d+)$"
    if tonumber(n) <= (last[sender] or 0) then
      fail("%s has delivered %s after %s/%d", history.id, label, sender, last[sender])
    end
    has[label], last[sender] = true, tonumber(n)
  end
  return has
end

-- Returns the number of confirmed multicasts that a member must have. Without state transfer, those
-- are the ones that were sent after its join.
local function check_confirmed(history, histories)
  local has, count = check_fifo(history), 0
  local since = history.promises.with_state and 0 or history.ready_at
  for _, sender in ipairs(histories) do
    for label, time in pairs(sender.confirmed_at) do
      if sender.sent_at[label] > since and time < history.complete_at then
        if not has[label] then fail("%s lacks %s, which was confirmed", history.id, label) end
        count = count + 1
      end
    end
  end
  return count
end

local function check_same_order(a, b)
  -- A sequencer of 0.4 goes on ordering while it leaves, and the others may never learn that order.
  local count = a.id:find "%.old$" and a.has_left and a.count_when_complete or #a.labels
  for i = 1, math.min(count, #b.labels) do
    if a.labels[i] ~= b.labels[i] then
      fail("delivery %d is %s at %s, but %s at %s", i, a.labels[i], a.id, b.labels[i], b.id)
    end
  end
end

--- Raises an error if the histories of all processes of a run break a promise of their stack.
---@param histories release.History[]
function History.check(histories)
  for _, history in ipairs(histories) do
    if history.problem then fail("%s: %s", history.id, history.problem) end
    if history.promises.reliable and check_confirmed(history, histories) == 0 then
      fail("nothing was confirmed while %s was a member", history.id)
    end
    if history.promises.fifo then check_fifo(history) end
    if history.promises.total then check_same_order(history, histories[#histories]) end
  end
end

return History
