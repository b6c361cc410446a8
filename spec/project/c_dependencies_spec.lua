-- Enforces the order of the directories in csrc/, for #include lines and for linked symbols.

local build = require "support.build"
local source = require "project.source"

-- A directory may use itself and the directories on lower levels.
local LEVEL = { base = 1, schema = 2, explore = 2, core = 3, config = 4, wire = 5, reliable = 6,
  channel = 7, debug = 8, layers = 9, real = 9, sim = 9, plugin = 10, public = 11, bind = 12,
  api = 13 }
local LAYERS_USING_DEBUG = { check = true, fault = true, transport = true }

-- The directories that may include each system header.
local SYSTEM_HEADERS = {
  ["lua.h"] = "api bind", ["lauxlib.h"] = "api bind", ["lualib.h"] = "api bind",
  ["ares.h"] = "real", ["uv.h"] = "real", ["sys/socket.h"] = "real", ["netinet/in.h"] = "real",
  ["histedit.h"] = "bind", ["editline/readline.h"] = "bind",
}

-- Tests whether the file `user` may depend on the file `used`. Both paths are relative to csrc/.
local function may_use(user, used)
  local user_dir, user_module = user:match "^(%w+)/([%w_]+)"
  local used_dir, used_module = used:match "^(%w+)/([%w_]+)"
  if user_dir == "layers" then
    if used_dir == "layers" then return user_module == used_module or user_module == "builtin" end
    if used_dir == "debug" then return LAYERS_USING_DEBUG[user_module] end
    if used_dir == "channel" then return false end
  end
  return user_dir == used_dir or LEVEL[used_dir] < LEVEL[user_dir]
end

-- neap.h has a level of its own: it includes plugin/, and bind/ takes the version from it.
local function module_path(path)
  return (path:gsub("^csrc/", ""):gsub("^neap%.h$", "public/%0"))
end

describe("C dependencies #once", function()
  local files = source.files("csrc", "%.[ch]$")

  it("follow the directory order in #include lines #slow", source.rule(function(report)
    for _, path in ipairs(files) do
      for header in source.read(path):gmatch '#include "([^"]+)"' do
        if not may_use(module_path(path), module_path(header)) then
          report("%s includes %s", path, header)
        end
      end
    end
  end))

  it("follow the directory order in linked symbols #slow", source.rule(function(report)
    local objects, defined_in, uses = {}, {}, {}
    for _, path in ipairs(source.files("csrc", "%.c$")) do
      if path ~= "csrc/api/root.c" then -- It is compiled when libneap is linked.
        objects[#objects + 1] = path:match "^csrc/(.*)c$" .. "o"
      end
    end
    local text, code =
      build.run(("cd %s/obj && nm -gPA %s"):format(build.dir, table.concat(objects, " ")))
    assert(code == 0, text)
    for name, symbol, kind in text:gmatch "(%S+)%.o: (%S+) (%a)[^\n]*" do
      if kind:find "[Uvw]" then
        uses[#uses + 1] = { file = name .. ".c", symbol = symbol }
      elseif not symbol:find "^luaL?_" and symbol ~= "luaJIT_setmode" then -- See api/luajit.c.
        defined_in[symbol] = name .. ".c"
      end
    end
    assert(defined_in.neap_stack_open and #uses > 0, "the output of nm was not understood")
    for _, use in ipairs(uses) do
      local definition = defined_in[use.symbol]
      if definition and not may_use(use.file, definition) then
        report("%s uses %s from %s", use.file, use.symbol, definition)
      end
    end
  end))

  it("let a plug-in call whatever a built-in layer does #slow", source.rule(function(report)
    local function list_symbols(command)
      local text, code = build.run(command:format(build.dir))
      assert(code == 0 and text:find "neap_", text)
      return ("\n" .. text):gmatch "\n(neap_[%w_]+) "
    end
    local layers, usable = "$(find %s/obj/layers -name '*.o')", {}
    for name in list_symbols "nm -DP --defined-only %s/lib/neap/core.so" do usable[name] = true end
    for name in list_symbols("nm -gP --defined-only " .. layers) do usable[name] = true end
    for name in list_symbols("nm -uP " .. layers) do
      if not usable[name] then report("%s is not exported", name) end
    end
  end))

  it("confine Lua, libuv, sockets and libedit to their directories", source.rule(function(report)
    for _, path in ipairs(files) do
      for header in source.read(path):gmatch "#include <([^>]+)>" do
        local allowed = SYSTEM_HEADERS[header]
        if allowed and not allowed:find(module_path(path):match "^%w+") then
          report("%s includes <%s>", path, header)
        end
      end
    end
  end))
end)
