-- channel:status, and what why says about the application. See also spec/system/status_spec.lua.

local build = require "support.build"
local has = require("support.expect").has_all
local jgroups_member = require "support.fixtures.jgroups_member"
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

  -- Makes each sender, by default ann, multicast 50 messages per second. They take turns.
  local function send_for(seconds, senders)
    senders = senders or { ann }
    sim:spawn(function()
      for _ = 1, seconds * 50 do
        for _, sender in ipairs(senders) do
          sender:send "x"
          neap.sleep(neap.duration(20 / #senders, "ms"))
        end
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

  it("shows no rate for an idle stack that has no timers #slow", function()
    local cho = sim:join("h", { stack = "bare", name = "cho", on = { message = ignore } })
    sim:run "1s"
    cho:send "x"
    sim:run "1s"
    assert.is_true(cho:status()[1].sent_per_second > 0)
    sim:run "6s"
    assert.equal(0, cho:status()[1].sent_per_second)
    sim:run "1h"
    send_for(3, { cho })
    assert.is_true(cho:status()[1].sent_per_second >= 50 * 3 / 5)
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
    assert.equal(0, ann:status()[2].handler_share)
  end)

  it("does not add up the callbacks that wait for different senders #slow", function()
    bob:on("message", function() neap.sleep "5ms" end)
    local senders = { ann, bob, join "cho", (join "dee") }
    sim:run "3s"
    send_for(6, senders)
    local row = ann:status()[2]
    assert.near(0.25, row.handler_share, 0.02)
    assert.near(0.005, row.handler_seconds, 0.0001)
    assert.equal("nothing is stuck", tostring(why(nil, ann)))
  end)

  it("adds them up if delivery is ordered #slow", function()
    local members = {}
    for index, name in ipairs { "cho", "dee" } do
      members[index] = sim:join("h", { stack = "total", name = name,
        on = { message = function() neap.sleep "7ms" end } })
    end
    sim:run "3s"
    send_for(6, members)
    assert.near(0.7, members[1]:status()[1].handler_share, 0.02)
  end)

  it("puts an overloaded handler, where it waits, before the stalls that it causes", function()
    local line = debug.getinfo(1, "l").currentline + 2
    bob:on("message", function()
      neap.sleep "40ms"
    end)
    bob:serve("get", ignore)
    sim:spawn(function()
      neap.sleep "5s"
      ann:call("bob", "get")
    end)
    send_for(8)
    local answer = why(nil, ann)
    assert.is_true(answer.stuck)
    has(answer.summary, 'the "message" handler at ', "status_spec.lua:" .. line, "40ms per message")
    assert.equal('tasks "bob"', answer.try[1])
  end)

  it("does not blame the message handler for a service that waits", function()
    bob:serve("poll", function() neap.sleep "3s" end)
    sim:spawn(function() repeat until select(2, ann:call("bob", "poll")) end)
    send_for(7)
    assert.equal(0, ann:status()[2].handler_share)
    assert.same({ "nothing is stuck" }, { why(nil, ann).summary, why(nil, ann).cause })
  end)

  it("counts the error of another coroutine for its member only", function()
    local line = debug.getinfo(1, "l").currentline + 1
    bob:on("message", function() neap.spawn(function() error("no feed", 0) end) end)
    ann:send "x"
    assert.is_false((pcall(sim.run, sim, "1s")))
    local rows = ann:status()
    assert.same({ 0, 1 }, { rows[1].handler_errors, rows[2].handler_errors })
    has(why(nil, ann).summary, "bob has raised 1 error", ("spec.lua:%d: no feed"):format(line))
  end)

  it("counts the errors of handlers and services, which why forgets after a while", function()
    bob:on("message", function() error "disk is full" end)
    bob:serve("get", function() error { message = "no such key" } end)
    send_for(1)
    local answer = why(nil, ann)
    assert.same({ "handler error", { "bob" } }, { answer.cause, answer.responsible })
    has(answer.summary, "bob has raised 50 errors", "disk is full")
    sim:spawn(function() ann:call("bob", "get") end)
    sim:run "1s"
    has(why(bob).summary, "51 errors", ": no such key", "status_spec.lua:")
    assert.equal(51, metric(bob, "handler_errors_total"))
    sim:run "301s"
    assert.is_nil(why(nil, ann).cause)
    assert.equal(51, ann:status()[2].handler_errors)
  end)

  it("finds a view handler or a service that stays suspended", function()
    ann:on("view", function() neap.sleep "1h" end)
    bob:serve("get", function() neap.sleep "1h" end)
    for _ = 1, 9 do sim:spawn(function() ann:call("bob", "get") end) end
    join "cho"
    sim:run "10s"
    for _, text in ipairs { tostring(ann:status()), tostring(why(nil, ann)) } do
      has(text, "ann's \"view\" handler has not returned", "bob's service 'get' has not returned",
        "status_spec.lua:", "(the oldest of 9)")
      assert.equal(2, select(2, text:gsub("has not returned", "")))
    end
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
    has(tostring(ann:status()), " excluded cho ")
    has(tostring(why(nil, ann)), " excluded cho ")
  end)

  it("forgets an exclusion once the member is back, even if it then leaves", function()
    join "cho"
    sim:run "3s"
    sim:kill "cho"
    sim:run "30s"
    local cho = join "cho"
    sim:run "3s"
    sim:spawn(function() cho:leave() end)
    sim:run "3s"
    assert.is_nil(tostring(ann:status()):find "excluded")
    assert.matches("bob excluded cho [^\n]*; it has returned", tostring(why(nil, ann)))
  end)

  it("takes an exclusion for healed if the member has been excluded again", function()
    join "cho"
    sim:run "3s"
    sim:kill "cho"
    sim:run "30s"
    join "cho"
    sim:run "3s"
    sim:spawn(function() bob:leave() end)
    sim:run "3s"
    sim:kill "cho"
    sim:run "30s"
    local text = tostring(why(nil, ann))
    assert.matches("^ann excluded cho [^\n]*; it has not returned", text)
    assert.matches("bob excluded cho [^\n]*; it has returned", text)
  end)

  it("says that a JGroups member cannot be asked", function()
    local fay = jgroups_member.new(sim, "fay", "g")
    fay:join((ann:view().addresses[1]))
    sim:run "3s"
    has(ann:status()[3].problem, "a JGroups member")
    fay:stop()
  end)
end)

it("status() has a row for a simulated program that has ended before joining #slow", function()
  local path = build.write("status/early.lua", [[
    local neap = require "neap"
    if arg[1] == "bob" then return end
    neap.run(function() neap.join("g", { stack = "lan" }) end)
  ]])
  local text = build.run(("echo 'status()' | %s repl --program %s"):format(build.neap, path))
  has(text, "\n  bob   its program has ended\n  cho ")
end)
