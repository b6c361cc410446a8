-- A binary min-heap, for example of timers.
--
-- Entries are the caller's tables, ordered by their field `at`. Ties are broken by insertion
-- order, which keeps simulations deterministic. heap[1] is the earliest entry. The heap sets two
-- fields in each entry: `id`, the insertion number, and `heap_index`, which is nil after removal.

local Heap = {}
Heap.__index = Heap

local function is_earlier(a, b)
  return a.at < b.at or (a.at == b.at and a.id < b.id)
end

local function put(heap, index, entry)
  heap[index] = entry
  entry.heap_index = index
end

local function sift_up(heap, index)
  local entry = heap[index]
  while index > 1 and is_earlier(entry, heap[math.floor(index / 2)]) do
    put(heap, index, heap[math.floor(index / 2)])
    index = math.floor(index / 2)
  end
  put(heap, index, entry)
end

local function sift_down(heap, index)
  local entry = heap[index]
  while true do
    local child = 2 * index
    if child > heap.count then break end
    if child < heap.count and is_earlier(heap[child + 1], heap[child]) then child = child + 1 end
    if not is_earlier(heap[child], entry) then break end
    put(heap, index, heap[child])
    index = child
  end
  put(heap, index, entry)
end

--- Inserts an entry. Its `at` must not change while it is in the heap.
---@param entry { at: number }
function Heap:add(entry)
  self.count, self.last = self.count + 1, self.last + 1
  entry.id = self.last
  self[self.count] = entry
  sift_up(self, self.count)
end

--- Removes an entry. Does nothing if the entry is not in the heap.
---@param entry table
function Heap:remove(entry)
  local index = entry.heap_index
  if not index then return end
  local last = self[self.count]
  self[self.count] = nil
  self.count = self.count - 1
  entry.heap_index = nil
  if last == entry then return end
  self[index] = last
  sift_up(self, index)
  sift_down(self, last.heap_index)
end

--- Creates an empty heap.
return function() return setmetatable({ count = 0, last = 0 }, Heap) end
