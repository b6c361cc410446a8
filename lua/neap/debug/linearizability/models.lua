-- The built-in models for the linearizability check.

--- The sequential specification of the object behind one key. States, arguments and results must
--- be plain data. There are two built-in models:
---
--- - "register": `read` returns the value, at first nil. `write` stores `value` and returns
---   nothing. `cas` stores `value` if the register holds `expect`, and returns true or false.
--- - "lock": `acquire` returns true if the lock was free, and `release` if `client` held it.
---@class neap.Model: NeapStrict
---@field initial? any the state before the first operation
---@field apply (fun(state: any, operation: neap.Operation): any, any) Returns the new state and the
---  result. It gets a copy of the state, and may use the operation's `op`, `value`, `expect` and
---  `client`.
---@field validate? fun(operation: neap.Operation): string? Returns a message if the model does not
---  know the operation. It is called for each one, even if it has failed, and the check raises the
---  message.
---@field is_read_only? fun(operation: neap.Operation): boolean? Speeds up the check. Returns true
---  if the operation changes no state in which it gives its `result`.
---@field classify? fun(operations: neap.Operation[]): (fun(operation: neap.Operation): any) Speeds
---  up the check. Returns a function that maps operations with unknown results to equal values if
---  they are interchangeable.

local keys = require "neap.base.keys"
local suggest = require "neap.base.suggest"
local values = require "neap.debug.linearizability.values"

local models = {}

-- Returns the `validate` of a built-in model. Other arguments or types of results in a file are
-- mistakes of its writer, and say nothing about the system under test.
local function validator(model, signatures)
  return function(operation)
    local op, signature = operation.op, signatures[operation.op]
    if not signature then
      return ("the model '%s' has no operation '%s'%s"):format(model, op,
        suggest.choices(op, keys.sorted(signatures)))
    end
    if not operation.location then return nil end
    for _, name in ipairs { "value", "expect" } do
      if operation[name] ~= nil and not signature[name] then
        return ("'%s' takes no '%s'"):format(op, name)
      end
    end
    local result = type(operation.result)
    if operation.status == "ok" and signature.result and result ~= signature.result then
      return ("the 'result' of '%s' must be %s, got %s"):format(op, signature.result, result)
    end
  end
end

models.register = {
  validate = validator("register", { read = {}, write = { value = true, result = "nil" },
    cas = { value = true, expect = true, result = "boolean" } }),

  apply = function(state, operation)
    local op = operation.op
    if op == "read" then return state, state end
    if op == "write" then return operation.value, nil end
    if values.is_equal(state, operation.expect) then return operation.value, true end
    return state, false
  end,

  is_read_only = function(operation)
    return operation.op == "read" or operation.op == "cas" and operation.result == false
  end,

  -- Values that no operation reads or expects cannot be told apart.
  classify = function(operations)
    local is_observed = {}
    for _, operation in ipairs(operations) do
      if operation.op == "cas" then is_observed[values.encode(operation.expect)] = true end
      if operation.op == "read" then is_observed[values.encode(operation.result)] = true end
    end
    return function(operation)
      local value = values.encode(operation.value)
      return { operation.op, is_observed[value] and value or "", operation.expect }
    end
  end,
}

models.lock = {
  validate = validator("lock",
    { acquire = { result = "boolean" }, release = { result = "boolean" } }),

  apply = function(holder, operation)
    if operation.op == "acquire" then
      if holder == nil then return operation.client, true end
    elseif values.is_equal(holder, operation.client) then
      return nil, true
    end
    return holder, false
  end,

  is_read_only = function(operation) return operation.result == false end,
}

return models
