-- The encoding of a replica's snapshots, which are written and read in chunks.
--
-- A snapshot is a sequence of values. Each begins with `number * KINDS + kind` in LEB128:
--
--     kind        number                   followed by
--     CONSTANT    0 nil, 1 false, 2 true
--     INTEGER     the value
--     STRING      length                   the bytes
--     SERIALIZED  length                   any other scalar, as base/serialize.lua writes it
--     TABLE       count of entries         key, value, key, value, ..., sorted by key
--     REFERENCE   n                        nothing; it is the nth TABLE within the outermost one
--
-- References keep shared tables and cycles. Tables are traversed without recursion, so a linked
-- list may have any length. Whatever would not come back as it was is refused.
--
-- The writer also hashes the values. A table enters the hash of its parent with its own hash, as
-- in a Merkle tree, so equal values have equal hashes whether or not they share tables. That
-- matters for a constant table that `apply` stores: a member that has restored a snapshot has both
-- the constant and its copy. A table from which a cycle can be reached has no such hash; see
-- hash_cyclic_tables.

local ByteMap = require "neap.replication.byte_map"
local C = require "neap.base.cdef"
local buffer = require "string.buffer"
local clear_table = require "table.clear"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local serialize = require "neap.base.serialize"

local snapshot = {}

local CONSTANT, INTEGER, STRING, SERIALIZED, TABLE, REFERENCE, KINDS = 0, 1, 2, 3, 4, 5, 8
local CONSTANTS = { [0] = nil, false, true }
local INTEGER_LIMIT = 2 ^ 53 / KINDS
local MAX_HEAD_BYTES = 8
-- Each of these takes a few milliseconds, after which the writer lets the event loop run.
local CHUNK_BYTES, CHUNK_KEYS = 65536, 4096
-- Each round follows cycles one reference further, and costs a pass over them. A guess.
local MAX_ROUNDS = 16
local MAX_PATH_KEYS = 20 -- In an error message.
local KEY_TYPES = { boolean = true, number = true, string = true }

local byte_pointer = ffi.typeof "const char *"

-- ---- Sorting ------------------------------------------------------------------------------------

local function merge(left, right, pause)
  local merged, l, r = {}, 1, 1
  for index = 1, #left + #right do
    if right[r] == nil or left[l] ~= nil and keys.precedes(left[l], right[r]) then
      merged[index], l = left[l], l + 1
    else
      merged[index], r = right[r], r + 1
    end
    if index % CHUNK_KEYS == 0 then pause() end
  end
  return merged
end

