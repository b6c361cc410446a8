-- Saves a value, with its functions and the variables that they use, as a Lua chunk. A recording
-- includes a layer that a program defines in this way, because a replay must not run the program.
--
-- Each table and function is an element of the list `v`, which is the chunk's argument. Successive
-- chunks share that list, as their layers may share variables. Library values are saved by name.
-- Anything else, such as a file or a channel, becomes a value that raises an error when it is used.

local errors = require "neap.base.errors"
local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"
local util = require "jit.util"

local GET_GLOBAL = util.funcbc(function() return _G end, 1) % 256 -- An opcode.
local STANDARD = keys.set { "_G", "bit", "coroutine", "debug", "ffi", "io", "jit", "math", "os",
  "package", "string", "table" }
local PROLOGUE = [[
local v, quantity = ..., require "neap.base.quantity"
v.globals = v.globals or setmetatable({}, { __index = _G })
local function fail() error("a recording cannot hold this value; define the layer in a file", 2) end
local missing = setmetatable({}, { __index = fail, __newindex = fail, __call = fail })]]

local function is_native(f) return type(f) == "function" and debug.getinfo(f, "S").what == "C" end

-- Adds the globals that a function or its nested functions read to the set `found`.
local function find_globals(f, found)
  local info = util.funcinfo(f)
  for position = 1, info.bytecodes - 1 do
    local code = util.funcbc(f, position)
    if code % 256 == GET_GLOBAL then found[util.funck(f, -1 - bit.rshift(code, 16))] = true end
  end
  for index = 1, info.gcconsts do
    if type(util.funck(f, -index)) == "proto" then find_globals(util.funck(f, -index), found) end
  end
  return found
end

-- Returns an expression for each value of a library, by value.
local function library_names()
  local names = {}
  for _, name in ipairs(keys.sorted(package.loaded)) do
    local module, source = package.loaded[name], ("require(%q)"):format(name)
    local is_library = STANDARD[name] or name:find "^neap%f[.%z]"
    for _, key in ipairs(type(module) == "table" and keys.sorted(module) or {}) do
      local value = module[key]
      if keys.is_name(key) and (is_native(value) or is_library and name ~= "_G") then
        names[value] = (STANDARD[name] or not names[value]) and source .. "." .. key or names[value]
      end
    end
    if is_library or is_native(module) then names[module] = source end
  end
  return names
end

--- Returns a function that converts a value to the source of a chunk that returns a copy of it.
---@param literal fun(value:any):string formats strings, numbers and booleans
---@return fun(value:any):string save
return function(literal)
  local libraries, names, upvalues, count, lines, save = library_names(), {}, {}, 0, nil, nil
  local function emit(format, ...) lines[#lines + 1] = format:format(...) end

  local function save_function(f, name)
    emit("%s = setfenv(assert(loadstring(%s)), v.globals)", name, literal(string.dump(f)))
    for index = 1, debug.getinfo(f, "u").nups do
      local id, _, value = debug.upvalueid(f, index), debug.getupvalue(f, index)
      if upvalues[id] then
        emit("debug.upvaluejoin(%s, %d, %s)", name, index, upvalues[id])
      else
        upvalues[id] = name .. ", " .. index
        emit("debug.setupvalue(%s, %s)", upvalues[id], save(value))
      end
    end
    for _, key in ipairs(keys.sorted(find_globals(f, {}))) do
      local ok, value = pcall(function() return getfenv(f)[key] end)
      -- The standard functions stay, although busted and the REPL replace some of them.
      if ok and key ~= "assert" and not is_native(rawget(_G, key)) then
        emit("v.globals.%s = %s", key, save(value))
      end
    end
  end

  local function save_table(t, name)
    emit("%s = {}", name)
    for _, key in ipairs(keys.sorted(t)) do emit("%s[%s] = %s", name, save(key), save(t[key])) end
    if getmetatable(t) then emit("setmetatable(%s, %s)", name, save(debug.getmetatable(t))) end
  end

  function save(value)
    local kind = type(value)
    if quantity.is(value) then
      local form = quantity.unit(value) == "ns" and "time(quantity.ns %q)"
        or "size(quantity.bytes %q)"
      return "quantity." .. form:format(tostring(value))
    end
    if kind ~= "table" and literal(value) ~= "{}" then return literal(value) end
    if libraries[value] or names[value] then return libraries[value] or names[value] end
    local is_users = kind == "table" and not libraries[getmetatable(value)]
      or kind == "function" and not is_native(value)
      and not errors.is_internal(debug.getinfo(value, "S").source)
    if not is_users then return "missing" end
    count = count + 1
    names[value] = ("v[%d]"):format(count)
    local save_object = kind == "table" and save_table or save_function
    save_object(value, names[value])
    return names[value]
  end

  return function(value)
    lines = { PROLOGUE }
    emit("return %s", save(value))
    return table.concat(lines, "\n")
  end
end
