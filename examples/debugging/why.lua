-- A watchdog that calls why() once per second and logs when a member stalls and when it recovers.
-- why() sends no messages, so it does not disturb the group.
--
--     neap run examples/debugging/why.lua
--
-- Two synchronous sends stall: the first on a paused member, the second on a slow message handler.

local neap = require "neap"
local why = require "neap.why"

local sim = neap.sim { seed = 1, latency = "1ms" }
local members = {}
for _, name in ipairs { "ann", "bob", "cho" } do
  members[name] = sim:join("chat", { stack = "lan", name = name,
    on = { message = function() end } })
end
sim:run "3s"
local ann, cho = members.ann, members.cho

local function log(text) print(("%5.1f s  %s"):format(neap.now() / 1e9, text)) end

-- Logs a diagnosis whenever the set of members that `member` is waiting for changes.
local function watch(member)
  local previous = false ---@type string|false
  while member:is_open() do
    local answer = why(member)
    local waiting_for = answer.stuck and table.concat(answer.responsible, " ")
    if waiting_for ~= previous then
      local text = answer.stuck and tostring(answer) or member.name .. " has recovered"
      log((text:gsub("\n", "\n         ")))
    end
    previous = waiting_for
    neap.sleep "1s"
  end
end

sim:spawn(watch, ann)
sim:pause "bob"
sim:spawn(function() ann:send("first", { rsvp = true }) end)
sim:run "3s"
sim:resume "bob"
sim:run "2s"

cho:on("message", function() neap.sleep "4s" end) -- Simulates slow I/O in the handler.
sim:spawn(function() ann:send("second", { rsvp = true }) end)
sim:run "8s"
