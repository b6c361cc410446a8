-- The cause of a stall is at the top of every answer, whichever process it is in.

local Snapshot = require "neap.debug.why.snapshot"
local Survey = require "neap.debug.why.survey"
local from_own_process = require "support.fixtures.own_process"
local group = require "support.group"
local neap = require "neap"
local why = require "neap.why"

local function hang() neap.sleep "1h" end

local function drop(channel, when)
  assert(channel.stack:insert({ "drop", when = when }, { above = "udp" }))
end

-- Runs a query as the REPL of ann's process would.
local function live(g, query, ...)
  local arguments = { ... }
  return from_own_process(g, function()
    return Snapshot.with_survey(Survey.take(Snapshot.of(g.sim.world)), query, unpack(arguments))
  end)
end

-- `cause` is a text, or a list of alternatives.
local function assert_first(cause, answer)
  local text = tostring(answer)
  local top, is_found = text:match "^[^\n]*\n?[^\n]*\n?[^\n]*", false
  for _, wanted in ipairs(type(cause) == "table" and cause or { cause }) do
    is_found = is_found or top:find(wanted, 1, true)
  end
  assert(answer.stuck and is_found, text)
  assert(not text:find "not visible" and not text:find "admitted", text)
  for name in text:gmatch "(%a+): last heard" do
    assert(select(2, text:gsub(name .. ": last heard", "")) == 1, text)
  end
end

-- Checks why(), why(ann) and the given query, both simulated and live.
local function check(g, cause, query, ...)
  for _, answer in ipairs { why(nil, g.ann), why(g.ann), query(...), live(g, query, ...),
    from_own_process(g, why.group),
    from_own_process(g, function(ann) return why.group(ann, { only_this_member = true }) end) } do
    assert_first(cause, answer)
  end
end

local FAULTS = {
  { "a hung callback", "cho's callback", function(g) g.cho:on("message", hang) end },
  { "a drop rule", "layer drop of cho", function(g) drop(g.cho, "body=x") end },
  { "a stopped process", { "cho is paused", "cho did not answer" },
    function(g) g.sim:pause "cho" end },
  { "a closed barrier", "barrier of cho", function(g) g.cho.barrier:close() end },
  { "a state provider that hangs", "bob's \"state_request\" handler", function(g)
    g.bob:on("state_request", hang)
    g.cho:on("state", function() end)
    g.sim:spawn(function() g.cho:get_state { from = "bob" } end)
  end },
}

describe("why puts the cause first", function()
  it("if a state transfer buffers a multicast that nakack counts as applied #slow", function()
    local g = group.new { stack = "state" }
    FAULTS[#FAULTS][3](g)
    g.sim:run "10ms"
    g.ann:send "x"
    g.sim:run "1s"
    local seqno = g.ann.nakack:windows("ann")[1].received
    for _, answer in ipairs { why.message(g.ann, seqno), live(g, why.message, g.ann, seqno) } do
      assert_first("may still be buffered", answer)
      assert_first("cho is fetching the state", answer)
    end
  end)

  for _, fault in ipairs(FAULTS) do
    local function start()
      local g = group.new { stack = "state", with = { fd_all = { timeout = "60s" } } }
      fault[3](g)
      g.sim:run "10ms"
      return g
    end

    it("if synchronous sends wait for " .. fault[1] .. " #slow", function()
      local g, handle = start(), nil
      for _ = 1, 3 do handle = g.ann:send("x", { rsvp = true, wait = false, timeout = "60s" }) end
      g.sim:run "2s"
      assert_first(fault[2], live(g, why.not_purged, g.ann))
      check(g, fault[2], why, handle)
    end)

    it("if sends are blocked by " .. fault[1] .. " #slow", function()
      local g = start()
      g.ann:send "x"
      g.sim:spawn(function() while g.ann:send(("y"):rep(50000)) do end end)
      g.sim:run "3s"
      check(g, fault[2], why.blocked, g.ann)
    end)
  end

  it("if the state does not come", function()
    local g = group.new { stack = "state" }
    g.bob:on("state_request", hang)
    g.ann:on("state", function() end)
    g.sim:spawn(function() g.ann:get_state { from = "bob" } end)
    g.sim:run "2s"
    check(g, "bob's \"state_request\" handler", why.no_state, g.ann)
  end)

  it("if a flush does not end #slow", function()
    local g = group.new { stack = "vsync" }
    drop(g.cho, "layer=flush type=report")
    g.sim:spawn(function() g.ann:flush_group() end)
    g.sim:run "2s"
    check(g, "layer drop of cho", why.flush, g.ann)
  end)
end)

describe("why, while other messages flow,", function()
  for _, when in ipairs { "body=x", "layer=rsvp direction=down" } do
    for _, to in ipairs { false, "cho" } do
      local title = "calls a send to %s stalled behind the rule '%s' #slow"
      it(title:format(to or "all", when), group.modes(function()
        local g = group.new { with = { stable = { interval = "700ms" } } }
        g.sim:spawn(function()
          while g.ann:send("y", { to = to or nil }) do neap.sleep "7ms" end
        end)
        g.sim:run "1s"
        drop(g.cho, when)
        local handle = g.ann:send("x", { to = to or nil, rsvp = true, wait = false })
        g.sim:run "1100ms"
        for _ = 1, 10 do
          check(g, "layer drop of cho", why, handle)
          g.sim:run "230ms"
        end
      end))
    end
  end
end)
