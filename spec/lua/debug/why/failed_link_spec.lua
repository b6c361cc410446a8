-- why() on links that fail in one direction, or only for multicasts.

local from_own_process = require "support.fixtures.own_process"
local group = require "support.group"
local has = require("support.expect").has
local neap = require "neap"
local why = require "neap.why"

local function new_group()
  return group.new { stack = "lan", names = { "ann", "bob", "cho", "dee" }, latency = "1ms" }
end

local function ask(g) return tostring(from_own_process(g, why.group)) end

-- Runs for a while. Fails if why() ever blames a link other than the one between bob and cho.
local function run_and_check(g, seconds)
  for _ = 1, seconds * 4 do
    g.sim:run "250ms"
    local answer = tostring(why(nil, g.ann))
    for _, pattern in ipairs { "link between (%a+) and (%a+) fails", "(%a+) do not reach (%a+)" } do
      for a, b in answer:gmatch(pattern) do assert(a == "bob" and b == "cho", answer) end
    end
  end
end

describe("why() with a failed link", function()
  it("gives the direction before and after the exclusion, blaming no other link #slow", function()
    local g = new_group()
    g.sim:cut { from = "bob", to = "cho" }
    run_and_check(g, 9)
    has(ask(g), "packets from bob do not reach cho")
    run_and_check(g, 16)
    has(ask(g), "the link between bob and cho fails")
    has(ask(g), "the link from bob to cho fails")
    g.sim:pause "cho"
    run_and_check(g, 6)
    g.sim:resume "cho"
    run_and_check(g, 5)
    g.sim:kill "cho"
    run_and_check(g, 8)
  end)

  for _, ends in ipairs { { "bob", "cho" }, { "ann", "cho" }, { "bob", "ann" } } do
    local from, to = unpack(ends)
    it(("leads with the link after 2 s, if it is from %s to %s #slow"):format(from, to), function()
      local g = new_group()
      for _, name in ipairs(g.names) do
        g.sim:spawn(function() while g[name]:send "x" do neap.sleep "50ms" end end)
      end
      g.sim:run "1s"
      g.sim:cut { from = from, to = to }
      g.sim:run "2s"
      local answer = ask(g)
      assert.matches(("^packets from %s [%%a ]*do not reach %s"):format(from, to), answer)
      assert.is_nil(answer:find "has not received")
    end)
  end

  it("takes no member that has just stopped for a link #slow", function()
    for _, delay in ipairs { "1ms", "1s", "2s" } do
      local g = new_group()
      for _, name in ipairs(g.names) do
        g.sim:spawn(function() while g[name]:send "x" do neap.sleep "50ms" end end)
      end
      g.sim:run "1s"
      g.sim:pause "cho"
      g.sim:run(delay)
      local answer = ask(g)
      assert(answer:find "cho did not answer" and not answer:find "not reach", answer)
    end
  end)

  it("says that multicasts do not arrive, before and after the exclusion", function()
    local g = new_group()
    for _, name in ipairs { "ann", "bob", "dee" } do
      g.sim:set { from = name, to = "cho", multicast_black_hole = "1B" }
    end
    g.sim:run "5s"
    has(ask(g), "multicasts from dee do not reach cho")
    g.sim:run "25s"
    has(ask(g), "ann has not merged with cho: multicasts from ann do not reach cho")
  end)

  it("blames none for a pause, or while subgroups merge #slow", function()
    local g = new_group()
    g.sim:pause "dee"
    run_and_check(g, 7)
    g.sim:resume "dee"
    run_and_check(g, 2)
    g.sim:partition({ "ann", "bob" }, { "cho", "dee" })
    g.sim:run "20s"
    g.sim:heal()
    run_and_check(g, 15)
    assert.equal(4, #g.ann:view().members)
  end)
end)
