-- What the programs in this directory store, and their common main function.
--
-- Data is written in rounds: 1 ends up in the Raft snapshot, 2 only in the log, and this build
-- adds 3.

local neap = require "neap"

local contents = {}

local bytes = {}
for code = 0, 255 do bytes[code + 1] = string.char(code) end

--- A string with every byte.
contents.BYTES = table.concat(bytes)

--- Returns values of every type, by name.
---@param round integer
---@return table<string, any>
function contents.values(round)
  local values = { empty = "", bytes = contents.BYTES, large = contents.BYTES:rep(200) .. round,
    yes = true, no = false, integer = 2 ^ 53 - round, fraction = round / 3, negative = -round,
    infinite = math.huge, signed = -9007199254740993LL, unsigned = 18446744073709551615ULL,
    nested = { 1, "two", { [2.5] = { {} }, [true] = round } } }
  for n = 1, 50 do values["item " .. n] = { round = round, n = n } end
  return values
end

-- Returns a text that is equal only for equal values of equal types.
local function to_text(value)
  if type(value) == "number" then return ("%.17g"):format(value) end
  if type(value) == "string" then return (("%q"):format(value):gsub("\n", "n")) end
  if type(value) ~= "table" then return tostring(value) end
  local entries = {}
  for key, item in pairs(value) do table.insert(entries, to_text(key) .. "=" .. to_text(item)) end
  table.sort(entries)
  return "{" .. table.concat(entries, ",") .. "}"
end

--- Raises an error unless two values are equal, also in their tables.
---@param what string
---@param expected any
---@param found any
function contents.expect(what, expected, found)
  expected, found = to_text(expected), to_text(found)
  if expected == found then return end
  error(("%s: expected %.80s, found %.80s"):format(what, expected, found), 0)
end

local function records(rounds)
  local all = {}
  for round = 1, rounds do
    for n = 1, 100 do all[("%d/%03d\0\255"):format(round, n)] = contents.BYTES:rep(n % 7) end
  end
  return all
end

--- Writes the records of a round to a store, and one that it removes again.
---@param store table of a layer or an application
---@param round integer
function contents.fill(store, round)
  for key, value in pairs(records(round)) do store:put(key, value) end
  store:put("removed", "x")
  store:remove "removed"
end

--- Raises an error unless a store has exactly the records of the first `rounds` rounds.
---@param store table of a layer or an application
---@param rounds integer
function contents.expect_records(store, rounds)
  local found = {}
  for key, value in store:each() do found[key] = value end
  contents.expect("the store", records(rounds), found)
end

--- Checks the number of rounds in the first argument of the program, and writes further ones up to
--- the second. Then prints "done", and stays until it is killed.
---@param check fun(rounds: integer)
---@param write fun(round: integer)
function contents.main(check, write)
  local rounds, last = tonumber(arg[1]), tonumber(arg[2])
  io.stdout:setvbuf "line"
  neap.run(function()
    check(rounds)
    for round = rounds + 1, last do write(round) end
    print "done"
    neap.sleep "1h"
  end)
end

return contents
