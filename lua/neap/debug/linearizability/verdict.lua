-- Checks the operations of a history key by key, and explains a violation.
--
-- A history is linearizable if and only if that of each object is (Herlihy and Wing, 1990), and the
-- cost of the search grows much faster than its input.

--- An operation that a neap.Verdict blames.
---@class neap.VerdictOperation
---@field client string
---@field invoked number time in nanoseconds
---@field completed? number nil if its result is unknown
---@field text string
---@field call string the text without the result
---@field note? string

--- The result of history:check.
---@class neap.Verdict
---@field status string "linearizable", "not linearizable", or "undecided" if a limit was reached
---  or a torn record may explain the violation
---@field text string the status and its explanation
---@field key? any the key that is not linearizable or undecided
---@field operations? neap.VerdictOperation[] The few operations that cannot be ordered, by time of
---  invocation.
---@field at? number the time at which the first impossible result was returned

local Recorder = require "neap.runtime.recorder"
local format = require "neap.base.format"
local search = require "neap.debug.linearizability.search"
local to_text = require "neap.base.to_text"
local values = require "neap.debug.linearizability.values"

local verdict = {}

local MAX_CONCURRENT = 4 -- Concurrent operations in an explanation.
local MAX_VALUE_BYTES = 60

local function value_text(value)
  return format.printable(Recorder.text(Recorder.plain(value)), MAX_VALUE_BYTES)
end

-- Returns a text such as "cas 1 to 2 -> true", and the same without the result.
local function operation_text(operation)
  local words = { format.printable(operation.op) }
  if operation.expect ~= nil or operation.op == "cas" then
    table.insert(words, value_text(operation.expect) .. " to")
  end
  if operation.value ~= nil or #words > 1 then table.insert(words, value_text(operation.value)) end
  local call = table.concat(words, " ")
  if operation.status ~= "ok" then
    table.insert(words, "-> " .. operation.status)
  elseif operation.result ~= nil or #words == 1 then
    table.insert(words, "-> " .. value_text(operation.result))
  end
  return table.concat(words, " "), call
end

--- Describes an operation as in a neap.Verdict, without a `note`. `index` and `end_index` give the
--- order of its invocation and completion among the events of the history.
---@param operation neap.Operation
---@return table
function verdict.describe(operation)
  local has_ended = operation.status ~= "unknown" or nil
  local text, call = operation_text(operation)
  return { client = format.printable(to_text(operation.client)), text = text, call = call,
    invoked = operation.invoked, completed = has_ended and operation.completed,
    index = operation.invoke_order, end_index = has_ended and operation.complete_order }
end

-- Returns notes by operation, for the operations that explain why `order` cannot be continued: the
-- last one after which the result was possible, the one that ended this, the first that shows this
-- to have happened before the invocation, and the last change of the state.
local function select_operations(model, order, completion)
  local stuck, state, states = completion.operation, model.initial, {}
  local source, spoiler, latest
  local function allows(value)
    return values.is_equal(select(2, search.apply(model, value, stuck)), stuck.result)
  end
  for index, operation in ipairs(order) do
    local before = state
    state = search.apply(model, before, operation)
    states[index] = state
    if not values.is_equal(before, state) then
      if allows(before) and not allows(state) then source, spoiler = latest, index end
      latest = index
    end
  end
  if allows(state) then -- The search has found the opposite.
    error(("the model is not deterministic: its result for '%s' in state %s has changed"):format(
      stuck.op, value_text(state)), 0)
  end
  local notes = {}
  local function note(index, text)
    if index then notes[order[index]] = text .. " " .. value_text(states[index]) end
  end
  for index = spoiler or math.huge, #order do
    if order[index].status == "ok" and order[index].complete_order < stuck.invoke_order then
      note(index, "shows that the state was already")
      break
    end
  end
  -- If the source could have taken effect later, an operation that has seen it shows otherwise.
  local is_open = source and (order[source].status ~= "ok"
    or order[source].complete_order > order[spoiler].invoke_order)
  if is_open and source + 1 < spoiler then note(source + 1, "shows that the state was already") end
  note(source, "makes the state")
  note(spoiler, "makes the state")
  note(latest, "makes the state")
  local concurrent = 0
  for _, operation in ipairs(completion.open) do
    local is_read_only = operation and model.is_read_only and model.is_read_only(operation)
    if operation and operation ~= stuck and not notes[operation] and not is_read_only
      and concurrent < MAX_CONCURRENT then
      notes[operation], concurrent = "concurrent", concurrent + 1
    end
  end
  notes[stuck] = ("impossible: in state %s, the result is %s"):format(value_text(state),
    value_text((select(2, search.apply(model, state, stuck)))))
  return notes
