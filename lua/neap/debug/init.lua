-- Adds the debugging methods to channels, and lets other members inspect this process. Their code
-- is loaded on first use.

local Channel = require "neap.channel"
local Services = require "neap.channel.services"
local input = require "neap.base.input"
local real = require "neap.runtime.real"
local require_lazily = require "neap.base.lazy"

---@module "neap.debug.live"
local live = require_lazily "neap.debug.live"
---@module "neap.debug.remote"
local remote = require_lazily "neap.debug.remote"
---@module "neap.debug.status"
local status = require_lazily "neap.debug.status"
---@module "neap.debug.timeline"
local timeline = require_lazily "neap.debug.timeline"

function real.new_observer()
  local directory = input.variable "NEAP_INCIDENTS"
  return directory and require("neap.debug.timeline.incident").new_observer(directory)
end

Channel.add_method("status", status.status)
Channel.add_method("timeline", timeline.timeline)
Channel.add_method("packet_buffer", live.packet_buffer)
Channel.add_method("ladder", live.ladder)
Channel.add_method("follow", live.follow)
Channel.add_method("report", live.report)
Services.defaults[Services.INSPECT] = function(channel, path)
  return remote.serve(channel, path)
end
