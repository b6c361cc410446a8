-- Transfers an excerpt of a packet buffer (channel/packet_buffer.lua) from one member to another.
--
-- These requests of remote inspection (remote.lua) are tables:
--
--     { "switch", setting }    switches the buffer on or off, and returns its size
--     { "select", request }    copies an excerpt, and returns its description and the copy's id
--     { "read", id, offset }   returns the next chunk of that copy
--
-- The client does not trust the answers. It checks their types and sizes, and makes their text safe
-- for a terminal. Its functions take `ask`, which sends one request and returns the answer.

local C = require "neap.base.cdef"
local argument = require "neap.base.argument"
local errors = require "neap.base.errors"
local format = require "neap.base.format"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local packet_buffer = require "neap.channel.packet_buffer"
local time_slice = require "neap.base.time_slice"

local buffer_transfer = {}

local CHUNK_BYTES = 32000 -- Fits in a message even on a stack without fragmentation.
local MAX_COPIES = 4 -- Copies that are kept for clients; older ones are freed.
local COPY_LIFETIME = 30e9 -- Nanoseconds. A copy has plaintext, and its client may have given up.
local MAX_TEXT_BYTES = 200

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

local function expect(condition, what)
  if not condition then error(("its answer is malformed (%s)"):format(what), 0) end
end

local function check_number(value, what)
  expect(type(value) == "number" and value >= 0 and value < 2 ^ 63, what)
  return value
end

local function check_text(value, what)
  expect(type(value) == "string", what)
  return format.printable(value, MAX_TEXT_BYTES)
end

local function check_table(value, what)
  expect(type(value) == "table", what)
  return value
end

--- Switches a member's buffer. Raises an error if the answer is malformed.
---@param ask function
---@param setting? boolean|neap.SizeLike as for packet_buffer.set
---@return number bytes the size of the buffer, or 0 if it is off
function buffer_transfer.switch(ask, setting)
  local bytes = ask { "switch", setting }
  expect(argument.is_integer(bytes, 0, 2 ^ 32), "size")
  return bytes
end

--- Has a member copy an excerpt of its buffer. Raises an error if the answer is malformed.
---@param ask function
---@param request table as for packet_buffer.excerpt
---@return debug.Excerpt? excerpt nil if the buffer is off. It lacks `bytes`, but has their `size`,
---  the copy's `id`, and the member's `address`, `group`, `names`, `stack`, `layers` and `view`.
function buffer_transfer.select(ask, request)
  local answer = ask { "select", request }
  if answer == false then return nil end
  check_table(answer, "not a table")
  local excerpt = { truncated = answer.truncated == true, names = {}, layers = {} }
  for _, field in ipairs { "id", "size", "since", "oldest", "begins", "ends", "now", "ago" } do
    excerpt[field] = check_number(answer[field], field)
  end
  expect(excerpt.ends <= excerpt.now, "ends")
  -- An excerpt around an anchor is half as long again, and consists of whole blocks.
  expect(argument.is_integer(excerpt.size, 0,
    1.5 * request.history + 4 * C.NEAP_BUFFER_BLOCK_BYTES), "size")
  excerpt.address = check_text(answer.address, "address")
  for _, field in ipairs { "group", "stack", "view" } do
    if answer[field] ~= nil then excerpt[field] = check_text(answer[field], field) end
  end
  for address, name in keys.each(check_table(answer.names, "names")) do -- any order: a copy
    excerpt.names[check_text(address, "names")] = check_text(name, "names")
  end
  for index, name in ipairs(check_table(answer.layers, "layers")) do
    excerpt.layers[index] = check_text(name, "layers")
  end
  if answer.anchor ~= nil then
    local anchor = check_table(answer.anchor, "anchor")
    excerpt.anchor = { from = check_text(anchor.from, "anchor"),
      seqno = check_number(anchor.seqno, "anchor") }
  end
  return excerpt
end

--- Reads the copy that buffer_transfer.select has described into `excerpt.bytes`. Raises an error
--- if an answer is malformed.
---@param ask function
---@param excerpt debug.Excerpt
function buffer_transfer.read(ask, excerpt)
  local chunks = {}
  for offset = 0, math.max(excerpt.size - 1, 0), CHUNK_BYTES do
    local chunk = ask { "read", excerpt.id, offset }
    expect(type(chunk) == "string" and #chunk == math.min(CHUNK_BYTES, excerpt.size - offset),
      "length of a chunk")
    chunks[#chunks + 1] = chunk
  end
  excerpt.bytes = table.concat(chunks)
end

return buffer_transfer
