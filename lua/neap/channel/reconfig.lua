-- Changes the parameters of a running stack: assignment, stack:set and stack:journal.
--
-- Each new value is first parsed, by the rules of stack files, into a "plan": a record of the
-- layer, the parameter, the value and its origin. All problems are raised together. C then applies
-- the plans atomically: at once for a local change, or through the settings layer for a group-wide
-- one, whose result arrives later as an event. C's journal keeps the assignments that each change
-- has replaced, and undo.lua puts them back.
--
-- A "step" is a list of plans, with changes of layers (layer_edit.lua) in its optional field
-- `edits`. Every change of a running stack is submitted as one step.
--
-- A change of retransmission mode is complete only when the receivers have switched too. stack:set
-- waits for that if the caller can yield.

local C = require "neap.base.cdef"
local Handle = require "neap.channel.handle"
local Options = require "neap.base.options"
local PRIVATE = require "neap.runtime.private"
local World = require "neap.runtime.world"
local attribute = require "neap.runtime.attribute"
local commands = require "neap.channel.commands"
local core = require "neap.core"
local errors = require "neap.base.errors"
local escape = require "neap.base.escape"
local ffi = require "ffi"
local format = require "neap.base.format"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local origin = require "neap.runtime.origin"
local quantity = require "neap.base.quantity"
local require_lazily = require "neap.base.lazy"
local secrets = require "neap.runtime.secrets"
local suggest = require "neap.base.suggest"
local to_text = require "neap.base.to_text"

---@module "neap.runtime.recorder"
local Recorder = require_lazily "neap.runtime.recorder"

local reconfig = {}

local OPTIONS = { all = "boolean", members = "list", timeout = "any", wait = "boolean" }

local error_text = ffi.new "char[512]"

--- Like World:wait, for a part of a change.
---@param channel neap.Channel
---@param waiter table
---@param deadline? number
function reconfig.wait(channel, waiter, deadline)
  local world = channel[PRIVATE].world
  local console = World.consoles[coroutine.running()]
  local function is_over() return waiter.done or deadline and world:now() >= deadline end
  if console then console.await(channel, is_over) end
  return world:wait(waiter, deadline and math.max(deadline - world:now(), 0))
end

--- Returns what is left of `options.timeout`, if given. The first call sets `options.deadline`.
function reconfig.time_left(channel, options)
  if not options.timeout then return nil end
  local now = channel[PRIVATE].world:now()
  options.deadline = options.deadline or now + quantity.limit(options.timeout)
  return quantity.time_left(options.deadline, now)
end

-- ---- Validation ---------------------------------------------------------------------------------

-- The notes of applies (applied_files.lua) are submitted like values of this gauge.
local function is_note_name(layer, name) return layer == "settings" and name == "file" end

--- Validates a new assignment for one parameter.
---@param channel neap.Channel
---@param layer_name string
---@param name any
---@param assignment Assignment its `text` may be any value that a stack file accepts
---@param member? string the only member to which a group-wide change applies
---@return table|nil plan
---@return string? problem
function reconfig.plan(channel, layer_name, name, assignment, member)
  local given = assignment.secret_text or assignment.text
  local layer = attribute.layer(channel, layer_name)
  local attr = attribute.find(layer, name)
  if attr == nil then
    C.neap_attr_unknown(layer.class, layer_name, tostring(name),
      type(given) == "string" and given or nil, error_text, ffi.sizeof(error_text))
    return nil, ffi.string(error_text)
  end
  name = ffi.string(attr.name)
  local is_note = member and is_note_name(layer_name, name)
    and not origin.is_change(assignment.origin)
  if attr.kind ~= C.NEAP_PARAM and not is_note then
    return nil, ("%s.%s cannot be changed while running: it is a %s"):format(layer_name, name,
      attr.kind == C.NEAP_GAUGE and "gauge" or "counter")
  end
  if attr.live == C.NEAP_NEVER and not is_note then
    return nil, ("%s.%s cannot be changed while running; set it in the stack file, and restart")
      :format(layer_name, name)
  end
  local has_value = assignment.origin ~= nil and assignment.origin ~= "initial"
  local value = ffi.new "struct neap_value"
  local problem = has_value and attribute.parse(attr, given, value)
  if problem then return nil, ("%s.%s: %s"):format(layer_name, name, problem) end
  return {
    layer = layer_name, name = name, pointer = layer, attr = attr, value = value,
    assignment = assignment, member = member,
    -- C will point into this string without copying it, so keep a reference to it here.
    text = value.type == C.NEAP_TEXT and to_text(given) or nil,
  }
