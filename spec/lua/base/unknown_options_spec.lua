-- Every documented function outside the layer API that takes options rejects an unknown one, with
-- an error at the caller's line. A function that the Lua API reference gains must be added to
-- `CALLS`.

local build = require "support.build"
local expect = require "support.expect"
local fs = require "neap.base.fs"
local keys = require "neap.base.keys"
local neap = require "neap"
local remote = require "neap.debug.remote"
local replay = require "neap.sim.replay"
local scenario = require "neap.scenario"
local why = require "neap.why"

local function nothing() end

local PATH = build.write("unknown_options", "")
local QUERY = { from = "ann", seqno = 1 }
local sim, ann, map

-- Adds the unknown option to valid ones.
local function with(options)
  options.bogus = 1
  return options
end

local function replica()
  return assert(neap.replicate("r", { name = "dan", with = { raft = { voters = "dan" } } }))
end

-- These run in a coroutine of a simulation. None is a tail call, which would hide the caller.
local CALLS = {
  ["channel:call"] = function() ann:call("ann", "echo", {}, with {}) end,
  ["neap.capture"] = function() neap.capture(PATH, with {}) end,
  ["neap.counter"] = function() neap.counter(with { "count", doc = "." }) end,
  ["neap.gauge"] = function() neap.gauge(with { "level", doc = "." }) end,
  ["neap.open_store"] = function() neap.open_store("log", with {}) end,
  ["neap.guarantee"] = function() neap.guarantee "unused"(with { doc = "." }) end,
  ["neap.join"] = function() neap.join("g", with { name = "bob", stack = "lan" }) end,
  ["neap.layer"] = function() neap.layer "unused"(with { doc = "." }) end,
  ["neap.log.configure"] = function() neap.log.configure(with {}) end,
  ["neap.eventual_map"] = function() neap.eventual_map("m", with { name = "bob" }) end,
  ["neap.param"] = function() neap.param(with { "size", default = 1, doc = "." }) end,
  ["channel:flush_group"] = function() ann:flush_group(with {}) end,
  ["channel:flush_sent"] = function() ann:flush_sent(with {}) end,
  ["channel:get_state"] = function() map.channel:get_state(with {}) end,
  ["channel:leave"] = function() ann:leave(with {}) end,
  ["channel:read_barrier"] = function() ann:read_barrier(with {}) end,
  ["channel:send"] = function() ann:send("x", with {}) end,
  ["channel:send_batch"] = function() ann:send_batch({ "x" }, with {}) end,
  ["stack:apply"] = function() ann.stack:apply("lan", with {}) end,
  ["stack:diff"] = function() ann.stack:diff("lan", with {}) end,
  ["stack:effect"] = function() ann.stack:effect(nil, with {}) end,
  ["stack:tune"] = function() ann.stack:tune(with {}) end,
  ["stack:insert"] = function() ann.stack:insert("drop", with { above = "udp" }) end,
  ["stack:remove"] = function() ann.stack:remove("merge", with {}) end,
  ["stack:replace"] = function() ann.stack:replace("merge", "drop", with {}) end,
  ["stack:save"] = function() ann.stack:save(PATH, with {}) end,
  ["stack:set"] = function() ann.stack:set({ stable = { interval = "1s" } }, with {}) end,
  ["history:check"] = function() require("neap.history").new():check(with {}) end,
  ["history:invoke"] = function() require("neap.history").new():invoke(with {}) end,
  ["eventual_map:get"] = function() map:get("key", with {}) end,
  ["eventual_map:keys"] = function() map:keys(with {}) end,
  ["eventual_map:size"] = function() map:size(with {}) end,
  ["eventual_map:leave"] = function() map:leave(with {}) end,
  ["eventual_map:put"] = function() map:put("key", "value", with {}) end,
  ["eventual_map:remove"] = function() map:remove("key", with {}) end,
  ["neap.replicate"] = function() neap.replicate("r", with {}) end,
  ["replica:submit"] = function() replica():submit("x", with {}) end,
  ["replica:read"] = function() replica():read(nothing, with {}) end,
  ["replica:set_quota"] = function() replica():set_quota(0, with {}) end,
  ["replica:usage"] = function() replica():usage(with {}) end,
  ["replica:lock"] = function() replica():lock("x", with {}) end,
  ["replica:election"] = function() replica():election("x", with {}) end,
  ["lock:acquire"] = function() replica():lock "x":acquire(with {}) end,
  ["lock:release"] = function() replica():lock "x":release(with {}) end,
  ["linearizable_map:cas"] = function()
    replica():linearizable_map "x":cas("key", 1, 2, with {})
  end,
  ["linearizable_map:get"] = function() replica():linearizable_map "x":get("key", with {}) end,
  ["linearizable_map:keys"] = function() replica():linearizable_map "x":keys(with {}) end,
  ["linearizable_map:put"] = function() replica():linearizable_map "x":put("key", 1, with {}) end,
  ["linearizable_map:remove"] = function()
    replica():linearizable_map "x":remove("key", with {})
  end,
  ["linearizable_map:size"] = function() replica():linearizable_map "x":size(with {}) end,
  ["sim:capture"] = function() sim:capture(PATH, with {}) end,
  ["sim:cut"] = function() sim:cut(with { from = "ann", to = "cho" }) end,
  ["sim:delay"] = function() sim:delay(with { by = "1ms" }) end,
  ["sim:dns"] = function() sim:dns(with { name = "x.test" }) end,
  ["sim:drop"] = function() sim:drop(with {}) end,
  ["sim:duplicate"] = function() sim:duplicate(with {}) end,
  ["sim:follow"] = function() sim:follow(with(keys.copy(QUERY))) end,
  ["sim:inject"] = function() sim:inject(with { from = "ann", bytes = "x" }) end,
  ["sim:interface"] = function() sim:interface("ann", with {}) end,
  ["sim:join"] = function() sim:join("g", with { name = "bob", stack = "lan" }) end,
  ["sim:kill"] = function() sim:kill("ann", with {}) end,
  ["sim:ladder"] = function() sim:ladder(with {}) end,
  ["sim:report"] = function() sim:report(PATH, with {}) end,
  ["sim:restart"] = function() sim:restart("ann", with {}) end,
  ["sim:reset"] = function() sim:reset(with { from = "ann", to = "cho" }) end,
  ["sim:set"] = function() sim:set(with {}) end,
  ["sim:stop_when"] = function() sim:stop_when(with {}) end,
  ["sim:trace"] = function() sim:trace(with {}) end,
  ["remote.member"] = function() remote.member(ann, "ann", with {}) end,
  ["why.group"] = function() why.group(ann, with {}) end,
}

