-- neap.ErrorCode (lua/neap/base/errors.lua) lists exactly the codes that the product returns.

local api = require "neap.repl.help.api"
local help = require "neap.repl.help"
local source = require "project.source"

local LIST = "lua/neap/base/errors.lua"

-- These return `nil, reason` to other modules, never to an application.
local INTERNAL = { "/wire/", "/cli/", "/layer/event%.lua$", "/repl/session%.lua$" }
local NOT_CODES = { ["applies immediately"] = true } -- A column of stack:diff.

-- Each captures an expression whose strings of up to three words are codes.
local FAILURES = { "return nil, ([^,\n]+)", "wake%(nil, ([^,\n]+)", "finish%(nil, ([^,\n]+)",
  "errors%.failure[ (]([^,\n]+)", "fail_pending%(private, ([^,\n]+)", "%f[%w_]code = (%b\"\")",
  "status = violation ([^,\n]+)" }

local function listed_codes()
  local codes = {}
  for code in source.read(LIST):gmatch '\n%-%-%-| "([^"]+)" # %S' do codes[code] = true end
  return codes
end

local function add_lua_codes(used, path)
  for _, pattern in ipairs(INTERNAL) do
    if path:find(pattern) then return end
  end
  local text = source.read(path):gsub("%-%- [^\n]*", "")
  for _, pattern in ipairs(FAILURES) do
    for expression in text:gmatch(pattern) do
      for quoted in expression:gmatch '%b""' do
        local code = quoted:match '^"(%l+ ?%l* ?%l+)"$'
        if code and not NOT_CODES[code] then used[code] = path end
      end
    end
  end
end

-- Returns a file that uses each code.
local function used_codes()
  local used, names = {}, {}
  for name, code in source.read "csrc/base/error.h":gmatch 'X%(([%u_]+), %-%d+, "(.-)"' do
    names[name] = code
  end
  for _, path in ipairs(source.files("csrc", "%.c$")) do
    for name in source.read(path):gmatch "NEAP_([%u_]+)" do
      if names[name] then used[names[name]] = path end
    end
  end
  for _, path in ipairs(source.files("lua", "%.lua$")) do add_lua_codes(used, path) end
  return used
end

describe("neap.ErrorCode", function()
  it("lists the codes that are used, and no others #slow", source.rule(function(report)
    local listed, used = listed_codes(), used_codes()
    for code, path in pairs(used) do
      if not listed[code] then report("%s: add the code '%s' to %s", path, code, LIST) end
    end
    for code in pairs(listed) do
      if not used[code] then report("%s: nothing returns the code '%s'", LIST, code) end
    end
  end))

  it("is the type of every public code, which a detail follows #slow", source.rule(function(report)
    for _, entry in ipairs(api.entries()) do
      for index, result in ipairs(entry.returns) do
        local is_valid = result.type:find "neap%.ErrorCode" and index == 2 and entry.returns[3]
        if result.name == "code" and not is_valid then report("%s", entry.name) end
      end
    end
  end))

  it("is explained by help", function()
    local text = help.text("errors", 100)
    for code in pairs(listed_codes()) do assert.matches('"' .. code .. '"`: %a', text) end
  end)
end)
