-- Generators of calls to the application API, in the format of layer.lua. Functions that end or
-- block the process by design, such as neap.run, neap.repl and neap.read_line, are left out.

local layer = require "long.fuzz.api.layer"
local manual_sim = require "support.fixtures.manual_sim"
local neap = require "neap"
local remote = require "neap.debug.remote"
local replay = require "neap.sim.replay"
local scenario = require "neap.scenario"
local why = require "neap.why"

local application = {}

local function nothing() end
local function name(f) return f.is_live and "ann" or f.random:pick { "ann", "bob", "cho" } end
local function maybe(f, value) if f.random:chance(0.5) then return value end end
local function channel(f) return f:recall "channel" end
local function stack(f) return channel(f).stack end
local function map(f) return f:recall "map" end
local function sim(f) return f.sim end
local function sim_member(f) return f.sim, name(f) end
local function sim_link(f) return f.sim, { from = name(f), to = name(f) } end
local function sim_id(f) return f.sim, f.random:below(3) end
local function layer_name(f) return f.random:pick(f.layer_names) end
local function log_record() return "text", { event = "fuzz", count = 1 } end
local function why_number(f) return channel(f), f.random:below(5) end

local function send_options(f)
  return { to = maybe(f, name(f)), oob = maybe(f, true), rsvp = maybe(f, true),
    timeout = maybe(f, "1s"), wait = maybe(f, false) }
end

local function join_options(f)
  return { name = "m" .. f.random:below(3), stack = f.stack,
    with = { gms = { join_timeout = "1s" } }, on = { message = f.callback, view = f.callback } }
end

local function new_layer(f)
  return f.random:pick { "drop", { "discard", up = 0.1 }, { "delay", as = "slow" }, f.spare,
    "sequencer" }
end

local function rule(f)
  return f.sim, { from = maybe(f, name(f)), to = maybe(f, name(f)), layer = maybe(f, "nakack"),
    times = maybe(f, 3) }
end

local function query(f)
  return f.random:pick { { from = name(f), to = maybe(f, name(f)), seqno = f.random:below(4) },
    { from = name(f), body = "multicast" }, f:recall "message" }
end

local function fetch_options(f)
  return { history = maybe(f, "16kB"), ago = maybe(f, "1ms"), timeout = maybe(f, "100ms") }
end

local function ladder_options(f, options)
  options.last, options.member, options.layer = 5, maybe(f, name(f)), maybe(f, layer_name(f))
  options.lost, options.background = maybe(f, true), maybe(f, true)
  return options
end

local function forged_packet(f)
  local options = { from = name(f), to = maybe(f, name(f)), body = maybe(f, "x") }
  local fields, header = layer.header(f, f:recall "self")
  fields.type = header
  local key, value = unpack(f.random:pick { { "fuzz1", fields }, { "fuzz2", fields },
    { "nakack", { type = f.random:between(1, 4), seqno = f.random:below(9) } },
    { "unicast", { type = f.random:below(4), seqno = f.random:below(9) } },
    { "gms", { type = f.random:between(1, 15) } } })
  options[key] = value
  return f.random:chance(0.2) and { from = "eve", to = name(f), bytes = "junk" } or options
end

-- Returns the text of a short recording.
local function recording()
  local recorded = neap.sim { record = true }
  recorded:join("g", { name = "ann", stack = "lan", on = { message = nothing } })
  recorded:run "10ms"
  recorded:record "recording"
  recorded:close()
  return assert(require "neap.base.fs".read_file "recording")
end

