-- lua/neap/why/README.md: what it shows happens.

local build = require "support.build"
local transcript = require "support.transcript"

local PAGE = "lua/neap/why/README.md"

describe("the page of why", function()
  it("has sessions that come out as they stand", function()
    local blocks = transcript.blocks(PAGE)
    assert.equal(4, #blocks)
    for _, block in ipairs(blocks) do transcript.check(block) end
  end)

  it("has a script that runs", function()
    local file, ran = assert(io.open(PAGE)), 0
    for block in file:read "*a":gmatch "```lua\n(.-)\n```" do
      local text, code = build.run(("timeout 60 %s run %s"):format(build.neap,
        build.write("why-page.lua", block)))
      assert(code == 0 and text:find "^a callback of bob", text)
      ran = ran + 1
    end
    file:close()
    assert.equal(1, ran)
  end)
end)
