-- One member of the testbed in real.lua.
--
--     neap run spec/long/sweep/real_member.lua DIRECTORY NAME
--
-- It executes the commands that are appended to DIRECTORY/NAME.commands, and keeps its current
-- status in DIRECTORY/NAME.status. It runs until it is killed.

package.path = "spec/?.lua;" .. package.path

local Member = require "long.sweep.member"
local fs = require "neap.base.fs"
local neap = require "neap"
local serialize = require "neap.base.serialize"

local POLL_INTERVAL = "5ms"

local name, path = arg[2], arg[1] .. "/" .. arg[2]
local commands, member, description = {}, nil, nil

function commands.join(point, with, seed)
  member = Member.new(point, name, with, seed)
  member.channel = assert(neap.join("sweep", member.options))
end

function commands.send(load) neap.spawn(function() member:send(load) end) end

function commands.capture(file) assert(neap.capture(file)) end

function commands.describe() description = member:describe() end

neap.run(function()
  local position, executed = 1, 0
  while true do
    local text = assert(fs.read_file(path .. ".commands"))
    local command, next_position = serialize.read(text, position)
    if next_position then
      commands[command[1]](unpack(command, 2))
      position, executed = next_position, executed + 1
    else
      neap.sleep(POLL_INTERVAL)
    end
    local status = member:status()
    status.size, status.executed, status.description = member.size, executed, description
    assert(fs.write_file(path .. ".new", assert(serialize.write(status))))
    assert(os.rename(path .. ".new", path .. ".status"))
  end
end)
