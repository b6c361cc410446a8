-- Runs the code and transcripts of the user guides (see support/guide.lua), and checks that their
-- links and lists are up to date.

local build = require "support.build"
local fs = require "neap.base.fs"
local guide = require "support.guide"
local lfs = require "lfs"

-- `lua_blocks` and `sessions` are the minimum numbers of Lua examples and REPL transcripts expected
-- in each guide. Without them, a change of markup could skip the examples unnoticed.
local GUIDES = {
  { path = "examples/guides/03-stacks.md", lua_blocks = 9, sessions = 1 },
  { path = "examples/guides/05-networks.md", lua_blocks = 5, sessions = 0 },
  { path = "examples/guides/08-jgroups.md", lua_blocks = 1, sessions = 0 },
  { path = "examples/guides/06-discovery.md", lua_blocks = 3, sessions = 0 },
  { path = "examples/guides/07-security.md", lua_blocks = 1, sessions = 2, real = true },
  { path = "examples/guides/02-applications.md", lua_blocks = 9, sessions = 0, real = true },
  { path = "examples/guides/04-services.md", lua_blocks = 5, sessions = 0, real = true },
  { path = "examples/guides/13-layers.md", lua_blocks = 6, sessions = 2 },
  { path = "examples/guides/10-debugging.md", lua_blocks = 4, sessions = 9 },
  { path = "examples/guides/11-live-groups.md", lua_blocks = 2, sessions = 4, real = true },
  { path = "examples/guides/12-reports.md", lua_blocks = 0, sessions = 3 },
}

local function read(path) return (assert(fs.read_file(path))) end

local function has_anchor(path, anchor)
  for heading in ("\n" .. read(path)):gmatch "\n#+ ([^\n]+)" do
    if heading:lower():gsub("[^%w_ -]", ""):gsub(" ", "-") == anchor then return true end
  end
  return false
end

local function check_links(path)
  for file, anchor in read(path):gmatch "%]%(([^)#]*)#?([^)]*)%)" do
    local target = file == "" and path or (path:match "^.*/" or "") .. file
    assert(fs.type(target), ("%s links to the missing file %s"):format(path, target))
    assert(anchor == "" or has_anchor(target, anchor),
      ("%s links to the missing section %s#%s"):format(path, target, anchor))
  end
end

describe("the guides #once", function()
  for _, page in ipairs(GUIDES) do
    it("run as shown in " .. page.path .. (page.real and " #real" or ""), function()
      guide.run(page.path, function(run)
        assert(run.lua_blocks >= page.lua_blocks, "only " .. run.lua_blocks .. " Lua blocks ran")
        assert(run.sessions >= page.sessions, "only " .. run.sessions .. " REPL sessions ran")
      end)
    end)
  end

  it("link only to files and sections that exist", function()
    check_links "README.md"
    check_links "examples/guides/01-tutorial.md"
    for _, page in ipairs(GUIDES) do check_links(page.path) end
    check_links "examples/19-kv/README.md"
  end)

  it("list every shipped stack, and all of these are valid", function()
    local page = read "examples/guides/03-stacks.md"
    for _, path in ipairs(fs.find("stacks", "%.lua$")) do
      assert(page:find("](../../" .. path .. ")", 1, true), path .. " is not listed")
      local output, status = build.run(build.neap .. " check " .. path)
      assert(status == 0, output)
    end
  end)

  it("list every entry of lua/neap", function()
    local page = read "examples/guides/02-applications.md"
    for name in lfs.dir "lua/neap" do
      assert(name:find "^%." or page:find("\n| `" .. name .. "/?`"), name .. " is not listed")
    end
  end)

  it("fail if output differs from the transcript outside of '...'", function()
    assert.is_true(guide.matches("a 1\nb\nc\nd\n", "a ...\n...\nd\n"))
    assert.is_false(guide.matches("a\nb\n", "a\n"))
    assert.is_false(guide.matches("ab\n", "a.\n"))
    assert.is_false(guide.matches("a\n", ""))
  end)
end)
