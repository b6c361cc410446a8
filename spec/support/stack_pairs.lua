-- Pairs of a shipped stack and a variant of it, and the runs that show how they get along.
--
-- A pair must either be refused, with the name of the layer that differs in the log and in `why`,
-- or keep the guarantees that both of its stacks provide.

local C = require "neap.base.cdef"
local classes = require "neap.stack.classes"
local conformance = require "neap.scenario.conformance"
local core = require "neap.core"
local keys = require "neap.base.keys"
local neap = require "neap"
local stacks = require "neap.stack"
local why = require "neap.why"

local stack_pairs = {}

local NAMES = { "ann", "bob", "cho" }
local CREDITS = 100000 -- Each sender sends three times as many bytes to each destination.
local LARGE = 50000

-- A user's layer that changes bodies, so that a member without it would deliver other bytes.
neap.layer "pair_reverse" {
  doc = "Reverses bodies.",
  headers = { { "reversed" } },
  each_down = function(self, m)
    if m.body then self:put(self:set_body(m, m.body:reverse()), {}) end
    self:pass_down(m)
  end,
  each_up = function(self, m)
    if self:get(m) then self:set_body(m, m.body:reverse()) end
    self:pass_up(m)
  end,
}

-- A user's layer that others may lack. It stamps messages, and sends some of its own.
neap.layer "pair_stamp" {
  doc = "Stamps messages, and says hello.",
  optional = true,
  headers = { { "stamp", id = 3001 }, { "hello", id = 3002 } },
  each_down = function(self, m)
    self.count = (self.count or 0) + 1
    if not m.internal and self.count % 8 == 0 then
      local hello = self:new { body = "hello", reliable = self.count % 16 == 0 }
      self:pass_down(self:put(hello, {}, "hello"))
    end
    self:pass_down(self:put(m, {}, "stamp"))
  end,
  each_up = function(self, m)
    if not self:get(m, "hello") then self:pass_up(m) end
  end,
}

-- ---- Variants ----

local function is_varied(class)
  local is_transport = class.name == "udp" or class.name == "tcp"
  local traits = bit.band(class.class.traits, C.NEAP_SEALS + C.NEAP_INJECTS_FAULTS)
  return not is_transport and traits == 0
end

-- A layer can refuse a position when it opens.
local function can_open(description)
  local sim = neap.sim {}
  local with = stacks.with_members(description, nil, { "ann" })
  local ok, channel = pcall(sim.join, sim, "g", { stack = description, name = "ann", with = with })
  sim:close()
  return ok and channel
end

--- Returns the valid stacks that lack one layer of `base`, or have one more.
---@return { title: string, layer: string, description: table }[]
function stack_pairs.variants(base)
  local variants, present = {}, {}
  for _, layer in ipairs(stacks.describe(base).layers) do
    present[layer.name] = true
    local problems, description = stacks.problems(function(s)
      return s.extend(base, { "A variant.", s.remove(layer.name) })
    end)
    if is_varied(layer.class) and not problems[1] then
      table.insert(variants, { title = ("%s without %s"):format(base, layer.name),
        layer = layer.name, description = description })
    end
  end
  local names = { "pair_reverse", "pair_stamp", "fifo_lua", "check_order" }
  for _, name in ipairs(classes.names()) do
    if classes.is_built_in(name) and not keys.set(names)[name] then table.insert(names, name) end
  end
  for _, name in ipairs(names) do
    local class = classes.find(name) or classes.find_file(name)
    if is_varied(class) and not present[name] then
      for _, cell in ipairs(conformance.insertions(stacks.layer(class, {}), base)) do
        cell.layer = name
        if not cell.rejected and can_open(cell.description) then table.insert(variants, cell) end
      end
    end
  end
  return variants
end

-- ---- Runs ----

local function provided_by(source)
  local prepared = stacks.prepare(source)
  return keys.set(core.guarantees(prepared.spec, prepared))
end

local function overrides_for(source)
  local with = {}
  for _, layer in ipairs(stacks.describe(source).layers) do
    if layer.name == "raft" then with.raft = { voters = table.concat(NAMES, ",") } end
    if layer.name == "mfc" or layer.name == "ufc" then
      with[layer.name] = { max_credits = CREDITS .. "B" }
    end
  end
  return with
end

