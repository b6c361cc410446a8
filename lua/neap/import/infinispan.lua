-- Finds the JGroups stack in an Infinispan configuration.
--
--     <infinispan>
--       <jgroups>
--         <stack-file name="base" path="base.xml"/>
--         <stack name="mine" extends="base">
--           <TCPPING stack.combine="REPLACE" stack.position="MPING"/>
--         </stack>
--       </jgroups>
--       <cache-container><transport stack="mine"/></cache-container>
--     </infinispan>
--
-- A stack that the file does not define is one of Infinispan's own. Those are files in its jar,
-- which the user has to extract.

local fs = require "neap.base.fs"
local value = require "neap.jgroups.value"
local xml = require "neap.import.xml"

local infinispan = {}

local DEFAULT_STACK = "udp" -- Of a <transport> that names none.
local MAX_DEPTH = 10 -- Of stacks that extend each other; ends a cycle.

-- For each value of stack.combine that inserts, the new index relative to that of stack.position.
local INSERT_OFFSETS = { INSERT_AFTER = 1, INSERT_ABOVE = 1, INSERT_BEFORE = 0, INSERT_BELOW = 0 }

local function children(element, name)
  local found = {}
  for _, child in ipairs(element and element.children or {}) do
    if child.name == name then table.insert(found, child) end
  end
  return found
end

-- Returns the value that an attribute has if no variable is set.
local function text_of(element, name)
  local attribute = element and xml.attribute(element, name)
  return attribute and value.default_text(attribute.text)
end

-- Removes an attribute, which may have a namespace prefix, and returns its text.
local function take(element, name)
  for index, attribute in ipairs(element.attributes) do
    if attribute.name:match "[^:]*$" == name then
      return table.remove(element.attributes, index).text
    end
  end
end

local function index_of(protocols, name)
  for index, protocol in ipairs(protocols) do
    if xml.protocol_name(protocol.name) == xml.protocol_name(name) then return index end
  end
end

-- Applies one element of a <stack> to the list that it extends. Returns an error if it cannot.
local function apply(protocols, element, has_base)
  local action = take(element, "stack.combine") or has_base and "COMBINE" or "APPEND"
  local position = take(element, "stack.position") or element.name
  local index = index_of(protocols, position)
  if action == "APPEND" or action == "COMBINE" and not index then
    table.insert(protocols, element)
  elseif not (INSERT_OFFSETS[action] or action == "COMBINE" or action == "REPLACE"
    or action == "REMOVE") then
    return ("%s: %s: unknown stack.combine '%s'"):format(element.at, element.name, action)
  elseif not index then
    return ("%s: %s: the base stack has no %s"):format(element.at, element.name, position)
  elseif action == "COMBINE" then
    local base = protocols[index]
    for _, attribute in ipairs(element.attributes) do
      local _, existing = xml.attribute(base, attribute.name)
      base.attributes[existing or #base.attributes + 1] = attribute
    end
  elseif action == "REPLACE" then
    protocols[index] = element
  elseif action == "REMOVE" then
    table.remove(protocols, index)
  else
    table.insert(protocols, index + INSERT_OFFSETS[action], element)
  end
end

-- Reads a JGroups file that `at` refers to. Returns like infinispan.protocols.
local function read_stack_file(directory, name, at, advice)
  local path = name:find "^/" and name or directory .. name
  if fs.type(path) ~= "file" then path = directory .. name:match "[^/]*$" end
  if fs.type(path) ~= "file" then return nil, ("%s: %s"):format(at, advice) end
  local root, problem = xml.read(path)
  if not root then return nil, problem end
  local protocols, protocols_error = xml.protocols(root, path)
  return protocols, protocols_error, root
end

-- Returns the stack `name`, which `at` refers to, like infinispan.protocols.
local function resolve(jgroups, directory, name, at, depth)
  if depth > MAX_DEPTH then return nil, ("%s: the stack '%s' extends itself"):format(at, name) end
  for _, file in ipairs(children(jgroups, "stack-file")) do
    local path = text_of(file, "name") == name and text_of(file, "path")
    if path then
      return read_stack_file(directory, path, file.at,
        ("cannot find %s; copy it next to this file"):format(path))
    end
  end
  for _, stack in ipairs(children(jgroups, "stack")) do
    local base = text_of(stack, "extends")
    -- A stack may take the name of the built-in one that it extends.
    if text_of(stack, "name") == name and not (base == name and at == stack.at) then
      local protocols, problem, config = {}, nil, nil
      if base then
        protocols, problem, config = resolve(jgroups, directory, base, stack.at, depth + 1)
      end
      for _, element in ipairs(stack.children) do
        problem = problem or apply(protocols, element, base ~= nil)
        if not problem and #protocols > xml.MAX_PROTOCOLS then
          problem = ("%s: more than %d protocols"):format(element.at, xml.MAX_PROTOCOLS)
        end
      end
      problem = problem or not protocols[1] and stack.at .. ": the stack has no protocols" or nil
      return not problem and protocols or nil, problem, config
    end
  end
  local file = ("default-jgroups-%s.xml"):format(name)
  return read_stack_file(directory, file, at, ("the stack '%s' is not defined here. If it is "
    .. "built into Infinispan, extract it next to this file: unzip -j infinispan-core-*.jar '*/%s'")
    :format(name, file))
end

--- Lists the protocols of the stack that the transport uses, or else of the only stack.
---@param root import.Element <infinispan>
---@param path string its file
---@return import.Element[]? protocols from the transport upwards
---@return string? error
---@return import.Element? config the <config> that the stack is based on, if any
function infinispan.protocols(root, path)
  local jgroups = children(root, "jgroups")[1]
  local transport = children(children(root, "cache-container")[1], "transport")[1]
  local defined, name = jgroups and jgroups.children or {}, text_of(transport, "stack")
  if not name and transport and not xml.attribute(transport, "stack") then name = DEFAULT_STACK end
  name = name or #defined == 1 and text_of(defined[1], "name")
  if not name then
    return nil, root.at .. ': no stack is selected; name one in <transport stack="NAME"/>'
  end
  return resolve(jgroups, path:match "^.*/" or "", name, (transport or root).at, 1)
end

return infinispan