-- These run in the main coroutine.
local MAIN_CALLS = {
  ["neap.run"] = function() neap.run(nothing, with {}) end,
  ["neap.sim"] = function() neap.sim(with {}) end,
  ["neap.start"] = function() neap.start(nothing, with {}) end,
  ["nginx.start"] = function() require("neap.nginx").start(nothing, with {}) end,
  ["scenario"] = function() scenario(with { "title", stack = "lan", members = { "ann" } }) end,
  ["scenario.try"] = function() scenario.try(with { "t", stack = "lan", members = { "ann" } }) end,
  ["scenario.conformance"] = function() scenario.conformance(with { "fifo" }) end,
  ["scenario.compare"] = function()
    scenario.compare(with { "title", members = 2, workload = {}, grid = { { "net.loss", { 0 } } } })
  end,
  ["replay.open"] = function() replay.open({ { "neap run", neap.version } }, with {}) end,
  ["replay.play"] = function()
    replay.play(('{ "neap run", %q }'):format(neap.version), with {})
  end,
}

-- These need a member on a real network.
local REAL_CALLS = {
  ["neap.metrics.serve"] = function() neap.metrics.serve(with { port = 0 }) end,
  ["channel:follow"] = function(channel) channel:follow(QUERY, with {}) end,
  ["channel:timeline"] = function(channel) channel:timeline(with {}) end,
  ["channel:ladder"] = function(channel) channel:ladder(with {}) end,
  ["channel:packet_buffer"] = function(channel) channel:packet_buffer(true, with {}) end,
  ["channel:report"] = function(channel) channel:report(PATH, with {}) end,
}

local function check(call, ok, problem)
  assert.is_false(ok)
  expect.has(problem, "bogus")
  local info = debug.getinfo(call, "S")
  local file, line = problem:match "^(.-):(%d+): "
  assert(file == info.short_src and tonumber(line) >= info.linedefined
    and tonumber(line) <= info.lastlinedefined, problem)
end

describe("an unknown option", function()
  after_each(function() sim = sim and sim:close() and nil end)

  for _, name in ipairs(keys.sorted(CALLS)) do
    it("is rejected by " .. name .. " #slow", function()
      local ok, problem
      sim = neap.sim { log = 10 }
      sim:spawn(function()
        ann = assert(neap.join("g", { name = "ann", stack = "lan" }))
        map = assert(neap.eventual_map("m", { name = "cho", stack = "state" }))
        ok, problem = pcall(CALLS[name])
      end)
      sim:run "10s"
      check(CALLS[name], ok, problem)
    end)
  end

  for _, name in ipairs(keys.sorted(MAIN_CALLS)) do
    it("is rejected by " .. name, function() check(MAIN_CALLS[name], pcall(MAIN_CALLS[name])) end)
  end

  for _, name in ipairs(keys.sorted(REAL_CALLS)) do
    it("#real is rejected by " .. name, function()
      local ok, problem
      neap.run(function()
        local stack = neap.stack(function(s) return s.stack "bare" { "Only UDP.", s.udp {} } end)
        local channel = assert(neap.join("unknown_options", { name = "ann", stack = stack }))
        ok, problem = pcall(REAL_CALLS[name], channel)
        channel:close()
      end)
      check(REAL_CALLS[name], ok, problem)
    end)
  end

  it("is tried on every documented function that has options", function()
    local text = assert(fs.read_file "examples/reference/lua-api.md")
      :gsub("\n## Writing a layer\n.-\n## ", "\n")
    local count = 0
    for name in text:gmatch "\n### `([%w_.:]+)%([^)]*options" do
      local is_in_nginx = name:find "^member:" -- See system/nginx_spec.lua.
      assert(CALLS[name] or MAIN_CALLS[name] or REAL_CALLS[name] or is_in_nginx,
        name .. " is not tried")
      count = count + 1
    end
    assert.is_true(count > 0)
  end)
end)
