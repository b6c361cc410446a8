-- Benchmark driver: `make bench`, or `neap run spec/bench/main.lua [gates] [--json]`. Most figures
-- come from build/neap-bench; "gates" selects only the virtual-time measurements of latency.lua.
--
-- The last row is of layers in Lua: instructions that callgrind counts from the call of the layer
-- to its return, for a message that passes it in a batch of 64, in both forms.  Two runs, one twice
-- as long, so what begins (and is compiled) counts for nothing:
--
--     instructions of a message = (run of 400 rounds - run of 200 rounds) / messages between

package.path = "spec/?.lua;" .. package.path

local json = require "neap.base.json"

local bench = {}

local ROW, GOAL = "instructions, a layer in Lua", 150
local BATCH, SHORT, LONG = 64, 200, 400
local FORMS = {
  { "batch", function(way)
    return function(self, batch) for m in batch:each() do self[way](self, m) end end
  end },
  { "each", function(way) return function(self, m) self[way](self, m) end end },
}

-- Beside the command in the tree; `make bench` builds it.
local function program()
  local lib = os.getenv "NEAP_LIB" or "build/lib"
  local path = lib:gsub("/lib/?$", "") .. "/neap-bench"
  local file = io.open(path, "r")
  if file then file:close() end
  return file and path
end

-- ---- a layer in Lua -----------------------------------------------------------------------------

-- What is measured: rounds of messages through a layer that passes everything.
function bench.layer(form, rounds)
  local neap = require "neap"
  local passing = { doc = "Passes everything." }
  for _, row in ipairs(FORMS) do
    if row[1] == form then
      local prefix = form == "each" and "each_" or ""
      passing[prefix .. "up"], passing[prefix .. "down"] = row[2] "pass_up", row[2] "pass_down"
    end
  end
  local layer = neap.layer "passing" (passing)
  local stack = neap.stack(function(s) return s.stack "passing" { "Bare.", layer {}, s.udp {} } end)
  local sim = neap.sim { latency = "1us", checking = false }
  local ann = sim:join("bench", { stack = stack, name = "ann", on = { batch = function() end } })
  local got, body = 0, ("x"):rep(100)
  sim:join("bench", { stack = stack, name = "bob",
    on = { batch = function(list) got = got + #list end } })
  for _ = 1, rounds do
    for _ = 1, BATCH do ann:send(body, { loopback = false }) end
    sim:run "10us"
  end
  assert(got == rounds * BATCH, got)
end

-- Instructions inside the layer in a run of so many rounds; nil and why not.
local function counted(form, rounds)
  local root = os.getenv "NEAP_ROOT" or "."
  local pipe = io.popen(("valgrind --tool=callgrind --callgrind-out-file=/dev/null "
    .. "--collect-atstart=no --toggle-collect=neap_bind_layer_up "
    .. "--toggle-collect=neap_bind_layer_down "
    .. "luajit '%s/lua/neap/cli/main.lua' run spec/bench/main.lua layer %s %d 2>&1")
    :format(root, form, rounds))
  local text = pipe:read "*a"
  pipe:close()
  local count = tonumber(text:match "Collected : (%d+)")
  if count and count > 0 then return count end
  return nil, text:match "neap: ([^\n]*)" or "valgrind is not installed"
end

-- Prints a result in the format of neap-bench. Each figure is { name, value, optional maximum }.
local function print_row(as_json, row, figures)
  local record, text = { row = row }, ("%-34s"):format(row)
  for _, figure in ipairs(figures) do
    local name, value, goal = unpack(figure)
    record[name], record[name .. "_goal"] = value, goal
    text = text .. ("  %s %.4g"):format(name, value)
      .. (goal and (" (at most %.4g%s)"):format(goal, value <= goal and "" or ": missed") or "")
  end
  io.write(as_json and json.encode(record) or text, "\n")
  io.flush()
end

-- A message passes two layers: one going down, one coming up.
function bench.layers(as_json)
  local figures = {}
  for index, row in ipairs(FORMS) do
    local short, why = counted(row[1], SHORT)
    local long = short and counted(row[1], LONG)
    if not long then
      local reason = why or "the longer run failed"
      return print(as_json and json.encode { row = ROW, skipped = reason }
        or ("%-34s  skipped: %s"):format(ROW, reason))
    end
    figures[index] = { row[1], (long - short) / ((LONG - SHORT) * BATCH * 2), GOAL }
  end
  print_row(as_json, ROW, figures)
end

-- ---- in virtual time ----------------------------------------------------------------------------

-- 1 ms one way; times in ms.
function bench.gates(as_json)
  local gates = require "bench.latency"
  for _, first in ipairs { "nak", "ack" } do
    local pause = gates.toggle { first = first }
    print_row(as_json, ("toggle from %s, longest pause"):format(first),
      { { "live", pause.live, 3 }, { "drain_and_switch", pause.drained } })
  end
  local late = {}
  for index, mode in ipairs { "nak", "ack" } do
    late[index] = { mode, gates.last_lost { mode = mode }, 7.4 }
  end
  print_row(as_json, "last message lost, late", late)
  for _, mode in ipairs { "nak", "ack" } do
    local said = gates.idle { mode = mode }
    print_row(as_json, ("3 idle members, 10 min, %s"):format(mode),
      { { "packets", said.packets, said.known }, { "repairs", said.repairs, 0 } })
  end
  print_row(as_json, "synchronous, 5 members", { { "round_trips", gates.synchronous {}, 1 } })
  for _, sync in ipairs { "timestamp", "handshake" } do
    local lost = gates.table_lost { sync = sync }
    print_row(as_json, ("table lost, %s"):format(sync),
      { { "late", lost.late, 4.25 }, { "asked", lost.asked, 1 }, { "sent_again", lost.again, 1 } })
  end
  for _, latency in ipairs { "50us", "1ms", "5ms" } do
    local lost = gates.crowd { latency = latency }
    print_row(as_json, ("64 members lost one, %s away"):format(latency),
      { { "requests", lost.requests, 2 }, { "answers", lost.answers, 2 } })
  end
end

-- ---- the command --------------------------------------------------------------------------------

function bench.main(args)
  if args[1] == "layer" then return bench.layer(args[2], tonumber(args[3])) end
  if args[1] == "gates" then return bench.gates(args[2] == "--json") end
  local path = program()
  if not path then
    io.stderr:write "bench: neap-bench is not built; run `make bench`\n"
    return 1
  end
  local words = { path }
  for index, word in ipairs(args) do words[index + 1] = "'" .. word:gsub("'", "'\\''") .. "'" end
  local code = os.execute(table.concat(words, " "))
  if not args[1] or args[1] == "--json" then
    bench.gates(args[1] ~= nil)
    bench.layers(args[1] ~= nil)
  end
  return (code == true or code == 0) and 0 or 1
end

os.exit(bench.main { ... } or 0)
