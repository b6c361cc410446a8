-- Changes the parameters of a running stack: assignment, stack:set, stack:undo and stack:journal.
--
-- Each new value is first parsed into a plan, by the rules of stack files, and all problems are
-- raised together. C then applies the plans atomically: at once for a local change, or through the
-- settings layer for a group-wide one, whose result arrives later as an event. C also maintains the
-- journal, from which undo takes the previous values.
--
-- A change of retransmission mode is complete only when the receivers have switched too. stack:set
-- waits for that if the caller can yield.

local C = require "neap.base.cdef"
local Options = require "neap.base.options"
local PRIVATE = require "neap.runtime.private"
local attribute = require "neap.runtime.attribute"
local core = require "neap.core"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local errors = require "neap.base.errors"
local quantity = require "neap.base.quantity"
local Record = require "neap.runtime.recorder"
local suggest = require "neap.base.suggest"

local changes = {}

local OPTIONS = { all = "any", timeout = "any", wait = "any" }

local MODE = "applies per stream as receivers switch"

local value, why = ffi.new "struct neap_value", ffi.new "char[512]"

local function inside_of(channel) return channel[PRIVATE] end

local function code_text(code) return ffi.string(C.neap_bind_code_text(code)) end

-- ---- Validation ---------------------------------------------------------------------------------

-- Validates one new value. Returns its plan, or nil and an error message.
local function plan(channel, layer_name, name, given)
  local layer = attribute.layer(channel, layer_name)
  local attr = attribute.find(layer, name)
  if attr == nil then
    C.neap_bind_attr_unknown(layer.class, layer_name, tostring(name), why, 512)
    return nil, ffi.string(why)
  end
  name = ffi.string(attr.name)
  if attr.kind ~= C.NEAP_PARAM then
    return nil, ("%s.%s cannot be changed while running: it is a %s"):format(layer_name, name,
      attr.kind == C.NEAP_GAUGE and "gauge" or "counter")
  end
  if attr.live == 0 then
    return nil, ("%s.%s cannot be changed while running"):format(layer_name, name)
  end
  local problem = attribute.parse(attr, given, value)
  if problem then return nil, ("%s.%s: %s"):format(layer_name, name, problem) end
  return {
    layer = layer_name, name = name, given = given, pointer = layer, attr = attr, type = value.type,
    number = value.number, real = value.real,
    -- C borrows this string, so the plan must keep it alive.
    text = value.type == C.NEAP_TEXT and tostring(given) or nil,
  }
end

