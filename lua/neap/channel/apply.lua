-- Compares running stacks with a stack file, and makes them match it: stack:diff and stack:apply.
--
-- The aim is what a restart of each member with that file would give. The file is code, so it runs
-- only here, and with this process's variables. Other members report their configurations and join
-- options as data, over the inspection service. A change for the group leaves secrets and values
-- from the environment alone, because only the member itself knows them. Whatever else differs in
-- value or origin becomes one step (reconfig.lua), which every member validates like any other
-- change. The coordinator rejects it if another group-wide change came first, because the result
-- would match neither; the comparison is then repeated.

local PRIVATE = require "neap.runtime.private"
local applied_files = require "neap.channel.applied_files"
local attribute = require "neap.runtime.attribute"
local classes = require "neap.stack.classes"
local config = require "neap.stack.config"
local errors = require "neap.base.errors"
local format = require "neap.base.format"
local inquiry = require "neap.channel.inquiry"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local layer_edit = require "neap.channel.layer_edit"
local loader = require "neap.stack.loader"
local origin = require "neap.runtime.origin"
local reconfig = require "neap.channel.reconfig"
local restarts = require "neap.channel.restarts"
local sources = require "neap.channel.sources"

local apply = {}

local MAX_ATTEMPTS = 5 -- Of an apply that other changes overtake. The value is a guess.
local RESTART = "needs a restart"

-- ---- The members --------------------------------------------------------------------------------

-- Returns the reports of the members that `options` selects, each with its member's `name`.
-- Yields unless that is only this member. On failure, returns nil, a code and a detail.
local function survey(channel, file, options)
  local names, code, detail = reconfig.targets(channel, options)
  if not names then return nil, code, detail end
  local timeout, replies = reconfig.time_left(channel, options), {}
  if options.all then
    local done, results = inquiry.each(channel[PRIVATE].world, names, function(name)
      if name == channel.name then return nil end
      return inquiry.ask(channel, name, { "config" }, sources.REPORT, timeout)
    end)
    reconfig.wait(channel, done)
    for _, result in ipairs(results) do replies[result.member] = result end
  end
  local remaining
  remaining, code, detail = reconfig.targets(channel, options)
  if not remaining then return nil, code, detail end
  local members, missing = {}, {}
  for _, name in ipairs(remaining) do
    local reply = replies[name] or {} -- One that has just joined gets what changes at the others.
    local report = name == channel.name and sources.report(channel, file.description) or reply.value
    if report then
      report.name = name
      table.insert(members, report)
    elseif reply.code == "timeout" then
      table.insert(missing, name)
    elseif reply.code then
      return nil, "refused", ("%s: cannot read its configuration: %s"):format(name, reply.detail)
    end
  end
  if not missing[1] then return members end
  return nil, "timeout", errors.detail { missing = missing, committed = false }
end

-- ---- Comparing ----------------------------------------------------------------------------------

--- The result of stack:diff. `tostring` formats it, one change per line. Its array part has the
--- changes in the form of a neap.JournalEntry's, each also with `members`, the names of the members
--- that it concerns, and `restart`, true if it cannot be made while they run. For a parameter,
--- `origins` says where the old and the new value come from.
---@class neap.StackDiff
---@field refusal? string Why stack:apply would refuse it, including the members' votes.
---@field left_alone neap.StackDiff What stack:apply skips, each with `layer` and `members`: the
---  parameters (with `name`) and keys that need an apply at each member, and new code of layers.
---@field restart_obstacles string[] Why restarting one member at a time with the file would not
---  make the group run it.
---@field restart_unknowns string[] What else that depends on, and cannot be checked.
local Diff = {}

function Diff.__tostring(diff)
  local lines = {}
  for index, line in ipairs(diff) do
    lines[index] = ("%s%s (%s)%s"):format(diff.is_group_wide and table.concat(line.members, ", ")
      .. ": " or "", line.text, line.effect, line.origins and " [" .. line.origins .. "]" or "")
  end
  lines[1] = lines[1] or "no changes"
  if diff.left_alone and diff.left_alone[1] then table.insert(lines, tostring(diff.left_alone)) end
  if diff.updates_record then
    table.insert(lines, "an apply would still record this file in the group's settings")
  end
  local obstacles, unknowns = diff.restart_obstacles, diff.restart_unknowns
  if obstacles and obstacles[1] then
    table.insert(lines, "restarts cannot roll this out: " .. table.concat(obstacles, "; "))
  elseif unknowns and unknowns[1] then
    table.insert(lines, "cannot tell whether restarts can roll this out: that depends on "
      .. table.concat(unknowns, " and "))
  elseif obstacles and (diff[1] or diff.left_alone[1]) then
    table.insert(lines, "restarts can roll this out, one member at a time")
  end
  return table.concat(lines, "\n")
