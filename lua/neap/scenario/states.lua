-- Records how the state of each member changes while a failing case is rerun.
--
-- A "field" is an attribute or a field of a layer, the result of a user's function, or the list of
-- delivered bodies. The event loop calls poll around each step, so a change has its exact time.
-- A Lua layer is also polled after each message and timer, which is then the change's "cause".
--
-- Invariant: polling only reads, so it changes neither the run nor its hash.

local Recorder = require "neap.runtime.recorder"
local attribute = require "neap.runtime.attribute"
local causes = require "neap.scenario.causes"
local checkers = require "neap.stack.checkers"
local classes = require "neap.stack.classes"
local ffi = require "ffi"
local format = require "neap.base.format"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local layer_state = require "neap.layer.state"
local lua_layer = require "neap.layer"
local reference = require "neap.stack.reference"
local wire_format = require "neap.wire.format"

local States = {}
States.__index = States

local MAX_CHANGES = 20000 -- Then the older half is reduced to the values at its end.
local COPY_LIMITS = { values = 20000, bytes = 60 }
local MAX_ENTRIES = 6 -- The last entries of a table that are shown, and those in one change.
local MAX_ENTRY_BYTES = 80
local MAX_REPEATS = 3 -- Rows for similar handlers that only send. The value is a guess.
-- These take the place of the field in a change that records an action instead of a new value.
local DELIVERY = { id = "passes up", label = "passes up" }
local SENDING = { id = "sends", label = "sends" }

-- ---- Values -------------------------------------------------------------------------------------

local function entry_text(self, value)
  if keys.is_name(value) then return value:sub(1, MAX_ENTRY_BYTES) end
  local text = wire_format.table_body(value) or Recorder.text(Recorder.plain(value))
    :gsub('"(' .. wire_format.ADDRESS .. ')"', self.names)
  if type(value) == "table" then text = text:gsub(" = ", "="):gsub("{ ", "{"):gsub(" }", "}") end
  return format.printable(text, MAX_ENTRY_BYTES)
end

