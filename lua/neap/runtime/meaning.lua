-- What a layer declares about its metrics and headers for stack:effect, comparisons and diagrams:
-- `adds_to` in struct neap_attr, and `purpose` in struct neap_header. C and Lua layers fill in the
-- same structs. The guide "Writing a layer" describes the values.

local C = require "neap.base.cdef"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local suggest = require "neap.base.suggest"

local meaning = {}

-- The totals, and the kind of metric that can add to each.
local TOTALS = { retransmissions = "counter", xmit_requests = "counter", acks_sent = "counter",
  acks_received = "counter", data_sent = "counter", data_replaced = "counter",
  packets_sent = "counter", packets_received = "counter", bytes_sent = "counter",
  messages_sent = "counter", retained_bytes = "gauge", window_limit = "gauge", unacked = "gauge",
  buffered = "gauge", repair_time = "histogram", rsvp_time = "histogram" }

--- The purposes of messages, in the order of a diagram's legend.
meaning.PURPOSES = { "data", "retransmission", "request", "ack", "announcement", "control",
  "heartbeat", "other" }

--- Lists the attributes of a struct neap_class, as `{ name, adds_to, attr }`.
function meaning.attributes(class)
  local list, attr = {}, class.attrs
  while attr ~= nil and attr.kind ~= C.NEAP_END do
    table.insert(list, { name = ffi.string(attr.name), attr = attr,
      adds_to = attr.adds_to ~= nil and ffi.string(attr.adds_to) or nil })
    attr = attr + 1
  end
  return list
end

local parsed = {} -- Lists of rules, by their text.

--- Returns the rules in the `purpose` of a struct neap_header, as `{ purpose, field, values }`, or
--- nil if it has none. `values` has the form ",a,b,". An unconditional rule has no `field`.
function meaning.rules(header)
  if header == nil or header.purpose == nil then return nil end
  local text = ffi.string(header.purpose)
  if parsed[text] then return parsed[text] end
  parsed[text] = {}
  for rule in text:gmatch "%S+" do
    local purpose, field, values = rule:match "^(%a+)%(([%w_]+)=([%w_,]+)%)$"
    if not purpose then purpose, field = rule:match "^(%a+)%(([%w_]+)%)$" end
    table.insert(parsed[text],
      { purpose = purpose or rule, field = field, values = values and "," .. values .. "," })
  end
  return parsed[text]
end

local function total_problem(attr, total)
  if not TOTALS[total] then
    return ("unknown total '%s'%s"):format(total, suggest.choices(total, keys.sorted(TOTALS)))
  end
  local kind = attr.is_histogram and "histogram" or attr.kind == C.NEAP_GAUGE and "gauge"
    or attr.kind == C.NEAP_COUNTER and "counter"
  if kind ~= TOTALS[total] or attr.type ~= C.NEAP_NUMBER then
    return ("only a numeric %s can add to '%s'"):format(TOTALS[total], total)
  end
end

local function rule_problem(header, rule)
  if not keys.set(meaning.PURPOSES)[rule.purpose] then
    return ("unknown purpose '%s'%s"):format(rule.purpose,
      suggest.choices(rule.purpose, meaning.PURPOSES))
  elseif rule.field and C.neap_header_field(header, rule.field) == nil then
    return ("purpose '%s' depends on the unknown field '%s'"):format(rule.purpose, rule.field)
  end
end

--- Describes the first invalid `adds_to` or `purpose` of a struct neap_class.
---@return string? problem nil if all are valid
function meaning.problem(class)
  local layer, header = ffi.string(class.name), class.headers
  for _, each in ipairs(meaning.attributes(class)) do
    local problem = each.adds_to and total_problem(each.attr, each.adds_to)
    if problem then return ("%s.%s: adds_to: %s"):format(layer, each.name, problem) end
  end
  while header ~= nil and header.name ~= nil do
    for _, rule in ipairs(meaning.rules(header) or {}) do
      local problem = rule_problem(header, rule)
      if problem then return ("%s: header: %s"):format(layer, problem) end
    end
    header = header + 1
  end
end

return meaning
