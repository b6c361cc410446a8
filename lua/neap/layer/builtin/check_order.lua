-- check_order: checks FIFO order and the absence of gaps, without a header.
--
-- Unlike check_fifo, it leaves the packets unchanged, works in a group in which some members lack
-- it, and can check each guarantee on its own. In return, it identifies a message only by its body.
--
-- Each sender lists the bodies that it sends, per destination, in a table that all members share.
-- The receiver keeps a position in that list, and moves it to the next occurrence of each body that
-- it delivers. The position is thus never ahead of the truth, and a body that occurs only before it
-- is a duplicate or out of order. A gap is reported only between two messages that are identified
-- for certain, and were sent and delivered in one view, or between two resets of a link.

local neap = require "neap"

local MAX_MESSAGES = 100000 -- Longer streams are not checked, which bounds the memory.
local KEY_BYTES = 64 -- Bodies that differ only after this many bytes count as equal.

-- Returns what identifies a message, or nil if it is not checked.
local function key_of(self, m)
  local is_checked = m.to and self.ucast_fifo or not m.to and self.mcast_fifo
  if not is_checked or m.oob or not m.reliable then return nil end
  local bytes = self.has_links and self:pack(m) or m.body -- A protocol's messages are often empty.
  return bytes and #bytes > 0 and bytes:sub(1, KEY_BYTES) .. #bytes or nil
end

local function stream_of(self, from, to)
  local streams, name = self:shared(), from .. " " .. (to or "")
  streams[name] = streams[name]
    or { count = 0, resets = 0, positions = {}, views = {}, receivers = {} }
  return streams[name]
end

-- self:view builds a table, which would take most of the time for a message.
local function epoch_of(self, stream)
  if self.view_id == nil then self.view_id = (self:view() or {}).id or false end
  return self.view_id or stream.resets
end

-- Returns the index of the first element of a sorted list that is greater than `value`.
local function first_after(list, value)
  local low, high = 1, #list + 1
  while low < high do
    local middle = math.floor((low + high) / 2)
    if list[middle] > value then high = middle else low = middle + 1 end
  end
  return low
end

local function check(self, m, key)
  local stream = stream_of(self, m.from_address, self.has_links and m.to or m.to_address)
  local positions = stream.positions[key]
  local last = stream.receivers[self:address()] or { position = 0 }
  if not positions then last.certain_in = nil end -- The debugger may have edited the body.
  if not positions or stream.count == MAX_MESSAGES then return end
  local index, kind = first_after(positions, last.position), m.to and "unicast" or "multicast"
  local position, view = positions[index], epoch_of(self, stream)
  self.checked = self.checked + 1
  if not position then
    return self:violation("%s's %s #%d is a duplicate or out of order, after #%d", m.from, kind,
      positions[#positions], last.position)
  end
  -- A member does not receive all of its own multicasts.
  local is_certain = index == #positions and stream.views[position] == view
    and m.from_address ~= self:address()
  local is_reliable = m.to and self.ucast_reliable or not m.to and self.mcast_reliable
  if is_reliable and is_certain and last.certain_in == view and position > last.position + 1 then
    self:violation("%s's %s #%d was delivered after a gap, expected #%d", m.from, kind, position,
      last.position + 1)
  end
  stream.receivers[self:address()] = { position = position, certain_in = is_certain and view }
end

local function switch(name, doc) return neap.param { name, default = true, doc = doc } end

return neap.layer "check_order" {
  doc = "Checks FIFO order and gaps by comparing message bodies, without a header.",
  attrs = {
    switch("mcast_fifo", "Check the order of multicasts."),
    switch("mcast_reliable", "With mcast_fifo: check multicasts for gaps."),
    switch("ucast_fifo", "Check the order of unicasts."),
    switch("ucast_reliable", "With ucast_fifo: check unicasts for gaps."),
    neap.param { "has_links", default = false,
      doc = "Unicasts go to fixed members: identify them by name, and also by their headers." },
    neap.counter { "checked", unit = "messages", doc = "Incoming messages that were checked." },
  },

  each_down = function(self, m)
    local key = key_of(self, m)
    local stream = key and stream_of(self, self:address(), self.has_links and m.to or m.to_address)
    if stream and stream.count < MAX_MESSAGES then
      stream.count = stream.count + 1
      stream.positions[key] = stream.positions[key] or {}
      table.insert(stream.positions[key], stream.count)
      stream.views[stream.count] = epoch_of(self, stream)
    end
    self:pass_down(m)
  end,

  event = function(self, e)
    if e.kind == "view" then self.view_id = nil end
    if e.kind ~= "connection_reset" or not self.has_links then return end
    local stream = stream_of(self, self:address(), e.peer)
    stream.resets = stream.resets + 1
  end,

  each_up = function(self, m)
    local key = key_of(self, m)
    if key and not m.replayed then check(self, m, key) end
    self:pass_up(m)
  end,
}
