-- Runs the first swarm seeds for vsync and total (`make long WHAT=swarm STACKS=flush` runs more),
-- and checks that synchrony.lua detects errors.

local Synchrony = require "long.swarm.synchrony"
local flush = require "long.swarm.flush"
local swarm = require "long.swarm.swarm"

describe("the swarm on vsync and total", function()
  for seed = 1, 30 do
    local tag = seed > 6 and " #heavy" or ""
    it(("upholds all guarantees with seed %d #slow%s"):format(seed, tag), function()
      local failure, plan = swarm.try(seed, false, flush.plan)
      assert(not failure,
        ("%s\n%s\nreproduce with: make long WHAT=swarm SEEDS=%d STACKS=flush")
        :format(swarm.describe(plan), tostring(failure), seed))
    end)
  end
end)

describe("the check of virtual synchrony", function()
  local s, violations

  before_each(function()
    violations = {}
    s = Synchrony.new(function(format, ...) table.insert(violations, format:format(...)) end)
  end)

  local function words(text)
    local list = {}
    for word in text:gmatch "%S+" do list[#list + 1] = word end
    return list
  end

  -- Installs a view at the members in `at`. Names serve as addresses.
  local function install(at, number, members, transitional)
    local shared
    for _, name in ipairs(words(at)) do
      s:on_block(name, name, true)
      shared = s:on_view(name, name, { id = "a|" .. number, creator = "a",
        addresses = words(members), transitional = words(transitional or name) })
      s:on_block(name, name, false)
    end
    return shared
  end

  local function deliver(name, bodies)
    for _, body in ipairs(words(bodies)) do s:on_receive(name, name, body) end
  end

  local function verdict(alive, is_connected)
    s:verdict(words(alive), is_connected)
    return table.concat(violations, "\n")
  end

  -- In the first view of a, b and c, member c sends c1 and c2, and a sends a1.
  local function start(is_total)
    install("a b c", 1, "a b c").is_total = is_total
    for _, body in ipairs { "c1", "c2", "a1" } do
      s:on_sent(s:on_send(body:sub(1, 1), body:sub(1, 1), body), { id = "a|1" })
    end
  end

  -- Returns the violations if c crashes after a and b have delivered the given multicasts.
  local function after_crash(at_a, at_b, is_total)
    start(is_total)
    deliver("a", at_a)
    deliver("b", at_b)
    install("a b", 2, "a b", "a b")
    return verdict("a b", true)
  end

  it("accepts the same multicasts in any order", function()
    assert.equal("", after_crash("c1 a1", "a1 c1"))
  end)

  it("detects a different order in a view with a sequencer", function()
    assert.matches("total order: a and b disagree", after_crash("c1 a1", "a1 c1", true))
  end)

  it("detects different sets", function()
    assert.matches('same set: a delivered "c2" in a|1, but b did not',
      after_crash("c1 c2 a1", "c1 a1"))
  end)

  it("detects a gap that all members share", function()
    assert.matches('"c1" was delivered nowhere', after_crash("c2 a1", "c2 a1"))
  end)

  it("detects a duplicate", function()
    assert.matches('b delivered "c1" after "c1"', after_crash("c1 a1", "c1 c1 a1"))
  end)

  it("detects that a survivor's multicast is lost", function()
    assert.matches('"a1" was delivered nowhere', after_crash("", ""))
  end)

  it("detects delivery in a later view", function()
    start()
    install("a b", 2, "a b", "a b")
    deliver("a", "a1")
    deliver("b", "a1")
    assert.matches('"a1" was delivered in a|2, but not sent in it', verdict "a b")
  end)

  it("detects a wrong transitional set", function()
    install("a b", 1, "a b")
    install("a b", 2, "a b")
    assert.matches("transitional: a|2 at a is wrong about b", verdict "a b")
  end)

  it("lets a survivor skip a view only in a partition", function()
    install("a b c", 1, "a b c")
    install("a", 2, "a b c", "a b c")
    install("a b", 3, "a b")
    assert.equal("", verdict("a b", false))
    assert.matches("survivors: a installed a|2, but b did not", verdict("a b", true))
  end)

  it("detects a multicast that is both in a state and delivered after it", function()
    start()
    deliver("a", "a1")
    s:on_state("b", s:state_of "a")
    assert.equal("", verdict "a b")
    deliver("b", "a1")
    assert.matches('b delivered "a1" after "a1"', verdict "a b")
  end)

  it("detects overlapping callbacks and a member that stays blocked", function()
    s:enter("a", "a", "message")
    s:enter("a", "a", "view")
    s:on_block("a", "a", true)
    assert.matches("view callback of a started during its message callback\n.*a is still blocked",
      verdict "a")
  end)
end)
