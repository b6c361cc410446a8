-- Writes the running configuration as a stack file: stack:save.
--
-- The file extends the nearest valid file in the ancestry of the member's stack, and lists how the
-- running stack differs from that file as it is on disk now. Without such a file, it lists all
-- layers. It is loaded and validated before it gets its name.

local Options = require "neap.base.options"
local PRIVATE = require "neap.runtime.private"
local apply = require "neap.channel.apply"
local classes = require "neap.stack.classes"
local config = require "neap.stack.config"
local errors = require "neap.base.errors"
local fs = require "neap.base.fs"
local introspect = require "neap.runtime.introspect"
local loader = require "neap.stack.loader"
local stacks = require "neap.stack"

local save = {}

-- Returns the path of `file` relative to `directory`. Links in the file's name are not followed.
local function relative_path(file, directory)
  local parent, name = file:match "^(.-)([^/]*)$"
  local path, up = (fs.real_path(parent .. ".") or parent):gsub("/$", "") .. "/" .. name, ""
  directory = directory:gsub("/$", "") .. "/"
  while path:sub(1, #directory) ~= directory do
    directory, up = directory:match "^(.*/)[^/]+/$", up .. "../"
  end
  if directory == "/" and up ~= "" then return path end
  return (up == "" and "./" or up) .. path:sub(#directory + 1)
end

-- Lists the names or paths of the stack files that `description` is or extends, nearest first.
local function ancestors(description)
  local sources = {}
  while description do
    if type(description.source) == "string" then table.insert(sources, description.source) end
    description = description.base
  end
  return sources
end

-- Returns the code for the parameters in which the running `layer` differs from `old`, by name.
-- `old` is nil for a new layer. Adds a comment to out.notes for each value that is left out.
local function changed_values(out, layer, old)
  local codes = {}
  for _, parameter in ipairs(config.parameters(introspect.layer(out.channel, layer.name).class)) do
    local name, key = parameter.name, layer.name .. "." .. parameter.name
    local text = layer.values[name] or parameter.default
    local differs = text ~= (old and old.values[name] or parameter.default)
    local is_inherited = old and out.inherited[key]
    -- A file that has been edited or deleted since the join no longer shows where a value is from.
    local was_in_file = differs and out.is_from_file and text == layer.initial[name]
    local own = out.own[key] or out.applied[key .. "=" .. text]
      or was_in_file and stacks.find_env_value(text)
    if type(own) == "string" and not is_inherited then
      codes[name] = own
    elseif differs and (is_inherited or own or parameter.is_host) then
      table.insert(out.notes, ("-- %s is left out: it is each member's own."):format(key))
    elseif differs and not parameter.is_key then
      codes[name] = config.literal(text, parameter.attr)
    end
  end
  return codes
end

-- Returns the code for a layer that the base lacks. Adds the line that loads it to out.notes.
local function new_layer(out, layer)
  local class = classes.find(layer.class) or {}
  local path = class.file or (class.source or ""):match("^@(.*%f[^/%z]" .. layer.class .. "%.lua)$")
  local is_shipped = package.searchpath("neap.layers." .. layer.class, package.path)
  if not out.loaded[layer.class] and not is_shipped and (path or class.factory) then
    out.loaded[layer.class] = true
    table.insert(out.notes, path
      and ("local %s = plugin %q"):format(layer.class, relative_path(path, out.directory))
      or ("-- The program must define the layer %s before it joins."):format(layer.class))
  end
  return config.format_layer(layer, changed_values(out, layer))
end

-- Lists the entries of the table for `extend`, or for `stack` if there is no `base`.
local function list_entries(out, base)
  local running, entries = apply.running(out.channel), {}
  if not base then
    for index, layer in ipairs(running) do entries[index] = new_layer(out, layer) end
    return entries
  end
  local edits, kept = config.edits(base, running)
  for index, edit in ipairs(edits) do
    entries[index] = edit.op == "remove" and ("remove %q"):format(edit.target)
      or ("%s(%q, %s)"):format(edit.op == "insert" and "before" or "replace", edit.target,
        new_layer(out, edit.layer))
  end
  for _, layer in ipairs(running) do
    local codes = kept[layer] and changed_values(out, layer, kept[layer])
    if codes and next(codes) then table.insert(entries, config.format_layer(layer, codes)) end
  end
  return entries
end

-- Turns the text of a stack file into code that assigns its stack to the local `original`.
local function assign_original(text)
  local before, after = ("\n" .. text):match "^(.*\n)return(%f[^%w_].*)$"
  if before and not before:gsub("%-%-[^\n]*", ""):find "%f[%w_]return%f[^%w_]" then
    return (before:sub(2) .. "local original =" .. after):gsub("%s*$", "\n", 1)
  end
  return ("local original = (function()\n%s\nend)()\n"):format(text)
end

-- Returns the text of the file at `path`, an absolute one, or nil and a problem.
local function compose(channel, path)
  local original = apply.original(channel)
  local sources = ancestors(original)
  local source, base
  for _, ancestor in ipairs(sources) do
    if not source and not stacks.problems(ancestor)[1] then source = ancestor end
  end
  local out = { channel = channel, directory = path:match "^.*/", notes = {}, loaded = {},
    inherited = source and config.host_values(source) or {},
    applied = channel[PRIVATE].host_values or {}, is_from_file = type(original.source) == "string",
    own = type(original.source) ~= "string" and config.host_values(original) or {} }
  local head = "-- Saved from a running member.\n"
  local opening = ("stack %q {"):format(original.name)
  if source then
    local _, description = stacks.problems(source)
    base, sources = config.of_description(description), ancestors(description)
    opening = ("extend(%q, {"):format(loader.is_shipped(source) and source
      or relative_path(loader.path(source), out.directory))
  end
  for index, ancestor in ipairs(sources) do
    if fs.real_path(loader.path(ancestor)) == path then
      if index > 1 then return nil, ("%s extends that file"):format(source) end
      head = assign_original(assert(fs.read_file(path))) .. "\n" .. head
      opening = "extend(original, {"
    end
  end
  local entries = list_entries(out, base)
  if not base then table.insert(entries, 1, ("%q"):format(original.summary)) end
  for index, entry in ipairs(entries) do entries[index] = "  " .. entry .. ",\n" end
  table.insert(out.notes, "return " .. opening)
  return ("%s%s\n%s}%s\n"):format(head, table.concat(out.notes, "\n"), table.concat(entries),
    base and ")" or "")
end

--- Implements stack:save, which documents the parameters and results.
function save.write(channel, path, options)
  options = Options.check("save", options, { overwrite = "boolean" })
  if type(path) ~= "string" or not path:find "^%Z*[^/%z]$" then
    errors.raise("save: expected the path of a file, got %s",
      type(path) == "string" and ("%q"):format(path) or type(path))
  end
  if not introspect.has_stack(channel) then return nil, "closed" end
  if fs.type(path) and not options.overwrite then
    return nil, "refused", ("%s exists; to replace it, pass { overwrite = true }"):format(path)
  elseif (fs.type(path) or "file") ~= "file" then
    return nil, "refused", ("%s is not a regular file"):format(path)
  end
  local parent, name = path:match "^(.-)([^/]*)$"
  local directory = fs.real_path(parent .. ".")
  if not directory then return nil, "system", ("%s: no such directory"):format(path) end
  local target = fs.real_path(path) or directory:gsub("/$", "") .. "/" .. name
  local text, problem = compose(channel, target)
  if not text then return nil, "refused", ("cannot save %s: %s"):format(path, problem) end
  local ok, err = fs.replace_file(target, text, function(temporary)
    problem = stacks.problems(temporary)[1]
    return problem and ("cannot save %s, which would be invalid: %s"):format(path, problem)
  end)
  if not ok then return nil, problem and "refused" or "system", err end
  return true
end

return save
