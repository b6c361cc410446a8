-- state: what becomes of a transfer when the application makes a mistake.

local state_group = require "support.state_group"
local neap = require "neap"

local function fails() error "the disk is full" end

describe("get_state", function()
  for _, part in ipairs { "begin", "chunk", "commit", "the function" } do
    it(("fails when %s raises, and all goes on as if nobody had asked"):format(part), function()
      for _, mode in ipairs { "applied", "barrier" } do
        local g, aborts = state_group.new { with = { state_transfer = { mode = mode } } }, 0
        g.bob:on("state", part == "the function" and fails
          or { [part] = fails, abort = function() aborts = aborts + 1 end })
        local result = state_group.get(g, "bob")
        for n = 1, 5 do
          g.cho:send(tostring(n))
          g.sim:run "2ms"
        end
        g.sim:run "1s"
        assert.same({ code = "refused", detail = "the state handler raised an error" }, result)
        assert.equal(1, #g.errors)
        assert.equal(part == "the function" and 0 or 1, aborts)
        assert.equal("1 2 3 4 5", g:got "bob")
        state_group.serve(g, "bob")
        state_group.assert_transferred(g, state_group.get(g, "bob"))
      end
    end)
  end

  it("goes on when progress raises", function()
    local g = state_group.new {}
    state_group.assert_transferred(g, state_group.get(g, "bob", { progress = fails }))
    assert.matches("the disk is full", g.errors[1])
  end)

  it("returns when messages wait for a handler", function()
    local g = state_group.new {}
    g.bob:on("message", nil)
    g.ann:send "1"
    g.sim:run "10ms"
    local result = state_group.get(g, "bob")
    g.sim:run "1s"
    assert.equal("refused", result.code)
  end)

  it("asks nobody when its time cannot be read, and has no limit with 0", function()
    local g = state_group.new {}
    assert.is_false((g:call(function() return pcall(g.bob.get_state, g.bob, { timeout = "" }) end)))
    assert.equal(0, g.bob.state_transfer.requests_sent)
    state_group.assert_transferred(g, state_group.get(g, "bob", { timeout = 0 }))
  end)

  it("leaves nothing held, whenever its time ends", function()
    local g = state_group.new {}
    g.ann:on("state_request", function() return "small" end)
    for us = 1000, 3000, 250 do
      state_group.get(g, "bob", { timeout = us .. "us" })
      g.sim:run "1s"
      assert.is_false(g.bob.state_transfer.fetching)
    end
  end)
end)

describe("who gives a state", function()
  it("is told that it has left, when it writes on", function()
    local g, code = state_group.new {}, nil
    g.ann:on("state_request", function(out)
      g.ann:leave()
      neap.sleep "1ms"
      code = select(2, out:write "more")
    end)
    state_group.assert_transferred(g, state_group.get(g, "bob"))
    assert.equal("closed", code)
  end)

  it("is told what a size is", function()
    local g = state_group.new {}
    g.ann:on("state_request", function(out) out:size "much" end)
    state_group.assert_transferred(g, state_group.get(g, "bob"))
    assert.matches("out:size: expected a non%-negative number", g.errors[1])
  end)
end)
