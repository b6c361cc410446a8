-- The `why` queries: their summaries, evidence, responsible members and suggestions.

local Snapshot = require "neap.debug.why.snapshot"
local group = require "support.group"
local has = require("support.expect").has_all
local join = require "neap.debug.why.join"
local neap = require "neap"
local send = require "neap.debug.why.send"
local suspect = require "neap.debug.why.suspect"
local why = require "neap.why"

local function start_sync_send(g, duration)
  local handle = g.ann:send("now", { rsvp = true, wait = false, timeout = "60s" })
  g.sim:run(duration or "1s")
  return handle
end

-- Runs the Lua code of suggestion number `index` in `answer`, the result of a why() query.
local function try(g, answer, index)
  local chunk = assert(loadstring(answer.try[index or 1]))
  setfenv(chunk, setmetatable({ sim = g.sim }, { __index = g }))()
end

describe("why(send)", function()
  it("reports a paused member and suggests a command that resumes it", function()
    local g = group.new {}
    for i = 1, 2 do g.ann:send(i) end
    g.sim:run "10ms"
    g.sim:pause "bob"
    local handle = start_sync_send(g)
    local answer = why(handle)
    assert.same({ "bob" }, answer.responsible)
    assert.matches("^waiting for bob to acknowledge ann#%d+, sent 1%.0 s ago; "
      .. "last heard %d+%.%d m?s ago %(fd_all.timeout is 8s%)$", answer.summary)
    assert.equal("paused", answer.cause)
    has(answer, "bob is paused", "Try: sim:resume \"bob\"")
    try(g, answer)
    g.sim:run "100ms"
    has(why(handle), "the send completed successfully")
    assert.is_false(why(handle).stuck)
    has(why(nil, g.ann), "nothing is stuck")
  end)

  it("reports a callback that has not returned and where it is suspended", function()
    local g = group.new {}
    g.bob:on("message", function() neap.sleep "30s" end)
    local answer = why(start_sync_send(g))
    assert.equal("slow callback", answer.cause)
    has(answer, "waiting for bob", "bob's callback for ann#", "has not returned for 999.0 ms",
      "it is suspended at spec/lua/debug/why/why_spec.lua:")
  end)

  it("reports a killed member and a time within which it is excluded", function()
    local g = group.new {}
    g.sim:kill("bob", { silent = true })
    local handle = start_sync_send(g, "2s")
    local answer = why(handle)
    assert.equal("killed", answer.cause)
    has(answer, "bob was killed but is still in the view of ann")
    local time = answer.try[1]:match "^sim:run \"(%d+s)\""
    g.sim:run(time)
    assert.same({ "ann", "cho" }, g.ann:view().members)
    has(why.suspected("bob", g.ann), "bob is not in any member's view: silent for 9",
      "join \"bob\"")
  end)

  it("reports a one-way cut and a fault rule", function()
    local g = group.new {}
    g.sim:cut { from = "bob", to = "ann" }
    local rule = g.sim:drop { from = "ann", to = "cho", layer = "nakack" }
    local answer = why(start_sync_send(g))
    assert.same({ "bob", "cho" }, answer.responsible)
    assert.equal("cut", answer.cause)
    has(answer, "the link from bob to ann is cut; the other direction works", "sim:heal()",
      "fault rule 1, drop { from=\"ann\" layer=\"nakack\" to=\"cho\" }", "sim:clear(1)")
    local _, times = tostring(why(nil, g.ann)):gsub("the link from bob to ann is cut", "")
    assert.equal(1, times)
    g.sim:clear(rule)
    g.sim:run "5s"
    assert.same({ "bob" }, why(g.ann).responsible)
  end)

  it("reports a link with high packet loss", function()
    local g = group.new {}
    g.sim:set { from = "ann", to = "cho", loss = 1 }
    local handle = start_sync_send(g)
    local answer = why(handle)
    assert.same({ "cho" }, answer.responsible)
    assert.equal("loss", answer.cause)
    has(answer, "the link from ann to cho loses 100 % of its packets", "cho needs ann#")
    try(g, answer)
    g.sim:run "5s"
    has(why(handle), "the send completed successfully")
  end)

  it("uses only local knowledge about a member in another process", function()
    local g = group.new {}
    g.sim:pause "bob"
    start_sync_send(g)
    local snapshot = Snapshot.of(g.sim.world)
    snapshot.sim, snapshot.channels, snapshot.by_name = nil, { g.ann }, {}
    snapshot.by_address[g.bob.address] = nil
    local answer = send.explain(snapshot, g.ann, snapshot:pending_sends(g.ann)[1])
    has(answer, "waiting for bob", "(fd_all.timeout is 8s)", "bob runs in another process")
    assert.is_nil(tostring(answer):find "paused")
  end)

  it("does not report a send that is still in flight as stuck", function()
    local g = group.new {}
    local handle = start_sync_send(g, "500us")
    local answer = why(handle)
    assert.is_nil(answer.cause)
    has(answer, "waiting for ", "sim:run \"10ms\" -- the message or its acks may still be in")
    assert.is_false(answer.stuck)
    assert.is_false(why(nil, g.ann).stuck)
    assert.equal("nothing is stuck", tostring(why(nil, g.ann)))
    g.sim:run "100ms"
    has(why(handle), "the send completed successfully")
  end)

  it("reports the outcome of a send that has timed out", function()
    local g = group.new {}
    g.sim:pause "bob"
    local handle = g.ann:send("now", { rsvp = true, wait = false, timeout = "100ms" })
    g.sim:run "1s"
    has(why(handle), "the send failed: timeout; no ack from bob", "bob is paused")
  end)
end)

