-- Checks that this build encodes and decodes random values like the last release, in Lua and in C.
--
--     NEAP run codec.lua RELEASE_NEAP    compares
--     RELEASE_NEAP run codec.lua         prints the release's results, each after its length

package.path = "spec/?.lua;" .. package.path

local serialize = require "neap.base.serialize"
local values = require "support.values"

local COUNT = 100000

-- Returns the encoding or "", and a description of the decoded value or the error.
local function round_trip(value)
  local bytes, problem = serialize.write(value)
  return bytes or "", problem or values.describe((serialize.read(bytes)))
end

local function print_results()
  for seed = 1, COUNT do
    local bytes, outcome = round_trip(values.generate(seed))
    io.write(#bytes, "\n", bytes, #outcome, "\n", outcome)
  end
end

local function compare(release_neap)
  local c_values = require "support.c_values"
  local release = assert(io.popen(("'%s' run %s"):format(release_neap, arg[0])))
  local function read() return release:read((assert(tonumber(release:read()), "no result"))) end
  local rejected = 0
  local function check(value)
    local bytes, outcome = round_trip(value)
    assert(bytes == read(), "Lua gives other bytes")
    assert(outcome == read(), "Lua gives another value or error")
    c_values.check(value, bytes ~= "" and bytes or nil)
    if bytes == "" then rejected = rejected + 1 end
  end
  for seed = 1, COUNT do
    local ok, problem = pcall(check, values.generate(seed))
    if not ok then error(("values.generate(%d): %s"):format(seed, problem), 0) end
  end
  release:close()
  print(("%d values are the same, of which %d are rejected"):format(COUNT, rejected))
end

if arg[1] then compare(arg[1]) else print_results() end
