-- Runs the REPL sessions and the script in the troubleshooting guide.

local build = require "support.build"
local transcript = require "support.transcript"

local PAGE = "examples/guides/09-troubleshooting.md"

describe("the troubleshooting guide", function()
  it("shows REPL sessions that match the actual output", function()
    local blocks = transcript.blocks(PAGE)
    assert.equal(5, #blocks)
    for _, block in ipairs(blocks) do
      transcript.check(block, block:find("why.flush", 1, true) and "vsync")
    end
  end)

  it("has a script that runs", function()
    local file, ran = assert(io.open(PAGE)), 0
    for block in file:read "*a":gmatch "```lua\n(.-)\n```" do
      local text, code = build.run(("timeout 60 %s run %s"):format(build.neap,
        build.write("why-page.lua", block)))
      assert(code == 0 and text:find "^bob's callback for", text)
      ran = ran + 1
    end
    file:close()
    assert.equal(1, ran)
  end)
end)
