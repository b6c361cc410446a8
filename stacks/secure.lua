-- Encrypts and authenticates all traffic with the keys in the file that NEAP_KEY_FILE names:
--
--     neap keygen group.key
--
-- Every member needs a copy of the file. A simulation runs without one. Key rotation and the threat
-- model are described in examples/guides/12-security.md.

return extend("state", {
  "The state stack with encryption; only key holders can join, read or send.",

  encrypted {},
})
