-- Runs a few rounds of fuzz/tcp.lua. `make long WHAT=fuzz-tcp` runs many more.

local fuzz_tcp = require "long.fuzz.tcp"
local seeds = require "support.seeds"

describe("a group over tcp #slow", function()
  it("is not disturbed by mutated greetings and frames", function()
    seeds.each(6, function(seed)
      local frames, replayed = fuzz_tcp.round(seed, 400)
      assert(frames > 0 and replayed > 50)
    end)
  end)
end)
