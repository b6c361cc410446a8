-- REPL commands that write a simulated session to a file: record and save.

local errors = require "neap.base.errors"
local save = require "neap.repl.save"

local record = { title = "Record and save", simulated = true }

record.usage = {
  { "record", "record \"bug.run\"", "write a recording of the run for `neap replay`",
    example = "record(os.tmpname())" },
  { "save", "save \"bug.lua\"", "save the session's input as a Lua script, or as a busted spec if "
    .. "the name ends in _spec.lua", example = "save(os.tmpname())" },
}

local SAVE_MESSAGES = {
  script = "saved the input as a script and verified that it reproduces this run",
  recording = "saved a recording, because the input alone does not reproduce this run",
}

local function check_path(path, command)
  if type(path) ~= "string" then
    errors.raise("%s: expected a file name, got %s", command, type(path))
  end
  return path
end

--- Defines the REPL commands record and save by calling `define(name, f)` for each.
function record.register(session, define)
  define("record", function(path)
    session.sim:record(check_path(path, "record"))
    return ("recording written; play it with: %s")
      :format(session.world.recorder:replay_command(path))
  end)
  define("save", function(path)
    check_path(path, "save")
    if not session.world.recorder then
      errors.raise("save: the simulation must be created with neap.sim { record = true }")
    end
    local method
    session.drive(function() method = save.write(session, path) end)
    return SAVE_MESSAGES[method]
  end)
end

return record