-- Like keys.sorted, but a merge sort that calls `pause` between its steps.
local function sorted_keys(t, pause)
  local run, runs = {}, {}
  for key in keys.each(t) do -- any order: sorted below
    run[#run + 1] = key
    if #run == CHUNK_KEYS then
      table.sort(run, keys.precedes)
      runs[#runs + 1], run = run, {}
      pause()
    end
  end
  table.sort(run, keys.precedes)
  while runs[1] do
    table.insert(runs, run)
    run = merge(table.remove(runs, 1), table.remove(runs, 1), pause)
  end
  return run
end

-- Returns n if the keys are 1 to n. They then need neither sorting nor memory.
local function list_length(t, pause)
  local length = 0
  for _ in keys.each(t) do -- any order: only counts
    length = length + 1
    if t[length] == nil then return nil end
    if length % CHUNK_KEYS == 0 then pause() end
  end
  return length
end

-- ---- Writing ------------------------------------------------------------------------------------

local Writer = {}
Writer.__index = Writer

--- Creates a writer. Its methods yield if these functions do, and pass their errors on.
---@param write fun(chunk: string)
---@param pause fun() lets the event loop run
function snapshot.writer(write, pause)
  return setmetatable({ write = write, pause = pause, buffer = buffer.new(), hash = 0 }, Writer)
end

local function write_if_full(self)
  if #self.buffer < CHUNK_BYTES then return end
  self.write(self.buffer:get())
  self.pause()
end

local function write_head(self, head)
  local bytes, length = self.buffer:reserve(MAX_HEAD_BYTES), 0
  while head >= 128 do
    bytes[length], length = 128 + head % 128, length + 1
    head = math.floor(head / 128)
  end
  bytes[length] = head
  self.buffer:commit(length + 1)
  write_if_full(self)
end

local function add_to_hash(self, number, bytes, length)
  self.hash = C.neap_bind_hash(self.hash, number, bytes or "", length or 0)
end

local function put_head(self, kind, number)
  add_to_hash(self, number * KINDS + kind)
  write_head(self, number * KINDS + kind)
end

local function put_text(self, kind, text)
  local length = #text
  put_head(self, kind, length)
  for offset = 0, length - 1, CHUNK_BYTES do
    local part = ffi.cast(byte_pointer, text) + offset
    local part_length = math.min(length - offset, CHUNK_BYTES)
    add_to_hash(self, 0, part, part_length)
    self.buffer:putcdata(part, part_length)
    write_if_full(self)
  end
end

-- Returns false if the value has no encoding.
local function put_scalar(self, value)
  local kind = type(value)
  if kind == "string" then
    put_text(self, STRING, value)
  elseif kind == "number" and value % 1 == 0 and 1 / value > 0 and value < INTEGER_LIMIT then
    put_head(self, INTEGER, value) -- The division excludes -0 too.
  elseif kind == "nil" or kind == "boolean" then
    put_head(self, CONSTANT, kind == "nil" and 0 or value and 2 or 1)
  else
    local text = serialize.write(value)
    if not text then return false end
    put_text(self, SERIALIZED, text)
  end
  return true
end

-- Raises an error about the value that is being written in the table of `frame`.
local function refuse(frame, problem, ...)
  local path = ""
  for _ = 1, MAX_PATH_KEYS do
    if not frame then break end
    local key = frame.key
    local literal = type(key) == "string" and ("%q"):format(key) or tostring(key)
    path = (keys.is_name(key) and "." .. key or "[" .. literal .. "]") .. path
    frame = frame.parent
  end
  error(("snapshot()%s%s %s, which a snapshot cannot keep; return only booleans, numbers, strings "
    .. "and plain tables, and rebuild the rest in restore")
    :format(frame and "[...]" or "", path, problem:format(...)), 0)
end

-- Writes the head of a table, and returns the frame that tracks its entries.
local function begin_table(self, parent, t, id)
  if debug.getmetatable(t) then refuse(parent, "has a metatable") end
  local frame = { parent = parent, parent_hash = self.hash, table = t, id = id,
    length = list_length(t, self.pause), at = 0 }
  frame.keys = not frame.length and sorted_keys(t, self.pause)
  frame.length = frame.length or #frame.keys
  self.hash = 0
  put_head(self, TABLE, frame.length)
  return frame
end

-- Returns one hash for the tables that lead to cycles. `hashes` covers the rest of their contents,
-- and the references between them go from sources[n] to targets[n].
--
-- Each round mixes the hashes of the targets into those of the sources, until that tells no further
-- tables apart (Moore, "Gedanken-experiments on sequential machines", 1956). The result covers the
-- outermost table and the set of distinct hashes, neither of which depends on sharing. MAX_ROUNDS
-- hides the length, order and number of runs of equal tables that are longer than that.
local function hash_cyclic_tables(hashes, sources, targets, pause)
  local mixed, seen, count, sum = {}, {}, nil, nil
  for _ = 1, MAX_ROUNDS do
    for id = 1, #hashes do mixed[id] = hashes[id] end
    for n, id in ipairs(sources) do
      mixed[id] = C.neap_bind_hash(mixed[id], hashes[targets[n]], "", 0)
      if n % CHUNK_KEYS == 0 then pause() end
    end
    local previous_count = count
    hashes, mixed, count, sum = mixed, hashes, 0, 0
    clear_table(seen)
    for n, id in ipairs(sources) do
      local hash = hashes[id]
      if not seen[hash] then seen[hash], count, sum = true, count + 1, (sum + hash) % 2 ^ 52 end
      if n % CHUNK_KEYS == 0 then pause() end
    end
    if count == previous_count then break end
  end
  return C.neap_bind_hash(hashes[1], sum, "", 0)
end

-- Adds the table with this id to the hash of the table of `frame`.
local function hash_reference(self, graph, frame, id)
  local is_open = not graph.hashes[id]
  if not (is_open or graph.is_cyclic[id]) then return add_to_hash(self, graph.hashes[id]) end
  add_to_hash(self, REFERENCE)
  graph.is_cyclic[frame.id] = true
  table.insert(graph.sources, frame.id)
  table.insert(graph.targets, id)
end

-- Hashes a table whose entries have all been written, and returns the frame of its parent. The hash
-- of an outermost table does not depend on the values before it, and is kept for snapshot.freeze.
local function end_table(self, graph, frame)
  graph.hashes[frame.id], self.hash = self.hash, frame.parent_hash
  if frame.parent then
    hash_reference(self, graph, frame.parent, frame.id)
    return frame.parent
  end
  self.table_hash = graph.is_cyclic[frame.id]
    and hash_cyclic_tables(graph.hashes, graph.sources, graph.targets, self.pause)
    or graph.hashes[frame.id]
  add_to_hash(self, self.table_hash)
end

local function check_single(...)
  if select("#", ...) > 0 and next { ... } then
    error("snapshot() returns several values; return one table instead", 0)
  end
end

--- Writes a value, which must not change meanwhile. Raises an error with the path of any part that
--- has no encoding, or if there is a further value.
function Writer:put(value, ...)
  check_single(...)
  if type(value) ~= "table" and put_scalar(self, value) then return end
  local ids, count, frame = {}, 0, nil
  local graph = { hashes = {}, is_cyclic = {}, sources = {}, targets = {} } -- The first two by id.
  while true do
    if type(value) ~= "table" then
      if not put_scalar(self, value) then refuse(frame, "is a %s", type(value)) end
    elseif ids[value] then
      hash_reference(self, graph, frame, ids[value])
      write_head(self, ids[value] * KINDS + REFERENCE)
    else
      count = count + 1
      frame = begin_table(self, frame, value, count)
      ids[value], graph.hashes[count], graph.is_cyclic[count] = count, false, false
    end
    while frame and frame.at == frame.length do frame = end_table(self, graph, frame) end
    if not frame then return end
    frame.at = frame.at + 1
    local key = not frame.keys and frame.at or frame.keys[frame.at]
    frame.key = key
    if not KEY_TYPES[type(key)] then refuse(frame.parent, "has a %s as a key", type(key)) end
    put_scalar(self, key)
    value = frame.table[key]
  end
end

--- Writes the last chunk of the values so far.
---@return integer hash of all the values, below 2^52
function Writer:finish()
  if #self.buffer > 0 then self.write(self.buffer:get()) end
  return self.hash
end

--- Encodes a value now, so that it may change before it is written. Raises errors like Writer:put.
---@param chunks table an empty ByteMap, which keeps the encoding until it is written
---@param pause fun() lets the event loop run
---@return fun(writer: table) put has the effect that `writer:put(value)` has now; call it once
function snapshot.freeze(chunks, pause, value, ...)
  check_single(...)
  if type(value) ~= "table" then return function(writer) writer:put(value) end end
  local function keep(chunk) chunks:set(ByteMap.tag((chunks:size())), chunk) end
  local encoder = snapshot.writer(keep, pause)
  encoder:put(value)
  encoder:finish()
  return function(writer)
    writer:finish()
    for key, chunk in chunks:each "" do
      chunks:set(key, nil)
      writer.write(chunk)
    end
    add_to_hash(writer, encoder.table_hash)
  end
end

-- ---- Reading ------------------------------------------------------------------------------------

local Reader = {}
Reader.__index = Reader

local function check(condition) return condition or error("it is malformed", 0) end

--- Creates a reader.
---@param load fun(reader: table): any reads all values; it is suspended while they have not arrived
function snapshot.reader(load)
  return setmetatable({ buffer = buffer.new(), loader = errors.new_coroutine(load) }, Reader)
end

--- Passes the next chunk to `load`. Raises an error if that does, or has read all values already.
function Reader:feed(chunk)
  check(coroutine.status(self.loader) == "suspended")
  self.buffer:put(chunk)
  local ok, result = coroutine.resume(self.loader, self)
  if not ok then error(errors.traceback(result, self.loader), 0) end
  self.result = result
end

--- Returns the result of `load` after the last chunk. Raises an error if the lengths do not match.
function Reader:finish()
  check(coroutine.status(self.loader) == "dead" and #self.buffer == 0)
  return self.result
end

local function take(self, length)
  while #self.buffer < length do coroutine.yield() end
  local bytes = self.buffer:ref()
  self.buffer:skip(length)
  return bytes
end

local function read_head(self)
  local head, scale = 0, 1
  repeat
    check(scale < 128 ^ MAX_HEAD_BYTES)
    local byte = take(self, 1)[0]
    head, scale = head + byte % 128 * scale, scale * 128
  until byte < 128
  return head % KINDS, math.floor(head / KINDS)
end

local function read_scalar(self, kind, number)
  if kind == INTEGER then return number end
  if kind == CONSTANT then return CONSTANTS[number] end
  check(kind == STRING or kind == SERIALIZED)
  local text = ffi.string(take(self, number), number)
  if kind == STRING then return text end
  local value, after = serialize.read(text)
  check(after)
  return value
end

--- In `load`, reads the next value.
function Reader:get()
  local kind, number = read_head(self)
  if kind ~= TABLE then return read_scalar(self, kind, number) end
  local tables, count, result = {}, 0, {}
  local frame, key = { table = result, remaining = 1 }, "value"
  while true do
    frame.remaining = frame.remaining - 1
    if kind == TABLE then
      count = count + 1
      tables[count] = {}
      frame.table[key] = tables[count]
      frame = { parent = frame, table = tables[count], remaining = number }
    elseif kind == REFERENCE then
      frame.table[key] = check(tables[number])
    else
      frame.table[key] = read_scalar(self, kind, number)
    end
    while frame and frame.remaining == 0 do frame = frame.parent end
    if not frame then return result.value end
    key = read_scalar(self, read_head(self))
    kind, number = read_head(self)
  end
end

return snapshot
