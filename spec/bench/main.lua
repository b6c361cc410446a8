-- Benchmark driver for `make bench`.
--
--     neap run spec/bench/main.lua [latency | network [WORD...]] [--json]
--
-- It runs build/neap-bench, the measurements of latency.lua and network.lua, and a Lua layer under
-- callgrind. For the layer, subtracting a short run from a long one cancels the cost of startup
-- and JIT compilation.

package.path = "spec/?.lua;" .. package.path

local json = require "neap.base.json"

local bench = {}

local ROW, GOAL = "instructions, Lua layer", 150
local BATCH, SHORT, LONG = 64, 200, 400
local STYLES = {
  { "batch", function(pass)
    return function(self, batch) for m in batch:each() do self[pass](self, m) end end
  end },
  { "each", function(pass) return function(self, m) self[pass](self, m) end end },
}

-- Returns the path of neap-bench, or nil if it has not been built.
local function program()
  local lib = os.getenv "NEAP_LIB" or "build/lib"
  local path = lib:gsub("/lib/?$", "") .. "/neap-bench"
  local file = io.open(path, "r")
  if file then file:close() end
  return file and path
end

-- Sends `rounds` batches through a pass-through Lua layer. `style` is "batch" for up/down handlers
-- or "each" for each_up/each_down handlers.
function bench.layer(style, rounds)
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
  for _ = 1, rounds do
    for _ = 1, BATCH do ann:send(body, { loopback = false }) end
    sim:run "10us"
  end
  assert(received == rounds * BATCH, received)
end

-- Returns the instructions executed in the Lua layer's handlers, or nil and a reason.
local function count_instructions(style, rounds)
  local root = os.getenv "NEAP_ROOT" or "."
  local pipe = io.popen(("valgrind --tool=callgrind --callgrind-out-file=/dev/null "
    .. "--collect-atstart=no --toggle-collect=neap_bind_layer_up "
    .. "--toggle-collect=neap_bind_layer_down "
    .. "luajit '%s/lua/neap/cli/main.lua' run spec/bench/main.lua layer %s %d 2>&1")
    :format(root, style, rounds))
  local text = pipe:read "*a"
  pipe:close()
  local count = tonumber(text:match "Collected : (%d+)")
  if count and count > 0 then return count end
  return nil, text:match "neap: ([^\n]*)" or "valgrind is missing or counted nothing"
end

-- Prints a result in the format of neap-bench. Each figure is { name, value, optional maximum },
-- or has a minimum in the field `min`.
local function print_row(as_json, row, figures)
  local record, text = { row = row }, ("%-34s"):format(row)
  for _, figure in ipairs(figures) do
    local name, value, max = unpack(figure, 1, 3)
    local goal = max or figure.min
    record[name], record[name .. "_goal"] = value, goal
    text = text .. ("  %s %.4g"):format(name, value)
    if goal then
      local met = max and value <= max or not max and value >= goal
      text = text
        .. (" (at %s %.4g%s)"):format(max and "most" or "least", goal, met and "" or ": missed")
    end
  end
  io.write(as_json and json.encode(record) or text, "\n")
  io.flush()
end

-- Prints why a row has no result. `outcome` is "skipped" or "failed".
local function print_reason(as_json, row, outcome, reason)
  print(as_json and json.encode { row = row, [outcome] = reason }
    or ("%-34s  %s: %s"):format(row, outcome, reason))
end

-- Prints instructions per message. Each message passes the layer twice, going down and going up.
function bench.layers(as_json)
  local figures = {}
  for index, row in ipairs(STYLES) do
    local short, err = count_instructions(row[1], SHORT)
    local long = short and count_instructions(row[1], LONG)
    if not long then return print_reason(as_json, ROW, "skipped", err or "the long run failed") end
    figures[index] = { row[1], (long - short) / ((LONG - SHORT) * BATCH * 2), GOAL }
  end
  print_row(as_json, ROW, figures)
end

-- Prints the measurements of latency.lua.
function bench.latency(as_json)
  local measure = require "bench.latency"
  for _, first in ipairs { "nak", "ack" } do
    local pause = measure.mode_switch { first = first }
    print_row(as_json, ("mode switch from %s, max gap ms"):format(first),
      { { "live", pause.live, 3 }, { "drain_and_switch", pause.drained } })
  end
  local delay_ms = {}
  for index, mode in ipairs { "nak", "ack" } do
    delay_ms[index] = { mode, measure.last_lost { mode = mode }, 7.4 }
  end
  print_row(as_json, "lost last message, extra delay ms", delay_ms)
  for _, mode in ipairs { "nak", "ack" } do
    local idle = measure.idle { mode = mode }
    print_row(as_json, ("3 idle members, 10 min, %s"):format(mode),
      { { "packets", idle.packets, idle.periodic }, { "repair_packets", idle.repairs, 0 } })
  end
  print_row(as_json, "RSVP, 5 members", { { "round_trips", measure.synchronous {}, 1 } })
  for _, sync in ipairs { "timestamp", "handshake" } do
    local lost = measure.connection_lost { sync = sync }
    print_row(as_json, ("unicast state lost, %s"):format(sync),
      { { "delay_ms", lost.delay_ms, 4.25 }, { "requests", lost.requests, 1 },
        { "retransmissions", lost.retransmissions, 1 } })
  end
  for _, latency in ipairs { "50us", "1ms", "5ms" } do
    local lost = measure.shared_loss { latency = latency }
    print_row(as_json, ("shared loss, 64 members, %s"):format(latency),
      { { "requests", lost.requests, 2 }, { "retransmissions", lost.responses, 2 } })
  end
end

local function has_words(name, words)
  local padded = " " .. name:gsub(",", "") .. " "
  for _, word in ipairs(words) do
    if not padded:find(" " .. word .. " ", 1, true) then return false end
  end
  return true
end

-- Prints the rows of network.lua whose names contain all of `words`. Returns false if there is no
-- such row or if one could not be measured.
function bench.network(as_json, words)
  local found, failed = false, false
  for _, row in ipairs(require "bench.network") do
    if has_words(row.name, words) then
      found = true
      local reason = row.unavailable and row.unavailable()
      if reason then
        print_reason(as_json, row.name, "skipped", reason)
      else
        local ok, problem = pcall(function() print_row(as_json, row.name, row.measure()) end)
        if not ok then print_reason(as_json, row.name, "failed", problem) end
        failed = failed or not ok
      end
    end
  end
  if not found then io.stderr:write("bench: no row matches '", table.concat(words, " "), "'\n") end
  return found and not failed
end

function bench.main(args)
  if args[1] == "network" then
    local as_json = args[#args] == "--json" and table.remove(args)
    return bench.network(as_json, { unpack(args, 2) }) and 0 or 1
  end
  if args[1] == "layer" then return bench.layer(args[2], tonumber(args[3])) end
  if args[1] == "latency" then return bench.latency(args[2] == "--json") end
  local path = program()
  if not path then
    io.stderr:write "bench: neap-bench is not built; run `make bench`\n"
    return 1
  end
  local command = { path }
  for index, argument in ipairs(args) do
    command[index + 1] = "'" .. argument:gsub("'", "'\\''") .. "'"
  end
  local code = os.execute(table.concat(command, " "))
  if not args[1] or args[1] == "--json" then
    bench.latency(args[1] ~= nil)
    bench.layers(args[1] ~= nil)
    if not bench.network(args[1] ~= nil, {}) then return 1 end
  end
  return (code == true or code == 0) and 0 or 1
end

os.exit(bench.main { ... } or 0, true)
