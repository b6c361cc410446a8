-- draw: chance for a schedule.  Whoever has the seed gets the same again, on every machine.
--
--     schedule = function(draw) return { { "send", draw:pick { "ann", "bob" }, "x" } } end

local aliases = require "neap.base.aliases"

local Draw = aliases.install(aliases.methods.random, {})
Draw.__index = Draw

-- Park and Miller's generator: 31 bits, exact in a double.
function Draw.new(seed)
  local self = setmetatable({ state = seed * 7919 % 2147483646 + 1 }, Draw)
  for _ = 1, 8 do self:below(2) end -- Neighbouring seeds begin alike.
  return self
end

-- 0 up to `bound` - 1.
function Draw:below(bound)
  self.state = self.state * 48271 % 2147483647
  return self.state % bound
end

function Draw:between(low, high) return low + self:below(high - low + 1) end
function Draw:chance(probability) return self:below(1000000) < probability * 1000000 end
function Draw:pick(list) return list[self:below(#list) + 1] end

return Draw
