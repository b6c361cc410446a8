-- Generators of calls to the application API, in the format of layer.lua. Functions that end or
-- block the process by design, such as neap.run, neap.repl and neap.read_line, are left out.

local layer = require "fuzz.api.layer"
local neap = require "neap"
local scenario = require "neap.scenario"
local why = require "neap.why"

local application = {}

local function nothing() end
local function name(f) return f.random:pick { "ann", "bob", "cho" } end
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

application.calls = {
  ["neap.assert"] = function() return nil, "timeout", { missing = { "ann" } } end,
  ["neap.await"] = function() return function(resume) resume(1) end end,
  ["neap.call"] = function(f)
    return channel(f), maybe(f, name(f)), "echo", { 1, a = "b" }, { timeout = "1s" }
  end,
  ["neap.counter"] = function() return { "count", unit = "messages", doc = "." } end,
  ["neap.gauge"] = function() return { "level", unit = "messages", doc = "." } end,
  ["neap.join"] = function(f) return "g", join_options(f) end,
  ["neap.log.debug"] = log_record,
  ["neap.log.error"] = log_record,
  ["neap.log.info"] = log_record,
  ["neap.log.warning"] = log_record,
  ["neap.map"] = function(f) return "map", { name = "r" .. f.random:below(3), stack = "state" } end,
  ["neap.metrics.text"] = channel,
  ["neap.now"] = nothing,
  ["neap.param"] = function()
    return { "size", unit = "bytes", default = "1kB", min = 0, max = "2kB", live = "now",
      doc = "." }
  end,
  ["neap.serve"] = function(f) return channel(f), "echo", f.callback end,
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

  ["channel:close"] = channel,
  ["channel:flush"] = function(f) return channel(f), { timeout = "1s" } end,
  ["channel:flush_sent"] = function(f)
    return channel(f), { to = maybe(f, name(f)), timeout = "1s" }
  end,
  ["channel:get_state"] = function(f)
    return channel(f), { from = maybe(f, name(f)), progress = f.callback }
  end,
  ["channel:is_open"] = channel,
  ["channel:leave"] = function(f) return channel(f), { wait = maybe(f, false) } end,
  ["channel:on"] = function(f)
    return channel(f), f.random:pick { "message", "view", "warning", "block" }, f.callback
  end,
  ["channel:send"] = function(f) return channel(f), "body", send_options(f) end,
  ["channel:send_batch"] = function(f)
    return channel(f), { "a", "b" }, { to = maybe(f, name(f)) }
  end,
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

  ["map:each"] = map,
  ["map:get"] = function(f) return map(f), "key" end,
  ["map:leave"] = function(f) return map(f), { wait = maybe(f, false) } end,
  ["map:put"] = function(f) return map(f), "key", "value", { timeout = "1s" } end,
  ["map:refresh"] = function(f) return map(f), f.callback end,
  ["map:remove"] = function(f) return map(f), "key", { timeout = "1s" } end,
  ["map:size"] = map,
  ["map:watch"] = function(f) return map(f), f.callback end,

  ["sim:clear"] = sim_id,
  ["sim:close"] = sim,
  ["sim:counts"] = sim,
  ["sim:cut"] = sim_link,
  ["sim:delay"] = function(f) return f.sim, { to = name(f), by = "10ms" } end,
  ["sim:dns"] = function(f)
    return f.sim, { name = "x.test", records = { "ann" }, delay = "1ms" }
  end,
  ["sim:drop"] = rule,
  ["sim:duplicate"] = rule,
  ["sim:files"] = sim,
  ["sim:follow"] = function(f) return f.sim, { from = name(f), seqno = 1 } end,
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
  ["sim:inject"] = function(f) return f.sim, { from = "eve", to = name(f), bytes = "junk" } end,
  ["sim:inject_view"] = function(f) return f.sim, name(f), { name(f), name(f) } end,
  ["sim:interface"] = function(f)
    return f.sim, name(f), { up = maybe(f, false), address = maybe(f, "10.9.9.9") }
  end,
  ["sim:join"] = function(f) return f.sim, "g", join_options(f) end,
  ["sim:kill"] = function(f) return f.sim, name(f), { silent = maybe(f, true) } end,
  ["sim:log"] = sim,
  ["sim:now"] = sim,
  ["sim:partition"] = function(f) return f.sim, { name(f) }, { name(f), name(f) } end,
  ["sim:pause"] = sim_member,
  ["sim:position"] = sim,
  ["sim:reset"] = sim_link,
  ["sim:resume"] = sim_member,
  ["sim:run"] = function(f) return f.sim, "10ms" end,
  ["sim:run_until"] = function(f) return f.sim, nothing, "10ms" end,
  ["sim:set"] = function(f)
    local settings = f.random:pick { { loss = 0.1 }, { latency = "2ms" }, { jitter = "1ms" },
      { mtu = 1500 }, { reorder = 0.1, from = name(f), to = name(f) } }
    return f.sim, settings
  end,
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
  ["sim:write_file"] = function(f) return f.sim, "path", "content" end,
  ["trace:stop"] = function(f) return f:recall "trace" end,

  ["scenario.at"] = function() return "1s" end,
  ["scenario.try"] = function(f)
    return { "title", stack = "lan", members = { "ann", "bob" }, seeds = 1, report = false,
      shrink = 0, net = { loss = 0.1 },
      schedule = { scenario.at "1ms" { f.random:pick { "send", "kill", "pause" }, "ann", "x" } },
      eventually = function() return true end, never = nothing, within = "1s" }
  end,

  ["why.blocked"] = channel,
  ["why.flush"] = channel,
  ["why.message"] = why_number,
  ["why.no_state"] = channel,
  ["why.not_joined"] = channel,
  ["why.not_purged"] = channel,
  ["why.settings"] = channel,
  ["why.suspected"] = function(f) return name(f), channel(f) end,
}

application.results = { ["neap.join"] = "channel", ["sim:join"] = "channel", ["neap.map"] = "map",
  ["channel:send"] = "handle", ["sim:trace"] = "trace", ["map:each"] = "iterator" }

--- The probability with which a function is called when it is picked. These end most activity.
application.rarely = { ["sim:close"] = 0.05, ["channel:close"] = 0.3, ["channel:leave"] = 0.3,
  ["sim:kill"] = 0.3, ["sim:pause"] = 0.3, ["map:leave"] = 0.3 }

--- Where to find the functions that are not methods, by the first part of their name.
application.modules = { neap = neap, why = why, scenario = scenario }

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
    local seeds = type(spec) == "table" and rawget(spec, "seeds")
    if type(seeds) == "number" and seeds > 3 and seeds <= 65536 then return end -- Valid, but slow.
    scenario.try(spec)
  end,
  ["neap.sim"] = function(options) neap.sim(options):close() end,
}

return application
