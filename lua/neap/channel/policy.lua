-- Membership policies: the application chooses the order of the members in the next view.
--
--     ann:on("membership", function(change)
--       table.sort(change.members)
--       return change.members
--     end)
--
-- The view change waits for the handler, which must not yield. It must list every member exactly
-- once, by name or address. Otherwise an error is reported and the default order (by age) applies.

local errors = require "neap.base.errors"
local escape = require "neap.base.escape"
local view_of = require "neap.runtime.view"

local policy = {}

--- Validates the member list that a "membership" handler returned and converts it to a permutation.
---@param members string[] names in the default order
---@param addresses string[] addresses in the same order
---@param answer any the result of the policy
---@return integer[]|nil ranks zero-based indices into `members`, in the new order
---@return string? problem
function policy.ranks(members, addresses, answer)
  if type(answer) ~= "table" then
    return nil, ("a membership policy must return a list of members, got %s"):format(type(answer))
  end
  local by_key, ranks, taken = {}, {}, {}
  local function add_key(key, rank)
    by_key[key] = by_key[key] or {}
    table.insert(by_key[key], rank)
  end
  for index = 1, #members do
    add_key(members[index], index - 1)
    if addresses[index] ~= members[index] then add_key(addresses[index], index - 1) end
  end
  for index = 1, #answer do
    local free
    for _, rank in ipairs(by_key[answer[index]] or {}) do
      if not taken[rank] and not free then free = rank end -- Members may share a name.
    end
    if not free then
      return nil, escape.format("a membership policy returned '%s', which is %s",
        tostring(answer[index]),
        by_key[answer[index]] and "listed twice" or "not a member of the next view")
    end
    taken[free], ranks[index] = true, free
  end
  if #ranks == #members then return ranks end
  for index = 1, #members do
    if not taken[index - 1] then
      return nil, escape.format("a membership policy left out '%s'", members[index])
    end
  end
end

--- Calls the application's "membership" handler to order the members of a proposed view.
---@param payload ffi.cdata* the payload of the order_view event, which holds the proposed view
---@param handler function the policy
---@param report function called with a message if the policy raises or its result is invalid
---@return integer[] ranks 0-based indices into that view, in the new order; empty to keep the order
function policy.run(payload, handler, report)
  local change = view_of(payload.view)
  local members, addresses = {}, {} -- Copies, because the handler may modify `change`.
  for index = 1, #change.members do
    members[index], addresses[index] = change.members[index], change.addresses[index]
  end
  local ranks, problem
  local ok, answer = errors.pcall(handler, change)
  if ok then
    ranks, problem = policy.ranks(members, addresses, answer)
  else
    problem = answer
  end
  if problem then report(problem) end
  return ranks or {}
end

return policy
