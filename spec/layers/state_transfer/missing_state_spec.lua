-- A joiner that has failed to fetch the state does not pass its empty one off as the group's.

local group = require "support.group"
local neap = require "neap"

-- Returns a group in which only the founder ann has the state, which takes a second to read. The
-- first get_state of the others has timed out.
local function new(stack)
  local g = group.new { stack = stack, lacks_state = true }
  g.states = { ann = "full", bob = "empty", cho = "empty" }
  for _, name in ipairs(g.names) do
    g[name]:on("state", function(text) g.states[name] = text end)
    g[name]:on("state_request", function()
      if name == "ann" then neap.sleep "1s" end
      return g.states[name]
    end)
    g:call(function() return g[name]:get_state { timeout = "1us", from = "ann" } end)
  end
  return g:run "2s"
end

local function fetch(g, name, options)
  return g:call(function() return g[name]:get_state(options) end)
end

for _, stack in ipairs { "state", "total" } do
  it("lets a joiner fetch while its handler runs and it is asked, on " .. stack .. " #slow",
    function()
    local g, refusal = new(stack), nil
    g.bob:on("message", function() neap.sleep "2s" end)
    g.ann:send "x"
    g:run "100ms".sim:spawn(function() refusal = { g.cho:get_state { from = "bob" } } end)
    assert(fetch(g:run "500ms", "bob"))
    assert.equal("refused", refusal[2])
    assert.same({ ann = "full", bob = "full", cho = "empty" }, g.states)
    g:close()
  end)

  describe("a member whose fetch has failed, on " .. stack, function()
    local g
    before_each(function() g = new(stack) end)
    after_each(function() g:close() end)

    local function time_out(name)
      assert.equal("timeout", select(2, fetch(g, name, { timeout = "100ms" })))
      g:run "2s"
    end

    it("provides no state to another joiner when the provider crashes", function()
      local codes = {}
      for _, name in ipairs { "bob", "cho" } do
        g.sim:spawn(function() codes[name] = select(2, g[name]:get_state()) end)
      end
      g:run "500ms".sim:kill "ann"
      g:run "1min"
      assert.same({ bob = "refused", cho = "refused" }, codes)
      assert.same({ nil, "refused", "the state provider has failed to fetch the state itself" },
        { fetch(g, "cho") })
    end)

    it("has not taken the state of a later joiner because the provider was slow", function()
      g.ann.state_transfer.drain_timeout = "2s"
      g.ann:on("state_request", function() neap.sleep "1h" end)
      g.states.bob = "old"
      assert.same({ nil, "timeout", 'the "state_request" handler at ann has not finished' },
        { fetch(g, "bob") })
      assert.equal("old", g.states.bob)
    end)

    it("provides the state once a retry has succeeded", function()
      time_out "bob"
      assert.is_nil((fetch(g, "cho", { from = "bob" })))
      assert(fetch(g, "bob"))
      assert(fetch(g, "cho", { from = "bob" }))
      assert.equal("full", g.states.cho)
    end)

    it("fails when it is alone, until it names itself as the provider", function()
      time_out "bob"
      g.sim:kill "ann"
      g.sim:kill "cho"
      local ok, code, detail = fetch(g:run "1min", "bob")
      assert.same({ nil, "no answer" }, { ok, code })
      assert.matches("name this member as the provider", detail)
      assert(fetch(g, "bob", { from = g.bob.address }))
      assert(fetch(g, "bob"))
    end)

    it("gets the state after a merge if it retries without a pause", function()
      time_out "bob"
      g.sim:partition({ "ann", "cho" }, { "bob" })
      g:run "2min".sim:spawn(function()
        for _ = 1, 1000 do
          if g.bob:get_state() then return end
        end
      end)
      g:run "1s".sim:heal()
      g:run "1min"
      assert.equal("full", g.states.bob)
    end)

    it("provides a state that it has declared valid", function()
      time_out "bob"
      g.states.bob = "from disk"
      assert(fetch(g, "bob", { from = "bob" }))
      assert(fetch(g, "cho", { from = "bob" }))
      assert.equal("from disk", g.states.cho)
    end)

    it("still provides a state that it has founded or fetched before", function()
      assert(fetch(g, "bob"))
      for name, other in pairs { ann = "bob", bob = "ann" } do
        g[other]:on("state_request", nil)
        assert.is_nil((fetch(g, name, { from = other })))
        g[other]:on("state_request", function() return g.states[other] end)
        assert(fetch(g, other, { from = name }))
      end
    end)

    it("gets no state from a merge", function()
      g.sim:partition({ "ann" }, { "bob", "cho" })
      g:run "2min".sim:heal()
      g:run "1min"
      assert.equal("refused", select(2, fetch(g, "cho", { from = "bob" })))
    end)
  end)
end
