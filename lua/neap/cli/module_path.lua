-- The module search of the neap command, which never trusts the working directory.
--
-- The relative entries of package.path and package.cpath, such as LuaJIT's "./?.lua", are removed.
-- Together with the directory of the user's script, they are searched after all installed modules,
-- and never for a dependency. Only the user's own code can therefore load a file from them.
--
-- The launcher runs this file before LuaJIT handles options such as -jv, which load modules.

local module_path = {}

-- The modules that Neap, LuaJIT or busted load, even if they are not installed, and their
-- submodules. untrusted_spec.lua checks this list against the sources.
local DEPENDENCIES = { argparse = true, bit = true, busted = true, ffi = true, jit = true,
  luacov = true, luv = true, lxp = true, moonscript = true, neap = true, ngx = true, string = true,
  table = true, terra = true, thread = true }

local user_paths = {} -- The replacements for package.path and package.cpath, by those names.

-- Moves the relative entries of package[field] to a new, last searcher. `search` is the standard
-- searcher that reads this field.
local function defer_relative_entries(field, search)
  local absolute, relative = {}, {}
  for entry in package[field]:gmatch "[^;]+" do
    table.insert(entry:find "^/" and absolute or relative, entry)
  end
  package[field], user_paths[field] = table.concat(absolute, ";"), table.concat(relative, ";")
  table.insert(package.loaders, function(name)
    if DEPENDENCIES[name:match "^[^.]*"] then return nil end
    local installed = package[field]
    package[field] = user_paths[field]
    local ok, result = pcall(search, name)
    package[field] = installed
    if ok then return result end
    local path = field == "path" and package.searchpath(name, user_paths.path)
    error(path and require("neap.base.fs").encoding_error(path) or result, 0)
  end)
end

defer_relative_entries("path", package.loaders[2])
defer_relative_entries("cpath", package.loaders[3])

--- Lets a script require the modules in its own directory, whatever the working directory is.
---@param path string the script
function module_path.add_script(path)
  local directory = path:match "^(.*/)"
  local entry, others = directory and directory .. "?.lua;", user_paths.path
  if entry and others:sub(1, #entry) ~= entry then user_paths.path = entry .. others end
end

-- Unless it is given another file, busted runs ./.busted and searches ./src and ./csrc first.
package.preload["busted.modules.cli"] = function(name)
  local new_parser = dofile(assert(package.searchpath(name, package.path)))
  local config = assert(package.searchpath("neap.cli.busted_config", package.path))
  return function(options)
    local parser = new_parser(options)
    local parse = parser.parse
    function parser:parse(args) return parse(self, { "-f", config, unpack(args) }) end
    return parser
  end
end

package.loaded["neap.cli.module_path"] = module_path
return module_path
