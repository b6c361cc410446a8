-- Defers the loading of a module until one of its functions is called.
--
--     ---@module "neap.sim"
--     local Sim = require_lazily "neap.sim"
--
-- The garbage collector visits all loaded code in every cycle, and a receiver that reads msg.body
-- causes hundreds of cycles per second. A service should therefore hold only the code that it uses.

local errors = require "neap.base.errors"
local fs = require "neap.base.fs"

local directory = errors.source_prefix:sub(2)
local real_directory = fs.real_path(directory)

-- Finds Neap's modules after a change of the working directory, if a relative entry of package.path
-- led to them. Chunk names stay relative, because errors.source_prefix identifies Neap's frames.
local function search_original_directory(name)
  local stem = name:match "^neap%.(.+)"
  if not stem or fs.real_path(directory) == real_directory then return nil end
  for _, suffix in ipairs { ".lua", "/init.lua" } do
    local file = stem:gsub("%.", "/") .. suffix
    local source = fs.read_file(real_directory .. "/" .. file)
    if source then return assert(loadstring(source, errors.source_prefix .. file)) end
  end
end

-- The other searchers report a module as missing if the process has no file descriptor left.
local function raise_open_error(name)
  if not name:find "^neap%." then return nil end
  local file, err = io.open(real_directory)
  if not file then error(("cannot load module '%s': %s"):format(name, err), 0) end
  file:close()
end

if real_directory then
  if not directory:find "^/" then table.insert(package.loaders, 2, search_original_directory) end
  table.insert(package.loaders, raise_open_error)
end

--- Returns a stand-in for a module. It offers only the module's functions, not its other fields.
---@param name string
---@return table module
local function require_lazily(name)
  local module
  return setmetatable({}, { __index = function(functions, key)
    functions[key] = function(...)
      module = module or require(name)
      return module[key](...) -- A tail call, so the function sees its real caller.
    end
    return functions[key]
  end })
end

return require_lazily
