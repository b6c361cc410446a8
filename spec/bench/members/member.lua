-- A benchmark member that uses the public Lua API. It runs until it is killed.
--
-- README.md describes the options, the messages and the output. With `batch=1`, it uses
-- send_batch, the "batch" handler and msg.data instead of send, "message" and msg.body.

local bit = require "bit"
local ffi = require "ffi"
local neap = require "neap"
local values = dofile((arg[0]:gsub("member%.lua$", "values.lua")))

ffi.cdef "int bench_clock_gettime(int clock, long *time) asm(\"clock_gettime\");"

-- The first byte of a body is its kind. In DATA, the next three are the seqno modulo SEQNOS, and
-- the rest is filler. If bodies did not differ, a receiver's LuaJIT would reuse one string.
local DATA, START, END = 0, 1, 2
local HEADER_BYTES, SEQNOS = 4, 2 ^ 24
local BURST, LARGE_BYTES, SAMPLES_PER_BURST = 250, 50000, 16 -- Large messages are sent singly.
local CLOCK_MONOTONIC, CLOCK_PROCESS_CPUTIME_ID = 1, 2

local options = {}
for _, word in ipairs(arg) do
  local name, value = word:match "^(.-)=(.*)$"
  options[name] = tonumber(value) or value
end
local rank, size, workload = options.rank, options.size, options.workload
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

