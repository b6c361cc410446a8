-- spec/lint/types.sh, on small trees with deliberate mistakes.

local build = require "support.build"
local expect = require "support.expect"
local fs = require "neap.base.fs"

local LIBRARY = [[
---@class Library
local library = {}
---@param count integer
---@return string?
function library.name(count) return count > 0 and "some" or nil end
return library
]]

local WRONG_LUA = [[
local library = require "neap.library"
local name = library.name("one")
return name:upper(), library.nmae
]]

local LEAK = "#include <stdlib.h>\nint leak(void) { return malloc(1) != NULL; }\n"
local NULL_DEREFERENCE = "static inline int first(int *p) { return p ? 0 : *p; }\n"

local FILES = {
  ["lua/neap/library.lua"] = LIBRARY, ["lua/neap/wrong.lua"] = WRONG_LUA,
  ["lua/neap/right.lua"] = 'return require("neap.library").name(1)\n',
  ["csrc/leak.c"] = LEAK, ["csrc/null.h"] = NULL_DEREFERENCE,
  ["csrc/right.c"] = '#include "null.h"\nint zero(void) { return 0; }\n',
  ["definitions.lua"] = "---@meta _\n",
}

-- Returns the output and the exit code of a check that exempts the library and the given paths.
-- `prefix` is put before the command.
local function check_after(prefix, ...)
  local tree = build.temp_dir()
  build.run(("mkdir -p %s/lua/neap %s/csrc %s/spec/lint"):format(tree, tree, tree))
  for path, text in pairs(FILES) do assert(fs.write_file(tree .. "/" .. path, text)) end
  local list = table.concat({ "# A comment.", "lua/neap/library.lua", ... }, "\n")
  assert(fs.write_file(tree .. "/spec/lint/unchecked.txt", list .. "\n"))
  local text, code = build.run(('cd %s && %s sh "$OLDPWD/spec/lint/types.sh" definitions.lua '
    .. "-std=c23"):format(tree, prefix))
  build.run("rm -rf " .. tree)
  return text, code
end

local function check(...) return check_after("", ...) end

-- Declares a case that needs the tools of `make lint`.
local function it_with_tools(title, body)
  it(title, function()
    local _, code = build.run "sh csrc/deps.sh --check lint"
    if code ~= 0 then return pending "the tools of make lint are not installed" end
    body()
  end)
end

describe("the type check #real #slow #once", function()
  it_with_tools("fails on a misuse of an exempt Lua module", function()
    local text, code = check("csrc/leak.c", "csrc/null.h")
    expect.has_all(text, "lua/neap/wrong.lua:2:", "(param-type-mismatch)", "(need-check-nil)",
      "(undefined-field)")
    assert.equal(1, code)
  end)

  it_with_tools("fails on a leak in a C file and a null dereference in a header", function()
    local text, code = check "lua/neap/wrong.lua"
    expect.has_all(text, "csrc/leak.c:2:", "unix.Malloc", "csrc/null.h:1:", "core.NullDereference")
    assert.equal(1, code)
  end)

  it_with_tools("passes if the files with mistakes are exempt", function()
    assert.same({ "", 0 }, { check("lua/neap/wrong.lua", "csrc/leak.c", "csrc/null.h") })
  end)

  it("fails if more files are exempt than the exempt release has", function()
    if select(2, build.run "git --version") ~= 0 then return pending "git is not installed" end
    local text, code = check_after("git init -q && git add lua/neap/library.lua csrc/null.h && git "
      .. "-c user.name=ann -c user.email=ann@example.org commit -qm release && EXEMPT_RELEASE=HEAD",
      "csrc/null.h", "csrc/leak.c")
    expect.has(text, "unchecked.txt: lists more than the 2 sources of HEAD")
    assert.equal(1, code)
  end)

  it("fails if an exempt file does not exist", function()
    local text, code = check "csrc/moved.c"
    expect.has(text, "unchecked.txt: no such source file: csrc/moved.c")
    assert.equal(1, code)
  end)
end)
