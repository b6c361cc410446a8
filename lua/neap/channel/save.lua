-- Writes the running configuration as a stack file: stack:save.
--
-- The file extends the one that the member joined with, as it is on disk now, or else the nearest
-- valid file in its ancestry. It lists what has changed in the running stack since that file was
-- loaded, so edits that await a restart stay in force. The origin of a value decides whether it is
-- written. Without a file to extend, all layers are listed. The result is loaded and validated
-- before it gets its name.

local Options = require "neap.base.options"
local PRIVATE = require "neap.runtime.private"
local classes = require "neap.stack.classes"
local config = require "neap.stack.config"
local errors = require "neap.base.errors"
local fs = require "neap.base.fs"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local loader = require "neap.stack.loader"
local origin = require "neap.runtime.origin"
local reconfig = require "neap.channel.reconfig"
local scan = require "neap.stack.scan"
local sources = require "neap.channel.sources"

local save = {}

local MARK = "-- Saved from a running member.\n"

local Notes = { __tostring = function(notes) return table.concat(notes, "\n") end }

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

local function note(out, text, ...) table.insert(out.notes, text:format(...)) end

-- Returns the call of env or find_address from which a loaded stack has given `value` to a layer.
local function find_code(out, layer, name, value)
  for _, description in ipairs(sources.loaded(out.channel)) do
    local loaded = config.find(config.of_description(description), layer.name)
    local same = loaded and loaded.values[name]
    if same and same.code and config.is_equal(same, value) and same.origin == value.origin then
      if not value.secret_text then return same.code end
      -- The default in the call is a secret too.
      return value.origin == "environment" and ("env(%q)"):format(value.source) or nil
    end
  end
end

local OMITTED_ORIGINS = { environment = "it comes from the environment",
  ["join option"] = "it is a join option", debugging = "it injects faults" }

-- Returns the code for a value that the base lacks, or nil if it must not be written.
local function value_code(out, layer, parameter, value)
  local code = find_code(out, layer, parameter.name, value)
  local reason = OMITTED_ORIGINS[value.origin] or parameter.is_host and "it belongs to this host"
    or parameter.is_key and "it selects a key" or value.secret_text and "it is a secret"
  if code or not reason then return code or config.literal(value.text, parameter.attr) end
  note(out, "%s.%s is left out: %s", layer.name, parameter.name, reason)
end

-- Tests whether a value is from a line of the file at `path`, and returns its number.
local function is_from(value, path)
  local name, line = (value.origin == "file" and value.source or ""):match "^(.*):(%d+)$"
  return name == path:match "[^/]*$" and tonumber(line)
end

-- Replaces the literal that gives `old` to a parameter in out.text. Returns false if there is none.
local function replace_literal(out, layer, name, old, code)
  local line = out.text and is_from(old, out.base)
  if not line then return false end
  local first, last = scan.find_literal(out.text, line, layer, name)
  if first then out.text = out.text:sub(1, first - 1) .. code .. out.text:sub(last + 1) end
  return first ~= nil
end

local NO_VALUES = { values = {} }

-- Returns the code for the parameters of the running `layer` that have to be written, by name.
-- `loaded` and `on_disk` are that layer in the two versions of the base.
local function changed_values(out, layer, loaded, on_disk)
  local codes = {}
  for _, parameter in ipairs(config.parameters(introspect.layer(out.channel, layer.name).class)) do
    local name, key = parameter.name, layer.name .. "." .. parameter.name
    local value, base = config.value(layer, parameter), config.value(on_disk, parameter)
    local is_change = origin.is_change(value.origin)
    -- Another member may have applied a version of the base that has been edited again since.
    local is_outdated = out.is_edited and (value.origin == "default" or is_from(value, out.base))
    local is_new = is_change
      or not config.is_equal(value, config.value(loaded, parameter)) and not is_outdated
    local reads_host = base.code or base.origin == "environment"
    if is_new and (not config.is_equal(value, base) or reads_host and is_change) then
      codes[name] = value_code(out, layer, parameter, value)
    elseif on_disk == NO_VALUES then
      codes[name] = find_code(out, layer, name, value)
    end
    if codes[name] and reads_host then
      note(out, "%s no longer follows %s", key, base.code or base.source)
    end
    if is_change and (out.member.with[layer.name] or {})[name] then
      note(out, "%s is also a join option of %s, which overrides the file", key, out.channel.name)
    end
  end
  return codes
end

