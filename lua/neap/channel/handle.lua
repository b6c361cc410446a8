-- The handle of an operation that was started with `wait = false`.

local argument = require "neap.base.argument"
local errors = require "neap.base.errors"
local public = require "neap.base.public"
local quantity = require "neap.base.quantity"

--- An operation in progress: a synchronous send or a group-wide change, made with `wait = false`.
---@class neap.Handle
---@field missing? string[] For a send: names of the targets that have not acknowledged yet.
---@field acked? table<string, neap.Duration> For a send: the time each acknowledgement took, by
---  member name. A member whose name means a newer incarnation is listed by address.
local Handle = {}
Handle.__index = Handle

--- Creates a class of handles. Each of its objects needs the fields `world` and `waiters = {}`.
---@return table class may override refusal and progress
---@package
function Handle.subclass()
  local class = setmetatable({}, Handle)
  class.__index = class
  return public.seal(class, "handle", "pass options to the call that returns the handle")
end

--- Returns why the caller must not wait for `limit` nanoseconds (nil: forever), or nil if it may.
---@package
function Handle.refusal(_, _) return nil end

--- Returns the detail for a wait that has timed out, or for a failure whose cause is `text`.
---@package
function Handle.progress(_, text) return text or "the operation is still in progress" end

--- Yields until a request to the stack has ended, and returns the arguments of Handle:finish.
---@param private table the channel's private state
---@param handle table becomes its handle; has a method such as `on_flush_done(payload)`
---@param id integer of the request, or the error code for `reason` if it has not started
---@package
function Handle.await(private, handle, id, reason)
  if id < 0 then return errors.failure(id, reason) end
  handle.waiters = { private.world:waiter() }
  private.requests[id] = setmetatable(handle, Handle)
  private.world:wait(handle.waiters[1])
  return unpack(handle.result, 1, table.maxn(handle.result))
end

--- Completes the operation and wakes its waiters. Only the first call has an effect.
--- The arguments are the results for handle:wait.
---@package
function Handle:finish(ok, result, detail)
  if self.result then return end
  self.result = { ok, result, detail }
  for _, waiter in ipairs(self.waiters) do waiter.wake() end
end

--- Yields until the operation completes. May be called more than once.
---@api handle:wait
---@param limit? neap.DurationLike Maximum time to wait (default 0: no limit). The operation
---  continues after it expires, so "1ns" polls.
---@return true|nil ok
---@return any|neap.ErrorCode result what the operation returns without `wait = false`, or the code
---@return any detail
function Handle:wait(limit)
  if type(self) ~= "table" or getmetatable(getmetatable(self)) ~= Handle then
    argument.reject_self "handle:wait"
  end
  limit = quantity.limit(limit or 0)
  if not self.result then
    self.world:check_can_wait "wait"
    local reason = self:refusal(limit < math.huge and limit or nil)
    if reason then return nil, "refused", reason end
    local waiter = self.world:waiter()
    table.insert(self.waiters, waiter)
    local _, code = self.world:wait(waiter, limit)
    if not self.result then return nil, code or "timeout", self:progress() end
  end
  local result = self.result
  if result[1] then return true, result[2] end
  return nil, result[2], result[3]
end

Handle.wait = public.wrap("handle:wait", Handle.wait)

return Handle