-- Starts ann and bob with the stack `first`, and then cho with `second`. With `is_split`, cho
-- starts behind a partition, which then heals.
local function start(first, second, is_split, seed)
  local run = { sim = neap.sim { seed = seed, mtu = "1472B", latency = "1ms" }, received = {},
    logs = { ann = "", bob = "", cho = "" } }
  neap.log.configure { level = "warning", sink = function(line, record)
    if record.member then run.logs[record.member] = run.logs[record.member] .. line .. "\n" end
  end }
  if is_split then run.sim:partition({ "ann", "bob" }, { "cho" }) end
  for _, name in ipairs(NAMES) do
    local stack, received = name == "cho" and second or first, {}
    run.received[name] = received
    run[name] = run.sim:join("g", { name = name, stack = stack, with = overrides_for(stack), on = {
      message = function(msg) table.insert(received, { msg.from, msg.body, msg.to }) end,
      error = function() end,
    } })
    run.sim:run "2s"
  end
  run.sim:heal()
  run.sim:run "30s"
  return run
end

local function is_united(run, provided)
  if provided.consensus then return run.cho.stack.raft:status().leader ~= nil end
  return #run.ann:view().members == #NAMES
end

local function assert_refused(run, layer)
  local function assert_named(what, text)
    assert(text:find("lacks%s+" .. layer .. "%f[^%w_]"),
      ("%s does not name the layer: %s"):format(what, text))
  end
  assert_named("the log of ann and bob", run.logs.ann .. run.logs.bob)
  assert_named("the log of cho", run.logs.cho)
  assert_named("why(ann)", tostring(why(run.ann)) .. "\n")
  assert_named("why(cho)", tostring(why(run.cho)) .. "\n")
  pcall(run.cho.send, run.cho, "from cho")
  run.sim:run "2s"
  assert(#run.received.ann + #run.received.bob == 0, "a message has come from the other stack")
end

local function body_of(name, index, provided)
  local is_large = index % 2 == 0 and (provided.frag or provided.consensus)
  return ("%s %d "):format(name, index) .. ("x"):rep(is_large and LARGE or 100)
end

local function assert_guarantees(run, provided)
  local count, done = 2 * 3 * CREDITS / LARGE, 0
  local is_synchronous = provided.rsvp or provided.consensus
  for rank, name in ipairs(NAMES) do
    run.sim:spawn(function()
      for index = 1, count do
        local body, rsvp = body_of(name, index, provided), is_synchronous and index % 3 == 0 or nil
        neap.assert(run[name]:send(body, { rsvp = rsvp }))
        if provided.ucast_reliable then
          neap.assert(run[name]:send(body, { rsvp = rsvp, to = NAMES[rank % #NAMES + 1] }))
        end
      end
      done = done + 1
    end)
  end
  run.sim:run "20s"
  assert(done == #NAMES, "a sender is blocked")

  local orders = {}
  for rank, name in ipairs(NAMES) do
    local counts, order = {}, {}
    for _, message in ipairs(run.received[name]) do
      local from, body, to = unpack(message)
      local stream = to and "unicasts" or from
      counts[stream] = (counts[stream] or 0) + 1
      assert(body == body_of(from, counts[stream], provided),
        ("%s has delivered %q from %s"):format(name, tostring(body):sub(1, 20), from))
      if not to then table.insert(order, from) end
    end
    assert(#order == #NAMES * count, name .. " lacks multicasts")
    assert(not provided.ucast_reliable or counts.unicasts == count, name .. " lacks unicasts")
    orders[rank] = table.concat(order, " ")
    assert(not (provided.total or provided.consensus) or orders[rank] == orders[1], "orders differ")
    assert(provided.consensus or #run[name]:view().members == #NAMES, name .. " has lost a member")
  end
  assert(not run.sim:violations()[1], run.sim:violations()[1])
end

--- Changes the log settings, and runs two stacks that differ in `layer`. Raises an error if they
--- neither refuse each other nor keep their guarantees.
---@param is_split boolean whether they meet after a partition instead of in a join
---@return "refused"|"shared" outcome
function stack_pairs.run(first, second, layer, is_split, seed)
  local provided, other = provided_by(first), provided_by(second)
  for guarantee in pairs(provided) do provided[guarantee] = other[guarantee] end
  local a, b = stacks.prepare(first), stacks.prepare(second)
  local is_refused = core.stack_difference(a.spec, "first", b.spec, "second") ~= nil
  local run = start(first, second, is_split, seed)
  if is_refused then
    assert_refused(run, layer)
  else
    assert(is_united(run, provided), "the members have not formed one group")
    assert_guarantees(run, provided)
  end
  run.sim:close()
  return is_refused and "refused" or "shared"
end

return stack_pairs
