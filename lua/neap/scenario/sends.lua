-- Reports each message that the application sends on a channel, for deliveries.lua and meter.lua.
--
-- A message is reported before it is sent, because it can be delivered before `send` returns.

local Sender = require "neap.channel.send"
local ffi = require "ffi"
local serialize = require "neap.base.serialize"
local to_text = require "neap.base.to_text"

local sends = {}

-- Returns the body and the options that these arguments of channel:send stand for.
local function read_arguments(body, options, options_after_len)
  if type(body) == "cdata" then
    return ffi.string(body, Sender.check_pointer(body, options)), options_after_len
  end
  if body == nil and options == 0 then return nil, options_after_len end
  return body, options
end

-- `has_returned` and `...` are the results of pcall. Only a failed batch returns `sent`.
local function finish(on_results, has_returned, ...)
  local ok, code, detail, sent = ...
  for index, on_result in ipairs(on_results) do
    on_result(has_returned and (ok or index <= (sent or 0)), code, detail)
  end
  if not has_returned then error(..., 0) end
  return ...
end

--- Replaces the methods `send` and `send_batch` of a channel with ones that call `on_send`.
---@param channel neap.Channel
---@param on_send fun(bytes: string, options: table, is_table: boolean): function? If it returns a
---  function, that is later called with the message's `ok, code, detail`. `ok` is false if the send
---  raised an error, and a neap.Handle if it has returned one.
function sends.observe(channel, on_send)
  local send, send_batch = channel.send, channel.send_batch

  local function report(body, options)
    local bytes = to_text(serialize.to_body(body or ""))
    options = type(options) == "table" and options or {}
    return on_send(bytes, options, type(body) == "table") or function() end
  end

  function channel.send(sender, ...)
    if sender ~= channel then return send(sender, ...) end
    return finish({ report(read_arguments(...)) }, pcall(send, sender, ...))
  end

  function channel.send_batch(sender, bodies, options)
    local on_results = {}
    if sender == channel and type(bodies) == "table" then
      for index, body in ipairs(bodies) do on_results[index] = report(body, options) end
    end
    return finish(on_results, pcall(send_batch, sender, bodies, options))
  end
end

return sends