end

-- Adds a line that concerns `member` to a diff, or only the member if the diff has an equal line.
local function add_line(diff, line, member)
  for _, other in ipairs(diff) do
    if other.text == line.text and other.origins == line.origins then
      return table.insert(other.members, member.name)
    end
  end
  line.members = { member.name }
  table.insert(diff, line)
end

local function quote(text) return text == "" and '""' or format.printable(text, 200) end

local function parameter_line(channel, row, from, to)
  local name, restart = row.parameter.name, row.parameter.live == "no"
  return { layer = row.layer, name = name, restart = restart,
    from = attribute.from_text(channel, row.layer, name, from.text),
    to = attribute.from_text(channel, row.layer, name, to.text),
    text = ("%s %s -> %s"):format(row.key, quote(from.text), quote(to.text)),
    origins = ("%s -> %s"):format(quote(origin.describe(from)), quote(origin.describe(to))),
    effect = restart and RESTART or attribute.effect(name, row.parameter.live) }
end

local function edit_line(edit)
  local layer = edit.layer and config.format_layer(edit.layer)
  if layer and edit.layer.variant then
    layer = ("%s (%s)"):format(layer, classes.describe_code(edit.layer.variant))
  end
  return { op = edit.op, layer = edit.op == "insert" and edit.layer.name or edit.target,
    text = edit.op == "remove" and "remove " .. edit.target
      or edit.op == "insert" and ("insert %s above %s"):format(layer, edit.target)
      or ("replace %s by %s"):format(edit.target, layer) }
end

-- Returns a line if a restart would give the running layer `old` other code, or else nil. The file
-- of the variant is read again, because it may have been rebuilt since this process loaded it.
local function code_line(old, new)
  local variant = new.variant and classes.identify(new.variant.file)
  if (old.variant or {}).build == (variant or {}).build then return nil end
  return { layer = old.name, restart = true, effect = RESTART, text = ("%s: %s -> %s")
    :format(old.name, quote(classes.describe_code(old.variant)), classes.describe_code(variant)) }
end

-- Finds a parameter of the file's layer `name` that may differ between members.
local function find_own_value(members, name)
  for _, member in ipairs(members) do
    local values = (config.find(member.wanted, name) or {}).values or {}
    for _, parameter in ipairs(keys.sorted(values)) do
      local value = values[parameter]
      if value.code or origin.is_own(value.origin) then return name .. "." .. parameter end
    end
  end
end

-- Returns why the edits of `step` cannot be made, if so. Also returns when they take effect.
local function check_edits(channel, step, members, file, options)
  local has_flush = false
  for _, layer in ipairs(file) do has_flush = has_flush or layer.class == "flush" end
  local alone = { edits = step.edits }
  local here = reconfig.check_step(channel, options.all and alone or step)
  if not here and not options.all then return nil, "applies immediately" end
  local everywhere = reconfig.check_step(channel, alone, true)
  if here and everywhere then return everywhere, RESTART end
  if not options.all then return here, "needs all = true" end
  if options.members or not has_flush then
    return options.members and "layers cannot be changed at named members"
      or "a group-wide change of layers requires the flush layer; apply the file at each member",
      here and "needs all = true" or "must be applied at each member"
  end
  for _, edit in ipairs(step.edits) do
    local key = edit.layer and find_own_value(members, edit.layer.name)
    if key then
      return key .. " comes from the environment, so the new layer cannot be sent to others",
        "must be applied at each member"
    end
  end
  return everywhere, "applies at the next flush"
end

-- Returns why a change for the group must leave the parameter of a cell alone, or nil.
local function find_skip_reason(cell, is_dependent)
  if cell.wanted.secret_text then return "it is secret" end
  local is_from_host = is_dependent or cell.in_file.code or cell.in_file.origin == "environment"
  return (is_from_host or cell.now.origin == "environment") and "it comes from the environment"
end

-- Tests whether a cell concerns only an unset variable of a shipped stack, which is not worth a
-- line. Each of them reads NEAP_INTERFACE.
local function is_unused_variable(cell, is_dependent)
  return not is_dependent and not cell.wanted.secret_text and cell.in_file.origin == "file"
    and cell.now.origin ~= "environment" and config.is_equal(cell.now, cell.wanted)
end

