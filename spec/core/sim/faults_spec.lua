-- Fault rules drop, delay or duplicate single messages; the rest of the packet still arrives.

local neap = require "neap"

local MS = 1e6

local function new_group(options)
  local sim = neap.sim(options)
  local received, chans = { bob = {}, cho = {} }, {}
  for _, name in ipairs { "ann", "bob", "cho" } do
    local stack = "spec/support/fixtures/ordered.lua"
    chans[name] = sim:join("wire", { stack = stack, name = name, on = {
      message = function(m)
        if received[name] then table.insert(received[name], { at = sim:now(), body = m.body }) end
      end,
    } })
  end
  sim:run "1ms"
  return sim, chans, received
end

-- Sends the payloads without running the simulation in between, so that they share one packet.
local function send(sim, channel, ...)
  local list = { ... }
  sim:spawn(function()
    for _, body in ipairs(list) do assert(channel:send(body)) end
  end)
end

local function bodies(list)
  local texts = {}
  for index, entry in ipairs(list) do texts[index] = entry.body end
  return table.concat(texts, " ")
end

describe("fault rules", function()
  it("drop one message of a bundle on one link", function()
    local sim, chans, received = new_group { seed = 1, log = 100 }
    local id = sim:drop { from = "ann", to = "bob", layer = "fifo", seq = 1 }
    send(sim, chans.ann, "one", "two", "three")
    sim:run "20ms"
    assert.equal("one three", bodies(received.bob))
    assert.equal("one two three", bodies(received.cho))
    assert.equal(1, sim:hits(id))
    local packets = {}
    for _, entry in ipairs(sim:log()) do
      if entry.from == "ann" and entry.to ~= "ann" then packets[#packets + 1] = entry end
    end
    assert.equal(2, #packets) -- One packet per receiver: the rule does not split the bundle.
    assert(packets[1].modified and not packets[2].modified)
    assert.equal("fifo seq=0, 3 B | fifo seq=2, 5 B", packets[1].text)
  end)

  it("drop an inclusive range of seqnos", function()
    local sim, chans, received = new_group { seed = 1 }
    local id = sim:drop { to = "bob", layer = "fifo", seq = "1..2" }
    send(sim, chans.ann, "zero", "one", "two", "three")
    sim:run "20ms"
    assert.equal(2, sim:hits(id))
    assert.equal("zero", received.bob[1].body)
    assert.equal("three", received.bob[#received.bob].body)
    assert.equal(4, #received.cho)
  end)

  it("drop the whole packet when every message matches", function()
    local sim, chans, received = new_group { seed = 1 }
    local id = sim:drop { from = "ann", to = "bob" }
    send(sim, chans.ann, "one", "two")
    send(sim, chans.cho, "three")
    sim:run "20ms"
    assert.equal("three", bodies(received.bob))
    assert.equal(2, sim:hits(id))
    assert.equal(1, sim:counts().lost["dropped by a rule"])
  end)

  it("match the exact payload", function()
    local sim, chans, received = new_group { seed = 1 }
    sim:drop { body = "two", to = "cho" }
    send(sim, chans.ann, "one", "two", "twofold")
    sim:run "20ms"
    assert.equal("one twofold", bodies(received.cho))
    assert.equal("one two twofold", bodies(received.bob))
  end)

  it("stop firing after `times` hits or when cleared", function()
    local sim, chans, received = new_group { seed = 1 }
    local id = sim:drop { to = "bob", layer = "fifo", times = 2 }
    send(sim, chans.ann, "1", "2", "3")
    sim:run "20ms"
    assert.equal("3", bodies(received.bob))
    local other = sim:drop { to = "bob" }
    assert.is_true(sim:clear(other))
    assert.is_false(sim:clear(other))
    send(sim, chans.ann, "4")
    sim:run "20ms"
    assert.equal("3 4", bodies(received.bob))
    assert.equal(2, sim:hits(id))
    assert.equal(0, sim:hits(other))
  end)

  it("fire with the given probability without affecting random loss #slow", function()
    local function run(probability)
      local sim, chans, received = new_group { seed = 5, loss = 0.1 }
      local id
      if probability then id = sim:drop { to = "bob", probability = probability } end
      for n = 1, 1000 do
        send(sim, chans.ann, ("%04d"):format(n))
        sim:run "2ms"
      end
      sim:run "50ms"
      return received, id and sim:hits(id), sim:counts().lost["random loss"]
    end
    local plain, _, lost = run(nil)
    local with_rule, hits, lost_with_rule = run(0.3)
    -- The rule matches 30% of about 900 messages; allow 4 standard deviations.
    assert(hits > 220 and hits < 320, hits)
    assert.equal(lost, lost_with_rule)
    assert.equal(bodies(plain.cho), bodies(with_rule.cho))
    assert.equal(#plain.bob, #with_rule.bob + hits)
  end)

  it("deliver a delayed message separately from its bundle", function()
    local sim, chans, received = new_group { seed = 1 }
    sim:delay { body = "two", to = "bob", by = "10ms" }
    local sent = sim:now()
    send(sim, chans.ann, "one", "two")
    sim:run "50ms"
    assert.equal("one two", bodies(received.bob))
    assert.equal(1 * MS, received.bob[1].at - sent)
    assert.equal(11 * MS, received.bob[2].at - sent)
    assert.equal(1, sim:counts().delayed)
    assert.equal(0, sim:counts().lost["dropped by a rule"])
  end)

  it("duplicate a message", function()
    local sim, chans, received = new_group { seed = 1 }
    sim:duplicate { layer = "fifo", seq = 1, to = "bob", by = "3ms" }
    send(sim, chans.ann, "one", "two", "three")
    sim:run "50ms"
    assert.equal("one two three", bodies(received.bob))
    assert.equal(1, chans.bob.fifo.stale)
    assert.equal(0, chans.cho.fifo.stale)
  end)

  it("delay a message that an older rule has duplicated", function()
    local sim, chans, received = new_group { seed = 1 }
    sim:duplicate { body = "one", to = "bob", by = "30ms" }
    sim:delay { body = "one", to = "bob", by = "10ms" }
    send(sim, chans.ann, "one")
    sim:run "5ms"
    assert.equal("", bodies(received.bob))
    sim:run "10ms"
    assert.equal("one", bodies(received.bob))
    sim:run "30ms"
    assert.equal(1, chans.bob.fifo.stale)
  end)

  it("reject invalid options and suggest corrections", function()
    local sim = new_group { seed = 1 }
    local function error_of(rule)
      local ok, text = pcall(function() sim:drop(rule) end)
      assert.is_false(ok)
      return text
    end
    assert.matches("did you mean 'fifo'", error_of { layer = "fifi" }, 1, true)
    assert.matches("did you mean 'seqno'", error_of { layer = "nakack", seqnr = 5 }, 1, true)
    assert.matches("did you mean 'msg'", error_of { layer = "nakack", type = "mgs" }, 1, true)
    assert.matches("times", error_of { times = 0 }, 1, true)
    assert.matches("probability", error_of { probability = 2 }, 1, true)
    assert.has_error(function() sim:delay { body = "x" } end) -- The `by` option is missing.
  end)
end)
