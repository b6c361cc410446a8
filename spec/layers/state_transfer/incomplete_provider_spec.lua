-- A provider's digest also covers the multicasts from before its join or merge, which its state
-- lacks. The requester must not skip those, and above all not confirm them, in favour of the state.

local group = require "support.group"

-- Makes a member's state the list of the bodies that it has received.
local function keep_state(g, name)
  g[name]:on("state_request", function() return g:received(name) end)
  g[name]:on("state", function(text) table.insert(g.logs[name], ("state(%s)"):format(text)) end)
end

local function new_group(mode, names)
  local g = group.empty { stack = "state", with = { state_transfer = { mode = mode } } }
  return g:form(names)
end

-- Sends a synchronous multicast from bob that does not reach cho. Returns the rule and the handle.
local function send_past_cho(g)
  local rule = g.sim:drop { layer = "nakack", from = "bob", to = "cho" }
  local handle = assert(g.bob:send("m", { rsvp = "delivery", wait = false, timeout = "5min" }))
  g:run "100ms"
  return rule, handle
end

local function assert_delivered_before_state(g, provider, rule, handle)
  keep_state(g, "cho")
  g.logs.cho = {}
  g.sim:spawn(function() assert(g.cho:get_state { from = provider }) end)
  g:run "1s"
  g.sim:clear(rule)
  assert.is_true((g:call(function() return handle:wait() end)))
  g:run_until(function() return g:log "cho":find "state" end)
  assert.equal("m state()", g:log "cho")
end

for _, mode in ipairs { "applied", "barrier" } do
  describe("in mode " .. mode .. ", a requester delivers a multicast that the provider", function()
    it("lacks because it joined later #slow", group.seeds(function()
      local g = new_group(mode, { "ann", "bob", "cho" })
      local rule, handle = send_past_cho(g)
      keep_state(g:form { "dee" }, "dee")
      assert_delivered_before_state(g, "dee", rule, handle)
    end))

    it("lost when it took the state of a joiner", group.seeds(function()
      local g = new_group(mode, { "ann", "bob", "cho" })
      local rule, handle = send_past_cho(g)
      keep_state(g:form { "dee" }, "dee")
      keep_state(g, "ann")
      assert(g:call(function() return g.ann:get_state { from = "dee" } end))
      g.bodies.ann = {}
      assert_delivered_before_state(g, "ann", rule, handle)
    end))

    it("missed in a partition #slow", group.seeds(function()
      local g = new_group(mode, { "ann", "bob", "cho", "dee" })
      g.sim:partition({ "ann", "bob", "cho" }, { "dee" })
      g:run_until(function() return g:agrees { "ann", "bob", "cho" } and g:agrees { "dee" } end)
      local rule, handle = send_past_cho(g)
      g.sim:heal()
      g:wait({ "ann", "bob", "cho", "dee" }, 60e9)
      keep_state(g, "dee")
      assert_delivered_before_state(g, "dee", rule, handle)
    end))
  end)
end
