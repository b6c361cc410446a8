-- why: answers, each with the sentence, who holds it up, the evidence and what helps.

local Scene = require "neap.why.snapshot"
local group = require "support.group"
local neap = require "neap"
local send = require "neap.why.send"
local why = require "neap.why"

local function has(answer, ...)
  local text = tostring(answer)
  for _, part in ipairs { ... } do
    assert(text:find(part, 1, true), ("no %q in:\n%s"):format(part, text))
  end
end

local function hangs(g, options)
  local handle = g.ann:send("now", { rsvp = true, wait = false, timeout = "60s" })
  g.sim:run(options or "1s")
  return handle
end

-- What it says to try, done.
local function try(g, answer, index)
  local chunk = assert(loadstring(answer.try[index or 1]))
  setfenv(chunk, setmetatable({ sim = g.sim }, { __index = g }))()
end

describe("why(send)", function()
  it("names a paused member, the message, the watchdog, and the word that undoes it", function()
    local g = group.new {}
    for i = 1, 2 do g.ann:send(i) end
    g.sim:run "10ms"
    g.sim:pause "bob"
    local handle = hangs(g)
    local answer = why(handle)
    assert.same({ "bob" }, answer.who)
    assert(answer.sentence:find "^waits for bob: has not acknowledged ann#%d+ for 1%.0 s; " ..
      "last heard %d+%.%d s ago, fd_all suspects at 40 s$", answer.sentence)
    has(answer, "bob is paused", "Try: sim:resume \"bob\"")
    try(g, answer)
    g.sim:run "100ms"
    has(why(handle), "it has ended well")
    assert.is_false(why(handle).stuck)
    has(why(nil, g.ann), "nothing is stuck")
  end)

  it("names a callback that does not return, and where it waits", function()
    local g = group.new {}
    g.bob:on("message", function() neap.sleep "30s" end)
    local answer = why(hangs(g))
    has(answer, "waits for bob", "a callback of bob has ann#", "has not returned for 999.0 ms",
      "it waits at spec/lua/why/why_spec.lua:")
  end)

  it("names a killed member and says when it will be put out, and that is true", function()
    local g = group.new {}
    g.sim:kill "bob"
    local handle = hangs(g, "2s")
    local answer = why(handle)
    has(answer, "bob was killed, and ann has not put it out so far")
    local time = answer.try[1]:match "^sim:run \"(%d+s)\""
    g.sim:run(time)
    assert.same({ "ann", "cho" }, g.ann:view().members)
    has(why.suspected("bob", g.ann), "bob is in the view of nobody: silent for 4", "join \"bob\"")
  end)

  it("names a one-way cut and a rule of the network", function()
    local g = group.new {}
    g.sim:cut { from = "bob", to = "ann" }
    local rule = g.sim:drop { from = "ann", to = "cho", layer = "nakack" }
    local answer = why(hangs(g))
    assert.same({ "bob", "cho" }, answer.who)
    has(answer, "the way from bob to ann is cut: what bob answers is lost", "sim:heal()",
      "rule 1 of the network, drop { from=\"ann\" layer=\"nakack\" to=\"cho\" }", "sim:clear(1)")
    local _, times = tostring(why(nil, g.ann)):gsub("the way from bob to ann is cut", "")
    assert.equal(1, times)
    g.sim:clear(rule)
    g.sim:run "5s"
    assert.same({ "bob" }, why(g.ann).who)
  end)

  it("names a link that loses nearly everything", function()
    local g = group.new {}
    g.sim:set { from = "ann", to = "cho", loss = 1 }
    local handle = hangs(g)
    local answer = why(handle)
    assert.same({ "cho" }, answer.who)
    has(answer, "from ann to cho 100 % of the packets get lost", "cho has ")
    try(g, answer)
    g.sim:run "5s"
    has(why(handle), "it has ended well")
  end)

  it("knows of a member that is elsewhere only what its own member knows", function()
    local g = group.new {}
    g.sim:pause "bob"
    hangs(g)
    local scene = Scene.of(g.sim.world)
    scene.sim, scene.channels, scene.by_name = nil, { g.ann }, {}
    local answer = send.explain(scene, g.ann, scene:waiting(g.ann)[1])
    has(answer, "waits for bob", "fd_all suspects at 40 s", "what bob does is not seen from here")
    assert.is_nil(tostring(answer):find "paused")
  end)

  it("says that what was sent just now is on its way, and not stuck", function()
    local g = group.new {}
    local handle = hangs(g, "500us")
    local answer = why(handle)
    has(answer, "waits for ", "sim:run \"10ms\" (what it waits for is on its way)")
    assert.is_false(answer.stuck)
    has(why(nil, g.ann), "nothing is stuck")
    g.sim:run "100ms"
    has(why(handle), "it has ended well")
  end)

  it("says what came of a send that is over", function()
    local g = group.new {}
    g.sim:pause "bob"
    local handle = g.ann:send("now", { rsvp = true, wait = false, timeout = "100ms" })
    g.sim:run "1s"
    has(why(handle), "it has ended: timeout, missing bob", "bob is paused")
  end)
end)

