-- Generates the rows of stop_pairs_spec.lua: a small set in which every possible pair of values of
-- two dimensions occurs. The algorithm is greedy, like AETG (Cohen et al., 1997).

local keys = require "neap.base.keys"

local rows = {}

local function words(text)
  local list = {}
  for word in text:gmatch "%S+" do table.insert(list, word) end
  return list
end

-- No two dimensions have a value in common.
rows.DIMENSIONS = {
  words "leave leave_later map_leave replica_leave stop exit sigterm neap_leave neap_free",
  words "lan state tcp vsync total raft links",
  words "backlog service sync_send provide fetch handover snapshot",
  words [[program on_message on_batch on_view on_block on_unblock on_service on_state
    on_state_request on_leader on_writable on_warning on_error watcher other_group
    c_program c_callback]],
}

local MAP, C_WAYS, C_CALLERS = "map_leave handover watcher", "neap_leave neap_free",
  "c_program c_callback"
local OWN_HANDLERS = "backlog on_message on_batch on_state on_state_request"

-- Each rule is a reason and some lists. It excludes the rows that have a value of every list.
local RULES = {
  { "only C calls the C API", C_WAYS, [[program on_message on_batch on_view on_block on_unblock
    on_service on_state on_state_request on_leader on_writable on_warning on_error watcher
    other_group]] },
  { "C does not call the Lua API", C_CALLERS,
    "leave leave_later map_leave replica_leave stop exit sigterm" },
  { "C has no maps", C_WAYS .. " " .. C_CALLERS, "handover" },
  { "neap_free is refused in a callback", "neap_free", "c_callback" },
  { "a map needs state_transfer", MAP, "lan raft links" },
  { "a map has its own message and state handlers, which never yield", MAP, OWN_HANDLERS },
  { "a map does not exist until it has fetched its state", MAP, "fetch" },
  { "a watcher must not yield", "watcher", "leave map_leave" },
  { "it needs consensus", "replica_leave snapshot on_leader", "lan state tcp vsync total links" },
  { "a map does not run on raft", MAP, "replica_leave snapshot on_leader" },
  { "a replica has its own handlers, and sends by itself", "replica_leave",
    OWN_HANDLERS .. " on_writable" },
  { "raft has no views, calls or transfers other than snapshots",
    "raft replica_leave snapshot on_leader",
    "service provide fetch on_view on_block on_unblock on_service" },
  { "without views, there are no calls, synchronous sends or transfers", "links",
    "service sync_send provide fetch on_view on_service on_state on_state_request" },
  { "the stack has no state_transfer", "lan", "provide fetch on_state on_state_request" },
  { "the stack has no flush", "on_block on_unblock", "lan state tcp links" },
  { "with flush, views are held during a fetch", "fetch", "on_unblock" },
  { "with flush, views are held during a fetch", "fetch", "on_view", "vsync total" },
  { "calls wait until the state is installed", "fetch", "on_service" },
  { "a fetch begins when the running services have returned", "service", "on_state" },
  { "a provider first lets its running services return", "service", "on_state_request" },
  { "a member provides no state while it fetches one", "fetch", "on_state_request" },
  { "a member fetches no state while it provides one", "provide", "on_state" },
  { "no entry is delivered during a snapshot", "snapshot", "on_message on_batch" },
  { "these callbacks belong to a snapshot", "raft", "on_state on_state_request",
    "backlog sync_send" },
}
for _, rule in ipairs(RULES) do
  for index = 2, #rule do rule[index] = keys.set(words(rule[index])) end
end

local function has_any(values, set)
  for _, value in ipairs(values) do
    if set[value] then return true end
  end
  return false
end

--- Returns the reason why some values cannot occur together, or nil if no rule excludes them.
---@param values string[]
function rows.exclusion(values)
  for _, rule in ipairs(RULES) do
    local index = 2
    while rule[index] and has_any(values, rule[index]) do index = index + 1 end
    if not rule[index] then return rule[1] end
  end
end

--- Lists the pairs of a row, each as two words.
function rows.pairs_of(values)
  local list = {}
  for first = 1, #values do
    for second = first + 1, #values do
      table.insert(list, values[first] .. " " .. values[second])
    end
  end
  return list
end

local function add_candidates(candidates, values)
  if rows.exclusion(values) then return candidates end
  local dimension = rows.DIMENSIONS[#values + 1]
  if not dimension then
    table.insert(candidates, { values = values, pairs = rows.pairs_of(values) })
  end
  for _, value in ipairs(dimension or {}) do
    local longer = keys.copy(values)
    table.insert(longer, value)
    add_candidates(candidates, longer)
  end
  return candidates
end

--- Returns a covering set, as lists of four values. Each seed gives another one.
---@param seed integer
function rows.generate(seed)
  local candidates, is_covered, chosen = add_candidates({}, {}), {}, {}
  while true do
    local best, best_gain = nil, 0
    local offset = (seed + 1) * (#chosen + 1) * 7919 -- Any large prime spreads the ties.
    for index = 1, #candidates do
      local candidate, gain = candidates[(index + offset) % #candidates + 1], 0
      for _, pair in ipairs(candidate.pairs) do gain = gain + (is_covered[pair] and 0 or 1) end
      if gain > best_gain then best, best_gain = candidate, gain end
    end
    if not best then return chosen end
    for _, pair in ipairs(best.pairs) do is_covered[pair] = true end
    table.insert(chosen, best.values)
  end
end

--- Returns the row with the values in `text`, and what follows from them.
---@param text string for example "leave lan backlog program"
function rows.parse(text)
  local values = words(text)
  local row = { text = text, way = values[1], stack = values[2], work = values[3],
    caller = values[4] }
  row.has_map = has_any(values, keys.set(words(MAP)))
  row.is_c = has_any(values, keys.set(words(C_WAYS)))
  row.is_raft, row.has_views = row.stack == "raft", row.stack ~= "raft" and row.stack ~= "links"
  -- A provider that is still reading its state would hold back these callbacks.
  row.has_slow_requester = row.has_map or row.caller == "on_view" or row.caller == "on_unblock"
  row.needs_process = row.is_c or row.way == "sigterm"
  return row
end

return rows
