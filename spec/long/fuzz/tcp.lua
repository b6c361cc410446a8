-- Fuzzes the framing of tcp. A stranger opens many connections to the members of a simulated
-- group, and writes mutated greetings and frames to them in interleaved pieces.
--
-- Without encryption a stranger can forge packets, so it does not claim a member's address. With
-- encryption it does, and replays the group's packets. In both cases the members must keep their
-- connections and their view, and deliver each other's messages. They also run the operations of
-- operations.lua and rotate their key, and the stranger uses the packets of these too.

local key_file = require "support.key_file"
local neap = require "neap"
local operations = require "long.fuzz.operations"
local tcp_peer = require "support.tcp_peer"

local fuzz_tcp = {}

local NAMES = { "ann", "bob", "cho" }
local MAX_CONNECTIONS = 250 -- Below the limit of support/tcp_peer.lua.
local LENGTHS = { 0, 1, 3, 8187, 8188, 65531, 65532, 65533, 128000, 128001, 4000000, 4000001,
  0x7fffffff, -0x80000000, -6, -5, -4, -1 }

local SEALED = neap.stack(function(s)
  return s.extend("tcp", { s.before("tcp", s.encrypt {}) })
end)

local function pick(list) return list[math.random(#list)] end

local function noise(count)
  local bytes = {}
  for n = 1, count do bytes[n] = string.char(math.random(0, 255)) end
  return table.concat(bytes)
end

-- Replaces, inserts or deletes a few bytes.
local function mutate(bytes)
  local at = math.random(#bytes)
  return bytes:sub(1, at - 1) .. noise(math.random(0, 2)) .. bytes:sub(at + math.random(0, 2))
end

local function random_greeting(is_sealed)
  local address = ("10.%s.%d:7800"):format(is_sealed and "0.0" or "9.9", math.random(4))
  local bytes = tcp_peer.greeting(address)
  if math.random(8) == 1 then bytes = "bela\41\70\0\23\16" .. noise(22) end
  return math.random(6) == 1 and mutate(bytes) or bytes
end

local function random_frame(replays, counts)
  local kind = math.random(10)
  if kind == 1 then return tcp_peer.u32(pick(LENGTHS)) .. noise(math.random(0, 20)) end
  if kind == 2 then return tcp_peer.frame(noise(math.random(100))) end
  if kind == 3 then return tcp_peer.multicast(("x"):rep(math.random(55000, 70000))) end
  if kind == 4 then return tcp_peer.multicast(("x"):rep(math.random(0, 3000))) end
  local frame = tcp_peer.frame(pick(replays))
  counts.replayed = counts.replayed + 1
  return kind <= 6 and mutate(frame) or frame
end

local function reload_keys(channels, first, last)
  key_file.write(first, last)
  for _, channel in ipairs(channels) do assert(channel.encrypt:reload()) end
end

-- Runs every operation, and then replaces the key, if any. Yields.
local function operate(channels, stack)
  local bob = channels[2]
  operations.run_all(bob, channels[3].address, stack)
  if stack ~= SEALED then return end
  reload_keys(channels, 1, 2)
  assert(bob.stack:set({ encrypt = { key_id = bob.encrypt:status().keys[2] } }, { all = true }))
  for _, channel in ipairs(channels) do assert(channel:flush_sent()) end
  reload_keys(channels, 2, 2)
end

--- Runs one round. Odd seeds use encryption. Raises an error if the group is disturbed.
---@param steps integer number of writes and closes
---@return integer count the number of frames that the members took from the stranger
---@return integer replayed the number of frames that it made from recorded packets
function fuzz_tcp.round(seed, steps)
  local is_sealed = seed % 2 == 1
  local sim, channels, received = neap.sim { seed = seed, latency = "1ms", log = 200 }, {}, {}
  local stack, counts = is_sealed and SEALED or "tcp", { replayed = 0 }
  local with = is_sealed and { encrypt = { key_file = key_file.write(1, 1) } } or nil
  math.randomseed(seed)
  for index, name in ipairs(NAMES) do
    received[index] = 0
    channels[index] = sim:join("chat", { stack = stack, with = with, name = name,
      on = { message = function(message)
        if message.from ~= "ann" then return end
        received[index] = received[index] + 1
        assert(tonumber(message.body) == received[index], "a message is missing")
      end } })
    operations.serve(channels[index])
    sim:run "3s"
  end
  local function total(counter)
    local sum = 0
    for _, channel in ipairs(channels) do sum = sum + channel.tcp[counter] end
    return sum
  end
  local view, has_operated = channels[1]:view().id, false
  -- Unsealed packets are from another run, whose members are strangers here.
  local replays = is_sealed and {} or operations.packets()
  sim:spawn(function()
    operate(channels, stack)
    has_operated = true
  end)

  local stranger, open, opened = tcp_peer.new(sim, "eve"), {}, 0
  for step = 1, steps do
    for _, packet in ipairs(is_sealed and step % 50 == 1 and sim:log() or {}) do
      if packet.from ~= "eve" then table.insert(replays, packet.bytes) end
    end
    if opened < MAX_CONNECTIONS and (#open == 0 or math.random(4) == 1) then
      opened = opened + 1
      open[#open + 1] = { connection = stranger:connect(("10.0.0.%d:7800"):format(math.random(3))),
        unsent = random_greeting(is_sealed) }
    end
    local index = math.random(math.max(#open, 1))
    local entry = open[index]
    if entry then
      if #entry.unsent < 40 then entry.unsent = entry.unsent .. random_frame(replays, counts) end
      local count = math.random(pick { 5, #entry.unsent, #entry.unsent })
      entry.connection:write(entry.unsent:sub(1, count))
      entry.unsent = entry.unsent:sub(count + 1)
      if math.random(40) == 1 or not entry.connection:is_open() then
        table.remove(open, index).connection:close()
      end
    end
    assert(channels[1]:send(tostring(step), { block = false }))
  end
  sim:run "20ms" -- Too short for a retransmission.
  for index, name in ipairs(NAMES) do assert(received[index] == steps, name .. " is behind") end
  local frames = total "packets_received" - total "packets_sent"
  sim:run "2min"
  assert(has_operated, "an operation has not returned")
  for _, channel in ipairs(channels) do
    assert(channel:view().id == view, "the view has changed")
    assert(channel.tcp.unidentified_connections == 0, "an unidentified connection is still open")
  end
  assert(not is_sealed or total "disconnects" == 0, "a working connection was lost")
  assert(#sim:violations() == 0, sim:violations()[1])
  sim:close()
  return frames, counts.replayed
end

return fuzz_tcp
