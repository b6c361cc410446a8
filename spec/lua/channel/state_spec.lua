-- state: what becomes of a transfer when the application makes a mistake.

local giving = require "support.state_group"
local neap = require "neap"

local function fails() error "the disk is full" end

describe("get_state", function()
  for _, part in ipairs { "begin", "chunk", "commit", "the function" } do
    it(("fails when %s raises, and all goes on as if nobody had asked"):format(part), function()
      for _, mode in ipairs { "applied", "barrier" } do
        local g, aborts = giving.new { with = { state_transfer = { mode = mode } } }, 0
        g.bob:on("state", part == "the function" and fails
          or { [part] = fails, abort = function() aborts = aborts + 1 end })
        local result = giving.get(g, "bob")
        for n = 1, 5 do
          g.cho:send(tostring(n))
          g.sim:run "2ms"
        end
        g.sim:run "1s"
        assert.same({ code = "refused", detail = "the handler for the state failed" }, result)
        assert.equal(1, #g.errors)
        assert.equal(part == "the function" and 0 or 1, aborts)
        assert.equal("1 2 3 4 5", g:got "bob")
        giving.serve(g, "bob")
        giving.whole(g, giving.get(g, "bob"))
      end
    end)
  end

  it("goes on when progress raises", function()
    local g = giving.new {}
    giving.whole(g, giving.get(g, "bob", { progress = fails }))
    assert.matches("the disk is full", g.errors[1])
  end)

  it("returns when messages wait for a handler", function()
    local g = giving.new {}
    g.bob:on("message", nil)
    g.ann:send "1"
    g.sim:run "10ms"
    local result = giving.get(g, "bob")
    g.sim:run "1s"
    assert.equal("refused", result.code)
  end)

  it("asks nobody when its time cannot be read, and has no limit with 0", function()
    local g = giving.new {}
    assert.is_false((g:call(function() return pcall(g.bob.get_state, g.bob, { timeout = "" }) end)))
    assert.equal(0, g.bob.state_transfer.asked)
    giving.whole(g, giving.get(g, "bob", { timeout = 0 }))
  end)

  it("leaves nothing held, whenever its time ends", function()
    local g = giving.new {}
    g.ann:on("state_request", function() return "small" end)
    for us = 1000, 3000, 250 do
      giving.get(g, "bob", { timeout = us .. "us" })
      g.sim:run "1s"
      assert.is_false(g.bob.state_transfer.fetching)
    end
  end)
end)

describe("who gives a state", function()
  it("is told that it has left, when it writes on", function()
    local g, code = giving.new {}, nil
    g.ann:on("state_request", function(out)
      g.ann:leave()
      neap.sleep "1ms"
      code = select(2, out:write "more")
    end)
    giving.whole(g, giving.get(g, "bob"))
    assert.equal("closed", code)
  end)

  it("is told what a size is", function()
    local g = giving.new {}
    g.ann:on("state_request", function(out) out:size "much" end)
    giving.whole(g, giving.get(g, "bob"))
    assert.matches("out:size takes a number", g.errors[1])
  end)
end)