application.calls = {
  ["neap.assert"] = function() return nil, "timeout", { missing = { "ann" } } end,
  ["neap.await"] = function() return function(resume) resume(1) end end,
  ["neap.capture"] = function(f) return f.random:chance(0.7) and "cap", { bytes = "9kB" } end,
  ["neap.counter"] = function() return { "count", unit = "messages", doc = "." } end,
  ["neap.duration"] = function(f) return 100 / 3, maybe(f, "ms") end,
  ["neap.gauge"] = function() return { "level", unit = "messages", doc = "." } end,
  ["neap.guarantee"] = function(f)
    return f.random:pick { "fuzzed", "fuzzed_too" },
      { doc = ".", checker = maybe(f, f.random:pick { f.spare, "check_view" }) }
  end,
  ["neap.join"] = function(f) return "g", join_options(f) end,
  ["neap.log.debug"] = log_record,
  ["neap.log.error"] = log_record,
  ["neap.log.info"] = log_record,
  ["neap.log.warning"] = log_record,
  ["neap.eventual_map"] = function(f)
    return "map", { name = "r" .. f.random:below(3), stack = "state" }
  end,
  ["neap.metrics.serve"] = function(f) return { port = 0, address = maybe(f, "127.0.0.1") } end,
  ["neap.metrics.text"] = channel,
  ["neap.now"] = nothing,
  ["neap.open_store"] = function() return "app" end,
  ["neap.param"] = function()
    return { "size", unit = "bytes", default = "1kB", min = 0, max = "2kB", live = "now",
      doc = "." }
  end,
  ["neap.sleep"] = function() return "10ms" end,
  ["neap.spawn"] = function(f) return f.callback end,
  ["neap.stack"] = function() return "lan" end,
  ["neap.sim"] = function() return { seed = 2, log = 10, loss = 0.1, latency = "1ms" } end,
  ["neap.layer"] = function(f)
    local definition = layer.definition(f, 4)
    definition.provides, definition.requires, definition.bypass = "mcast_fifo", "multicast",
      "up_mcast"
    definition.constraints = { { lower = "size", upper = "size", reason = "." } }
    definition.attrs[4] = { kind = "param", name = "mode", choices = "a b", default = "a",
      doc = "." }
    return definition
  end,

  ["channel:call"] = function(f)
    return channel(f), maybe(f, name(f)), "echo", { 1, a = "b" }, { timeout = "1s" }
  end,
  ["channel:close"] = channel,
  ["channel:flush_group"] = function(f) return channel(f), { timeout = "1s" } end,
  ["channel:flush_sent"] = function(f)
    return channel(f), { to = maybe(f, name(f)), timeout = "1s" }
  end,
  ["channel:follow"] = function(f) return channel(f), query(f), fetch_options(f) end,
  ["channel:get_state"] = function(f)
    return channel(f), { from = maybe(f, name(f)), progress = f.callback }
  end,
  ["channel:is_open"] = channel,
  ["channel:ladder"] = function(f) return channel(f), ladder_options(f, fetch_options(f)) end,
  ["channel:leave"] = function(f) return channel(f), { wait = maybe(f, false) } end,
  ["channel:on"] = function(f)
    return channel(f), f.random:pick { "message", "view", "warning", "block" }, f.callback
  end,
  ["channel:packet_buffer"] = function(f)
    return channel(f), f.random:pick { "128KiB", "200KiB", true, false },
      f.random:pick { {}, { all = true }, { member = name(f) } }
  end,
  ["channel:report"] = function(f) return channel(f), "report", fetch_options(f) end,
  ["channel:send"] = function(f) return channel(f), "body", send_options(f) end,
  ["channel:send_batch"] = function(f)
    return channel(f), { "a", "b" }, { to = maybe(f, name(f)) }
  end,
  ["channel:serve"] = function(f) return channel(f), "echo", f.callback end,
  ["channel:view"] = channel,
  ["handle:wait"] = function(f) return f:recall "handle", "1s" end,

  ["stack:applied"] = stack,
  ["stack:insert"] = function(f)
    return stack(f), new_layer(f), { above = layer_name(f), all = maybe(f, true) }
  end,
  ["stack:journal"] = stack,
  ["stack:layers"] = stack,
  ["stack:metrics"] = stack,
  ["stack:remove"] = function(f) return stack(f), layer_name(f), { all = maybe(f, true) } end,
  ["stack:replace"] = function(f)
    return stack(f), layer_name(f), new_layer(f), { all = maybe(f, true) }
  end,
  ["stack:set"] = function(f)
    return stack(f), f.random:pick { { fuzz1 = { size = "2kB", rate = 0.25 } },
      { stable = { interval = "1s" } }, { nakack = { retransmission = "ack" } } },
      maybe(f, { all = true, timeout = "1s" })
  end,
  ["stack:undo"] = stack,

  ["eventual_map:get"] = function(f) return map(f), "key" end,
  ["eventual_map:keys"] = map,
  ["eventual_map:leave"] = function(f) return map(f), { wait = maybe(f, false) } end,
  ["eventual_map:put"] = function(f) return map(f), "key", "value", { rsvp = true } end,
  ["eventual_map:remove"] = function(f) return map(f), "key", { rsvp = true, timeout = "1s" } end,
  ["eventual_map:size"] = map,
  ["eventual_map:watch"] = function(f) return map(f), f.callback end,

  ["sim:capture"] = function(f) return f.sim, f.random:chance(0.7) and "cap", { bytes = "9kB" } end,
  ["sim:clear"] = sim_id,
  ["sim:close"] = sim,
  ["sim:counts"] = sim,
  ["sim:cut"] = sim_link,
  ["sim:delay"] = function(f) return f.sim, { to = name(f), by = "10ms" } end,
  ["sim:deliver"] = function(f)
    if f.random:chance(0.5) then return f.sim, f.random:below(4) end
    return f.sim, "bob", "note", maybe(f, "ann"), maybe(f, { text = "hello" })
  end,
  ["sim:dns"] = function(f)
    return f.sim, { name = "x.test", records = { "ann" }, delay = "1ms", answer = maybe(f, false) }
  end,
  ["sim:drop"] = rule,
  ["sim:duplicate"] = rule,
  ["sim:files"] = sim,
  ["sim:follow"] = function(f) return f.sim, query(f) end,
  ["sim:hash"] = sim,
  ["sim:heal"] = sim,
  ["sim:held"] = sim,
  ["sim:held_delay"] = function(f) return f.sim, 1, "1ms" end,
  ["sim:held_drop"] = sim_id,
  ["sim:held_duplicate"] = sim_id,
  ["sim:held_edit"] = function(f)
    return f.sim, 1, { body = "x", nakack = maybe(f, { seqno = 9 }) }
  end,
  ["sim:hits"] = sim_id,
  ["sim:inject"] = function(f) return f.sim, forged_packet(f) end,
  ["sim:inject_view"] = function(f) return f.sim, name(f), { name(f), name(f) } end,
  ["sim:interface"] = function(f)
    return f.sim, name(f), { up = maybe(f, false), address = maybe(f, "10.9.9.9") }
  end,
  ["sim:join"] = function(f) return f.sim, "g", join_options(f) end,
  ["sim:kill"] = function(f) return f.sim, name(f), { silent = maybe(f, true) } end,
  ["sim:restart"] = function(f) return f.sim, name(f), { silent = maybe(f, true) } end,
  ["sim:start"] = function(f) return f.sim, name(f), f.callback end,
  ["sim:wipe"] = sim_member,
  ["sim:fail_disk"] = function(f) return f.sim, name(f), maybe(f, "write") end,
  ["sim:drift"] = function(f) return f.sim, name(f), f.random:pick { 0.5, 1, 1.1 } end,
  ["sim:ladder"] = function(f) return f.sim, ladder_options(f, {}) end,
  ["sim:log"] = sim,
  ["sim:now"] = sim,
  ["sim:partition"] = function(f) return f.sim, { name(f) }, { name(f), name(f) } end,
  ["sim:pause"] = sim_member,
  ["sim:position"] = sim,
  ["sim:record"] = function(f) return f.sim, "run" end,
  ["sim:report"] = function(f) return f.sim, "report", { title = "title", events = 50 } end,
  ["sim:reset"] = function(f)
    return f.sim, { from = name(f), to = name(f), silent = maybe(f, true) }
  end,
  ["sim:resume"] = sim_member,
  ["sim:run"] = function(f) return f.sim, "10ms" end,
  ["sim:run_until"] = function(f) return f.sim, nothing, "10ms" end,
  ["sim:set"] = function(f)
    local settings = f.random:pick { { loss = 0.1 }, { latency = "2ms" }, { jitter = "1ms" },
      { mtu = 1500 }, { reorder = 0.1, from = name(f), to = name(f) } }
    return f.sim, settings
  end,
  ["sim:settle"] = sim,
  ["sim:spawn"] = function(f) return f.sim, f.callback end,
  ["sim:step"] = sim_member,
  ["sim:step_paused"] = sim_member,
  ["sim:stop_clear"] = sim_id,
  ["sim:stop_when"] = function(f)
    return f.sim, { member = maybe(f, name(f)), layer = maybe(f, layer_name(f)),
      where = maybe(f, f.callback), times = 2 }
  end,
  ["sim:stopped"] = sim,
  ["sim:stops"] = sim,
  ["sim:trace"] = function(f)
    return f.sim, { layer = layer_name(f), print = nothing, count = 5 }
  end,
  ["sim:violations"] = sim,
  ["sim:write_file"] = function(f) return f.sim, "path", maybe(f, "content") end,
  ["trace:stop"] = function(f) return f:recall "trace" end,

  ["scenario.at"] = function() return "1s" end,
  ["scenario.compare"] = function(f)
    return { "title", stack = "lan", members = 2, seeds = 1, progress = false, drain = "10ms",
      workload = { rate = 100, size = "10B", duration = "20ms", senders = 1, unicast = false },
      grid = { f.random:pick { { "net.loss", { 0.1 } }, { "stable.interval", { "1s" } },
        { "kind", { { "label", stack = "lan" } } } } },
      measures = { sent = "nakack.sent", own = f.callback }, csv = "csv", html = maybe(f, "html") }
  end,
  ["scenario.try"] = function(f)
    return { "title", stack = "lan", members = { "ann", "bob" }, seeds = 1, report = false,
      shrink = 0, net = { loss = 0.1 },
      schedule = { scenario.at "1ms" { f.random:pick { "send", "kill", "pause" }, "ann", "x" } },
      eventually = function() return true end, never = nothing, within = "1s" }
  end,
  ["replay.open"] = function()
    return replay.parse(recording()), { log = 10, handlers = { ann = { message = nothing } } }
  end,
  ["replay.parse"] = function() return recording(), "path" end,
  ["replay.play"] = recording,
  ["replay.read"] = function() return "run" end,

  ["remote.member"] = function(f) return channel(f), name(f), { timeout = "1s" } end,
  ["why.blocked"] = channel,
  ["why.flush"] = channel,
  ["why.group"] = function(f) return channel(f), maybe(f, { only_this_member = true }) end,
  ["why.message"] = why_number,
  ["why.no_state"] = channel,
  ["why.not_joined"] = channel,
  ["why.not_purged"] = channel,
  ["why.settings"] = channel,
  ["why.suspected"] = function(f) return name(f), channel(f) end,
}

