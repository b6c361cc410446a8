-- The sources of a member's settings: the stack files that it has loaded, their inputs, and its
-- join options. The inputs of a file are what it has read from the host, such as environment
-- variables (stack/host.lua). A "configuration" is a stack's layers and values as plain data
-- (stack/config.lua). Other members can ask for a report, which has neither inputs nor secrets.

local C = require "neap.base.cdef"
local PRIVATE = require "neap.runtime.private"
local applied_files = require "neap.channel.applied_files"
local classes = require "neap.stack.classes"
local config = require "neap.stack.config"
local digest = require "neap.stack.digest"
local ffi = require "ffi"
local fs = require "neap.base.fs"
local host = require "neap.stack.host"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local loader = require "neap.stack.loader"
local modules = require "neap.stack.modules"
local outdated = require "neap.channel.outdated"
local shape = require "neap.base.shape"
local stacks = require "neap.stack"

local sources = {}

local MAX_LOADED = 16 -- Files that a member remembers for stack:save. The value is a guess.

--- Returns the stacks that a member has joined with, applied, or overwritten with stack:save. The
--- overrides of the join option `with` are not included. The first item is the stack of the join,
--- in the version that was loaded last.
---@param channel neap.Channel
---@return neap.StackDescription[] descriptions
function sources.loaded(channel)
  local private = channel[PRIVATE]
  if not private.loaded then
    local joined = private.description.is_override and private.description.base
      or private.description
    -- `unchecked` is the description before checker layers were added to it automatically.
    private.loaded, private.inputs = { joined.unchecked or joined }, keys.copy(joined.inputs)
  end
  return private.loaded
end

--- Lists the descriptions of the stack files that `description` is or extends, nearest first.
---@param description neap.StackDescription
---@return LoadedDescription[] files
function sources.files_of(description)
  local files = {}
  while description do
    if description.path then table.insert(files, description) end
    description = description.base
  end
  return files
end

--- Adds a description to sources.loaded, in place of an older version of the same file.
---@param channel neap.Channel
---@param description neap.StackDescription
function sources.remember(channel, description)
  local loaded = sources.loaded(channel)
  for key, input in keys.each(description.inputs) do -- any order: copies
    channel[PRIVATE].inputs[key] = input
  end
  if not description.path then return end
  for index, old in ipairs(loaded) do
    if old.path and fs.real_path(old.path) == fs.real_path(description.path) then
      description.path, description.source = old.path, old.source -- Keep a symlink's name.
      loaded[index] = description
      return
    end
  end
  table.insert(loaded, description)
  if #loaded > MAX_LOADED then table.remove(loaded, 2) end
end

--- Describes a member for a comparison with a stack file.
---@param channel neap.Channel
---@param wanted? neap.StackDescription as for outdated.list
---@return table member `layers` (a configuration), `with` (the join option), `incarnation`, the
---  digests `joined_file` and `current_file`, `outdated` from outdated.list, and `knows_ages`,
---  which a member of 0.4 lacks (applied_files.lua)
function sources.report(channel, wanted)
  local private, with = channel[PRIVATE], {}
  for _, layer in ipairs(config.of_description(private.description)) do
    for name, value in keys.each(layer.values) do -- any order: copies
      if value.origin == "join option" then
        with[layer.name] = with[layer.name] or {}
        with[layer.name][name] = value
      end
    end
  end
  return { layers = config.of_channel(channel), with = with,
    incarnation = tonumber(private.pointer.origins.incarnation),
    joined_file = applied_files.joined(channel), current_file = applied_files.current(channel),
    knows_ages = true, outdated = outdated.list(channel, wanted) }
end

local function remove_secrets(values)
  for name, value in keys.each(values) do -- any order: independent
    if value.secret_text then values[name] = nil end
  end
end

--- Returns sources.report without the secret values, as the answer to another member's request.
---@param channel neap.Channel
---@return table member
function sources.answer(channel)
  local report = sources.report(channel)
  for _, layer in ipairs(report.layers) do remove_secrets(layer.values) end
  for _, values in keys.each(report.with) do remove_secrets(values) end -- any order: independent
  return report
end

-- The strings of a report are compared and applied, so they stay exact. Code that shows one must
-- escape it.
local exact, optional, record = shape.string, shape.optional, shape.record
local flag, time = optional(shape.flag), optional(shape.time)
local absent = shape.where(shape.any, "absent", function() return false end)

