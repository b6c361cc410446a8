-- Generates the C API reference (examples/reference/c-api.md) from the Doxygen comments of neap.h.
--
-- Only the subset of Doxygen that neap.h uses is supported. A comment that starts in the first
-- column documents the declaration after it, or the whole header if it has the tag @file.
-- Declarations are copied verbatim, including the comments on their members.

local c_api = {}

-- Converts the text between the comment delimiters to Markdown.
local function comment_markdown(comment)
  local lines, in_list = {}, false
  for line in (comment:gsub("\n %* ?", "\n"):match "^%s*(.-)%s*$" .. "\n"):gmatch "([^\n]*)\n" do
    local tag, rest = line:match "^@(%a+)%S*%s*(.*)"
    if tag == "param" or tag == "retval" then
      line = (in_list and "" or "\n") .. rest:gsub("^(%S+)%s*", "- `%1`: ")
    elseif tag == "return" or tag == "note" or tag == "see" then
      line = ("\n**%s:** %s"):format(tag == "return" and "Returns" or tag:gsub("^.", string.upper),
        rest)
    elseif tag == "code" or tag == "endcode" then
      line = tag == "code" and "```c" or "```"
    elseif tag == "file" or tag == "brief" then
      line = rest:gsub("^%S+%.h%s*", "")
    end
    if tag then in_list = tag == "param" or tag == "retval" end
    lines[#lines + 1] = line
  end
  return (table.concat(lines, "\n"):gsub("\n\n+", "\n\n"):gsub("^\n+", ""))
end

-- Returns the declaration that starts at position `at`, and the name that it declares.
local function declaration_at(source, at)
  local macro, name = source:match("^(#define ([%w_]+)[^\n]*)", at)
  if macro then return macro, name end
  local text = source:match("^[^;({]*{.-\n}[^;]*;", at) or source:match("^[^;]*;", at)
  return text:gsub("^NEAP_API ", ""), text:match "^(%l+ [%w_]+)%s*[{;]"
    or text:match "([%w_]+)%)?%(" or text:match "([%w_]+);$"
end

--- Generates Markdown with one section for each documented declaration.
---@param source string the contents of a C header
---@return string
function c_api.markdown(source)
  local out = {}
  source = "\n" .. source
  for comment, past in source:gmatch "\n/%*%*(%s.-)%*/()" do
    if not comment:find "@file" then
      local declaration, name = declaration_at(source, source:find("%S", past))
      out[#out + 1] = ("## `%s`\n\n```c\n%s\n```"):format(name, declaration)
    end
    out[#out + 1] = comment_markdown(comment)
  end
  return table.concat(out, "\n\n")
end

return c_api
