-- A sample of the conformance matrix. `make long WHAT=conformance` runs all of it.

local expect = require "support.expect"
local group = require "support.group"
local matrix = require "long.conformance.matrix"
local neap = require "neap"
local scenario = require "neap.scenario"
local seeds = require "support.seeds"

local function find_cell(stack, change, title)
  for _, cell in ipairs(matrix.row(stack, change)) do
    if cell.title == title then return cell end
  end
  error("no cell " .. title)
end

describe("the conformance matrix #once #slow", function()
  for _, row in ipairs {
    { "state", "lua_cloning", "lua_cloning above frag in state" },
    { "state", "c_cloning", "c_cloning above state_transfer in state" },
    { "lan", "c_filtering", "c_filtering above rsvp in lan" },
    { "state", "lua_filtering", "lua_filtering above gms in state" },
    { "total", "lua_delaying", "lua_delaying above flush in total" },
    { "state", "c_delaying", "c_delaying above frag in state" },
    { "state", "lua_selective", "lua_selective above frag in state" },
    { "total", "lua_selective", "lua_selective above sequencer in total" },
    { "lan", "lua_splitting", "lua_splitting above rsvp in lan" },
    { "lan", "lua_splitting", "lua_splitting above frag in lan" },
    { "state", "moves", "barrier above frag in state" },
  } do
    it("keeps the guarantees with " .. row[3], function()
      local cell = find_cell(unpack(row))
      assert.is_nil(cell.rejected)
      seeds.all(2, function(seed) assert.is_nil((matrix.run(cell, seed))) end)
    end)
  end

  for index, change in ipairs(matrix.CHANGES) do
    it("keeps the guarantees in other cells with " .. change .. " #heavy", function()
      seeds.each(4, function(seed)
        local stack, valid = matrix.STACKS[(index + 5 * seed) % #matrix.STACKS + 1], {}
        for _, cell in ipairs(matrix.row(stack, change)) do
          if not cell.rejected then table.insert(valid, cell) end
        end
        local cell = valid[1] and valid[(7 * index + seed) % #valid + 1]
        local failure = cell and matrix.run(cell, seed)
        assert(not failure, failure and cell.title .. ": " .. failure)
      end)
    end)
  end

  it("uses every feature of a stack", function()
    local failure, counts = matrix.run(find_cell("vsync", "omissions", "vsync"), 1)
    assert.is_nil(failure)
    assert.same({ 4, 1, 1, 1, 1 },
      { counts.get_state, counts.merges, counts.apply, counts.inspection, counts.flush_group })
    assert.is_true(counts.call > 50 and counts.flush_sent >= 12)
    assert.is_true(counts.changes >= 6 and counts.confirmed > 10 and counts.views_compared > 10)
    assert.is_true(counts.delivered > 1000)
  end)

  it("confirms the completion of a member's own OOB message behind a wrapping layer", function()
    local cell = find_cell("state", "c_replacing", "c_replacing above frag in state")
    local g = group.new { stack = cell.description }
    local ok
    g.sim:spawn(function() ok = g.ann:send("x", { oob = true, rsvp = "completion" }) end)
    g.sim:run "11s"
    g.sim:close()
    assert.is_true(ok)
  end)

  it("switches the key of an encrypted stack", function()
    local failure, counts = matrix.run(find_cell("secure", "omissions", "secure"), 1)
    assert.is_nil(failure)
    assert.equal(1, counts.key_switch)
  end)

  for _, row in ipairs {
    { "lan", "moves", "unicast below nakack in lan", "move unicast above nakack" },
    { "lan", "moves", "merge above nakack in lan", "move nakack above merge" },
    { "state", "moves", "state_transfer below frag in state", "move state_transfer above rsvp" },
    { "state", "moves", "barrier above state_transfer in state", "move state_transfer above" },
    { "vsync", "c_filtering", "c_filtering above frag in vsync", "move c_filtering above flush" },
    { "lan", "lua_filtering", "lua_filtering above udp in lan", "requires 'mcast_reliable'" },
  } do
    it("rejects " .. row[3], function() expect.has(find_cell(unpack(row)).rejected, row[4]) end)
  end
end)

describe("scenario.conformance #once", function()
  local function layer(name, definition)
    definition.doc = "A layer under test."
    return neap.layer(name)(definition) {}
  end

  it("lists the positions that pass and those that are rejected #slow #heavy", function()
    local result = scenario.conformance { layer("high", { requires = "frag" }), stacks = { "lan" } }
    assert.same({ "high above rsvp in lan", "high above frag in lan" }, result.passed)
    assert.equal(13, #result.rejected)
    expect.has(result.rejected[1], "high above ufc in lan: ")
    expect.has(result.rejected[1], "high requires 'frag'")
  end)

  local function fails(expected, name, definition, stack)
    definition.requires = "rsvp"
    expect.fails(expected, scenario.conformance,
      { layer(name, definition), stacks = { stack or "lan" } })
  end

  it("sends every combination of size, OOB and destination #slow", function()
    for _, is_unicast in ipairs { false, true } do
      fails("seed 1", "picky" .. tostring(is_unicast), { each_down = function(self, m)
        assert(not (m.oob and m.len > 1000 and (m.to ~= nil) == is_unicast), "large and OOB")
        self:pass_down(m)
      end })
    end
  end)

  it("finds a layer that loses, repeats, reorders or changes messages #slow", function()
    local function tenth(act)
      return { headers = { { "changed" } }, each_up = function(self, m)
        if (m.body or ""):find "^%d+7 " then act(self, m) else self:pass_up(m) end
      end }
    end
    fails(" lacks ", "losing", tenth(function() end))
    fails(" twice", "repeating", tenth(function(self, m)
      self:pass_up(self:clone(m))
      self:pass_up(m)
    end))
    fails(") after ", "reordering", tenth(function(self, m)
      self:hold(m)
      self:after("30ms", function() self:pass_up(m) end)
    end))
    fails("not sent like that", "changing", tenth(function(self, m)
      self:pass_up(self:set_body(m, m.body .. "!"))
    end))
  end)

  it("finds a layer that takes replayed multicasts for duplicates #slow", function()
    fails("without testing whether it is replayed", "deduplicating", {
      headers = { id = 3120, { "seq", "clong" } },
      open = function(self) self.sent = 0 end,
      each_down = function(self, m)
        if not m.to and not m.oob then self.sent = self.sent + 1 end
        self:pass_down((m.to or m.oob) and m or self:put(m, { seq = self.sent }))
      end,
      each_up = function(self, m, peer)
        local header = self:get(m)
        if header and header.seq <= (peer.highest or 0) then return end
        peer.highest = header and header.seq or peer.highest
        self:pass_up(m)
      end,
    }, "state")
  end)

  it("names a layer whose periodic timer is not marked as background #slow", function()
    local function tick(self) self:after("1s", tick) end
    local ok, problem = pcall(scenario.conformance,
      { layer("ticking", { open = tick }), stacks = { "bare" } })
    assert.is_false(ok)
    assert.matches("mark periodic timers and messages as background:.*ticking", problem)
  end)

  it("raises an error for a missing layer, or one that no position accepts", function()
    expect.fails("the first element must be a layer", scenario.conformance, { "lan" })
    expect.fails("no position is valid", scenario.conformance,
      { layer("nowhere", { requires = "sealed" }), stacks = { "lan" } })
  end)
end)
