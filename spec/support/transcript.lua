-- Checks REPL transcripts. Lines that start with "neap> " are fed to `neap repl`; the other lines
-- are the expected output. The comparison ignores the values of numbers, which depend on timing,
-- as well as blank lines and column padding.

local build = require "support.build"

local transcript = {}

-- Splits a transcript into a list of input lines and the expected output.
local function split(text)
  local inputs, out = {}, {}
  for line in (text .. "\n"):gmatch "(.-)\n" do
    local input = line:match "^neap> (.*)$"
    if input then inputs[#inputs + 1] = input else out[#out + 1] = line end
  end
  return inputs, table.concat(out, "\n")
end

local function normalize(text)
  local lines = {}
  for line in (text .. "\n"):gmatch "(.-)\n" do
    line = line:gsub("%d[%d.]*", "1"):gsub("%s+$", ""):gsub("  +", "  ")
    if line ~= "" then lines[#lines + 1] = line end
  end
  return table.concat(lines, "\n")
end

--- Replays a transcript with `neap repl ARGS`, or with another command that opens a REPL. Raises
--- an error if the output differs.
function transcript.check(text, args, command)
  local inputs, expected = split(text)
  assert(#inputs > 0, "transcript has no input lines:\n" .. text)
  local path = build.write("transcript.txt", table.concat(inputs, "\n") .. "\n")
  local actual = build.run(("timeout 60 %s %s %s <%s"):format(build.neap, command or "repl",
    args or "", path))
  if normalize(actual) == normalize(expected) then return end
  error(("input:\n%s\n\nexpected:\n%s\n\nactual:\n%s"):format(table.concat(inputs, "\n"), expected,
    actual), 2)
end

--- Returns the code blocks of a Markdown file that start with the REPL prompt.
function transcript.blocks(path)
  local file, list = assert(io.open(path)), {}
  for block in file:read "*a":gmatch "```%a*\n(neap> .-)\n```" do list[#list + 1] = block end
  file:close()
  return list
end

return transcript
