-- The lan stack with window.lua at the top.
---@diagnostic disable: undefined-global

return extend("lan", {
  "The lan stack with a sliding window for multicasts.",
  before("rsvp", window { size = 10 }),
})
