-- Virtual synchrony: members that stay together deliver the same multicasts before each new view,
-- even if a sender crashes. Multicasts are blocked briefly while the view changes.

return extend("state", {
  "The state stack with virtual synchrony: survivors deliver the same multicasts in each view.",

  state_transfer { mode = "flush" },
  before("frag", flush { timeout = "10s" }),
})
