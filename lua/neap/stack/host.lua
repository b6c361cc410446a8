-- What a stack file reads from its host: environment variables and the results of find_address.
--
-- These are the file's "inputs", by the variable's name or the call's text; false means unset. A
-- member keeps them, so that a file that it applies later reads the same. They are never sent.
--
-- A setting's origin is recorded when its file is loaded. It is "environment" if the value is an
-- input. A file can also compute with an input, which is a plain string. Such a file is evaluated
-- once more without that input, and the values that differ get the same origin.

local cache = require "neap.stack.cache"
local errors = require "neap.base.errors"
local fs = require "neap.base.fs"
local keys = require "neap.base.keys"
local to_text = require "neap.base.to_text"
local variable = require("neap.base.input").variable

local host = {}

local reads -- Those of the stack that is being evaluated, in order.
local substitute -- See host.substitute.

local loaded_files = {}

--- True while a stack is evaluated with altered inputs, to find what depends on them. That must
--- have no effect: it prints nothing, defines no layer and runs no new code.
host.is_trial = false

--- Must be called before a stack runs the file or module `name`. In a trial, raises an error unless
--- that has run before.
---@param name string
function host.check_load(name)
  if host.is_trial and not loaded_files[name] then errors.raise("a trial cannot load %q", name) end
  loaded_files[name] = true
end

--- Starts recording the inputs of one stack file or function.
---@return function finish given the inputs of the stack that it extends, returns all inputs, and
---  the reads for host.attribute_computed
function host.record()
  local outer, own = reads, {}
  reads = own
  return function(inherited)
    local inputs = keys.copy(inherited or {})
    for _, read in ipairs(own) do inputs[read.key] = read.input end
    reads = outer
    return inputs, own
  end
end

--- Calls f(...), while stack files read `inputs`, and from this host only what those lack. Returns
--- the first result.
---@param inputs table
---@param f function
function host.substitute(inputs, f, ...)
  local outer = substitute
  substitute = inputs
  local ok, result = pcall(f, ...)
  substitute = outer
  if not ok then error(result, 0) end
  return result
end

--- Set during host.reread. Its `directory` is set if the working directory has changed.
---@type { directory: string? }|nil
host.reading = nil

--- Calls f(), while stack files are read as by a new process that has started in `directory` with
--- `inputs`. Returns the first result.
---@param inputs table
---@param directory string|nil
---@param f function
function host.reread(inputs, directory, f)
  local outer = host.reading
  host.reading = { directory = directory ~= fs.real_path "." and directory or nil }
  local ok, result = pcall(host.substitute, inputs, f)
  host.reading = outer
  if not ok then error(result, 0) end
  return result
end

--- Tests whether host.reread is reading from another directory than the working directory.
---@return boolean
function host.has_moved() return host.reading ~= nil and host.reading.directory ~= nil end

--- Returns the path by which to open a file that a stack file names.
---@param path string
---@return string path
function host.path(path)
  if path:find "^/" or not host.has_moved() then return path end
  return host.reading.directory .. "/" .. path
end

--- Tests whether a stack that has read `inputs` would read others under host.substitute.
---@param inputs table
---@return boolean
function host.would_differ(inputs)
  for _, key in ipairs(substitute and keys.sorted(inputs) or {}) do
    local input = substitute[key]
    if input ~= nil and input ~= inputs[key] then return true end
  end
  return false
end

