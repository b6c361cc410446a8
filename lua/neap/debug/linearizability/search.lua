-- Searches for a linearization of the operations on one object.
--
-- This is the search of Wing and Gong, with the just-in-time linearization and the memoization of
-- Lowe ("Testing for linearizability", 2017). The search goes through the completions in time
-- order, and linearizes operations only to get past the next one. A node consists of
--
--     position   the index of that completion
--     state      the number of the model's state
--     done       for each slot, "1" if its open operation is already linearized, otherwise "0"
--     used       the operations with unknown results that it has linearized
--
-- An operation with an unknown result stays open for ever, so hundreds can be open at once. They
-- get no slots. Those with the same effect form a class and are only counted. A node is skipped if
-- an otherwise equal one has used a subset of its unknown operations, and using one lowers a node's
-- priority. None of this changes the verdict.

local errors = require "neap.base.errors"
local keys = require "neap.base.keys"
local new_heap = require "neap.base.heap"
local serialize = require "neap.base.serialize"
local values = require "neap.debug.linearizability.values"

local search = {}

-- The search backtracks by this many completions before it uses an unknown operation, which a later
-- result may need. It should exceed the number of clients. The value is a guess.
local UNKNOWN_PENALTY = 24
local LIMIT_INTERVAL = 1024 -- Nodes between two checks of the time and memory used.

-- Unlike values.encode, this keeps the types of integers, on which a model's arithmetic depends.
local function encode(value) return assert(serialize.write(value)) end

--- Calls the model, which may change the table that it gets as its state.
---@return any state
---@return any result
function search.apply(model, state, operation)
  if type(state) == "table" then state = serialize.read(encode(state)) end
  if not operation.location then return model.apply(state, operation) end
  local ok, new_state, result = errors.pcall(model.apply, state, operation)
  if not ok then error(("%s: %s"):format(operation.location, new_state), 0) end
  return new_state, result
end

-- ---- Preparation --------------------------------------------------------------------------------

local NIL = {} -- Stands for the state nil as a key.

local function state_number(self, state)
  local numbers, key = self.scalar_numbers, state
  if type(state) == "table" or type(state) == "cdata" then
    numbers, key = self.table_numbers, encode(state)
  elseif state == nil then
    key = NIL
  end
  if not numbers[key] then
    self.state_count = self.state_count + 1
    numbers[key], self.states[self.state_count] = self.state_count, state
  end
  return numbers[key]
end

local function default_class(operation)
  return { operation.client, operation.op, operation.value, operation.expect }
end

-- Sets `completions`, which lists { operation, open operations by slot }, and `classes`, in which
-- each class lists its operations in the order of invocation.
local function prepare(self, operations)
  local class_of = self.model.classify and self.model.classify(operations) or default_class
  local events, classes = {}, {}
  for _, operation in ipairs(operations) do
    if operation.status == "ok" then
      table.insert(events, { order = operation.invoke_order, operation = operation })
      table.insert(events, { order = operation.complete_order, operation = operation })
    elseif operation.status == "unknown" then
      local key = encode(class_of(operation))
      if not classes[key] then
        classes[key] = {}
        table.insert(self.classes, classes[key])
      end
      table.insert(classes[key], operation)
    end
  end
  table.sort(events, function(a, b) return a.order < b.order end)
  local open, slots = {}, {}
  for _, event in ipairs(events) do
    local operation = event.operation
    if slots[operation] then
      table.insert(self.completions, { operation = operation, slot = slots[operation],
        open = keys.copy(open) })
      open[slots[operation]] = false
    else
      local slot = 1
      while open[slot] do slot = slot + 1 end
      open[slot], slots[operation] = operation, slot
    end
  end
  self.slot_count = #open
end

-- ---- Sets of unknown operations -----------------------------------------------------------------

-- Returns `used` with one more operation of a class. The sets form a tree, so nodes share them.
local function add_used(used, class)
  if not used.children[class] then
    local counts = keys.copy(used.counts)
    counts[class] = (counts[class] or 0) + 1
    used.children[class] = { parent = used, class = class, size = used.size + 1, counts = counts,
      children = {} }
  end
  return used.children[class]
end

local function is_subset(small, large)
  if small.size > large.size then return false end
  local a, b = small, large
  while a ~= b do -- Above their common ancestor, the sets are equal.
    if b.size > a.size then
      b = b.parent
    elseif small.counts[a.class] > (large.counts[a.class] or 0) then
      return false
    else
      a = a.parent
    end
  end
  return true
end

-- ---- The search ---------------------------------------------------------------------------------

local function set_slot(done, slot, flag)
  return done:sub(1, slot - 1) .. flag .. done:sub(slot + 1)
end

