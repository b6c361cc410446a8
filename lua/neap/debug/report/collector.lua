-- Collects data for the report of a simulation that was created with neap.sim { report = true }.
--
--     marks        timeline events: views, parameter changes, injected faults, dropped messages
--     deliveries   the time, member, sender and seqno of each delivery to an application
--     latencies    how often each latency has occurred at each member, over the whole run
--     samples      counters and gauges of every member over virtual time
--
-- A failing scenario also sets `states` (scenario/states.lua) and `failure` (scenario/explain.lua).
-- A replay sets `outcome` (cli/replay.lua).
--
-- All these are bounded. The earliest marks and the latest deliveries are kept. When there are
-- MAX_SAMPLES samples, adjacent pairs are merged and the sampling interval doubles. While the
-- simulation is idle, no samples are stored and polling backs off.
--
-- Invariant: the collector only observes, so it changes neither the run nor its hash.

local C = require "neap.base.cdef"
local Latencies = require "neap.debug.report.latencies"
local Recorder = require "neap.runtime.recorder"
local attribute = require "neap.runtime.attribute"
local core = require "neap.core"
local ffi = require "ffi"
local format = require "neap.base.format"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local meaning = require "neap.runtime.meaning"
local message = require "neap.runtime.message"
local reconfig = require "neap.channel.reconfig"
local reference = require "neap.stack.reference"
local suggest = require "neap.base.suggest"

local Collector = {}
Collector.__index = Collector

local INITIAL_INTERVAL = 1e6 -- Nanoseconds between samples.
local MAX_BACKOFF = 128 -- While the simulation is idle, sampling slows by up to this factor.

-- These limits keep the HTML report to a few megabytes.
local MAX_SAMPLES = 1024
-- Maximum number of timeline events in the report; later events are omitted. Parameter changes,
-- dropped messages and all other events are counted separately against this limit.
local MAX_MARKS = 4096
local MAX_DELIVERIES = 65536
local MAX_TEXT_BYTES = 240

if not pcall(ffi.typeof, "struct neap_report_delivery") then
  ffi.cdef [[struct neap_report_delivery { double time, seqno; int32_t member, from, to; };]]
end

-- The metrics that are always sampled. One with a `total` is the sum of the attributes that add to
-- it. With `beside`, only the layers that declare that total too are counted. The collector counts
-- the other metrics itself. A metric without `counter` is a gauge.
local BUILTIN_METRICS = {
  { name = "sent", counter = true },
  { name = "sent_bytes", counter = true },
  { name = "delivered", counter = true },
  { name = "delivered_bytes", counter = true },
  { name = "retransmissions", counter = true, total = "retransmissions" },
  { name = "xmit_requests", counter = true, total = "xmit_requests" },
  { name = "window", total = "retained_bytes", beside = "window_limit" },
  { name = "window_limit", total = "window_limit" },
}

-- The fault injection methods of a simulation whose first argument is a member.
local MEMBER_METHODS = keys.set { "pause", "resume", "kill", "inject_view", "wipe", "fail_disk",
  "drift", "hold_own", "stall_disk" }
-- The steps of manual mode are not faults. They show as packets and as changes of state.
local UNMARKED_METHODS = keys.set { "manual", "deliver", "fire", "choose" }

-- ---- Marks --------------------------------------------------------------------------------------

--- Adds an event (a "mark") to the report's timeline at the current time.
---@param kind string "view", "term", "warning", "end", "restart", "step", or a Sim method's name
---@param member? string nil if the event concerns the whole network
---@param text? string full description
---@param label? string short description for the diagram
function Collector:mark(kind, member, text, label)
  -- A workload with many steps must leave room for the faults.
  if #self.marks >= (kind == "step" and MAX_MARKS / 2 or MAX_MARKS) then
    self.marks_omitted = self.marks_omitted + 1
    return
  end
  if kind ~= "step" then C.neap_sim_log_keep(self.world.pointer) end
  -- A heal that a partition or another heal follows at once is no event of its own.
  local last = self.last_mark
  if last and last.kind == "heal" and last.time == self.world:now()
    and (kind == "partition" or kind == "heal") then
    last.kind, last.text = kind == "heal" and kind or "repartition", text:sub(1, MAX_TEXT_BYTES)
    return
  end
  self.last_mark = { time = self.world:now(), kind = kind, member = member,
    text = (text or ""):sub(1, MAX_TEXT_BYTES), label = label }
  table.insert(self.marks, self.last_mark)
