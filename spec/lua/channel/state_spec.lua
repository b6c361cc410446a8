-- State transfer when application handlers raise errors or misuse the API.

local state_group = require "support.state_group"
local neap = require "neap"

local function raise_error() error "the disk is full" end

describe("get_state", function()
  for _, part in ipairs { "begin", "chunk", "commit", "function" } do
    it(("fails and resumes delivery if the %s handler raises #slow"):format(part), function()
      for _, mode in ipairs { "applied", "barrier" } do
        local g, aborts = state_group.new { with = { state_transfer = { mode = mode } } }, 0
        g.bob:on("state", part == "function" and raise_error
          or { [part] = raise_error, abort = function() aborts = aborts + 1 end })
        local result = state_group.get(g, "bob")
        for n = 1, 5 do
          g.cho:send(tostring(n))
          g.sim:run "2ms"
        end
        g.sim:run "1s"
        assert.same({ code = "refused", detail = "the state handler raised an error" }, result)
        assert.equal(1, #g.errors)
        assert.equal(part == "function" and 0 or 1, aborts)
        assert.equal("1 2 3 4 5", g:received "bob")
        state_group.serve(g, "bob")
        state_group.assert_transferred(g, state_group.get(g, "bob"))
      end
    end)
  end

  for _, slow in ipairs { "begin", "chunk", "abort" } do
    it(("resumes delivery only after abort if the %s handler yields #slow"):format(slow), function()
      local g, calls, handlers = state_group.new {}, {}, {}
      for _, part in ipairs { "begin", "chunk", "commit", "abort" } do
        handlers[part] = function()
          neap.sleep(part == slow and "500ms" or "20ms")
          if part ~= "chunk" then calls[#calls + 1] = part end
        end
      end
      g.bob:on("state", handlers)
      g.bob:on("message", function(msg) calls[#calls + 1] = msg.body end)
      state_group.get(g, "bob", { from = "ann" })
      g:run "50ms".cho:send "message"
      g:run "50ms".sim:spawn(function() g.ann:leave { timeout = "1ms" } end)
      g:run "10s"
      assert.same({ "begin", "abort", "message" }, calls)
    end)
  end

  it("completes even if the progress callback raises", function()
    local g = state_group.new {}
    state_group.assert_transferred(g, state_group.get(g, "bob", { progress = raise_error }))
    assert.matches("the disk is full", g.errors[1])
  end)

  it("is refused if messages are queued and there is no message handler", function()
    local g = state_group.new {}
    g.bob:on("message", nil)
    g.ann:send "1"
    g.sim:run "10ms"
    local result = state_group.get(g, "bob")
    g.sim:run "1s"
    assert.equal("refused", result.code)
  end)

  it("turns to another provider if the first dies before its application sees the request",
    function()
      local g = state_group.new {}
      -- The provider acks the request in the turn that queues it for the application.
      g.ann.unicast.ack_threshold = 1
      local stop = g.sim:stop_when { member = "ann", layer = "udp", direction = "down" }
      local result = state_group.get(g, "bob")
      assert.is_nil((g.sim:run "1s"))
      assert.is_true(g.ann.state_transfer.providing)
      g.sim:stop_clear(stop)
      g.sim:kill "ann"
      state_group.assert_transferred(g, result)
    end)

  it("sends no request if the timeout is invalid, and treats 0 as no timeout", function()
    local g = state_group.new {}
    assert.is_false((g:call(function() return pcall(g.bob.get_state, g.bob, { timeout = "" }) end)))
    assert.equal(0, g.bob.state_transfer.requests_sent)
    state_group.assert_transferred(g, state_group.get(g, "bob", { timeout = 0 }))
  end)

  it("stops fetching at whichever stage the timeout expires", function()
    local g = state_group.new {}
    g.ann:on("state_request", function() return "small" end)
    for us = 1000, 3000, 250 do
      state_group.get(g, "bob", { timeout = us .. "us" })
      g.sim:run "1s"
      assert.is_false(g.bob.state_transfer.fetching)
    end
  end)

  -- A small state arrives completely, whatever the handlers do.
  for _, slow in ipairs { "begin", "chunk", "commit" } do
    it(("times out while the %s handler is suspended #slow"):format(slow), function()
      for _, stack in ipairs { "state", "vsync" } do
        local g, calls, handlers = state_group.new { stack = stack }, {}, {}
        for _, part in ipairs { "begin", "chunk", "commit", "abort" } do
          handlers[part] = function()
            if part == slow then neap.sleep "3s" end
            calls[#calls + 1] = part
          end
        end
        g.ann:on("state_request", function() return "small" end)
        g.bob:on("state", handlers)
        g.bob:on("message", function(msg) calls[#calls + 1] = msg.body end)
        local result = state_group.get(g, "bob", { timeout = "1s" })
        g:run "500ms".cho:send "message"
        g:run "600ms"
        assert.equal("timeout", result.code)
        assert.matches(('bob\'s "%s" handler'):format(slow), result.detail)
        g:run "3s"
        assert.equal(({ begin = "begin abort message", chunk = "begin chunk abort message",
          commit = "begin chunk commit message" })[slow], table.concat(calls, " "))
        state_group.serve(g, "ann")
        state_group.serve(g, "bob")
        state_group.assert_transferred(g, state_group.get(g, "bob"))
      end
    end)
  end

  it("times out if a failure waits behind a suspended handler", function()
    local g = state_group.new {}
    g.bob:on("state", { chunk = function() neap.sleep "1h" end })
    local result = state_group.get(g, "bob", { from = "ann", timeout = "1s" })
    g:run("100ms"):leave("ann"):run "1s"
    assert.equal("timeout", result.code)
  end)
end)

describe("a state provider", function()
  it("refuses until the abort handler of its own transfer has returned", function()
    local g = state_group.new {}
    state_group.assert_transferred(g, state_group.get(g, "bob"))
    g.bob:on("state", { chunk = function() neap.sleep "20ms" end,
      abort = function() neap.sleep "2s" end })
    state_group.get(g, "bob", { from = "ann", timeout = "100ms" })
    local result = state_group.get(g:run "500ms", "cho", { from = "bob" })
    g:run "5s"
    assert.matches("aborting a transfer of its own", result.detail)
    state_group.assert_transferred(g, state_group.get(g, "cho", { from = "bob" }))
  end)

  it("gets 'closed' from out:write after leaving the group", function()
    local g, code = state_group.new {}, nil
    g.ann:on("state_request", function(out)
      g.ann:leave()
      neap.sleep "1ms"
      code = select(2, out:write "more")
    end)
    state_group.assert_transferred(g, state_group.get(g, "bob"))
    assert.equal("closed", code)
  end)

  it("follows a change of chunk_size between two writes", function()
    local g, sizes = state_group.new {}, {}
    g.ann:on("state_request", function(out)
      out:write(("a"):rep(2000))
      g.ann.state_transfer.chunk_size = "400B"
      out:write(("b"):rep(800))
    end)
    g.bob:on("state", { chunk = function(text) table.insert(sizes, #text) end })
    state_group.get(g, "bob")
    g.sim:run "1s"
    assert.same({ 1000, 1000, 400, 400 }, sizes)
  end)

  it("gets an error from out:write for several strings", function()
    local g = state_group.new {}
    g.ann:on("state_request", function(out)
      out:write(("a"):gsub("a", "b")) -- The count of gsub is no part of the state.
      out:write("key", "=value")
    end)
    state_group.assert_transferred(g, state_group.get(g, "bob"))
    assert.matches("out:write: expected one string, got several", g.errors[1])
  end)

  it("gets an error from out:size if the size is not a number", function()
    local g = state_group.new {}
    g.ann:on("state_request", function(out) out:size "much" end)
    state_group.assert_transferred(g, state_group.get(g, "bob"))
    assert.matches("out:size: expected a non%-negative number", g.errors[1])
  end)
end)
