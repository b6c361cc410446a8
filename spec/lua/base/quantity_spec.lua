-- Durations and sizes: parsing, formatting and operators.

local fails = require("support.expect").fails
local neap = require "neap"
local quantity = require "neap.base.quantity"

local function time(text) return quantity.time(quantity.ns(text)) end
local function size(text) return quantity.size(quantity.bytes(text)) end

describe("a computed duration", function()
  it("is made from a number and a unit", function()
    assert.equal(1500, neap.duration(1499.5).ns)
    assert.equal(33333333, neap.duration(100 / 3, "ms").ns)
    assert.equal(2 ^ 53 - 1, neap.duration(2 ^ 53 - 1).ns)
    assert.equal(7, neap.duration(7ULL).ns)
    assert.equal("100ms", tostring(neap.duration(neap.duration "50ms") * 2))
  end)

  it("is 0 only if the number is", function()
    assert.same({ 0, 0 }, { neap.duration(0).ns, neap.duration(-1 / math.huge).ns })
    assert.same({ 1, 1, 1 },
      { neap.duration(1e-9).ns, (time "1s" * 1e-30).ns, quantity.ns(1e-300 .. "ms") })
  end)

  it("is rejected if it is negative, too large or not a number", function()
    fails("duration is negative", neap.duration, -1)
    fails("duration is too large", neap.duration, math.huge, "s")
    fails("duration is not a number", neap.duration, 0 / 0)
    fails("duration is too large", function() return neap.duration "1e19ns" + "1e19ns" end)
    fails("expected a unit such as \"ms\", got 'm'", neap.duration, 1, "m")
    fails("expected a unit", neap.duration, 1, "0ms")
    fails("a unit needs a number", neap.duration, "1s", "ms")
    fails("expected a duration", neap.duration)
    fails("neap.duration converts a number", quantity.ns, 5e6)
    fails("it cannot be negative", quantity.ns, -0.5 .. "ms")
    fails("cannot read \"infms\"", quantity.ns, math.huge .. "ms")
  end)

  for _, given in ipairs { 1000 / 3 .. "ms", neap.duration(1000 / 3, "ms") } do
    it("is accepted as a " .. type(given) .. " wherever a duration is #slow", function()
      local NS, fired = 333333333, nil
      local stub = neap.layer "duration_stub" { doc = "Starts a timer.",
        attrs = { neap.param { "pause", unit = "ns", default = given, live = "now", doc = "." } },
        open = function(self) self:after(given, function() fired = self:now() end) end }
      local stack = neap.stack(function(s)
        return s.extend("lan", { s.before("udp", stub {}), s.stable { interval = given } })
      end)
      local sim, slept = neap.sim { jitter = given, record = true }, nil
      local ann = sim:join("g", { stack = stack, with = { gms = { leave_timeout = given } } })
      ann:on("message", function() end)
      sim:delay { to = ann, by = given }
      sim:dns { name = "a.test", delay = given }
      sim:spawn(function()
        neap.sleep(given)
        slept = neap.now()
      end)
      sim:run(given)
      assert.same({ NS, NS, NS }, { sim:now(), slept, fired })
      sim:run "5s"
      ann.rsvp.timeout = given
      assert.same({ NS, NS, NS, NS }, { ann.duration_stub.pause.ns, ann.stable.interval.ns,
        ann.gms.leave_timeout.ns, ann.rsvp.timeout.ns })
      local handle = ann:send("x", { rsvp = true, wait = false, timeout = given })
      assert(sim:run_until(function() return #handle.missing == 0 end, given))
      assert(ann.stack:set({ stable = { interval = given } },
        { all = true, wait = false, timeout = given }))
      assert(ann.stable:suspend(given))
      assert.equal(NS, require("neap.scenario").at(given) { "heal" }.at)
      sim:close()
    end)
  end
end)

describe("quantity", function()
  it("formats values so that they parse back exactly", function()
    for _, text in ipairs { "20s", "500ms", "1.5s", "7us", "3ns", "2min", "1h" } do
      assert.equal(text, tostring(time(text)))
    end
    for _, text in ipairs { "4MB", "1KB", "500B", "64KiB", "2GB" } do
      assert.equal(text, tostring(size(text)))
    end
  end)

  it("parses units case-insensitively", function()
    assert.equal(quantity.bytes "4MB", quantity.bytes "4mb")
    assert.equal(quantity.bytes "2MiB", quantity.bytes "2mib")
    assert.equal(quantity.ns "5S", quantity.ns "5s")
  end)

  it("exposes the value in its base unit", function()
    assert.equal(20e9, time("20s").ns)
    assert.equal(4e6, size("4MB").bytes)
    assert.equal(65536, size("64KiB").bytes)
  end)

  it("compares with quantities and strings of the same kind", function()
    assert.is_true(time "1s" > time "999ms")
    assert.is_true(time "1s" >= "1s")
    assert.is_true(time "1s" == time "1000ms")
    assert.is_true(time "1s" == "1s")
    assert.is_false(time "1s" == "1KB")
    assert.is_true(size "1KB" < "1KiB")
    assert.is_true(time "1s" > 0)
  end)

  it("supports arithmetic and concatenation", function()
    assert.equal("40s", tostring(time "20s" * 2))
    assert.equal("40s", tostring(2 * time "20s"))
    assert.equal("20.5s", tostring(time "20s" + "500ms"))
    assert.equal("19.5s", tostring(time "20s" - "500ms"))
    assert.equal("5s", tostring(time "20s" / 4))
    assert.equal(4, time "20s" / "5s")
    assert.equal("limit 20s", "limit " .. time "20s")
  end)

  it("rejects negative results", function()
    fails("negative", function() return time "1s" - "2s" end)
    fails("negative", function() return time "1s" * -1 end)
  end)

  it("rejects plain numbers and mismatched units", function()
    fails('duration 5 needs a unit, as in "50ms"', function() return time "1s" + 5 end)
    fails('size 5 needs a unit, as in "4MB"', function() return size "1KB" < 5 end)
    fails("cannot read", function() return time "1s" + "2m" end)
    fails("got size 1KB", function() return time "1s" + size "1KB" end)
    fails("no field 'bytes'", function() return time("1s").bytes end)
  end)

  it("raises errors at the caller's line", function()
    local ok, problem = pcall(function() return time "1s" + 5 end)
    assert.is_false(ok)
    assert.truthy(problem:match "quantity_spec.lua:%d+: ")
  end)

  it("does not round integers above 2^53", function()
    assert.equal("number", type(quantity.exact(2ULL ^ 53)))
    assert.equal("cdata", type(quantity.exact(9007199254740993ULL)))
    assert.is_true(quantity.exact(9007199254740993ULL) == 9007199254740993ULL)
  end)

  it("is accepted as an argument and as a parameter value", function()
    local sim = neap.sim { seed = 1 }
    local ann = sim:join("g", { stack = "teaching", name = "ann" })
    sim:run(time "5ms")
    assert.equal(5e6, sim:now())
    ann.fifo.gap_timeout = ann.fifo.gap_timeout * 2
    assert.equal("40ms", tostring(ann.fifo.gap_timeout))
  end)
end)

describe("an integer above 2^53", function()
  local exact = require("neap.base.quantity").exact

  it("is the same table key whenever it is read, and keeps its sign", function()
    local keys = { [exact(2ULL ^ 60 + 1)] = "positive", [exact(-(2LL ^ 60) - 1)] = "negative" }
    collectgarbage()
    for _ = 1, 200 do -- Enough for the loop to be compiled.
      assert.equal("positive", keys[exact(2LL ^ 60 + 1)])
      assert.equal("negative", keys[exact(-(2LL ^ 60) - 1)])
      assert.is_nil(keys[exact(2ULL ^ 60)])
    end
    assert.same({ -5, 2 ^ 53 }, { exact(-5LL), exact(2ULL ^ 53) })
  end)

  it("is freed when the program no longer holds it #slow", function()
    local function read_many(first)
      for n = first, first + 1e5 do exact(2ULL ^ 60 + n) end
      for _ = 1, 4 do collectgarbage() end
      return collectgarbage "count"
    end
    local before = read_many(0)
    for round = 1, 3 do read_many(round * 1e6) end
    assert.is_true(read_many(4e6) - before < 8000) -- In kB. Keeping them would take over 40 MB.
  end)

  it("is one key in messages, operations, stack:applied and RPC values", function()
    local serialize, seqnos = require "neap.base.serialize", {}
    local g = require("support.group").new { names = { "ann" },
      with = { nakack = { first_seqno = "1000000000000000001" } },
      message = function(_, _, msg) seqnos[msg.seqno] = msg.body end }
    g.ann:send "x"
    g.sim:run "1s"
    local applied = g.ann.stack:applied().ann
    assert.equal("x", seqnos[applied])
    assert.equal("x", seqnos[g.ann.nakack:windows():get("ann").applied])
    assert.equal("x", seqnos[serialize.read(serialize.write(applied))])
  end)
end)