end

local function raise_all(problems)
  if #problems == 1 then errors.raise("%s", problems[1]) end
  if #problems == 0 then return end
  errors.raise("set has %d problems:\n  %s", #problems, table.concat(problems, "\n  "))
end

local SET_SYNTAX = "expected parameters by layer, as in { stable = { interval = \"5s\" } }"

-- Tests whether a value is the result of `stable { ... }`.
local function is_layer(value)
  return type(value) == "table" and rawget(value, "class") and rawget(value, "settings")
end

-- Lists the argument of stack:set as layers in the form of a stack description's.
local function layers_of(values, problems)
  if type(values) ~= "table" then errors.raise("set: %s, got %s", SET_SYNTAX, type(values)) end
  if is_layer(values) then return { values } end
  local layers = {}
  for _, key in ipairs(keys.sorted(values)) do
    local given = values[key]
    if is_layer(given) and (type(key) == "number" or key == given.name) then
      table.insert(layers, given)
    elseif OPTIONS[key] then
      table.insert(problems, "set: options come second, as in set({ ... }, { all = true })")
    elseif type(key) == "string" and type(given) == "table" and not getmetatable(given) then
      local settings = {}
      for index, name in ipairs(keys.sorted(given)) do
        settings[index] = { name = name, value = given[name] }
      end
      table.insert(layers, { name = key, settings = settings })
    elseif given or type(key) ~= "number" then
      table.insert(problems, escape.format("set: %s; '%s' is a %s", SET_SYNTAX, key, type(given)))
    end
  end
  return layers
end

-- Validates the argument of stack:set, and returns its step. Raises all problems together.
local function plans_of(channel, values, options)
  local plans, problems, seen = {}, {}, {}
  local kind = options.all and not options.members and "group change" or "member change"
  local function add(layer, setting)
    local key = ("%s.%s"):format(layer, setting.name)
    if seen[key] then return table.insert(problems, key .. " is given twice") end
    seen[key] = true
    for _, member in ipairs(options.members or { false }) do
      local item, problem = reconfig.plan(channel, layer, setting.name,
        { origin = kind, text = setting.value }, member or nil)
      if not item then return table.insert(problems, problem) end
      table.insert(plans, item)
    end
  end
  for _, layer in ipairs(layers_of(values, problems)) do
    if channel.stack[attribute.LAYER](layer.name) then
      for _, setting in ipairs(layer.settings) do add(layer.name, setting) end
      if not layer.settings[1] then
        table.insert(problems, ("set: no parameter of %s is given a value; a string needs quotes")
          :format(layer.name))
      end
    else
      table.insert(problems, escape.format("the stack has no layer called '%s'%s", layer.name,
        suggest.nearest(layer.name, channel.stack:layers())))
    end
  end
  raise_all(problems)
  if not plans[1] then errors.raise("set: %s, got an empty table", SET_SYNTAX) end
  return plans
end

--- Checks the options of stack:set, stack:apply or stack:diff. Raises an error if one is invalid.
---@param operation string
---@param options? neap.SetOptions
---@return table options a copy in which `members` are names, and `all` is true if there are any
function reconfig.check_options(operation, options)
  options = keys.copy(Options.check(operation, options, OPTIONS))
  if options.members then
    if options.all then errors.raise("%s: give either 'all' or 'members'", operation) end
    local names = {}
    for index, member in ipairs(options.members) do
      names[index] = introspect.name_of(member)
      if type(names[index]) ~= "string" or not names[index]:find "^[^=%c]+$" then
        errors.raise("%s: members[%d] must be a member's name without '='", operation, index)
      end
    end
    if not names[1] then errors.raise("%s: option 'members' must list a member", operation) end
    options.members, options.all = names, true
  end
  for _, key in ipairs { "timeout", "wait" } do
    if options[key] ~= nil and not options.all then
      errors.raise("%s: option '%s' requires all = true", operation, key)
    end
  end
  if options.timeout then quantity.ns(options.timeout) end -- Raises if it is invalid.
  return options
end

--- Returns the members that a change with `options` concerns.
---@param channel neap.Channel
---@param options table from reconfig.check_options
---@return string[]|nil names
---@return neap.ErrorCode? code "closed", "not joined", or "refused" if a named member is not in the
---  view or the stack has no membership layer
---@return string? detail
function reconfig.targets(channel, options)
  if not introspect.has_stack(channel) then return errors.failure "closed" end
  if not options.all then return { channel.name } end
  if not introspect.has_membership(channel) then
    return nil, "refused", "the stack has no membership layer; change each member separately"
  end
  local view = introspect.newest_view(channel)
  if not view then return errors.failure "not joined" end
  for _, name in ipairs(options.members or {}) do
    if not keys.set(view.members)[name] then
      return nil, "refused", escape.format("no member is called '%s'%s", name,
        suggest.nearest(name, view.members))
    end
  end
  return options.members or view.members
end

-- ---- Submitting ---------------------------------------------------------------------------------

-- The options of a step that a recording has. A replay passes them back to `submit`.
local STEP_OPTIONS = { "all", "undo", "timeout", "below_epoch", "is_dry_run", "trial_by" }

local function record(private, options, entry)
  for _, name in ipairs(STEP_OPTIONS) do entry[name] = Recorder.plain(options[name]) end
  private.world:input(entry)
end

-- Adds a step to the simulation's recording, with the values still unparsed: an entry for each
-- edit, then one for the parameters. `more` marks an entry that does not complete the step.
local function record_step(private, plans, options)
  for index, edit in ipairs(plans.edits or {}) do
    record(private, options, { "edit", private.label, edit.op, edit.target, edit.layer,
      below = edit.below, more = index < #plans.edits or #plans > 0 or nil })
  end
  if #plans == 0 and not options.trial_by then return end
  local items, known = {}, private.world.recorder and private.world.recorder.secrets or {}
  for index, item in ipairs(plans) do
    local new = item.assignment
    local value = Recorder.plain(new.secret_text or new.text)
    items[index] = { item.layer, item.name, secrets.hide(known, item.attr, value, new.source),
      member = item.member, origin = new.origin, source = new.source, epoch = new.epoch,
      incarnation = new.incarnation }
  end
  record(private, options, { "change", private.label, items })
end

-- Fills in a struct neap_change, which then points into `item`.
local function fill_change(change, item, is_group_wide)
  local c, new = change.assignment, item.assignment
  change.layer, change.attr, change.member = item.pointer, item.attr, item.member
  c.origin, c.source, c.value = origin.code(new.origin), new.source, item.value
  c.value.text, c.incarnation = item.text, new.incarnation or 0
  if is_group_wide then
    c.scope, c.epoch, change.value = C.NEAP_SCOPE_GROUP, new.epoch or 0, c.value
    return
  end
  c.scope = C.NEAP_SCOPE_LOCAL
  c.epoch = new.epoch or C.neap_assignment_get(item.pointer, item.attr, C.NEAP_SCOPE_GROUP).epoch
  change.value = C.neap_assignment_resolve(item.pointer, item.attr, c).value
end

-- Asks C to apply a step or, with `options.check_only`, to check one. Returns a result code and an
-- error text. For a change at all members, the code on success is the request id.
local function submit(channel, plans, options)
  local private, edits = channel[PRIVATE], plans.edits or {}
  if not private.pointer then return C.NEAP_CLOSED, "" end
  if private.layer_error and options.all then return C.NEAP_CLOSED, private.layer_error end
  if private.world.tracks_input and not options.check_only then
    record_step(private, plans, options)
  end
  local edit_list = ffi.new("struct neap_stack_edit[?]", math.max(1, #edits))
  for index, edit in ipairs(edits) do
    edit_list[index - 1] = edit.native
    if edit.layer then private.world:keep_class(edit.layer.class) end
  end
  local edit_set = ffi.new("struct neap_edit_set",
    { edits = edit_list, count = #edits, is_group_wide = options.all or false })
  local list, set = ffi.new("struct neap_change[?]", math.max(1, #plans)), ffi.new "struct neap_set"
  for index, item in ipairs(plans) do fill_change(list[index - 1], item, options.all) end
  set.changes, set.count, set.undo = list, #plans, options.undo or false
  set.below_epoch, set.is_dry_run = options.below_epoch or 0, options.is_dry_run or false
  set.is_trial, set.by = options.trial_by ~= nil, options.trial_by
  set.timeout = options.timeout and math.min(quantity.limit(options.timeout), quantity.LONGEST) or 0
  -- The last arguments keep the memory that `set` points to alive while Lua layers run.
  local code, problem = core.set(private.world.handle, private.id, set, edit_set,
    options.check_only, list, edit_list, plans, options)
  private.world:release_classes()
  return code, problem
end

--- Checks whether a step could be applied at this member.
---@param channel neap.Channel
---@param step table
---@param all? boolean as part of a group-wide change
---@return string|nil problem
function reconfig.check_step(channel, step, all)
  local code, problem = submit(channel, step, { all = all, check_only = true })
  return code < 0 and problem or nil
end

--- Applies a step of a trial at this member, without waiting; see neap_stack_set.
---@param channel neap.Channel
---@param plans table[] empty to end the trial
---@param by string the name of the trial's requester
---@return string|nil problem
function reconfig.apply_trial_step(channel, plans, by)
  local code, problem = submit(channel, plans, { trial_by = by })
  return code < 0 and select(3, errors.failure(code, problem)) or nil
end

-- ---- Journal ------------------------------------------------------------------------------------

--- An entry of stack:journal(): a change of parameters or layers. `tostring` formats it as a
--- line. Its array part has one `{ layer, name, from, to, effect, text }` per parameter, where
--- `effect` says when the new value applies, and `text` describes the change. A change of layers
--- has `{ layer, op, text }` instead, where `op` is "insert", "remove" or "replace". A change at
--- named members also has a `member` line for each of them. A trial of stack:tune has one
--- `{ text }`.
---@class neap.JournalEntry
---@field time number When this member applied it, in nanoseconds of the monotonic or virtual clock.
---@field unix_time? number The same in seconds since 1970; nil in a simulation.
---@field by string Name of the member that requested it; "the group" if it is inherited.
---@field inherited? string The member has adopted what the group had changed without it: "on
---  joining", "in a merge", or "late" after lost messages. The authors and times are unknown.
---@field all boolean The change is group-wide.
---@field epoch? integer Version of the group's settings after a group-wide change.
---@field trial? boolean The entry is the start of a trial, whose changes do not last.
---@field undo boolean The change reverts an earlier one.
---@field undone boolean The change has been reverted.
local Entry, Journal = {}, {}

local function format_value(given)
  return quantity.is(given) and quantity.short(given) or to_text(given)
end

local MS = 1e6 -- One millisecond, in nanoseconds.

-- Formats the time of a journal entry: in UTC like the log, or else as virtual time.
local function format_time(entry)
  if entry.unix_time then return os.date("!%Y-%m-%dT%H:%M:%SZ", math.floor(entry.unix_time)) end
  return tostring(quantity.time(math.floor(tonumber(entry.time) / MS + 0.5) * MS))
end

-- Formats the changes of an entry, and the members at which they are in force. A change at named
-- members has a line for each. The requester shows the last, as only its own has an old value.
function Entry.__tostring(entry)
  local texts, index_of, named = {}, {}, {}
  for _, line in ipairs(entry) do
    local subject = line.name and line.layer .. "." .. line.name or line.text
    index_of[subject] = index_of[subject] or #texts + 1
    if entry.mine or not texts[index_of[subject]] then texts[index_of[subject]] = line.text end
    table.insert(named, line.member)
  end
  local where = named[1] and format.names(keys.sorted(keys.set(named))) or entry.where
  local text = texts[1] and table.concat(texts, ", ") .. " at " .. where
  return escape.line(text or "no change at this member") .. (entry.undone and " [undone]" or "")
    .. (entry.remark and "\n" .. escape.lines(entry.remark) or "")
end

--- Formats an entry as a line of the journal, with its time and the member that requested it.
---@param entry neap.JournalEntry
---@return string
function reconfig.format_entry(entry)
  local cause = entry.inherited and "adopted " .. entry.inherited or "by " .. escape.line(entry.by)
  return ("%s %s  %s%s"):format(format_time(entry), cause, tostring(entry),
    entry.undo and " [undo]" or "")
end

function Journal.__tostring(journal)
  local lines = {}
  for index, entry in ipairs(journal) do lines[index] = reconfig.format_entry(entry) end
  return #lines > 0 and table.concat(lines, "\n") or "nothing was set"
end

local function entry_of(channel, item)
  local world = channel[PRIVATE].world
  local age = tonumber(world:now() - item.time) / 1e9
  local inherited = item.inherited ~= nil and ffi.string(item.inherited) or nil
  return setmetatable({
    unix_time = world.wall_clock and world.wall_clock() - age or nil,
    set = tonumber(item.set), time = tonumber(item.time), inherited = inherited,
    by = inherited and "the group" or ffi.string(item.by),
    all = item.epoch ~= 0, epoch = item.epoch ~= 0 and tonumber(item.epoch) or nil,
    undo = item.undo, undone = item.undone, mine = item.mine, order = tonumber(item.order),
    trial = item.is_trial or nil,
    -- The REPL lists the names of all members.
    where = (item.epoch ~= 0 or item.is_trial) and "all members" or channel.name,
    group_settings = {}, -- At the requester and at named members, a line for each that has changed.
  }, Entry)
end

-- Gives a line of the journal the `fields` that an undo needs. They can hold secrets, so they are
-- not among the keys of the line, which a program or the REPL may print.
local function with_undo_fields(line, fields)
  return setmetatable(line, { __index = fields, has_no_contents = true })
end

local function parameter_line(channel, item)
  local layer, name = ffi.string(item.layer), ffi.string(item.attr)
  local from, to, mask = ffi.string(item.from), ffi.string(item.to), item.secret and attribute.MASK
  local line = { layer = layer, name = name, from_text = mask or from, to_text = mask or to,
    live = ffi.string(C.neap_live_text(item.live)), is_removal = item.is_removal,
    member = item.epoch ~= 0 and item.member[0] ~= 0 and ffi.string(item.member) or nil }
  line.from = attribute.from_text(channel, layer, name, line.from_text)
  line.to = attribute.from_text(channel, layer, name, line.to_text)
  line.effect = attribute.effect(line.name, line.live)
  local path, value = layer .. "." .. name, format_value(line.to)
  if item.is_group_setting then
    line.text = path .. (line.is_removal and " restored" or " = " .. line.to_text)
  elseif from ~= to then
    line.text = ("%s: %s -> %s"):format(path, format_value(line.from), value)
      .. (line.live == "tick" and (" (%s)"):format(line.effect) or "")
  elseif item.mine and item.epoch ~= 0 and not item.undo then
    line.text = path .. " = " .. value -- Unchanged here, but perhaps changed at other members.
  else
    line.text = path .. (item.epoch ~= 0 and " = %s (unchanged here)" or " stays %s"):format(value)
  end
  return with_undo_fields(line, { assigned = to, replaced = origin.assignment(item.replaced),
    was_in_force = origin.assignment(item.was_in_force) })
end

local EDIT_OPS = { [C.NEAP_EDIT_INSERT] = "insert", [C.NEAP_EDIT_REMOVE] = "remove",
  [C.NEAP_EDIT_REPLACE] = "replace" }
local OPPOSITE_OPS = { insert = "remove", remove = "insert", replace = "replace" }

-- Copies the inverse of an edit. Its parameter values are all text. The layer becomes a table such
-- as { "discard", up = "0.1" }, and `origins` has the origin and source of each parameter.
local function read_inverse(c, class_name)
  local inverse = { op = EDIT_OPS[tonumber(c.op)], target = ffi.string(c.target), below = c.below }
  if inverse.op == "remove" then return inverse end
  local spec = c.layer
  inverse.layer = { class_name }
  if spec.as ~= nil then inverse.layer.as = ffi.string(spec.as) end
  inverse.origin, inverse.origins = origin.name(spec.origin), {}
  for index = 0, spec.setting_count - 1 do
    local setting = spec.settings[index]
    local name = ffi.string(setting.attr)
    inverse.layer[name] = ffi.string(setting.text)
    inverse.origins[name] = { origin = origin.name(setting.origin),
      source = setting.source ~= nil and ffi.string(setting.source) or "" }
  end
  return inverse
end

local function edit_line(item)
  local inverse = read_inverse(item.inverse, ffi.string(item.old_class_name))
  return with_undo_fields({ layer = ffi.string(item.layer), op = OPPOSITE_OPS[inverse.op],
    text = ffi.string(item.to) }, { inverse = inverse })
end

-- Adds the lines for other members to an entry that concerns only named members.
local function list_named_members(channel, entry)
  for _, line in ipairs(entry.group_settings) do
    line.is_note = is_note_name(line.layer, line.name) or nil
  end
  for _, line in ipairs(entry.group_settings) do
    if not line.member then
      for _, own in ipairs(entry) do own.member = nil end
      return
    end
  end
  for _, line in ipairs(entry.group_settings) do
    if line.member ~= channel.name and not line.is_note then table.insert(entry, line) end
  end
end

-- A group-wide change sets its parameters at the commit and changes its layers at the flush, so a
-- local change can come between the two parts. Tests whether `item` ends the first part of `entry`.
local function is_first_part(item, entry)
  local starts_with_edit = entry[1] ~= nil and entry[1].op ~= nil
  return entry.epoch == tonumber(item.epoch) and starts_with_edit ~= (item.inverse ~= nil)
end

-- Marks the change that another member's undo at `position` has reverted. An undo is refused if the
-- group has changed the same parameter or layer since, so that is the latest such entry.
local function mark_reverted(entries, position)
  local undo, subjects = entries[position], {}
  for _, line in ipairs(undo) do subjects[line.layer .. "." .. (line.name or "")] = true end
  for index = position - 1, 1, -1 do
    local entry = entries[index]
    local is_candidate = entry.inherited or entry.all and not entry.undo and not entry.undone
    for _, line in ipairs(is_candidate and entry or {}) do
      local layer = line.op == "replace" and line.inverse.target or line.layer
      if subjects[layer .. "." .. (line.name or "")] then
        entry.undone = entry.all and entry.by == undo.by
        return
      end
    end
  end
end

-- Puts the lines of the change set that ends with `item` at the front of `entry`. Returns the item
-- before that set.
local function read_set(channel, item, entry)
  local set = item.set
  while item ~= nil and item.set == set do
    table.insert(item.is_group_setting and entry.group_settings or entry, 1,
      item.is_trial and { text = ffi.string(item.to) }
        or item.inverse ~= nil and edit_line(item) or parameter_line(channel, item))
    item = item.older
  end
  return item
end

-- Iterates over the journal from its newest entry. Reading all of a full journal is slow.
local function each_entry(channel)
  local pointer = channel[PRIVATE].pointer
  local item, merged_set = pointer and pointer.journal.newest or nil, nil
  return function()
    while item ~= nil and item.set == merged_set do item = item.older end
    if item == nil then return nil end
    local entry = entry_of(channel, item)
    item = read_set(channel, item, entry)
    local before = entry.all and item or nil
    while before ~= nil and before.epoch == 0 do before = before.older end
    if before ~= nil and is_first_part(before, entry) then
      merged_set = before.set
      read_set(channel, before, entry)
    end
    return entry
  end
end

--- Returns the journal of changes. Parameters that were set together form one entry.
---@param channel neap.Channel
---@return neap.JournalEntry[] entries oldest first
function reconfig.journal(channel)
  local entries = {}
  for entry in each_entry(channel) do table.insert(entries, 1, entry) end
  for position, entry in ipairs(entries) do
    if entry.undo and not entry.mine then mark_reverted(entries, position) end
  end
  for _, entry in ipairs(entries) do list_named_members(channel, entry) end
  return setmetatable(entries, Journal)
end

--- Returns an entry without lines, for a change that is not in this member's journal.
---@param channel neap.Channel
---@param epoch? integer of a group-wide change
---@return neap.JournalEntry entry
function reconfig.empty_entry(channel, epoch)
  return setmetatable({ time = channel[PRIVATE].world:now(), by = channel.name, all = epoch ~= nil,
    epoch = epoch, where = channel.name }, Entry)
end

--- Returns the newest journal entry that satisfies a predicate, or nil. Its `undone` tells only of
--- this member's own undos.
function reconfig.last_entry(channel, predicate)
  for entry in each_entry(channel) do
    list_named_members(channel, entry)
    if predicate(entry) then return entry end
  end
end

-- ---- Mode switches ------------------------------------------------------------------------------

-- Checks the layers named in `plans`, a list of parameter changes. Returns the name of a layer that
-- is still switching between NAK-based and ACK-based retransmission, or nil if there is none.
-- Returns nil, "closed" if the stack no longer exists.
local function switching_layer(channel, plans)
  for _, item in ipairs(plans) do
    if item.name == "retransmission" then
      if not introspect.has_stack(channel) then return errors.failure "closed" end
      local layer = introspect.layer(channel, item.layer)
      local gauge = layer and C.neap_attr_find(layer.class, "mode_pending")
      if gauge ~= nil and attribute.read(layer, gauge) ~= 0 then return item.layer end
    end
  end
end

--- Yields until all receivers have confirmed a switch between NAK-based and ACK-based
--- retransmission. Returns at once in a message callback or outside a coroutine.
---@param channel neap.Channel
---@param plans table[] each with `layer` and `name`
---@param deadline? number
function reconfig.await_mode_switch(channel, plans, deadline)
  local private = channel[PRIVATE]
  if not private.world:can_wait() or private.dispatcher:current() then return true end
  local layer, gone = switching_layer(channel, plans)
  while layer do
    local waiter = private.world:waiter()
    waiter.layer = layer
    table.insert(private.mode_waiters, waiter)
    local ok, code, detail = reconfig.wait(channel, waiter, deadline)
    if not ok then return nil, code, detail or errors.detail { missing = {}, committed = true } end
    layer, gone = switching_layer(channel, plans)
  end
  if gone then return errors.failure(gone) end
  return true
end

--- Wakes the stack:set calls that wait for a switch of the retransmission mode (NAK or ACK).
---@param channel neap.Channel
---@param layer string the layer whose switch ended; "" for any
---@param code integer 0 or a negative error code
---@param unconfirmed table[] the members that did not confirm the switch
function reconfig.on_mode_switched(channel, layer, code, unconfirmed)
  local private = channel[PRIVATE]
  local waiting = private.mode_waiters
  private.mode_waiters = {}
  for _, waiter in ipairs(waiting) do
    if layer ~= "" and layer ~= waiter.layer then
      table.insert(private.mode_waiters, waiter)
    elseif code < 0 then
      local detail = errors.detail { missing = keys.pluck(unconfirmed, "name"), committed = true }
      waiter.wake(nil, errors.code_name(code), detail)
    else
      waiter.wake(true)
    end
  end
end

-- ---- Group-wide changes -------------------------------------------------------------------------

-- The handle of a parameter change that is being applied at all members.
local Request = Handle.subclass()

function Request.new(channel, id, undoes)
  return setmetatable({ channel = channel, world = channel[PRIVATE].world, waiters = {}, id = id,
    undoes = undoes }, Request)
end

function Request.__tostring(request)
  if not request.result then return "group-wide change in progress" end
  local ok, result, detail = unpack(request.result, 1, 3)
  return ok and tostring(result or "no change") or ("%s: %s"):format(result, tostring(detail))
end

--- Returns the group settings of a member, which are empty if it has no settings layer.
---@param channel neap.Channel
---@return table settings `{ value, origin, epoch }` by "layer.name" or "layer.name@member"
---@return integer epoch
function reconfig.group_settings(channel)
  if not (introspect.has_stack(channel) and introspect.layer(channel, "settings")) then
    return {}, 0
  end
  local group, settings = introspect.inspect(channel, "settings", "group"), {}
  for _, list in ipairs { group.settings, group.files } do
    for _, setting in ipairs(list) do
      settings[setting.name], setting.epoch = setting, tonumber(setting.epoch)
    end
  end
  return settings, tonumber(group.epoch)
end

-- Completes a group-wide change with the payload of a settings_done event.
function Request.on_settings_done(request, payload)
  local channel, code, epoch = request.channel, payload.code, tonumber(payload.epoch)
  local m = payload.detail
  local text = m ~= nil and m.len > 0 and ffi.string(m.body, m.len) or ""
  if request.undoes and epoch > 0 then
    commands.run(channel[PRIVATE], "undone", { set = request.undoes })
  end
  if code == C.NEAP_TIMEOUT then
    local missing = {}
    for name in text:gmatch "[^\n]+" do missing[#missing + 1] = name end
    local view = introspect.newest_view(channel)
    local is_unknown = epoch == 0 and missing[1] == view.members[1] -- The coordinator decides.
    return request:finish(nil, "timeout",
      errors.detail { missing = missing, committed = epoch > 0, unknown = is_unknown or nil })
  elseif code < 0 then
    return request:finish(errors.failure(code, text))
  end
  local entry = reconfig.last_entry(channel, function(entry) return entry.epoch == epoch end)
  request:finish(true, entry or reconfig.empty_entry(channel, epoch))
end

-- Submits a group-wide change and waits for it, unless `options.wait` is false. Returns the results
-- of stack:set.
local function request_change(channel, plans, options)
  local private = channel[PRIVATE]
  options.timeout = reconfig.time_left(channel, options)
  local request_id, problem = submit(channel, plans, options)
  if request_id < 0 then return errors.failure(request_id, problem) end
  local request = Request.new(channel, request_id, options.undoes)
  private.requests[request_id] = request
  if options.wait == false then return request end
  request.waiters[1] = private.world:waiter()
  reconfig.wait(channel, request.waiters[1])
  return request:wait()
end

local function apply_to_group(channel, plans, options)
  if options.wait == false then return request_change(channel, plans, options) end
  channel[PRIVATE].world:check_can_wait(options.undo and "undo"
    or (plans.edits and plans.edits[1] and plans.edits[1].op or "set") .. " with all = true")
  local ok, result, detail = request_change(channel, plans, options)
  if not ok or options.is_dry_run then return ok, result, detail end
  local switched, code, missing = reconfig.await_mode_switch(channel, plans, options.deadline)
  if not switched then return nil, code, missing end
  return true, result
end

-- ---- Set ----------------------------------------------------------------------------------------

--- Applies a step that is not empty, and returns the results of stack:set.
---@param channel neap.Channel
---@param plans table
---@param options table `all`, `timeout`, `wait`, and `below_epoch` and `is_dry_run` as in struct
---  neap_set; for an undo also `undo`, and `undoes`, the number of the journal entry that the step
---  reverts
function reconfig.apply_step(channel, plans, options)
  if options.all then return apply_to_group(channel, plans, options) end
  local code, problem = submit(channel, plans, options)
  if code < 0 then return errors.failure(code, problem) end
  local entry = reconfig.last_entry(channel, function() return true end)
  if options.undoes then commands.run(channel[PRIVATE], "undone", { set = options.undoes }) end
  local ok, detail
  ok, code, detail = reconfig.await_mode_switch(channel, plans)
  if not ok then return nil, code, detail end
  return true, entry
end

--- Returns the argument of stack:set for the assignment `layer.name = given`.
---@return table values
function reconfig.values_of(layer, name, given)
  if given == nil then
    errors.raise("%s.%s: the value is nil; a string needs quotes, and undo reverts a change", layer,
      tostring(name))
  end
  return { [layer] = { [name] = given } }
end

--- Implements an assignment to a layer or one of its parameters. Raises an error on failure. Yields
--- only at the REPL.
---@param channel neap.Channel
---@param values table as for stack:set
function reconfig.assign(channel, values)
  local console = World.consoles[coroutine.running()]
  if console then return console.assign(channel, values) end
  local code, problem = submit(channel, plans_of(channel, values, {}), {})
  if code < 0 then errors.raise("%s", problem ~= "" and problem or errors.code_name(code)) end
end

--- Repeats a step while a recorded simulation is replayed.
---@param channel neap.Channel
---@param entry table a "change" or "edit" entry of a recording
---@param edit? LayerEdit that of an "edit" entry
function reconfig.replay(channel, entry, edit)
  local private = channel[PRIVATE]
  local plans = private.replayed_step or { edits = {} }
  plans.edits[#plans.edits + 1] = edit
  for index, item in ipairs(edit and {} or entry[3]) do
    local assignment = keys.copy(item)
    assignment.text = item[3]
    plans[index] = reconfig.plan(channel, item[1], item[2], assignment, item.member)
  end
  private.replayed_step = entry.more and plans or nil
  if not entry.more then submit(channel, plans, entry) end
end

--- Implements stack:set, which documents the parameters and results.
function reconfig.set(channel, values, options)
  options = reconfig.check_options("set", options)
  local plans = plans_of(channel, values, options)
  if options.members then
    local names, code, detail = reconfig.targets(channel, options)
    if not names then return nil, code, detail end
  end
  return reconfig.apply_step(channel, plans, options)
end

--- Calls `f`, which returns results like stack:set, in a new coroutine. An error that it raises
--- becomes the result "refused".
---@param channel neap.Channel
---@param f function
---@return neap.Handle handle
function reconfig.start(channel, f)
  local request = Request.new(channel)
  request.world:spawn(function() request:finish(f()) end,
    function(problem) request:finish(nil, "refused", errors.text(problem)) end)
  return request
end

return reconfig