-- A "row" is about one parameter of a layer that stays: `key`, `layer`, `parameter`, and for each
-- member a cell with its assignments `now`, `wanted` and `in_file` (without the join options).
local function add_cells(channel, rows, left_alone, file, member, layer, new)
  for _, parameter in ipairs(config.parameters(new.described.class.class)) do
    local key = layer.name .. "." .. parameter.name
    local running = introspect.layer(channel, layer.name)
    if running and not attribute.find(running, parameter.name) then -- Only new code has it.
      parameter.live = "no"
    end
    local cell = { member = member, now = config.value(layer, parameter),
      wanted = config.value(new, parameter), in_file = config.value(new.in_file, parameter) }
    local reason = file.is_dependent and find_skip_reason(cell, file.is_dependent[key])
    -- Resetting the key in use would undo a rotation.
    local keeps_current_key = parameter.is_key and cell.wanted.origin == "default"
    if reason and not is_unused_variable(cell, file.is_dependent[key]) then
      add_line(left_alone, { layer = layer.name, name = parameter.name,
        text = key .. " is left alone", effect = reason .. "; apply the file at each member" },
        member)
    elseif not reason and not keeps_current_key then
      if not rows[key] then
        rows[key] = { key = key, layer = layer.name, parameter = parameter }
        table.insert(rows, rows[key])
      end
      table.insert(rows[key], cell)
    end
  end
end

-- A file that only spells out a default changes nothing, and must not fill the group settings.
local function is_same(old, new)
  return config.is_equal(old, new)
    and (old.origin == new.origin or old.origin == "default" and new.origin == "file")
end

local function is_settled(cell)
  -- A layer that the group has inserted does not know whether its values are from a file.
  local is_inserted = not cell.now.initial and origin.is_change(cell.now.origin)
  return is_same(cell.now, cell.wanted) or is_inserted and config.is_equal(cell.now, cell.wanted)
end

local function initial_of(cell) return cell.now.initial or cell.now end

-- Returns the group setting for one member. If it has or replaces a value of the member's own, it
-- must not apply after a restart, which may be with other variables or join options.
local function named_assignment(cell, ends_with_member)
  local assignment = keys.copy(cell.wanted)
  if ends_with_member or origin.is_own(assignment.origin)
    or origin.is_own(initial_of(cell).origin) then
    assignment.incarnation = cell.member.incarnation
  end
  return assignment
end

-- Returns the group settings that give each member its wanted assignment, by their names, or nil if
-- nothing has to change. `settings` are the present ones.
local function settings_for_all(row, settings)
  local common = row[1].in_file
  local wanted, is_needed = { [row.key] = common }, false
  for _, cell in ipairs(row) do
    local initial = initial_of(cell)
    local result = origin.is_own(initial.origin) and initial or common
    if not is_same(result, cell.wanted) then
      wanted[row.key .. "@" .. cell.member.name] = named_assignment(cell, true)
    end
    is_needed = is_needed or not is_settled(cell) or cell.now.is_local
  end
  -- A setting that is in force at no member now would still reach one that joins or merges.
  for name, setting in keys.each(settings) do -- any order: any one decides
    local new = wanted[name] or {}
    if name:match "^[^@]*" == row.key then
      is_needed = is_needed or new.text ~= setting.value or new.origin ~= setting.origin
    end
  end
  return is_needed and wanted or nil
end

-- Tests whether a member has applied a value from its environment to a row's parameter. A setting
-- for all members spares only the values that they joined with, so it would replace this one.
local function has_applied_variable(row, members)
  for _, member in ipairs(members) do
    local layer = config.find(member.layers, row.layer)
    local value = layer and config.value(layer, row.parameter)
    if value and value.is_local and value.origin == "environment" then return true end
  end
  return false
end

-- Calls add(assignment, member) for each change that a live parameter needs.
local function plan_row(row, members, settings, options, add)
  if options.all and not options.members and not has_applied_variable(row, members) then
    local wanted = settings_for_all(row, settings) or {}
    for _, name in ipairs(keys.sorted(wanted)) do add(wanted[name], name:match "@(.*)") end
    return
  end
  for _, cell in ipairs(row) do
    if not is_settled(cell) and options.all then
      add(named_assignment(cell), cell.member.name)
    elseif not is_settled(cell) then
      add(cell.wanted)
    end
  end
end

