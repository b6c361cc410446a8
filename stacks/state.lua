-- Lets a member fetch the application state from another, when it joins or calls get_state.
--
-- The provider reads its state while no handler for a multicast runs or starts. The requester holds
-- back multicasts and calls until the state is installed, and then gets the multicasts that the
-- state does not include. None is delivered twice.
--
-- The two layers send nothing until the state is requested.
--
-- barrier is needed only for mode = "barrier", which can then be chosen while the group runs.

return extend("lan", {
  "The lan stack with state transfer; no multicast is missed or applied twice.",

  before("rsvp", state_transfer { mode = "applied" }),
  before("gms", barrier {}),
})
