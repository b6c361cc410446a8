-- Asks other members, for the tools and for changes that depend on them. debug/remote.lua lists the
-- requests of the inspection service.
--
--     inquiry.ask_each   one request to several members, under one deadline
--     inquiry.ask        one request to one member
--     inquiry.each       a function for each member in parallel, such as a series of requests
--
-- Replies are untrusted. The caller gets only the copy that its shape (base/shape.lua) has made,
-- and failures as printable text.
--
-- Invariant: each member that is asked has a result, whether it answers, fails or stays silent.

local Services = require "neap.channel.services"
local errors = require "neap.base.errors"
local format = require "neap.base.format"

local inquiry = {}

--- How long a tool waits for a reply, unless its user sets a limit.
inquiry.TIMEOUT = "2s"

local MAX_FAILURE_BYTES = 1000 -- About the most that an honest member's error has.

--- What has come of asking one member.
---@class InquiryResult
---@field member any its name, or its item in the list of inquiry.each
---@field value? any the checked reply; nil after a failure
---@field code? string that of channel:call, or "invalid" if the shape has refused the reply
---@field detail? string set whenever `code` is; one line that is safe to print

---@param member any
---@param code string
---@param detail any
---@return InquiryResult
local function new_failure(member, code, detail)
  return { member = member, code = format.printable(code, MAX_FAILURE_BYTES),
    detail = format.printable(errors.describe(detail or code), MAX_FAILURE_BYTES) }
end

---@param result neap.CallResult
---@param shape Shape
---@return InquiryResult
local function check_result(result, shape)
  local member, detail = result.member, result.detail
  if result.code then
    if errors.describe(detail):find(Services.UNKNOWN_REQUEST .. "table", 1, true) then
      detail = member .. " runs an older version of Neap, which does not know this request"
    end
    return new_failure(member, result.code, detail)
  end
  local is_valid, value = pcall(shape, result.value, "reply")
  if is_valid then return { member = member, value = value } end
  return new_failure(member, "invalid", "invalid reply: " .. errors.text(value))
end

--- Sends a request to several members at once. Yields until each has answered or failed.
---@param channel neap.Channel
---@param members string[]|nil names or addresses; nil for all members of the view
---@param request any
---@param shape Shape
---@param options { timeout?: neap.DurationLike, loopback?: boolean, service?: string } The first
---  two are as for channel:call. The default service is inspection.
---@return InquiryResult[] results in the order of `members` or the view
function inquiry.ask_each(channel, members, request, shape, options)
  local complete, _, _, partial = channel:call(members, options.service or Services.INSPECT,
    request, { timeout = options.timeout, loopback = options.loopback })
  local results = {}
  for index, result in ipairs(complete or partial --[[@as neap.CallResult[] ]]) do
    results[index] = check_result(result, shape)
  end
  return results
end

--- Sends an inspection request to one member. Yields.
---@param channel neap.Channel
---@param member string its name or address
---@param request any
---@param shape Shape
---@param timeout? neap.DurationLike as for channel:call
---@return any value
---@return string? code as in an InquiryResult
---@return string? detail
function inquiry.ask(channel, member, request, shape, timeout)
  local result = inquiry.ask_each(channel, { member }, request, shape, { timeout = timeout })[1]
  return result.value, result.code, result.detail
end

--- Calls f(member) in this coroutine. If that raises an error, the result has the code "error".
---@param member any
---@param f fun(member: any): any, string?, string? returns a value, or nil, a code and a detail
---@return InquiryResult
function inquiry.attempt(member, f)
  local ok, value, code, detail = pcall(f, member)
  if not ok then return new_failure(member, "error", errors.first_line(value)) end
  if code then return new_failure(member, code, detail) end
  return { member = member, value = value }
end

--- Starts an inquiry.attempt for each member, in a coroutine of its own. Does not yield, because
--- callers differ in how they wait, and in what may interrupt them.
---@param world World
---@param members any[] names, or whatever else `f` needs to reach a member
---@param f fun(member: any): any, string?, string? must limit its own time
---@return table waiter is woken when all attempts have ended
---@return InquiryResult[] results in the order of `members`; "timeout" until an attempt ends
---@return thread[] coroutines
function inquiry.each(world, members, f)
  local waiter, results, coroutines, pending = world:waiter(), {}, {}, #members
  for index, member in ipairs(members) do
    results[index] = new_failure(member, "timeout")
    coroutines[index] = world:spawn(function()
      results[index] = inquiry.attempt(member, f)
      pending = pending - 1
      if pending == 0 then waiter.wake() end
    end)
  end
  if pending == 0 then waiter.wake() end
  return waiter, results, coroutines
end

return inquiry
