-- The examples of the last release that no longer run unchanged. Empty this list at a release.

---@class release.UpgradeStep
---@field spec string the release's spec that runs the example; see programs.lua
---@field case string a part of the name of its case, which must fail without the step
---@field changelog string words of the step in the first section of CHANGELOG.md
---@field command string a shell command that takes the step, after which the case must pass

---@type release.UpgradeStep[]
return {}