end

-- Recorder.text escapes all bytes beyond ASCII, but a name such as "Zo\195\171" should be readable.
local function restore_byte(escape)
  local byte = tonumber(escape:match "^%d%d%d$")
  return byte and byte > 127 and string.char(byte) or nil
end

local function format_arguments(args)
  local parts = {}
  for index = 1, args.n do parts[index] = Recorder.text(Recorder.plain(args[index])) end
  return format.printable((table.concat(parts, ", "):gsub("\\(.%d?%d?)", restore_byte)))
end

--- Adds a successful call of a simulation method, such as sim:kill, to the report's timeline.
--- Returns the method's results unchanged.
---@param method string
---@param args table the arguments, with their count in `n`
---@param result any the method's first result; the others follow
function Collector:on_sim_call(method, args, result, code, ...)
  if (result ~= nil or code == nil) and not UNMARKED_METHODS[method] then
    local first = args[1]
    local name = MEMBER_METHODS[method] and introspect.name_of(first) or nil
    local member = method == "kill" and self.by_name[name]
    -- Keep on_close from adding a second timeline event for a killed member.
    if member and member.channel then member.killed = true end
    self:mark(method, name, name and args[2] == nil and "" or format_arguments(args))
  end
  return result, code, ...
end

-- ---- Members ------------------------------------------------------------------------------------

-- Finds or creates the table of a member's samples. A restart under the same name reuses it.
local function member_record(collector, name)
  local member = collector.by_name[name]
  if member then return member end
  member = {
    name = name,
    values = {}, -- Messages and bytes sent and delivered, by metric name.
    base = {}, -- By metric index: counter totals carried over from before a restart.
    series = {}, -- By metric index: the list of sampled values, with false for a missing one.
  }
  for index, metric in ipairs(collector.metrics) do
    member.values[metric.name], member.base[index], member.series[index] = 0, 0, {}
    for i = 1, #collector.times do member.series[index][i] = false end
  end
  collector.by_name[name] = member
  table.insert(collector.members, member)
  member.index = #collector.members
  return member
end

-- Returns the built-in metrics, followed by a custom metric for each "layer.attribute" in `names`.
local function list_metrics(names)
  local metrics = keys.copy(BUILTIN_METRICS)
  for _, name in ipairs(type(names) == "table" and names or {}) do
    table.insert(metrics, { name = name, custom = true, doc = "", unit = "" })
  end
  return metrics
end

