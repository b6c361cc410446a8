-- The provider or the requester crashes at each step of a state transfer.
--
-- For each message type of the protocol, the sender crashes just after sending it, and the message
-- either arrives or is lost. A surviving requester must still get a state, a surviving provider
-- must end the transfer, and no member may be left blocking the purging of messages.

local counters = require "support.counters"
local seeds = require "support.seeds"

local MESSAGE_TYPES = { "request", "digest", "chunk", "end", "stored", "chunk_ack" }
local ALL = { "ann", "bob", "cho", "dee" }

-- cho requests the state from ann, in transfer mode `mode`, while all members send. The member that
-- sends the protocol message `msg_type` then crashes. If `lost` is true, that message is dropped.
local function run_scenario(seed, msg_type, lost, mode)
  local c = counters.new { seed = seed, names = ALL, filler = 40000,
    delivery_delay = { ann = "2ms" },
    write_delay = seed % 2 == 0 and "1ms" or nil,
    with = { state_transfer = { mode = mode }, stable = { interval = "300ms" },
      fd_all = { timeout = "600ms", interval = "150ms" }, verify_suspect = { timeout = "200ms" } } }
  for _, name in ipairs(ALL) do c:start_sender(name, 40, "2ms") end
  c.sim:run "50ms"
  local rule = { layer = "state_transfer", type = msg_type, times = 1 }
  -- The test detects that the message was sent by watching the hit count of a fault rule. If the
  -- message is meant to arrive, use a rule that duplicates it, which is harmless.
  local id = lost and c.sim:drop(rule) or c.sim:duplicate(rule)
  local result = c:get("cho", { timeout = "1min" })
  for _ = 1, 20000 do
    if c.sim:hits(id) > 0 or result.at then break end
    c.sim:run "100us"
  end
  assert(c.sim:hits(id) == 1, msg_type .. " was never sent")
  local from_requester = msg_type == "request" or msg_type == "stored" or msg_type == "chunk_ack"
  local dead = from_requester and "cho" or "ann"
  c.sim:kill(dead)
  c:quiesce "5s"
  -- Survivors may differ on the crashed member's last messages, so ignore its counter.
  for _, state in pairs(c.states) do state[dead] = nil end
  if from_requester then
    c:check { "ann", "bob", "dee" }
    assert.is_false(c.members.ann.state_transfer.providing)
  else
    assert(result.ok, result.code)
    c:check { "bob", "cho", "dee" }
  end
  for _, name in ipairs(ALL) do
    if name ~= dead then assert.equal(0, tonumber(c.members[name].nakack.holds), name) end
  end
end

describe("a state transfer recovers when a member crashes after sending", function()
  for number, msg_type in ipairs(MESSAGE_TYPES) do
    local tag = msg_type == "chunk" and "" or " #slow"
    it(msg_type .. ", whether or not it arrives, in both modes" .. tag, function()
      seeds.each(5, function(seed)
        for variant = 0, 3 do
          local lost, mode = variant % 2 == 0, variant < 2 and "applied" or "barrier"
          local case_seed = seed * 10 + number
          local ok, problem = xpcall(run_scenario, debug.traceback, case_seed, msg_type, lost, mode)
          if not ok then
            local outcome = lost and "lost" or "received"
            error(("seed %d, message %s, mode %s: %s"):format(case_seed, outcome, mode, problem), 0)
          end
        end
      end)
    end)
  end
end)