local function assignment(initial)
  return record { text = exact, origin = exact, source = optional(exact), code = optional(exact),
    epoch = time, incarnation = time, is_local = flag, secret_text = optional(absent),
    initial = optional(initial) }
end

local assignments = shape.map(exact, assignment(assignment(absent)))
local layer_name = shape.where(exact, "a name", function(name) return name:find "^[%w_]+$" end)
local file_digest = shape.where(exact, "a digest", function(text)
  return text:find "^%x%x%x%x%x%x%x%x$"
end)
local configuration = shape.list(record { name = layer_name, class = exact, values = assignments,
  origin = optional(exact), variant = optional(record { file = exact, build = exact }) },
  C.NEAP_LAYERS_MAX)

--- The shape of a result of sources.answer.
sources.REPORT = record {
  layers = shape.where(configuration, "a stack", function(layers) return layers[1] end),
  with = shape.map(exact, assignments), incarnation = shape.time,
  joined_file = file_digest, current_file = file_digest, knows_ages = flag,
  outdated = shape.list(record { layer = exact, text = exact, problem = optional(exact),
    is_code = flag, is_foreign = flag }),
}

--- Returns the configuration of `description`, with the member's join option `with` applied. Each
--- layer also has `in_file.values`, which are its values without that option.
---@param member table from sources.report
---@param description neap.StackDescription
---@return table[] configuration
function sources.configure(member, description)
  local layers = config.of_description(description)
  for _, layer in ipairs(layers) do
    layer.in_file = { values = keys.copy(layer.values) }
    for name, value in keys.each(member.with[layer.name] or {}) do -- any order: copies
      layer.values[name] = value
    end
  end
  return layers
end

local function join_directory(channel)
  local directory = channel[PRIVATE].pointer.owner.directory
  return directory ~= nil and ffi.string(directory) or nil
end

-- Returns the stack that `source` stands for. The name by which the member has joined still means
-- that file, and any other path starts in the present working directory.
local function resolve(channel, source)
  local joined = sources.loaded(channel)[1]
  if type(source) ~= "string" or loader.is_shipped(source) then return source end
  if join_directory(channel) == fs.real_path "." then return source end
  if source == joined.source and joined.path then return joined.path end
  return loader.is_path(source) and fs.absolute(source) or source
end

local function read_file(channel, source, is_for_group)
  local description = stacks.describe(source)
  local member = sources.report(channel)
  local layers, with = sources.configure(member, description), {}
  for _, layer in ipairs(layers) do
    for name, value in keys.each(member.with[layer.name] or {}) do -- any order: copies
      with[layer.name] = with[layer.name] or {}
      with[layer.name][name] = value.secret_text or value.text
    end
  end
  local prepared = stacks.prepare(description, with)
  for _, described in ipairs(prepared.description.layers) do
    local layer = config.find(layers, described.name)
    if layer then layer.described = described end
  end
  return { layers = layers, description = description, prepared = prepared,
    digest = digest.of(description), variables = description.variables or {},
    is_dependent = is_for_group and host.find_dependent(description, stacks.describe) }
end

--- Evaluates and validates a stack as a member of this process would if it restarted. Raises an
--- error if the stack is invalid.
---@param channel neap.Channel
---@param source string|function|neap.StackDescription
---@param is_for_group? boolean
---@return table file `layers` as from sources.configure; the `description` without the member's
---  join options, with its `digest` and `variables`; `prepared` from stack.prepare; and for the
---  group, `is_dependent` from host.find_dependent
function sources.evaluate(channel, source, is_for_group)
  source = resolve(channel, source)
  local private, registered = channel[PRIVATE], {}
  for _, layer in ipairs(introspect.layers(channel)) do
    registered[#registered + 1] = classes.find(ffi.string(layer.class.name))
  end
  local ok, file = pcall(host.reread, private.inputs, join_directory(channel),
    function()
      return modules.reread(function() return read_file(channel, source, is_for_group) end)
    end)
  -- The edited file of a running layer has only been examined, so its name keeps its meaning.
  for _, class in ipairs(registered) do
    if classes.find(class.name).text ~= class.text then classes.add(class) end
  end
  if not ok then error(file, 0) end
  return file
end

return sources
