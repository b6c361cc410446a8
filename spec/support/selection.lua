-- Tells from the text of a spec file that it has no case with certain tags, so that the runner need
-- not start a process for it. project/runner_spec.lua compares the answers with those of busted.
--
-- A block is a line that calls `describe` or `it`, with the lines below it that are indented more.
-- A tag counts only in the literal text at the start of a title, so any doubt selects the file.

local selection = {}

-- Returns the lines of code in `text` that are outside the blocks with one of the tags.
local function remove_blocks(text, tags)
  local kept, removed_indent = {}, nil
  for indent, line in text:gmatch "( *)([^\n]+)" do
    if removed_indent and #indent <= removed_indent then removed_indent = nil end
    local title = line:match '^describe%(+(%b"")' or line:match '^it%(+(%b"")' or ""
    for _, tag in ipairs(tags) do
      if not removed_indent and title:find("#" .. tag .. "%f[%W]") then removed_indent = #indent end
    end
    if not removed_indent and not line:find "^%-%-" then table.insert(kept, line) end
  end
  return "\n" .. table.concat(kept, "\n")
end

--- Returns false if no case of a spec file has all the tags `required`, and none of `excluded`.
---@param text string
---@param required string[]
---@param excluded string[]
---@return boolean
function selection.may_have_case(text, required, excluded)
  local code = remove_blocks(text, excluded)
  for _, tag in ipairs(required) do
    if not code:find("#" .. tag) then return false end
  end
  -- A file without any `it` must run, so that busted reports what is wrong with it.
  return code:find "[%s(]it[(),]" ~= nil or not ("\n" .. text):find "[%s(]it[(),]"
end

return selection
