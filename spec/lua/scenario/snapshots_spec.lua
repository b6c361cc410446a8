-- Scenarios on a raft stack take and restore snapshots early.

local build = require "support.build"
local neap = require "neap"
local scenario = require "neap.scenario"

-- Returns a machine that numbers its commands. `spoil(machine, state)` may replace its functions.
local function new_machine(spoil)
  local state = { count = 0, items = {} }
  local machine = {
    apply = function(item)
      state.count = state.count + 1
      table.insert(state.items, item)
      return state.count
    end,
    snapshot = function() return { count = state.count, items = state.items } end,
    restore = function(saved) state.count, state.items = saved.count, saved.items end,
  }
  if spoil then spoil(machine, state) end
  return machine
end

local function program(spoil, commands)
  return function(channel)
    local replica = neap.assert(neap.replicate(channel, new_machine(spoil)))
    for n = 1, channel.name == "ann" and (commands or 3) or 0 do replica:submit("item " .. n) end
  end
end

local function try(options)
  local spec = { "snapshots", stack = "raft", seeds = 1, schedule = {}, shrink = 0, report = false }
  for key, value in pairs(options) do spec[key] = value end
  local failure = scenario.try(spec)
  if failure and failure.recording then finally(function() os.remove(failure.recording) end) end
  return failure and failure.text or "passed", failure
end

local function forget_count(machine, state)
  function machine.snapshot() return state.items end
  function machine.restore(items) state.items = items end
end

local function raise_in_restore(machine) function machine.restore() error "no way in" end end

describe("a short scenario on raft", function()
  it("passes for a correct machine", function()
    assert.equal("passed", (try { program = program() }))
  end)

  it("gives every proposer all results of apply", function()
    local counts = {}
    local function submit_twice(channel)
      local replica = neap.assert(neap.replicate(channel, new_machine(function(machine)
        function machine.apply(count) return unpack({}, 1, count) end
      end)))
      counts[channel.name] = { replica:submit(0), select("#", replica:submit(5)) }
    end
    assert.equal("passed", (try { program = submit_twice }))
    assert.same({ ann = { true, 5 }, bob = { true, 5 }, cho = { true, 5 } }, counts)
  end)

  for _, case in ipairs {
    { "a field that is forgotten", "the results of apply differ", forget_count },
    { "a function #slow", "snapshot().items.f is a function",
      function(_, state) state.items.f = print end },
    { "a metatable #slow", "snapshot().items has a metatable",
      function(_, state) setmetatable(state.items, {}) end },
    { "a field that only snapshot forgets #slow", "cover all of the state?", function(m, state)
      function m.snapshot() return { items = state.items } end
    end },
    { "a field that only restore forgets #slow", "after restore differs", function(m, state)
      function m.restore(saved) state.count = saved.count end
    end },
    { "a second result of snapshot #slow", "returns several values", function(m, state)
      function m.snapshot() return state.items, state.count end
    end },
    { "a large state that differs later #slow", "differ in value.items.2", function(m, state)
      state.items.filler = ("x"):rep(1e5)
      local items = state.items -- Stale after a restore.
      function m.apply(item) table.insert(items, item) end
    end },
    { "an error in snapshot #slow", "no way out",
      function(m) function m.snapshot() error "no way out" end end },
    { "an error in restore #slow", "no way in", raise_in_restore },
  } do
    it("fails for " .. case[1] .. " #slow", function()
      local text, failure = try { program = program(case[3]) }
      assert.matches(case[2], text, 1, true)
      assert.equal("snapshot", failure.kind)
    end)
  end

  it("says that it has skipped a command, if the test fails #slow", function()
    local text = try { program = program(), within = "1s", eventually = function() end }
    assert.matches("instead of applying entry %d+.*snapshot_bytes", text)
  end)

  it("compares nobody with a member that has turned that off #slow", function()
    local function upgrade(m, state)
      m.compare = false
      function m.snapshot() return { count = state.count, items = state.items, version = 2 } end
    end
    assert.equal("passed",
      (try { program = { ann = program(upgrade), bob = program(upgrade), cho = program() } }))
  end)

  it("restores a single member's own snapshot #slow", function()
    assert.matches("no way in", (try { members = { "ann" }, program = program(raise_in_restore) }))
  end)

  it("checks replicas that a step starts, on a stack of their own #slow", function()
    local stack = build.write("own_raft.lua",
      'return extend("raft", { "Mine.", raft { voters = "dan,eve" } })')
    local function start(_, sim)
      for _, name in ipairs { "dan", "eve" } do
        sim:start(name, function()
          local options = new_machine(forget_count)
          options.stack = stack
          local replica = neap.assert(neap.replicate("own", options))
          for n = 1, 3 do replica:submit(n) end
        end)
      end
    end
    assert.matches("the results of apply differ",
      (try { members = {}, holds_for = "10s", schedule = { scenario.at "0s" { start } } }))
  end)

  it("shrinks and replays what a search finds #slow", function()
    local text, failure = try { search = {}, seeds = 3, shrink = 20,
      program = program(forget_count, 8) }
    assert.matches("the results of apply differ", text)
    assert.not_matches("did not repeat", text)
    local output, status = build.run(("%s replay %s"):format(build.neap, failure.recording))
    assert(status == 0, output)
  end)

  it("keeps the log short", function()
    assert.equal("passed", (try { program = program(nil, 30),
      eventually = function(members) return members.bob.raft.snapshots_taken > 0 end }))
  end)

  it("respects snapshot_bytes", function()
    local spoiled = program(raise_in_restore)
    assert.equal("passed",
      (try { program = spoiled, with = { raft = { snapshot_bytes = "16MiB" } } }))
    assert.equal("passed", (try { program = function(channel)
      channel.raft.snapshot_bytes = "1MB"
      spoiled(channel)
    end }))
  end)

  it("keeps the whole log if a member has no state handlers #slow", function()
    assert.equal("passed", (try { program = { ann = program(nil, 30) },
      never = function(members) return members.ann.raft.snapshots_taken > 0 end }))
  end)
end)