application.results = { ["neap.join"] = "channel", ["sim:join"] = "channel",
  ["neap.eventual_map"] = "map",
  ["channel:send"] = "handle", ["sim:trace"] = "trace",
  ["neap.open_store"] = "store" }

--- The functions to call on a real network too.
application.live = { "channel:follow", "channel:ladder", "channel:packet_buffer", "channel:report",
  "neap.capture", "neap.metrics.serve", "remote.member", "why.group" }

--- The probability with which a function is called when it is picked. These end most activity,
--- or are slow. Those with 0 are for a real network or a closed simulation.
application.rarely = { ["sim:close"] = 0.05, ["channel:close"] = 0.3, ["channel:leave"] = 0.3,
  ["sim:restart"] = 0.2, ["sim:wipe"] = 0.1,
  ["sim:kill"] = 0.3, ["sim:pause"] = 0.3, ["eventual_map:leave"] = 0.3,
  ["scenario.compare"] = 0.5, ["neap.capture"] = 0, ["neap.metrics.serve"] = 0, ["sim:settle"] = 0 }

--- Where to find the functions that are not methods, by the first part of their name.
application.modules = { neap = neap, why = why, scenario = scenario, replay = replay,
  remote = remote }

-- Tests whether an option may be valid, but would make a call slow.
local function is_large(options, key, limit)
  local value = type(options) == "table" and rawget(options, key)
  return type(value) == "number" and value > limit and value <= 65536
