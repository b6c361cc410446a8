-- A benchmark member that uses the public Lua API. It runs until it is killed.
--
-- README.md describes the options, the messages and the output. With `batch=1`, it uses
-- send_batch, the "batch" handler and msg.data instead of send, "message" and msg.body.

local bit = require "bit"
local ffi = require "ffi"
local neap = require "neap"

ffi.cdef "int bench_clock_gettime(int clock, long *time) asm(\"clock_gettime\");"

-- The first byte of a body is its kind. In DATA, the next three are the seqno modulo SEQNOS, and
-- the rest is filler. If bodies did not differ, a receiver's LuaJIT would reuse one string.
local DATA, START, END = 0, 1, 2
local HEADER_BYTES, SEQNOS = 4, 2 ^ 24
local BURST, SAMPLES_PER_BURST = 250, 16
local CLOCK_MONOTONIC, CLOCK_PROCESS_CPUTIME_ID = 1, 2

local options = {}
for _, word in ipairs(arg) do
  local name, value = word:match "^(.-)=(.*)$"
  options[name] = tonumber(value) or value
end
local rank, size = options.rank, options.size
io.stdout:setvbuf "line"

local timespec = ffi.new "long[2]"
local function read_clock(clock)
  ffi.C.bench_clock_gettime(clock, timespec)
  return tonumber(timespec[0]) + tonumber(timespec[1]) / 1e9
end
local function now() return read_clock(CLOCK_MONOTONIC) end

local function fail(reason)
  print("failed: " .. reason)
  os.exit(1)
end

-- ---- Receiving ----------------------------------------------------------------------------------

local received, latencies = 0, {}
local start -- The clocks and the count at START, and the sender's start time in `due`.
local sample_stride = options.burst and rank ~= 1
  and 1 + math.floor(options.burst / SAMPLES_PER_BURST)

local function on_data(low, middle, high, len)
  local seqno = low + 256 * (middle + 256 * high)
  if seqno ~= received % SEQNOS or len ~= size then fail "a message is missing or truncated" end
  if sample_stride and start and received % sample_stride == 0 then
    local bursts = math.floor((received - start.received) / options.burst)
    latencies[#latencies + 1] = now() - (start.due + bursts * options.interval)
  end
  received = received + 1
end

local function print_result()
  local seconds = now() - start.time
  local line = ("result rate=%g cores=%g"):format((received - start.received) / seconds,
    (read_clock(CLOCK_PROCESS_CPUTIME_ID) - start.cpu) / seconds)
  local count = #latencies
  if count == 0 then return print(line) end
  table.sort(latencies)
  print(("%s samples=%d p50=%g p99=%g"):format(line, count, latencies[math.floor(count / 2) + 1],
    latencies[math.floor(count * 0.99) + 1]))
end

local function on_control(body)
  local value = tonumber(body:sub(2))
  if body:byte() == START then
    start = { time = now(), cpu = read_clock(CLOCK_PROCESS_CPUTIME_ID), received = received,
      due = value }
  elseif value == received then
    print_result()
  else
    fail "a message is missing"
  end
end

local function on_message(msg)
  local body = msg.body
  local kind, low, middle, high = body:byte(1, HEADER_BYTES)
  if kind == DATA then on_data(low, middle, high, #body) else on_control(body) end
end

local function on_value(msg)
  local value = msg.value
  if type(value) == "string" then return on_control(value) end
  if value.id ~= received then fail "a message is missing" end
  received = received + 1
end

local function on_batch(list)
  for i = 1, #list do
    local msg = list[i]
    local data = msg.data
    if data[0] == DATA then
      on_data(data[1], data[2], data[3], msg.len)
    else
      on_control(msg.body)
    end
  end
end

-- ---- Sending ------------------------------------------------------------------------------------

local FILLER = ("x"):rep(size - HEADER_BYTES)
local sent = 0

local function new_body(seqno)
  local low, middle, high = seqno, bit.rshift(seqno, 8), bit.rshift(seqno, 16)
  return string.char(DATA, bit.band(low, 255), bit.band(middle, 255), bit.band(high, 255)) .. FILLER
end

local function new_order(id)
  return { item = "bolt", count = 12, price = 3.25, id = id, tags = { "a", "b" } }
end

local new_message = options.workload == "table" and new_order or new_body

local function send_burst(channel, count)
  for seqno = sent, sent + count - 1 do assert(channel:send(new_message(seqno))) end
  sent = sent + count
end

local batch = {}

local function send_batch(channel)
  for i = 1, BURST do batch[i] = new_body(sent + i - 1) end
  assert(channel:send_batch(batch))
  sent = sent + BURST
end

local RSVP = { rsvp = true }

-- Runs the workload from the time `from`, for `seconds` or until `count` messages have been sent.
local function send_for(channel, from, seconds, count, is_measured)
  local due = from
  while count and sent < count or not count and now() < from + seconds do
    if options.workload == "rsvp" then
      local before = now()
      assert(channel:send(new_body(sent), RSVP))
      sent = sent + 1
      if is_measured then latencies[#latencies + 1] = now() - before end
    elseif options.burst then
      send_burst(channel, options.burst)
      due = due + options.interval
      neap.sleep(("%dus"):format(math.max(0, math.ceil((due - now()) * 1e6))))
    elseif options.batch then
      send_batch(channel)
    else
      send_burst(channel, BURST)
    end
  end
end

local function run_sender(channel)
  send_for(channel, now(), options.warmup)
  local from = now()
  assert(channel:send(("%c%.9f"):format(START, from)))
  send_for(channel, from, options.seconds, options.count, true)
  assert(channel:send(("%c%d"):format(END, sent)))
end

-- Keeps `outstanding` calls to m2 pending for `seconds`. Returns the calls per second.
local function call_for(channel, seconds)
  local from, first, callers = now(), sent, options.outstanding
  local finish
  for _ = 1, callers do
    neap.spawn(function()
      while now() < from + seconds do
        local id = sent
        sent = sent + 1
        local reply, code = channel:call("m2", "echo", new_order(id))
        if not reply or reply.id ~= id then fail("call: " .. (code or "wrong reply")) end
      end
      callers, finish = callers - 1, now()
    end)
  end
  repeat neap.sleep "20ms" until callers == 0
  return (sent - first) / (finish - from)
end

local function run_caller(channel)
  call_for(channel, options.warmup)
  print(("result rate=%g"):format(call_for(channel, options.seconds)))
end

neap.run(function()
  local handlers = options.batch and { batch = on_batch }
    or { message = options.workload == "table" and on_value or on_message }
  local channel = neap.assert(neap.join(options.group,
    { stack = options.stack, name = "m" .. rank, on = handlers }))
  if options.workload == "call" then channel:serve("echo", function(order) return order end) end
  print "joined"
  if rank > options.senders then return end
  while #channel:view().members < options.members do neap.sleep "5ms" end
  if options.workload == "call" then run_caller(channel) else run_sender(channel) end
end)
