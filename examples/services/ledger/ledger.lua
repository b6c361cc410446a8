-- A bank ledger as a deterministic state machine. It knows nothing about the network.
--
-- Whether a transfer succeeds depends on the transfers before it. Two ledgers therefore stay equal
-- only if they apply the same transfers, once each and in the same order.

local ACCOUNTS = { "alice", "bruno", "carla", "dmitri", "erin" }
local OPENING_BALANCE = 100

local Ledger = {}
Ledger.__index = Ledger
Ledger.ACCOUNTS, Ledger.OPENING_BALANCE = ACCOUNTS, OPENING_BALANCE

--- Returns a ledger without transfers. Its fields are `balances` by account, the `length` of its
--- history, and a `hash` of that history.
function Ledger.new()
  local balances = {}
  for _, account in ipairs(ACCOUNTS) do balances[account] = OPENING_BALANCE end
  return setmetatable({ balances = balances, length = 0, hash = 0 }, Ledger)
end

-- Extends a 32-bit hash by `text`. This reveals a replica that has diverged, but not a forgery.
local function chain(hash, text)
  for i = 1, #text do hash = (hash * 65599 + text:byte(i)) % 2 ^ 32 end
  return hash
end

--- Records a transfer, and carries it out if possible.
---@param transfer string "FROM TO AMOUNT", optionally followed by a memo
---@return string outcome "done", "insufficient funds" or "invalid"
function Ledger:apply(transfer)
  self.length, self.hash = self.length + 1, chain(self.hash, transfer .. "\n")
  local from, to, digits = (transfer .. " "):match "^(%S+) (%S+) (%d+) "
  local balances, amount = self.balances, tonumber(digits)
  if not balances[from] or not balances[to] then return "invalid" end
  if balances[from] < amount then return "insufficient funds" end
  balances[from] = balances[from] - amount
  balances[to] = balances[to] + amount
  return "done"
end

--- Returns the whole state as one line of text. Equal ledgers give equal text.
function Ledger:encode()
  local words = { ("length=%d hash=%08x"):format(self.length, self.hash) }
  for _, account in ipairs(ACCOUNTS) do
    table.insert(words, ("%s=%d"):format(account, self.balances[account]))
  end
  return table.concat(words, " ")
end

--- Returns the ledger that Ledger:encode has turned into `text`.
function Ledger.decode(text)
  local ledger = Ledger.new()
  local length, hash, balances = text:match "^length=(%d+) hash=(%x+) (.*)$"
  ledger.length, ledger.hash = tonumber(length), tonumber(hash, 16)
  for account, balance in balances:gmatch "(%S+)=(%d+)" do
    ledger.balances[account] = tonumber(balance)
  end
  return ledger
end

return Ledger
