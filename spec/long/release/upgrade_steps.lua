-- The examples of the last release that no longer run unchanged. Empty this list at a release.

---@class release.UpgradeStep
---@field spec string the release's spec that runs the example; see programs.lua
---@field case string a part of the name of its case, which must fail without the step
---@field changelog string words of the step in the first section of CHANGELOG.md
---@field command string a shell command that takes the step, after which the case must pass

local VOTERS = "Set `NEAP_VOTERS` (`raft.voters`) wherever a member starts with an empty directory"

---@type release.UpgradeStep[]
return {
  { spec = "project/guides", case = "07-consensus.md", changelog = VOTERS,
    command = "sed -i 's/^$ NEAP_DATA_DIR/$ NEAP_VOTERS=ann NEAP_DATA_DIR/' examples/guides/07-*" },
  { spec = "project/examples", case = "scheduler.lua", changelog = VOTERS,
    command = "export NEAP_VOTERS=ann" },
}
