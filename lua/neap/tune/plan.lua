-- Turns the argument of stack:tune into the plan of a trial: its rows, its goal and its length.

local C = require "neap.base.cdef"
local Options = require "neap.base.options"
local argument = require "neap.base.argument"
local attribute = require "neap.runtime.attribute"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local grid = require "neap.base.grid"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local participant = require "neap.channel.trial"
local quantity = require "neap.base.quantity"
local suggest = require "neap.base.suggest"

local plan = {}

--- The argument of stack:tune. Its array part has the axes of the grid, as in neap.CompareOptions,
--- with parameters as the only settings. A bare name stands for all choices of that parameter.
--- Without axes, the grid has `nakack.retransmission`, and 20s, 1s and 200ms for `stable.interval`.
--- It may have 16 parameters and 63 combinations.
---
--- The goal is a measure of the whole group: "packets" (the default), "latency", "rsvp_latency",
--- "call_latency", "cpu", "retained", "retransmissions", "repair_time", "blocked", "acks_sent",
--- "acks_received", "failed_sends", "failed_calls", "sent", "received" or "calls". It can also be
--- the wait of the calls of one service, as in "call.post", a layer's counter or histogram, such as
--- "nakack.xmit_reqs_sent", or a path into a value of channel:expose.
---
--- The name of a latency or of a layer's histogram stands for its mean. Followed by ".p50", ".p99",
--- ".p99.9" or the like, it stands for that percentile of all members' waits in a slot.
---@class neap.TuneOptions
---@field goal? string
---@field maximize? boolean Look for the highest value of the goal. By default, only "sent",
---  "received" and "calls" are maximized.
---@field rounds? integer How often each row is measured: 2 to 1000 times. The default is 12, or 4
---  for the goal "retained".
---@field slot? neap.DurationLike How long a row is measured in each round: "100ms" to "10s"
---  (default "1s"). It should span many messages, and the slowest reaction of the application.
---@field csv? string Path of a CSV file to write, with a line for each row and round.
---@field html? string Path of a page of plots to write.
---@field progress? boolean|fun(done: integer, total: integer, seconds_left: number) As in
---  neap.CompareOptions.

--- The types of the options.
plan.OPTIONS = { goal = "string", maximize = "boolean", rounds = "number", slot = "any",
  csv = "string", html = "string", progress = "boolean|function" }

---@class TrialPlan
---@field options neap.TuneOptions without the axes
---@field axes string[]
---@field names string[] the parameters, sorted
---@field cells { settings: table<string, any>, values: table<string, string> }[] with their values
---  by axis, and as text by parameter
---@field goal string
---@field rounds integer
---@field slot number in ns

local DEFAULT_AXES = { "nakack.retransmission", { "stable.interval", { "20s", "1s", "200ms" } } }
-- With twelve rounds, eight rows take just under two minutes. Those for memory are much longer.
local DEFAULT_ROUNDS, DEFAULT_MEMORY_ROUNDS, MAX_ROUNDS = 12, 4, 1000
local MIN_SLOT = 100e6
local HINT = [[expected "LAYER.PARAMETER", such as "nakack.retransmission"]]
local GRID = { name = "tune", max_cells = participant.MAX_ROWS - 1, hint = HINT }

-- Like participant.plan, but raises a usage error.
---@param channel neap.Channel
---@param name string
local function plan_value(channel, name, value)
  local layer = name:match "^[^.]*"
  if not name:find "^[%w_]+%.[%w_]+$" then
    errors.raise("tune: cannot try '%s'; %s", name, HINT)
  elseif not introspect.layer(channel, layer) then
    errors.raise("tune: %s: the stack has no layer '%s'%s", name, layer,
      suggest.nearest(layer, channel.stack:layers()))
  end
  local ok, result, text = pcall(participant.plan, channel, name, value)
  if not ok then errors.raise("tune: %s", result) end
  return result, text
end

-- Returns the axis for which a bare name stands.
---@param channel neap.Channel
---@param name string
local function list_choices(channel, name)
  local attr, choices = plan_value(channel, name, nil).attr, {}
  local words = attr.type == C.NEAP_CHOICE and attr.choices or attr.words
  for word in (words ~= nil and ffi.string(words) or ""):gmatch "([^%s=]+)%S*" do
    table.insert(choices, word)
  end
  if attr.type == C.NEAP_BOOL then
    choices = { attribute.boolean_text(attr, false), attribute.boolean_text(attr, true) }
  end
  if not choices[2] then
    errors.raise("tune: %s has no fixed choices; list its values, as in "
      .. "tune { { %q, { VALUE, VALUE } } }", name, name)
  end
  return { name, choices }
