-- Lets a member fetch the application state from another member with channel:get_state().
--
-- state_transfer holds back multicasts at the requester while a transfer is in progress. barrier
-- is used only with mode = "barrier", where it briefly blocks delivery at both members.
--
-- The two layers send nothing until the state is requested. If the requester was ahead of the
-- provider, the multicasts that the state does not include are delivered to it again.

return extend("lan", {
  "The lan stack with state transfer; no multicast is missed or applied twice.",

  before("rsvp", state_transfer { mode = "applied" }),
  before("gms", barrier {}),
})
