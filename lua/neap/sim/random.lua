-- Seeded random numbers for generating schedules, independent of the simulation's own generator.
--
-- The algorithm is MINSTD (Park, Miller and Stockmeyer, 1993). Its products are exact in a double,
-- so a seed gives the same sequence on every machine.

local public = require "neap.base.public"

local MODULUS, MULTIPLIER = 2147483647, 48271

--- The generator that is passed to a scenario's `schedule` function.
---@class neap.Random
---@field below fun(self: neap.Random, n: integer): integer returns an integer from 0 to n - 1
---@field between fun(self: neap.Random, low: integer, high: integer): integer returns an integer in
---  that inclusive range
---@field chance fun(self: neap.Random, p: number): boolean returns true with probability p
---@field pick fun(self: neap.Random, list: any[]): any returns an element of the list
local Random = {}
Random.__index = Random

--- Creates a generator.
---@param seed integer
---@return neap.Random
function Random.new(seed)
  -- Consecutive seeds would give similar first outputs, so multiply the seed by a prime and discard
  -- the first few outputs.
  local self = setmetatable({ state = seed * 7919 % (MODULUS - 1) + 1 }, Random)
  for _ = 1, 8 do self:below(2) end
  return self
end

--- Returns an integer from 0 to `bound` - 1.
function Random:below(bound)
  self.state = self.state * MULTIPLIER % MODULUS
  return self.state % bound
end

--- Returns an integer from `low` to `high`, inclusive.
function Random:between(low, high) return low + self:below(high - low + 1) end

--- Returns true with the given probability, from 0 to 1.
function Random:chance(probability) return self:below(1000000) < probability * 1000000 end

--- Returns a random element of a non-empty list.
function Random:pick(list) return list[self:below(#list) + 1] end

public.methods(public.seal(Random, "random"), "random")

return Random
