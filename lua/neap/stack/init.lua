-- Evaluates and validates stack files.
--
-- A stack file runs in a restricted environment in which unknown globals resolve to layer
-- constructors. It returns a description, which is plain data; nothing is opened. C then checks
-- the parameters and guarantees (neap_stack_check).
--
-- All problems are reported together. Functions append messages to a shared `problems` list and
-- continue, with a placeholder `{ invalid = true }` in place of a faulty entry so that one error
-- does not cause others. Throughout this file, `at` is a source location of the form "file:line".

local C = require "neap.base.cdef"
local World = require "neap.runtime.world"
local attribute = require "neap.runtime.attribute"
local cache = require "neap.stack.cache"
local classes = require "neap.stack.classes"
local core = require "neap.core"
local errors = require "neap.base.errors"
local escape = require "neap.base.escape"
local ffi = require "ffi"
local fs = require "neap.base.fs"
local guarantees = require "neap.runtime.guarantees"
local host = require "neap.stack.host"
local input = require "neap.base.input"
local keys = require "neap.base.keys"
local loader = require "neap.stack.loader"
local native = require "neap.stack.native"
local require_lazily = require "neap.base.lazy"
local suggest = require "neap.base.suggest"

---@module "neap.stack.modules"
local modules = require_lazily "neap.stack.modules"
---@module "neap.base.netif"
local netif = require_lazily "neap.base.netif"
---@module "neap.base.redact"
local redact = require_lazily "neap.base.redact"
---@module "neap.stack.scan"
local scan = require_lazily "neap.stack.scan"

local stack = {}

local LOCATION_MARK = native.LOCATION_MARK

--- A layer in a stack file, such as the result of `discard { up = 0.1 }`.
---@class neap.StackLayer
---@field name string
---@field at string The "file:line" that defined it.
---@field settings { name: string, value: any, at: string }[]

--- Makes a layer for a stack from the values of its parameters.
---@alias neap.LayerConstructor fun(params?: table<string, any>): neap.StackLayer

--- The name of a layer in a stack.
---@alias neap.LayerName string

--- A change to the list of layers, for `extend`. Its fields are private.
---@class neap.StackEdit

--- An item of the list that `stack` or `extend` takes. A nested list holds further items.
---@alias neap.StackItem string|neap.StackLayer|neap.StackEdit|false|any[]

--- The globals of a stack file. Editors check the known ones, and accept any other name as a layer.
---@alias NeapStackGlobals _G|table

--- A stack, or where to find it; see neap.stack.
---@alias neap.StackSource string|neap.StackDescription|(fun(globals: NeapStackGlobals): any)

--- The layers and settings of a stack, as returned by a stack file or neap.stack. One description
--- can be used as the `stack` option of any number of joins.
---@class neap.StackDescription
---@field name string
---@field file string The file that defined the stack.
---@field summary string A one-sentence description.
---@field layers neap.StackLayer[] From top to bottom.
local Description = {}

--- A description with the fields that are not for users.
---@class LoadedDescription: neap.StackDescription
---@field layers { name: string, class: LayerClass, settings: table[] }[]
---@field base? LoadedDescription
---@field unchecked? LoadedDescription
---@field is_override? boolean
---@field path? string
---@field text? string
---@field source? string|function
---@field modules? string[]
---@field is_shipped? boolean

-- A description also says where it comes from: `source` is the name, path or function that was
-- evaluated, and `base` is the description that it extends or overrides. `directory` is that of the
-- application's stack file. `last_change` is `{ at, layers, previous }`, with the layers as they
-- were before that change. `inputs` are what it has read from the host (host.lua), and `variables`
-- is the set of those that the user's own files have passed to `env`. The description of a file has
-- its absolute `path`, its `text`, and in `modules` the text of those that it has required. A field
-- that may be nil must be listed here.
local OPTIONAL_FIELDS = keys.set { "summary", "source", "base", "directory", "last_change",
  "hidden", "unchecked", "is_override", "inputs", "variables", "path", "text", "modules",
  "is_shipped" }

-- The fields of descriptions and layers can hold secrets, so printing one does not show them.
function Description.__tostring() return "stack description" end

function Description.__newindex(description, key, value)
  if not OPTIONAL_FIELDS[key] then
    errors.raise("cannot assign to '%s' of a stack; write extend(base, { layer { name = value } })",
      tostring(key))
  end
  rawset(description, key, value)
end

function Description.__index(description, key)
  if OPTIONAL_FIELDS[key] then return nil end
  for _, layer in ipairs(description.layers) do
    if layer.name == key then
      errors.raise("a stack has no field '%s'; to change that layer, write "
        .. "extend(base, { %s { name = value } })", key, key)
    end
  end
end

-- ---- Problems ----

