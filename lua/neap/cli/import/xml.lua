-- Reads the protocols of a JGroups XML configuration, with its includes.
--
-- A document type declaration is refused. Without one there are no entities, so the input cannot
-- expand or name other files.

local fs = require "neap.base.fs"
local keys = require "neap.base.keys"
local lxp = require "lxp"
local value = require "neap.stack.jgroups.value"

---@class import.Element
---@field name string
---@field at string "file:line"
---@field attributes { name: string, text: string, at: string }[] in the order of the file
---@field children import.Element[]

local xml = {}

local MAX_BYTES = 256 * 1024 -- The configurations in the JGroups jar have less than 4 kB.

-- The limit on the protocols of a configuration. Those in the JGroups jar have fewer than 20.
local MAX_PROTOCOLS = 100

local function read_file(path)
  local file, open_error = io.open(path, "rb")
  if not file then return nil, open_error end
  local text, read_error = file:read(MAX_BYTES + 1)
  file:close()
  if read_error then return nil, ("%s: %s"):format(path, read_error) end
  if text and #text > MAX_BYTES then
    return nil, ("%s: too large for a configuration (over %d bytes)"):format(path, MAX_BYTES)
  end
  return text or ""
end

-- Expat gives only the position of an element, so the lines of its attributes are counted here.
local function new_element(path, text, parser, name, attributes)
  local line, _, offset = parser:pos()
  local element = { name = name, at = ("%s:%d"):format(path, line), attributes = {}, children = {} }
  for index, key in ipairs(attributes) do
    local before, after = text:match("^([^=]*)=%s*()", offset)
    if before then -- Otherwise the encoding is not based on ASCII.
      local last = text:find(text:sub(after, after), after + 1, true) or after
      line = line + select(2, before:gsub("\n", ""))
      offset = last + 1
    end
    element.attributes[index] =
      { name = key, text = attributes[key], at = ("%s:%d"):format(path, line) }
    if before then line = line + select(2, text:sub(after, offset - 1):gsub("\n", "")) end
  end
  return element
end

-- Blanks the comments but keeps their lines. Unlike XML, JGroups accepts a comment inside a tag or
-- another comment, and "--" within it. Returns nil and an error if one is not closed.
local function strip_comments(path, text)
  local parts, depth, copied, opened_at, at = {}, 0, 0, nil, text:find "[<-]"
  while at do
    local opened = text:match("^<%s*!%s*%-%s*%-()", at)
    local closed = depth > 0 and text:match("^%-%s*%-%s*>()", at)
    if opened and depth == 0 then opened_at = at end
    depth = depth + (opened and 1 or closed and -1 or 0)
    if closed and depth == 0 then
      table.insert(parts, text:sub(copied + 1, opened_at - 1) .. " "
        .. text:sub(opened_at, closed - 1):gsub("[^\n]", ""))
      copied = closed - 1
    end
    at = text:find("[<-]", opened or closed or at + 1)
  end
  if depth == 0 then return table.concat(parts) .. text:sub(copied + 1) end
  return nil, ("%s:%d: malformed XML: the comment is not closed"):format(path,
    select(2, text:sub(1, opened_at):gsub("\n", "")) + 1)
end

-- Returns the root element of a document, or nil and an error.
local function parse(path, source)
  local text, comment_error = strip_comments(path, source)
  if not text then return nil, comment_error end
  local open, doctype_line = { { children = {} } }, nil
  local parser = lxp.new {
    StartDoctypeDecl = function(parser)
      doctype_line = parser:pos()
      parser:stop()
    end,
    StartElement = function(parser, name, attributes)
      local element = new_element(path, text, parser, name, attributes)
      table.insert(open[#open].children, element)
      table.insert(open, element)
    end,
    EndElement = function() table.remove(open) end,
  }
  -- Expat knows few encodings, and not windows-1252, but ASCII reads the same in the others.
  if not text:find "[%z\128-\255]" then parser:setencoding "US-ASCII" end
  local ok, problem, line = parser:parse(text)
  if ok then ok, problem, line = parser:parse() end
  if doctype_line then
    return nil, ("%s:%d: a DOCTYPE and its entities are not allowed"):format(path, doctype_line)
  end
  if ok then return open[1].children[1] end
  return nil, ("%s:%d: malformed XML: %s"):format(path, line, problem)
end

--- Returns an attribute of an element, or nil.
---@param element import.Element
---@param name string
---@return { name: string, text: string, at: string }? attribute
---@return integer? index
function xml.attribute(element, name) return keys.find_named(element.attributes, name) end

-- Returns the protocols that an <include> stands for, or nil and an error. Its other attributes
-- override theirs.
local function read_include(include, directory)
  local file = xml.attribute(include, "file")
  local name = file and value.default_text(file.text)
  if not name then return nil, include.at .. ": include: expected a file name with a default" end
  local path = name:find "^/" and name or directory .. name
  if fs.type(path) == "other" then
    return nil, ("%s: cannot include %s: not a regular file"):format(include.at, path)
  end
  local text, problem = read_file(path)
  if not text then
    return nil, ("%s: cannot include %s; if it is in the JGroups jar, extract it with unzip")
      :format(include.at, problem)
  end
  local root, parse_error = parse(path, text)
  if not root then return nil, parse_error end
  local protocols = root.name == "config" and root.children or { root }
  for _, protocol in ipairs(protocols) do
    if protocol.name == "include" then return nil, protocol.at .. ": includes cannot be nested" end
    for _, override in ipairs(include.attributes) do
      local _, index = xml.attribute(protocol, override.name)
      if override ~= file then protocol.attributes[index or #protocol.attributes + 1] = override end
    end
  end
  return protocols
end

--- Reads a file.
---@param path string
---@return import.Element? root
---@return string? error starts with the file and, if it is known, the line
function xml.read(path)
  local text, read_error = read_file(path)
  if not text then return nil, read_error end
  return parse(path, text)
end

--- Lists the protocols of a configuration.
---@param root import.Element
---@param path string its file
---@return import.Element[]? protocols from the transport upwards
---@return string? error
function xml.protocols(root, path)
  if root.name:lower() ~= "config" then
    return nil, ("%s: the root element must be <config>, got <%s>"):format(root.at, root.name)
  end
  local protocols = {}
  for index, child in ipairs(root.children) do
    local list, problem = { child }, nil
    if child.name == "include" then list, problem = read_include(child, path:match "^.*/" or "") end
    if not list then return nil, problem end
    if math.max(index, #protocols + #list) > MAX_PROTOCOLS then
      return nil, ("%s: more than %d protocols or includes"):format(child.at, MAX_PROTOCOLS)
    end
    for _, protocol in ipairs(list) do protocols[#protocols + 1] = protocol end
  end
  if not protocols[1] then return nil, root.at .. ": the configuration has no protocols" end
  return protocols
end

--- Returns the name of a protocol within org.jgroups.protocols.
---@param name string of an element
function xml.protocol_name(name) return (name:gsub("^org%.jgroups%.protocols%.", "")) end

return xml
