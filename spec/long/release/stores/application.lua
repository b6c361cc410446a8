-- Stores an application's records, in the default directory. See contents.lua.

local contents = require "contents"
local neap = require "neap"

local store

local function check(rounds)
  store = neap.assert(neap.open_store "application")
  contents.expect_records(store, rounds)
end

local function write(round)
  contents.fill(store, round)
  neap.assert(store:sync())
end

contents.main(check, write)
