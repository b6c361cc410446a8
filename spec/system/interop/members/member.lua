-- A Neap member that ../harness.lua controls. InteropMember.java does the same with JGroups.
--
--     neap run member.lua NAME
--
-- Each line of the input is a command: `ID COMMAND KEY=VALUE...`. Commands run concurrently. The
-- output has a JSON object per line, either `{ reply = ID, result or error }` or `{ event, ... }`.
--
-- The messages of one `send` command are a stream. A message consists of the byte 0xA7, the id of
-- its stream (2 bytes), its number from 1 (4 bytes), and filler. Anything else is a stray. Byte i
-- of the filler, from 0, is (number + i) mod 251.
--
-- A state is a line with `ID:HIGHEST ` for each stream of multicasts, and then filler for number 0.
-- It replaces what the requester has recorded about such streams.

package.path = "spec/?.lua;" .. package.path

local json = require "dkjson"
local keys = require "neap.base.keys"
local neap = require "neap"
local now = require("support.netns").now

local MAGIC, HEADER_BYTES, PERIOD, MAX_STRAYS = 0xA7, 7, 251, 10

local name = ...
local channel, fetched
local streams, stopped, provided, strays = {}, {}, {}, { count = 0, first = {} }

io.stdout:setvbuf "line"

local function emit(line)
  line.time = now()
  io.write(json.encode(line) .. "\n")
end

-- ---- Messages and states ------------------------------------------------------------------------

local pattern = ""
for byte = 0, PERIOD - 1 do pattern = pattern .. string.char(byte) end

local function filler(number, size)
  while #pattern < size + PERIOD do pattern = pattern .. pattern end
  return pattern:sub(number % PERIOD + 1, number % PERIOD + size)
end

local function body_of(id, number, size)
  local function byte(value, index) return bit.band(bit.rshift(value, 8 * index), 0xff) end
  return string.char(MAGIC, byte(id, 1), byte(id, 0), byte(number, 3), byte(number, 2),
    byte(number, 1), byte(number, 0)) .. filler(number, size - HEADER_BYTES)
end

local function new_stream()
  return { seen = {}, counts = { count = 0, first = 0, highest = 0, oob = 0, duplicates = 0,
    reordered = 0, corrupt = 0, smallest = 0, largest = 0 } }
end

local function record(stream, number, msg)
  local counts = stream.counts
  stream.seen[number], stream.multicast = true, not msg.to
  if counts.count > 0 and number ~= counts.highest + 1 then
    counts.reordered = counts.reordered + 1
  end
  counts.count, counts.oob = counts.count + 1, counts.oob + (msg.oob and 1 or 0)
  counts.first = counts.first == 0 and number or math.min(counts.first, number)
  counts.highest = math.max(counts.highest, number)
  counts.smallest = counts.smallest == 0 and msg.len or math.min(counts.smallest, msg.len)
  counts.largest = math.max(counts.largest, msg.len)
end

local handlers = {}

