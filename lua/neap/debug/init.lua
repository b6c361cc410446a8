-- Adds the debugging methods to channels, and lets other members inspect this process. Their code
-- is loaded on first use.

local Channel = require "neap.channel"
local Services = require "neap.channel.services"
local require_lazily = require "neap.base.lazy"

---@module "neap.debug.live"
local live = require_lazily "neap.debug.live"
---@module "neap.debug.remote"
local remote = require_lazily "neap.debug.remote"
---@module "neap.debug.status"
local status = require_lazily "neap.debug.status"

Channel.add_method("status", status.status)
Channel.add_method("packet_buffer", live.packet_buffer)
Channel.add_method("ladder", live.ladder)
Channel.add_method("follow", live.follow)
Channel.add_method("report", live.report)
Services.defaults[Services.INSPECT] = function(channel, path)
  return remote.serve(channel, path)
end
