-- The registry of layer classes, and the loading of layers from Lua files and C plug-ins.
--
-- The built-in C layers are registered at startup, and those in neap/layer/builtin/ on first use.
-- For any other name, NAME.lua and NAME.so are searched for in the directory of the stack file,
-- then in the colon-separated directories of NEAP_LAYERS, then in the working directory. A layer in
-- such a file that is hidden by another of the same name is an error.
--
-- Each simulated program (sim/program.lua) runs its own copy of a file that it requires. Its
-- process finds the layers of that copy; any other code finds the latest definition.
--
-- A variant (csrc/plugin/plugin.h) has the name of a built-in layer, so it is not registered. The
-- name always stands for the original.
--
-- Load errors name the layer's file. The caller adds the line of the stack file that uses it.

local C = require "neap.base.cdef"
local World = require "neap.runtime.world"
local bit = require "bit"
local errors = require "neap.base.errors"
local escape = require "neap.base.escape"
local ffi = require "ffi"
local fs = require "neap.base.fs"
local input = require "neap.base.input"
local readable = require("neap.stack.loader").readable
local host = require "neap.stack.host"
local keys = require "neap.base.keys"
local require_lazily = require "neap.base.lazy"
local suggest = require "neap.base.suggest"

---@module "neap.runtime.meaning"
local meaning = require_lazily "neap.runtime.meaning"
---@module "neap.base.redact"
local redact = require_lazily "neap.base.redact"
---@module "neap.stack.scan"
local scan = require_lazily "neap.stack.scan"
---@module "neap.runtime.secrets"
local secrets = require_lazily "neap.runtime.secrets"
---@module "neap.wire.user_headers"
local user_headers = require_lazily "neap.wire.user_headers"

local classes = {}
local by_name, names = {}, {}
local defined = setmetatable({}, { __mode = "k" }) -- All classes, including replaced ones.

--- Tests whether a value is a layer class.
---@param value any
---@return boolean
function classes.is_class(value) return defined[value] == true end

--- Identifies the code of a variant.
---@class Variant
---@field file string absolute path of the shared object
---@field build string hash of that file

---@class LayerClass
---@field name string
---@field class ffi.cdata* the struct neap_class
---@field file? string path of the shared object (plug-ins only)
---@field path? string absolute path of the file that it was loaded from
---@field build? string hash of the shared object (plug-ins only)
---@field variant? Variant set if the plug-in is a variant
---@field source? string name of the chunk that defined the layer (Lua layers only)
---@field text? string the source by which members compare the layer (Lua layers only)
---@field definition? neap.LayerDefinition (Lua layers only)
---@field factory? function creates an instance (Lua layers only)
---@field earlier_hashes? table<string, true> of the versions of `text` that reloads have replaced
---@field is_reloaded? boolean new stacks get the registered class of this name instead
---@field process? Process the simulated process whose copy of the layer this is

