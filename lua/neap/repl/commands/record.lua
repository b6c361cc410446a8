-- keep: the run as a file, and what was typed.

local errors = require "neap.base.errors"
local save = require "neap.repl.save"

local keep = { title = "Keeping", simulated = true }

keep.rows = {
  { "record", "record \"bug.run\"", "the run so far as a file: neap replay bug.run plays it again",
    example = "record(os.tmpname())" },
  { "save", "save \"bug.lua\"", "what was typed, as a script that does it again; "
    .. "save \"bug_spec.lua\": as a spec for busted", example = "save(os.tmpname())" },
}

local WAYS = {
  typed = "what was typed, which comes to the same hash",
  kept = "the kept run: what was typed does not come to the same hash by itself",
}

local function path_of(path, word)
  if type(path) ~= "string" then errors.raise("%s takes the name of a file", word) end
  return path
end

function keep.add(session, word)
  word("record", function(path)
    session.sim:record(path_of(path, "record"))
    return ("kept: neap replay %s"):format(path)
  end)
  word("save", function(path)
    path_of(path, "save")
    if not session.world.recorder then
      errors.raise("a run is kept from its beginning: neap.sim { record = true }")
    end
    local way
    session.ask(function() way = save.write(session, path) end)
    return ("saved: %s"):format(WAYS[way])
  end)
end

return keep