-- A receiver stores what it gets, so that LuaJIT cannot omit creating it.
local KEPT = size > LARGE_BYTES and 1 or 64
local kept = {} -- luacheck: ignore 241
local function keep(value) kept[received % KEPT + 1] = value end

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
  if kind ~= DATA then return on_control(body) end
  keep(body)
  on_data(low, middle, high, #body)
end

local function on_value(msg)
  local value = msg.value
  if type(value) == "string" then return on_control(value) end
  if value.id ~= received then fail "a message is missing" end
  keep(value)
  received = received + 1
end

local function on_change(key, value)
  if key == "control" then return on_control(value) end
  local low, middle, high = value:byte(2, HEADER_BYTES)
  local seqno = low + 256 * (middle + 256 * high)
  if seqno ~= received % SEQNOS then fail "a put is missing" end
  received = received + 1
end

local function echo(value)
  received = received + 1
  return value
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

-- ---- State transfer -----------------------------------------------------------------------------

-- The numbers make all parts of the state differ, so that the requester must create each chunk.
local function new_provider()
  local pieces, filler = {}, ("s"):rep(90)
  for index = 1, size / options.chunk do
    local records = {}
    for i = 1, options.chunk / 100 do records[i] = ("%06d%04d%s"):format(index, i, filler) end
    pieces[index] = table.concat(records)
  end
  return function(out)
    for index = 1, #pieces do out:write(pieces[index]) end
    received = received + 1
  end
end

local function new_requester()
  local state, length = ffi.new("char[?]", size), 0
  return {
    begin = function() length = 0 end,
    chunk = function(bytes)
      if length + #bytes > size then fail "the state is too long" end
      ffi.copy(state + length, bytes, #bytes)
      length = length + #bytes
    end,
    commit = function()
      if length ~= size then fail "the state is too short" end
      received = received + 1
    end,
    abort = function() fail "the transfer was aborted" end,
  }
end

-- ---- Sending ------------------------------------------------------------------------------------

local FILLER = workload ~= "state" and ("x"):rep(size - HEADER_BYTES)
local RSVP, TO_M2 = { rsvp = true }, { to = "m2" }
local is_pair = workload == "unicast" or workload == "call" or workload == "state"
local burst = options.burst or size > LARGE_BYTES and 1 or BURST
local channel, map
local sent = 0

local function new_body(seqno)
  local low, middle, high = seqno, bit.rshift(seqno, 8), bit.rshift(seqno, 16)
  return string.char(DATA, bit.band(low, 255), bit.band(middle, 255), bit.band(high, 255)) .. FILLER
end

local new_message = options.value and values.maker(options.value, options.list) or new_body

-- Each function does the next piece of its workload.
local steps = {}

function steps.multicast()
  for seqno = sent, sent + burst - 1 do assert(channel:send(new_message(seqno))) end
  sent = sent + burst
end

function steps.unicast()
  for seqno = sent, sent + burst - 1 do assert(channel:send(new_message(seqno), TO_M2)) end
  sent, received = sent + burst, received + burst
end

local batch = {}

function steps.batch()
  for i = 1, burst do batch[i] = new_body(sent + i - 1) end
  assert(channel:send_batch(batch))
  sent = sent + burst
end

function steps.rsvp()
  local before = now()
  assert(channel:send(new_message(sent), RSVP))
  sent = sent + 1
  if start then latencies[#latencies + 1] = now() - before end
end

function steps.call()
  local id = sent
  sent = sent + 1
  local request = new_message(id)
  local reply, code = channel:call("m2", "echo", request)
  if not reply then fail("call: " .. code) end
  if reply ~= request and reply.id ~= id then fail "call: wrong reply" end
  keep(reply)
  received = received + 1
end

function steps.state()
  neap.assert(channel:get_state { from = "m2" })
  sent = sent + 1
end

function steps.map()
  for id = sent, sent + burst - 1 do
    assert(map:put("key" .. id % options.keys, new_message(id)))
  end
  sent = sent + burst
end

local step = steps[options.batch and "batch" or workload]

-- Runs the workload from the time `from`, for `seconds` or until `count` messages have been sent.
local function send_for(from, seconds, count)
  local due = from
  repeat
    step()
    if options.interval then
      due = due + options.interval
      neap.sleep(("%dus"):format(math.max(0, math.ceil((due - now()) * 1e6))))
    end
  until count and sent >= count or not count and now() >= from + seconds
end

-- The same in `outstanding` coroutines, of which this is one.
local function run_for(from, seconds, count)
  local others = (options.outstanding or 1) - 1
  for _ = 1, others do
    neap.spawn(function()
      send_for(from, seconds, count)
      others = others - 1
    end)
  end
  send_for(from, seconds, count)
  while others > 0 do neap.sleep "100us" end
end

local function send_control(body)
  if map then return assert(map:put("control", body)) end
  assert(channel:send(body, is_pair and TO_M2 or nil))
  if is_pair then on_control(body) end
end

-- A member that is still joining would get the first puts by state transfer or reconciliation,
-- which do not keep their order. Each member serves "ready" once it watches the map.
local function await_watcher(name)
  while true do
    local is_ready, code = channel:call(name, "ready")
    if is_ready then return end
    if code ~= "refused" then fail(("waiting for %s: %s"):format(name, code)) end
    neap.sleep "5ms"
  end
end

local function run_sender()
  if map then
    for member = 1, options.members do await_watcher("m" .. member) end
  end
  if options.warmup > 0 then run_for(now(), options.warmup) end
  local from = now()
  send_control(("%c%.9f"):format(START, from))
  run_for(from, options.seconds, options.count)
  send_control(("%c%d"):format(END, sent))
end

local function join()
  local settings = { stack = options.stack, name = "m" .. rank }
  if workload == "map" then
    map = neap.assert(neap.eventual_map(options.group, settings))
    map:watch(on_change)
    map.channel:serve("ready", function() return true end)
    return map.channel
  end
  settings.on = options.batch and { batch = on_batch }
    or { message = options.value and on_value or on_message }
  if workload == "state" and rank == 1 then settings.on.state = new_requester() end
  if workload == "state" and rank == 2 then settings.on.state_request = new_provider() end
  return neap.assert(neap.join(options.group, settings))
end

neap.run(function()
  channel = join()
  if workload == "call" then channel:serve("echo", echo) end
  print "joined"
  if rank > options.senders then return end
  while #channel:view().members < options.members do neap.sleep "5ms" end
  run_sender()
end)