--- Registers a class, replacing any class of the same name.
---@param class LayerClass
---@return LayerClass class
function classes.add(class)
  defined[class] = true
  local path = class.file or class.source and class.source:match "^@(.*)"
  class.path = class.path or path and fs.absolute(path)
  if not by_name[class.name] then names[#names + 1] = class.name end
  by_name[class.name] = class
  local attr = class.class.attrs
  while attr ~= nil and attr.kind ~= 0 do
    if attr.secret then secrets.declare(ffi.string(attr.name)) end
    attr = attr + 1
  end
  if class.process then class.process.classes[class.name] = class end
  if class.file or class.definition then user_headers.declare(class) end
  return class
end

--- Unregisters a class. Stacks that already use it are not affected.
---@param name string
function classes.remove(name)
  by_name[name] = nil
  for index, other in ipairs(names) do
    if other == name then return table.remove(names, index) end
  end
end

do
  local index = 0
  while C.neap_classes[index] ~= nil do
    local class = C.neap_classes[index]
    classes.add { name = ffi.string(class.name), class = class }
    index = index + 1
  end
  table.sort(names)
end

--- Finds a class that is registered or is shipped in neap/layer/builtin/. Raises an error if its
--- module fails to load.
---@param name string
---@param process? Process prefer its own copy; the default is the running program's process
---@return LayerClass|nil class
function classes.find(name, process)
  process = process or World.program() and World.program().process
  if process and process.classes[name] then return process.classes[name] end
  if by_name[name] then return by_name[name] end
  if not name:match "^[%w_]+$" then return nil end
  if not package.searchpath("neap.layer.builtin." .. name, package.path) then return nil end
  local layer = require("neap.layer.builtin." .. name)
  return by_name[name] or (type(layer) == "table" and layer.class)
end

-- Returns the 64-bit FNV-1a hash of a string as 16 hexadecimal digits.
local function hash(text) return bit.tohex(C.neap_bind_fnv64(text, #text)) end

-- A group-wide change names a class, and each member looks it up. No file is searched for: a
-- message from the network must not make a member run code that the application has not loaded.
--
-- `group_hash` is the hash with which the group has added the layer. It may be from before a
-- reload. The new version accepts it, or a member could not join again.
function World.find_class(name, process, group_hash)
  local class = classes.find(name, process)
  if not class then return nil end
  if class.earlier_hashes and class.earlier_hashes[group_hash] then return class, group_hash end
  class.hash = class.hash or class.text and hash(class.text) or ""
  return class, class.hash
end

--- Makes a reloaded class stand for all earlier classes of its name.
---@param new LayerClass
---@param previous LayerClass the class that was registered before the reload
function classes.supersede(new, previous)
  new.earlier_hashes = previous.earlier_hashes or {}
  new.earlier_hashes[hash(previous.text)] = true
  for class in keys.each(defined) do -- any order: the classes are independent
    if class.name == new.name then class.is_reloaded = class ~= new end
  end
end

--- Lists the registered classes: the built-in ones sorted, then the others in registration order.
---@return string[] names must not be modified
function classes.names() return names end

--- Tests whether a class comes from a plug-in or a Lua file that is not part of Neap.
---@param class? LayerClass
---@return boolean|nil
function classes.is_users(class)
  local source = class and (class.file or class.source)
  return source and source:sub(1, #errors.source_prefix) ~= errors.source_prefix
end

--- Tests whether a name is that of a layer that is compiled into Neap.
---@param name string
---@return boolean
function classes.is_built_in(name)
  local class = by_name[name]
  return class ~= nil and not class.file and not class.source
end

--- Tests whether `channel.NAME` or `channel.stack.NAME` is a method or field, which would hide a
--- layer of that name. neap.channel sets it, since it depends on this module.
---@type fun(name: string): boolean
classes.is_hidden_name = function() return false end

-- Names of stack file functions, which a plug-in must not shadow.
local RESERVED = "stack extend env find_address from_jgroups before after remove replace over_tcp "
  .. "encrypted plugin"
local loaded = {} -- Plug-in classes by path.

local function raise(...) error(escape.format(...), 0) end

-- Describes where a class was defined, for the error about a duplicate name.
local function origin(class)
  return class.file or class.source and class.source:match "^@(.*)" or "Neap itself"
end

-- ---- Plug-ins ----

--- Identifies the variant that a file contains now.
---@param file string absolute path
---@return Variant
function classes.identify(file)
  return { file = file, build = hash(fs.read_file(file) or ""):sub(1, 8) }
end

--- Describes the code of a layer that has the name of a built-in one.
---@param variant? Variant nil for the built-in layer
---@return string
function classes.describe_code(variant)
  return variant and ("variant %s, build %s"):format(variant.file, variant.build) or "built-in"
end

--- Returns the class of a running layer, or nil if it has been unregistered.
---@param layer ffi.cdata* struct neap_layer
---@return LayerClass|nil class
function classes.of_layer(layer)
  for _, class in keys.each(loaded) do -- any order: at most one matches
    if class.class == layer.class then return class end
  end
  return by_name[ffi.string(layer.class.name)]
end

local function load_plugin(path, real_path)
  -- Given a name without a slash, dlopen() would search the system's library path.
  local dl_path = path:find "/" and path or "./" .. path
  local error_buffer = ffi.new "char[1024]"
  local c = C.neap_bind_plugin(dl_path, error_buffer, ffi.sizeof(error_buffer))
  if c == nil then raise("%s: %s", path, ffi.string(error_buffer)) end
  local name, problem = ffi.string(c.name), meaning.problem(c)
  if problem then raise("%s: %s", path, problem) end
  if not name:match "^%a[%w_]*$" or (" " .. RESERVED .. " "):find(" " .. name .. " ", 1, true) then
    raise("%s: layer name '%s' is reserved or is not an identifier", path, name)
  end
  if bit.band(c.traits, C.NEAP_IS_VARIANT) ~= 0 then
    local class = { name = name, class = c, file = path, variant = classes.identify(real_path) }
    defined[class] = true
    user_headers.declare(class)
    return class
  end
  local existing = classes.find(name)
  if existing then
    raise("%s: layer '%s' is already defined by %s", path, name, origin(existing))
  end
  return classes.add { name = name, class = c, file = path, build = classes.identify(path).build }
end

--- Loads and registers a plug-in, once per path. Raises an error if the file cannot be loaded or
--- the layer's name is already in use.
---@param path string
---@return LayerClass class
function classes.plugin(path)
  if not readable(path) then
    local dir, name = path:match "^(.*/)([^/]*)$"
    raise("cannot read plug-in %s%s", path, readable(dir or ".") and "" or
      (": directory %s not found"):format(dir or name))
  end
  host.check_load(path)
  local real_path = fs.real_path(path) or path -- stack:save writes another spelling of the path.
  local given = fs.absolute(path) -- A symbolic link in it may have changed since the load.
  local class = loaded[given] or loaded[real_path] or load_plugin(path, real_path)
  loaded[given], loaded[real_path] = class, loaded[real_path] or class
  return class
end

-- ---- Lua files ----

-- If `name` is given, the file must define the layer of that name.
local function load_lua(path, name)
  host.check_load(path)
  local chunk, err = loadfile(path)
  if not chunk then raise("%s", redact.file_error(err, path)) end
  local layer = chunk()
  local class = type(layer) == "table" and rawget(layer, "class")
  if not class or name and class.name ~= name then
    raise("%s must return neap.layer \"%s\" { ... }, got %s", path, name or "NAME",
      class and ("layer '%s'"):format(class.name) or type(layer))
  end
  return class
end

--- Loads and registers the layer in a Lua file or, if the name ends in ".so", in a plug-in. Raises
--- an error if the file is invalid.
---@param path string
---@return LayerClass class
function classes.load_file(path)
  return path:find "%.so$" and classes.plugin(path) or load_lua(path)
end

-- ---- Search ----

-- Returns the directories to search, in order, as prefixes for a file name.
local function search_path(stack_dir)
  local list = { stack_dir or nil }
  for dir in (input.variable "NEAP_LAYERS" or ""):gmatch "[^:]+" do
    dir = input.trim(dir)
    if dir ~= "" then list[#list + 1] = dir:match "/$" and dir or dir .. "/" end
  end
  if stack_dir ~= nil then list[#list + 1] = "./" end
  for index, dir in ipairs(list) do list[index] = host.path(dir) end
  return list
end

local found_in = setmetatable({}, { __mode = "k" }) -- The real path of each class of find_file.

--- Tests whether classes.find_file has loaded a class from a Lua file that has changed since. In a
--- trial, which loads nothing, the answer is no.
---@param class LayerClass
---@return boolean
function classes.is_edited(class)
  if host.is_trial or not (found_in[class] and class.text) then return false end
  return fs.read_text(class.path) ~= class.text
end

--- Searches for NAME.lua or NAME.so and loads it. Raises an error if the file is invalid.
---@param name string
---@param stack_dir? string|false directory of the stack file, ending in "/", or ""; false if there
---  is no file. If nil, only NEAP_LAYERS is searched, so that `neap help NAME` cannot execute an
---  unrelated script.
---@return LayerClass|nil class nil if there is no such file
function classes.find_file(name, stack_dir)
  if not name:match "^[%a][%w_]*$" then return nil end
  for _, dir in ipairs(search_path(stack_dir)) do
    local path = dir .. name .. (readable(dir .. name .. ".lua") and ".lua" or ".so")
    if readable(path) then
      local class = path:find "%.so$" and classes.plugin(path) or load_lua(path, name)
      if class.name ~= name and not class.variant then
        raise("%s defines layer '%s', expected '%s'%s", path, class.name, name,
          suggest.nearest(name, class.name))
      end
      found_in[class] = fs.real_path(path)
      return class
    end
  end
end

-- Returns the path and contents of the first file that defines the layer `name`. No file is run,
-- because raft.lua may as well be a script or a stack file.
local function find_definition(name, stack_dir)
  for _, dir in ipairs(search_path(stack_dir)) do
    local stem = dir .. name
    local text = fs.read_text(stem .. ".lua")
    if text and scan.defines_layer(text, name) then return stem .. ".lua", text end
    local binary = fs.read_file(stem .. ".so")
    if binary and binary:find("neap_plugin", 1, true) then return stem .. ".so", binary end
  end
end

--- Tests whether the working directory or NEAP_LAYERS has a file that defines the layer `name`.
---@param name string
---@return boolean
function classes.is_defined_by_file(name) return find_definition(name, false) ~= nil end

--- Checks that a class which is built in, or was found for another stack, hides no layer file.
---@param class LayerClass
---@param stack_dir string|false as for classes.find_file
---@return string|nil problem
function classes.check_hides_no_file(class, stack_dir)
  local own_path = found_in[class]
  if classes.is_users(class) and not own_path then return nil end -- The program has chosen it.
  local path, contents = find_definition(class.name, stack_dir)
  if not path or contents == class.text then return nil end
  local read = path:find "%.so$" and fs.read_file or fs.read_text
  if own_path and contents == read(own_path) then return nil end
  return ("%s is hidden by the layer '%s' that is defined by %s; rename the file and its layer, "
    .. "for example to my_%s"):format(path, class.name, own_path or "Neap itself", class.name)
end

return classes
