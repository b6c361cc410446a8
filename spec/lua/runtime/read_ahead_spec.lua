-- msg.value is right whichever tables have been decoded ahead, and the wasted work is bounded.

local core = require "neap.core"
local group = require "support.group"
local neap = require "neap"
local random = require "support.random"
local seeds = require "support.seeds"

local SENDERS = { "ann", "bob", "cho" }

describe("reading tables ahead", function()
  local g, sim
  before_each(function() g, sim = group.together { names = SENDERS } end)
  after_each(function() sim:close() end)

  -- Many bodies are equal, and some are strings that look like them.
  local function random_body(r)
    local kind, number = r:below(10), r:below(4)
    if kind == 0 then return ("%sT1:d1;d%d;"):format(core.table_prefix, number) end
    if kind == 1 then return "text" end
    if kind == 2 then return { ("x"):rep(r:below(50000)) } end
    return kind < 6 and { number } or { id = r:below(1000), big = 7LL, list = { number } }
  end

  for _, event in ipairs { "message", "batch" } do
    it(("returns a new and equal table for each use in a %s handler #slow"):format(event),
      function()
      seeds.each(3, function(seed)
        local r, sent, received, returned = random.new(seed), {}, {}, {}
        local function check(msg)
          local index = received[msg.from] + 1
          received[msg.from] = index
          for _ = 1, r:below(3) do
            local value = msg.value
            assert.same(sent[msg.from][index], value)
            assert.is_nil(returned[value])
            if type(value) == "table" then returned[value], value[1] = true, "changed" end
            if r:below(20) == 0 then neap.sleep "1ms" end
          end
        end
        g.ann:on("message", nil)
        g.ann:on(event, event == "message" and check or function(batch)
          for _, msg in ipairs(batch) do check(msg) end
        end)
        for _, name in ipairs(SENDERS) do
          sent[name], received[name] = {}, 0
          for index = 1, 150 do
            sent[name][index] = random_body(r)
            assert(g[name]:send(sent[name][index]))
          end
        end
        sim:run "5s"
        assert.same({ ann = 150, bob = 150, cho = 150 }, received)
      end)
    end)
  end

  it("decodes at most three tables for each one that is read", function()
    local deserialize_ahead, decoded, reads = core.deserialize_ahead, 0, 0
    finally(function() core.deserialize_ahead = deserialize_ahead end)
    function core.deserialize_ahead(bodies, ...)
      decoded = decoded + bodies.count
      return deserialize_ahead(bodies, ...)
    end
    g.ann:on("message", function(msg)
      reads = reads + msg.value.weight
      neap.sleep "1ms" -- The senders take turns.
    end)
    for id = 1, 1000 do
      for _, name in ipairs(SENDERS) do assert(g[name]:send { name, id, weight = 1 }) end
    end
    sim:run "5s"
    assert.equal(3000, reads)
    assert.is_true(decoded > 0 and decoded + reads <= 3 * reads + 256, decoded)
  end)
end)