describe("why.blocked", function()
  it("reports a receiver without a message handler until one is set", function()
    local g = group.new { with = { nakack = { retransmission = "ack", window_bytes = "20KB" } } }
    g.bob:on("message", nil)
    while g.ann:send(("x"):rep(1000), { block = false }) do g.sim:run "1ms" end
    g.sim:run "1s"
    local answer = why.blocked(g.ann)
    assert.equal("no handler", answer.cause)
    has(answer, "ann cannot multicast: blocked by nakack; a send is waiting",
      "bob has no message handler", "bob:on(\"message\", f)")
    assert.same({ "bob" }, answer.responsible)
    g.bob:on("message", function() end)
    g.sim:run "1s"
    has(why.blocked(g.ann), "ann is not blocked", "it can multicast ")
  end)

  it("reports unequal max_credits", function()
    local g = group.new { with = { mfc = { max_credits = "100KB", max_block_time = "1h" } } }
    g.bob.mfc.max_credits = "10MB"
    for _ = 1, 200 do
      g.ann:send(("x"):rep(1000), { block = false })
      g.sim:run "1ms"
    end
    local answer = why.blocked(g.ann)
    has(answer, "blocked by mfc", "mfc.max_credits is 10MB at bob but 100KB at ann")
    assert.same({ "bob" }, answer.responsible)
    assert.equal("bob.mfc.max_credits = \"100KB\"", answer.try[1])
    local snapshot = Snapshot.of(g.sim.world)
    snapshot.sim, snapshot.channels, snapshot.by_name = nil, { g.ann }, {}
    snapshot.by_address[g.bob.address] = nil
    has(send.blocked(snapshot, g.ann), "credits left for bob", "diff(ann, \"bob\")")
  end)

  it("reports a full unicast window", function()
    local g = group.new { with = { unicast = { window_messages = 10 } } }
    g.sim:pause "bob"
    while g.ann:send("x", { to = "bob", block = false }) do g.sim:run "1ms" end
    g.sim:run "100ms"
    has(why.blocked(g.ann), "ann cannot send to bob: blocked by unicast", "bob is paused")
    has(why.not_purged(g.ann), "to bob", "bob is paused")
  end)
end)

