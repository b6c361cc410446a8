-- Describes whether the members agree on an exposed value, for the REPL command `all`:
--
--     stock.left.tea  228 at n1 n2 n4; 227 at n3
--     n5: timed out after 2s
--
-- Tables are compared key by key. A table that was cut says nothing about the keys that it lacks.

local exposed = require "neap.channel.exposed"
local format = require "neap.base.format"
local keys = require "neap.base.keys"
local layer_state = require "neap.layer.state"
local show = require "neap.repl.show"

local MAX_DIFFERENCES, MAX_VALUE_BYTES = 20, 300 -- About one screen.

---@class MemberValue
---@field name string
---@field value any
---@field is_cut? boolean the value, or a part of it, was cut

-- Returns a text such as "227 at n3" for each distinct value, with the most frequent first.
local function list_values(members)
  local groups, texts = {}, {}
  for _, member in ipairs(members) do
    local at = 1
    while groups[at] and not keys.deep_equal(groups[at].value, member.value) do at = at + 1 end
    groups[at] = groups[at] or { value = member.value, position = at }
    table.insert(groups[at], member.name)
  end
  table.sort(groups, function(a, b) return #a > #b or #a == #b and a.position < b.position end)
  for index, group in ipairs(groups) do
    local to_line = groups[2] and type(group.value) == "cdata" and tostring or show.line -- 1 or 1LL
    texts[index] = format.printable(to_line(group.value), MAX_VALUE_BYTES) .. " at "
      .. format.names(group)
  end
  return texts
end

-- Appends a row for each path at which the members differ, up to one more than the limit.
local function add_differences(rows, path, members)
  local all_keys, is_equal, are_tables = {}, true, true
  for _, member in ipairs(members) do
    is_equal = is_equal and keys.deep_equal(member.value, members[1].value)
    are_tables = are_tables and type(member.value) == "table"
  end
  if is_equal then return end
  if not are_tables then
    local values = table.concat(list_values(members), "; ")
    return table.insert(rows, { exposed.format_path(path), values })
  end
  for _, member in ipairs(members) do
    for key in keys.each(member.value) do -- any order: builds a set
      if not (member.is_cut and key == layer_state.CUT) then all_keys[key] = true end
    end
  end
  for _, key in ipairs(keys.sorted(all_keys)) do
    if #rows > MAX_DIFFERENCES then return end
    local known = {}
    for _, member in ipairs(members) do
      local value = member.value[key]
      if value ~= nil or not (member.is_cut and member.value[layer_state.CUT]) then
        table.insert(known, { name = member.name, value = value, is_cut = member.is_cut })
      end
    end
    add_differences(rows, exposed.extend(path, key), known)
  end
end

--- Compares the members' values.
---@param path any[] where they were read
---@param members MemberValue[] at least one
---@return string[] lines
return function(path, members)
  local rows, cut = {}, {}
  for _, member in ipairs(members) do cut[#cut + 1] = member.is_cut and member.name or nil end
  add_differences(rows, path, members)
  local lines = {}
  if rows[1] and rows[1][1] ~= exposed.format_path(path) then
    lines[1] = format.columns { unpack(rows, 1, math.min(#rows, MAX_DIFFERENCES)) }
    lines[2] = #rows > MAX_DIFFERENCES and "  ... and more differences" or nil
  elseif path[2] and not rows[1] and members[1].value == nil then
    lines[1] = "no member that answered has " .. exposed.format_path(path)
  elseif rows[1] or not cut[1] then
    lines = list_values(members)
  end
  if not cut[1] then return lines end
  table.insert(lines, ("%s was cut at %s, so only a part was compared; compare a smaller part or a "
    .. "checksum"):format(exposed.format_path(path), format.names(cut)))
  return lines
end
