-- Replicates a ledger in a group. README.md describes what happens on a crash or a partition.
--
-- A transfer is a multicast, and even its sender applies it only when it is delivered. The `total`
-- stack does the rest: there are no locks, no retries and no checks for duplicates.

local Ledger = require "ledger"
local neap = require "neap"

local Replica = {}
Replica.__index = Replica

-- Asks the members in self.providers for the ledger, in turn. A merge may replace that list.
function Replica:fetch_ledger()
  while not self.ledger do
    local provider = table.remove(self.providers, 1)
    if not provider then error("no member could provide the ledger", 0) end
    self.channel:get_state { from = provider }
  end
  self.is_fetching = false
end

-- Discards the local ledger, and starts to fetch that of one of the members at `addresses`.
function Replica:replace_ledger(addresses)
  self.ledger, self.providers = nil, { unpack(addresses) }
  if self.is_fetching then return end
  self.is_fetching = true
  neap.spawn(function() self:fetch_ledger() end)
end

local function contains(list, value)
  for _, element in ipairs(list) do
    if element == value then return true end
  end
  return false
end

function Replica:on_view(view)
  local own_address, is_first = self.channel.address, not self.view
  self.view = view
  if is_first and #view.members == 1 then
    self.ledger = Ledger.new() -- This member has founded the group.
  elseif is_first then
    local others = {}
    for _, address in ipairs(view.addresses) do
      if address ~= own_address then table.insert(others, address) end
    end
    self:replace_ledger(others)
  elseif view.merged and not contains(view.parts[1].addresses, own_address) then
    self:replace_ledger(view.parts[1].addresses)
  end
end

function Replica:on_message(msg)
  -- The ledger that is being fetched includes every transfer that is delivered before it arrives.
  if not self.ledger or msg.to then return end
  local transfer = msg.body or ""
  self.on_applied(self.ledger, transfer, self.ledger:apply(transfer))
end

--- Submits a transfer; see Ledger:apply. Yields while the group is busy or changes its view.
---@return ... the results of channel:send
function Replica:submit(transfer) return self.channel:send(transfer) end

--- Joins a group, and yields until the replica has the ledger. Raises an error on failure.
---@param on_applied function `f(ledger, transfer, outcome)`, called for every transfer
---@return table replica has the fields `channel`, `view` and `ledger`. The ledger is nil while it
---  is being replaced after a merge.
function Replica.join(group, name, on_applied)
  local self = setmetatable({ on_applied = on_applied }, Replica)
  self.channel = neap.assert(neap.join(group, { stack = "total", name = name }))
  -- An empty state means that this member is itself waiting for the ledger.
  self.channel:on("state_request", function() return self.ledger and self.ledger:encode() or "" end)
  self.channel:on("state", function(text)
    if text ~= "" then self.ledger = Ledger.decode(text) end
  end)
  self.channel:on("view", function(view) self:on_view(view) end)
  self:on_view(self.channel:view())
  self.channel:on("message", function(msg) self:on_message(msg) end)
  while not self.ledger do neap.sleep "10ms" end
  return self
end

return Replica
