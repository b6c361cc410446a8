-- The module `neap.why`, which explains why a send, a delivery, a join or a group is stuck.

return require "neap.debug.why"
