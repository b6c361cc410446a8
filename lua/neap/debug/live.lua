-- `ladder`, `follow` and reports for a live group, and the channel methods for them.
--
--     packet buffers --buffer_transfer--> observers --packet_log.merge--> log --> the tools
--
-- The local member fetches an excerpt of each member's packet buffer (channel/packet_buffer.lua).
-- The merged log has the form of a simulation's, so the tools of the simulator draw it. The work is
-- done in time slices, so the member keeps running meanwhile, and for one command at a time, which
-- bounds its memory. A member that does not answer properly, or whose buffer is off, is named in a
-- note, and the packets of the others are still shown.

local C = require "neap.base.cdef"
local Options = require "neap.base.options"
local buffer_transfer = require "neap.debug.buffer_transfer"
local dissect = require "neap.wire.dissect"
local errors = require "neap.base.errors"
local format = require "neap.base.format"
local inquiry = require "neap.channel.inquiry"
local samples = require "neap.debug.samples"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local packet_buffer = require "neap.channel.packet_buffer"
local public = require "neap.base.public"
local quantity = require "neap.base.quantity"
local remote = require "neap.debug.remote"
local suggest = require "neap.base.suggest"
local time_slice = require "neap.base.time_slice"

local live = {}

local DEFAULT_EXCERPT_BYTES = 2 ^ 18 -- Bytes of records per member: about 2,000 packets.
-- For all members together. Merging takes about 20 times as much of the service's memory.
local MAX_TOTAL_BYTES = 2 ^ 22
-- Limit on the omitted bytes that are restored for all members together, and the least that each
-- member gets: enough for the default excerpt, as a block stands for about 1 MiB at most.
local MAX_TOTAL_RESTORED, MIN_RESTORED = 32 * 2 ^ 20, 12 * 2 ^ 20
local MEMBER_TIMEOUT = 10e9 -- Default limit (ns) for all answers of one member together.
local POLL_INTERVAL = 10e6 -- For waiting until another command has finished, in ns.
local MAX_ENTRIES = 50000 -- Of the merged log, which has one for each receiver of a packet.
local MAX_LINKS_SHOWN = 8
local SWITCH_ON = "packet_buffer(true) at a REPL, channel:packet_buffer(true, { all = true }), or "
  .. "NEAP_PACKET_BUFFER=1"

--- Options of channel:ladder, channel:follow and channel:report that select what is fetched.
---@class neap.FetchOptions: NeapStrict
---@field history? neap.SizeLike How much of each member's packet buffer to use. The default,
---  256 KiB, holds about 2,000 packets. The maximum is 4 MiB, which is also the limit for all
---  members together.
---@field ago? neap.DurationLike Use the packets up to this long ago, instead of the latest.
---@field timeout? neap.DurationLike Time limit for fetching from all members; 0 for none. By
---  default, a member has 2 s for each answer, and 10 s for all its packets.
local FETCH_OPTIONS = { "history", "ago", "timeout" }

--- Options of channel:ladder: those of neap.LadderOptions and neap.FetchOptions.
---@class neap.LiveLadderOptions: neap.LadderOptions, neap.FetchOptions

--- Options of channel:report, in addition to those of neap.FetchOptions.
---@class neap.LiveReportOptions: neap.FetchOptions
---@field title? string

-- ---- Asking the members -------------------------------------------------------------------------

local function check_channel(what, channel)
  local world = introspect.world(channel)
  if world.is_sim then
    errors.raise("%s: this method is for a real network; a simulation has sim:log, sim:follow and "
      .. "sim:report", what)
  end
  if introspect.is_closed(channel) then errors.raise("%s: %s is closed", what, channel.name) end
  return world
end

-- Returns the names of the members of the view, or only the local one before the first view.
local function member_names(channel)
  local view = introspect.newest_view(channel)
  return view and { unpack(view.members) } or { channel.name }
end

local function check_member(what, names, name)
  if keys.set(names)[name] then return end
  errors.raise("%s: unknown member '%s'%s", what, tostring(name), suggest.nearest(name, names))
end

-- Returns the results of inquiry.each. Yields, and can be cancelled.
local function for_each_member(world, names, f)
  local done, results = inquiry.each(world, names, f)
  time_slice.wait(world, done)
  return results
end