end

--- Functions that replace a documented one, to finish what it starts.
application.wrappers = {
  ["neap.layer"] = function(definition)
    local constructor = neap.layer "mutated"(definition)
    local sim_of_layer = neap.sim {}
    local ok, problem = pcall(function()
      sim_of_layer:join("g", { on = { error = nothing },
        stack = neap.stack(function(s) return s.stack "s" { ".", constructor {}, s.udp {} } end) })
      sim_of_layer:run "1ms"
    end)
    sim_of_layer:close()
    if not ok then error(problem, 0) end
  end,
  ["scenario.try"] = function(spec)
    -- A search would run 1000 seeds by default.
    local is_search = type(spec) == "table"
      and not (rawget(spec, "schedule") or rawget(spec, "seeds"))
    if not is_large(spec, "seeds", 3) and not is_search then scenario.try(spec) end
  end,
  ["scenario.compare"] = function(spec)
    if is_large(spec, "seeds", 3) or is_large(spec, "members", 7) then return end
    scenario.compare(spec):text()
  end,
  ["sim:deliver"] = function(_, ...) -- The group of a round is not in manual mode.
    local manual = manual_sim()
    local ok, problem = pcall(manual.deliver, manual, ...)
    manual:run "100ms"
    manual:close()
    if not ok then error(problem, 0) end
  end,
  ["neap.metrics.serve"] = function(options)
    local server = neap.metrics.serve(options)
    if server then server:close() end
  end,
  ["neap.guarantee"] = function(guarantee, definition) neap.guarantee(guarantee)(definition) end,
  ["replay.open"] = function(entries, options)
    local player = replay.open(entries, options)
    local ok, problem = pcall(player.play, player)
    player.sim:close()
    if not ok then error(problem, 0) end
  end,
  ["replay.play"] = function(text) replay.play(text).sim:close() end,
  ["remote.member"] = function(...) tostring(remote.member(...).fuzz1) end,
  ["neap.sim"] = function(options) neap.sim(options):close() end,
}

return application