-- Returns the code for a layer that the base lacks.
local function new_layer(out, layer)
  local class = layer.variant or classes.find(layer.class) or {}
  local path = class.file or (class.source or ""):match("^@(.*%f[^/%z]" .. layer.class .. "%.lua)$")
  local is_shipped = package.searchpath("neap.layer.builtin." .. layer.class, package.path)
  local code = config.format_layer(layer, changed_values(out, layer, NO_VALUES, NO_VALUES))
  if path and not is_shipped then
    return ("plugin %q %s"):format(relative_path(path, out.directory), code:match "{.*")
  elseif class.factory and not is_shipped then
    note(out, "the program must define the layer %s before it joins", layer.class)
  end
  return code
end

-- Returns the running layers without the fault injectors that were inserted at run time.
local function lasting_layers(out, loaded)
  local layers = {}
  for _, layer in ipairs(out.member.layers) do
    local namesake = config.find(loaded, layer.name)
    if layer.origin == "debugging" and not (namesake and namesake.class == layer.class) then
      note(out, "the layer %s is left out: it injects faults", layer.name)
    else
      table.insert(layers, layer)
    end
  end
  return layers
end

-- Lists the entries for `extend`, given the configurations of the two versions of the base.
local function list_changes(out, loaded, on_disk)
  local running, entries, is_new = lasting_layers(out, loaded), {}, {}
  for _, edit in ipairs((config.edits(loaded, running))) do
    local name = edit.layer and edit.layer.name or edit.target
    -- Another member may have applied the edited file.
    local is_on_disk = not config.find(loaded, name) ~= not config.find(on_disk, name)
    if edit.op == "remove" and not is_on_disk then
      table.insert(entries, ("remove %q"):format(name))
    elseif not is_on_disk then
      is_new[name] = true
      table.insert(entries, ("%s(%q, %s)"):format(edit.op == "insert" and "before" or "replace",
        edit.target, new_layer(out, edit.layer)))
    end
  end
  for _, layer in ipairs(running) do
    local old, base = config.find(loaded, layer.name), config.find(on_disk, layer.name)
    if not is_new[layer.name] and base and base.class == layer.class then
      local codes = changed_values(out, layer, old or base, base.in_file)
      for _, name in ipairs(keys.sorted(codes)) do
        local value = base.in_file.values[name] or {}
        if replace_literal(out, layer, name, value, codes[name]) then codes[name] = nil end
      end
      if next(codes) then table.insert(entries, config.format_layer(layer, codes)) end
    elseif not is_new[layer.name] then
      note(out, "the layer %s is left out: the stack file no longer has it", layer.name)
    end
  end
  return entries
end

local function format_entries(entries)
  return entries[1] and "  " .. table.concat(entries, ",\n  ") .. ",\n" or ""
end

-- Turns the text of a stack file into code that assigns its stack to the local `original`.
local function assign_original(text)
  local before, after = ("\n" .. text):match "^(.*\n)return(%f[^%w_].*)$"
  if before and not before:gsub("%-%-[^\n]*", ""):find "%f[%w_]return%f[^%w_]" then
    return (before:sub(2) .. "local original =" .. after):gsub("%s*$", "\n", 1)
  end
  return ("local original = (function()\n%s\nend)()\n"):format(text)
end

-- Adds entries to the list at the end of a file that was saved before. Returns nil for other files.
local function append_entries(text, entries)
  local head = text:match("^(.*" .. MARK:gsub("%p", "%%%0") .. "return extend.*\n)}%)\n$")
  return head and head .. format_entries(entries) .. "})\n"
end

-- Returns the loaded files that a file at `path` can extend, best first, or nil and a problem.
local function list_bases(channel, path)
  local loaded, text = sources.loaded(channel), fs.read_text(path)
  local bases, known = sources.files_of(loaded[1]), (channel[PRIVATE].saved or {})[path]
  local is_edited = known and text ~= known
  for _, description in ipairs(loaded) do
    local files = sources.files_of(description)
    for index, file in ipairs(files) do
      local is_target = fs.real_path(file.path) == path
      if is_target and index == 1 and file.text == text then return files end
      if is_target and index > 1 and description == loaded[1] then
        return nil, ("%s extends that file"):format(files[1].source)
      end
      is_edited = is_edited or is_target and file.text ~= text and known ~= text
    end
  end
  for _, layer in ipairs(not (known or is_edited) and config.of_channel(channel) or {}) do
    for _, value in keys.each(layer.values) do -- any order: any one decides
      if text and value.initial and not value.is_local and is_from(value, path) then
        return nil, "it may have been edited since it was applied to the group; save at the member "
          .. "that applied it, or under another name"
      end
    end
  end
  if not (text and is_edited) then return bases end
  return nil, "it has been edited since it was loaded or saved; save under another name"
