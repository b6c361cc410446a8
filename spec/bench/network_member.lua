-- A member process for network.lua. It runs until it is killed.
--
--     neap run spec/bench/network_member.lua NAME OPTIONS
--
-- OPTIONS is a JSON object with the stack overrides `with`. If it has `size`, the member waits for
-- a view of `members` members, and then sends messages of that size to `to` or to all, as fast as
-- it can. It prints these lines, with times in seconds:
--
--     view TIME MEMBER_COUNT
--     sample TIME BYTES_DELIVERED

package.path = "spec/?.lua;" .. package.path

local neap = require "neap"
local now = require("support.netns").now

local name, options = arg[1], require("dkjson").decode(arg[2])
io.stdout:setvbuf "line"

neap.run(function()
  local delivered = 0
  local channel = neap.assert(neap.join("bench", { stack = "lan", name = name, with = options.with,
    on = {
      message = function(msg) delivered = delivered + #msg.body end,
      view = function(view) print(("view %.6f %d"):format(now(), #view.members)) end,
    } }))
  neap.spawn(function()
    while true do
      print(("sample %.6f %.0f"):format(now(), delivered))
      neap.sleep "50ms"
    end
  end)
  if not options.size then return end
  while #channel:view().members < options.members do neap.sleep "10ms" end
  local filler, send_options = ("x"):rep(options.size - 10), { to = options.to }
  for seqno = 1, math.huge do
    neap.assert(channel:send(("%-10d"):format(seqno) .. filler, send_options))
  end
end)
