-- Completeness of the API documentation.
--
-- The public functions are discovered on live objects. Each needs a documentation comment with
-- the tag @api, unless the comment above its definition marks it as internal with @package.

local api = require "neap.repl.help.api"
local c_api = require "support.doc.c_api"
local format = require "neap.base.format"
local fs = require "neap.base.fs"
local keys = require "neap.base.keys"
local lua_api = require "support.doc.lua_api"
local neap = require "neap"

-- Returns the table that holds an object's methods, given the name of one of them. If __index is
-- a function, the table is one of its upvalues.
local function methods_of(object, method)
  local index = debug.getmetatable(object).__index
  if type(index) == "table" then return index end
  for n = 1, debug.getinfo(index, "u").nups do
    local _, value = debug.getupvalue(index, n)
    if type(value) == "table" and type(rawget(value, method)) == "function" then return value end
  end
  error("cannot find the method table that contains " .. method)
end

-- Returns the tables of public functions, by the prefix of their documented names.
local function public_tables()
  local sim, instance, batch, map = neap.sim {}, nil, nil, nil
  local stub = neap.layer "api_stub" {
    doc = "Exposes the objects that a layer receives.",
    down = function(self, messages)
      instance, batch = self, messages
      for m in messages:each() do self:pass_down(m) end
    end,
  }
  local stack = neap.stack(function(s) return s.extend("lan", { s.before("udp", stub {}) }) end)
  local channel = sim:join("g", { stack = stack, name = "ann" })
  sim:spawn(function() map = assert(neap.eventual_map("m", { stack = "state", name = "bob" })) end)
  sim:run "3s"
  local tables = {
    ["neap."] = neap,
    ["why."] = require "neap.why",
    ["channel:"] = methods_of(channel, "send"),
    ["stack:"] = methods_of(channel.stack, "undo"),
    ["handle:"] = require "neap.channel.handle",
    ["sim:"] = methods_of(sim, "run"),
    ["trace:"] = methods_of(sim:trace {}, "stop"),
    ["eventual_map:"] = methods_of(map, "put"),
    ["self:"] = methods_of(instance, "pass_up"),
    ["batch:"] = methods_of(batch, "each"),
  }
  sim:close()
  return tables
end

-- Returns the method inside the wrappers that check arguments or record the call.
local function unwrap(method)
  local info = debug.getinfo(method, "Su")
  local is_wrapper = info.isvararg or info.source:find "%(wrapper%)$"
  for n = 1, is_wrapper and info.nups or 0 do
    local name, value = debug.getupvalue(method, n)
    if name == "f" or name == "method" then return unwrap(value) end
  end
  return method
end

local function is_internal(f)
  local info, lines = debug.getinfo(f, "S"), {}
  for line in io.lines(info.source:sub(2)) do lines[#lines + 1] = line end
  for n = info.linedefined - 1, 1, -1 do
    if not lines[n]:find "^%s*%-%-%-" then return false end
    if lines[n]:find "@package" or lines[n]:find "@private" then return true end
  end
  return false
end

describe("the API documentation #once", function()
  local documented = {}
  for _, entry in ipairs(api.entries()) do documented[entry.name] = entry end

  local function assert_none(problem, names)
    assert(#names == 0, problem .. ":\n" .. format.wrap(table.concat(names, " "), 200, ""))
  end

  local tables
  setup(function() tables = public_tables() end)

  it("covers every function of the public objects, with its parameters", function()
    local missing = {}
    for _, prefix in ipairs(keys.sorted(tables)) do
      for _, name in ipairs(keys.sorted(tables[prefix])) do
        local f = tables[prefix][name]
        -- Metamethods and constructors share the table with the methods.
        local is_constructor = name == "new" and prefix ~= "self:"
        if type(f) == "function" and not name:find "^__" and not is_constructor then
          f = unwrap(f)
          local entry = documented[prefix .. name]
          local count = debug.getinfo(f, "u").nparams - (prefix:find ":" and 1 or 0)
          if not entry and not is_internal(f) then
            missing[#missing + 1] = prefix .. name
          elseif entry and #entry.params < count then
            missing[#missing + 1] = prefix .. name .. "(@param)"
          end
        end
      end
    end
    assert_none("not documented", missing)
  end)

  it("covers callable modules, stack files and the main records", function()
    local missing = {}
    for _, name in ipairs { "why", "scenario", "replay.open", "player:play", "remote.member",
      "stackfile.stack", "stackfile.extend", "stackfile.before", "stackfile.after",
      "stackfile.replace", "stackfile.remove", "stackfile.env", "stackfile.plugin",
      "stackfile.over_tcp", "stackfile.encrypted",
      "neap.Message", "neap.View" } do
      if not documented[name] then missing[#missing + 1] = name end
    end
    assert_none("not documented", missing)
  end)

  it("describes each name once, and only functions that exist", function()
    local invalid = {}
    for _, entry in ipairs(api.entries()) do
      local prefix, name = entry.name:match "^(%w+[.:])([%w_]+)$"
      local is_stale = entry.kind == "function" and tables[prefix] and not tables[prefix][name]
      if is_stale or entry.text == "" or documented[entry.name] ~= entry then
        invalid[#invalid + 1] = entry.name
      end
    end
    assert_none("nonexistent, duplicated or without a description", invalid)
  end)

  it("defines every public type that it refers to", function()
    local missing = {}
    for name in lua_api.markdown():gmatch "neap%.%u%w+" do
      if not documented[name] then missing[name] = true end
    end
    assert_none("no @class or @alias", keys.sorted(missing))
  end)

  it("gives every callback a signature, and every table a shape", function()
    local function is_bare(type)
      local words = type:gsub('%b""', ""):gsub("[%w_]+%??:", ""):gsub("table<", "<")
      return words:find "%f[%w_.]table%f[^%w_]" or words:find "%f[%w_.]function%f[^%w_]"
    end
    assert(is_bare "string|function" and is_bare "fun(rows: table[])")
    assert(not is_bare 'fun(table: table<string, "function">)')
    local bare = {}
    for _, entry in ipairs(api.entries()) do
      if is_bare(entry.base or "") then table.insert(bare, entry.name) end
      for _, items in ipairs { entry.params, entry.returns, entry.fields } do
        for _, item in ipairs(items) do
          if is_bare(item.type) then
            table.insert(bare, ("%s(%s)"):format(entry.name, item.name))
          end
        end
      end
    end
    assert_none("a bare `function` or `table`", bare)
  end)

  it("covers every function of neap.h", function()
    local header, missing, count = assert(fs.read_file "csrc/neap.h"), {}, 0
    local page = c_api.markdown(header)
    for name in header:gmatch "\nNEAP_API [^(]-([%w_]+)%(" do
      count = count + 1
      if not page:find("## `" .. name .. "`", 1, true) then missing[#missing + 1] = name end
    end
    assert.is_true(count > 5)
    assert_none("not documented", missing)
  end)
end)
