-- A member for the state transfer benchmarks, through the public Lua API. It runs until killed.
--
-- Rank 1 provides a state of `state` bytes, and rank 2 fetches it repeatedly for `seconds`. Rank 3,
-- if there is one, multicasts 10 MB/s meanwhile. Each prints one figure when rank 2 has finished:
--
--     1: result gap=SECONDS          the longest time between two deliveries
--     2: result bytes_per_s=RATE     the rate of the median transfer
--     3: result blocked=SECONDS      the longest time that flow control blocked a send

local neap = require "neap"

local CHUNK = ("s"):rep(16000)
local SEND_INTERVAL, BODY = "100us", ("x"):rep(992)

local options = {}
for _, word in ipairs(arg) do
  local name, value = word:match "^(.-)=(.*)$"
  options[name] = tonumber(value) or value
end
io.stdout:setvbuf "line"

local is_finished, last_delivery, longest_gap, fetched = false, nil, 0, 0

local handlers = {
  message = function(msg)
    local now = neap.now()
    is_finished = is_finished or msg.body == "end"
    if is_finished then return end
    longest_gap = math.max(longest_gap, now - (last_delivery or now))
    last_delivery = now
  end,
  state_request = function(out)
    for _ = 1, options.state / #CHUNK do out:write(CHUNK) end
  end,
  state = {
    begin = function() fetched = 0 end,
    chunk = function(text) fetched = fetched + #text end,
    commit = function() end,
    abort = function() end,
  },
}

local function provide()
  while not is_finished do neap.sleep "20ms" end
  print(("result gap=%g"):format(longest_gap / 1e9))
end

local function fetch(channel)
  local times, deadline = {}, neap.now() + options.seconds * 1e9
  repeat
    local start = neap.now()
    neap.assert(channel:get_state { from = "m1" })
    assert(fetched == options.state, "the state has the wrong size")
    times[#times + 1] = (neap.now() - start) / 1e9
  until neap.now() > deadline
  neap.assert(channel:send "end")
  table.sort(times)
  print(("result bytes_per_s=%g"):format(options.state / times[math.ceil(#times / 2)]))
end

-- Does not catch up after a scheduling delay, because the burst would itself cause blocking.
local function send_steadily(channel)
  local longest, seqno = 0, 0
  while not is_finished do
    seqno = seqno + 1
    local body = ("%08d"):format(seqno) .. BODY
    if not channel:send(body, { block = false }) then
      local start = neap.now()
      neap.assert(channel:send(body))
      longest = math.max(longest, neap.now() - start)
    end
    neap.sleep(SEND_INTERVAL)
  end
  print(("result blocked=%g"):format(longest / 1e9))
end

neap.run(function()
  local channel = neap.assert(neap.join(options.group,
    { stack = options.stack, name = "m" .. options.rank, on = handlers }))
  print "joined"
  while #channel:view().members < options.members do neap.sleep "5ms" end
  local roles = { provide, fetch, send_steadily }
  roles[options.rank](channel)
end)