describe("why.blocked", function()
  it("names who has no handler for what fills the window, until there is one", function()
    local g = group.new { with = { nakack = { retransmission = "ack", window_bytes = "20KB" } } }
    g.bob:on("message", nil)
    while g.ann:send(("x"):rep(1000), { block = false }) do g.sim:run "1ms" end
    g.sim:run "1s"
    local answer = why.blocked(g.ann)
    has(answer, "ann cannot send to all: no room in nakack; a send waits",
      "nothing takes messages at bob", "bob:on(\"message\", f)")
    assert.same({ "bob" }, answer.who)
    g.bob:on("message", function() end)
    g.sim:run "1s"
    has(why.blocked(g.ann), "nothing blocks ann", "room for ")
  end)

  it("finds unequal credits", function()
    local g = group.new { with = { mfc = { max_credits = "100KB", max_block_time = 0 } } }
    g.bob.mfc.max_credits = "10MB"
    for _ = 1, 200 do
      g.ann:send(("x"):rep(1000), { block = false })
      g.sim:run "1ms"
    end
    local answer = why.blocked(g.ann)
    has(answer, "no room in mfc", "bob.mfc.max_credits is 10 MB, ann's is 100 KB")
    assert.same({ "bob" }, answer.who)
    assert.equal("bob.mfc.max_credits = \"100KB\"", answer.try[1])
    local scene = Scene.of(g.sim.world)
    scene.sim, scene.channels, scene.by_name = nil, { g.ann }, {}
    has(send.blocked(scene, g.ann), "left towards bob", "diff(ann, \"bob\")")
  end)

  it("finds a connection to one member that does not move", function()
    local g = group.new { with = { unicast = { window_messages = 10 } } }
    g.sim:pause "bob"
    while g.ann:send("x", { to = "bob", block = false }) do g.sim:run "1ms" end
    g.sim:run "100ms"
    has(why.blocked(g.ann), "ann cannot send to bob: no room in unicast", "bob is paused")
    has(why.not_purged(g.ann), "to bob", "bob is paused")
  end)
end)

