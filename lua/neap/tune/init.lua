-- Adds stack:tune, and lets this process take part in the trials of other members. The code is
-- loaded on first use:
--
--     plan.lua        the options, and the rows of the grid
--     requester.lua   the rounds of a trial
--     statistics.lua  the intervals of one measure
--     verdict.lua     the rows that are best
--     result.lua      the table and the files
--
-- channel/trial.lua applies and measures a row at each member.

local Services = require "neap.channel.services"
local Stack = require "neap.channel.stack_proxy"
local require_lazily = require "neap.base.lazy"

---@module "neap.channel.trial"
local participant = require_lazily "neap.channel.trial"
---@module "neap.tune.requester"
local requester = require_lazily "neap.tune.requester"

--- Tries a grid of settings on the whole group, under the application's own load, and finds the
--- best for a goal. Yields for about 1.15 s per row and round. Raises an error if the options are
--- invalid, or name a parameter that cannot be changed for a running group.
---
---     local trial = neap.assert(ann.stack:tune { "nakack.retransmission", goal = "packets" })
---     print(trial)
---     if trial.best then neap.assert(trial:keep(trial.best[1])) end
---
--- The group ends with the settings that it began with. A member that stops hearing from this one
--- restores its own after 10 s and one slot. Joiners, stack:save and stack:show never get a row's
--- values. The trial is one entry in the journal.
---
--- Any other change of a member's stack ends the trial, and lasts. A joiner with other values than
--- row 1 ends it too. A round does not count if the view changes or a slot has no traffic, and the
--- trial stops if its first round has none at all, or too few waits for the goal's percentile.
---@api stack:tune
---@param options? neap.TuneOptions|string A string is a grid with that bare name.
---@return neap.Trial|nil trial
---@return neap.ErrorCode|string|nil code With a trial, why a file could not be written. Otherwise
---  "refused" if a member cannot take part or is in another trial, "timeout" if one does not answer
---  within 5 s, "reset" if the view loses half its members, "not joined" or "closed".
---@return any detail Names those members. For "timeout", they are also listed in `missing`.
local function tune(channel, options) return requester.tune(channel, options, {}) end

---@class (partial) neap.Stack
---@field tune fun(self: neap.Stack, options?: neap.TuneOptions|string): neap.Trial?, string?, any

Stack.add_method("tune", tune)
Services.defaults[Services.TRIAL] = participant.serve