--- Records that a stack file reads an input.
---@param read table `key`, `input` (this host's value, if any), `default`, `code` (the call as in a
---  stack file), `argument` (the one that may be another input), and `at` ("file:line")
---@return any value
function host.read(read)
  local input = substitute and substitute[read.key]
  if input == nil then input = read.input or false end
  read.input, read.value = input, input or read.default
  if not reads then return read.value end
  local inner = reads[#reads]
  if inner and not inner.is_old and inner.value == read.argument then
    read.code, inner.code, inner.is_used = nil, nil, input ~= false
  end
  table.insert(reads, read)
  return read.value
end

--- Reads an environment variable for a stack file.
---@param name string
---@param default any
---@param at string "file:line"
---@return any value
function host.getenv(name, default, at)
  local literal = type(default) == "string" and ("%q"):format(default) or to_text(default)
  local input = cache.observe(variable, name)
  return host.read { key = name, input = input, default = default, argument = default,
    code = ("env(%q%s)"):format(name, default == nil and "" or ", " .. literal), at = at }
end

local function line_of(at) return tonumber(at:match "%d+$") or 0 end

--- Sets `code` in each setting of a new layer that is just a call of env or find_address, and also
--- `origin` and `source` if that call has found an input.
---@param settings table[]
---@param at string "file:line" where the layer's table begins
function host.attribute(settings, at)
  for _, read in ipairs(reads or {}) do
    local is_in_table, equal = not read.is_old and line_of(read.at) >= line_of(at), {}
    for _, setting in ipairs(is_in_table and not read.is_used and settings or {}) do
      if rawequal(setting.value, read.value) then table.insert(equal, setting) end
    end
    if #equal == 1 then
      read.is_used, equal[1].code = true, read.code
      if read.input then equal[1].origin, equal[1].source = "environment", read.key end
    end
    read.is_old = true
  end
end

local function values_of(description)
  local values = {}
  for _, layer in ipairs(description and description.layers or {}) do
    for _, setting in ipairs(layer.settings) do
      values[layer.name .. "." .. setting.name] = to_text(setting.value)
    end
  end
  return values
end

-- Returns the stack that `evaluate` gives if one input of `description` is another, or nil if the
-- file rejects that.
local function run_trial(description, key, input, evaluate)
  local inputs = keys.copy(description.inputs)
  inputs[key], host.is_trial = input, true
  local ok, other = pcall(host.substitute, inputs, evaluate, description)
  host.is_trial = false
  return ok and other or nil
end

-- Returns the values of the stack without one input or, if it needs one, with another. If the file
-- rejects that, only what it inherits is known not to depend on the input.
local function values_without(description, read, evaluate)
  local is_optional = read.default ~= nil and to_text(read.default) ~= read.input
  local input = not is_optional and "1" .. read.input
  return values_of(run_trial(description, read.key, input, evaluate) or description.base)
end

--- Sets `origin` and `source` in the settings that a stack file has computed from its inputs.
---@param description neap.StackDescription
---@param own_reads table[] from host.record
---@param evaluate fun():neap.StackDescription? runs that file again
function host.attribute_computed(description, own_reads, evaluate)
  for _, read in ipairs(host.is_trial and {} or own_reads) do
    local others = read.input and not read.is_used and values_without(description, read, evaluate)
    for _, layer in ipairs(others and description.layers or {}) do
      for index, setting in ipairs(layer.settings) do
        if others[layer.name .. "." .. setting.name] ~= to_text(setting.value) then
          local copy = keys.copy(setting) -- The base may share it.
          layer.settings[index], copy.origin, copy.source = copy, "environment", read.key
        end
      end
    end
  end
end

-- A variable is tried unset, and with two values, because one may equal its present value.
local TRIAL_INPUTS = { false, "1", "2" }

--- Finds the parameters whose values change with the `variables` of a stack. Unlike the origins,
--- this covers variables that are unset here, and parameters that the file then leaves out.
---@param description neap.StackDescription
---@param evaluate fun(description:neap.StackDescription):neap.StackDescription runs its file again
---@return table<string, boolean> is_dependent by "layer.name"
function host.find_dependent(description, evaluate)
  local values, is_dependent = values_of(description), {}
  local function compare(a, b)
    for key, value in keys.each(a) do -- any order: independent
      if b[key] ~= value then is_dependent[key] = true end
    end
  end
  for _, name in ipairs(keys.sorted(description.variables or {})) do
    for _, input in ipairs(TRIAL_INPUTS) do
      local others = values_of(run_trial(description, name, input, evaluate) or description)
      compare(values, others)
      compare(others, values)
    end
  end
  return is_dependent
end

return host
