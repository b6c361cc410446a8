-- layer_file: layers that stand in files of their own, in Lua or as plug-ins of C (api/plugin.h).
--
--     third {}                          third.lua or third.so: beside the stack file, in the
--                                       working directory, in the folders of NEAP_LAYERS ("a:b")
--     local third = plugin "lib/third.so"     this one; from the stack file's folder on
--
-- What cannot be loaded is raised as a text that says which file and why; who asks knows the line.

local C = require "neap.base.cdef"
local ffi = require "ffi"
local suggest = require "neap.base.suggest"

local classes = {}
local known, names = {}, {}

-- A class is { name, class (the C struct), maker (of instances; nil for C), layer (Lua) }.
function classes.add(class)
  if not known[class.name] then names[#names + 1] = class.name end
  known[class.name] = class
  return class
end

-- Forgets a class written in Lua; stacks that have it go on.
function classes.remove(name)
  known[name] = nil
  for index, other in ipairs(names) do
    if other == name then return table.remove(names, index) end
  end
end

do
  local index = 0
  local class = C.neap_bind_class(index)
  while class ~= nil do
    classes.add { name = ffi.string(class.name), class = class }
    index = index + 1
    class = C.neap_bind_class(index)
  end
  table.sort(names)
end

-- The class of this name or nil; an error in the file that should make it is raised.
function classes.find(name)
  if known[name] then return known[name] end
  if not name:match "^[%w_]+$" then return nil end
  if not package.searchpath("neap.layers." .. name, package.path) then return nil end
  local layer = require("neap.layers." .. name)
  return known[name] or (type(layer) == "table" and layer.class)
end

-- Names of those that are loaded, in the order in which they came.
function classes.names() return names end

-- What a stack's own words are called; layers cannot be.
local WORDS = "set undo layers metrics applied journal insert remove stack extend env before after "
  .. "replace plugin"
local why = ffi.new "char[1024]"
local loaded = {} -- classes by path

local function readable(path)
  local file = io.open(path, "r")
  if file then file:close() end
  return file ~= nil
end

local function raise(...) error(string.format(...), 0) end

-- Where a class comes from, for whoever wants its name for another.
local function origin(class)
  return class.file or class.source and class.source:match "^@(.*)" or "a layer of neap"
end

-- ---- plug-ins -----------------------------------------------------------------------------------

local function plugin(path)
  -- Without a slash the system would look in folders of its own.
  local c = C.neap_bind_plugin(path:find "/" and path or "./" .. path, why, 1024)
  if c == nil then raise("%s: %s", path, ffi.string(why)) end
  local name = ffi.string(c.name)
  if not name:match "^%a[%w_]*$" or (" " .. WORDS .. " "):find(" " .. name .. " ", 1, true) then
    raise("%s: a layer cannot be called '%s'", path, name)
  end
  local there = classes.find(name)
  if there then raise("%s: there is a layer '%s' already: %s", path, name, origin(there)) end
  return classes.add { name = name, class = c, file = path }
end

-- The class in this shared object.  A copy of a path, or the same one again, is the same layer.
function classes.plugin(path)
  if not readable(path) then
    local folder, name = path:match "^(.*/)([^/]*)$"
    raise("no file %s%s", path, readable(folder or ".") and "" or
      (": there is no folder %s, either"):format(folder or name))
  end
  loaded[path] = loaded[path] or plugin(path)
  return loaded[path]
end

-- ---- files in Lua -------------------------------------------------------------------------------

local function in_lua(path, name)
  local chunk, problem = loadfile(path)
  if not chunk then raise("%s", problem) end
  local layer = chunk()
  local class = type(layer) == "table" and rawget(layer, "class")
  if not class or class.name ~= name then
    raise("%s is no layer '%s': it returns %s, not neap.layer \"%s\" { ... }", path, name,
      class and "the layer " .. class.name or layer == nil and "nothing" or "a " .. type(layer),
      name)
  end
  return class
end

-- ---- finding ------------------------------------------------------------------------------------

-- Folders in which layers are looked for, those that come first go first; each ends in a slash.
local function folders(beside)
  local list = beside and { beside, "./" } or {}
  for folder in (os.getenv "NEAP_LAYERS" or ""):gmatch "[^:]+" do
    list[#list + 1] = folder:match "/$" and folder or folder .. "/"
  end
  return list
end

-- The class of this name in a file; nil when there is none.  `beside`: the stack file's folder;
-- nil: nobody names a layer for sure, so only folders that are meant for layers are looked into.
function classes.find_file(name, beside)
  if not name:match "^[%a][%w_]*$" then return nil end
  for _, folder in ipairs(folders(beside)) do
    if readable(folder .. name .. ".lua") then return in_lua(folder .. name .. ".lua", name) end
    if readable(folder .. name .. ".so") then
      local class = classes.plugin(folder .. name .. ".so")
      if class.name == name then return class end
      raise("%s%s.so has a layer called '%s'%s", folder, name, class.name,
        suggest.nearest(name, class.name))
    end
  end
end

return classes