-- `skipped` is the number of elements that have been left out at the start of a list.
local function value_text(self, value, skipped)
  if type(value) ~= "table" then return entry_text(self, value) end
  local names, parts = keys.sorted(value), {}
  local more = skipped + #names - MAX_ENTRIES
  if more > 0 then parts[1] = ("(%d more)"):format(more) end
  for index = math.max(1, #names - MAX_ENTRIES + 1), #names do
    local key = names[index]
    parts[#parts + 1] = (key == skipped + index and "" or entry_text(self, key) .. "=")
      .. entry_text(self, value[key])
  end
  return "{" .. table.concat(parts, ", ") .. "}"
end

-- Describes a change as texts that follow the field's name, such as "=3" or "[2] removed".
local function differences(self, old, new, is_restart)
  if type(old) ~= "table" or type(new) ~= "table" or next(new) == nil then
    local was = is_restart and old ~= nil and (" (was %s)"):format(value_text(self, old, 0)) or ""
    return { "=" .. value_text(self, new, 0) .. was }
  end
  local changed, list = {}, {}
  for _, side in ipairs { old, new } do
    for key in keys.each(side) do -- any order: builds a set
      changed[key] = not keys.deep_equal(old[key], new[key]) or nil
    end
  end
  for _, key in ipairs(keys.sorted(changed)) do
    if #list == MAX_ENTRIES then
      list[#list + 1] = "[...]"
      break
    end
    local text = new[key] == nil and " removed" or "=" .. entry_text(self, new[key])
    local was = old[key] ~= nil and (" (was %s)"):format(entry_text(self, old[key])) or ""
    list[#list + 1] = ("[%s]%s%s"):format(entry_text(self, key), text, was)
  end
  return list
end

-- ---- Recording ----------------------------------------------------------------------------------

local function drop_old_changes(self)
  local half, latest, kept = MAX_CHANGES / 2, {}, {}
  for index = 1, half do latest[self.changes[index].series] = self.changes[index] end
  for index, change in ipairs(self.changes) do
    if index <= half then change.differences = nil end
    if index > half or latest[change.series] == change then kept[#kept + 1] = change end
  end
  self.changes, self.cause_counts = kept, {}
end

local function add_change(self, member, change)
  change.time, change.marks_before = self.collector.world:now(), #self.collector.marks
  change.member, change.cause = member.name, member.cause
  if member.cause then member.cause.has_change = true end
  table.insert(self.changes, change)
  if #self.changes >= MAX_CHANGES then drop_old_changes(self) end
end

-- `field` has `name`, and optionally `layer`, `kind`, `doc`, `is_chosen` and `is_hidden`, which
-- keeps this change out of the rows. `value` is not copied.
local function record(self, member, field, value)
  local id = (field.layer and field.layer .. "." or "") .. field.name
  local series = member.series[id] or {}
  if keys.deep_equal(series.value, value) then return end
  if not self.fields[id] then
    field.id, self.fields[id] = id, field
    table.insert(self.fields, field)
  end
  local is_shown = member.is_known and not field.is_hidden
  local is_restart = member.cause and member.cause.is_start
  add_change(self, member, { field = self.fields[id], series = series,
    text = value_text(self, value, series.skipped or 0),
    differences = is_shown and differences(self, series.value, value, is_restart) or nil })
  member.series[id], series.value = series, value
end

-- Adds a row for a handler that has sent messages but changed no field. Heartbeats would fill the
-- timeline with such rows. Causes whose texts differ only in numbers therefore count as repeats,
-- and only the latest MAX_REPEATS are shown. A change without `differences` gets no row.
local function record_sending(self, member, cause)
  local shape = (cause.text .. (cause.note or "")):gsub("%d+", "0")
  local list = member.sendings[shape] or {}
  member.sendings[shape] = list
  table.insert(list, { field = SENDING, series = SENDING, text = "",
    differences = { " " .. table.concat(keys.sorted(cause.sent), ", ") } })
  add_change(self, member, list[#list])
  if #list > MAX_REPEATS then table.remove(list, 1).differences = nil end
end

local function poll_layer(self, member, layer, name, is_whole)
  local instance = lua_layer.instance(layer)
  if instance then
    if self.polled[instance] == instance.callback_count then return end
    self.polled[instance] = instance.callback_count
  end
  local function poll(field, read)
    field.layer, field.is_chosen = name, self.chosen[name .. "." .. field.name]
    -- What a layer stores about each peer is bulky, and mostly mirrors that peer's own state.
    if field.is_chosen or is_whole and field.kind ~= "param" and field.name ~= "peers" then
      record(self, member, field, read())
    end
  end
  self.attributes[name] = self.attributes[name] or reference.attributes(layer.class)
  for _, attr in ipairs(self.attributes[name]) do
    poll(attr, function()
      local found = attribute.find(layer, attr.name)
      return found and Recorder.plain(attribute.read(layer, found))
    end)
  end
  -- A field that has become nil is no longer listed.
  local names = member.field_names[name] or {}
  member.field_names[name] = names
  for _, field in ipairs(layer_state.names(instance)) do
    names[field] = layer_state.is_data(instance, field)
  end
  for _, field in ipairs(keys.sorted(names)) do
    if names[field] then
      poll({ name = field }, function() return layer_state.copy(instance, field, COPY_LIMITS) end)
    end
  end
end

-- Returns the `watcher` of a Lua layer's instance.
local function new_watcher(self, member, instance, watched)
  local watcher = {}
  function watcher.handling(item)
    -- An invalid metric is reported when the callback ends, so it is ignored here.
    if not pcall(lua_layer.publish_metrics, instance) then return end
    self.polled[instance] = nil
    poll_layer(self, member, instance.c.layer, watched.name, watched.is_whole)
    local ended = member.cause
    if ended and ended.sent and not ended.has_change then record_sending(self, member, ended) end
    member.cause = item and { text = causes.describe(instance, item, self.names) }
    if not item then return end
    member.cause.note = causes.restart_note(item, self.names, self.members)
    local key = ("%d %s %s"):format(self.collector.world:now(), member.name, member.cause.text)
    member.cause.key, member.cause.number = key, (self.cause_counts[key] or 0) + 1
    self.cause_counts[key] = member.cause.number
  end
  function watcher.sending(kind)
    if not (member.cause and watched.is_whole) then return end
    member.cause.sent = member.cause.sent or {}
    member.cause.sent[kind] = true
  end
  function watcher.passing_up(m)
    if self.has_choice or not watched.is_top then return end
    member.has_passed_up = true
    local body = wire_format.table_body(m.body)
      or ('"%s"'):format(format.printable(m.body or "", MAX_ENTRY_BYTES))
    add_change(self, member, { field = DELIVERY, series = DELIVERY, text = "",
      differences = { " " .. body } })
  end
  return watcher
end

-- The list only grows until a restart replaces it, so only its end is compared.
local function poll_received(self, member, received)
  local series, count = member.series.received or { value = {}, count = 0 }, #received
  member.series.received = series
  if count == series.count then return end
  local first = math.max(0, math.min(series.count, count - MAX_ENTRIES)) + 1
  series.value = table.move(series.value, first, series.count, first, {})
  series.skipped, series.count = first - 1, count
  record(self, member, { name = "received", is_hidden = member.has_passed_up },
    table.move(received, first, count, first, {}))
end

-- Finds the layers to poll. Doing so at every step would take many times as long as the run.
local function watched_layers(self, channel)
  local list, is_top, is_checker = {}, true, {}
  for _, checker in ipairs(checkers.all()) do is_checker[checker.name] = true end
  for _, layer in ipairs(introspect.layers(channel)) do
    local name = ffi.string(layer.name)
    local is_whole = self.chosen[name]
      or not self.has_choice and classes.is_users(classes.of_layer(layer))
    if is_whole or self.chosen_layers[name] then
      table.insert(list, { name = name, is_whole = is_whole, is_top = is_top })
    end
    is_top = is_top and is_checker[ffi.string(layer.class.name)]
  end
  return list
end

local function poll_member(self, member, channel)
  local changes = introspect.change_count(channel)
  member.cause = member.address ~= channel.address and { text = "starts", is_start = true } or nil
  if member.address ~= channel.address or member.changes ~= changes then
    member.address, member.changes = channel.address, changes
    member.layers = watched_layers(self, channel)
  end
  for _, watched in ipairs(member.layers) do
    local layer = introspect.layer(channel, watched.name)
    if layer then poll_layer(self, member, layer, watched.name, watched.is_whole) end
    local instance = layer and lua_layer.instance(layer)
    if instance and not instance.watcher then
      instance.watcher = new_watcher(self, member, instance, watched)
      self.is_watched[instance.class.name] = true
    end
  end
  for _, field in ipairs(self.functions) do
    local ok, value = pcall(function() return Recorder.plain((field.read(channel))) end)
    if not ok then value = "error: " .. tostring(value) end
    record(self, member, field, value)
  end
  if not self.has_choice and channel.received then poll_received(self, member, channel.received) end
  member.is_known, member.cause = true, nil
end

--- Records the changes since the previous call.
function States:poll()
  for _, entry in ipairs(self.collector.members) do
    local name, channel = entry.name, entry.channel
    if channel and introspect.has_stack(channel) then
      self.members[name] = self.members[name]
        or { name = name, series = {}, field_names = {}, sendings = {}, addresses = {} }
      local addresses = self.members[name].addresses
      if addresses[#addresses] ~= channel.address then table.insert(addresses, channel.address) end
      self.names[channel.address] = name
      poll_member(self, self.members[name], channel)
    end
  end
end

-- ---- Rows ---------------------------------------------------------------------------------------

--- Polls, gives each field a `label`, and sets `arrivals` and `losses` (see causes.read_log).
function States:prepare_rows()
  self:poll()
  local layers = {}
  for _, field in ipairs(self.fields) do
    if field.layer then layers[field.layer] = true end
  end
  for _, field in ipairs(self.fields) do
    field.label = #keys.sorted(layers) > 1 and field.id or field.name
  end
  self.arrivals, self.losses = causes.read_log(self.sim, self.is_watched, self.names)
end

-- Returns the beginning of a cause's row, and the rank that the cause gives to the row.
local function describe_cause(self, cause)
  if not cause then return nil, causes.OTHER end
  local notes = { cause.note }
  if (self.arrivals[cause.key] or {})[cause.number] then table.insert(notes, 1, "copy") end
  if not notes[1] then return cause.text .. ": ", causes.OTHER end
  return ("%s (%s): "):format(cause.text, table.concat(notes, ", ")), causes.DECISIVE
end

--- Groups the changes by their cause, or without one by member and time. Needs prepare_rows.
---@param first integer index of the first change
---@param is_omitted table<table, boolean> by field
---@return table[] rows `time`, `member`, `marks_before`, `rank`, the index `last_change`, and
---  `text`, which begins with `cause` if there is one
function States:rows(first, is_omitted)
  local rows, row, row_cause = {}, {}, nil
  for index = first, #self.changes do
    local change = self.changes[index]
    local field, cause = change.field, change.cause
    if change.differences and not is_omitted[field] then
      local follows_row = row.member == change.member and row.time == change.time
        and row.marks_before == change.marks_before and not (row.cause and field.layer)
      local text = field.label .. table.concat(change.differences, "  " .. field.label)
      if cause and cause == row_cause or not cause and follows_row then
        row.text = row.text .. "  " .. text
      else
        local lead, rank = describe_cause(self, cause)
        row = { time = change.time, kind = "state", member = change.member, cause = lead,
          text = (lead or "") .. text, marks_before = change.marks_before, rank = rank }
        rows[#rows + 1], row_cause = row, cause
      end
      if field.kind == "gauge" then row.rank = math.min(row.rank, causes.GAUGE) end
      if not field.layer and field ~= SENDING then row.rank = causes.DECISIVE end
    end
    if cause and cause == row_cause or change.differences and not is_omitted[field] then
      row.last_change = index
    end
  end
  return rows
end

--- Describes the changes from an index on, with a line "MEMBER  CAUSE: DIFFERENCES" for each cause.
---@param first integer index in `changes`
---@return string[] lines
function States:lines(first)
  self:prepare_rows()
  local lines = self:rows(first, {})
  for index, row in ipairs(lines) do lines[index] = row.member .. "  " .. row.text end
  return lines
end

--- Starts recording in a simulation that collects data for a report. The result has `fields`, in
--- the order of their appearance, and `changes`. A change has `time`, `member`, `field`, the new
--- value as `text`, `marks_before` (the number of the collector's marks at that time), possibly
--- a `cause` with a `text` and, unless it is an initial value, `differences`.
---@param sim neap.Sim
---@param watch? table the option of the scenario
---@return table states
function States.new(sim, watch)
  local self = setmetatable({ collector = sim.world.collector, has_choice = watch ~= nil,
    chosen = keys.set(watch or {}), chosen_layers = {}, functions = {}, attributes = {},
    polled = {}, names = {}, members = {}, fields = {}, changes = {},
    sim = sim, is_watched = {}, cause_counts = {} }, States)
  for _, key in ipairs(keys.sorted(watch or {})) do
    if type(key) == "string" then
      table.insert(self.functions, { name = key, read = watch[key], is_chosen = true })
    else
      self.chosen_layers[watch[key]:match "^[^.]*"] = true
    end
  end
  self.collector.states = self
  return self
end

return States
