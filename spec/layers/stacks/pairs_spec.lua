-- Every valid stack that differs from a shipped one in a single layer either shares a group with it
-- and keeps the guarantees of both, or is refused with the name of that layer.

local neap = require "neap"
local stack_pairs = require "support.stack_pairs"

describe("a stack and another with one more layer #once", function()
  after_each(function() neap.log.configure { level = false, sink = false } end)

  it("refuse each other, and name that layer #slow", function()
    assert.equal("refused", stack_pairs.run("lan", "state", "state_transfer", false, 1))
  end)

  it("stay apart after a partition if that layer breaks the guarantee of flush", function()
    local other = neap.stack(function(s)
      return s.extend("vsync", { "With fifo.", s.before("state_transfer", s.fifo {}) })
    end)
    assert.equal("refused", stack_pairs.run("vsync", other, "fifo", true, 1))
  end)
end)

describe("a stack and one of its variants #slow #heavy #once", function()
  after_each(function() neap.log.configure { level = false, sink = false } end)

  for _, base in ipairs { "lan", "total", "raft" } do
    it("work together or refuse each other: " .. base, function()
      local counts, failures = { refused = 0, shared = 0 }, {}
      for seed, variant in ipairs(stack_pairs.variants(base)) do
        for _, role in ipairs {
          { "joining", base, variant.description },
          { "founding", variant.description, base },
          { "after a partition", base, variant.description, is_split = true },
        } do
          local ok, outcome =
            pcall(stack_pairs.run, role[2], role[3], variant.layer, role.is_split, seed)
          if ok then
            counts[outcome] = counts[outcome] + 1
          else
            table.insert(failures, ("%s, %s: %s"):format(variant.title, role[1], outcome))
          end
        end
      end
      print(("# %s: %d runs refused, %d shared"):format(base, counts.refused, counts.shared))
      assert.same({}, failures)
      assert.is_true(counts.refused > 0 and counts.shared > 0)
    end)
  end
end)
