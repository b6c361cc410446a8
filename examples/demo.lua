-- The demonstration behind `make run`: three processes form a group over UDP multicast, exchange
-- messages despite loss, change three settings and measure the effects, run a trial of ack against
-- nak, and survive a crash.
--
--     neap run examples/demo.lua
--
-- The first process, ann, starts bob and cho from this same file and prints the results. Every
-- member checks its own deliveries; the demo fails if one is missing, duplicated or out of order.

local neap = require "neap"

local NAMES = { "ann", "bob", "cho" }
local BURST = 3000 -- Multicasts per burst.
local LOSS = 0.1
local COMMIT_EVERY, COMMIT_MS = 300, 20 -- A commit is a synchronous send that is slow to process.
local TIMEOUT_S = 30
local PADDING = (" "):rep(55)

local pid = require("neap.core").pid()
local me, group = arg[1] or "ann", arg[2] or ("demo-" .. pid)

-- The demo causes the loss and the crash itself, so it shows only other warnings.
local EXPECTED = { lossy_link = true, suspect = true }
neap.log.configure { level = "warning", sink = function(line, record)
  local is_repeated = record.event == "luajit" and me ~= "ann"
  if not EXPECTED[record.event] and not is_repeated then io.stderr:write(line, "\n") end
end }

local channel
local sent, delivered, misordered = 0, 0, 0
local last_number = {} -- The number in the last multicast delivered from each sender.
local reports = {} -- Used by ann only: the counters that each member last reported.
local finished = false

local function printf(format, ...)
  io.write(format:format(...), "\n")
  io.flush()
end

local function wait_for(description, condition)
  local deadline = neap.now() + TIMEOUT_S * 1e9
  while not condition() do
    if neap.now() > deadline then
      error(("%s: timed out after %d s waiting for %s"):format(me, TIMEOUT_S, description))
    end
    neap.sleep "1ms"
  end
end

-- Multicasts numbered messages of about 100 bytes, at most 10,000 per second.
local function send_data(count)
  for _ = 1, count do
    sent = sent + 1
    assert(channel:send { kind = "data", number = sent, padding = PADDING })
    if sent % 10 == 0 then neap.sleep "1ms" end
  end
end