local function report(problems, at, format, ...)
  if at == "?" then -- No source location is known, for example when called by `neap check`.
    problems[#problems + 1] = escape.format(format, ...)
  else
    problems[#problems + 1] = escape.format("%s: " .. format, at, ...)
  end
end

local function raise_all(problems, subject)
  if #problems == 0 then return end
  if #problems == 1 then error(problems[1], 0) end
  error(("%s has %d problems:\n  %s"):format(subject, #problems, table.concat(problems, "\n  ")), 0)
end

-- ---- Undefined names ----

-- An undefined global may be a secret without its quotes. Its problem therefore omits the name,
-- until its use shows that it is a layer, or the value of a parameter that is not secret.
local UNDEFINED = "a name is undefined; a string needs quotes"

-- The placeholder for such a global. `word` has its `name`, its `index` in `problems`, and the
-- `problem` that names it. `is_whole` is false for the result of an operator or a call.
local Undefined = {}

local function undefined(word, is_whole)
  return setmetatable({ invalid = true, word = word, is_whole = is_whole }, Undefined)
end

local function is_undefined(value) return getmetatable(value) == Undefined end

local function name_undefined(value)
  if is_undefined(value) then value.word.problems[value.word.index] = value.word.problem end
end

for _, operator in ipairs { "index", "concat", "add", "sub", "mul", "div", "mod", "pow", "unm" } do
  Undefined["__" .. operator] = function(a, b)
    return undefined((is_undefined(a) and a or b).word, false)
  end
end

function Undefined.__call(value, argument)
  if value.is_whole and type(argument) == "table" then name_undefined(value) end
  return undefined(value.word, false)
end

-- ---- Unused values ----

-- While a stack file runs: its `file`, its `variables`, and `{ value, what, at }` for each layer,
-- edit and stack that it has built.
local built
local used = setmetatable({}, { __mode = "k" })

local function track(value, what, at)
  -- A module that the file requires may build layers for other stacks.
  if built and at:match "^(.*):" == built.file then
    table.insert(built, { value = value, what = what, at = at })
  end
  return value
end

local function use_stack(description)
  used[description] = true
  for _, layer in ipairs(description.layers) do used[layer] = true end
end

local function is_used(value)
  for _, layer in ipairs(getmetatable(value) == Description and value.layers or {}) do
    if used[layer] then return true end -- Another stack has taken some of its layers.
  end
  return used[value]
end

-- Tests whether the existing fields of a layer or stack, which __newindex cannot guard, are intact.
local function is_intact(value)
  if type(value) ~= "table" then return true end
  local list = value.layers or value.settings or {}
  for key, item in keys.each(list) do -- any order: all must pass
    if type(key) ~= "number" or type(item) ~= "table" or item.edit then return false end
  end
  local class = rawget(value, "class")
  return not class or value.name == (value.as or class.name)
end

local function check_used(records, problems)
  for _, record in ipairs(records) do
    if not is_used(record.value) then
      report(problems, record.at, "%s has no effect, because it is not part of the stack that is "
        .. "returned; move it there or delete it", record.what)
    elseif not is_intact(record.value) then
      report(problems, record.at, "%s was modified after it was built; write its parameters and "
        .. "changes between its braces", record.what)
    end
  end
end

-- ---- Layers and edits ----

--- The __newindex of layers and their constructors.
---@param layer { name: string }
---@param key any
function stack.reject_assignment(layer, key)
  errors.raise("assigning to %s.%s has no effect; write %s { %s = ... } in the stack's list",
    layer.name, tostring(key), layer.name, tostring(key))
end

local Layer, Edit = { __newindex = stack.reject_assignment }, {}

function Layer.__tostring(layer) return "layer " .. layer.name end

function Layer.__call(entry)
  errors.raise("%s: too many arguments; is a comma or a pair of parentheses missing?",
    entry.edit or entry.name)
end
Edit.__call = Layer.__call

function Edit.__newindex(edit, key)
  errors.raise("assigning to '%s' of an edit has no effect; pass the value to %s", tostring(key),
    edit.edit)
end

-- The names of the values that a stack file calls as `name { ... }`, by value.
local constructor_names = setmetatable({}, { __mode = "k" })

local function is_plain_table(value) return type(value) == "table" and not getmetatable(value) end

local function takes_list(class, name)
  local attr = C.neap_attr_find(class.class, name)
  return attr ~= nil and attr.is_list
end

-- Converts a list such as { "db1", "db2" } to the text of the parameter `label`.
local function join_items(label, list, at, problems)
  local items = {}
  for _, key in ipairs(keys.sorted(list)) do
    local item = list[key]
    if type(key) ~= "number" or item and type(item) ~= "string" then
      report(problems, at, "%s: expected a list of strings, got a %s at the key %s", label,
        type(item), tostring(key))
    elseif item then
      table.insert(items, item)
    end
  end
  return table.concat(items, ",")
end

-- Reports the value of a parameter that is a layer's name or an undefined word, without quotes.
local function report_unquoted(class, name, value, at, problems)
  local label, word = class.name .. "." .. name, is_undefined(value) and value.word
  local text = word and word.name or constructor_names[value]
  local is_public = attribute.is_public(C.neap_attr_find(class.class, name))
  if not word then
    return report(problems, at, "%s: a string needs quotes; write %s = %q", label, name,
      is_public and text or "...")
  elseif not is_public then
    word.problem = ("%s: %s: %s"):format(at, label, UNDEFINED)
  elseif value.is_whole then
    word.problem = ("%s: %s: '%s' is undefined; for a string, write %s = %q")
      :format(at, label, text, name, text)
  end
  name_undefined(value)
end

-- Converts the table in `udp { ... }` to a list of parameter settings, sorted by name. Also returns
-- the value of its key `as`, which gives the layer another name.
local function parse_settings(class, params, at, problems)
  local settings, as = {}, nil
  for _, name in ipairs(keys.sorted(params)) do
    local value = params[name]
    if name == "as" and type(value) == "string" and value:match "^[%a_][%w_]*$" and
      #value < C.NEAP_NAME_MAX then
      as = value
    elseif name == "as" then
      report(problems, at, "as = %s: a layer name must be an identifier of at most %d characters",
        type(value) == "string" and ("%q"):format(value) or tostring(value), C.NEAP_NAME_MAX - 1)
    elseif type(name) ~= "string" then
      report(problems, at, "%s: expected name = value, got %s", class.name,
        C.neap_class_has_secret(class.class) and "a value without a name" or tostring(value))
    elseif name:find "%z" then
      report(problems, at, "parameter name %q contains a NUL byte", name)
    elseif constructor_names[value] or is_undefined(value) then
      report_unquoted(class, name, value, at, problems)
    else
      if is_plain_table(value) and takes_list(class, name) then
        value = join_items(class.name .. "." .. name, value, at, problems)
      end
      settings[#settings + 1] = { name = name, value = value, at = at }
    end
  end
  return settings, as
end

local function new_layer(class, params, at, problems, ...)
  if select("#", ...) > 0 then
    report(problems, at, "%s: too many arguments; put all parameters into one table", class.name)
  end
  if type(params) == "table" and getmetatable(params) then
    report(problems, at, "%s: expected a plain table of parameters, as in %s { name = value }",
      class.name, class.name)
    params = {}
  elseif type(params) ~= "table" then
    report(problems, at, "%s: expected a table of parameters, got %s", class.name, type(params))
    params = {}
  end
  local settings, as = parse_settings(class, params, at, problems)
  host.attribute(settings, at)
  return setmetatable(
    { name = as or class.name, as = as, class = class, at = at, settings = settings }, Layer)
end

local function is_layer(value)
  return type(value) == "table" and classes.is_class(rawget(value, "class"))
    and rawget(value, "settings") ~= nil
end

local function is_edit(value) return getmetatable(value) == Edit end

-- Returns a dummy to use in place of an invalid layer or layer constructor, so that the stack file
-- can continue and its other problems are found too.
local function placeholder()
  return setmetatable({ invalid = true }, { __call = placeholder })
end

local function is_placeholder(value) return type(value) == "table" and rawget(value, "invalid") end

-- Reports a layer that is written without its table of parameters, as in `gms` for `gms {}`.
-- Returns true if `value` is one.
local function report_missing_braces(value, at, problems)
  local name = constructor_names[value] or type(value) == "table" and value.class and value.name
  if name then report(problems, at, "%s needs a table of parameters; write %s {}", name, name) end
  return name and true
end

-- Returns the entries of a list and of the lists in it, and marks them as used. Skips nil and
-- false, which `condition and entry` yields.
local function flatten(list, at, problems, entries)
  entries = entries or {}
  for _, key in ipairs(keys.sorted(list)) do
    local entry = list[key]
    if type(key) ~= "number" then
      local is_layer_name = type(key) == "string" and classes.find(key)
      report(problems, at, "'%s = ...' is not a valid stack entry; write %s", tostring(key),
        is_layer_name and (entry and "%s { ... }" or "remove %q"):format(key)
        or "layer { name = value }, or an edit without '='")
    elseif is_plain_table(entry) and not is_layer(entry) then
      flatten(entry, at, problems, entries)
    elseif entry then
      if type(entry) == "table" then used[entry] = true end
      name_undefined(entry)
      table.insert(entries, entry)
    end
  end
  return entries
end

-- Returns the layers and edits in the list given to `stack` or `extend`, and stores its summary.
local function read_list(op, description, list, problems)
  local entries, at = {}, description.at
  for index, entry in ipairs(flatten(list, at, problems)) do
    if is_layer(entry) or is_edit(entry) then
      table.insert(entries, entry)
    elseif type(entry) == "string" then
      if classes.find(entry) or entry == "over_tcp" or entry == "encrypted" then
        report(problems, at, "%s: the string %q has no effect; write %s {}, or pass it to an edit, "
          .. "as in remove(\"a\", \"b\")", op, entry, entry)
      elseif entry:find "^[%w_.:]+%s*[={]" or entry:find "^%-[%w_]+$" then
        report(problems, at, "%s: the string %q has no effect; write layer { name = value } or "
          .. "remove \"layer\"", op, redact.name(entry))
      elseif index > 1 then
        report(problems, at, "the stack's summary must be its first entry, but entry %d is a "
          .. "string", index)
      end
      description.summary = entry
    elseif not is_placeholder(entry) and not report_missing_braces(entry, at, problems) then
      report(problems, at, "%s: entry %d must be a layer %s, got %s", op, index,
        op == "stack" and "such as udp {}" or "or an edit",
        getmetatable(entry) == Description and "a stack" or type(entry))
    end
  end
  return entries
end

local function is_transport(layer) return layer.class.name == "udp" or layer.class.name == "tcp" end

--- Returns the index of the topmost layer of a class, and that layer.
local function find_class(layers, class_name)
  for index, layer in ipairs(layers) do
    if layer.class.name == class_name then return index, layer end
  end
end
stack.find_class = find_class

local function merge_settings(layer, settings)
  for _, new in ipairs(settings) do
    local found
    for index, old in ipairs(layer.settings) do
      if old.name == new.name then found = index end
    end
    layer.settings[found or #layer.settings + 1] = new
  end
end

local function copy_layer(layer)
  local copy = { name = layer.name, as = layer.as, class = layer.class, at = layer.at }
  copy.settings = keys.copy(layer.settings)
  return setmetatable(copy, Layer)
end

local function copy(description)
  local new = setmetatable({
    name = description.name, file = description.file, at = description.at,
    summary = description.summary, layers = {}, base = description,
    directory = description.directory, last_change = description.last_change,
    inputs = description.inputs, variables = description.variables,
  }, Description)
  for index, layer in ipairs(description.layers) do new.layers[index] = copy_layer(layer) end
  return new
end

-- Remembers the layers before the change at `at`, so that a problem can be traced to its cause.
local function begin_change(description, at)
  description.last_change =
    { at = at, layers = keys.copy(description.layers), previous = description.last_change }
end

-- The layer is replaced with a copy, because `last_change` refers to it.
local function set_parameters(layers, index, settings)
  layers[index] = copy_layer(layers[index])
  merge_settings(layers[index], settings)
end

-- Finds a layer named in extend() or in the join option `with`. Returns its index and its
-- element of description.layers, or reports that it is missing.
local function find_target(description, edit, name, problems)
  local layer, index = keys.find_named(description.layers, name)
  local bottom = description.layers[#description.layers]
  if not index and (name == "udp" or name == "tcp") and bottom then
    report(problems, edit.at, "the stack has no layer called '%s'; its transport is %s%s", name,
      bottom.name, name == "tcp" and is_layer(edit) and "; change that with over_tcp {}" or "")
  elseif not index and name == "encrypt" and is_layer(edit) then
    report(problems, edit.at, "the stack has no layer called 'encrypt'; add it with encrypted {}")
  elseif not index then
    report(problems, edit.at, "the stack has no layer called '%s'%s%s", name,
      suggest.nearest(name, keys.pluck(description.layers, "name")),
      is_layer(edit) and "; add it with before() or after(), or use replace()" or "")
  end
  return index, layer
end

local function has_discovery(layers)
  for _, layer in ipairs(layers) do
    if guarantees.of(layer.class, "provides").discovery then return true end
  end
  return false
end

--- Replaces `udp` with `tcp`, for networks without IP multicast. Use it in the list given to
--- `extend`, as in `extend("total", { over_tcp {} })`.
---
--- Settings that both transports have, such as `interface`, are kept. `ping` is replaced with a
--- `tcpping` that tries the hosts in `NEAP_HOSTS`, or else this host, and ten further ports of
--- each. Any other discovery layer stays. The stack must have one.
---@api stackfile.over_tcp
---@param params table<string, any> Parameters of `tcp`.
---@return neap.StackEdit edit
local function apply_over_tcp(layers, edit, problems)
  local index, udp = find_class(layers, "udp")
  if not index then
    return report(problems, edit.at, "over_tcp: the stack %s",
      find_class(layers, "tcp") and "already runs over tcp" or "has no udp layer to replace")
  elseif not has_discovery(layers) then
    return report(problems, edit.at, "over_tcp: the stack has no discovery layer, such as ping; "
      .. "tcp sends a multicast to each known address, so it would reach no other member")
  end
  local tcp = copy_layer(edit.layer)
  tcp.settings = {}
  for _, setting in ipairs(udp.settings) do
    if C.neap_attr_find(tcp.class.class, setting.name) ~= nil then
      table.insert(tcp.settings, setting)
    end
  end
  for _, setting in ipairs(edit.layer.settings) do
    if setting.name == "initial_hosts" then
      report(problems, edit.at, "over_tcp: initial_hosts is a parameter of tcpping; add "
        .. "tcpping { initial_hosts = ... } after over_tcp {}")
    else
      merge_settings(tcp, { setting })
    end
  end
  layers[index] = tcp

  local ping = find_class(layers, "ping")
  if ping then
    local hosts = host.getenv("NEAP_HOSTS", "localhost", edit.at)
    local params = { initial_hosts = hosts, port_range = 10 }
    layers[ping] = new_layer(classes.find "tcpping", params, edit.at, problems)
  end
end

--- Inserts `encrypt` directly above the transport. Use it in the list given to `extend`, as in
--- `extend("total", { over_tcp {}, encrypted {} })`.
---@api stackfile.encrypted
---@param params table<string, any> Parameters of `encrypt`. The default of `key_file` is
---  `NEAP_KEY_FILE`.
---@return neap.StackEdit edit
local function apply_encrypted(layers, edit, problems)
  if find_class(layers, "encrypt") then
    return report(problems, edit.at, "encrypted: the stack already has an encrypt layer")
  end
  local encrypt, key_file = copy_layer(edit.layer), host.getenv("NEAP_KEY_FILE", "", edit.at)
  encrypt.settings = { { name = "key_file", value = key_file, at = edit.at } }
  host.attribute(encrypt.settings, edit.at)
  merge_settings(encrypt, edit.layer.settings)
  local bottom = math.max(#layers, 1)
  table.insert(layers, bottom, encrypt)
end

local function is_second_variant(old, new)
  return old.variant and new.variant and old.variant.file ~= new.variant.file
end

local function apply_edit(description, edit, problems)
  local layers = description.layers
  begin_change(description, edit.at)
  if is_layer(edit) then
    local index, layer = find_target(description, edit, edit.name, problems)
    if index and layer.class.name ~= edit.class.name then
      report(problems, edit.at, "the layer called '%s' is a %s, not a %s; use replace()", edit.name,
        layer.class.name, edit.class.name)
    elseif index and is_second_variant(layer.class, edit.class) then
      report(problems, edit.at, "%s already runs the variant %s, and a layer can run only one; "
        .. "merge the two, or to run %s alone, use replace()", edit.name, layer.class.file,
        edit.class.file)
    elseif index then
      set_parameters(layers, index, edit.settings)
      if edit.class.variant then layers[index].class = edit.class end
    end
  elseif edit.edit == "remove" then
    for _, name in ipairs(edit.names) do
      local index = find_target(description, edit, name, problems)
      if index then table.remove(layers, index) end
    end
  elseif edit.edit == "over_tcp" then
    apply_over_tcp(layers, edit, problems)
  elseif edit.edit == "encrypted" then
    apply_encrypted(layers, edit, problems)
  else
    local index = find_target(description, edit, edit.name, problems)
    if not index then return end
    if edit.edit == "replace" then table.remove(layers, index) end
    local above = edit.edit == "after" and index or index - 1
    for offset, layer in ipairs(edit.layers) do
      table.insert(layers, above + offset, copy_layer(layer))
    end
  end
end

-- Reports the values in a list of changes that a later entry of the same list has discarded.
local function check_settings_kept(description, entries, problems)
  local kept = {}
  for _, layer in ipairs(description.layers) do
    for _, setting in ipairs(layer.settings) do kept[setting] = true end
  end
  for _, entry in ipairs(entries) do
    for _, layer in ipairs(entry.layers or { entry.layer or entry }) do
      for _, setting in ipairs(layer.settings or {}) do
        if not kept[setting] then
          report(problems, setting.at, "%s.%s has no effect, because a later entry sets it again, "
            .. "or removes or replaces the layer; delete one of the two", layer.name, setting.name)
        end
      end
    end
  end
end

-- ---- The environment of a stack file ----

-- The standard globals that a stack file can use. `os` and `io` are left out to discourage side
-- effects. This is not a security boundary: `require` is available.
local STANDARD_GLOBALS = keys.set {
  "assert", "error", "ipairs", "next", "pairs", "pcall", "print", "require", "select", "string",
  "table", "tonumber", "tostring", "type", "unpack",
}

-- A stack file's `math`. A file that draws a random number draws another one at each join.
local MATH = keys.copy(math)
function MATH.random(...)
  cache.set_volatile()
  return math.random(...)
end

local TRIAL_GLOBALS = { print = function() end }

--- Inserts layers directly above another one. Use it in the list given to `extend`.
---@api stackfile.before
---@param name neap.LayerName The existing layer.
---@param ... neap.StackLayer|false|any[] The new layers from top to bottom, such as `discard {}`.
---@return neap.StackEdit edit

--- Inserts layers directly below another one. Use it in the list given to `extend`.
---@api stackfile.after
---@param name neap.LayerName The existing layer.
---@param ... neap.StackLayer|false|any[] The new layers from top to bottom.
---@return neap.StackEdit edit

--- Replaces a layer and discards its settings. Use it in the list given to `extend`.
---@api stackfile.replace
---@param name? neap.LayerName The existing layer. Default: the name of the only new layer.
---@param ... neap.StackLayer|false|any[] The new layers from top to bottom.
---@return neap.StackEdit edit
---@overload fun(layer: neap.StackLayer): neap.StackEdit

--- Removes layers. Use it in the list given to `extend`.
---@api stackfile.remove
---@param ... neap.LayerName|false|any[] The names of the layers.
---@return neap.StackEdit edit
local function new_removal(names, at, problems)
  for index = 1, math.max(#names, 1) do
    if type(names[index]) ~= "string" then
      report(problems, at, "remove: expected a layer name in quotes, as in remove %q",
        constructor_names[names[index]] or is_layer(names[index]) and names[index].name or "frag")
      return nil
    end
  end
  return { edit = "remove", names = names, at = at }
end

-- Implements before, after and replace. Returns an edit, or nil after reporting a problem.
local function new_insertion(kind, arguments, at, problems)
  local name, layers = arguments[1], { unpack(arguments, 2) }
  if kind == "replace" and #arguments == 1 and is_layer(name) then
    name, layers = name.name, arguments
  elseif is_placeholder(name) then
    return nil
  elseif type(name) ~= "string" then
    report(problems, at, "%s: the first argument must be a layer name in quotes, as in "
      .. "%s(%q, layer {})", kind, kind, constructor_names[name] or "udp")
    return nil
  end
  for index = 1, math.max(#layers, 1) do
    local layer = layers[index]
    if not is_layer(layer) then
      if not is_placeholder(layer) and not report_missing_braces(layer, at, problems) then
        report(problems, at, "%s: expected a layer, as in %s(%q, layer {})", kind, kind, name)
      end
      return nil
    end
  end
  return { edit = kind, name = name, layers = layers, at = at }
end

local function new_edit(kind, at, problems, ...)
  local arguments = flatten({ ... }, at, problems)
  local edit
  if kind == "remove" then
    edit = new_removal(arguments, at, problems)
  else
    edit = new_insertion(kind, arguments, at, problems)
  end
  return edit and track(setmetatable(edit, Edit), kind .. "(...)", at) or placeholder()
end

--- Defines a stack from a one-sentence summary and its layers, listed from top to bottom.
---
---     return stack "ordered" {
---       "FIFO multicasts without retransmission.",
---       fifo { window = 64 },
---       udp { group = "239.7.7.7:7600" },
---     }
---
--- To use a layer twice, give one of them another name: `discard { as = "outer" }`. A layer that is
--- not built in is loaded from NAME.lua or NAME.so in the stack file's directory, one of the
--- colon-separated directories in `NEAP_LAYERS`, or the working directory.
---
--- `neap check FILE` reports all problems in a stack file, and `neap show FILE` prints every
--- parameter and where it was set.
---@api stackfile.stack
---@param name string
---@return (fun(list: neap.StackItem[]): neap.StackDescription) define
---@overload fun(name: string, list: neap.StackItem[]): neap.StackDescription
local function new_stack(name, list, at, file, problems)
  local description = setmetatable({ name = name, file = file, at = at, layers = {} }, Description)
  if type(list) ~= "table" or is_layer(list) then
    report(problems, at, "stack %q: expected a table of layers, got %s", name,
      is_layer(list) and "one layer" or type(list))
    return description
  end
  for _, entry in ipairs(read_list("stack", description, list, problems)) do
    if is_edit(entry) then
      report(problems, entry.at,
        "%s is allowed only in extend, for example extend(\"lan\", { %s ... })",
        entry.edit, entry.edit)
    else
      table.insert(description.layers, copy_layer(entry))
    end
  end
  if not description.summary then
    report(problems, at, "a stack's first entry must be a one-sentence description")
  end
  return description
end

--- Defines a stack as a modified copy of another one.
---
---     return extend("lan", {
---       "The lan stack with packet loss and more frequent stability rounds.",
---       stable { interval = "5s" },
---       before("udp", discard { up = 0.1 }),
---     })
---@api stackfile.extend
---@param base neap.StackSource As for neap.stack. A relative path is tried first in the directory
---  of the stack file, then in the working directory.
---@param changes neap.StackItem[] Applied in order. A string at the start replaces the summary, a
---  layer sets parameters of the existing layer of that name, and `before`, `after`, `replace`,
---  `remove`, `over_tcp` and `encrypted` edit the list. Lists may be nested; `nil` and `false` are
---  skipped.
---@return neap.StackDescription description
---@overload fun(base: neap.StackSource): fun(changes: neap.StackItem[]): neap.StackDescription
local function extend(base, list, at, file, problems)
  local original = stack.load(base, problems, at)
  if not original then return new_stack("?", { "?" }, at, file, problems) end
  local description = copy(original)
  description.at, description.file = at, file
  if type(list) ~= "table" then
    report(problems, at, "extend: expected a table of changes, got %s", type(list))
    return description
  end
  if is_edit(list) or is_layer(list) or constructor_names[list] then
    report(problems, at, "extend: the changes must be in a table, as in extend(base, { change })")
    return description
  end
  local entries = read_list("extend", description, list, problems)
  for _, entry in ipairs(entries) do apply_edit(description, entry, problems) end
  if #problems == 0 then check_settings_kept(description, entries, problems) end
  if original.summary and description.summary == original.summary then
    -- An inherited summary would hide that the stack cannot talk to its base.
    for _, class in ipairs { "tcp", "encrypt" } do
      if find_class(description.layers, class) and not find_class(original.layers, class) then
        description.summary = ("%s With %s."):format(description.summary, class)
      end
    end
  end
  return description
end

--- Reads an environment variable in a stack file. The result can be used for a parameter of any
--- type, because strings are parsed as needed. White space around the value is not part of it, and
--- a blank variable counts as unset.
---@api stackfile.env
---@param name string
---@param default? any Used if the variable is not set. Without it, an unset variable is an error.
---@return any value
local function env(name, default, at, problems)
  if type(name) ~= "string" then
    report(problems, at, "env: the variable name must be a string, got %s", type(name))
    return default
  end
  if name:find "^%$" or escape.line(name) ~= name then
    report(problems, at, "env: '%s' is not the name of a variable", name)
  end
  if built then built.variables[name] = true end
  local value = host.getenv(name, default, at)
  if value == nil then
    report(problems, at, "the environment variable %s is %s", name,
      os.getenv(name) and "blank" or "not set")
  end
  return value
end

--- Selects an IP address of this host for `bind_addr`, when the stack file is loaded. It is an
--- error if no rule applies.
---
---     udp { bind_addr = find_address "eth2,match-address:10\\.1\\..*,site_local,loopback" }
---@api stackfile.find_address
---@param rules string Separated by commas, and tried in order. A rule is an interface name, an IP
---  address, `match-interface:REGEX`, `match-address:REGEX`, or one of the scopes `global`,
---  `site_local`, `link_local`, `loopback` and `non_loopback`.
---@param ip_version? integer 4 (the default) or 6.
---@return string address
local function find_address(rules, ip_version, at, problems)
  local address, problem = nil, "expected a string of rules and optionally the IP version, 4 or 6"
  if type(rules) == "string" and (ip_version == 4 or ip_version == 6) then
    address = cache.observe(netif.find, rules, ip_version)
    problem = not address and select(2, netif.find(rules, ip_version))
  end
  local code = ("find_address(%q, %s)"):format(tostring(rules), ip_version)
  address = host.read { key = code, code = code, input = address, argument = rules, at = at }
  if not address then report(problems, at, "find_address: %s", problem) end
  return address or "auto"
end

--- Reads a value in the syntax of JGroups. `neap import` writes such calls for `${variables}`; they
--- are not meant to be written by hand.
---
---     fd_all { timeout = from_jgroups("time", "20000") }
---@api stackfile.from_jgroups
---@param kind string "time" (`20000`, `1m`), "size" (`8M`), "integer", "real", "boolean" (`True`),
---  "upper" (in upper case), "host" (IPv6 in brackets), or, from the text of a `bind_addr`, the
---  arguments of `find_address`: "address_rules" and "ip_version".
---@param text string
---@param default? any The result if the text is blank.
---@return any value
local function from_jgroups(kind, text, default, at, problems)
  if text == nil then return "" end -- env has reported that its variable is not set.
  local result, problem = require("neap.stack.jgroups.value").parse(kind, tostring(text), default)
  if not problem then return result end
  -- A trial only looks for values that change, and tries text of any type.
  if not host.is_trial then report(problems, at, "from_jgroups: %s", problem) end
  return text
end

-- Returns the layer class from load(...). If that raises an error, adds it to `problems` with the
-- source location `at`, and returns nil, true. The second result means "already reported".
local function try_load(at, problems, load, ...)
  local ok, class = pcall(load, ...)
  if ok then return class end
  report(problems, at, "%s", class)
  return nil, true
end

-- Returns the value that a stack file calls as `name { ... }`. It is a table, so that the use of
-- `name.parameter` can be explained.
local function named_constructor(name, construct)
  local callable = setmetatable({}, {
    __call = function(_, ...) return construct(...) end,
    __newindex = function(_, key) stack.reject_assignment({ name = name }, key) end,
    __index = function(_, key)
      local class = classes.find(name)
      local is_attribute = class and C.neap_attr_find(class.class, tostring(key)) ~= nil
      errors.raise("a stack file cannot read %s; set a parameter with layer { name = value }, and "
        .. "share a value through a local variable", is_attribute and name .. "." .. key
        or "a field of a layer") -- Anything else may be a secret without its quotes.
    end,
    __tostring = function() return name end,
  })
  constructor_names[callable] = name
  return callable
end

local function constructor(class, locate, problems)
  return named_constructor(class.name, function(params, ...)
    local at = locate()
    return track(new_layer(class, params, at, problems, ...), class.name .. " { ... }", at)
  end)
end

-- Returns the error message for a global that a stack file does not have.
local function describe_unknown_global(name)
  local message = escape.format("no layer called '%s'", name)
  if package.searchpath(name, package.path) then
    return message
      .. ("; to use the module of that name, add: local %s = require \"%s\""):format(name, name)
  elseif name == "above" or name == "below" or name == "insert" then -- As in stack:insert.
    return message .. "; a stack file inserts a layer with before(\"udp\", layer {}) or after(...)"
  elseif rawget(_G, name) ~= nil then
    return ("Lua's '%s' is not available in a stack file%s"):format(name,
      name == "os" and "; to read an environment variable, use env(\"NAME\", default)"
        or name == "arg" and "; in a script, copy it to a local variable first" or "")
  end
  local suggestion = suggest.nearest(name, { "over_tcp", "encrypted", unpack(classes.names()) })
  if suggestion ~= "" then return message .. suggestion end
  return message .. (", and no %s.lua or %s.so in the stack file's directory; the edits are "
    .. "before, after, replace and remove"):format(name, name)
end

-- Makes the cached result of the running file depend on what its global `name` stands for.
local function observe_class(name, class, stack_dir, is_internal)
  if class.process then return cache.set_volatile() end -- It would keep a simulation alive.
  if not cache.observe(classes.find, name) then
    cache.observe(classes.find_file, name, stack_dir) -- A variant is not registered.
  elseif not is_internal then
    cache.observe(classes.check_hides_no_file, class, stack_dir)
  end
end

--- The edits that take the parameters of a layer, and the name of that layer.
stack.LAYER_OF_EDIT = { over_tcp = "tcp", encrypted = "encrypt" }

local ARGUMENT_LIMITS = {
  stack = { count = 2, remedy = "put the summary and all layers into one table" },
  extend = { count = 2, remedy = "put all changes into one table" },
  env = { count = 2, remedy = "it takes one name and one default" },
  find_address = { count = 2, remedy = "put all rules into one string, separated by commas" },
  from_jgroups = { count = 3, remedy = "it takes a type, a text and a default" },
  plugin = { count = 1, remedy = "it takes one path, as in plugin \"third.so\" { name = value }" },
}

-- Creates the globals of a stack file. locate() returns the "file:line" being executed. `stack_dir`
-- is the file's directory, "" for the working directory, or false if the stack is not in a file.
local function environment(file, problems, locate, unhooked, stack_dir, is_internal, require_module)
  local globals = { require = require_module, math = MATH }
  -- Returns `f` with a check that it gets at most `count` arguments.
  local function limited(name, count, remedy, f)
    return function(...)
      if select("#", ...) > count then
        report(problems, locate(), "%s: too many arguments; %s", name, remedy)
      end
      return f(...)
    end
  end
  -- Returns the function that takes the list in `stack "name" { ... }` or `extend "lan" { ... }`.
  local function list_taker(name, define, first, where)
    local take
    take = limited(name, 1, "put all entries into one table", function(list)
      used[take] = true
      return track(unhooked(define, first, list, where, file, problems), name .. "(...)", where)
    end)
    return track(take, name .. "(...)", where)
  end
  function globals.stack(name, list)
    local where = locate()
    if type(name) ~= "string" then
      report(problems, where, "stack: expected a name, as in stack \"name\" { ... }, got %s",
        type(name))
      return placeholder()
    end
    local take = list_taker("stack", new_stack, name, where)
    return list == nil and take or take(list)
  end
  function globals.extend(base, list)
    local where = locate()
    name_undefined(base)
    if constructor_names[base] or is_plain_table(base) or is_placeholder(base) then
      report(problems, where, "extend: the first argument must be a name in quotes, as in "
        .. "extend(%q, { ... })", constructor_names[base] or "lan")
      return placeholder()
    end
    if getmetatable(base) == Description then use_stack(base) end
    if stack_dir and type(base) == "string" and base:find "^[^/]" and loader.is_path(base)
      and cache.observe(loader.readable, host.path(stack_dir .. base)) then
      base = stack_dir .. base
    end
    local take = list_taker("extend", extend, base, where)
    return list == nil and take or take(list)
  end
  function globals.env(name, default) return env(name, default, locate(), problems) end
  function globals.find_address(rules, ip_version)
    return find_address(rules, ip_version or 4, locate(), problems)
  end
  function globals.from_jgroups(kind, text, default)
    return from_jgroups(kind, text, default, locate(), problems)
  end
  for _, kind in ipairs { "before", "after", "replace", "remove" } do
    globals[kind] = function(...) return new_edit(kind, locate(), problems, ...) end
  end
  for kind, class in keys.each(stack.LAYER_OF_EDIT) do -- any order
    globals[kind] = named_constructor(kind, function(params, ...)
      local at = locate()
      local layer = new_layer(classes.find(class), params, at, problems, ...)
      local edit = setmetatable({ edit = kind, layer = layer, at = at }, Edit)
      return track(edit, kind .. " { ... }", at)
    end)
  end
  --- Loads a layer written in C from a shared object: `local third = plugin "lib/third.so"`. A path
  --- that ends in ".lua" loads a Lua layer. `neap new c-layer` writes a plug-in with its makefile.
  --- In a build of your own, use the flags from `pkg-config --cflags neap-plugin`.
  ---
  --- In the list given to `extend`, a variant from `neap new layer --from` takes the place and the
  --- settings of its original: `extend("lan", { plugin "my_nakack.so" {} })`. Only `replace` puts
  --- it in the place of another variant.
  ---@api stackfile.plugin
  ---@param path string Absolute, or relative to the stack file's directory.
  ---@return neap.LayerConstructor constructor Used like a built-in layer: `third {}`.
  function globals.plugin(path)
    local where = locate()
    if type(path) ~= "string" then
      report(problems, where, "plugin: expected the path of a shared object, got %s", type(path))
      return placeholder()
    end
    local is_lua = path:find "%.lua$"
    if is_lua then cache.set_volatile() end -- Each load defines the layer again.
    local class = try_load(where, problems, cache.observe,
      is_lua and classes.load_file or classes.plugin,
      host.path(path:match "^/" and path or (stack_dir or "") .. path))
    return class and constructor(class, locate, problems) or placeholder()
  end
  for name, limit in keys.each(ARGUMENT_LIMITS) do -- any order
    globals[name] = limited(name, limit.count, limit.remedy, globals[name])
  end
  return setmetatable({}, { -- Empty, so that every assignment reaches __newindex.
    __index = function(_, name)
      if globals[name] then return globals[name] end
      if host.is_trial and TRIAL_GLOBALS[name] then return TRIAL_GLOBALS[name] end
      if STANDARD_GLOBALS[name] then return _G[name] end
      local class, failed = classes.find(name), nil
      if not class or host.reading and classes.is_edited(class) then
        class, failed = try_load(locate(), problems, classes.find_file, name, stack_dir)
      elseif not is_internal then
        local problem = unhooked(classes.check_hides_no_file, class, stack_dir)
        if problem then report(problems, locate(), "%s", problem) end
      end
      if class then
        unhooked(observe_class, name, class, stack_dir, is_internal)
        return constructor(class, locate, problems)
      end
      local pasted = input.explain_pasted(name)
      if pasted then report(problems, locate(), "%s", pasted) end
      if failed or pasted then return placeholder() end
      report(problems, locate(), "%s", describe_unknown_global(name))
      local word = { name = name, problems = problems, index = #problems }
      word.problem = problems[word.index]
      local is_library = rawget(_G, name) ~= nil or package.searchpath(name, package.path)
      if not is_library then problems[word.index] = locate() .. ": " .. UNDEFINED end
      return undefined(word, true)
    end,
    __newindex = function(_, name)
      local remedy = globals[name] and "call %s without '='"
        or classes.find(name) and "write %s { ... } in the stack's list" or "write local %s = ..."
      report(problems, locate(), "cannot assign to global '%s'; " .. remedy, name, name)
    end,
  })
end

--- Implements `my_layer { ... }` for a layer defined with neap.layer. Raises an error if the table
--- is malformed; the parameter values are validated later, with the whole stack.
---@param class LayerClass
---@param params table
---@return table layer an element of a description's `layers`
function stack.layer(class, params, ...)
  local problems = {}
  local layer = new_layer(class, params, errors.where(), problems, ...)
  raise_all(problems, class.name)
  return track(layer, class.name .. " { ... }", layer.at)
end

-- ---- Loading ----

-- Describes an invalid result of a stack file, for the error message.
local function describe_result(result)
  if type(result) == "function" then return "function; is the list { ... } missing?" end
  if type(result) ~= "table" or not rawget(result, "class") then return type(result) end
  return ("layer '%s'; use it in a stack as %s {}"):format(result.name, result.name)
end

-- Runs a stack file or function. Returns its description, or nil after reporting a problem.
local function evaluate(chunk, file, problems)
  local globals
  local function body()
    local results = { chunk(globals) } -- Not a tail call: loader.monitor looks for this frame.
    if table.maxn(results) > 1 then
      report(problems, file, "a stack file must return one stack, got %d values; put all layers "
        .. "and changes into its list", table.maxn(results))
    end
    return results[1]
  end
  local locate, call, unhooked = loader.monitor(chunk, body)
  local info = debug.getinfo(chunk, "S")
  local stack_dir = info.source:match "^@(.-)[^/]*$" or false
  local is_internal = loader.is_internal(info.source)
  local require_module, finish_modules
  if not is_internal then require_module, finish_modules = modules.record(stack_dir) end
  globals = environment(file, problems, locate, unhooked, stack_dir, is_internal, require_module)
  local previous_count = #problems
  local outer_records, records = built, { file = info.short_src, variables = {} }
  built = records
  setfenv(chunk, globals)
  local finish_inputs = host.record()
  local ok, result = call(function(problem)
    return type(problem) == "string" and problem or errors.traceback(problem)
  end)
  built = outer_records
  local module_sources, module_problem
  if finish_modules then module_sources, module_problem = finish_modules() end
  if module_problem then report(problems, file, "%s", module_problem) end
  local inputs, reads = finish_inputs(getmetatable(result) == Description and result.inputs or nil)
  if not ok then
    -- Report the Lua error only if it is the first problem; otherwise it is probably a consequence.
    if #problems == previous_count then table.insert(problems, redact.runtime_error(result)) end
    return nil
  end
  name_undefined(result)
  if is_placeholder(result) then return nil end
  if getmetatable(result) ~= Description then
    report(problems, file, "a stack file must return stack \"name\" { ... } or extend(...), got %s",
      describe_result(result))
    return nil
  end
  use_stack(result)
  result.inputs, result.variables = inputs, keys.copy(result.variables or {})
  for name in keys.each(is_internal and {} or records.variables) do -- any order: copies
    result.variables[name] = true
  end
  if #problems == previous_count then check_used(records, problems) end
  if not is_intact(result) and #problems > 0 then return nil end
  if not is_internal then result.directory = stack_dir end
  result.modules = result.modules or module_sources
  host.attribute_computed(result, reads, function()
    local others = {}
    local description = evaluate(chunk, file, others)
    return not others[1] and description or nil
  end)
  return result
end

local function check_dropped_fields(chunk, path, problems)
  local info = debug.getinfo(chunk, "S")
  if loader.is_internal(info.source) or fs.type(path) ~= "file" then return end
  for _, key in ipairs(scan.dropped_fields(fs.read_text(path) or "")) do
    report(problems, ("%s:%d"):format(info.short_src, key.line), key.is_nil
      and "'%s = nil' has no effect; give a value, or to remove a layer, write remove \"NAME\""
      or "'%s' is given twice in one table; delete one of the two", key.name)
  end
end

local loading = {} -- Paths of the files being evaluated, to detect cycles of `extend`.

local function load_file(path, at, problems)
  local real_path = fs.real_path(path) or path
  if loading[real_path] then
    report(problems, at or errors.where(), "%s extends itself", loader.short_path(path))
    return nil
  end
  local text = fs.type(real_path) == "file" and cache.observe(fs.read_text, path)
  if not text then cache.set_volatile() end -- A pipe can be read only once.
  local chunk, problem = loadfile(path)
  if not chunk then
    problems[#problems + 1] = redact.file_error(problem, path)
    return nil
  end
  local outer_file = World.stack_file
  loading[real_path], World.stack_file = true, loader.short_path(path)
  local description = evaluate(chunk, loader.short_path(path), problems)
  loading[real_path], World.stack_file = nil, outer_file
  if description and not description.source and fs.type(real_path) == "file" then
    description.path = cache.observe(fs.absolute, path)
    description.text = text or nil
    description.is_shipped = loader.is_internal("@" .. path)
  end
  check_dropped_fields(chunk, path, problems)
  return description
end

-- Like load_file, but does not evaluate a file whose result would be the same as before.
local function load_cached(path, at, problems)
  if host.reading or host.is_trial then return load_file(path, at, problems) end
  local shared = cache.get(path, function() return load_file(path, at, problems), #problems > 0 end)
  if not shared then return nil end
  local description = keys.copy(shared)
  description.layers = copy(shared).layers
  for _, layer in ipairs(description.layers) do
    for index, setting in ipairs(layer.settings) do layer.settings[index] = keys.copy(setting) end
  end
  return setmetatable(description, Description)
end

local function label(description, source)
  if description then description.source = description.source or source end
  return description
end

--- Evaluates a stack without validating its parameters and guarantees.
---@param source string|function|neap.StackDescription as for neap.stack
---@param problems string[] error messages are appended to it
---@param at? string location to report if the stack is not found; default: the application's line
---@return neap.StackDescription|nil description may be incomplete if problems were added
function stack.load(source, problems, at)
  if getmetatable(source) == Description then
    local is_stale = source.source and host.would_differ(source.inputs)
    return is_stale and stack.load(source.source, problems, at) or source
  elseif type(source) == "function" then
    return label(evaluate(source, debug.getinfo(source, "S").short_src, problems), source)
  end
  if type(source) ~= "string" then
    report(problems, at or errors.where(),
      "a stack must be a name, path, function or the result of neap.stack, got %s", type(source))
    return nil
  end
  local path = cache.observe(loader.path, source)
  if source:find "[={]" and not (path and loader.readable(path)) then
    report(problems, at or errors.where(), "expected the name or path of a stack, got the text %q",
      redact.name(source))
    return nil
  elseif path and not loader.readable(path) then
    local place = path:find "^/" and "" or " in the working directory " .. fs.absolute ""
    report(problems, at or errors.where(), "cannot read stack file %s%s", path, place)
    return nil
  elseif not path then
    local hint = loader.readable(source .. ".lua")
      and (" (to load a file, give its path: %s.lua)"):format(source)
      or suggest.nearest(source, loader.names())
    report(problems, at or errors.where(), "no stack called '%s'%s in %s", source, hint,
      table.concat(loader.search_path(), ", "))
    return nil
  end
  if not loader.is_shipped(source) then host.check_load(path) end
  return label(load_cached(path, at, problems), source)
end

-- ---- Overrides ----

-- Returns a copy with the join option `with` applied, for example { fd_all = { timeout = "2s" } }.
local function override(description, changes, problems)
  local new, at = copy(description), errors.where()
  new.is_override, new.hidden = true, description.hidden
  begin_change(new, at)
  if type(changes) ~= "table" then
    report(problems, at, "option 'with' must be a table of parameters by layer, got %s",
      type(changes))
    return new
  end
  for _, name in ipairs(keys.sorted(changes)) do
    local params = changes[name]
    local index, layer = find_target(new, { at = at }, tostring(name), problems)
    if index and type(params) ~= "table" then
      report(problems, at, "with.%s: expected a table of parameters, got %s", name, type(params))
    elseif index and params.as ~= nil then
      report(problems, at, "with.%s: 'as' is not a parameter; rename the layer in the stack", name)
    elseif index then
      local settings = parse_settings(layer.class, params, at, problems)
      for _, setting in ipairs(settings) do setting.origin = "join option" end
      set_parameters(new.layers, index, settings)
    end
  end
  return new
end

-- ---- Validation ----

-- Reports layers that are listed below the transport, where no message would reach them.
local function check_below_transport(layers, problems)
  if #layers > 2 and is_transport(layers[1]) and not is_transport(layers[#layers]) then
    return report(problems, layers[1].at, "the layers are in reverse order: list them from the "
      .. "application down to the transport, so that %s is last (JGroups lists it first)",
      layers[1].name)
  end
  for index = 2, #layers do
    local above, layer = layers[index - 1], layers[index]
    if is_transport(above) and is_transport(layer) then
      report(problems, above.at, "the stack has two transports, %s and %s; remove one, or change "
        .. "from udp to tcp with over_tcp {}", above.name, layer.name)
    elseif is_transport(above) then
      report(problems, layer.at, "%s is below the transport %s and would get no messages; "
        .. "insert it with before(%q, ...)", layer.name, above.name, above.name)
    end
  end
end

-- Reports an error if the last layer is not a transport. A plug-in may be one.
local function check_has_transport(layers, problems)
  local last = layers[#layers]
  if last and not (is_transport(last) or last.class.file) then
    report(problems, last.at, "%s is the last layer, but is not a transport; add udp {} or tcp {} "
      .. "below it", last.name)
  end
end

-- Returns the problems that C finds in the result of native.build.
local function check_native(spec, locations, at)
  local found = core.check(spec)
  for index, problem in ipairs(found) do
    problem = problem:gsub(LOCATION_MARK .. ":(%d+)", function(n) return locations[tonumber(n)] end)
    found[index] = problem:gsub(LOCATION_MARK, function() return at end)
  end
  return found
end

-- Tests whether a stack had a problem before a change. The advice after a ";" may have differed.
local function had_problem(change, problem)
  if not change.problems then
    local spec, locations, anchors = native.build(change, function() end)
    change.anchors, change.problems = anchors, {}
    for _, found in ipairs(check_native(spec, locations, change.at)) do
      change.problems[found:match "^[^;]*"] = true
    end
  end
  return change.problems[problem:match "^[^;]*"]
end

-- C locates a problem at the layer that has it. If a change in another file has caused it, such as
-- the removal of a layer that this one requires, returns the problem with that location instead.
local function locate_cause(description, problem)
  local change = description.last_change
  while change and had_problem(change, problem) do change = change.previous end
  local file = change and change.at:match "^(.*:)%d+$"
  local location, text = problem:match "^(.-:%d+)(: .*)$"
  if not file or not location or (" " .. location):find(" " .. file, 1, true) then
    return problem
  end
  return change.at .. text
end

-- Validates a stack description and appends any errors to `problems`. Returns its struct
-- neap_stack_spec and the memory that the struct points to. If there were earlier problems, layers
-- may be missing or misplaced, so the guarantees that layers require of each other are not checked.
-- Nor are they if `partial` is true.
local function validate(description, problems, partial)
  check_below_transport(description.layers, problems)
  partial = partial or #problems > 0
  for _, layer in ipairs(description.layers) do
    if classes.is_hidden_name(layer.name) then
      report(problems, layer.at, "a layer cannot be called '%s': channels or their stacks have a "
        .. 'method or field of that name; give it another with as = "..."', layer.name)
    end
  end
  local spec, locations, anchors = native.build(description, function(at, ...)
    report(problems, at, ...)
  end)
  spec.partial = partial or #problems > 0
  if spec.partial and spec.count == 0 then return spec, anchors end
  for _, problem in ipairs(check_native(spec, locations, description.at)) do
    problems[#problems + 1] = locate_cause(description, problem)
  end
  if #problems == 0 and not partial then check_has_transport(description.layers, problems) end
  return spec, anchors
end

--- Loads and validates a stack, and returns its problems instead of raising them.
---@param source string|function|neap.StackDescription
---@param changes? table parameter overrides by layer name
---@return string[] problems empty if the stack is valid
---@return neap.StackDescription|nil description nil if the stack could not be loaded
function stack.problems(source, changes)
  local problems = {}
  local description = stack.load(source, problems)
  if description and changes then description = override(description, changes, problems) end
  if description then validate(description, problems) end
  return problems, description
end

--- Loads and validates a stack so that it can be opened. Raises one error that lists all problems.
---@param source string|function|neap.StackDescription
---@param changes? table parameter overrides by layer name
---@return table prepared `description` and `spec`, a struct neap_stack_spec that is valid for as
---  long as this table is referenced
function stack.prepare(source, changes)
  local problems = {}
  local description = stack.load(source, problems)
  for _, layer in ipairs(description and description.layers or {}) do
    layer.class = layer.class.is_reloaded and classes.find(layer.class.name) or layer.class
  end
  if description and changes then description = override(description, changes, problems) end
  local spec, anchors
  if description then spec, anchors = validate(description, problems) end
  raise_all(problems, type(source) == "string" and "stack " .. source or "this stack")
  spec.file = description.file
  return { description = description, spec = spec, anchors = anchors }
end

--- Returns the parameter in which a layer lists its members, if it has one, and its value if set.
---@param layer table from the description of a stack
---@return string|false|nil parameter
---@return (string|string[])? value
function stack.member_list(layer)
  local name = layer.class.name == "raft" and "voters"
    or layer.class.definition and layer.class.definition.fixed_members and "members"
  for _, setting in ipairs(layer.settings) do
    if setting.name == name and setting.value ~= "" then return name, setting.value end
  end
  return name
end

--- Gives the names of a simulated group's initial members to raft and to each layer with
--- `fixed_members`, unless the stack or `changes` lists some.
---@param source any as for stack.prepare
---@param changes? table the option `with` of neap.join; it is not modified
---@param names string[]
---@return table|nil changes
function stack.with_members(source, changes, names)
  local description = stack.load(source, {}) -- The join reports any problem.
  for _, layer in ipairs(description and description.layers or {}) do
    local parameter, listed = stack.member_list(layer)
    if parameter and not listed then
      changes = keys.copy(changes or {})
      changes[layer.name] = keys.copy(changes[layer.name] or {})
      changes[layer.name][parameter] = changes[layer.name][parameter] or table.concat(names, ",")
    end
  end
  return changes
end

--- The problem of a stack of which stack.ignores_key_file is true.
stack.KEY_FILE_IGNORED =
  "NEAP_KEY_FILE is set, but the stack has no encrypt layer, so its traffic is not encrypted"

--- Returns true if the environment names a key file that the stack cannot use.
---@param description neap.StackDescription
---@return boolean
function stack.ignores_key_file(description)
  return not find_class(description.layers, "encrypt") and input.variable "NEAP_KEY_FILE" ~= nil
end

local parameter_variables = setmetatable({}, { __mode = "k" }) -- By class.

-- Finds a variable such as NEAP_STABLE_INTERVAL that is set and is named after a parameter.
local function find_parameter_variable(class)
  local attr = class.class.attrs
  while attr ~= nil and attr.kind ~= 0 do
    local name = ffi.string(attr.name)
    local variable = ("NEAP_%s_%s"):format(class.name, name):upper()
    if input.variable(variable) then return { variable = variable, name = name } end
    attr = attr + 1
  end
  return {}
end

--- Returns a warning if a variable is named after a parameter, but the stack does not read it.
---@param description neap.StackDescription
---@return string|nil warning
function stack.check_variables(description)
  for _, layer in ipairs(description.layers) do
    local found = parameter_variables[layer.class] or find_parameter_variable(layer.class)
    parameter_variables[layer.class] = found
    if found.variable and not description.inputs[found.variable] then
      return ("%s has no effect; to use it, write %s { %s = env %q } in the stack file")
        :format(found.variable, layer.name, found.name, found.variable)
    end
  end
end

--- Validates the name and parameters of one layer. Raises one error that lists all problems.
---@param layer table an element of a description's `layers`
---@return table prepared like the result of stack.prepare, for a stack of only this layer
function stack.prepare_layer(layer)
  local problems, description = {}, { at = layer.at, layers = { layer } }
  local spec, anchors = validate(description, problems, true)
  raise_all(problems, layer.name)
  return { description = description, spec = spec, anchors = anchors }
end

--- Loads a stack, or defines one in a program. Raises an error that lists all problems found while
--- loading; parameters and guarantees are validated when a channel joins.
---
---     local lossy = neap.stack(function(s)
---       return s.extend("lan", { s.before("udp", s.discard { up = 0.1 }) })
---     end)
---@api neap.stack
---@param source neap.StackSource A name is looked up among Neap's own stacks, then in `./stacks`. A
---  string that contains "/" or ends in ".lua" is a path. A function runs with the globals of a
---  stack file, and also receives them as its argument.
---@return neap.StackDescription description
function stack.describe(source)
  local problems = {}
  local description = stack.load(source, problems)
  raise_all(problems, "this stack")
  return description
end

return stack
