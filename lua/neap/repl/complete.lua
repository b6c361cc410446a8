-- Tab completion for globals, members, layers, attributes, operations, exposed values, the values
-- of parameters, and the arguments that ARGUMENTS declares.
--
-- Completion runs without the session's time limit, so it calls no user code except an exposed
-- function: tables are read with rawget and next, and only a bounded number of keys is examined.

local C = require "neap.base.cdef"
local attribute = require "neap.runtime.attribute"
local core = require "neap.core"
local exposed = require "neap.channel.exposed"
local ffi = require "ffi"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local layers = require "neap.repl.layers"
local members = require "neap.repl.members"
local reference = require "neap.stack.reference"
local stack_proxy = require "neap.channel.stack_proxy"

local complete = {}

local WORDS_MAX, KEYS_MAX = 200, 5000

local CHANNEL_FIELDS = { "address", "close", "expose", "flush", "flush_sent", "get_state",
  "is_open", "leave", "name", "on", "read_barrier", "send", "stack", "view" }
local STACK_METHODS = stack_proxy.METHODS

-- ---- Known names --------------------------------------------------------------------------------

-- Appends the keys of `t` that are identifiers to the list `into`.
local function append_keys(t, into)
  local count = 0
  for key in keys.each(t) do -- any order: the caller sorts them
    count = count + 1
    if count > KEYS_MAX then break end
    if type(key) == "string" and key:match "^[%a_][%w_]*$" then into[#into + 1] = key end
  end
end

--- Lists the variables that are visible to code typed in the REPL.
---@param session ReplSession
---@return string[] names sorted; may contain duplicates
function complete.globals(session)
  local list = session.names()
  append_keys(keys.set(layers.exposed_names(session)), list)
  append_keys(session.globals, list)
  append_keys(session.builtins, list)
  if session.scope then session.scope.append_names(list) end
  if not session.readonly then append_keys(_G, list) end
  table.sort(list)
  return list
end

--- Lists the names that can start an expression: the globals, and the layers of the members.
---@param session ReplSession
---@return string[] names
function complete.globals_and_layers(session)
  local list = {}
  for _, name in ipairs(session.names()) do
    for _, layer in ipairs(session.members[name].stack:layers()) do table.insert(list, layer) end
  end
  for _, name in ipairs(complete.globals(session)) do table.insert(list, name) end
  return list
end

--- Lists members, session globals, methods and layers, as candidates for spelling suggestions.
---@param session ReplSession
---@return string[] names
function complete.known(session)
  local list, seen = {}, {}
  local function append(names)
    for _, name in ipairs(names) do
      if not seen[name] then list[#list + 1] = name end
      seen[name] = true
    end
  end
  append(session.names())
  append(keys.sorted(session.globals))
  append(CHANNEL_FIELDS)
  append(layers.exposed_names(session))
  append(STACK_METHODS)
  for _, name in ipairs(session.names()) do append(session.members[name].stack:layers()) end
  return list
end

-- ---- Collecting candidates ----------------------------------------------------------------------

---@class ReplCandidates
---@field word string the end of the input, which is being completed
---@field words string[] possible replacements for `word`
---@field labels string[] the text to list for each replacement
---@field details table<integer,string> optional text to list next to a label, such as a unit
local Candidates = {}
Candidates.__index = Candidates

-- Creates an empty set of Tab completions for the part of `word` that starts at index `from`.
local function new_candidates(word, from)
  return setmetatable({ word = word, prefix = word:sub(from), base = word:sub(1, from - 1),
    words = {}, labels = {}, details = {}, seen = {} }, Candidates)
end

-- Adds `name` as a completion if it starts with what the user has typed.
function Candidates:add(name, detail)
  if name:sub(1, #self.prefix) ~= self.prefix or self.seen[name] then return end
  if #self.words >= WORDS_MAX then return end
  self.seen[name] = true
  local n = #self.words + 1
  self.words[n], self.labels[n], self.details[n] = self.base .. name, name, detail
end

function Candidates:add_all(names)
  for _, name in ipairs(names) do self:add(name) end
end

local function add_attributes(found, layer, methods)
  if not layer then return end
  for _, attr in ipairs(methods and {} or layer.attrs) do
    if attr.visibility ~= "hidden" then
      found:add(attr.name, ("%s%s"):format(attr.kind, attr.unit ~= "" and ", " .. attr.unit or ""))
    end
  end
  for _, op in ipairs(layer.ops) do found:add(op.name, "operation") end
end

local function add_table(found, t)
  local names, meta = {}, debug.getmetatable(t)
  append_keys(t, names)
  local index = type(meta) == "table" and rawget(meta, "__index")
  if type(index) == "table" then append_keys(index, names) end
  table.sort(names)
  for _, name in ipairs(names) do
    if not name:match "^__" then found:add(name) end
  end
end

-- Returns the value of a variable without invoking metamethods.
local function value_of(session, name)
  if session.scope then
    local exists, value = session.scope.get(name)
    if exists then return value end
  end
  local value = rawget(session.globals, name)
  if value == nil then value = session.members[name] end
  if value == nil then value = rawget(session.builtins, name) end
  if value == nil and not session.readonly then value = rawget(_G, name) end
  local owner = value == nil and layers.find_owner(session, name)
  if value ~= nil or owner then return owner and owner.stack[name] or value end
  for _, member in ipairs(members.channels(session)) do
    if exposed.has(member, name) then return exposed.call(member, name) end
  end
end

-- Returns value[name], or nil if it cannot be looked up without calling user code.
local function field_of(value, name)
  if introspect.is_channel(value) then
    if name == "stack" then return value.stack end
    if exposed.has(value, name) then return exposed.call(value, name) end
    return value.stack[attribute.LAYER](name)
  elseif stack_proxy.is_stack(value) then
    return value[attribute.LAYER](name)
  elseif stack_proxy.class_of(value) then
    return keys.set(stack_proxy.state_names(value))[name] and value[name] or nil
  elseif type(value) == "table" then
    return rawget(value, name)
  elseif type(value) == "string" then
    return string[name]
  end
end

local function add_fields(found, value, methods)
  if introspect.is_channel(value) then
    found:add_all(CHANNEL_FIELDS)
    if not methods then found:add_all(value.stack:layers()) end
    if not methods then found:add_all(exposed.names(value)) end
  elseif stack_proxy.is_stack(value) then
    found:add_all(STACK_METHODS)
    if not methods then found:add_all(value:layers()) end
  elseif stack_proxy.class_of(value) then
    add_attributes(found, reference.layer(stack_proxy.class_of(value)), methods)
    for _, name in ipairs(methods and {} or stack_proxy.state_names(value)) do
      found:add(name, "state")
    end
  elseif type(value) == "table" then
    add_table(found, value)
  elseif type(value) == "string" then
    add_table(found, string)
  end
end

-- ---- Parameters and their values ----------------------------------------------------------------

-- Returns the class of the layer `name`, as stack_proxy.class_of does. The two names differ if a
-- member's layer was renamed with `as`.
local function class_of(session, name)
  for _, member in ipairs(members.channels(session)) do
    local proxy = introspect.has_stack(member) and member.stack[attribute.LAYER](name)
    if stack_proxy.class_of(proxy) then return stack_proxy.class_of(proxy) end
  end
  return name
end

local function add_layers(found, session)
  for _, member in ipairs(members.channels(session)) do found:add_all(member.stack:layers()) end
end

-- If a key can follow `text`, offers layers within `set {`, and parameters within `LAYER = {`.
local function add_keys(found, session, text)
  local owner = text:find "[{,]%s*$" and text:gsub("%b{}", ""):match "([%w_]+)[%s=(]*{[^{]*$"
  if owner == "set" then return add_layers(found, session) end
  local is_command = rawget(session.globals, owner) -- Such as `drop`, which has other options.
  local class = owner and not is_command and reference.layer(class_of(session, owner))
  for _, attr in ipairs(class and class.attrs or {}) do
    if attr.kind == "param" and attr.visibility ~= "hidden" then found:add(attr.name) end
  end
end

-- If `text` ends in `LAYER.NAME =`, in `NAME =` within `LAYER = {` or `LAYER {`, or within the
-- axis `{ "LAYER.NAME", {`, returns the description of that parameter.
local function assigned_parameter(session, text)
  local before, name = text:match "^(.-)%f[%w_]([%w_]+)%s*[=~]?=%s*$"
  local layer = before and (before:match "([%w_]+)%.$" or before:match "([%w_]+)[%s=]*{[^{}]*$")
  if not layer then layer, name = text:match "[{,]%s*{%s*.([%w_]+)%.([%w_]+).%s*,%s*{[^{}]*$" end
  if not layer then return nil end
  local class = reference.layer(class_of(session, layer))
  for _, attr in ipairs(class and class.attrs or {}) do
    if attr.name == name and attr.kind == "param" then return attr end
  end
end

-- Offers a parameter's named values and its default. `opening` and `closing` are the quotes to add.
local function parameter_values(attr, word, opening, closing)
  local found = new_candidates(word, 1)
  local function add(value)
    local text = opening .. value .. closing
    if attr.type == "bool" and opening ~= "" then text = tostring(value == "on") end
    found:add(text, value == attr.default and "default" or nil)
  end
  for _, value in ipairs(attr.values) do add(value) end
  if attr.default ~= "" then add(attr.default) end
  return found
end

-- ---- Arguments ----------------------------------------------------------------------------------

-- If `text` ends inside a string literal, returns the parts after and before the opening quote.
local function open_string(text)
  local at, quote, from = 1, nil, nil
  while at <= #text do
    local c = text:sub(at, at)
    if quote and c == "\\" then
      at = at + 1
    elseif quote then
      if c == quote then quote = nil end
    elseif c == "\"" or c == "'" then
      quote, from = c, at
    elseif text:find("^%-%-", at) then
      at = text:find("\n", at, true) or #text
    end
    at = at + 1
  end
  if quote then return text:sub(from + 1), text:sub(1, from - 1) end
end

local function add_topics(found, session)
  found:add_all(require("neap.repl.commands").names(session))
  local layer = found.prefix:match "^([%w_]+)[.]"
  if layer then
    local inner = new_candidates(found.word, #layer + 2)
    add_attributes(inner, reference.layer(class_of(session, layer)))
    return inner
  end
  found:add_all(reference.layer_names())
  for _, guarantee in ipairs(reference.guarantees()) do found:add(guarantee.name) end
  return found
end

local function add_files(found)
  local directory, name = found.word:match "^(.*/)([^/]*)$"
  found = new_candidates(found.word, #found.word - #(name or found.word) + 1)
  local list = core.line_files(directory or ".")
  table.sort(list)
  for _, file in ipairs(list) do
    if found.prefix ~= "" or not file:match "^%." then found:add(file) end
  end
  return found
end

local function add_members(found, session)
  found:add_all(session.names())
  found:add_all(session.view_members())
end

local function add_groups(found, session) found:add_all(session.groups()) end

local function add_classes(found) found:add_all(reference.layer_names()) end

local function add_lua_classes(found)
  for _, name in ipairs(reference.layer_names()) do
    if reference.layer(name).lua then found:add(name) end
  end
end

-- Returns a function that offers "LAYER.NAME" for each attribute that `accepts` holds for.
local function attribute_paths(accepts)
  return function(found, session)
    local running = new_candidates("", 1)
    add_layers(running, session)
    for _, layer in ipairs(running.words) do
      for _, attr in ipairs(reference.layer(class_of(session, layer)).attrs) do
        local is_offered = attr.visibility ~= "hidden" and accepts(attr)
        if is_offered then found:add(layer .. "." .. attr.name) end
      end
    end
  end
end

local add_live_parameters = attribute_paths(function(attr)
  return attr.kind == "param" and attr.live ~= ffi.string(C.neap_live_text(C.NEAP_NEVER))
end)
local add_counters = attribute_paths(function(attr) return attr.kind == "counter" end)

local function add_expression(found, session) return complete.at(session, found.word) end

-- Offers the layers and the exposed values, and then their parts.
local function add_paths(found, session)
  if found.word:find "[.:]" then return add_expression(found, session) end
  add_layers(found, session)
  found:add_all(layers.exposed_names(session))
end

local function add_goals(found, session)
  for _, member in ipairs(members.channels(session)) do
    if member:is_open() then found:add_all(require("neap.channel.goal").names(member)) end
  end
  if found.word:find "%." then add_counters(found, session) end
  local is_layer = layers.find_owner(session, found.word:match "^([%w_]+)%.")
  if not is_layer and not (found.words[1] and found.word:find "%.") then
    return add_paths(found, session)
  end
end

local function add_kinds(found) found:add_all(require("neap.channel.ring").KINDS) end

-- What a string can be, by the name of the command or function that gets it. The list part is for
-- the first argument, and `later` for the others if they differ. `options` names the module whose
-- OPTIONS are the keys of the table. Any other string is taken for the name of a member.
local ARGUMENTS = {
  help = { add_topics }, reload = { add_lua_classes }, watch = { add_expression },
  all = { add_paths }, on = { add_members, later = add_paths },
  use = { add_members, add_groups }, status = { add_groups }, diff = { add_members, add_files },
  insert = { add_classes }, remove = { add_layers }, replace = { add_layers, later = add_classes },
  tune = { add_live_parameters, options = "neap.tune.plan" },
  timeline = { add_members, options = "neap.debug.timeline" }, send = {},
}
for name in ("apply capture dofile lines loadfile open plugin record report save"):gmatch "%S+" do
  ARGUMENTS[name] = { add_files }
end

-- The same for the value of an option, by its name.
local OPTION_VALUES = { member = add_members, members = add_members, from = add_members,
  to = add_members, group = add_groups, layer = add_layers, above = add_layers, below = add_layers,
  counter = add_expression, goal = add_goals, kind = add_kinds, csv = add_files, html = add_files }

-- Finds the innermost call that is open at the end of `text`. Returns the function's name, and its
-- arguments so far, in which strings and closed brackets are replaced by "$".
local function open_call(text)
  local code = text:gsub("([\"']).-%1", "$"):gsub("%b()", "$"):gsub("%b{}", "$")
  return code:match "^.*%f[%w_]([%w_]+)%s*([({].*)$"
end

local function in_string(session, word, before)
  local call, arguments = before:match "([%w_]+)%s*$", ""
  if not call then call, arguments = open_call(before) end
  arguments = arguments or ""
  local sources = ARGUMENTS[call] or { word:find "/" and add_files or add_members }
  local option = arguments:match "([%w_]+)%s*=%s*$" or arguments:match "([%w_]+)%s*=%s*{[^={]*$"
  if option then
    sources = { word:find "/" and add_files or OPTION_VALUES[option] }
  elseif sources.later and arguments:find "," then
    sources = { sources.later }
  end
  local found = new_candidates(word, 1)
  for _, add in ipairs(sources) do
    if not (add == add_files and found.words[1]) then found = add(found, session) or found end
  end
  return found
end

-- If a key can follow `text`, offers the options of the command whose table that is.
local function add_options(found, text)
  local call, arguments = open_call(text)
  local module = ARGUMENTS[call] and ARGUMENTS[call].options
  if module and arguments:find "^[^{]*{[^{]*$" and arguments:find "[{,]%s*$" then
    found:add_all(keys.sorted(require(module).OPTIONS))
  end
end

-- ---- Entry point --------------------------------------------------------------------------------

--- Finds the completions of the last word of the input.
---@param session ReplSession
---@param text string the input up to the cursor
---@return ReplCandidates|nil
function complete.at(session, text)
  local inside, before = open_string(text)
  local attr = inside and assigned_parameter(session, before)
  if attr and attr.type ~= "text" then
    return parameter_values(attr, inside, "", text:sub(#before + 1, #before + 1))
  end
  if inside then return in_string(session, inside, before) end
  local word = text:match "[%a_][%w_.:]*$" or ""
  -- Do not complete a number, or a field of an expression such as `f().x`.
  if text:match "[%w_.:]*$" ~= word then return nil end
  attr = assigned_parameter(session, text:sub(1, #text - #word))
  local values = attr and parameter_values(attr, word, '"', '"')
  if values and values.words[1] then return values end
  local base = word:match "^(.*[.:])[%w_]*$"
  local found = new_candidates(word, #(base or "") + 1)
  if not base then
    add_options(found, text:sub(1, #text - #word))
    if not found.words[1] then add_keys(found, session, text:sub(1, #text - #word)) end
    if found.words[1] then return found end
    found:add_all(complete.globals(session))
    found:add_all(session.view_members())
    add_layers(found, session)
    found:add_all(keys.KEYWORDS)
    table.sort(found.words)
    found.labels = found.words
    return found
  end
  local first = base:match "^[%w_]+"
  local is_remote = session.is_remote(first)
  if is_remote and base == first .. "." then
    add_layers(found, session)
    found:add_all(layers.exposed_names(session))
    return found
  end
  local value
  -- A member in another process probably has the layers and exposed values of this one.
  for name in base:sub(is_remote and #first + 2 or 1):gmatch "[%w_]+" do
    local ok -- An exposed function may raise an error.
    if value == nil then
      ok, value = pcall(value_of, session, name)
    else
      ok, value = pcall(field_of, value, name)
    end
    if not ok or value == nil then return nil end
  end
  add_fields(found, value, base:sub(-1) == ":")
  return found
end

return complete