-- Completes a user-requested metric with the kind, unit and description of its layer attribute.
-- Stores an error message in metric.problem if the attribute does not exist.
local function resolve_metric(metric, channel, layer, name)
  local class = attribute.layer(channel, layer).class
  local known, found = {}, nil
  for _, attr in ipairs(reference.attributes(class)) do
    known[#known + 1] = attr.name
    if attr.name == name then found = attr end
  end
  if not found then
    metric.problem = ("%s has no attribute '%s'%s"):format(layer, name,
      suggest.nearest(name, known))
    return
  end
  metric.counter, metric.unit, metric.doc = found.kind == "counter", found.unit, found.doc
  metric.problem, metric.known = nil, true
end

-- Returns the attributes of a channel's layers that make up a metric, as { layer, attr }.
local function find_sources(metric, channel)
  local sources, layer, name = {}, metric.name:match "^(.-)%.(.*)$"
  if metric.custom and channel.stack[attribute.LAYER](layer) then
    if not metric.known then resolve_metric(metric, channel, layer, name) end
    return { { layer = layer, attr = name } }
  end
  for _, each in ipairs(metric.total and introspect.layers(channel) or {}) do
    local attrs, has_total = meaning.attributes(each.class)
    for _, attr in ipairs(attrs) do
      if attr.adds_to == metric.total and has_total[metric.beside or metric.total] then
        table.insert(sources, { layer = ffi.string(each.name), attr = attr.name })
      end
    end
  end
  return sources
end

-- Finds the sources of all metrics again. One that remains keeps the `last` value read from it.
local function update_sources(collector, member)
  member.change_count = introspect.change_count(member.channel)
  for index, metric in ipairs(collector.metrics) do
    local sources = find_sources(metric, member.channel)
    for _, new in ipairs(sources) do
      for _, old in ipairs(member.sources[index] or {}) do
        if new.layer == old.layer and new.attr == old.attr then new.last = old.last end
      end
    end
    member.sources[index] = sources
  end
end

--- Starts sampling a channel that has just been opened.
function Collector:on_open(channel)
  local member = member_record(self, channel.name)
  if member.killed then self:on_close(member.channel) end -- A restart precedes the close event.
  if member.stack and not member.channel then self:mark("restart", channel.name) end
  member.channel = channel
  member.sources = {}
  update_sources(self, member)
  local description = introspect.description(channel)
  member.stack, member.layers = description.name, keys.pluck(description.layers, "name")
end

local function read_source(channel, source)
  local layer = introspect.layer(channel, source.layer)
  local attr = layer and attribute.find(layer, source.attr)
  local value = attr ~= nil and attribute.read(layer, attr)
  return type(value) == "cdata" and tonumber(value.number) or tonumber(value) or 0
end

local function has_stack(channel) return channel and introspect.has_stack(channel) end

-- Returns a member's current value of the metric at `index`, or false if it has none. A counter is
-- the sum of its sources' increases, so it keeps what a removed layer had added by the last sample.
local function metric_value(collector, member, index)
  local metric, channel = collector.metrics[index], member.channel
  if not (metric.total or metric.custom) then return member.values[metric.name] end
  if not has_stack(channel) then return metric.counter and member.base[index] or false end
  if member.change_count ~= introspect.change_count(channel) then
    update_sources(collector, member)
  end
  local sum = metric.counter and member.base[index] or 0
  for _, source in ipairs(member.sources[index]) do
    local value, last = read_source(channel, source), metric.counter and source.last or 0
    sum = sum + (value >= last and value - last or value)
    source.last = value
  end
  if metric.counter then member.base[index] = sum end
  return (member.sources[index][1] or sum > 0) and sum or false
end

--- Saves the counter totals and parameter changes of a channel that is closing.
function Collector:on_close(channel)
  local member = self.by_name[channel.name]
  if not member or member.channel ~= channel then return end
  for index = 1, #self.metrics do metric_value(self, member, index) end
  self:read_journal(channel)
  if not member.killed then self:mark("end", channel.name, (introspect.layer_error(channel))) end
  member.channel, member.killed = nil, nil
end

-- ---- Channel events -----------------------------------------------------------------------------

--- Adds the installation of a view (neap.View) at a channel to the report's timeline.
function Collector:on_view(channel, view)
  if channel.raft then return self:on_leader(channel, channel.raft.term) end -- It has no views.
  local member = self.by_name[channel.name]
  local text = ("%s: %s"):format(view.id, table.concat(view.members, " "))
  self:mark("view", channel.name, text .. format.view_parts(view), view.id)
  if member then member.view = view.id end
end

--- Adds the term and the role of a member of a raft stack to the report's timeline.
function Collector:on_leader(channel, term, leader)
  local role = leader == channel.name and "leader" or leader and "follows " .. leader or "no leader"
  self:mark("term", channel.name, ("%d: %s"):format(term, role), leader and tostring(term) or "")
end

--- Adds a channel's warning to the report's timeline.
function Collector:on_warning(channel, text) self:mark("warning", channel.name, text) end

--- Counts a message with a body of `bytes` bytes that the channel's stack has accepted.
function Collector:on_send(channel, bytes)
  local member = self.by_name[channel.name]
  if not member then return end
  local values = member.values
  self:wake()
  values.sent, values.sent_bytes = values.sent + 1, values.sent_bytes + bytes
  self.latencies:on_send(member)
end

-- Returns the index of a peer's address in address_list, adding the address if it is new.
local function intern_address(collector, peer)
  local address = message.address(peer)
  local number = collector.addresses[address]
  if not number then
    table.insert(collector.address_list, address)
    number = #collector.address_list
    collector.addresses[address] = number
  end
  return number
end

--- Records a delivery to the channel's application. `m` is a borrowed struct neap_msg pointer.
function Collector:on_deliver(channel, m)
  local member = self.by_name[channel.name]
  if not member then return end
  local values = member.values
  self:wake()
  values.delivered, values.delivered_bytes = values.delivered + 1, values.delivered_bytes + m.len
  self.latencies:on_deliver(member, m)
  local slot = self.ring[self.written % MAX_DELIVERIES]
  self.written = self.written + 1
  slot.time, slot.seqno, slot.member = self.world:now(), tonumber(m.seqno), member.index
  slot.from = intern_address(self, m.from)
  slot.to = m.to ~= nil and intern_address(self, m.to) or 0
end

--- Calls f(time, member, from, to, seqno) for each retained delivery, oldest first.
--- `member` is the receiver's record. `from` and `to` are addresses; `to` is nil for a multicast.
function Collector:each_delivery(f)
  local addresses = self.address_list
  for n = math.max(0, self.written - MAX_DELIVERIES), self.written - 1 do
    local slot = self.ring[n % MAX_DELIVERIES]
    f(slot.time, self.members[slot.member], addresses[slot.from], addresses[slot.to], slot.seqno)
  end
end

-- ---- Parameter changes --------------------------------------------------------------------------

local function format_journal_entry(channel, entry)
  local parts = {}
  for i, change in ipairs(entry) do
    parts[i] = change.text .. (change.member and " at " .. change.member or "")
  end
  return table.concat(parts, ", ") .. (entry.by ~= channel.name and ", by " .. entry.by or "")
    .. (entry.all and ", group-wide" or "") .. (entry.undo and ", undo" or "")
end

--- Adds a channel's new parameter changes, read from its journal, to the report's timeline. The
--- event kind is "toggle" for a change of the retransmission mode, and "setting" otherwise.
function Collector:read_journal(channel)
  local member = self.by_name[channel.name]
  for _, entry in ipairs(reconfig.journal(channel)) do
    local key = ("%s %d %d"):format(channel.name, entry.time, entry.set)
    local text = format_journal_entry(channel, entry)
    if member and not self.journaled[key] and #self.change_marks < MAX_MARKS then
      self.journaled[key] = true
      local label
      for _, change in ipairs(entry) do
        if change.name == "retransmission" and not label then
          label = ("%s: %s \u{2192} %s"):format(change.layer, change.from_text, change.to_text)
        end
      end
      local kind = label and "toggle" or "setting"
      table.insert(self.change_marks, { time = entry.time, kind = kind, member = channel.name,
        text = text:sub(1, MAX_TEXT_BYTES), label = label })
    end
  end
end

-- ---- Timeline -----------------------------------------------------------------------------------

-- Counts the messages that layers have dropped. The first MAX_MARKS also get a timeline entry.
local function read_drops(collector)
  local drops, _, omitted = core.tap_take(collector.world.handle, collector.tap)
  for _, drop in ipairs(drops) do
    table.insert(collector.drops, { time = drop.time, kind = "dropped", member = drop.member,
      label = "by " .. drop.layer,
      text = ("by %s: %s%s from %s"):format(drop.layer, drop.label,
        drop.seqno and " " .. drop.seqno or "", drop.from or "an unknown sender") })
  end
  collector.dropped = #collector.drops + omitted
end

--- Returns all timeline events in time order, including parameter changes and dropped messages.
---@return table[] marks `{ time, kind, member, text, label }`
function Collector:all_marks()
  for _, member in ipairs(self.members) do
    if has_stack(member.channel) then self:read_journal(member.channel) end
  end
  read_drops(self)
  local all = {}
  for _, marks in ipairs { self.marks, self.change_marks, self.drops } do
    for _, mark in ipairs(marks) do table.insert(all, { mark = mark }) end
  end
  for index, entry in ipairs(all) do entry.index = index end
  table.sort(all, function(a, b)
    if a.mark.time ~= b.mark.time then return a.mark.time < b.mark.time end
    return a.index < b.index
  end)
  return keys.pluck(all, "mark")
end

-- ---- Samples ------------------------------------------------------------------------------------

-- Halves a list of samples in place by merging adjacent pairs. A counter keeps the later value of
-- each pair, and a gauge the larger.
local function downsample(series, counter)
  local kept = 0
  for i = 2, #series, 2 do
    local a, b = series[i - 1], series[i]
    kept = kept + 1
    series[kept] = counter and b or a and b and math.max(a, b) or a or b
  end
  for i = #series, kept + 1, -1 do series[i] = nil end
end

-- Appends a sample at `time` for every member and metric. The function value(member, metric_index,
-- previous_value) supplies each one.
local function append(collector, time, value)
  for _, member in ipairs(collector.members) do
    for index in ipairs(collector.metrics) do
      local series = member.series[index]
      local sample = value(member, index, series[#series])
      series[#series + 1] = sample
    end
  end
  collector.times[#collector.times + 1] = time
end

--- Restores the normal sampling rate after an idle period, so that new activity is not missed.
function Collector:wake()
  if self.backoff > 1 then self.due, self.backoff = math.min(self.due, self.world:now()), 1 end
end

--- Samples all metrics, unless no stack has done any work since the last sample. The event loop
--- calls this at time `self.due`.
---@param now number virtual time in nanoseconds
function Collector:sample(now)
  local turn = tonumber(self.world.pointer.turn)
  if turn == self.turn then
    self.idle_until, self.backoff = now, math.min(self.backoff * 2, MAX_BACKOFF)
    self.due = now + self.interval * self.backoff
    return
  end
  if self.idle_until and #self.times > 0 then
    -- Repeat the last sample at the end of the idle period, so that charts stay flat across it.
    append(self, self.idle_until, function(_, _, last) return last end)
  end
  append(self, now, function(member, index) return metric_value(self, member, index) end)
  self.turn, self.idle_until, self.backoff = turn, nil, 1
  if #self.times >= MAX_SAMPLES then
    downsample(self.times, true)
    for _, member in ipairs(self.members) do
      for i, metric in ipairs(self.metrics) do downsample(member.series[i], metric.counter) end
    end
    self.interval = self.interval * 2
  end
  self.due = now + self.interval
end

--- Samples all metrics for a report. The application may have received messages after the last
--- sample, without any further work of a stack.
---@param now number virtual time in nanoseconds
function Collector:sample_last(now)
  self:sample(now)
  for _, member in ipairs(self.members) do
    for index, series in ipairs(member.series) do
      if self.metrics[index].counter then series[#series] = metric_value(self, member, index) end
    end
  end
end

--- Returns the current value of the named metric, summed over all members.
function Collector:total(name)
  local sum = 0
  for index, metric in ipairs(self.metrics) do
    for _, member in ipairs(metric.name == name and self.members or {}) do
      sum = sum + (metric_value(self, member, index) or 0)
    end
  end
  return sum
end

-- ---- Construction -------------------------------------------------------------------------------

--- Starts collecting events and metrics for a report. Stores the collector in sim.world.collector.
---@param sim neap.Sim must not have members yet
---@param names true|string[] additional attributes to sample, as "layer.attribute"
function Collector.new(sim, names)
  local collector = setmetatable({
    world = sim.world, due = 0, interval = INITIAL_INTERVAL, backoff = 1, turn = -1,
    metrics = list_metrics(names), times = {},
    members = {}, by_name = {},
    marks = {}, marks_omitted = 0,
    change_marks = {}, journaled = {},
    tap = assert(core.tap_open(sim.world.handle, { "dropped", 1 }, MAX_MARKS, -1)),
    drops = {}, dropped = 0,
    ring = ffi.new("struct neap_report_delivery[?]", MAX_DELIVERIES), written = 0,
    addresses = {}, address_list = {}, latencies = Latencies.new(sim.world),
  }, Collector)
  sim.world.collector = collector
  sim.world:add_observer(collector)
  return collector
end

return Collector
