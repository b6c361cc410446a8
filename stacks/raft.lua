-- Consensus: multicasts become entries of one log, which is safe in partitions and survives
-- restarts. It makes progress while a majority of the voters can reach each other.
--
-- NEAP_VOTERS lists the names of the initial voters, as in "ann,bob,cho", and NEAP_DATA_DIR is this
-- member's directory. The list is required until that directory has a cluster, even for a single
-- voter. There are no views: other members appear in raft:status().

return stack "raft" {
  "A replicated log on disk that is safe in partitions.",

  raft { voters = env("NEAP_VOTERS", ""), directory = env("NEAP_DATA_DIR", "") },
  ping {},
  udp  { group = "239.7.7.7:7600", interface = env("NEAP_INTERFACE", "") },
}
