-- The lan stack with window.lua at the top.

return extend("lan", {
  "The lan stack with a sliding window for multicasts.",
  before("rsvp", window { size = 10 }),
})
