-- A synchronous send whose handler raises an error, or whose message is discarded.

local C = require "neap.base.cdef"
local PRIVATE = require "neap.runtime.private"
local dissect = require "neap.wire.dissect"
local group = require "support.group"
local neap = require "neap"
local release = require "support.release"
local replay = require "neap.sim.replay"
local why = require "neap.why"

local function ignore() end

-- A body names the members whose handlers raise an error for it.
local function handle(_, name, msg)
  if msg.body:find "slowly" then neap.sleep "300ms" end
  if msg.body:find(name, 1, true) then error "cannot store it" end
end

local g

local function start(options)
  options = options or {}
  options.message = handle
  g = group.new(options)
  for _, name in ipairs(g.names) do g[name]:on("error", ignore) end
end

local function send(body, options)
  options = options or {}
  options.rsvp = options.rsvp or "delivery"
  return g:call(function() return g.ann:send(body, options) end)
end

local function wait(pending) return g:call(function() return pending:wait() end) end

local function sorted(names)
  table.sort(names)
  return table.concat(names, " ")
end

local function assert_failed(names, ok, code, detail)
  assert.same({ nil, "error" }, { ok, code })
  assert.equal(names, sorted(detail.failed))
  for name in names:gmatch "%S+" do
    assert.matches(name, tostring(detail))
    assert.matches(name, sorted(detail.missing))
    assert.not_matches(name, sorted(detail.acked))
  end
  return detail
end

local function with_layer(layer, place)
  return neap.stack(function(s) return s.extend("lan", { s[place]("rsvp", layer) }) end)
end