function handlers.message(msg)
  local body = msg.body or ""
  if #body < HEADER_BYTES or body:byte() ~= MAGIC then
    strays.count = strays.count + 1
    if strays.count > MAX_STRAYS then return end
    local start = body:sub(1, 16):gsub(".", function(c) return ("%02x"):format(c:byte()) end)
    return table.insert(strays.first, ("%d bytes from %s: %s"):format(#body, msg.from, start))
  end
  local a, b, c, d, e, f = body:byte(2, HEADER_BYTES)
  local id, number = a * 256 + b, ((c * 256 + d) * 256 + e) * 256 + f
  streams[id] = streams[id] or new_stream()
  local stream = streams[id]
  if body ~= body_of(id, number, #body) then
    stream.counts.corrupt = stream.counts.corrupt + 1
  elseif stream.seen[number] then
    stream.counts.duplicates = stream.counts.duplicates + 1
  else
    record(stream, number, msg)
  end
end

function handlers.view(view)
  local parts = {}
  for index, part in ipairs(view.parts) do parts[index] = part.members end
  emit { event = "view", number = view.number, members = view.members, merged = view.merged,
    parts = parts, ips = view.ips, metadata = view.metadata }
end

local EVENTS = { suspected = "suspect", excluded = "failed" } -- By the action of a decision.

function handlers.decision(decision)
  emit { event = EVENTS[decision.text:match "^[%w_]*"] or "log", peer = decision.peer,
    text = decision.text }
end

function handlers.warning(warning) emit { event = "warning", text = warning.text } end

function handlers.error(text) emit { event = "warning", text = text } end

function handlers.state_request()
  if provided.fail then error("the state is not available", 0) end
  if provided.empty then return "" end
  local entries = {}
  for id, stream in keys.each(streams) do
    if stream.multicast then entries[#entries + 1] = id .. ":" .. stream.counts.highest .. " " end
  end
  return table.concat(entries) .. "\n" .. filler(0, provided.size or 0)
end

function handlers.state(state)
  if state == "" then return end
  local line, rest = state:match "^([^\n]*)\n(.*)$"
  for _, id in ipairs(keys.sorted(streams)) do
    if streams[id].multicast then streams[id] = nil end
  end
  for id, highest in line:gmatch "(%d+):(%d+)" do
    local stream, count = new_stream(), tonumber(highest)
    stream.multicast = true
    stream.counts.first, stream.counts.count, stream.counts.highest = 1, count, count
    for number = 1, count do stream.seen[number] = true end
    streams[tonumber(id)] = stream
  end
  fetched = { size = #rest, intact = rest == filler(0, #rest) }
end

-- ---- Commands -----------------------------------------------------------------------------------

local commands = {}

function commands.connect(args)
  channel = neap.assert(neap.join(args.cluster,
    { stack = args.config, name = args.alias or name, metadata = args.metadata, on = handlers }))
  return { address = channel.address }
end

function commands.send(args)
  local options = { to = args.to, oob = args.oob, rsvp = args.rsvp }
  local sent, started, longest = 0, now(), 0
  while sent < args.count and not stopped[args.stream] do
    sent = sent + 1
    local before = now()
    neap.assert(channel:send(body_of(args.stream, sent, args.size), options))
    longest = math.max(longest, now() - before)
    if args.interval_ms then neap.sleep(args.interval_ms .. "ms") end
  end
  return { sent = sent, seconds = now() - started, longest = longest }
end

-- `behaviour` is "echo", "fail", "hang", or "none" for no handler.
function commands.serve(args)
  channel:serve(nil, args.behaviour ~= "none" and function(body)
    emit { event = "request" }
    if args.behaviour == "fail" then error("no thé \1", 0) end
    if args.behaviour == "hang" then neap.sleep "1h" end
    return body
  end or nil)
end

-- Returns for each called member "echo", "wrong" or its error.
function commands.call(args)
  local body, outcomes = filler(0, args.size or 100), {}
  local results, _, _, partial = channel:call(args.to and { args.to }, args.service, body,
    { mode = args.mode, timeout = 0 })
  for _, result in ipairs(results or partial) do
    outcomes[result.member] = result.code and table.concat({ result.code, result.detail }, ": ")
      or result.value == body and "echo" or "wrong"
  end
  return outcomes
end

function commands.stop(args) stopped[args.stream] = true end

function commands.received(args) return (streams[args.stream] or new_stream()).counts end

function commands.strays() return strays end

function commands.provide_state(args) provided = args end

function commands.get_state(args)
  fetched = { empty = true }
  neap.assert(channel:get_state { from = args.from, timeout = args.timeout_ms .. "ms" })
  return fetched
end

function commands.get(args)
  if not args.layer then return channel[args.name] end
  local layer = channel.stack[args.layer]
  local value = layer[args.name]
  if type(value) == "function" then value = value(layer) end
  return type(value) == "cdata" and tonumber(value.number) or value -- Bytes or nanoseconds.
end

function commands.leave()
  local _, unconfirmed = neap.assert(channel:leave())
  return unconfirmed or true
end

local function answer(line)
  local id, command, rest = line:match "^(%d+) (%S+)(.*)$"
  local args = {}
  for key, value in rest:gmatch "(%S-)=(%S*)" do
    args[key] = value == "true" or tonumber(value) or value
  end
  local ok, result = pcall(commands[command], args)
  if ok then return emit { reply = tonumber(id), result = result } end
  emit { reply = tonumber(id), error = tostring(result) }
end

neap.run(function()
  for line in neap.read_line do neap.spawn(answer, line) end
  os.exit(0)
end)