end

--- Validates the argument of stack:tune against this member's stack, or raises a usage error.
---@param channel neap.Channel
---@param given neap.TuneOptions|string|nil
---@return TrialPlan
function plan.read(channel, given)
  if type(given) == "string" then given = { given } end
  local options, axes = keys.copy(argument.typed("tune", "the argument", given or {}, "table")), {}
  for index, axis in ipairs(options[1] ~= nil and keys.copy(options) or DEFAULT_AXES) do
    axes[index] = type(axis) == "string" and list_choices(channel, axis) or axis
    if given and given[1] ~= nil then options[index] = nil end
  end
  Options.check("tune", options, plan.OPTIONS, "the axes come first, without a name")
  local goal, slot = options.goal or "packets", quantity.read(options.slot or "1s", "ns")
  local rounds = options.rounds or goal == "retained" and DEFAULT_MEMORY_ROUNDS or DEFAULT_ROUNDS
  argument.integer("tune", "option 'rounds'", rounds, 2, MAX_ROUNDS + 1)
  if not (slot and slot >= MIN_SLOT and slot <= participant.MAX_SLOT) then
    argument.reject("tune", "option 'slot'", 'a duration from "100ms" to "10s"', options.slot)
  end

  local cells, axis_names = grid.cells(GRID, axes)
  local names = {}
  for _, cell in ipairs(cells) do
    cell.values = {}
    for _, name in ipairs(keys.sorted(cell.changes)) do
      cell.values[name] = select(2, plan_value(channel, name, cell.changes[name]))
      names[name] = true
    end
  end
  names = keys.sorted(names)
  if not names[1] or #names > participant.MAX_PARAMETERS then
    errors.raise("tune: the grid must set 1 to %d parameters, got %d",
      participant.MAX_PARAMETERS, #names)
  end
  return { options = options, axes = axis_names, names = names, cells = cells, goal = goal,
    rounds = rounds, slot = tonumber(slot) }
end

-- ---- Rows ---------------------------------------------------------------------------------------

-- By the name of a parameter that weakens a promise: the strength of a value in a view of `size`.
---@type table<string, fun(value: string, size: integer): number?>
local STRENGTHS = {
  ack_on = function(value) return ({ reception = 1, completion = 2, delivery = 3 })[value] end,
  wait_for = function(value, size)
    return value == "all" and math.huge or value == "majority" and math.floor(size / 2) + 1
      or tonumber(value)
  end,
}

---@param values table<string, string>
---@param originals table<string, string>[]
---@return boolean is_present every member has these values already
---@return boolean is_weaker they promise less than the values of some member
local function compare_with_present(values, originals)
  local is_present, is_weaker = true, false
  for name, value in keys.each(values) do -- any order: the results are symmetric
    local strength = STRENGTHS[name:match "%.(.*)"] or function() end
    for _, original in ipairs(originals) do
      is_present = is_present and original[name] == value
      local new, old = strength(value, #originals), strength(original[name], #originals)
      is_weaker = is_weaker or (new and old and new < old) == true
    end
  end
  return is_present, is_weaker
end

--- Returns the rows of a trial. The first is the present setting, which replaces an equal cell.
---@param trial_plan TrialPlan
---@param originals table<string, string>[] each member's values of the parameters
---@return neap.TrialRow[] rows without figures
---@return table<string, string> shared the present values on which the members agree
function plan.rows(trial_plan, originals)
  local shared, first = {}, { settings = {}, values = {}, is_weaker = false }
  for _, name in ipairs(trial_plan.names) do
    local value = originals[1][name]
    shared[name] = compare_with_present({ [name] = value }, originals) and value or nil
  end
  for _, axis in ipairs(trial_plan.axes) do
    first.settings[axis] = shared[axis] or originals[1][axis] and "(mixed)" or "(present)"
  end
  local rows, has_present_cell = { first }, false
  for _, cell in ipairs(trial_plan.cells) do
    local is_present, is_weaker = compare_with_present(cell.values, originals)
    if is_present and not has_present_cell then
      first.settings, has_present_cell = cell.settings, true
    else
      table.insert(rows, { settings = cell.settings, values = cell.values, is_weaker = is_weaker })
    end
  end
  if not rows[2] then errors.raise "tune: the grid has only the present setting; add a value" end
  return rows, shared
end

return plan
