-- The builder and the reader of the C API agree with Lua's codec on random values.

local c_values = require "support.c_values"
local seeds = require "support.seeds"
local serialize = require "neap.base.serialize"
local values = require "support.values"

local PER_SEED = 250

describe("values in C", function()
  it("have the bytes and the contents that they have in Lua", function()
    seeds.each(20, function(seed)
      for n = (seed - 1) * PER_SEED, seed * PER_SEED - 1 do
        local value = values.generate(n)
        c_values.check(value, (serialize.write(value)))
      end
    end)
  end)
end)