local function raise_all(problems)
  if #problems == 1 then errors.raise("%s", problems[1]) end
  if #problems == 0 then return end
  errors.raise("set has %d problems:\n  %s", #problems, table.concat(problems, "\n  "))
end

-- Converts { layer = { parameter = value } } to a list of plans, in alphabetical order.
local function plans_of(channel, shape)
  if type(shape) ~= "table" then
    errors.raise("set: expected parameters by layer, such as { stable = { interval = \"5s\" } }")
  end
  local plans, problems = {}, {}
  for _, layer in ipairs(keys.sorted(shape)) do
    local settings = shape[layer]
    if not channel.stack[attribute.LAYER](layer) then
      problems[#problems + 1] = ("the stack has no layer called '%s'%s"):format(tostring(layer),
        layer == "all" and ": options come second, set({ ... }, { all = true })"
        or suggest.nearest(layer, channel.stack:layers()))
    elseif type(settings) ~= "table" then
      problems[#problems + 1] = ("%s: expected a table of parameters: { %s = { name = value } }")
        :format(layer, layer)
    else
      for _, name in ipairs(keys.sorted(settings)) do
        local row, problem = plan(channel, layer, name, settings[name])
        table.insert(row and plans or problems, row or problem)
      end
    end
  end
  raise_all(problems)
  return plans
end

-- ---- Submitting ---------------------------------------------------------------------------------

-- Records a change with the values as the application gave them.
local function watch(inside, plans, options)
  local rows = {}
  for index, row in ipairs(plans) do
    rows[index] = { row.layer, row.name, Record.plain(row.given), own = row.own }
  end
  inside.world:input { "change", inside.label, rows, all = options.all, undo = options.undo,
    timeout = options.timeout and Record.plain(options.timeout) }
end

-- Passes the plans to C. Returns a result code (the request id, if group-wide) and an error text.
local function hand_over(channel, plans, options)
  local inside = inside_of(channel)
  if inside.world.tracks_input then watch(inside, plans, options) end
  local list, set = ffi.new("struct neap_change[?]", math.max(1, #plans)), ffi.new "struct neap_set"
  for index, row in ipairs(plans) do
    local change = list[index - 1]
    change.layer, change.attr, change.is_local = row.pointer, row.attr, row.own or false
    change.value.type, change.value.number, change.value.real = row.type, row.number, row.real
    if row.text then change.value.text = row.text end
  end
  set.changes, set.count, set.undo = list, #plans, options.undo or false
  set.timeout = options.timeout and quantity.ns(options.timeout) or 0
  return core.set(inside.world.handle, inside.id, set, options.all or false)
end

-- ---- Journal ------------------------------------------------------------------------------------

--- One change in the journal; `tostring` formats it as a line. Its array part has one
--- `{ layer, name, from, to, effect }` per parameter, where `effect` says when the value applies.
---@class neap.JournalEntry
---@field time number When the change was applied, in nanoseconds.
---@field by string Name of the member that requested it.
---@field all boolean The change is group-wide.
---@field epoch? integer Version of the group's settings after a group-wide change.
---@field undo boolean The change reverts an earlier one.
---@field undone boolean The change has been reverted.
local Entry, Journal = {}, {}

local function effect(row)
  return row.name == "retransmission" and MODE or attribute.TAKES_EFFECT[row.live]
end

local function shown(given)
  return quantity.is(given) and quantity.short(given) or tostring(given)
end

local MS = 1e6 -- ns

-- Formats the time of an entry, rounded to milliseconds.
local function when(entry)
  return tostring(quantity.time(math.floor(tonumber(entry.time) / MS + 0.5) * MS))
end

function Entry.__tostring(entry)
  local rows = {}
  for index, row in ipairs(entry) do
    rows[index] = ("%s.%s %s -> %s (%s)"):format(row.layer, row.name, shown(row.from),
      shown(row.to), row.effect)
  end
  return ("%s %s%s%s: %s%s"):format(when(entry), entry.by,
    entry.all and (" for all (epoch %d)"):format(entry.epoch) or "", entry.undo and ", undo" or "",
    #rows > 0 and table.concat(rows, ", ") or "no change at this member",
    entry.undone and " [undone]" or "")
end

function Journal.__tostring(journal)
  local lines = {}
  for index, entry in ipairs(journal) do lines[index] = tostring(entry) end
  return #lines > 0 and table.concat(lines, "\n") or "nothing was set"
end

local function entry_of(row)
  return setmetatable({
    set = tonumber(row.set), time = tonumber(row.time), by = ffi.string(row.by),
    all = row.epoch ~= 0, epoch = row.epoch ~= 0 and tonumber(row.epoch) or nil,
    undo = row.undo, undone = row.undone, mine = row.mine,
  }, Entry)
end

--- Reads the journal. C stores one record per parameter; this groups them by change.
---@param channel neap.Channel
---@return neap.JournalEntry[] entries oldest first
function changes.journal(channel)
  local pointer = inside_of(channel).pointer
  local entries, back = {}, 0
  local row = pointer and C.neap_bind_journal(pointer, back) or nil
  while row ~= nil do
    local last = entries[1]
    if not last or last.set ~= tonumber(row.set) then
      last = entry_of(row)
      table.insert(entries, 1, last)
    end
    local layer, name = ffi.string(row.layer), ffi.string(row.attr)
    local line = { layer = layer, name = name, from_text = ffi.string(row.from),
      to_text = ffi.string(row.to), live = ffi.string(C.neap_bind_live_text(row.live)),
      was_local = row.was_local }
    line.from = attribute.from_text(channel, layer, name, line.from_text)
    line.to = attribute.from_text(channel, layer, name, line.to_text)
    line.effect = effect(line)
    table.insert(last, 1, line)
    back = back + 1
    row = C.neap_bind_journal(pointer, back)
  end
  return setmetatable(entries, Journal)
end

-- Returns the newest journal entry that satisfies a predicate, or nil.
local function last_entry(channel, fits)
  local journal = changes.journal(channel)
  for index = #journal, 1, -1 do
    if fits(journal[index]) then return journal[index] end
  end
end

-- Marks the change with the given number as reverted.
local function undone(channel, set)
  local inside = inside_of(channel)
  if inside.world.tracks_input then inside.world:input { "undone", inside.label, tonumber(set) } end
  C.neap_bind_journal_undone(inside.pointer, set)
end

-- ---- Mode switches ------------------------------------------------------------------------------

-- Returns the name of a changed layer whose mode switch is still in progress, or nil if there is
-- none. Returns nil, "closed" if the stack no longer exists.
local function pending(channel, plans)
  local pointer = inside_of(channel).pointer
  for _, row in ipairs(plans) do
    if row.name == "retransmission" then
      if not pointer or pointer.stack == nil then return nil, "closed" end
      local layer = attribute.layer(channel, row.layer)
      local gauge = C.neap_bind_attr_find(layer.class, "mode_pending")
      if gauge ~= nil and attribute.read(layer, gauge) ~= 0 then return row.layer end
    end
  end
end

-- Yields until all receivers have switched mode. Message callbacks do not wait.
local function settle(channel, plans)
  local inside = inside_of(channel)
  if not inside.world:can_wait() or inside.receiving:current() then return true end
  local layer, gone = pending(channel, plans)
  while layer do
    local waiter = inside.world:waiter()
    table.insert(inside.settlers, { layer = layer, waiter = waiter })
    local ok, code, detail = inside.world:wait(waiter)
    if not ok then return nil, code, detail end
    layer, gone = pending(channel, plans)
  end
  if gone then return nil, gone end
  return true
end

--- Wakes the coroutines that wait for a mode switch.
---@param channel neap.Channel
---@param text string|nil names the layer whose switch ended; "" for any, nil if the stack is gone
---@param code? integer 0 or a negative error code
---@param unconfirmed? table[] the members that did not confirm the switch
function changes.settled(channel, text, code, rows_missing)
  local inside = inside_of(channel)
  local settlers = inside.settlers
  inside.settlers = {}
  for _, settler in ipairs(settlers) do
    if text == nil then
      settler.waiter.wake(nil, "closed")
    elseif text ~= "" and text ~= settler.layer then
      table.insert(inside.settlers, settler)
    elseif code < 0 then
      local missing = {}
      for index, row in ipairs(rows_missing) do missing[index] = row.name end
      settler.waiter.wake(nil, code_text(code), { missing = missing })
    else
      settler.waiter.wake(true)
    end
  end
end

-- ---- Group-wide changes -------------------------------------------------------------------------

-- The handle of a group-wide change that is in progress.
local Asked = {}
Asked.__index = Asked

--- Yields until the change ends.
---@return any ... the results of stack:set
function Asked:wait()
  self.world:check_can_wait "wait"
  self.world:wait(self.waiter)
  if self.ok then return true, self.entry end
  return nil, self.code, self.detail
end

function Asked.__tostring(asked)
  if not asked.ended then return "group-wide change in progress" end
  return asked.ok and tostring(asked.entry) or ("%s: %s"):format(asked.code, tostring(asked.detail))
end

local function named(text)
  local names = {}
  for name in text:gmatch "[^\n]+" do names[#names + 1] = name end
  return setmetatable({ missing = names }, { __tostring = function()
    return "missing " .. table.concat(names, ", ")
  end })
end

local function finish(channel, asked, code, epoch, text)
  asked.ended, asked.ok = true, code >= 0
  if asked.ok then
    asked.entry = last_entry(channel, function(entry) return entry.epoch == epoch end)
      or setmetatable({ time = inside_of(channel).world:now(), by = channel.name, all = true,
        epoch = epoch }, Entry)
    if asked.undoes then undone(channel, asked.undoes) end
  else
    asked.code = code_text(code)
    asked.detail = text ~= "" and text or nil
    if asked.code == "timeout" then
      asked.detail = named(text)
      asked.detail.made = epoch > 0
    end
  end
  asked.waiter.wake()
end

--- Completes a group-wide change with the result that the settings layer reported.
function changes.agreed(channel, payload)
  local asked = inside_of(channel).asked
  local one = asked[payload.request_id]
  asked[payload.request_id] = nil
  local m = payload.detail
  local text = m ~= nil and m.len > 0 and ffi.string(m.body, m.len) or ""
  if one then finish(channel, one, payload.code, tonumber(payload.epoch), text) end
end

--- Fails all pending changes, because the stack has closed or restarted.
---@param channel neap.Channel
---@param code string
function changes.reset(channel, code)
  local inside = inside_of(channel)
  changes.settled(channel, nil)
  for _, ticket in ipairs(keys.sorted(inside.asked)) do
    local asked = inside.asked[ticket]
    inside.asked[ticket] = nil
    asked.ended, asked.code = true, code
    asked.waiter.wake()
  end
end

local function agree(channel, plans, options)
  local inside = inside_of(channel)
  local ticket, problem = hand_over(channel, plans, options)
  if ticket < 0 then return nil, code_text(ticket), problem ~= "" and problem or nil end
  local asked = setmetatable({ world = inside.world, waiter = inside.world:waiter(),
    undoes = options.undoes }, Asked)
  inside.asked[ticket] = asked
  if options.wait == false or not inside.world:can_wait() then return true, asked end
  local ok, code, detail = asked:wait()
  if not ok then return nil, code, detail end
  ok, code, detail = settle(channel, plans)
  if not ok then return nil, code, detail end
  return true, asked.entry
end

-- ---- Set and undo -------------------------------------------------------------------------------

local function make(channel, plans, options)
  if options.all then return agree(channel, plans, options) end
  local code, problem = hand_over(channel, plans, options)
  if code < 0 then return nil, code_text(code), problem end
  local entry = last_entry(channel, function() return true end)
  if options.undoes then undone(channel, options.undoes) end
  local ok, detail
  ok, code, detail = settle(channel, plans)
  if not ok then return nil, code, detail end
  return true, entry
end

--- Implements `channel.layer.name = value`. Never yields; raises an error on failure. An assignment
--- has no result, so the journal entry goes to world.on_assign, which a REPL uses to print it.
---@param channel neap.Channel
---@param layer string
---@param name string
---@param given any
function changes.assign(channel, layer, name, given)
  local row, problem = plan(channel, layer, name, given)
  if not row then errors.raise("%s", problem) end
  local code
  code, problem = hand_over(channel, { row }, {})
  if code < 0 then errors.raise("%s", problem ~= "" and problem or code_text(code)) end
  local told = inside_of(channel).world.on_assign
  if told then told(last_entry(channel, function() return true end)) end
end

--- Repeats a recorded change.
---@param channel neap.Channel
---@param entry table a "change" entry of a recording
function changes.again(channel, entry)
  local plans = {}
  for index, row in ipairs(entry[3]) do
    plans[index] = plan(channel, row[1], row[2], row[3])
    plans[index].own = row.own
  end
  hand_over(channel, plans, { all = entry.all, undo = entry.undo, timeout = entry.timeout })
end

--- Implements stack:set, which documents the parameters and results.
function changes.set(channel, shape, options)
  options = Options.check("set", options, OPTIONS)
  for _, key in ipairs { "timeout", "wait" } do
    if options[key] ~= nil and not options.all then
      errors.raise("set: option '%s' requires all = true", key)
    end
  end
  local plans = plans_of(channel, shape)
  if #plans == 0 then return true end
  return make(channel, plans, options)
end

-- Returns an explanation if a parameter no longer has the value that a journal item gave it.
local function changed_since(channel, row)
  local _, now = attribute.read_text(channel, row.layer, row.name)
  if now == row.to_text then return end
  local newest = last_entry(channel, function(entry)
    for _, line in ipairs(entry) do
      if line.layer == row.layer and line.name == row.name then return true end
    end
  end)
  return ("%s.%s has since been set to %s by %s"):format(row.layer, row.name, now,
    newest and newest.by or "an unknown member")
end

--- Implements stack:undo, which documents the results.
function changes.undo(channel)
  local entry = last_entry(channel, function(entry)
    return entry.mine and not entry.undo and not entry.undone
  end)
  if not entry then
    return nil, "refused", ("%s has no change to undo"):format(channel.name)
  end
  local plans, problems = {}, {}
  for _, row in ipairs(entry) do
    local problem = changed_since(channel, row)
    local back = not problem and plan(channel, row.layer, row.name, row.from_text)
    if back then back.own = row.was_local end
    table.insert(back and plans or problems, back or problem)
  end
  if #problems > 0 then return nil, "refused", table.concat(problems, "\n") end
  return make(channel, plans, { all = entry.all, undo = true, undoes = entry.set })
end

return changes
