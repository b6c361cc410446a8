-- Asking other members: each has a result, whatever it does.

local group = require "support.group"
local has = require("support.expect").has
local inquiry = require "neap.channel.inquiry"
local keys = require "neap.base.keys"
local neap = require "neap"
local shape = require "neap.base.shape"

describe("an inquiry", function()
  local g

  before_each(function() g = group.new {} end)

  -- Asks bob and cho for their names, together and singly. Returns the failure of bob.
  local function ask(request)
    request = request or "name"
    return g:call(function()
      local start = neap.now()
      local results = inquiry.ask_each(g.ann, { "bob", "cho" }, request, shape.text,
        { timeout = "100ms" })
      assert.is_true(neap.now() - start <= 100e6)
      assert.same({ "bob", "cho" }, keys.pluck(results, "member"))
      if request == "name" then assert.same({ member = "cho", value = "cho" }, results[2]) end
      local value, code, detail = inquiry.ask(g.ann, "bob", request, shape.text, "100ms")
      assert.same({ member = "bob", value = value, code = code, detail = detail }, results[1])
      assert.is_nil(value)
      return results[1]
    end)
  end

  it("asks the whole view, or all but the caller", function()
    for _, case in ipairs { { {}, "ann bob cho" }, { { loopback = false }, "bob cho" } } do
      local results = g:call(function()
        return inquiry.ask_each(g.ann, nil, "name", shape.text, case[1])
      end)
      assert.equal(case[2], table.concat(keys.pluck(results, "value"), " "))
    end
  end)

  it("reports a silent member at the deadline", function()
    g.sim:pause "bob"
    local result = ask()
    assert.equal("timeout", result.code)
    assert.is_string(result.detail)
  end)

  it("reports a member that departs meanwhile, or has departed", function()
    g.bob:serve("neap.look", function() neap.sleep "1h" end)
    local results
    g.sim:spawn(function()
      results = inquiry.ask_each(g.ann, nil, "name", shape.text, { timeout = "5min" })
    end)
    g:run "10ms"
    g:kill "bob"
    g:run_until(function() return results end, "1s")
    assert.same({ "ann", "left", "cho" }, { results[1].value, results[2].code, results[3].value })
    assert.equal("not a member", ask().code)
  end)

  it("reports a member that refuses", function()
    g.bob:serve("neap.look", nil)
    assert.same({ member = "bob", code = "refused", detail = "bob does not serve 'neap.look'" },
      ask())
  end)

  it("says that a member does not know the request", function()
    has(ask { "from the future" }.detail, "bob runs an older version of Neap")
  end)

  it("reports a malformed reply", function()
    g.bob:serve("neap.look", function() return 7 end)
    assert.same({ member = "bob", code = "invalid",
      detail = "invalid reply: reply must be a string, got 7" }, ask())
  end)

  it("makes a member's own code and detail printable", function()
    g.bob:serve("neap.look", function() return nil, "\27[H", { reason = "\27[2J\n" } end)
    local result = ask()
    has(result.detail, "reason")
    assert.not_matches("%c", result.code .. result.detail)
  end)

  it("runs a function for each member, with a result from the start", function()
    local done, results = inquiry.each(g.sim.world, { "ann", "bob", "cho", "dee" }, function(name)
      if name == "ann" then error "first\nsecond" end
      if name == "bob" then return nil, "refused" end
      neap.sleep(name == "cho" and "1s" or "2s")
      return name:upper()
    end)
    g:run "1500ms"
    assert.same({ { member = "ann", code = "error", detail = "first" },
      { member = "bob", code = "refused", detail = "refused" }, { member = "cho", value = "CHO" },
      { member = "dee", code = "timeout", detail = "timeout" } }, results)
    assert.is_falsy(done.done)
    g:run "1s"
    assert.same({ true, "DEE" }, { done.done, results[4].value })
  end)
end)
