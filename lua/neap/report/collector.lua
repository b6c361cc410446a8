-- witness: sees a simulated run, for its report (neap.sim { report = true }).
--
--     marks        what happened, and when: views, changes, kills, cuts, what layers dropped, ...
--     deliveries   who handed which message to its application, and when
--     samples      counters and gauges of every member, over virtual time
--
-- All three are bounded, however long the run is.  While nothing happens, nothing is sampled, and
-- the witness looks less and less often.  Samples thin out: when there are SAMPLES_MAX, every other
-- one goes, and from then on they are twice as far apart; of a counter the later value stays, of a
-- gauge the larger.  A witness reads and never acts, so the run and its hash are those of a run
-- without it.

local C = require "neap.base.cdef"
local PRIVATE = require "neap.runtime.private"
local aliases = require "neap.base.aliases"
local attribute = require "neap.runtime.attribute"
local changes = require "neap.channel.reconfig"
local core = require "neap.core"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local message = require "neap.runtime.message"
local suggest = require "neap.base.suggest"

local Witness = {}
Witness.__index = Witness

local FIRST_STEP = 1e6  -- ns between samples at first
local SAMPLES_MAX = 1024
local REST_MAX = 128    -- steps between looks while nothing happens
local MARKS_MAX = 4096
local DELIVERIES_MAX = 65536
local TEXT_MAX = 240    -- bytes of a mark

if not pcall(ffi.typeof, "struct neap_witness_row") then
  ffi.cdef [[struct neap_witness_row { double time, seqno; int32_t member, from, to; };]]
end

-- What is sampled: the sum of these attributes, of those that a stack has.  `own` rows are counted
-- here.  A counter only grows; a gauge is as it is now.  `asked`: named by who made the sim.
Witness.METRICS = {
  { name = "sent", own = true, counter = true },
  { name = "sent_bytes", own = true, counter = true },
  { name = "delivered", own = true, counter = true },
  { name = "delivered_bytes", own = true, counter = true },
  { name = "again", counter = true,
    of = { "nakack.xmit_rsps_sent", "unicast.xmit_rsps_sent", "unicast.tail_xmits" } },
  { name = "asked", counter = true, of = { "nakack.xmit_reqs_sent", "unicast.xmit_reqs_sent" } },
  { name = "window", of = { "nakack.retained_bytes" } },
  { name = "bound", of = { "nakack.effective_window_bytes" } },
  { name = "unacked", of = { "unicast.unacked" } },
  { name = "waiting", of = { "nakack.buffered", "unicast.buffered" } },
}

-- Calls of a sim (Sim.INPUT_METHODS) that are about one member.
local ABOUT_ONE = keys.set { "pause", "resume", "kill", "inject_view" }

local function own_of(channel) return channel[PRIVATE] end

-- ---- marks --------------------------------------------------------------------------------------

-- Something happened, at a member or everywhere (nil).
function Witness:mark(kind, member, text, label)
  if #self.marks >= MARKS_MAX then
    self.marks_left_off = self.marks_left_off + 1
    return
  end
  table.insert(self.marks, { time = self.world:now(), kind = kind, member = member,
    text = (text or ""):sub(1, TEXT_MAX), label = label })
end

