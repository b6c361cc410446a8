-- A voter of the raft benchmarks that uses the public Lua API. It runs until it is killed.
--
-- README.md describes its commands and its output. It measures only the rate.

local neap = require "neap"

local options = {}
for _, word in ipairs(arg) do
  local name, value = word:match "^(.-)=(.*)$"
  options[name] = value
end
io.stdout:setvbuf "line"

local STATE_BYTES, SIZE = 1e6, tonumber(options.size)
local SLOTS, FILLER = STATE_BYTES / SIZE, ("x"):rep(SIZE - 10)

local channel
local state, sent, confirmed, deadline = {}, 0, 0, 0
local is_starting = false -- The first proposals may wait for flow control, and must stay in order.
for slot = 1, SLOTS do state[slot] = ("0"):rep(SIZE) end

local function propose()
  sent = sent + 1 -- Before the send, which can yield.
  assert(channel:send(("%010d%s"):format(sent - 1, FILLER)))
end

local handlers = {
  message = function(msg)
    local body = msg.body
    local seqno = tonumber(body:sub(1, 10))
    state[seqno % SLOTS + 1] = body
    if confirmed == sent then return end
    assert(seqno == confirmed, "an entry is missing")
    confirmed = confirmed + 1
    if not is_starting and neap.now() < deadline then propose() end
  end,
  state_request = function() return table.concat(state) end,
  state = function(bytes)
    for slot = 1, SLOTS do state[slot] = bytes:sub((slot - 1) * SIZE + 1, slot * SIZE) end
  end,
  leader = function(_, name)
    if name then print("leader " .. name) end
  end,
}

neap.run(function()
  channel = neap.assert(neap.join(options.group,
    { stack = options.stack, name = "m" .. options.rank, on = handlers }))
  neap.assert(channel:read_barrier { timeout = "60s" })
  print "ready"
  for line in neap.read_line do
    local outstanding, seconds = line:match "(%S+) (%S+)"
    local start, first = neap.now(), sent
    deadline = start + seconds * 1e9
    print "measuring"
    is_starting = true
    while sent - confirmed < tonumber(outstanding) and neap.now() < deadline do propose() end
    is_starting = false
    neap.sleep(("%dus"):format(math.max(deadline - neap.now(), 0) / 1e3))
    while confirmed < sent do neap.sleep "1ms" end
    print(("result count=%d rate=%g"):format(sent - first,
      (sent - first) / (neap.now() - start) * 1e9))
  end
end)