describe("why.not_purged", function()
  it("says that nobody has been asked where only votes free, and the vote helps", function()
    local g = group.new {}
    g.ann:send "x"
    g.sim:run "100ms"
    local answer = why.not_purged(g.ann)
    has(answer, "held back by nobody: the next round of votes frees it", "ann.stable:gossip_now()",
      "20 s or so (interval)")
    try(g, answer)
    g.sim:run "1s"
    has(why.not_purged(g.ann), "ann keeps nothing")
  end)

  it("names in a crowd who is furthest behind, and stays short", function()
    local names = {}
    for index = 1, 40 do names[index] = "m" .. index end
    local g = group.new { names = names, with = { nakack = { retransmission = "ack" } } }
    g.sim:pause "m7"
    g.m1:send "x"
    g.sim:run "1s"
    local answer = why.not_purged(g.m1)
    assert.same({ "m7" }, answer.who)
    assert(#answer.evidence < 6, tostring(answer))
    g.sim:kill "m8"
    g.sim:partition({ "m1" }, { unpack(names, 2) })
    g.m1:send("now", { rsvp = true, wait = false, timeout = "60s" })
    g.sim:run "1s"
    has(why(g.m1), "waits for m2, m3, m4, m5, m6 and 34 more", "more, in its evidence")
    assert(#tostring(why(nil, g.m1)) < 5000)
  end)

  it("names who has not reported", function()
    local g = group.new { with = { nakack = { retransmission = "ack" } } }
    g.sim:pause "cho"
    g.ann:send "x"
    g.sim:run "1s"
    local answer = why.not_purged(g.ann)
    assert.same({ "cho" }, answer.who)
    has(answer, "held back by cho", "cho has reported #", "and no more for 1.0 s", "cho is paused")
  end)
end)

describe("why.suspected", function()
  it("says who heard whom when, and who suspects", function()
    local g = group.new { with = { fd_all = { timeout = "4s", interval = "1s" },
      verify_suspect = { timeout = "2s" } } }
    local answer = why.suspected("bob", g.ann)
    has(answer, "nobody suspects bob", "ann: last heard ", "cho: last heard ")
    assert.is_false(answer.stuck)
    g.sim:pause "bob"
    g.sim:run "5500ms"
    answer = why.suspected("bob", g.ann)
    has(answer, "bob is suspected by ann and cho: silent for ", "verify_suspect waits", "is paused")
    has(why(nil, g.ann), "bob is paused", "ann suspects bob")
  end)
end)

describe("why.not_joined", function()
  it("finds two groups at one place", function()
    local g = group.new {}
    g.sim:join("caht", { stack = "lan", name = "dee" })
    g.sim:run "3s"
    local dee = Scene.of(g.sim.world):member("dee", "caht")
    local answer = why.not_joined(dee)
    has(answer, "dee is alone", "ann, bob and cho are at the same place in another group, \"chat\"",
      "of another group on the same port (udp.bad_cluster)", "join \"chat\" there")
    assert.is_true(why.not_joined(g.ann).stuck == false)
  end)

  it("finds another port, and a cut", function()
    local g = group.new {}
    g.sim:join("chat", { stack = "lan", name = "dee",
      with = { udp = { group = "239.7.7.7:7601" } } })
    g.sim:run "3s"
    local dee = Scene.of(g.sim.world):member("dee", "chat")
    has(why.not_joined(dee), "ann is in the same group at another place, 239.7.7.7:7600",
      "give both the same udp.group")
    g.sim:partition({ "ann", "bob", "cho" }, { "eve" })
    local eve = g.sim:join("chat", { stack = "lan", name = "eve" })
    g.sim:run "100ms"
    has(why.not_joined(eve), "eve has not joined: state=discovering attempt=1",
      "eve and ann are cut off from each other", "sim:heal()")
  end)
end)

describe("why.settings", function()
  it("names who has not followed a toggle, and who does not answer for the group", function()
    local g = group.new {}
    g.sim:pause "bob"
    g.ann.nakack.retransmission = "ack"
    g.ann:send "x"
    g.sim:run "1s"
    local answer = why.settings(g.ann)
    has(answer, "ann.nakack is in ack mode since #", "bob has not followed", "bob is paused")
    assert.same({ "bob" }, answer.who)
    g.sim:resume "bob"
    g.sim:run "1s"
    has(why.settings(g.ann), "nothing that ann set waits for others")
    g.sim:pause "cho"
    g.ann.stack:set({ stable = { interval = "5s" } }, { all = true })
    g.sim:run "100ms"
    answer = why.settings(g.ann)
    has(answer, "ann has asked the group for 1 change", "cho is paused")
    assert.same({ "cho" }, answer.who)
  end)
end)

describe("why.no_state", function()
  it("says which giver does not give", function()
    local g = group.new { with = nil, stack = "state" }
    has(why.no_state(g.bob), "bob asks for no state", "it has no handler for one")
    g.bob:on("state", function() end)
    g.ann:on("state_request", function() neap.sleep "60s" return "s" end)
    g.sim:spawn(function() g.bob:get_state { from = "ann" } end)
    g.sim:run "1s"
    has(why.no_state(g.bob), "bob waits for a state from ann")
    g.sim:pause "ann"
    has(why.no_state(g.bob), "ann is paused", "sim:resume \"ann\"")
    local lan = group.new { names = { "ann", "bob" } }
    has(why.no_state(lan.ann), "its stack has no layer state_transfer")
  end)
end)

describe("a stack without membership", function()
  it("is told so, and is not stuck", function()
    local g = group.new { names = { "ann" }, stack = "bare" }
    g.sim:join("chat", { stack = "bare", name = "bob" })
    g.sim:run "1s"
    has(why(nil, g.ann), "nothing is stuck")
    for _, answer in ipairs { why.not_joined(g.ann), why.suspected("bob", g.ann) } do
      assert.is_false(answer.stuck)
      has(answer, "no layer gms")
    end
    has(why.message(g.ann, 1), "no layer nakack")
    has(why.not_purged(g.ann), "ann keeps nothing")
  end)
end)

describe("a layer in Lua", function()
  local function with(layer)
    return neap.stack(function(s) return s.extend("lan", { "Odd.", s.after("gms", layer {}) }) end)
  end

  it("that keeps a message is named with it", function()
    local keeper = neap.layer "keeper" {
      doc = "Keeps what says so.",
      each_up = function(self, m)
        if m.body == "keep" then self:hold(m) else self:pass_up(m) end
      end,
    }
    local g = group.new { stack = with(keeper) }
    g.ann:send("keep", { rsvp = true, wait = false, loopback = false, timeout = "60s" })
    g.sim:run "1s"
    has(why(g.ann), "waits for bob and cho", "layer keeper of bob holds 1 message, the first is of "
      .. "ann#", "trace { member = \"bob\", layer = \"keeper\" }")
  end)

  it("says only whose message it is, where nothing below has numbered it", function()
    local keeper = neap.layer "keeper" {
      doc = "Keeps what goes down.",
      each_down = function(self, m) self:pass_down(self:clone(self:hold(m))) end,
    }
    local g = group.new { names = { "ann" }, stack = neap.stack(function(s)
      return s.stack "kept" { "Kept.", keeper {}, s.ping {}, s.udp {} }
    end) }
    g.ann:send "x"
    g.sim:run "100ms"
    has(why(g.ann), "layer keeper of ann holds 1 message, the first is of ann\n")
  end)

  it("that raised is named with its error", function()
    local raiser = neap.layer "raiser" {
      doc = "Stumbles.",
      each_up = function(self, m)
        if m.body == "boom" then error "no such thing" end
        self:pass_up(m)
      end,
    }
    local g = group.new { stack = with(raiser) }
    for _, name in ipairs(g.names) do g[name]:on("error", function() end) end
    g.ann:send("boom", { to = "bob" })
    g.sim:run "1s"
    has(why(hangs(g)), "the stack of bob stands still: layer raiser stopped its stack",
      "mend raiser")
    has(why(nil, g.ann), "layer raiser stopped its stack")
  end)
end)

describe("why", function()
  it("leaves the run as it is", function()
    local function story(asks)
      local g = group.new {}
      g.sim:pause "bob"
      g.ann:send("now", { rsvp = true, wait = false })
      for i = 1, 20 do
        if asks then -- Before both send, in the other order.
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
    assert.equal(story(false), story(true))
  end)

  it("answers what is no member, and a member that is closed", function()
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
  it("says with whom a multicast is, and what became of its packets", function()
    local g = group.new {}
    local _, own = why.message(g.ann, 1), Scene.of(g.sim.world):stream(g.ann, "ann")
    local seqno = own.received + 1
    has(why.message(g.ann, seqno), ("ann has sent no #%d so far"):format(seqno))
    g.sim:drop { from = "ann", to = "cho", layer = "nakack", body = "lost", times = 1 }
    g.bob:on("message", function() neap.sleep "1s" end)
    g.ann:send "lost"
    g.ann:send "here"
    g.sim:run "1ms"
    local answer = why.message(g.ann, seqno)
    assert.same({ "bob", "cho" }, answer.who)
    has(answer, ("ann#%d: bob and cho are not done with it"):format(seqno), "bob has it",
      "cho lacks it", "ann keeps it")
    g.sim:run "5min"
    has(why.message(g.ann, seqno), ("ann#%d: everybody is done with it"):format(seqno),
      "ann has freed it")
    assert.has_error(function() why.message(g.ann) end)
  end)
end)