end

local function explain(result, operations, notes, stuck, origin)
  local rows = { { "invoked", "completed", "client", "operation", "remark" } }
  local function time(ns) return ns and ("%.6fs"):format((tonumber(ns) - origin) / 1e9) or "-" end
  result.operations = {}
  for _, operation in ipairs(operations) do
    if notes[operation] then
      local item = verdict.describe(operation)
      item.note, item.is_impossible = notes[operation], operation == stuck
      table.insert(result.operations, item)
      table.insert(rows, { time(item.invoked), time(item.completed), item.client, item.text,
        item.note .. (operation.location and (" (%s)"):format(operation.location) or "") })
    end
  end
  result.text = result.text .. ": no order of the operations explains these results\n"
    .. format.columns(rows, math.huge)
end

local function split_by_key(operations)
  local lists, by_key = {}, {}
  for _, operation in ipairs(operations) do
    local key = values.encode(operation.key)
    if not by_key[key] then
      by_key[key] = {}
      lists[#lists + 1] = by_key[key]
    end
    table.insert(by_key[key], operation)
  end
  return lists
end

-- Returns a torn record that may have invoked an operation before `stuck` completed. A torn
-- completion only leaves a result unknown, which cannot cause a violation.
local function find_lost_invocation(torn, stuck)
  for _, record in ipairs(torn) do
    local earliest = record.time and record or record.previous
    local is_later = earliest and (values.is_less(stuck.completed, earliest.time)
      or earliest.invocation and earliest.invocation.operation == stuck)
    if (record.type or "invoke") == "invoke" and not is_later then return record end
  end
end

--- Checks operations. If several keys are not linearizable, reports the earliest violation.
---@param model neap.Model
---@param operations neap.Operation[] in the order of invocation
---@param options table `seconds` and `bytes` are the limits; times are printed relative to
---  `origin`; `torn` lists the torn records
---@return neap.Verdict
function verdict.check(model, operations, options)
  local deadline, lists = os.clock() + options.seconds, split_by_key(operations)
  local limits = { max_kb = collectgarbage "count" + options.bytes / 1024,
    margin_kb = options.bytes / 1024 / 4 }
  local violation, undecided
  local function run(list, until_time, is_relaxed)
    limits.deadline = until_time
    local outcome, order, completion = search.run(model, list, limits, is_relaxed)
    if outcome == "none" and (not violation
      or completion.operation.complete_order < violation.completion.operation.complete_order) then
      violation = { list = list, order = order, completion = completion }
    end
    return outcome
  end
  for index, list in ipairs(lists) do
    -- A hard key leaves half of the time to the others, and some to the relaxed search.
    local now = os.clock()
    local share = (deadline - now) / (index < #lists and 2 or 1)
    local outcome = run(list, now + share * 0.75)
    if outcome ~= "found" and outcome ~= "none" and run(list, now + share, true) ~= "none" then
      undecided = undecided or { list = list, limit = outcome }
    end
  end
  local found = violation or undecided
  if not found then
    local unknown = 0
    for _, operation in ipairs(operations) do
      if operation.status == "unknown" then unknown = unknown + 1 end
    end
    return { status = "linearizable", text = ("linearizable: %s on %s, %d with unknown results")
      :format(format.count(#operations, "operation"), format.count(#lists, "key"), unknown) }
  end
  local result = { status = violation and "not linearizable" or "undecided",
    key = found.list[1].key }
  result.text = result.status .. (result.key ~= nil and " for key " .. value_text(result.key) or "")
  if violation then
    result.at = violation.completion.operation.completed
    explain(result, found.list, select_operations(model, found.order, found.completion),
      found.completion.operation, options.origin)
    local lost = find_lost_invocation(options.torn, found.completion.operation)
    if lost then
      result.status = "undecided"
      result.text = ("undecided: the torn record at %s may be an operation that took effect. If "
        .. "its request was never sent, delete it; the history is then\n%s")
        :format(lost.location, result.text)
    end
  else
    result.text = ("%s: the check ran out of %s; raise its limit, or use more keys or fewer "
      .. "concurrent clients"):format(result.text, undecided.limit)
  end
  return result
end

return verdict