describe("why.not_purged", function()
  it("suggests a stability round in nak mode, which purges the messages", function()
    local g = group.new { with = { nakack = { resend_last_seqno_max_times = 2 } } }
    g.ann:send "x"
    g.sim:run "100ms"
    local answer = why.not_purged(g.ann)
    has(answer, "waiting for the next stability round", "ann.stable:gossip_now()",
      "about every 20s (stable.interval)")
    try(g, answer)
    g.sim:run "1s"
    has(why.not_purged(g.ann), "ann retains no messages")
  end)

  it("names only the slowest member of a large group and abbreviates the output #slow", function()
    local names = {}
    for index = 1, 40 do names[index] = "m" .. index end
    local g = group.new { names = names, with = { nakack = { retransmission = "ack" } } }
    g.sim:pause "m7"
    g.m1:send "x"
    g.sim:run "1s"
    local answer = why.not_purged(g.m1)
    assert.same({ "m7" }, answer.responsible)
    assert(#answer.evidence < 6, tostring(answer))
    g.sim:kill("m8", { silent = true })
    g.sim:partition({ "m1" }, { unpack(names, 2) })
    g.m1:send("now", { rsvp = true, wait = false, timeout = "60s" })
    g.sim:run "1s"
    has(why(g.m1), "waiting for m2, m3, m4, m5, m6 and 34 more", "more in the answer's `evidence`")
    assert(#tostring(why(nil, g.m1)) < 5000)
  end)

  it("names the member whose ack is missing", function()
    local g = group.new { with = { nakack = { retransmission = "ack" } } }
    g.sim:pause "cho"
    g.ann:send "x"
    g.sim:run "1s"
    local answer = why.not_purged(g.ann)
    assert.same({ "cho" }, answer.responsible)
    has(answer, "waiting for cho", "cho has acknowledged up to #", "no progress for 1.0 s",
      "cho is paused")
  end)
end)

describe("why.suspected", function()
  it("reports when a member was last heard and which members suspect it", function()
    local g = group.new { with = { fd_all = { timeout = "4s", interval = "1s" },
      verify_suspect = { timeout = "2s" } } }
    local answer = why.suspected("bob", g.ann)
    has(answer, "bob is not suspected", "ann: last heard ", "cho: last heard ")
    assert.is_false(answer.stuck)
    g.sim:pause "bob"
    g.sim:run "5500ms"
    answer = why.suspected("bob", g.ann)
    has(answer, "bob is suspected by ann and cho: silent for ", "verification is in progress",
      "is paused")
    has(why(nil, g.ann), "bob is paused", "ann suspects bob")
  end)
end)

describe("why.not_joined", function()
  it("says that a stack without a merge layer stays split", function()
    local g = group.new {
      stack = neap.stack(function(s) return s.extend("lan", { s.remove "merge" }) end),
    }
    g.ann.gms:suspect "cho"
    g.sim:run "1min"
    has(why.not_joined(g.cho), "cho is alone", "its stack has no merge layer")
  end)

  it("names the link that prevents a merge", function()
    local g = group.new {}
    g.sim:cut { from = "cho", to = "bob" }
    g.ann.gms:suspect "cho"
    g.sim:run "20s"
    has(why.not_joined(g.ann),
      "has not merged with cho: the link between bob and cho fails in at least one direction")
    has(why.not_joined(g.cho), "has not merged with ann and bob")
    for _, answer in ipairs { why(nil, g.ann), why(g.ann) } do
      assert.is_true(answer.stuck)
      has(answer, "ann has not merged with cho: the link between bob and cho")
    end
    has(why(nil, g.ann).summary, "the link from cho to bob is cut")
  end)

  it("does not fault the members that have excluded a paused one", function()
    local g = group.new {}
    g.sim:pause "cho"
    g.sim:run "15s"
    local answer = why(nil, g.ann)
    assert.matches("^cho is paused", answer.summary)
    assert.same({ 'sim:resume "cho"', "timeline()" }, answer.try)
  end)

  it("detects two groups on one multicast address", function()
    local g = group.new {}
    g.sim:join("caht", { stack = "lan", name = "dee" })
    g.sim:run "3s"
    local dee = Snapshot.of(g.sim.world):member("dee", "caht")
    local answer = why.not_joined(dee)
    has(answer, "dee is alone", "group \"chat\" (ann, bob and cho) uses the same address",
      "from another group on the same port (udp.bad_cluster)", "join group \"chat\" instead")
    assert.is_true(why.not_joined(g.ann).stuck == false)
  end)

  it("detects a different port and a partition", function()
    local g = group.new {}
    g.sim:join("chat", { stack = "lan", name = "dee",
      with = { udp = { group = "239.7.7.7:7601" } } })
    g.sim:run "3s"
    local dee = Snapshot.of(g.sim.world):member("dee", "chat")
    has(why.not_joined(dee), "ann uses the same group name but the address 239.7.7.7:7600",
      "set the same udp.group at all members")
    g.sim:partition({ "ann", "bob", "cho" }, { "eve" })
    local eve = g.sim:join("chat", { stack = "lan", name = "eve" })
    g.sim:run "100ms"
    has(why.not_joined(eve), "eve has not joined: discovery is running (attempt 1)",
      "the link between ann and eve is cut in both directions", "sim:heal()")
  end)
end)

describe("why, with the other members in other processes,", function()
  -- Returns a snapshot that shows only what the channel's process would see on a real network.
  local function seen_by(g, channel)
    return Snapshot.of(setmetatable({ is_sim = false,
      list_channels = function() return { channel } end }, { __index = g.sim.world }))
  end

  it("tells a lone member that it is bound to loopback #real", function()
    neap.run(function()
      local ann = neap.assert(neap.join("lone-" .. require("neap.core").pid(),
        { stack = "lan", name = "ann" }))
      local answer = why.not_joined(ann)
      ann:close()
      has(answer, "ann is bound to loopback (127.0.0.1:", "NEAP_INTERFACE")
      assert.is_false(answer.stuck)
    end)
  end)

  it("tells a lone member on a network to check multicast forwarding", function()
    local g = group.new {}
    g.sim:partition({ "ann" }, { "bob", "cho" })
    g.sim:run "3min"
    has(join.explain(seen_by(g, g.ann), g.ann), "ann is alone", "forwards IP multicast", "IGMP")
  end)

  it("suggests checking only the link that prevents a merge", function()
    local g = group.new {}
    g.sim:cut { from = "cho", to = "bob" }
    g.ann.gms:suspect "cho"
    g.sim:run "20s"
    assert.same({ "check the firewalls and routes between bob and cho" },
      join.explain(seen_by(g, g.ann), g.ann).try)
  end)

  it("dates decisions, and does not suggest querying an excluded member", function()
    local g = group.new {}
    g.sim:kill "cho"
    g.sim:run "30500ms"
    local answer = suspect.explain(seen_by(g, g.ann), "chat", "cho")
    assert.matches("cho excluded %b(), 30%.%d s ago", tostring(answer))
    assert.same({ "restart cho if it has stopped; otherwise check its network",
      'timeline { member = "cho" }' }, answer.try)
  end)

  it("names the view that removed a member, with the coordinator's reason", function()
    local g = group.new {}
    g.sim:cut { from = "cho", to = "ann" }
    g.ann.gms:suspect "cho"
    g.sim:run "20s"
    local answer = suspect.explain(seen_by(g, g.bob), "chat", "cho")
    assert.equal("cho is not in the view of bob: requested by gms:suspect", answer.summary)
    has(answer, "bob hears of cho in another subgroup", "ann excluded cho")
    assert.equal("zoe is not in the view of bob: no recent view mentions it",
      suspect.explain(seen_by(g, g.bob), "chat", "zoe").summary)
  end)

  it("reports a draining queue instead of blaming the receivers of a large message #slow",
    function()
    local g = group.new { mtu = "1472B", capacity = "32kB", queue = "16kB" }
    local handle = g.ann:send(("x"):rep(2e6), { rsvp = true, wait = false, timeout = "5min" })
    g.sim:run "20s"
    local function diagnosis()
      local snapshot = seen_by(g, g.ann)
      return ("%s\n%s\n%s"):format(send.explain_handle(snapshot, handle),
        send.blocked(snapshot, g.ann), require("neap.debug.why.purge").explain(snapshot, g.ann))
    end
    has(diagnosis(), "ann is still transmitting", "bob has acknowledged up to #")
    assert.not_matches("no progress", diagnosis())
    assert.not_matches('"why"', diagnosis())
    g.sim:pause "bob"
    g.sim:run "7s"
    assert.matches("bob has acknowledged up to #%d+, with no progress", diagnosis())
  end)

  it("suspects a state transfer only after a recent join, and not at the provider", function()
    local g = group.new { stack = "state" }
    g.cho:on("message", function() neap.sleep "1h" end)
    local function diagnosis(channel)
      local handle = channel:send("now", { rsvp = true, wait = false })
      g.sim:run "1s"
      return tostring(send.explain_handle(seen_by(g, channel), handle))
    end
    assert.not_matches("fetching the state", diagnosis(g.ann))
    g.sim:run "5min"
    assert.not_matches("fetching the state", diagnosis(g.bob))
  end)

  it("names the state transfer that delays a synchronous send #slow", function()
    local g = group.new { stack = "state" }
    g.ann:on("state_request", function() return ("x"):rep(3e6) end)
    local dee = g.sim:join("chat", { stack = "state", name = "dee",
      on = { message = function() end, state = function() end } })
    g.sim:run "3s"
    g.sim:set { from = "ann", to = "dee", capacity = "125KB" }
    g.sim:spawn(function() assert(dee:get_state { from = "ann" }) end)
    g.sim:run "2s"
    local from_bob = g.bob:send("now", { rsvp = true, wait = false })
    local from_ann = start_sync_send(g, "3s")
    assert.equal("state transfer", why(from_bob).cause)
    has(why(from_bob), "dee is fetching the state from ann")
    has(send.explain_handle(seen_by(g, g.ann), from_ann), "dee is fetching the state from ann")
    has(send.explain_handle(seen_by(g, g.bob), from_bob), "if it is still fetching the state")
    has(why.no_state(dee), "dee holds 2 multicasts")
    g.sim:run "50s"
    has(why(from_ann), "the send completed successfully")
  end)
end)

describe("why.settings", function()
  it("names the members that delay a mode change or a group-wide change", function()
    local g = group.new {}
    g.sim:pause "bob"
    g.ann.nakack.retransmission = "ack"
    g.ann:send "x"
    g.sim:run "1s"
    local answer = why.settings(g.ann)
    has(answer, "ann.nakack switched to ack mode at #", "is waiting for bob", "bob is paused")
    assert.same({ "bob" }, answer.responsible)
    g.sim:resume "bob"
    g.sim:run "1s"
    has(why.settings(g.ann), "ann has no pending configuration changes")
    g.sim:pause "cho"
    g.ann.stack:set({ stable = { interval = "5s" } }, { all = true, wait = false })
    g.sim:run "100ms"
    answer = why.settings(g.ann)
    has(answer, "ann has 1 group-wide change pending", "cho is paused")
    assert.same({ "cho" }, answer.responsible)
  end)
end)

describe("why.no_state", function()
  it("reports a missing handler, a stalled provider and a missing layer", function()
    local g = group.new { with = nil, stack = "state" }
    has(why.no_state(g.bob), "bob has no state request in progress", 'it has no "state" handler')
    g.bob:on("state", function() end)
    g.ann:on("state_request", function() neap.sleep "60s" return "s" end)
    g.sim:spawn(function() g.bob:get_state { from = "ann" } end)
    g.sim:run "1s"
    has(why.no_state(g.bob), "bob is waiting for state from ann")
    g.sim:pause "ann"
    has(why.no_state(g.bob), "ann is paused", "sim:resume \"ann\"")
    local lan = group.new { names = { "ann", "bob" } }
    has(why.no_state(lan.ann), "its stack has no state_transfer layer")
  end)

  for _, slow in ipairs { "begin", "chunk", "commit", "abort", "progress", "state_request" } do
    it(("names a %s handler that does not return #slow"):format(slow), function()
      local g, name = group.new { stack = "state" }, slow == "state_request" and "ann" or "bob"
      local function handler(part)
        return function() neap.sleep(part == slow and "1h" or "1ms") end
      end
      g.ann:on("state_request", function(out)
        out:write(("x"):rep(1e7))
        neap.spawn(function() out:write "x" end)
        handler "state_request"()
        if slow == "abort" then error "unreadable" end
      end)
      g.ann:on("error", function() end)
      g.bob:on("state", { begin = handler "begin", chunk = handler "chunk",
        commit = handler "commit", abort = handler "abort" })
      g.sim:spawn(function() g.bob:get_state { from = "ann", progress = handler "progress" } end)
      g.sim:run "5s"
      local answer = why(g.bob)
      has(answer, ('%s\'s "%s" handler has not returned'):format(name, slow),
        "it is suspended at spec/lua/debug/why/why_spec.lua")
      assert.equal("slow callback", answer.cause)
      if slow ~= "abort" then assert.same({ name }, answer.responsible) end
      assert.equal(1, select(2, tostring(answer):gsub("handler has not returned", "")))
    end)
  end

  it("follows a transfer in mode flush through its steps", function()
    local g = group.new { stack = "vsync" }
    g.bob:on("state", function() end)
    g.ann:on("message", function() neap.sleep "3s" end)
    g.ann:on("state_request", function() neap.sleep "60s" end)
    g.cho:send "slow"
    g.sim:run "10ms"
    g.sim:pause "cho"
    g.sim:spawn(function() g.bob:get_state() end)
    g.sim:run "1s"
    has(why.no_state(g.bob), "its request is waiting for a flush", "the flush is waiting for cho")
    g.sim:resume "cho"
    g.sim:run "1s"
    has(why.no_state(g.bob), "ann must first finish its callbacks")
    g.sim:run "2s"
    local handle = g.cho:send("now", { rsvp = true, wait = false, timeout = "60s" })
    g.sim:run "1s"
    has(why(handle), "ann delivers no multicasts until it has read its state for bob")
    g.sim:spawn(function() g.cho:flush_group() end)
    g.sim:run "1s"
    has(why.no_state(g.bob), "ann delivers no multicasts until it has read its state for bob",
      "bob holds 1 multicast", "bob holds 1 view until then, and cannot multicast")
  end)
end)

describe("a stack without membership", function()
  it("is not reported as stuck, and queries name the missing layer", function()
    local g = group.new { names = { "ann" }, stack = "bare" }
    g.sim:join("chat", { stack = "bare", name = "bob" })
    g.sim:run "1s"
    has(why(nil, g.ann), "nothing is stuck")
    for _, answer in ipairs { why.not_joined(g.ann), why.suspected("bob", g.ann) } do
      assert.is_false(answer.stuck)
      has(answer, "no gms layer")
    end
    has(why.message(g.ann, 1), "no nakack layer")
    has(why.not_purged(g.ann), "ann retains no messages")
  end)
end)

describe("why with a Lua layer", function()
  local function with(layer)
    return neap.stack(function(s) return s.extend("lan", { "Test.", s.after("gms", layer {}) }) end)
  end

  it("names the layer and the message that it holds", function()
    local keeper = neap.layer "keeper" {
      doc = "Holds incoming messages whose body is 'keep'.",
      each_up = function(self, m)
        if m.body == "keep" then self:hold(m) else self:pass_up(m) end
      end,
    }
    local g = group.new { stack = with(keeper) }
    g.ann:send("keep", { rsvp = true, wait = false, loopback = false, timeout = "60s" })
    g.sim:run "1s"
    has(why(g.ann), "waiting for bob and cho", "layer keeper of bob holds 1 message, starting with "
      .. "ann#", "trace { member = \"bob\", layer = \"keeper\" }")
  end)

  it("identifies a held message by its sender if it has no seqno", function()
    local keeper = neap.layer "keeper" {
      doc = "Holds every outgoing message and sends a clone.",
      each_down = function(self, m) self:pass_down(self:clone(self:hold(m))) end,
    }
    local g = group.new { names = { "ann" }, stack = neap.stack(function(s)
      return s.stack "kept" { "No reliable layer.", keeper {}, s.ping {}, s.udp {} }
    end) }
    g.ann:send "x"
    g.sim:run "100ms"
    assert.equal("held by layer", why(g.ann).cause)
    has(why(g.ann), "layer keeper of ann holds 1 message, starting with a message from ann\n")
  end)

  it("names the layer that raised an error", function()
    local raiser = neap.layer "raiser" {
      doc = "Raises an error on the body 'boom'.",
      each_up = function(self, m)
        if m.body == "boom" then error "no such thing" end
        self:pass_up(m)
      end,
    }
    local g = group.new { stack = with(raiser) }
    for _, name in ipairs(g.names) do g[name]:on("error", function() end) end
    g.ann:send("boom", { to = "bob" })
    g.sim:run "1s"
    has(why(start_sync_send(g)), "bob has stopped: layer raiser stopped its stack",
      "fix layer raiser")
    assert.equal("layer error", why(nil, g.ann).cause)
    has(why(nil, g.ann), "layer raiser stopped its stack")
  end)
end)

describe("why", function()
  it("does not change the hash of a run #slow", function()
    local function run(querying)
      local g = group.new {}
      g.sim:pause "bob"
      g.ann:send("now", { rsvp = true, wait = false })
      for i = 1, 20 do
        -- why() must have no side effects. If it made ann's layers run, the order of the sends
        -- below would change.
        if querying then
          tostring(why(nil, g.ann))
          tostring(why.suspected("bob", g.cho))
          for _, question in ipairs { "blocked", "not_purged", "not_joined", "settings",
            "no_state" } do tostring(why[question](g.ann)) end
        end
        g.cho:send(i)
        g.ann:send(i)
        g.sim:run "100ms"
      end
      return g.sim:hash()
    end
    assert.equal(run(false), run(true))
  end)

  it("mentions a blocked fd_sock port without calling the group stuck", function()
    local g = group.new { names = { "ann" } }
    g.sim:set { firewall = "drop_tcp" }
    g.sim:join("chat", { stack = "lan", name = "bob" })
    g.sim:run "1min"
    has(why(nil, g.ann), "nothing is stuck", "at ann: no TCP connection to bob")
    assert.is_false(why(nil, g.ann).stuck)
  end)

  it("rejects invalid arguments and reports a closed channel", function()
    local g = group.new {}
    assert.has_error(function() why "bob" end)
    assert.has_error(function() why.blocked() end)
    assert.has_error(function() why.suspected(7) end)
    g.bob:close()
    g.sim:run "1ms"
    has(why(g.bob), "bob is closed", "join \"bob\"")
  end)
end)

describe("why.message", function()
  it("reports which members have received and applied a multicast", function()
    local g = group.new {}
    local _, own = why.message(g.ann, 1), Snapshot.of(g.sim.world):window(g.ann, "ann")
    local seqno = own.received + 1
    has(why.message(g.ann, seqno), ("ann has not sent #%d yet"):format(seqno))
    g.sim:drop { from = "ann", to = "cho", layer = "nakack", body = "lost", times = 1 }
    g.bob:on("message", function() neap.sleep "1s" end)
    g.ann:send "lost"
    g.ann:send "here"
    g.sim:run "1ms"
    local answer = why.message(g.ann, seqno)
    assert.same({ "bob", "cho" }, answer.responsible)
    has(answer, ("ann#%d has not been applied by bob and cho"):format(seqno),
      "bob has received it", "cho is missing it", "ann retains it")
    g.sim:run "5min"
    has(why.message(g.ann, seqno), ("ann#%d has been applied by all members"):format(seqno),
      "ann has purged it")
    assert.has_error(function() why.message(g.ann) end)
  end)
end)

describe("why, when a restarted member is in the view twice,", function()
  local function restart_bob()
    local g = group.new {}
    g.sim:set { firewall = "drop_icmp" } -- A refusal would end the old incarnation at once.
    g.sim:kill("bob", { silent = true })
    g.sim:run "3s"
    local new = g.sim:join("chat", { stack = "lan", name = "bob" })
    new:on("message", function() end)
    g.sim:run "3s"
    assert.same({ "ann", "bob", "cho", "bob" }, g.ann:view().members)
    return g, new
  end

  it("blames the old incarnation for a multicast that only the new one has acked", function()
    local g = restart_bob()
    local answer = why(start_sync_send(g))
    local expected = ("bob (%s) is not the running member of that name"):format(g.bob.address)
    has(answer, expected)
    has(why.not_purged(g.ann), expected)
    try(g, answer)
    assert.same({ "ann", "cho", "bob" }, g.ann:view().members)
  end)

  it("blames the old incarnation after the send has timed out", function()
    local g = restart_bob()
    local handle = g.ann:send("x", { rsvp = true, wait = false, timeout = "200ms" })
    g.sim:run "300ms"
    assert.equal("restarted", why(handle).cause)
    has(why(handle), ("bob (%s) is not the running member of that name"):format(g.bob.address))
  end)

  it("recognizes the old incarnation if both ran in other processes", function()
    local g, new = restart_bob()
    local handle = start_sync_send(g)
    local snapshot = Snapshot.of(g.sim.world)
    snapshot.by_address[new.address], snapshot.by_name["chat\0bob"] = nil, nil
    has(send.explain_handle(snapshot, handle),
      ("bob (%s) is not the running member of that name"):format(g.bob.address))
  end)

  it("describes the new incarnation if a send waits for that one", function()
    local g, new = restart_bob()
    new:on("message", function() neap.sleep "30s" end)
    local handle = g.ann:send("x", { to = new.address, rsvp = true, wait = false })
    g.sim:run "500ms"
    assert.matches("last heard [%d.]+ ms ago", why(handle).summary)
    has(why(handle), "bob's callback")
    has(g.ann.fd_all:last_heard(), g.bob.address, new.address)
  end)
end)