-- Sends a burst with commits in it. Returns the median duration of a commit, in milliseconds.
local function send_load()
  local durations = {}
  for index = 1, BURST / COMMIT_EVERY do
    send_data(COMMIT_EVERY)
    local start = neap.now()
    assert(channel:send({ kind = "commit" }, { rsvp = true }))
    durations[index] = (neap.now() - start) / 1e6
  end
  table.sort(durations)
  return durations[math.ceil(#durations / 2)]
end

-- Sends this member's counters to ann once `expected` messages have been delivered.
local function send_report(expected)
  wait_for(expected .. " messages", function() return delivered >= expected end)
  local report = { kind = "report", pid = pid, delivered = delivered, misordered = misordered,
    recovered = channel.nakack.repaired }
  assert(channel:send(report, { to = "ann" }))
end

local function on_message(message)
  local value, from = message.value, message.from
  local kind = value.kind
  if kind == "data" then
    if value.number ~= (last_number[from] or 0) + 1 then misordered = misordered + 1 end
    last_number[from], delivered = value.number, delivered + 1
  elseif kind == "burst" then
    neap.spawn(function() send_data(BURST) end)
  elseif kind == "commit" and from ~= me then
    neap.sleep(COMMIT_MS .. "ms")
  elseif kind == "query" then
    neap.spawn(function() send_report(value.expected) end)
  elseif kind == "report" then
    reports[from] = value
  elseif kind == "quit" then
    finished = true
  end
end

-- Sends a command to each member by unicast, which keeps it out of the multicast statistics.
local function command(value)
  for _, name in ipairs(NAMES) do assert(channel:send(value, { to = name, rsvp = true })) end
end

-- Updates `reports` and checks that every member delivered exactly `expected` messages, in order.
local function verify(expected)
  reports = {}
  command { kind = "query", expected = expected }
  for _, name in ipairs(NAMES) do
    wait_for("the report of " .. name, function() return reports[name] end)
    local report = reports[name]
    assert(report.delivered == expected and report.misordered == 0,
      ("%s delivered %d of %d messages, %d out of order"):format(
        name, report.delivered, expected, report.misordered))
  end
end

-- Changes a parameter at all members.
local function set(layer, name, value)
  neap.assert(channel.stack:set({ [layer] = { [name] = value } }, { all = true }))
end

local function join()
  channel = assert(neap.join(group, {
    stack = "lossy", name = me, on = { message = on_message },
    with = { discard = { up = 0 } }, -- Start without packet loss.
  }))
end

local function show_join()
  printf "1. Join: three processes discover each other over UDP multicast on this machine."
  join()
  for index = 2, #NAMES do
    os.execute(("'%s' run '%s' %s %s &"):format(os.getenv "NEAP_COMMAND", arg[0], NAMES[index],
      group))
  end
  wait_for("three members", function() return #channel:view().members == #NAMES end)
  verify(0)
  printf("   Members: ann (pid %d), bob (pid %d), cho (pid %d)",
    reports.ann.pid, reports.bob.pid, reports.cho.pid)
end

local function show_multicast()
  printf("\n2. Reliable multicast: each member sends %d messages; %d%% of traffic is dropped on "
    .. "purpose.", BURST, LOSS * 100)
  set("discard", "up", LOSS)
  command { kind = "burst" }
  verify(#NAMES * BURST)
  for _, name in ipairs(NAMES) do
    local report = reports[name]
    printf("   %s delivered %d of %d: %d on the first attempt + %d by retransmission", name,
      report.delivered, #NAMES * BURST, report.delivered - report.recovered, report.recovered)
  end
  printf "   Every message arrived exactly once and in its sender's order."
  set("discard", "up", 0)
end

local function print_change(change, meaning) printf("   %-41s%s", change, meaning) end

local function print_measure(label, format, before, after)
  printf("     %-30s%8s -> %s", label, format:format(before), format:format(after))
end

local function print_retained(effect)
  print_measure("kept for retransmission", "%.0f kB", effect.retained.before / 1e3,
    effect.retained.after / 1e3)
end

-- stack:tune measures the settings in turn, under a steady load, and then restores the present one.
local function show_trial()
  local trial
  neap.spawn(function()
    trial = neap.assert(channel.stack:tune { "nakack.retransmission", rounds = 7, slot = "250ms",
      progress = false })
  end)
  while not trial do
    send_data(1)
    neap.sleep "2ms"
  end
  verify((#NAMES - 1) * BURST + sent)
  printf("   Every member delivered all %d messages, in order.", sent - BURST)
  local nak, ack = trial.rows[1].figures.packets, trial.rows[2].figures.packets
  printf("   tune() tried nak (row 1) and ack (row 2) in turn: %.2f and %.2f packets per message.",
    nak.value, ack.value)
  printf("   Verdict: %s", trial.verdict:match "[^\n]*")
end

-- stack:effect compares the load before the latest change with the load after it.
local function show_tuning()
  printf "\n3. Tuning: ann keeps sending, changes the running group, and measures each change."

  send_load()
  set("nakack", "retransmission", "ack")
  send_load()
  local effect = neap.assert(channel.stack:effect())
  print_change("nakack.retransmission: nak -> ack", "Receivers ack, and do not only report gaps.")
  print_measure("acks per 1000 messages", "%.0f", effect.acks_received.before * 1000,
    effect.acks_received.after * 1000)
  print_retained(effect)
  neap.assert(channel.stack:undo())

  send_load()
  set("stable", "interval", "20ms")
  local on_delivery = send_load()
  print_change("stable.interval: 20s -> 20ms", "Back in nak mode, STABLE frees messages sooner.")
  print_retained(neap.assert(channel.stack:effect()))

  set("rsvp", "ack_on", "reception")
  local on_reception = send_load()
  print_change("rsvp.ack_on: delivery -> reception",
    ("Receivers ack before their %d ms of processing."):format(COMMIT_MS))
  print_measure("synchronous send, median", "%.1f ms", on_delivery, on_reception)

  show_trial()
end

local function show_crash()
  printf "\n4. Crash: cho is killed with SIGKILL, and ann makes a synchronous send."
  local start = neap.now()
  os.execute("kill -9 " .. reports.cho.pid)
  local options = { rsvp = true, timeout = TIMEOUT_S .. "s" }
  local _, result = assert(channel:send({ kind = "ping" }, options))
  printf("   The group excluded %s and the send completed after %.0f ms.",
    table.concat(result.left, ", "), (neap.now() - start) / 1e6)
  printf("   Members: %s", table.concat(channel:view().members, ", "))
end

neap.run(function()
  if me == "ann" then
    show_join()
    show_multicast()
    show_tuning()
    show_crash()
    channel:send({ kind = "quit" }, { rsvp = true })
    printf "\nNext: `make repl` opens an interactive group, and examples/guides has a tutorial."
  else
    join()
    -- Also exit if ann has failed, so that no process is left behind.
    while not finished and channel:view().coordinator == "ann" do neap.sleep "10ms" end
  end
  channel:leave()
end)
