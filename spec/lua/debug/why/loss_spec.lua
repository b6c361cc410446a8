-- why() and the log on links that lose packets, and why() on groups that are only busy.

local PRIVATE = require "neap.runtime.private"
local expect = require "support.expect"
local from_own_process = require "support.fixtures.own_process"
local group = require "support.group"
local neap = require "neap"
local why = require "neap.why"

local NAMES = { "ann", "bob", "cho", "dee" }

local function new_group(options)
  options = options or {}
  options.names, options.message = NAMES, options.message or function() end
  return group.new(options)
end

-- Each member sends 80 messages per second: multicasts, or unicasts to the member named `to`.
local function send_for(g, seconds, to)
  for _ = 1, seconds * 80 do
    for _, name in ipairs(NAMES) do g[name]:send("x", { to = to }) end
    g.sim:run "12500us"
  end
end

local function ask(g) return tostring(why(nil, g.ann)) end

local function assert_names_link(answer)
  local percent = tostring(answer):match "^bob loses about (%d+)%% of the messages from dee$"
  assert(percent and math.abs(percent - 10) <= 4, tostring(answer))
  assert.same({ false, "loss" }, { answer.stuck, answer.cause })
end

describe("why() with a lossy link", function()
  it("names it at every member and in the log, until the loss ends #slow", function()
    local g, records = new_group(), {}
    neap.log.configure { level = "warning", sink = function(_, record)
      if record.event == "lossy_link" then table.insert(records, record) end
    end }
    finally(function() neap.log.configure { level = false, sink = false } end)
    g.sim:set { from = "dee", to = "bob", loss = 0.1 }
    send_for(g, 12)
    for _, answer in ipairs { why(nil, g.ann), why(g.bob), why(g.dee),
      from_own_process(g, why.group) } do
      assert_names_link(answer)
    end
    assert.equal("cho is not stuck", tostring(why(g.cho)))
    assert.equal(1, #records)
    assert.same({ "bob", "dee" }, { records[1].member, records[1].peer })
    assert.matches("^about %d+%% of the messages from dee are lost$", records[1].text)
    g.sim:set { from = "dee", to = "bob", loss = 0 }
    g.sim:run "11s"
    assert.equal("nothing is stuck", ask(g))
  end)

  it("names a discard layer while it drops messages", function()
    local g = new_group { stack = neap.stack(function(s)
      return s.extend("lan", { s.before("udp", s.discard {}) })
    end) }
    g.bob.discard.up, g.dee.discard.down = 0.05, 0.1
    g.cho.stack:set { discard = { up = 0.5, from = "nobody" } }
    send_for(g, 1)
    g.sim:run "2s"
    for _, answer in ipairs { ask(g), tostring(from_own_process(g, why.group)) } do
      expect.has_all(answer, "bob.discard.up = 0\n", "dee.discard.down = 0",
        "layer discard of bob drops 5 % of its incoming messages (discard.up = 0.05)",
        "layer discard of dee drops 10 % of its outgoing messages (discard.down = 0.1)")
      assert.is_nil(answer:find "discard of cho")
    end
    g.bob.discard.up, g.dee.discard.down = 0, 0
    assert.is_nil(ask(g):find "discard")
  end)

  for _, mode in ipairs { "nak", "ack" } do
    for _, to in ipairs { false, "bob" } do
      local traffic = to and "unicasts" or "multicasts"
      it(("measures %s in %s mode #slow"):format(traffic, mode), function()
        local g = new_group {
          with = { nakack = { retransmission = mode }, unicast = { retransmission = mode } } }
        g.sim:set { from = "dee", to = "bob", loss = 0.1 }
        send_for(g, 14, to or nil)
        assert_names_link(why(nil, g.ann))
      end)
    end
  end

  it("names only the worst links if all lose messages #slow", function()
    local g = new_group { loss = 0.08 }
    g.sim:set { from = "dee", to = "bob", loss = 0.3 }
    send_for(g, 9)
    local answer = why(nil, g.ann)
    assert.matches("^bob loses about %d+%% of the messages from dee$", answer.summary)
    assert.same({ 6, "these are the worst of 12 lossy links" },
      { #answer.evidence, answer.evidence[6] })
  end)

  it("is not misled by duplicates, and notices when the loss falls #slow", function()
    local g = new_group()
    g.sim:set { from = "dee", to = "bob", loss = 0.1, duplicate = 0.1 }
    send_for(g, 8)
    assert_names_link(why(nil, g.ann))
    g.sim:set { from = "dee", to = "bob", loss = 0.005 }
    send_for(g, 16)
    assert.equal("nothing is stuck", ask(g))
  end)
end)

describe("why() blames no link for #slow", function()
  local function assert_quiet(g, seconds)
    for _ = 1, seconds do
      send_for(g, 1)
      assert.not_matches("of the messages from", ask(g))
    end
  end

  it("reordering and duplication", function()
    local g = new_group()
    g.sim:set { duplicate = 0.2 }
    g.sim:delay { from = "dee", to = "bob", layer = "nakack", by = "700ms", probability = 0.1 }
    assert_quiet(g, 15)
    assert(g.bob.nakack.spurious_xmits > 50)
  end)

  it("two outages", function()
    local g = new_group()
    for _, seconds in ipairs { 1, 0.05 } do
      g.sim:cut { from = "dee", to = "bob" }
      send_for(g, seconds)
      g.sim:heal()
      assert_quiet(g, 6)
    end
  end)

  it("a loss below the limit", function()
    local g = new_group { loss = 0.005 }
    assert_quiet(g, 40)
  end)

  it("single losses in light traffic", function()
    local g = new_group()
    for i = 1, 300 do
      g.sim:set { from = "dee", to = "bob", loss = i % 60 == 0 and 1 or 0 }
      g.dee:send "x"
      g.sim:run "100ms"
      assert.not_matches("of the messages from", ask(g))
    end
    assert(g.bob.nakack.repaired >= 4)
  end)

  it("an outage", function()
    local g = new_group()
    g.sim:partition({ "bob" }, { "ann", "cho", "dee" })
    send_for(g, 3)
    g.sim:heal()
    assert_quiet(g, 12)
    assert(g.bob.nakack.repaired > 600)
  end)

  it("a full socket buffer", function()
    local g = new_group { with = { udp = { receive_buffer = "64kB" } } }
    for _ = 1, 40 do
      g.sim:pause "bob"
      for _ = 1, 100 do
        g.dee:send(("x"):rep(1000))
        g.sim:run "1ms"
      end
      g.sim:resume "bob"
      g.sim:run "300ms"
      assert.not_matches("of the messages from", ask(g))
    end
    assert(g.bob.udp.receive_overflow > 100)
  end)

  it("a full application queue", function()
    local g = new_group()
    g.bob[PRIVATE].pointer.rx_limit = 2000
    g.bob:on("message", function() neap.sleep "5ms" end)
    for _ = 1, 60 do
      for _ = 1, 20 do g.dee:send(("x"):rep(600)) end
      g.sim:run "300ms"
      assert.not_matches("of the messages from", ask(g))
    end
    assert(g.bob.nakack.dropped_backpressure > 100)
  end)
end)

describe("why() for a healthy group under load", function()
  for _, stack in ipairs { "lan", "state", "tcp", "vsync", "total", "jgroups_udp",
    "jgroups_udp_new", "jgroups_tcp", "teaching", "bare", "raft" } do
    it(("prints one line on %s #slow"):format(stack), function()
      local sim, members = neap.sim { latency = "2ms" }, {}
      for index, name in ipairs(NAMES) do
        members[index] = sim:join("chat", { stack = stack, name = name,
          with = stack == "raft" and { raft = { voters = "ann,bob,cho,dee" } } or nil,
          on = { message = function() end } })
        sim:run "5s"
      end
      sim:set { capacity = "10MB" }
      for _, member in ipairs(members) do
        sim:spawn(function()
          for _ = 1, 5000 do member:send(("x"):rep(1000)) end
        end)
      end
      for _ = 1, 30 do
        sim:run "37ms"
        for _, answer in ipairs { why(nil, members[1]), why(members[2]) } do
          assert(not answer.stuck and not tostring(answer):find "\n", tostring(answer))
        end
      end
      sim:close()
    end)
  end
end)