-- Adds the node that follows from `parent` by linearizing `operation`, unless it is redundant.
local function add_node(self, parent, operation, state, done, used)
  local position, completions = parent.position, self.completions
  while completions[position] do
    local slot = completions[position].slot
    if done:sub(slot, slot) == "0" then break end
    position, done = position + 1, set_slot(done, slot, "0")
  end
  self.visited[position] = self.visited[position] or {}
  local visited, key = self.visited[position], done .. state
  local other = visited[key]
  while other do
    if is_subset(other.used, used) then return end
    other = other.previous
  end
  local node = { parent = parent, operation = operation, position = position, state = state,
    done = done, used = used, previous = visited[key],
    at = UNKNOWN_PENALTY * used.size - position } -- The node with the lowest value is next.
  visited[key] = node
  if position > self.furthest.position then self.furthest = node end
  self.queue:add(node)
end

local function expand_known(self, node)
  local model, state, steps = self.model, self.states[node.state], {}
  for slot, operation in ipairs(self.completions[node.position].open) do
    if operation and node.done:sub(slot, slot) == "0" then
      local new_state, result = search.apply(model, state, operation)
      if values.is_equal(result, operation.result) then
        local done = set_slot(node.done, slot, "1")
        if model.is_read_only and model.is_read_only(operation) then
          -- Nothing is gained by postponing it, so no alternative needs to be tried.
          return add_node(self, node, operation, node.state, done, node.used)
        end
        steps[#steps + 1] = { operation, state_number(self, new_state), done }
      end
    end
  end
  for _, step in ipairs(steps) do add_node(self, node, step[1], step[2], step[3], node.used) end
  if self.classes[1] then
    node.is_expanded, node.at = true, node.at + UNKNOWN_PENALTY
    self.queue:add(node)
  end
end

-- Returns the classes that change a state, as a list of { class, state }.
local function changes_of(self, state)
  if not self.changes[state] then
    local list = {}
    for _, class in ipairs(self.classes) do
      local new = state_number(self, (search.apply(self.model, self.states[state], class[1])))
      if new ~= state then list[#list + 1] = { class = class, state = new } end
    end
    self.changes[state] = list
  end
  return self.changes[state]
end

local function expand_unknown(self, node)
  local now = self.completions[node.position].operation.complete_order
  for _, change in ipairs(changes_of(self, node.state)) do
    local operation = change.class[(node.used.counts[change.class] or 0) + 1]
    if operation and operation.invoke_order < now then
      add_node(self, node, operation, change.state, node.done,
        self.is_relaxed and node.used or add_used(node.used, change.class))
    end
  end
end

local function exceeded_limit(limits)
  if os.clock() >= limits.deadline then return "time" end
  if collectgarbage "count" < limits.max_kb then return nil end
  collectgarbage()
  -- Without the margin, a search that is close to the limit would do nothing but collect.
  return collectgarbage "count" > limits.max_kb - limits.margin_kb and "memory" or nil
end

--- Searches for a linearization.
---@param model neap.Model
---@param operations neap.Operation[] in the order of invocation
---@param limits table `deadline` for os.clock; `max_kb` and `margin_kb` for the Lua heap
---@param is_relaxed? boolean Let an unknown operation take effect any number of times. That is
---  faster, and still proves a violation if it finds no order.
---@return string outcome "found", "none", "time" or "memory"
---@return neap.Operation[]? order if "none", an order that gets as far as any
---@return table? completion if "none", the `operation` that it cannot get past, and the `open` ones
function search.run(model, operations, limits, is_relaxed)
  local self = { model = model, is_relaxed = is_relaxed, completions = {}, classes = {},
    states = {}, state_count = 0, scalar_numbers = {}, table_numbers = {}, changes = {},
    visited = {}, queue = new_heap(), furthest = { position = 0 } }
  prepare(self, operations)
  add_node(self, { position = 1 }, nil, state_number(self, model.initial),
    ("0"):rep(self.slot_count), { size = 0, counts = {}, children = {} })
  local expanded = 0
  while self.completions[self.furthest.position] do
    local node = self.queue[1]
    if not node then
      local reversed, order = {}, {}
      node = self.furthest
      while node.operation do reversed[#reversed + 1], node = node.operation, node.parent end
      for index = #reversed, 1, -1 do order[#order + 1] = reversed[index] end
      return "none", order, self.completions[self.furthest.position]
    end
    self.queue:remove(node)
    expanded = expanded + 1
    local limit = expanded % LIMIT_INTERVAL == 0 and exceeded_limit(limits)
    if limit then return limit end
    if node.is_expanded then expand_unknown(self, node) else expand_known(self, node) end
  end
  return "found"
end

return search