-- Adds the lines for a member's changed keys and code. Only its own apply reloads the keys.
local function add_outdated(diff, member, options)
  for _, file in ipairs(member.outdated) do
    local text = quote(file.text)
    local reason = file.problem and quote(file.problem)
      or options.all and "keys are secret; apply the file at each member"
    if reason then
      add_line(diff.left_alone,
        { layer = file.layer, text = text .. " is left alone", effect = reason }, member)
    else
      add_line(diff,
        { layer = file.layer, text = text, effect = "applies immediately", is_keys = true }, member)
    end
  end
end

-- Returns the diff of `members` with their wanted configurations, the rows, and the local edits.
local function compare(channel, members, file, options)
  local diff, rows, own_edits = setmetatable({ is_group_wide = options.all }, Diff), {}, {}
  diff.left_alone = setmetatable({ is_group_wide = true }, Diff)
  for _, member in ipairs(members) do
    local edits, kept = config.edits(member.layers, member.wanted)
    for _, edit in ipairs(edits) do add_line(diff, edit_line(edit), member) end
    if member.name == channel.name then own_edits = edits end
    add_outdated(diff, member, options)
    for _, layer in ipairs(member.layers) do
      local line = kept[layer] and code_line(layer, kept[layer])
      if line then -- The two may not even have the same parameters.
        add_line(diff, line, member)
      elseif kept[layer] then
        add_cells(channel, rows, diff.left_alone, file, member, layer, kept[layer])
      end
    end
  end
  for _, row in ipairs(rows) do
    for _, cell in ipairs(row) do
      if not config.is_equal(cell.now, cell.wanted) then
        add_line(diff, parameter_line(channel, row, cell.now, cell.wanted), cell.member)
      end
    end
  end
  return diff, rows, own_edits
end

