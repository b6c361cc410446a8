-- Converts a C view to a Lua table.

local C = require "neap.base.cdef"
local ffi = require "ffi"
local message = require "neap.runtime.message"
local public = require "neap.base.public"
local quantity = require "neap.base.quantity"

local View = public.seal({}, "view")
local text = ffi.new "char[160]"

-- Returns a function that lists property(peer) for an array of peers.
local function lister(property)
  return function(peers, count)
    local list = {}
    for index = 1, count do list[index] = property(peers[index - 1]) end
    return list
  end
end

local names, addresses = lister(message.name), lister(message.address)
local ips, metadata = lister(message.ip), lister(message.metadata)

--- Members of a merged view that were together before the merge.
---@class neap.ViewPart
---@field members string[] Member names, in view order.
---@field addresses string[] Member addresses, in the same order.

--- The membership of a group at one point in time.
---@class neap.View
---@field id string The view id as text.
---@field number integer Sequence number of the view.
---@field creator string Address of the member that created the view.
---@field members string[] Member names, coordinator first.
---@field addresses string[] Member addresses, in the same order.
---@field ips (string|false)[] The IP address that each member advertises, without a port, in the
---  same order. An entry is false if its lookup timed out (gms.name_timeout).
---@field metadata (string|false)[] Each member's join option `metadata`, in the same order; "" if
---  it gave none or runs JGroups. An entry is false if its lookup timed out (gms.name_timeout).
---@field coordinator string Name of the first member.
---@field joined string[] Members that were not in the previous view.
---@field left string[] Members of the previous view that are not in this one.
---@field merged boolean The view is the result of a merge.
---@field parts neap.ViewPart[] The subgroups that merged; empty unless `merged`. Each member is in
---  one part, and all members see the same list. The part whose state should prevail is first.
---@field reunited string[] Members from which this member was separated until this merge. Their
---  multicasts from that time are not delivered.
---@field transitional? string[] With virtual synchrony, the members that come from this member's
---  previous view and have delivered the same multicasts in it, including this one. A recent
---  joiner is among them even if it has not fetched the application state yet.

--- Copies a view. The result does not refer to C memory.
---@param pointer ffi.cdata* struct neap_view
---@return neap.View view
return function(pointer)
  C.neap_view_text(pointer, text, ffi.sizeof(text))
  local view = {
    id = ffi.string(text),
    members = names(pointer.members, pointer.count),
    joined = names(pointer.joined, pointer.joined_count),
    left = names(pointer.left, pointer.left_count),
    merged = pointer.merged,
    parts = {},
    reunited = names(pointer.reunited, pointer.reunited_count),
    addresses = addresses(pointer.members, pointer.count),
    ips = ips(pointer.members, pointer.count),
    metadata = metadata(pointer.members, pointer.count),
    number = quantity.exact(pointer.number),
  }
  C.neap_addr_text(pointer.creator, text)
  view.creator = ffi.string(text)
  for index = 1, pointer.part_count do
    local part = pointer.parts[index - 1]
    view.parts[index] = {
      members = names(part.members, part.count),
      addresses = addresses(part.members, part.count),
    }
  end
  if pointer.transitional ~= nil then
    view.transitional = names(pointer.transitional, pointer.transitional_count)
  end
  view.coordinator = view.members[1]
  return setmetatable(view, View)
end
