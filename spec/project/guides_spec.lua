-- Runs the code and transcripts of the README and the user guides; see support/guide.lua.

local fs = require "neap.base.fs"
local guide = require "support.guide"

-- Checks that the table of `effect` in guide 14 shows the direction that the text claims.
local function check_effects(run)
  local SCALE = { [""] = 1, B = 1, kB = 1e3, MB = 1e6, us = 1e3, ms = 1e6, s = 1e9 }
  local function ratio(change, label)
    local table_text = assert(run.output:match(change .. "[^\n]*\n  at (.*)"), change)
    local a, a_unit, b, b_unit = table_text:match(label .. " +([%d.]+)(%a*) +([%d.]+)(%a*)")
    return b * SCALE[b_unit] / (a * SCALE[a_unit])
  end
  assert(ratio("nak %-> ack", "acks per message sent") > 1, run.output)
  assert(ratio("nak %-> ack", "retained bytes") < 0.5, run.output)
end

-- The minimum numbers of Lua examples, shell commands and REPL transcripts expected in each page.
-- Without them, a change of markup could skip the examples unnoticed. `reports` are the HTML files
-- that a page says are written.
local PAGES = {
  ["README.md"] = { lua_blocks = 4, commands = 6, sessions = 2, real = true,
    reports = { "bug.html" } },
  ["01-tutorial.md"] =
    { lua_blocks = 1, commands = 5, sessions = 2, real = true, reports = { "loss.html" } },
  ["02-stacks.md"] = { lua_blocks = 7, commands = 6 },
  ["03-tuning.md"] = { lua_blocks = 3, commands = 7, sessions = 4, real = true },
  ["04-first-protocol.md"] =
    { lua_blocks = 5, commands = 9, sessions = 2, real = true, reports = { "bug.html" } },
  ["05-applications.md"] = { lua_blocks = 11, commands = 11 },
  ["06-replication.md"] = { lua_blocks = 7, commands = 6 },
  ["07-consensus.md"] = { lua_blocks = 8, commands = 14, sessions = 1, real = true },
  ["09-services.md"] = { lua_blocks = 3, commands = 3, real = true },
  ["10-networks.md"] = { lua_blocks = 4, commands = 6, sessions = 1, real = true },
  ["11-discovery.md"] = { lua_blocks = 6, commands = 7, sessions = 5, real = true },
  ["12-security.md"] = { lua_blocks = 3, commands = 7, sessions = 2, real = true },
  ["13-operating-raft.md"] = { lua_blocks = 3, commands = 28, sessions = 3, real = true },
  ["14-reconfiguring.md"] =
    { lua_blocks = 5, commands = 23, sessions = 8, real = true, check = check_effects },
  ["15-troubleshooting.md"] =
    { lua_blocks = 2, commands = 14, sessions = 11, real = true, reports = { "incident.html" } },
  ["16-debugging.md"] = { lua_blocks = 4, commands = 24, sessions = 12, real = true,
    reports = { "hello.html", "run.html" } },
  ["17-exercises.md"] = { commands = 6, sessions = 5 },
  ["18-layers.md"] = { lua_blocks = 22, commands = 12, sessions = 10 },
  ["19-testing.md"] = { lua_blocks = 11, commands = 17, sessions = 1 },
  ["20-variants.md"] =
    { lua_blocks = 5, commands = 7, sessions = 1, reports = { "my_nakack.html" } },
  ["21-jgroups.md"] = { commands = 3 }, -- system/interop/guide_spec.lua runs those with Java.
  ["22-mechanisms.md"] = { sessions = 4 },
  ["compatibility.md"] = { commands = 1 },
  ["environment.md"] = { commands = 1 },
}

local IS_QUICK = { ["01-tutorial.md"] = true }

local WITHOUT_CODE = { ["README.md"] = true, ["contributing.md"] = true }

local paths = { "README.md" }
for _, path in ipairs(fs.find("examples/guides", "%.md$")) do
  -- system/embedding_spec.lua runs the guide that needs an installation and other programs.
  if not WITHOUT_CODE[path:match "[^/]*$"] and not path:find "embedding" then
    table.insert(paths, path)
  end
end

describe("the guides #once", function()
  for _, path in ipairs(paths) do
    local file = path:match "[^/]*$"
    local page = assert(PAGES[file], path .. " is missing from PAGES")
    local tags = (page.real and " #real" or "") .. (IS_QUICK[file] and "" or " #slow")
    it("run as shown in " .. path .. tags, function()
      guide.run(path, function(run)
        for _, kind in ipairs { "lua_blocks", "commands", "sessions" } do
          assert(run[kind] >= (page[kind] or 0), ("only %d %s ran"):format(run[kind], kind))
        end
        if page.check then page.check(run) end
        for _, name in ipairs(page.reports or {}) do
          assert.matches("</html>", (assert(fs.read_file(run.dir .. "/" .. name))))
        end
      end)
    end)
  end

  it("fail if output differs from the transcript outside of '...'", function()
    assert.is_true(guide.matches("a 1\nb\nc\nd\n", "a ...\n...\nd\n"))
    assert.is_false(guide.matches("a\nb\n", "a\n"))
    assert.is_false(guide.matches("ab\n", "a.\n"))
    assert.is_false(guide.matches("a\n", ""))
  end)
end)
