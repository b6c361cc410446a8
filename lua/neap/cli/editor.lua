-- neap editor: sets up lua-language-server for the project in the current directory.

local classes = require "neap.stack.classes"
local declarations = require "neap.cli.declarations"
local errors = require "neap.base.errors"
local fs = require "neap.base.fs"
local json = require "neap.base.json"
local keys = require "neap.base.keys"
local luals = require "neap.cli.luals"

local editor = {}

local SETTINGS = [[
{
  "runtime.version": "LuaJIT",
  "workspace.library": %s,
  "workspace.checkThirdParty": false
}
]]

local HEADER = "---@meta _\n-- Written by `neap editor`. Run it again when the layer changes.\n\n"

-- Returns, as a JSON array, the directories in which the language server finds Neap's modules and
-- definitions.lua, the output of luals.built_in. An installation has that file among the modules.
-- In the source tree, the build puts it beside the C module.
local function library()
  local modules = errors.source_prefix:sub(2)
  local directories = { (fs.real_path(modules .. "..")) }
  if not fs.type(modules .. "definitions.lua") then
    directories[2] = fs.real_path(package.searchpath("neap.core", package.cpath):match "^.*/")
  end
  return json.encode(directories)
end

--- Runs `neap editor`. Writes NAME.d.lua for each layer that is user-defined or has been renamed,
--- and .luarc.json unless the project has settings already.
---@param args { stacks: string[]?, layers: string[]? }
---@return integer status
---@return string? error
function editor.main(args)
  local layers, load_error = declarations.load(args)
  if not layers then return 2, load_error end
  local files = {}
  for _, layer in ipairs(layers) do
    local class = layer.class
    -- A variant has the name of its original, which definitions.lua already defines.
    if classes.is_users(class) and not class.variant then
      files[class.name .. ".d.lua"] = HEADER .. luals.layer(class)
    end
    if layer.as and not classes.find(layer.as) then
      files[layer.as .. ".d.lua"] = HEADER .. luals.layer(class, layer.as)
    end
  end
  if fs.type ".luarc.json" or fs.type ".luarc.jsonc" then
    io.write('kept the existing settings; their "workspace.library" must have ', library(), "\n")
  else
    files[".luarc.json"] = SETTINGS:format(library())
  end
  for _, path in ipairs(keys.sorted(files)) do
    local ok, problem = fs.write_file(path, files[path])
    if not ok then return 1, problem end
    io.write("wrote ", path, "\n")
  end
  return 0
end

return editor