-- Splits `options` into the fetch options, validated, and a table with the others.
local function split_options(channel, what, options)
  if options ~= nil and type(options) ~= "table" then
    errors.raise("%s: expected a table of options, got %s", what, type(options))
  end
  local rest, fetch = keys.copy(options or {}), {}
  for _, name in ipairs(FETCH_OPTIONS) do fetch[name], rest[name] = rest[name], nil end
  fetch.history = fetch.history and tonumber(quantity.bytes(fetch.history)) or DEFAULT_EXCERPT_BYTES
  if not (fetch.history >= 1 and fetch.history <= buffer_transfer.MAX_EXCERPT_BYTES) then
    errors.raise("%s: option 'history' must be a size of at most 4MiB, got %s", what,
      tostring(options.history))
  end
  fetch.ago = fetch.ago and tonumber(quantity.ns(fetch.ago))
  fetch.deadline = fetch.timeout and introspect.world(channel):now() + quantity.limit(fetch.timeout)
  return fetch, rest
end

-- Returns the `ask` of buffer_transfer for one member. Its calls share a deadline. A phase that
-- others follow gets only a `share` of the caller's time, because a silent member uses all of it.
local function new_ask(channel, name, fetch, share)
  local world = introspect.world(channel)
  local limit = fetch.deadline and math.max(fetch.deadline - world:now(), 0) * share
    or MEMBER_TIMEOUT
  local deadline = world:now() + limit
  return function(request, shape)
    if fetch.is_over then error("cancelled", 0) end
    local ok, answer = pcall(remote.ask, channel, name, request,
      fetch.deadline and quantity.time_left(deadline, world:now()), shape)
    if name ~= channel.name and world:now() >= deadline then
      error("timed out after " .. (fetch.timeout or quantity.time(limit)), 0)
    end
    if not ok then error(answer, 0) end
    return answer
  end
end

