-- A key file with fixed keys, for simulations that a seed must reproduce.

local build = require "support.build"

local key_file = {}

--- Replaces the file's contents with the keys `first` to `last`, of six, and returns its path.
function key_file.write(first, last)
  local lines = {}
  for line in io.lines "spec/support/fixtures/swarm.keys" do
    lines[#lines + 1] = line:match "^%x+ .*"
  end
  local path = build.write("fixed.keys", table.concat(lines, "\n", first, last) .. "\n")
  os.execute("chmod 600 " .. path)
  return path
end

return key_file
