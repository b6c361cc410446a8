-- flush_sent covers messages that were sent before the call, so it must report earlier losses too.

local group = require "support.group"

local function flush_sent(g, to)
  return g:call(function() return g.ann:flush_sent { to = to } end)
end

local function separate_bob(g, meanwhile)
  g.sim:partition({ "ann", "cho" }, { "bob" })
  meanwhile()
  g:run "10min"
  g.sim:heal()
  g:wait(g.names, 120e9)
end

local function lose_unicast(g)
  g.sim:cut { from = "ann", to = "bob" }
  g:send("ann", 1, 1, { to = "bob" }):run "10ms"
  g.ann.unicast:close "bob"
  g:run "10ms".sim:heal()
end

describe("flush_sent", function()
  for _, form in ipairs { { name = "all" }, { name = "one", to = "bob" } } do
    it("to " .. form.name .. " fails once after a reset has lost a unicast #slow", function()
      local g = group.new {}
      lose_unicast(g)
      assert.is_true((flush_sent(g, "cho")))
      local _, code, detail = flush_sent(g, form.to)
      assert.equal("", g:received "bob")
      assert.equal("reset", code)
      assert.same({ "bob" }, detail.missing)
      assert.is_true((flush_sent(g, form.to)))
      g:close()
    end)

    it("to " .. form.name .. " lists a member that a partition made miss a message #slow",
      function()
      local g = group.new {}
      separate_bob(g, function() g:send("ann", 1, 1, { to = form.to }) end)
      g:send("ann", 2, 2, { to = form.to })
      local _, result = assert(flush_sent(g, form.to))
      assert.equal("2", g:received "bob")
      assert.same({ "bob" }, result.split)
      assert.is_nil(select(2, assert(flush_sent(g, form.to))).split)
      g:close()
    end)
  end

  it("fails for each of two concurrent calls", function()
    local g, codes = group.new {}, {}
    lose_unicast(g)
    for n = 1, 2 do g.sim:spawn(function() codes[n] = select(2, g.ann:flush_sent()) end) end
    g:run "5s"
    assert.same({ "reset", "reset" }, codes)
    g:close()
  end)

  it("makes a leave warn of an earlier reset", function()
    local g, text = group.new {}, nil
    lose_unicast(g)
    g.ann:on("warning", function(warning) text = warning.text end)
    g:call(function() return g.ann:leave() end)
    assert.matches("not confirmed by bob", text)
    g:close()
  end)

  it("reports missed multicasts even after a call for the unicasts", function()
    local g = group.new {}
    separate_bob(g, function() g:send("ann", 1, 1) end)
    assert(flush_sent(g, "bob"))
    assert.same({ "bob" }, select(2, assert(flush_sent(g))).split)
    g:close()
  end)

  it("lists nobody if all messages were confirmed before the partition", function()
    local g = group.new {}
    assert(flush_sent(g:send("ann", 1, 1)))
    separate_bob(g, function() end)
    assert.is_nil(select(2, assert(flush_sent(g))).split)
    g:close()
  end)
end)