-- Fetches the same excerpt of every member's buffer. The member `lead` chooses it, around
-- `anchor` if that is given. Returns the results of for_each_member, the local member's first.
local function fetch_excerpts(channel, fetch, lead, anchor)
  local world, names = introspect.world(channel), { channel.name }
  for _, name in ipairs(member_names(channel)) do
    if name ~= channel.name then names[#names + 1] = name end
  end
  local request = { history = math.min(fetch.history, MAX_TOTAL_BYTES / #names),
    ago = fetch.ago, anchor = anchor }
  local first = for_each_member(world, { lead }, function()
    return buffer_transfer.select(new_ask(channel, lead, fetch, 0.5), request)
  end)[1]
  if anchor and anchor.unicast then request.anchor = nil end -- Only its receiver can find it.
  if first.value then
    request.anchor, request.ago = request.anchor or first.value.anchor, first.value.ago
  end
  return for_each_member(world, names, function(name)
    if name == lead and first.code then return nil, first.code, first.detail end
    local ask, excerpt = new_ask(channel, name, fetch, 1), first.value
    if name ~= lead then excerpt = buffer_transfer.select(ask, request) end
    if excerpt then buffer_transfer.read(ask, excerpt) end
    return excerpt
  end)
end

-- ---- Merging ------------------------------------------------------------------------------------

-- Converts a member's excerpt to the input of packet_log.merge, with the further fields `excerpt`
-- and `stack_events`, its deliveries and drops. `budget` is that of packet_buffer.decode.
local function to_observer(name, excerpt, budget)
  local records, events, is_cut = packet_buffer.decode(excerpt.bytes, budget)
  excerpt.bytes = nil
  if is_cut then
    excerpt.truncated, excerpt.begins = true, records[1] and records[1].time or excerpt.ends
  end
  for _, record in ipairs(records) do
    local is_multicast = bit.band(record.bytes:byte(3) or 0, C.NEAP_PACKET_MULTICAST) ~= 0
    record.over_tcp = excerpt.layers[#excerpt.layers] == "tcp"
    if record.direction == "sent" then
      record.from, record.to = excerpt.address, record.peer or excerpt.group or ""
    else
      record.from, record.to = record.peer or "", is_multicast and excerpt.group or excerpt.address
    end
  end
  return { name = name, records = records, stack_events = events, truncated = excerpt.truncated,
    start = excerpt.since, stop = excerpt.ends, excerpt = excerpt }
end

-- Updates `unacked`, the highest unacknowledged unicast seqno by link, for one message.
-- Returns true if it is a control message of `unicast` although nothing is unacknowledged.
local function is_idle_control(unacked, from, to, message, has_arrived)
  local link, reverse = from .. ">" .. to, to .. ">" .. from
  local is_control, is_idle = message.headers[1] ~= nil, not unacked[link] and not unacked[reverse]
  for _, header in ipairs(message.headers) do
    local kind, seqno = header.name == "unicast" and header.type_name, header.fields.seqno
    if kind == "data" then
      unacked[link] = math.max(seqno, unacked[link] or 0)
    elseif kind == "ack" and seqno and has_arrived and seqno >= (unacked[reverse] or 0) then
      unacked[reverse] = nil
    end
    is_control = is_control and (header.name == "tp" or header.name == "unicast" and kind ~= "data")
  end
  return is_control and is_idle
end

-- Returns a filter for packet_log.merge that omits the acks and congestion probes which concern no
-- unicast in the log, such as those caused by fetching the buffers.
local function idle_control_filter()
  local unacked = {}
  return function(from, to, bytes, has_arrived)
    local messages = dissect.packet(bytes).messages
    local is_hidden = messages[1] ~= nil
    for _, message in ipairs(messages) do
      is_hidden = is_idle_control(unacked, from, to, message, has_arrived) and is_hidden
    end
    return not is_hidden
  end
end

local function describe_missing(off, problems)
  local notes = {}
  for _, problem in ipairs(keys.sorted(problems)) do
    notes[#notes + 1] = ("no packets from %s: %s"):format(format.names(problems[problem]), problem)
  end
  if off[1] then
    notes[#notes + 1] = ("the packet buffer is off at %s; switch it on with %s"):format(
      format.names(off), SWITCH_ON)
  end
  return notes
end

local function describe_period(excerpt)
  local function age(time) return ("%.3g s"):format((excerpt.now - time) / 1e9) end
  return ("the packets are from %s to %s ago; the buffer goes back %s (options: history, ago)")
    :format(age(excerpt.begins), age(excerpt.ends), age(excerpt.oldest))
end

-- Fetches and merges the buffers. Returns the run of packet_log.merge with further fields: `notes`
-- for the user, `inputs` (the observers), and the deliveries and drops in `stack_events`.
-- `options` has the `lead` and `anchor` of fetch_excerpts. With `starts_at_zero`, times count from
-- the first packet. Otherwise successive commands show a packet at the same time. Raises an error
-- if no member has a buffer, unless `may_be_empty` is set.
local function collect(what, channel, fetch, options)
  local inputs, names, off, problems = {}, {}, {}, {}
  local ok, results = pcall(fetch_excerpts, channel, fetch, options.lead or channel.name,
    options.anchor)
  fetch.is_over = true -- After a cancellation, this ends the transfers that are still running.
  if not ok then error(results, 0) end
  local budget = math.max(MAX_TOTAL_RESTORED / #results, MIN_RESTORED)
  for _, result in ipairs(results) do
    if result.code then
      problems[result.detail] = problems[result.detail] or {}
      table.insert(problems[result.detail], result.member)
    elseif not result.value then
      off[#off + 1] = result.member
    else
      inputs[#inputs + 1] = to_observer(result.member, result.value, budget)
      for address, name in keys.each(result.value.names) do -- any order: independent entries
        names[address] = names[address] or name
      end
    end
  end
  local notes = describe_missing(off, problems)
  if not inputs[1] and not options.may_be_empty then
    errors.raise("%s: %s", what, table.concat(notes, "; "))
  end
  if inputs[1] and inputs[1].truncated then
    notes[#notes + 1] = describe_period(inputs[1].excerpt)
  end
  local _, _, run = require("neap.debug.packet_log").merge(inputs,
    { names = names, limit = MAX_ENTRIES, keep = idle_control_filter(),
      members = member_names(channel),
      origin = not options.starts_at_zero and inputs[1].start or nil })
  run.notes, run.inputs, run.stack_events = notes, inputs, {}
  for index, input in ipairs(inputs) do
    if input.records[1] then
      for _, event in ipairs(input.stack_events) do
        event.member, event.sender = input.name, run.names[event.from]
        event.time = run:convert_time(index, event.time)
        run.stack_events[#run.stack_events + 1] = event
      end
    end
  end
  return run
end

-- ---- The tools ----------------------------------------------------------------------------------

-- Returns a line for each link that has lost packets, the worst first.
local function describe_losses(log)
  local links, by_name = {}, {}
  for _, entry in ipairs(log) do
    local name = ("%s -> %s"):format(entry.from, entry.to)
    local link = by_name[name] or { name = name, lost = 0, known = 0 }
    if entry.lost and link.lost == 0 then links[#links + 1] = link end
    by_name[name], link.lost = link, link.lost + (entry.lost and 1 or 0)
    link.known = link.known + ((entry.unknown or entry.duplicate) and 0 or 1)
  end
  table.sort(links, function(a, b)
    return a.lost > b.lost or a.lost == b.lost and a.name < b.name
  end)
  local lines = {}
  for index, link in ipairs { unpack(links, 1, MAX_LINKS_SHOWN) } do
    lines[index] = ("%s: %d of %d packets lost"):format(link.name, link.lost, link.known)
  end
  local more = #links - MAX_LINKS_SHOWN
  if more > 0 then lines[#lines + 1] = ("and %d more links"):format(more) end
  return lines
end

-- Returns the members of the view, followed by the others that occur in the log.
local function lanes(channel, run)
  local names = member_names(channel)
  local is_listed = keys.set(names)
  for _, name in ipairs(run.members) do names[#names + 1] = not is_listed[name] and name or nil end
  return names
end

local function draw_ladder(channel, options)
  local ladder = require "neap.debug.ladder"
  local fetch, rest = split_options(channel, "ladder", options)
  ladder.text({}, {}, rest) -- Reports invalid options before any work is done.
  local run = collect("ladder", channel, fetch, {})
  local names = lanes(channel, run)
  if rest.member then check_member("ladder", names, rest.member) end
  local lines = describe_losses(run.log)
  local log = require("neap.debug.rule_drops").add(run.log, run.stack_events, member_names(channel))
  table.insert(lines, 1, ladder.text(log, names, rest))
  for _, note in ipairs(run.notes) do lines[#lines + 1] = note end
  return table.concat(lines, "\n")
end

-- Converts a member's delivery or drop to the form of a trace entry, if it concerns these messages.
local function to_trace_entry(event, header, first, last)
  if event.unicast ~= (header == "unicast") or event.first > last or event.last < first then
    return nil
  end
  if event.kind == "delivered" then
    return { time = event.time, member = event.member, layer = "app", turn = event }
  end
  return event.header == header and { kind = "dropped", time = event.time, member = event.member,
    layer = event.layer, type = event.type, seqno = event.first, turn = event,
    to = event.unicast and event.member } or nil
end

local function follow_message(channel, query, options)
  local follow = require "neap.debug.follow"
  local fetch, rest = split_options(channel, "follow", options)
  Options.check("follow", rest, {})
  local target, view = follow.parse_query(query), introspect.newest_view(channel)
  local address, lead = nil, channel.name
  for index, name in ipairs(view and view.members or {}) do
    if name == target.from then address = view.addresses[index] end
    if name == target.to then lead = name end
  end
  local anchor
  if not target.seqno then
    anchor = packet_buffer.body_anchor(target.body)
  elseif address then
    anchor = { from = address, seqno = target.seqno, unicast = target.to ~= nil }
  end
  local run = collect("follow", channel, fetch, { lead = lead, anchor = anchor })
  check_member("follow", lanes(channel, run), target.from)
  return follow.timeline(target, { log = run.log, names = run.names, notes = run.notes,
    body_bytes = C.NEAP_BUFFER_BODY_BYTES, logs_arrivals = true,
    find_events = function(from, header, first, last)
      local found = {}
      for _, event in ipairs(run.stack_events) do
        if event.sender == from then
          found[#found + 1] = to_trace_entry(event, header, first, last)
        end
      end
      return found
    end })
end

local function render_report(channel, options)
  local fetch, rest = split_options(channel, "report", options)
  Options.check("report", rest, { title = "string" })
  -- The samples come first, so that they do not show the transfer of the packets.
  local recent, missing = samples.combine(for_each_member(introspect.world(channel),
    member_names(channel), function(name) return new_ask(channel, name, fetch, 0.5) "history" end))
  local run = collect("report", channel, fetch, { starts_at_zero = true, may_be_empty = true })
  if missing[1] then table.insert(run.notes, "no metrics from " .. format.names(missing)) end
  local members, warnings = {}, {}
  for _, input in ipairs(run.inputs) do members[input.name] = input.excerpt end
  for index, note in ipairs(run.notes) do
    warnings[index] = note:gsub("^%l", string.upper) .. "."
  end
  run.log = require("neap.debug.rule_drops").add(run.log, run.stack_events, member_names(channel))
  local source = require("neap.debug.report.observed").source(run, { kind = "live",
    title = rest.title or "Group " .. channel.group, members = members, warnings = warnings,
    recent_samples = recent })
  return require("neap.debug.report").html(source)
end

local is_busy = setmetatable({}, { __mode = "k" }) -- The worlds in which a command is running.

local function run_exclusively(world, f, ...)
  while is_busy[world] do time_slice.wait(world, world:waiter(), POLL_INTERVAL) end
  is_busy[world] = true
  local ok, result = pcall(f, ...)
  is_busy[world] = nil
  if not ok then error(result, 0) end
  return result
end

local function run_tool(what, f, channel, ...)
  local world = check_channel(what, channel)
  world:check_can_wait(what)
  return time_slice.run(world, run_exclusively, world, f, channel, ...)
end

--- Switches the packet buffer on or off. It records a member's latest packets, deliveries and drops
--- for channel:ladder, channel:follow and channel:report, with the first 48 bytes of each body.
--- The environment variable `NEAP_PACKET_BUFFER` (1 or a size) switches it on from the start.
--- Yields if other members are concerned. Members that join later are not affected.
---@api channel:packet_buffer
---@param setting? boolean|neap.SizeLike true (16 MiB, or the size it has), false, or a size from
---  128 KiB to 256 MiB. A change of size empties the buffer. nil changes nothing.
---@param options? { all?: boolean, member?: string, [string]: "unknown option" } `all = true` for
---  all members of the view, or `member`, the name of one
---@return { name: string, buffer: neap.Size|string }[] members `buffer` is the size, "off", or why
---  it is unknown
function live.packet_buffer(channel, setting, options)
  local world = check_channel("packet_buffer", channel)
  options = Options.check("packet_buffer", options, { all = "boolean", member = "string" })
  if setting ~= nil then packet_buffer.size("packet_buffer", setting) end
  if options.member then check_member("packet_buffer", member_names(channel), options.member) end
  local names = options.all and not options.member and member_names(channel)
    or { options.member or channel.name }
  local function switch(name)
    local function ask(request, shape) return remote.ask(channel, name, request, nil, shape) end
    return buffer_transfer.switch(ask, setting)
  end
  local results
  if not names[2] and names[1] == channel.name then
    results = { { member = channel.name, value = switch(channel.name) } }
  else
    world:check_can_wait "packet_buffer"
    results = for_each_member(world, names, switch)
  end
  local rows = {}
  for index, result in ipairs(results) do
    rows[index] = { name = result.member, buffer = result.detail or result.value == 0 and "off"
      or quantity.size(result.value) }
  end
  return rows
end

--- Draws the recent packets of the group as a ladder diagram, from the packet buffers of all
--- members. Below it are the links that have lost packets, and the members whose buffer is off or
--- that did not answer. Yields. Raises an error if no member has its buffer on.
---@api channel:ladder
---@param options? neap.LiveLadderOptions
---@return string diagram
function live.ladder(channel, options) return run_tool("ladder", draw_ladder, channel, options) end

--- Like sim:follow, for a live group. Yields and raises errors like channel:ladder. A `body` is
--- compared by its length and its first 48 bytes.
---@api channel:follow
---@param query neap.MessageQuery|neap.Message
---@param options? neap.FetchOptions
---@return neap.TimelineEntry[] timeline
function live.follow(channel, query, options)
  return run_tool("follow", follow_message, channel, query, options)
end

--- Returns the page that channel:report writes.
---@return string html
function live.html(channel, options) return run_tool("report", render_report, channel, options) end

--- Writes an HTML report of the group. It charts the measures of stack:effect over the last
--- minutes, with the changes marked, and draws the recent packets of the members whose packet
--- buffer is on. Yields.
---
--- The charts cover as much time as the samples of stack:effect, or less after many changes, of
--- which the last 32 are marked.
---@api channel:report
---@param path string
---@param options? neap.LiveReportOptions
---@return true|nil ok
---@return neap.ErrorCode? code "system" if the file cannot be written
---@return string? detail
function live.report(channel, path, options)
  require("neap.debug.report").check_path(path)
  local ok, detail = require("neap.base.fs").write_private_file(path, live.html(channel, options))
  if ok then return true end
  return nil, "system", detail
end

---@class (partial) neap.Channel
---@field packet_buffer fun(self: neap.Channel, setting?: any, options?: table<string, any>): any
---@field ladder fun(self: neap.Channel, options?: neap.LiveLadderOptions): string
---@field follow fun(self, query: neap.MessageQuery|neap.Message, options?: neap.FetchOptions): any
---@field report fun(self: neap.Channel, path: string, options?: neap.LiveReportOptions): ...

public.methods(live, "channel")

return live
