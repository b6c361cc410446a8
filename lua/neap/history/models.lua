-- The built-in models for the linearizability check.

--- The sequential specification of the object behind one key. States, arguments and results must
--- be plain data. The built-in models are "register" and "lock".
---@class neap.Model: NeapStrict
---@field initial? any the state before the first operation
---@field apply function `apply(state, operation)` returns the new state and the result. It gets a
---  copy of the state, and may use the operation's `op`, `value`, `expect` and `client`.
---@field is_read_only? function Speeds up the check. `is_read_only(operation)` returns true if the
---  operation changes no state in which it gives its `result`.
---@field classify? function Speeds up the check. `classify(operations)` returns a function that
---  maps operations with unknown results to equal values if they are interchangeable.

local search = require "neap.history.search"

local models = {}

local function reject(model, operation, expected)
  error(("the model '%s' has no operation '%s' (expected %s)"):format(model, operation.op,
    expected), 0)
end

models.register = {
  apply = function(state, operation)
    local op = operation.op
    if op == "read" then return state, state end
    if op == "write" then return operation.value, nil end
    if op ~= "cas" then reject("register", operation, "read, write or cas") end
    if search.is_equal(state, operation.expect) then return operation.value, true end
    return state, false
  end,

  is_read_only = function(operation)
    return operation.op == "read" or operation.op == "cas" and operation.result == false
  end,

  -- Values that no operation reads or expects cannot be told apart.
  classify = function(operations)
    local is_observed = {}
    for _, operation in ipairs(operations) do
      if operation.op == "cas" then is_observed[search.encode(operation.expect)] = true end
      if operation.op == "read" then is_observed[search.encode(operation.result)] = true end
    end
    return function(operation)
      local value = search.encode(operation.value)
      return { operation.op, is_observed[value] and value or "", operation.expect }
    end
  end,
}

models.lock = {
  apply = function(holder, operation)
    if operation.op == "acquire" then
      if holder == nil then return operation.client, true end
    elseif operation.op == "release" then
      if holder == operation.client then return nil, true end
    else
      reject("lock", operation, "acquire or release")
    end
    return holder, false
  end,

  is_read_only = function(operation) return operation.result == false end,
}

return models
