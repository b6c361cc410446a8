-- Reads and validates the declarations that tell generic tools, such as stack:effect and diagrams,
-- what a layer's metrics and headers mean. C and Lua layers fill in the same two fields:
--
--   * `adds_to` in struct neap_attr names a *total*, such as "retransmissions". The tools sum all
--     metrics that name the same total.
--   * `purpose` in struct neap_header is a list of *rules*, such as "ack(type=2,3) data". The first
--     rule that applies to a message says what the message is for. "ack" always applies, "ack(f)"
--     if the field f is set and not 0, and "ack(f=2,3)" if f has one of these values.
--
-- The guide "Writing a layer" describes the totals.

local C = require "neap.base.cdef"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local suggest = require "neap.base.suggest"

local meaning = {}

-- The totals, and the kind of metric that can add to each.
local TOTALS = { retransmissions = "counter", xmit_requests = "counter", acks_sent = "counter",
  acks_received = "counter", data_sent = "counter", data_replaced = "counter",
  packets_sent = "counter", packets_received = "counter", bytes_sent = "counter",
  messages_sent = "counter", retained_bytes = "gauge", window_limit = "gauge",
  repair_time = "histogram" }

--- The purposes of messages, in the order of a diagram's legend.
meaning.PURPOSES = { "data", "retransmission", "request", "ack", "announcement", "control",
  "heartbeat", "other" }

--- Returns the attributes of a struct neap_class, as `{ name, adds_to, attr }`, and the set of the
--- totals to which they add.
function meaning.attributes(class)
  local list, totals, attr = {}, {}, class.attrs
  while attr ~= nil and attr.kind ~= C.NEAP_END do
    local total = attr.adds_to ~= nil and ffi.string(attr.adds_to) or nil
    table.insert(list, { name = ffi.string(attr.name), adds_to = total, attr = attr })
    if total then totals[total] = true end
    attr = attr + 1
  end
  return list, totals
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

local KINDS = { [C.NEAP_GAUGE] = "gauge", [C.NEAP_COUNTER] = "counter" }

-- Returns a value that `rule` lists but `field`, a struct neap_field, can never have, or nil. Only
-- flags and integers, which are the types up to clong, are checked.
local function find_impossible_value(rule, field)
  for value in (rule.values or ""):gmatch "[^,]+" do
    if field.type == C.NEAP_FIELD_flag then
      if value ~= "true" and value ~= "false" then return value end
    elseif field.type <= C.NEAP_FIELD_clong and not tonumber(value) then
      return value
    end
  end
end

--- Describes the first invalid `adds_to` or `purpose` of a struct neap_class, or returns nil.
function meaning.problem(class)
  local layer, header = ffi.string(class.name), class.headers
  for _, each in ipairs((meaning.attributes(class))) do
    local total, attr, where = each.adds_to, each.attr, layer .. "." .. each.name
    local kind = attr.type == C.NEAP_NUMBER and KINDS[attr.kind]
    if total and not TOTALS[total] then
      return ("%s: adds_to: unknown total '%s'%s"):format(where, total,
        suggest.choices(total, keys.sorted(TOTALS)))
    elseif total and TOTALS[total] ~= (attr.is_histogram and "histogram" or kind) then
      return ("%s: adds_to: only a numeric %s can add to '%s'"):format(where, TOTALS[total], total)
    end
  end
  while header ~= nil and header.name ~= nil do
    for _, rule in ipairs(meaning.rules(header) or {}) do
      local field = rule.field and C.neap_header_field(header, rule.field)
      -- The rules of built-in headers give message types by name, so their values are not checked.
      local is_users = header.protocol >= C.NEAP_USER_HEADERS
      local value = is_users and field ~= nil and find_impossible_value(rule, field)
      if not keys.set(meaning.PURPOSES)[rule.purpose] then
        return ("%s: header: unknown purpose '%s'%s"):format(layer, rule.purpose,
          suggest.choices(rule.purpose, meaning.PURPOSES))
      elseif rule.field and field == nil then
        return ("%s: header: unknown field '%s' in the purpose"):format(layer, rule.field)
      elseif value then
        return ("%s: header: '%s' is never %s in the purpose"):format(layer, rule.field, value)
      end
    end
    header = header + 1
  end
end

return meaning
