-- Transfers an excerpt of a packet buffer (channel/packet_buffer.lua) from one member to another.
--
-- These requests of remote inspection (remote.lua) are tables:
--
--     { "switch", setting }    switches the buffer on or off, and returns its size
--     { "select", request }    copies an excerpt, and returns its description and the copy's id
--     { "read", id, offset }   returns the next chunk of that copy
--
-- The client does not trust the answers. Its functions take ask(request, shape), which sends one
-- request, and returns the checked answer or raises an error.

local C = require "neap.base.cdef"
local errors = require "neap.base.errors"
local introspect = require "neap.runtime.introspect"
local packet_buffer = require "neap.channel.packet_buffer"
local shape = require "neap.base.shape"
local time_slice = require "neap.base.time_slice"

local buffer_transfer = {}

local CHUNK_BYTES = 32000 -- Fits in a message even on a stack without fragmentation.
local MAX_COPIES = 4 -- Copies that are kept for clients; older ones are freed.
local COPY_LIFETIME = 30e9 -- Nanoseconds. A copy has plaintext, and its client may have given up.

--- The largest `history` of a request, in bytes.
buffer_transfer.MAX_EXCERPT_BYTES = 2 ^ 22

-- ---- Server -------------------------------------------------------------------------------------

--- The functions that answer the requests, by name. Each takes the channel and the arguments.
local handlers = {}
buffer_transfer.handlers = handlers

-- By channel, the copies that clients have yet to read: a list of `{ id, bytes, freed }`, oldest
-- first. `freed` is a waiter. It leads back to the channel, so only the coroutines that wait for
--- it keep a list alive.
local copies_of = setmetatable({}, { __mode = "kv" })
local last_id = 0

local function free_copy(copies, copy)
  for index, other in ipairs(copies) do
    if other == copy then table.remove(copies, index) end
  end
  copy.bytes = nil
  copy.freed.wake()
end

local function add_copy(channel, bytes)
  local world, copies = introspect.world(channel), copies_of[channel] or {}
  copies_of[channel], last_id = copies, last_id + 1
  if #copies == MAX_COPIES then free_copy(copies, copies[1]) end
  local copy = { id = last_id, bytes = bytes, freed = world:waiter() }
  copies[#copies + 1] = copy
  world:spawn(function()
    world:wait(copy.freed, COPY_LIFETIME)
    free_copy(copies, copy)
  end)
  return copy.id
end

-- Returns the member's physical address, the names that it knows by address of either kind, and the
-- group's address if it uses IP multicast.
local function describe_addresses(channel)
  local layers, view, names = channel.stack:layers(), introspect.newest_view(channel), {}
  for index, address in ipairs(view and view.addresses or {}) do
    names[address] = view.members[index]
  end
  local transport = channel.stack[layers[#layers]]
  for _, entry in ipairs(transport:list_addresses()) do
    names[entry.physical_address] = tostring(entry.member)
  end
  local status = transport:status()
  names[status.physical_address], names[status.local_address] = channel.name, channel.name
  return status.physical_address, names, status.multicast and transport.group or nil
end

function handlers.switch(channel, setting)
  local bytes, copies = packet_buffer.set(channel, setting), copies_of[channel] or {}
  while bytes == 0 and copies[1] do free_copy(copies, copies[1]) end
  return bytes
end

function handlers.select(channel, request)
  local world, view = introspect.world(channel), introspect.newest_view(channel)
  request.history = math.max(1, math.min(request.history, buffer_transfer.MAX_EXCERPT_BYTES))
  local excerpt = time_slice.run(world, packet_buffer.excerpt, channel, request)
  if not excerpt then return false end
  excerpt.id, excerpt.size, excerpt.bytes = add_copy(channel, excerpt.bytes), #excerpt.bytes, nil
  excerpt.address, excerpt.names, excerpt.group = describe_addresses(channel)
  excerpt.stack, excerpt.layers = introspect.description(channel).name, channel.stack:layers()
  excerpt.view = view and view.id
  return excerpt
end

function handlers.read(channel, id, offset)
  local copies = copies_of[channel] or {}
  for _, copy in ipairs(copies) do
    if copy.id == id then
      local chunk = copy.bytes:sub(offset + 1, offset + CHUNK_BYTES)
      if offset + CHUNK_BYTES >= #copy.bytes then free_copy(copies, copy) end
      return chunk
    end
  end
  errors.raise "its copy of the packet buffer has expired, or too many clients are reading"
end

-- ---- Client -------------------------------------------------------------------------------------

local number, text, optional = shape.range(0, 2 ^ 63), shape.text, shape.optional

-- Returns the shape of the answer to "select".
local function excerpt_shape(history)
  -- An excerpt around an anchor is half as long again, and consists of whole blocks.
  local max_size = math.ceil(1.5 * history + 4 * C.NEAP_BUFFER_BLOCK_BYTES)
  local fields = shape.record { id = number, size = shape.integer(0, max_size), since = number,
    oldest = number, begins = number, ends = number, now = number, ago = number,
    truncated = shape.flag, anchor = optional(shape.record { from = text, seqno = number }),
    address = text, group = optional(text), stack = optional(text), view = optional(text),
    names = shape.map(text, text), layers = shape.list(text, C.NEAP_LAYERS_MAX) }
  local excerpt = shape.where(fields, "an excerpt of the past", function(copy)
    return copy.ends <= copy.now
  end)
  return function(answer, path) return answer ~= false and excerpt(answer, path) or nil end
end

--- Switches a member's buffer. Raises an error if the answer is malformed.
---@param ask function
---@param setting? boolean|neap.SizeLike as for packet_buffer.set
---@return number bytes the size of the buffer, or 0 if it is off
function buffer_transfer.switch(ask, setting)
  return ask({ "switch", setting }, shape.integer(0, 2 ^ 32))
end

--- Has a member copy an excerpt of its buffer. Raises an error if the answer is malformed.
---@param ask function
---@param request table as for packet_buffer.excerpt
---@return debug.Excerpt? excerpt nil if the buffer is off. It lacks `bytes`, but has their `size`,
---  the copy's `id`, and the member's `address`, `group`, `names`, `stack`, `layers` and `view`.
function buffer_transfer.select(ask, request)
  return ask({ "select", request }, excerpt_shape(request.history))
end

--- Reads the copy that buffer_transfer.select has described into `excerpt.bytes`. Raises an error
--- if an answer is malformed.
---@param ask function
---@param excerpt debug.Excerpt
function buffer_transfer.read(ask, excerpt)
  local chunks = {}
  for offset = 0, math.max(excerpt.size - 1, 0), CHUNK_BYTES do
    local length = math.min(CHUNK_BYTES, excerpt.size - offset)
    local chunk = shape.where(shape.string, length .. " bytes", function(s) return #s == length end)
    chunks[#chunks + 1] = ask({ "read", excerpt.id, offset }, chunk)
  end
  excerpt.bytes = table.concat(chunks)
end

return buffer_transfer
