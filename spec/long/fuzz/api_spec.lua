-- Runs a few rounds of the API fuzzer, fuzz/api/. `make long WHAT=fuzz-api` runs many more.

local api = require "long.fuzz.api.init"
local fs = require "neap.base.fs"

describe("the Lua API under fuzzing #slow", function()
  it("neither aborts nor hangs, and every function of the layer API is called", function()
    local report, covered = api.run(1, 24)
    assert(not report, report)
    local section = assert(fs.read_file "examples/reference/lua-api.md")
      :match "\n## Writing a layer\n(.-)\n## "
    local count = 0
    for name in section:gmatch "\n### `([%w_.:]+)%(" do
      assert(covered[name], name .. " was not called; add it to spec/long/fuzz/api/layer.lua")
      count = count + 1
    end
    assert(count >= 20, "too few functions were found in examples/reference/lua-api.md")
  end)
end)
