-- The Lua half of libneap. examples_spec.lua exercises the C API itself.

local embed = require "neap.embed"

describe("libneap", function()
  it("calls `closed` for a member that is closed before the first step #real", function()
    local calls = {}
    embed.start(function(...) calls[#calls + 1] = { ... } end)
    finally(embed.finish)
    assert(embed.join(1, "closed-early", "lan", "ann"))
    embed.close(1)
    assert.is_false(embed.step(0))
    assert.same({ { 1, "closed", "left" } }, calls)
  end)
end)