describe("a send that waits for delivery", function()
  after_each(function() g:close() end)

  for _, stack in ipairs { "lan", "tcp", "vsync", "total", "jgroups_udp" } do
    it("fails on " .. stack .. " if a handler raises an error", function()
      start { stack = stack ~= "jgroups_udp" and stack or neap.stack(function(s)
        return s.extend(stack, { s.before("frag", s.rsvp {}) })
      end) }
      assert_failed("bob", send("bob", { to = "bob" }))
      assert_failed("ann", send("ann", { to = "ann" }))
      assert.equal("ann cho", sorted(assert_failed("bob", send "bob").acked))
      assert_failed("ann", send "ann")
      assert_failed("ann bob cho", send "ann bob cho")
      assert_failed("cho", send "cho slowly")
      assert_failed("bob", send("bob" .. ("x"):rep(200000)))
      assert_failed("bob", send("bob", { to = "bob", oob = true }))
      local ok, result = send "fine"
      assert.same({ true, "ann bob cho" }, { ok, sorted(result.acked), result.failed })
    end)
  end

  it("depends only on the handler of its own message", function()
    start()
    local sends = {}
    for n = 1, 30 do
      assert(g.ann:send "bob cho")
      sends[n] = g.ann:send(n % 3 == 0 and "bob slowly" or "fine",
        { rsvp = true, wait = false, to = n % 2 == 0 and "bob" or nil })
    end
    for n, pending in ipairs(sends) do
      if n % 3 == 0 then assert_failed("bob", wait(pending)) else assert(wait(pending)) end
    end
    assert.matches("raised an error.* at bob", tostring(why(sends[3])))
  end)

  it("succeeds if wait_for can do without the member, and otherwise fails at once", function()
    start()
    g.sim:set { from = "cho", to = "ann", latency = "50ms" }
    local ok, result = send("bob", { wait_for = "majority" })
    assert.same({ true, "ann cho", { "bob" } }, { ok, sorted(result.acked), result.failed })
    g.sim:pause "cho"
    local began = g.sim:now()
    assert_failed("ann bob", send("ann bob", { wait_for = "majority" }))
    assert_failed("bob", send("bob", { wait_for = 3 }))
    assert.is_true(g.sim:now() - began < 1e9)
  end)

  it("reports the error, not a timeout, if another member does not answer", function()
    start()
    g.sim:pause "cho"
    assert.equal("bob cho", sorted(assert_failed("bob", send("bob", { timeout = "1s" })).missing))
  end)

  it("fails for every message of a batch whose handler raises an error", function()
    start()
    local sizes = {}
    g.bob:on("message", nil)
    local first = g.ann:send("fine", { rsvp = true, wait = false })
    local second = g.ann:send("bob", { rsvp = true, wait = false })
    g:run "100ms"
    g.bob:on("batch", function(list)
      table.insert(sizes, #list)
      for _, msg in ipairs(list) do handle(g, "bob", msg) end
    end)
    assert_failed("bob", wait(first))
    assert_failed("bob", wait(second))
    assert.is_true((send "fine"))
    assert.same({ 2, 1 }, sizes)
  end)

  it("gets the failure again if its ack is lost, and a reused id starts afresh", function()
    start { with = { rsvp = { num_ids = 2 } } }
    for _, body in ipairs { "bob", "bob", "fine", "fine", "bob" } do
      g.sim:cut { from = "bob", to = "ann" }
      local pending = g.ann:send(body, { rsvp = true, wait = false })
      g:run "100ms"
      g.bob.unicast:close "ann"
      g.sim:heal()
      local before = g.bob.rsvp.beacons_acked
      if body == "bob" then assert_failed("bob", wait(pending)) else assert(wait(pending)) end
      assert.is_true(g.bob.rsvp.beacons_acked > before)
    end
  end)

  it("fails if a member without a handler discards the message", function()
    start { names = { "ann" } }
    local bob = g.sim:join("chat", { stack = "lan", name = "bob", on = { warning = ignore } })
    g:run "2s"
    assert_failed("bob", send("fine", { timeout = 0 }))
    assert_failed("bob", send("fine", { to = "bob" }))
    assert.is_true((send("fine", { rsvp = "completion" })))
    assert.is_true((g:call(function() return bob:leave() end)))
  end)

  it("fails if a member without a handler discards the message in order to leave", function()
    start()
    g.bob:on("message", nil)
    local pending = g.ann:send("fine", { to = "bob", rsvp = true, wait = false })
    g:run("100ms"):leave "bob"
    assert_failed("bob", wait(pending))
  end)

  for _, place in ipairs { "before", "after" } do
    it(("fails if a filter %s rsvp drops the message"):format(place), function()
      start { stack = with_layer(neap.layer("no_comments_" .. place) {
        doc = "Drops comments.", requires = "frag", provides = "filter",
        each_up = function(self, m) if m.body ~= "#" then self:pass_up(m) end end,
      } {}, place) }
      assert_failed("bob", send("#", { to = "bob" }))
      assert.is_true((send("#", { to = "bob", rsvp = "completion" })))
      assert.is_true((send "fine"))
    end)

    it(("fails through a layer %s rsvp that replaces the message"):format(place), function()
      start { stack = with_layer(neap.layer("reverse_" .. place) {
        doc = "Reverses bodies.", headers = { id = place == "before" and 2811 or 2812 },
        each_down = function(self, m)
          if not m.internal then m = self:put(self:clone(m, { body = m.body:reverse() }), {}) end
          self:pass_down(m)
        end,
        each_up = function(self, m)
          self:pass_up(self:get(m) and self:clone(m, { body = m.body:reverse() }) or m)
        end,
      } {}, place) }
      assert_failed("bob", send "bob")
      assert.is_true((send "fine"))
    end)
  end

  it("succeeds if the handler calls leave, which counts as finishing", function()
    start()
    g.bob:on("message", function() g.bob:leave() end)
    assert.is_true((send("fine", { to = "bob" })))
  end)

  it("fails between Neap members although the request has no extension header", function()
    start()
    g.ann[PRIVATE].by_address[g.cho.address].protocol_version = 0 -- ann takes cho for JGroups.
    assert.same({ "cho" }, assert_failed("bob", send "bob").ignored_ack_on)
    assert.is_true((send("bob", { rsvp = "reception" })))
    assert.is_true((send "fine"))
  end)
end)

describe("a handler that raises an error", function()
  after_each(function() g:close() end)

  it("does not affect earlier ack points, flush_sent or leave", function()
    start()
    for _, level in ipairs { "reception", "completion" } do
      assert.is_true((send("ann bob cho", { rsvp = level })))
    end
    assert_failed("bob", send "bob")
    assert(g.ann:send("bob slowly", { to = "bob" }))
    assert.is_true((g:call(function() return g.ann:flush_sent() end)))
    local pending = g.ann:send("bob slowly", { rsvp = true, wait = false })
    g:run("10ms"):leave "bob":run "2s"
    assert.is_true(g.left.bob.ok)
    assert_failed("bob", wait(pending))
    g.ann:send("ann cho", { rsvp = true, wait = false })
    assert.is_true((g:call(function() return g.ann:leave() end)))
  end)

  it("does not affect a committed entry of raft", function()
    g = group.empty { stack = "raft", with = { raft = { voters = "ann,bob,cho" } } }
    for _, name in ipairs { "ann", "bob", "cho" } do
      g:join(name, { message = handle })[name]:on("error", ignore)
    end
    g:run "5s"
    assert.is_true((g:call(function() return g.ann:send("bob", { rsvp = true }) end)))
    g:run "1s"
    assert.is_false(g.bob:is_open())
  end)
end)

describe("a sender of the last release", function()
  it("gets the ack that it knows if the handler raises an error", function()
    local programs = release.PROGRAMS.state
    local bob = programs.bob
    finally(function() programs.bob = bob end)
    function programs.bob(note)
      neap.sleep "3s"
      assert(neap.join("g", { name = "bob", stack = "state", metadata = "of bob", on = {
        error = ignore,
        message = function(msg)
          if msg.rsvp then note("%s", msg.body) end
          error "cannot store it"
        end,
      } }))
    end
    local notes, log = release.replay("state", 2)
    assert.equal("confirmed", notes[1])
    local types = {}
    for _, packet in ipairs(log) do
      local messages = packet.from == "bob" and dissect.packet(packet.bytes).messages or {}
      for _, message in ipairs(messages) do
        for _, header in ipairs(message.headers) do
          if header.fields.ack_on then types[header.fields.ack_on] = true end
        end
      end
    end
    assert.is_true(types[C.NEAP_ACK_ON_DELIVERY])
    assert.is_nil(types[C.NEAP_RSVP_FAILED])
  end)
end)

describe("a recording of sends whose handlers raise errors", function()
  it("replays with the same acks", function()
    local sim, members, codes = neap.sim { seed = 3, record = true }, {}, {}
    for _, name in ipairs { "ann", "bob" } do
      members[name] = sim:join("chat", { stack = "lan", name = name,
        on = { error = ignore, message = function(msg) handle(nil, name, msg) end } })
      sim:run "2s"
    end
    sim:spawn(function()
      for n, body in ipairs { "bob", "fine", "ann bob slowly", "fine slowly" } do
        local ok, code = members.ann:send(body, { rsvp = true })
        codes[n] = ok or code
      end
    end)
    sim:run "2s"
    assert.same({ "error", true, "error", true }, codes)
    local player = replay.open(replay.parse(sim.world.recorder:contents()))
    sim:close()
    player:play()
    player.sim:close()
    assert.is_true(player.same)
  end)
end)

describe("a synchronous put of an eventual map", function()
  it("ignores the error of a watcher, and fails at a member that discards it", function()
    local sim, maps = neap.sim { seed = 1 }, {}
    for _, name in ipairs { "ann", "bob" } do
      sim:start(name, function()
        maps[name] = assert(neap.eventual_map("g",
          { stack = "state", name = name, on = { error = ignore } }))
        maps[name]:watch(function() error "cannot show it" end)
      end)
      sim:run "3s"
    end
    local results = {}
    local function put(key)
      results[key] = { maps.ann:put(key, 1, { rsvp = true, timeout = 0 }) }
    end
    sim:spawn(function() put "tea" end)
    sim:run "1s"
    assert.same({ true, 1 }, { results.tea[1], maps.bob:get "tea" })
    sim:join("g", { stack = "state", name = "cho", on = { warning = ignore } })
    sim:run "3s"
    sim:spawn(function() put "gin" end)
    sim:run "20s"
    assert_failed("cho", unpack(results.gin, 1, 3))
    sim:spawn(function() results.leave = maps.ann:leave() end)
    sim:run "1min"
    assert.is_true(results.leave)
    sim:close()
  end)
end)