local function shown(value)
  if type(value) ~= "table" then
    return type(value) == "string" and ("%q"):format(value) or tostring(value)
  end
  if value.name and value.stack then return value.name end
  local parts = {}
  for index, item in ipairs(value) do parts[index] = shown(item) end
  for _, key in ipairs(keys.sorted(value)) do
    if type(key) == "string" then parts[#parts + 1] = key .. " = " .. shown(value[key]) end
  end
  return "{ " .. table.concat(parts, ", ") .. " }"
end

local function call_text(args)
  local parts = {}
  for index = 1, args.n do parts[index] = shown(args[index]) end
  return table.concat(parts, ", ")
end

-- A call of the sim was made with these; what it gave, which is given back.
function Witness:did(call, args, result, code, ...)
  if result ~= nil or code == nil then
    local first = args[1]
    local one = ABOUT_ONE[call] and (type(first) == "table" and first.name or first) or nil
    local row = call == "kill" and self.by_name[one]
    if row and row.channel then row.killed = true end -- Its end needs no mark of its own.
    self:mark(call, one, one and call ~= "inject_view" and "" or call_text(args))
  end
  return result, code, ...
end

-- ---- members ------------------------------------------------------------------------------------

-- The row of a name; who comes back under the same name goes on in it.
local function row_of(witness, name)
  local row = witness.by_name[name]
  if row then return row end
  row = { name = name, values = {}, base = {}, series = {}, stacks = {} }
  for index, metric in ipairs(witness.metrics) do
    row.values[metric.name], row.base[index], row.series[index] = 0, 0, {}
    for at = 1, #witness.times do row.series[index][at] = false end
  end
  witness.by_name[name] = row
  table.insert(witness.rows, row)
  row.index = #witness.rows
  return row
end

-- Rows for attributes that somebody asked for.
local function with_asked(names)
  local metrics = {}
  for index, metric in ipairs(Witness.METRICS) do metrics[index] = metric end
  for _, name in ipairs(type(names) == "table" and names or {}) do
    metrics[#metrics + 1] = { name = name, asked = true, of = { name }, doc = "", unit = "" }
  end
  return metrics
end

-- What a stack says of an attribute that was asked for: its kind, unit and doc, or what is wrong.
local function learn(metric, channel, layer, name)
  local class = attribute.layer(channel, layer).class
  name = aliases.resolve(aliases.attributes[ffi.string(class.name)], name)
  local known, found = {}, nil
  for _, row in ipairs(require("neap.channel.stack_proxy").describe(class)) do
    known[#known + 1] = row.name
    if row.name == name then found = row end
  end
  if not found then
    metric.problem = ("%s has no attribute '%s'%s"):format(layer, name,
      suggest.nearest(name, known))
    return
  end
  metric.counter, metric.unit, metric.doc = found.kind == "counter", found.unit, found.doc
  metric.problem, metric.known = nil, true
end

-- Where the sampled attributes of this channel's stack are.
local function places_of(witness, channel)
  local places = {}
  for index, metric in ipairs(witness.metrics) do
    places[index] = {}
    for _, name in ipairs(metric.of or {}) do
      local layer, attr = name:match "^(.-)%.(.*)$"
      if channel.stack[attribute.LAYER](layer) then
        table.insert(places[index], { layer = layer, attr = attr })
        if metric.asked and not metric.known then learn(metric, channel, layer, attr) end
      end
    end
  end
  return places
end

-- A channel was opened.
function Witness:opened(channel)
  local row = row_of(self, channel.name)
  row.channel, row.places = channel, places_of(self, channel)
  local inside, layers = own_of(channel), {}
  for index, layer in ipairs(inside.description.layers) do layers[index] = layer.name end
  row.stack, row.layers = inside.description.name, layers
end

local function read(channel, places)
  local sum = 0
  for _, place in ipairs(places) do
    local layer = C.neap_bind_layer_of(own_of(channel).pointer, place.layer)
    local attr = layer ~= nil and attribute.find(layer, place.attr) or nil
    if attr ~= nil then
      local value = attribute.read(layer, attr)
      sum = sum + (type(value) == "cdata" and tonumber(value.number) or tonumber(value) or 0)
    end
  end
  return sum
end

local function can_be_read(channel)
  local pointer = channel and own_of(channel).pointer
  return pointer and pointer.stack ~= nil
end

local function value_of(witness, row, index)
  local metric = witness.metrics[index]
  if metric.own then return row.values[metric.name] end
  if not can_be_read(row.channel) then return metric.counter and row.base[index] or false end
  local places = row.places[index]
  if #places == 0 then return row.base[index] > 0 and row.base[index] or false end
  return read(row.channel, places) + (metric.counter and row.base[index] or 0)
end

-- It ends: what its counters came to stays, and what it had set.
function Witness:ends(channel)
  local row = self.by_name[channel.name]
  if not row or row.channel ~= channel then return end
  for index, metric in ipairs(self.metrics) do
    if metric.counter and not metric.own then
      local series = row.series[index]
      row.base[index] = can_be_read(row.channel) and value_of(self, row, index)
        or series[#series] or 0
    end
  end
  self:read_journal(channel)
  if not row.killed then self:mark("end", channel.name, own_of(channel).layer_error or "") end
  row.channel, row.killed = nil, nil
end

-- ---- what channels tell -------------------------------------------------------------------------

function Witness:view(channel, view)
  local row = self.by_name[channel.name]
  self:mark("view", channel.name, ("%s: %s"):format(view.id, table.concat(view.members, " ")),
    view.id)
  if row then row.view = view.id end
end

function Witness:warning(channel, text) self:mark("warning", channel.name, text) end

-- A message was taken by the stack.
function Witness:sent(channel, bytes)
  local row = self.by_name[channel.name]
  if not row then return end
  local values = row.values
  self:wake()
  values.sent, values.sent_bytes = values.sent + 1, values.sent_bytes + bytes
end

-- The number of an address.
local function source(witness, peer)
  local address = message.address(peer)
  local number = witness.addresses[address]
  if not number then
    table.insert(witness.address_list, address)
    number = #witness.address_list
    witness.addresses[address] = number
  end
  return number
end

-- A message (in C) goes to the application of this channel.
function Witness:delivered(channel, m)
  local row = self.by_name[channel.name]
  if not row then return end
  local values = row.values
  self:wake()
  values.delivered, values.delivered_bytes = values.delivered + 1, values.delivered_bytes + m.len
  local at = self.ring[self.written % DELIVERIES_MAX]
  self.written = self.written + 1
  at.time, at.seqno, at.member = self.world:now(), tonumber(m.seqno), row.index
  at.from, at.to = source(self, m.from), m.to ~= nil and source(self, m.to) or 0
end

-- Calls f(time, row, from, to, seqno) for the deliveries that are remembered, oldest first.
function Witness:each_delivery(f)
  for n = math.max(0, self.written - DELIVERIES_MAX), self.written - 1 do
    local at = self.ring[n % DELIVERIES_MAX]
    f(at.time, self.rows[at.member], self.address_list[at.from], self.address_list[at.to], at.seqno)
  end
end

-- ---- settings -----------------------------------------------------------------------------------

local function entry_text(channel, entry)
  local rows = {}
  for index, row in ipairs(entry) do
    rows[index] = ("%s.%s %s -> %s"):format(row.layer, row.name, row.from_text, row.to_text)
  end
  return table.concat(rows, ", ") .. (entry.by ~= channel.name and ", by " .. entry.by or "")
    .. (entry.all and ", for all" or "") .. (entry.undo and ", undo" or "")
end

-- What was set at a channel, as marks; each entry once.
function Witness:read_journal(channel)
  local row = self.by_name[channel.name]
  for _, entry in ipairs(changes.journal(channel)) do
    local key = ("%s %d %d"):format(channel.name, entry.time, entry.set)
    local text = entry_text(channel, entry)
    if row and not self.journaled[key] and #self.set < MARKS_MAX then
      self.journaled[key] = true
      local label
      for _, change in ipairs(entry) do
        if change.name == "retransmission" and not label then
          label = ("%s: %s \u{2192} %s"):format(change.layer, change.from_text, change.to_text)
        end
      end
      local kind = label and "toggle" or "setting"
      table.insert(self.set, { time = entry.time, kind = kind, member = channel.name,
        text = text:sub(1, TEXT_MAX), label = label })
    end
  end
end

-- ---- all marks ----------------------------------------------------------------------------------

-- What layers dropped: the first MARKS_MAX as marks, and how many in all.
local function read_drops(witness)
  local rows, _, more = core.tap_take(witness.world.handle, witness.tap)
  for _, row in ipairs(rows) do
    table.insert(witness.drops, { time = row.time, kind = "dropped", member = row.member,
      label = "by " .. row.layer,
      text = ("by %s: %s%s from %s"):format(row.layer, row.what,
        row.seqno and " " .. row.seqno or "", row.from or "a stranger") })
  end
  witness.dropped = #witness.drops + more
end

-- Marks in the order of time, those of the journals and drops among them.
function Witness:all_marks()
  for _, row in ipairs(self.rows) do
    if can_be_read(row.channel) then self:read_journal(row.channel) end
  end
  read_drops(self)
  local all = {}
  for _, marks in ipairs { self.marks, self.set, self.drops } do
    for _, mark in ipairs(marks) do table.insert(all, { mark = mark }) end
  end
  for index, entry in ipairs(all) do entry.index = index end
  table.sort(all, function(a, b)
    if a.mark.time ~= b.mark.time then return a.mark.time < b.mark.time end
    return a.index < b.index
  end)
  for index, entry in ipairs(all) do all[index] = entry.mark end
  return all
end

-- ---- samples ------------------------------------------------------------------------------------

local function thin(series, counter)
  local kept = 0
  for at = 2, #series, 2 do
    local a, b = series[at - 1], series[at]
    kept = kept + 1
    series[kept] = counter and b or a and b and math.max(a, b) or a or b
  end
  for at = #series, kept + 1, -1 do series[at] = nil end
end

local function append(witness, time, value)
  for _, row in ipairs(witness.rows) do
    for index in ipairs(witness.metrics) do
      local series = row.series[index]
      local now = value(row, index, series[#series])
      series[#series + 1] = now
    end
  end
  witness.times[#witness.times + 1] = time
end

-- Something happens again: the next look is soon.
function Witness:wake()
  if self.rest > 1 then self.at, self.rest = math.min(self.at, self.world:now()), 1 end
end

-- Called by the world when its clock shows `at`, or is beyond.
function Witness:sample(now)
  local turn = tonumber(self.world.pointer.turn)
  if turn == self.turn then
    self.quiet_at, self.rest = now, math.min(self.rest * 2, REST_MAX)
    self.at = now + self.step * self.rest
    return
  end
  if self.quiet_at and #self.times > 0 then -- Until then all was as before.
    append(self, self.quiet_at, function(_, _, last) return last end)
  end
  append(self, now, function(row, index) return value_of(self, row, index) end)
  self.turn, self.quiet_at, self.rest = turn, nil, 1
  if #self.times >= SAMPLES_MAX then
    thin(self.times, true)
    for _, row in ipairs(self.rows) do
      for index, metric in ipairs(self.metrics) do thin(row.series[index], metric.counter) end
    end
    self.step = self.step * 2
  end
  self.at = now + self.step
end

-- What a counter comes to now, of all members together.
function Witness:total(name)
  local sum = 0
  for index, metric in ipairs(self.metrics) do
    for _, row in ipairs(metric.name == name and self.rows or {}) do
      sum = sum + (value_of(self, row, index) or 0)
    end
  end
  return sum
end

-- ---- making one ---------------------------------------------------------------------------------

-- Of a sim that nobody has joined yet; `names`: a list of attributes to sample besides, or true.
function Witness.new(sim, names)
  local witness = setmetatable({
    world = sim.world, at = 0, step = FIRST_STEP, rest = 1, turn = -1,
    metrics = with_asked(names), times = {},
    rows = {}, by_name = {},
    marks = {}, marks_left_off = 0,
    set = {}, journaled = {},
    tap = assert(core.tap_open(sim.world.handle, { "dropped", 1 }, MARKS_MAX, -1)),
    drops = {}, dropped = 0,
    ring = ffi.new("struct neap_witness_row[?]", DELIVERIES_MAX), written = 0,
    addresses = {}, address_list = {},
  }, Witness)
  sim.world.collector = witness
  return witness
end

return Witness
