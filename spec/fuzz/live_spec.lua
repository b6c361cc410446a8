-- Runs a few rounds of each kind of fuzz/live.lua. `make fuzz-live` runs many more.

local fuzz_live = require "fuzz.live"
local group = require "support.group"

local TITLES = {
  non_members = "keeps all guarantees when non-members send arbitrary packets",
  replays = "keeps all guarantees when packets are replayed",
  corrupt = "keeps all guarantees when packets are corrupted",
  members = "survives mutated packets that impersonate a member",
  boundaries = "survives boundary values in header and payload fields",
}

describe("a group under fuzzing", function()
  for _, kind in ipairs(fuzz_live.kinds) do
    it(TITLES[kind], function()
      group.each_seed(5, function(seed)
        local packets = fuzz_live.round { seed = seed, kind = kind, steps = 100 }
        assert(packets > (kind == "boundaries" and 0 or 100), packets)
      end)
    end)
  end
end)
