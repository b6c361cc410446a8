-- Rows that measure the engine instead of a public API: protocol costs in the simulator, and
-- instructions per layer under callgrind. Most come from build/neap-bench and from latency.lua.

local build = require "support.build"

local engine = { rows = {} }

local function add_row(name, measure, unavailable, tags)
  table.insert(engine.rows,
    { name = "engine: " .. name, measure = measure, unavailable = unavailable, tags = tags })
end

local function run(command)
  local text, code = build.run(command)
  return code == 0 and text or error(text, 0)
end

-- ---- Instructions -------------------------------------------------------------------------------

local BATCH, WARM_UP, ROUNDS = 64, 1000, 200
local STYLES = {
  { "batch", function(pass)
    return function(self, batch) for m in batch:each() do self[pass](self, m) end end
  end },
  { "each", function(pass) return function(self, m) self[pass](self, m) end end },
}

-- Sends `rounds` batches through a pass-through Lua layer. `style` is "batch" for up/down handlers
-- or "each" for each_up/each_down handlers.
function engine.layer(style, rounds)
  local neap = require "neap"
  local passing = { doc = "Forwards every message unchanged." }
  for _, row in ipairs(STYLES) do
    if row[1] == style then
      local prefix = style == "each" and "each_" or ""
      passing[prefix .. "up"], passing[prefix .. "down"] = row[2] "pass_up", row[2] "pass_down"
    end
  end
  local layer = neap.layer "passing" (passing)
  local stack = neap.stack(function(s) return s.stack "passing" { "Bare.", layer {}, s.udp {} } end)
  local sim = neap.sim { latency = "1us", checking = false }
  local ann = sim:join("bench", { stack = stack, name = "ann", on = { batch = function() end } })
  local received, body = 0, ("x"):rep(100)
  sim:join("bench", { stack = stack, name = "bob",
    on = { batch = function(list) received = received + #list end } })
  for round = 1, rounds do
    if round == WARM_UP + 1 then require("neap.core").member_traits "" end -- Resets the count.
    for _ = 1, BATCH do ann:send(body, { loopback = false }) end
    sim:run "10us"
  end
  assert(received == rounds * BATCH, received)
end

local function valgrind_unavailable()
  if select(2, build.run "command -v valgrind") ~= 0 then return "valgrind is not installed" end
end

-- Returns the instructions that a command executes in the listed functions, and its output.
local function count_instructions(command, ...)
  local text = run(("valgrind --tool=callgrind --callgrind-out-file=/dev/null --collect-atstart=no "
    .. "--toggle-collect=%s %s"):format(table.concat({ ... }, " --toggle-collect="), command))
  local count = tonumber(text:match "Collected : (%d+)")
  assert(count > 0, "callgrind counted nothing")
  return count, text
end

-- Returns the instructions per message that path.c takes to send and to receive.
local function count_path(dir, workload)
  local counts = {}
  for index, side in ipairs { "bench_sender_side", "bench_receiver_side" } do
    local count, text = count_instructions(("'%s/neap-bench' %s"):format(dir, workload), side)
    counts[index] = count / text:match "(%d+) messages"
  end
  return unpack(counts)
end

local plain_counts
local function count_plain_path()
  plain_counts = plain_counts or { count_path(build.dir, "path") }
  return unpack(plain_counts)
end

add_row("instructions 100B", function()
  local sent, received = count_plain_path()
  return { { "sent", sent }, { "received", received } }
end, valgrind_unavailable)

add_row("tracing on", function()
  local sent, received = count_plain_path()
  local traced_sent, traced_received = count_path(build.dir, "traced-path")
  return { { "sent", traced_sent }, { "received", traced_received },
    { "send_speed", sent / traced_sent },
    { "receive_speed", received / traced_received } }
end, valgrind_unavailable)

-- The baseline is a build that has tracing compiled out.
add_row("tracing off", function()
  local sent, received = count_plain_path()
  local untraced_sent, untraced_received = count_path(build.dir .. "/untraced", "path")
  return { { "send_ratio", sent / untraced_sent },
    { "receive_ratio", received / untraced_received } }
end, valgrind_unavailable)

-- Neither timing nor counts on real sockets resolve 1 %. The baseline is a build without the
-- buffer's hooks. These run once per packet or batch, so single messages are the worst case.
add_row("packet buffer off 1kB", function()
  local sent, received = count_path(build.dir, "packet-path")
  local base_sent, base_received = count_path(build.dir .. "/unbuffered", "packet-path")
  return { { "instructions_vs_no_hooks", (sent + received) / (base_sent + base_received) } }
end, valgrind_unavailable)

-- Each message passes the layer twice, going down and going up. The count starts after a warm-up,
-- at a call of the otherwise unused member_traits(), because the cost of JIT compilation varies.
add_row("instructions, Lua layer", function()
  local figures = {}
  for index, row in ipairs(STYLES) do
    local count = count_instructions(("--zero-before=member_traits luajit lua/neap/cli/main.lua "
      .. "run spec/bench/main.lua layer %s %d"):format(row[1], WARM_UP + ROUNDS),
      "neap_bind_layer_up", "neap_bind_layer_down")
    figures[index] = { row[1], count / (ROUNDS * BATCH * 2) }
  end
  return figures
end, valgrind_unavailable)

-- ---- Simulations in neap-bench ------------------------------------------------------------------

for _, row in ipairs {
  { "loss 1kB, simulated", "loss" },
  { "simulator, 8 members", "simulator" },
  { "ack mode, acks per message", "acks" },
  { "view change round trips", "view-round-trips" },
  { "view change bytes, N of M leave", "view-bytes" },
  { "large groups, simulated", "scaling" },
} do
  add_row(row[1], function()
    local text, figures = run(("'%s/neap-bench' %s"):format(build.dir, row[2])), {}
    for name, value in text:gmatch "figure (%S+) (%S+)\n" do
      table.insert(figures, { name, tonumber(value) })
    end
    return figures
  end)
end

-- ---- Simulations in latency.lua -----------------------------------------------------------------

local latency = require "bench.latency"

for _, mode in ipairs { "nak", "ack" } do
  add_row("mode switch from " .. mode, function()
    local pause = latency.mode_switch { first = mode }
    return { { "live_gap_ms", pause.live }, { "drain_and_switch_gap_ms", pause.drained } }
  end)
  add_row("lost last message, " .. mode,
    function() return { { "extra_delay_ms", latency.last_lost { mode = mode } } } end)
  add_row("3 idle members, 10 min, " .. mode, function()
    local idle = latency.idle { mode = mode }
    return { { "packets", idle.packets }, { "repair_packets", idle.repairs } }
  end)
end

add_row("RSVP, 5 members", function() return { { "round_trips", latency.synchronous {} } } end)

for _, stack in ipairs { "vsync", "total" } do
  add_row("flush of 8 members, " .. stack, function()
    local flush = latency.confirmation { members = 8, by = "flush", stack = stack }
    return { { "blocked_round_trips", flush.blocked } }
  end, nil, "sync")
end

for _, members in ipairs { 4, 16, 64 } do
  add_row(("RSVP vs FLUSH, %d members"):format(members), function()
    local rsvp = latency.confirmation { members = members, by = "rsvp", stack = "lan" }
    local flush = latency.confirmation { members = members, by = "flush", stack = "vsync" }
    return { { "rsvp_round_trips", rsvp.round_trips }, { "rsvp_packets", rsvp.packets },
      { "flush_round_trips", flush.round_trips }, { "flush_packets", flush.packets } }
  end, nil, "sync")
end

for _, sync in ipairs { "timestamp", "handshake" } do
  add_row("unicast state lost, " .. sync, function()
    local lost = latency.connection_lost { sync = sync }
    return { { "delay_ms", lost.delay_ms }, { "requests", lost.requests },
      { "retransmissions", lost.retransmissions } }
  end)
end

for _, delay in ipairs { "50us", "1ms", "5ms" } do
  add_row("shared loss, 64 members, " .. delay, function()
    local lost = latency.shared_loss { latency = delay }
    return { { "requests", lost.requests }, { "retransmissions", lost.responses } }
  end)
end

return engine
