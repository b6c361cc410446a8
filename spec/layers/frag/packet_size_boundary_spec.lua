-- Message sizes lie close to a packet boundary (corosync commits 0ebae6b4, 105f3ae9, 9898fc87).
--
-- To expose off-by-one errors in bundling and fragmentation, ann sends pairs of messages whose
-- sizes are within 3 bytes of the MTU, twice the MTU, or the packet, fragment or message limit.
-- All must arrive intact and in order. A message one byte over the limit must be refused.

local group = require "support.group"
local neap = require "neap"

local MAX = 20000

-- Pseudo-random bytes, generated once. Each message body is a slice of them.
local pattern
do
  local state, parts = 1, {}
  for i = 1, MAX + 1000 do
    state = state * 48271 % 2147483647
    parts[i] = string.char(state % 256)
  end
  pattern = table.concat(parts)
end

local function body_of(len, number) return pattern:sub(number % 997 + 1, number % 997 + len) end

local function add_sizes_near(list, size)
  for d = -3, 3 do list[#list + 1] = size + d end
end

-- Each seed tests every STRIDE-th pair of sizes, so STRIDE consecutive seeds cover all pairs.
local STRIDE = 5

-- Returns this seed's share of the size pairs, shuffled.
local function pairs_of(sizes, seed, random)
  local list, count = {}, 0
  for _, a in ipairs(sizes) do
    for _, b in ipairs(sizes) do
      count = count + 1
      if count % STRIDE == seed % STRIDE then list[#list + 1] = { a, b } end
    end
  end
  for i = #list, 2, -1 do
    local j = random:below(i) + 1
    list[i], list[j] = list[j], list[i]
  end
  return list
end

local function join(sim, name, frag_size, mode, bodies)
  local channel = sim:join("chat", { stack = "lan", name = name,
    with = { frag = { frag_size = frag_size .. "B", max_message = MAX .. "B" },
      nakack = { retransmission = mode }, unicast = { retransmission = mode } } })
  channel:on("message", function(msg) bodies[#bodies + 1] = msg.body end)
  return channel
end

local function run_scenario(mtu, frag_size, mode, seed)
  local sim = neap.sim { seed = seed, latency = "1ms", mtu = mtu .. "B" }
  local bodies, sizes, sent = {}, { 0, 1, MAX - 3, MAX - 2, MAX - 1, MAX }, {}
  local ann, bob = join(sim, "ann", frag_size, mode, {}), join(sim, "bob", frag_size, mode, bodies)
  sim:run "3s"
  assert.equal(2, #bob:view().members)
  add_sizes_near(sizes, mtu)
  add_sizes_near(sizes, 2 * mtu)
  add_sizes_near(sizes, ann.stack.udp.effective_max_packet.bytes)
  if frag_size < mtu then add_sizes_near(sizes, frag_size) end
  local list = pairs_of(sizes, seed, require("support.random").new(mtu + seed))
  sim:spawn(function()
    for i, pair in ipairs(list) do
      for _, len in ipairs(pair) do
        local body = body_of(len, #sent)
        sent[#sent + 1] = body
        assert(ann:send(body, { to = i % 2 == 0 and "bob" or nil }))
      end
      neap.sleep(i % 5 == 0 and "2ms" or "10us")
      if i % 20 == 0 then neap.sleep "20ms" end -- Keep unicasts and multicasts roughly in step.
    end
  end)
  sim:settle()
  -- Unicasts and multicasts are each FIFO but may interleave, and short bodies can be equal. Track
  -- every pair of positions in the two sequences that is consistent with the deliveries so far.
  local to_bob, to_all, at_bob, at_all = {}, {}, 1, 1
  for i in ipairs(list) do
    local sequence = i % 2 == 0 and to_bob or to_all
    sequence[#sequence + 1], sequence[#sequence + 2] = sent[2 * i - 1], sent[2 * i]
  end
  assert.equal(#sent, #bodies)
  local states = { [at_bob .. "," .. at_all] = { at_bob, at_all } }
  for _, body in ipairs(bodies) do
    local after = {}
    for _, state in pairs(states) do -- any order: the states form a set
      if to_bob[state[1]] == body then
        after[(state[1] + 1) .. "," .. state[2]] = { state[1] + 1, state[2] }
      end
      if to_all[state[2]] == body then
        after[state[1] .. "," .. (state[2] + 1)] = { state[1], state[2] + 1 }
      end
    end
    states = after
    assert.truthy(next(states), "delivered neither the next unicast nor the next multicast")
  end
  local ok, code, detail = ann:send(body_of(MAX + 1, 1))
  assert.is_nil(ok)
  assert.equal("too big", code)
  assert.truthy(detail:find(tostring(MAX), 1, true))
  assert.equal(0, bob.stack.frag.partials)
  sim:close()
end

describe("messages with sizes near a packet boundary", function()
  for _, mtu in ipairs { 576, 1500, 9000 } do
    for _, mode in ipairs { "nak", "ack" } do
      local tag = mtu == 1500 and mode == "nak" and "" or " #slow"
      it(("arrive intact and in order with an MTU of %d, in %s mode"):format(mtu, mode) .. tag,
        function()
          group.each_seed(20, function(seed)
            run_scenario(mtu, seed <= 10 and mtu - 100 or 60000, mode, seed)
          end)
        end)
    end
  end
end)
