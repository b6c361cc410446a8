-- Runs a few rounds of each kind of fuzz/live.lua. `make long WHAT=fuzz-live` runs many more.

local fuzz_live = require "long.fuzz.live"
local group = require "support.group"
local keys = require "neap.base.keys"
local operations = require "long.fuzz.operations"

local FAULT_MESSAGES = [[merge:info merge:ack merge:view_req merge:links gms:merge_req gms:merge_rsp
  gms:install_merge gms:lineage gms:excluded
  fd_all:link_ping fd_all:reply fd_all:report fd_sock:suspect
  fd_sock:unsuspect nakack:highest nakack:window unicast:probe unicast:report path:query path:report
  path:padding path:segment map:sum map:ver map:add map:ack]]

local FLUSH_MESSAGES = [[flush: flush:report flush:ready flush:request flush:fetch flush:forward
  flush:stable sequencer:order correlator:named_request_excluding]]

local TITLES = {
  non_members = "keeps all guarantees when non-members send arbitrary packets",
  replays = "keeps all guarantees when packets are replayed",
  corrupt = "keeps all guarantees when packets are corrupted",
  members = "survives mutated packets that impersonate a member",
  boundaries = "survives boundary values in header and payload fields",
}

describe("a group under fuzzing #slow", function()
  for _, kind in ipairs(fuzz_live.kinds) do
    it(TITLES[kind], function()
      group.each_seed(5, function(seed)
        local packets = fuzz_live.round { seed = seed, kind = kind, steps = 100 }
        assert(packets > (kind == "boundaries" and 0 or 100), packets)
      end)
    end)

    it(TITLES[kind] .. ", during network faults #heavy", function()
      group.each_seed(2, function(seed)
        assert(fuzz_live.round { seed = seed, kind = kind, steps = 20, faults = true } > 0)
      end)
    end)

    it(TITLES[kind] .. ", with total order #heavy", function()
      group.each_seed(2, function(seed)
        assert(fuzz_live.round { seed = seed, kind = kind, steps = 100, total = true,
          faults = seed % 2 == 0 } > 0)
      end)
    end)
  end

  for _, kind in ipairs { "non_members", "members", "boundaries" } do
    it("#once attacks the messages of every operation in rounds of the kind " .. kind .. " #heavy",
      function()
      local totals = {}
      for seed = 1, 20 do
        local _, _, attacked = fuzz_live.round { seed = seed, kind = kind, upper = true }
        for word, count in pairs(attacked) do totals[word] = (totals[word] or 0) + count end
        if not operations.find_missing(totals) then return end
      end
      error("never attacked: " .. operations.find_missing(totals))
    end)
  end

  it("#once sends every message of flush and sequencer #heavy", function()
    local _, classes = fuzz_live.round { seed = 1, kind = "corrupt", total = true }
    local seen = table.concat(keys.sorted(classes), " ") .. " "
    for name in FLUSH_MESSAGES:gmatch "%S+" do assert(seen:find(name .. " ", 1, true), name) end
  end)

  it("#once sends the messages that only network faults cause #heavy", function()
    local _, classes = fuzz_live.round { seed = 1, kind = "corrupt", steps = 20, faults = true }
    local seen = table.concat(keys.sorted(classes), " ") .. " "
    for name in FAULT_MESSAGES:gmatch "%S+" do assert(seen:find(name .. " ", 1, true), name) end
  end)
end)
