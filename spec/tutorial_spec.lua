-- Follows the tutorial in examples/guides/01-tutorial.md and checks its index of examples.

local fs = require "neap.base.fs"
local guide = require "support.guide"
local lfs = require "lfs"

local PAGE = "examples/guides/01-tutorial.md"

describe("the tutorial #once", function()
  it("produces the output and the reports that it describes", function()
    guide.run(PAGE, function(run)
      assert(run.commands >= 5 and run.lua_blocks >= 4 and run.sessions >= 3, "blocks are missing")
      for _, name in ipairs { "faulty.html", "custom.html" } do
        assert.matches("</html>", (assert(fs.read_file(run.dir .. "/" .. name))))
      end
    end)
  end)

  it("lists every example", function()
    local page = assert(fs.read_file(PAGE))
    for name in lfs.dir "examples" do
      assert(not name:find "^%d" or page:find("](../" .. name, 1, true), name .. " is not listed")
    end
  end)
end)
