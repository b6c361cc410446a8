-- With the argument "write", changes settings of the shipped stacks and saves them as files.
-- With "read", checks that members get those settings from the files.

local contents = require "contents"
local neap = require "neap"

local is_writing = arg[1] == "write"

local GROUP = { ["nakack.retransmission"] = "ack", ["stable.interval"] = "700ms",
  ["stable.max_bytes"] = "1MB", ["rsvp.ack_on"] = "reception", ["fd_all.timeout"] = "12s" }
local CHANGES = { lan = GROUP, state = GROUP, tcp = GROUP, secure = GROUP, vsync = GROUP,
  total = GROUP, raft = { ["raft.election_timeout"] = "2s", ["raft.snapshot_bytes"] = "1MB" } }

for base, changes in pairs(CHANGES) do
  local sim, path = neap.sim {}, "saved_" .. base .. ".lua"
  local channel = sim:join("g", { name = "ann", stack = is_writing and base or path,
    with = base == "raft" and { raft = { voters = "ann" } } or nil })
  sim:run "3s"
  for setting, value in pairs(changes) do
    local layer, name = setting:match "(.*)%.(.*)"
    if is_writing then channel[layer][name] = value end
    contents.expect(path .. ", " .. setting, value, tostring(channel[layer][name]))
  end
  if is_writing then neap.assert(channel.stack:save(path)) end
  sim:close()
end
