-- write_file: all of a text into a file: true; or nil and why, also where the disk is full.

local fs = {}

function fs.write_file(path, text)
  local file, problem = io.open(path, "wb")
  if not file then return nil, problem end
  local _, unwritten = file:write(text)
  local _, unclosed = file:close()
  if unwritten or unclosed then return nil, ("%s: %s"):format(path, unwritten or unclosed) end
  return true
end

return fs