end

-- Returns alternative texts for the file at `path`, best first, and true if they keep its own text.
local function compose(out, bases, path)
  for _, base in ipairs(bases) do
    local is_valid, on_disk = pcall(sources.evaluate, out.channel, base.path)
    local is_target = fs.real_path(base.path) == path
    if is_valid then
      out.base, out.text = base.path, is_target and base.text
      out.is_edited = fs.read_text(base.path) ~= base.text
      local entries = list_changes(out, config.of_description(base), on_disk.layers)
      local function extend(name)
        return ("%sreturn extend(%s, {\n%s})\n"):format(MARK, name, format_entries(entries))
      end
      if is_target and not entries[1] then return { out.text }, true end
      if is_target then
        local texts = { append_entries(out.text, entries) }
        table.insert(texts, assign_original(out.text) .. "\n" .. extend "original")
        return texts, true
      end
      if out.is_edited then
        note(out, "%s has been edited since it was loaded; the edits apply too", base.source)
      end
      return { extend(("%q"):format(loader.is_shipped(base.source) and base.source
        or relative_path(base.path, out.directory))) }
    end
    if is_target then return { base.text } end -- Reports its problem.
    note(out, "%s is not extended, because it no longer loads", base.source)
  end
  local joined = sources.loaded(out.channel)[1]
  local entries = { ("%q"):format(joined.summary) }
  for _, layer in ipairs(lasting_layers(out, {})) do
    table.insert(entries, new_layer(out, layer))
  end
  return { ("%sreturn stack %q {\n%s}\n"):format(MARK, joined.name, format_entries(entries)) }
end

-- Writes the first valid one of `texts` to `path`. Returns it, or nil, a code and a detail.
local function write_valid(channel, path, texts)
  local is_valid, problem
  for _, text in ipairs(texts) do
    is_valid = true
    local ok, err = fs.replace_file(path, text, function(temporary)
      is_valid, problem = pcall(sources.evaluate, channel, temporary)
      return not is_valid and "invalid" or nil
    end)
    if ok then return text end
    if is_valid then return nil, "system", err end
  end
  return nil, "refused", ("cannot save %s, which would be invalid: %s"):format(path, problem)
end

--- Implements stack:save, which documents the parameters and results.
function save.write(channel, path, options)
  options = Options.check("save", options, { overwrite = "boolean" })
  if type(path) ~= "string" or not path:find "^%Z*[^/%z]$" then
    errors.raise("save: expected the path of a file, got %s",
      type(path) == "string" and ("%q"):format(path) or type(path))
  end
  if not introspect.has_stack(channel) then return errors.failure "closed" end
  if fs.type(path) and not options.overwrite then
    return nil, "refused", ("%s exists; to replace it, pass { overwrite = true }"):format(path)
  elseif (fs.type(path) or "file") ~= "file" then
    return nil, "refused", ("%s is not a regular file"):format(path)
  end
  local parent, name = path:match "^(.-)([^/]*)$"
  local directory = fs.real_path(parent .. ".")
  if not directory then return nil, "system", ("%s: no such directory"):format(path) end
  local target = fs.real_path(path) or directory:gsub("/$", "") .. "/" .. name
  local bases, problem = list_bases(channel, target)
  if not bases then return nil, "refused", ("cannot save %s: %s"):format(path, problem) end
  local out = { channel = channel, member = sources.report(channel),
    directory = target:match "^.*/", notes = setmetatable({}, Notes) }
  local settings = reconfig.group_settings(channel)
  for _, setting in ipairs(keys.sorted(settings)) do
    local key, member = setting:match "^(.-)@(.*)$"
    if key and member ~= channel.name and settings[setting].origin == "member change" then
      note(out, "%s = %s is left out: it is set only at %s", key, settings[setting].value, member)
    end
  end
  local texts, is_base = compose(out, bases, target)
  local text, code, detail = write_valid(channel, target, texts)
  if not text then return nil, code, detail end
  local private = channel[PRIVATE]
  if is_base or target == fs.real_path(sources.loaded(channel)[1].path or "") then
    sources.remember(channel, sources.evaluate(channel, target).description)
  end
  private.saved = private.saved or {}
  private.saved[target] = text
  return true, out.notes[1] and out.notes
end

return save
