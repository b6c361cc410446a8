-- A stack without views, whose links are reliable.

-- luacheck: globals stack relay unicast ping udp
return stack "links" {
  "Reliable links between fixed members.",

  relay { members = "ann,bob,cho" },
  unicast {},
  ping {},
  udp { group = "239.7.7.7:7600" },
}
