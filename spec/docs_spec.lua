-- Checks the README's examples, the references between documents, and the generated pages.
-- The examples in the guides are run by guides_spec.lua.

local build = require "support.build"
local lfs = require "lfs"
local source = require "lint.source"
local transcript = require "support.transcript"

describe("README.md #once", function()
  it("has a stack and a program that run as described #real", function()
    for block, name in source.read("README.md"):gmatch "```lua\n(%-%- (%S+)\n.-)```" do
      build.write("readme/" .. name, block)
    end
    local text, code = build.run(('neap=$(readlink -f %s) && cd %s/readme && "$neap" check '
      .. 'chat_stack.lua && echo hello | timeout 60 "$neap" run chat.lua ann')
      :format(build.neap, build.scratch))
    assert(code == 0, text)
    assert.matches("members: ann\nann: hello\n", text)
  end)

  it("has a REPL session with the output shown", function()
    local sessions = transcript.blocks "README.md"
    assert.equal(1, #sessions)
    transcript.check(sessions[1])
  end)
end)

describe("the documentation #once", function()
  local pages = { "README.md", unpack(source.files("csrc examples lua spec stacks", "%.md$")) }

  it("names only make targets that exist", source.rule(function(report)
    local makefile = source.read "Makefile"
    for _, page in ipairs(pages) do
      for target in source.read(page):gmatch "`make (%l[%l-]+)[ `]" do
        if not makefile:find("\n" .. target .. ":", 1, true) then report("%s: %s", page, target) end
      end
    end
  end))

  it("links only to files that exist", source.rule(function(report)
    for _, page in ipairs(pages) do
      for link in source.read(page):gmatch "%]%(([%w_/.-]+)[#)]" do
        if not lfs.attributes(page:gsub("[^/]+$", "") .. link) then report("%s: %s", page, link) end
      end
    end
  end))

  it("has up-to-date generated pages", function()
    local text, code = build.run(build.neap .. " doc --check")
    assert(code == 0, text)
  end)
end)
