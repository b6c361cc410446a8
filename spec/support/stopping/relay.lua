-- The top layer of links_stack.lua.

local neap = require "neap"

return neap.layer "relay" {
  doc = "Sends each message to all members.",
  fixed_members = true,
  headers = { { "data", "body" } },
  each_down = function(self, m) self:broadcast("data", { body = m.body }) end,
  on = {
    data = function(self, from, fields)
      self:pass_up(self:new { from = from, body = fields.body })
    end,
  },
}
