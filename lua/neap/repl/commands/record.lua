-- The REPL command `record`, which writes a simulated session to a file.

local errors = require "neap.base.errors"

local record = { title = "Record", simulated = true }

record.usage = {
  { "record", "record \"bug.run\"", "write a recording of the run for `neap replay`",
    example = "record(os.tmpname())" },
}

--- Defines the REPL command `record` by calling `define(name, f)`.
function record.register(session, define)
  define("record", function(path)
    if type(path) ~= "string" then
      errors.raise("record: expected a file name, got %s", type(path))
    end
    session.sim:record(path)
    return ("recording written; play it with: %s")
      :format(session.world.recorder:replay_command(path))
  end)
end

return record
