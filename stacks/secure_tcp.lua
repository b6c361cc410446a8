-- For networks without IP multicast that others can reach. See tcp.lua and secure.lua for the
-- environment variables.

return extend("tcp", {
  "The tcp stack with encryption; only key holders can join, read or send.",

  encrypted {},
})