-- Returns the diff of `members`, and the step that removes it.
local function plan_step(channel, members, file, options)
  local diff, rows, edits = compare(channel, members, file, options)
  local step, problems, has_edits = { edits = {} }, {}, false
  for _, line in ipairs(diff) do
    local function refuse(text, ...)
      table.insert(problems, ("%s: " .. text):format(table.concat(line.members, ", "), ...))
    end
    has_edits = has_edits or line.op ~= nil
    if line.op and #line.members < #members then
      refuse("'%s' is not needed at the other members; apply the file at each member", line.text)
    elseif line.restart then
      refuse("%s %s", line.text, RESTART)
    elseif not line.op and not introspect.layer(channel, line.layer) then
      refuse("%s: %s has no such layer", line.text, channel.name)
    end
  end
  local settings = reconfig.group_settings(channel)
  for _, row in ipairs(rows) do
    if row.parameter.live ~= "no" and introspect.layer(channel, row.layer) then
      plan_row(row, members, settings, options, function(assignment, member)
        local item, problem =
          reconfig.plan(channel, row.layer, row.parameter.name, assignment, member)
        table.insert(item and step or problems, item or problem)
      end)
    end
  end
  for index, edit in ipairs(edits) do
    step.edits[index] = layer_edit.new(edit.op, edit.target, false,
      edit.layer and edit.layer.described)
  end
  local problem, effect = nil, "must be applied at each member"
  if edits[1] then
    problem, effect = check_edits(channel, step, members, file.layers, options)
  elseif has_edits and options.members then
    problem = "layers cannot be changed at named members"
  end
  for _, line in ipairs(diff) do
    if line.op then line.effect, line.restart = effect, effect == RESTART end
  end
  problems[#problems + 1] = problem and ("%s: %s"):format(channel.name, problem)
  diff.refusal = problems[1] and table.concat(problems, "\n")
  return diff, step
end

-- Returns the diff and the step for a result of sources.evaluate, or nil, a code and a detail.
-- Yields unless `options` selects only this member.
local function examine(channel, file, options)
  local members, code, detail = survey(channel, file, options)
  if not members then return nil, code, detail end
  local variable = options.all and keys.sorted(file.variables)[1]
  for _, member in ipairs(members) do
    member.wanted = member.name == channel.name and file.layers
      or sources.configure(member, file.description)
    local edit = variable and config.edits(member.layers, member.wanted)[1]
    if edit then
      return nil, "refused", ("%s: its layers differ from the file's (%s), and the file reads %s; "
        .. "apply the file at each member"):format(member.name, edit_line(edit).layer, variable)
    end
  end
  local diff, step = plan_step(channel, members, file, options)
  local is_needed = step[1] or step.edits[1] or options.all and not options.members
    and applied_files.needs_note(reconfig.group_settings(channel), members, file.digest)
  if options.all and is_needed and introspect.layer(channel, "settings") then
    for _, member in ipairs(options.members and members or { {} }) do
      applied_files.add_note(channel, step, file.digest, member.name and { member } or members,
        member.name)
    end
  end
  is_needed = step[1] or step.edits[1]
  if options.is_dry_run then
    diff.restart_obstacles, diff.restart_unknowns = restarts.check(channel, file, members)
    diff.updates_record = options.all and is_needed and not diff[1] or nil
  end
  return diff, is_needed and step or nil
end

-- ---- Diff and apply -----------------------------------------------------------------------------

local function check_options(channel, operation, options)
  options = reconfig.check_options(operation, options)
  if options.all and options.wait ~= false then
    channel[PRIVATE].world:check_can_wait(operation .. " at other members")
  end
  return options
end

local function settings_epoch(channel) return (select(2, reconfig.group_settings(channel))) end

-- Compares the members with a file, and submits the step that is needed. With `options.is_dry_run`,
-- it is only validated or voted on. Returns the diff and the journal entry, if any; a refusal is in
-- the diff. After any other failure, returns nil, a code and a detail.
local function submit(channel, file, options, attempt)
  local epoch = settings_epoch(channel)
  options.below_epoch = options.all and epoch + 1 or nil
  local diff, step, detail = examine(channel, file, options)
  if not diff then return nil, step, detail end
  if diff.refusal or not step then return diff end
  if options.is_dry_run and not options.all then
    diff.refusal = reconfig.check_step(channel, step)
    return diff
  end
  local ok, result
  ok, result, detail = reconfig.apply_step(channel, step, options)
  if result == "reset" and settings_epoch(channel) > epoch and attempt < MAX_ATTEMPTS then
    return submit(channel, file, options, attempt + 1)
  end
  if not ok and result ~= "refused" then return nil, result, detail end
  diff.refusal = not ok and tostring(detail) or nil
  return diff, ok and not options.is_dry_run and result or nil
end

--- Implements stack:diff, which documents the parameters and results.
function apply.diff(channel, source, options)
  options = check_options(channel, "diff", options)
  if options.wait == false then errors.raise "diff: option 'wait' is not supported" end
  if not introspect.has_stack(channel) then return errors.failure "closed" end
  options.is_dry_run = true
  return submit(channel, sources.evaluate(channel, source, options.all), options, 1)
end

-- Reloads the keys that `diff` lists. Returns `entry`, or a new one, with a line for them.
local function reload_keys(channel, diff, entry)
  for _, line in ipairs(diff) do
    if line.is_keys then
      local ok, _, problem = channel.stack[line.layer]:reload()
      entry = entry or reconfig.empty_entry(channel)
      if not ok then line.text, line.effect = line.text .. " is left alone", problem end
      table.insert(ok and entry or diff.left_alone, line)
    end
  end
  return entry
end

local function apply_file(channel, file, options)
  local diff, entry, detail = submit(channel, file, options, 1)
  if not diff then return nil, entry, detail end
  if diff.refusal then return nil, "refused", diff.refusal end
  if not options.members or keys.set(options.members)[channel.name] then
    sources.remember(channel, file.description)
  end
  if not options.all then applied_files.note_local(channel, file.digest, entry) end
  entry = reload_keys(channel, diff, entry)
  local left_alone = diff.left_alone[1] and diff.left_alone
  if entry then -- It has only this member's changes.
    entry.diff, entry.remark = diff, left_alone and tostring(left_alone)
  end
  return true, entry, left_alone
end

--- Implements stack:apply, which documents the parameters and results.
function apply.apply(channel, source, options)
  options = check_options(channel, "apply", options)
  if not introspect.has_stack(channel) then return errors.failure "closed" end
  local file = sources.evaluate(channel, source, options.all)
  if options.wait ~= false then return apply_file(channel, file, options) end
  options.wait = nil
  return reconfig.start(channel, function() return apply_file(channel, file, options) end)
end

--- Applies the file that a channel joined with again, at this member. Raises no error.
---@param channel neap.Channel
---@return string level of the log record that reports the outcome
---@return string text
function apply.reload(channel)
  local source = sources.loaded(channel)[1].source
  if type(source) ~= "string" or loader.is_shipped(source) then
    return "info", "it has no stack file of its own to apply"
  end
  local called, ok, result, detail = pcall(apply.apply, channel, source)
  if called and ok and detail then return "warning", ("%s applied; %s"):format(source, detail) end
  if called and ok and not result then return "info", source .. " has no changes" end
  if called and ok then
    local last = result[#result] or {}
    return "info", source .. " applied" .. (last.is_keys and "; " .. last.text or "")
  end
  return "error", ("cannot apply %s: %s"):format(source, tostring(detail or result or ok))
end

return apply
