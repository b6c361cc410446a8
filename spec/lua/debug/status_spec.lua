-- channel:status, and what why says about the application. See also spec/system/status_spec.lua.

local has = require("support.expect").has_all
local neap = require "neap"
local prometheus = require "support.prometheus"
local why = require "neap.why"

local function ignore() end

describe("the status of a simulated group", function()
  local sim, ann, bob

  local function join(name, stack)
    return sim:join("g", { stack = stack or "lan", name = name,
      on = { message = ignore, error = ignore } })
  end

  -- Makes ann multicast 50 messages per second.
  local function send_for(seconds)
    sim:spawn(function()
      for _ = 1, seconds * 50 do
        ann:send "x"
        neap.sleep "20ms"
      end
    end)
    sim:run(seconds .. "s")
  end

  local function metric(channel, name)
    local series = ('neap_channel_%s{group="g",member="%s"}'):format(name, channel.name)
    return prometheus.parse(neap.metrics.text(channel))[series]
  end

  before_each(function()
    sim = neap.sim { seed = 1 }
    ann, bob = join "ann", join "bob"
    sim:run "3s"
  end)
  after_each(function() sim:close() end)

  it("has recent rates, and no lag or heap", function()
    send_for(7)
    local rows = ann:status()
    assert.near(50, rows[1].sent_per_second, 1)
    assert.near(50, rows[2].received_per_second, 1)
    assert.same({ 0, 0 }, { rows[1].received_per_second, rows[2].sent_per_second })
    assert.same({ 350, 350 }, { metric(ann, "sent_messages_total"),
      metric(bob, "received_messages_total") })
    assert.is_nil(rows[1].heap_bytes or rows[1].loop_lag_seconds or metric(ann, "lua_heap_bytes"))
    assert.same({}, rows[2].warnings)
    sim:run "6s"
    assert.equal(0, ann:status()[1].sent_per_second)
  end)

  it("shows no rate for an idle stack that has no timers", function()
    local cho = sim:join("h", { stack = "bare", name = "cho", on = { message = ignore } })
    sim:run "1s"
    cho:send "x"
    sim:run "1s"
    assert.is_true(cho:status()[1].sent_per_second > 0)
    sim:run "6s"
    assert.equal(0, cho:status()[1].sent_per_second)
  end)

  it("names a slow handler for as long as it is slow", function()
    local line = debug.getinfo(1, "l").currentline + 1
    bob:on("message", function() neap.sleep "15ms" end)
    send_for(7)
    local row = ann:status()[2]
    assert.near(0.75, row.handler_share, 0.02)
    assert.near(0.015, row.handler_seconds, 0.001)
    assert.near(350 * 0.015, metric(bob, "handler_seconds_total"), 0.02)
    has(row.warnings[1], "bob's handlers are busy 75 %", "status_spec.lua:" .. line)
    assert.equal(row.warnings[1], why(nil, ann).summary)
    sim:run "6s"
    assert.is_nil(why(nil, ann).cause)
  end)

  it("counts the errors of handlers and services, which why forgets after a while", function()
    bob:on("message", function() error "disk is full" end)
    bob:serve("get", function() error { message = "no such key" } end)
    send_for(1)
    local answer = why(nil, ann)
    assert.same({ "handler error", { "bob" } }, { answer.cause, answer.responsible })
    has(answer.summary, "bob's handlers have raised 50 errors", "disk is full")
    sim:spawn(function() ann:call("bob", "get") end)
    sim:run "1s"
    has(why(bob).summary, "51 errors", "no such key (in the function at ", "status_spec.lua:")
    assert.equal(51, metric(bob, "handler_errors_total"))
    sim:run "301s"
    assert.is_nil(why(nil, ann).cause)
    has(tostring(ann:status()), "bob's handlers have raised 51 errors")
  end)

  it("finds a view handler or a service that stays suspended", function()
    ann:on("view", function() neap.sleep "1h" end)
    bob:serve("get", function() neap.sleep "1h" end)
    sim:spawn(function() ann:call("bob", "get") end)
    join "cho"
    sim:run "10s"
    for _, text in ipairs { tostring(ann:status()), tostring(why(nil, ann)) } do
      has(text, "ann's \"view\" handler has not returned", "bob's service 'get' has not returned",
        "status_spec.lua:")
    end
    assert.equal(1, ann:status()[1].handler_share)
  end)

  it("names a member that retransmits much", function()
    sim:set { from = "ann", to = "bob", loss = 0.2 }
    send_for(6)
    has(ann:status()[1].warnings[1], "ann retransmits")
  end)

  it("says that a member is paused, killed or excluded", function()
    join "cho"
    sim:run "3s"
    sim:pause "cho"
    has(tostring(ann:status()), "\n  cho   paused")
    sim:kill "cho"
    has(tostring(ann:status()), "\n  cho   killed")
    sim:run "30s"
    assert.equal(2, #ann:status())
    has(tostring(ann:status()), "\ncho was excluded ")
  end)
end)
