-- ladder: the last packets of a simulated group as a picture in text.
--
--          ms  ann     bob     cho
--        12.4   o------>------->       nakack msg seqno=5 "hello"
--        12.6   o------>-------x       nakack msg seqno=6          [cho: lost by chance]
--        18.9   <--------------o       nakack xmit_req sender=ann
--
-- One line per packet, at the time when it was sent: o sends, > and < receive, x lost it.  The end
-- of the line says what a repair's messages are for, why one was lost, and when it arrives if that
-- is much later than packets take as a rule.
--
-- In a large group the last packets' ends have lanes, and all others share one: "+193".

local errors = require "neap.base.errors"
local format = require "neap.base.format"

local ladder = {}

local LANE = 8
local LANES = 8 -- at most
local DEFAULT = 30
local MAX_ENTRIES = 64 -- Limits the length of the line for a large bundle.
local LATE = 2 -- so many times what half of all packets take at most

local KINDS = { last = "number", layer = "string", member = "string" }

-- Copies of one packet on several links stand behind each other in the log.
local function same(a, b)
  return a.sent == b.sent and a.from == b.from and a.multicast and b.multicast
    and a.bytes == b.bytes and not b.duplicate
end

local function grouped(rows, options)
  local groups = {}
  for _, row in ipairs(rows) do
    local wanted = (options.background or not row.background)
      and (not options.member or row.from == options.member or row.to == options.member)
      and (not options.layer or row.text:find(options.layer, 1, true))
    if wanted then
      local last = groups[#groups]
      if last and same(last[1], row) then
        last[#last + 1] = row
      else
        groups[#groups + 1] = { row }
      end
    end
  end
  return groups
end

-- Who has a lane of its own: who was asked for, then the ends of packets from the last one back.
local function foremost(groups, first, member)
  local own, count = {}, 0
  local function add(name)
    if name and not own[name] and count < LANES - 1 then own[name], count = true, count + 1 end
  end
  add(member)
  for index = #groups, first, -1 do
    local row = groups[index][1]
    add(row.from)
    add(not row.multicast and row.to)
  end
  return own
end

-- What stands above the lanes, and the column of each of these and of each member.
local function lanes_of(members, own)
  local names, lanes = {}, {}
  for _, name in ipairs(members) do
    if not own or own[name] then names[#names + 1] = name end
  end
  local others = #members - #names
  if own then names[#names + 1] = "+" .. others end
  for _, name in ipairs(members) do lanes[name] = (#names - 1) * LANE + 1 end
  for index, name in ipairs(names) do lanes[name] = (index - 1) * LANE + 1 end
  return names, lanes
end

-- The ends of a packet, where the shared lane does not tell them.
local function ends(row, own)
  if not own or own[row.from] and (row.multicast or own[row.to]) then return "" end
  return ("%s -> %s: "):format(row.from, row.multicast and "all" or row.to)
end

-- Draws one packet over the lanes: a list of characters.
local function arrow(group, names, lanes)
  local cells = {}
  for column = 1, #names * LANE do cells[column] = " " end
  for _, name in ipairs(names) do cells[lanes[name]] = "|" end
  local at = lanes[group[1].from]
  if not at then return table.concat(cells) end
  for _, row in ipairs(group) do
    local to = lanes[row.to]
    if to and to ~= at then
      local step = to > at and 1 or -1
      for column = at + step, to - step, step do
        if cells[column] == " " then cells[column] = "-" end
      end
      cells[to] = row.lost and "x" or (to > at and ">" or "<")
    end
  end
  cells[at] = "o"
  return table.concat(cells)
end

local function prefix(message) return message.seqno and message.text:sub(1, message.prefix_len) end

-- Describes a packet. Messages of one kind with consecutive seqnos are combined into one entry.
local function describe(packet)
  local messages, entries, index = packet.summaries, {}, 1
  while messages[index] and #entries < MAX_ENTRIES do
    local first, count = messages[index], 1
    for i = index + 1, first.seqno and #messages or 0 do
      local message = messages[i]
      if prefix(message) ~= prefix(first) or message.seqno ~= first.seqno + count then break end
      count = count + 1
    end
    entries[#entries + 1] = count == 1 and first.text or ("%s%d..%d (%d messages)"):format(
      prefix(first), first.seqno, first.seqno + count - 1, count)
    index = index + count
  end
  if messages[index] or messages.truncated then entries[#entries + 1] = "..." end
  return entries[1] and table.concat(entries, " | ") or packet.text
end

-- How long packets take as a rule: as half of them do, at most.
local function usual_time(rows)
  local times = {}
  for _, row in ipairs(rows) do
    if row.arrives and row.from ~= row.to then times[#times + 1] = row.arrives - row.sent end
  end
  table.sort(times)
  return times[math.ceil(#times / 2)] or 0
end

-- Returns the role of a packet in retransmission, or nil if it has none.
local function role(packet)
  local has = {}
  for _, message in ipairs(packet.summaries) do
    for _, name in pairs(message.types) do has[name] = true end -- any order: builds a set
  end
  return has.highest and "announcement" or has.xmit_req and "request" or has.xmit_rsp and "repair"
end

-- What a rule took out of this copy, if another one has it.
local function taken(row, rows)
  local there, missing = {}, {}
  for _, part in ipairs(row.summaries) do there[part.text] = true end
  for _, other in ipairs(rows) do
    if other.sent == row.sent and other.from == row.from and other.multicast and not other.modified
      and other.to ~= row.to then
      for _, part in ipairs(other.summaries) do
        if not there[part.text] then
          missing[#missing + 1] = part.text:sub(1, part.headers_len)
        end
      end
      break
    end
  end
  return missing[1] and ("a rule dropped %s"):format(table.concat(missing, " | "))
    or "without what a rule took"
end

-- What happened to one copy of a packet, if it is worth a word.
local function remark(row, usual, rows)
  if row.lost then return row.lost end
  local late = row.arrives and row.arrives - row.sent > usual * LATE
  local arrival = late and ("arrives at %.1f"):format(row.arrives / 1e6)
  if row.modified and late then return "delayed by a rule, " .. arrival end
  if row.modified then return taken(row, rows) end
  if row.duplicate then return late and "a copy, " .. arrival or "a copy" end
  return arrival
end

-- Who met the same stands together: [bob cho: lost at a cut].
local function remarks(group, usual, rows)
  local list, names = {}, {}
  for _, row in ipairs(group) do
    local text = row.from ~= row.to and remark(row, usual, rows)
    if text then
      if not names[text] then
        names[text] = {}
        list[#list + 1] = text
      end
      table.insert(names[text], row.to)
    end
  end
  for index, text in ipairs(list) do
    list[index] = format.names(names[text]) .. ": " .. text
  end
  if #list > LANES then list = { list[1], list[2], ("%d more remarks"):format(#list - 2) } end
  local what = role(group[1])
  if what then table.insert(list, 1, what) end
  return #list > 0 and "   [" .. table.concat(list, "; ") .. "]" or ""
end

-- rows: sim:log(); members: their names, a lane each.  options: last (packets), member, layer,
-- background.
function ladder.text(rows, members, options)
  options = options or {}
  for name, wanted in pairs(KINDS) do -- any order: each for itself
    local value = options[name]
    if value ~= nil and type(value) ~= wanted then
      errors.raise("ladder: %s is a %s, not a %s", name, wanted, type(value))
    end
  end
  local groups, usual, last = grouped(rows, options), usual_time(rows), options.last or DEFAULT
  local first = math.max(1, #groups - last + 1)
  local own = #members > LANES and foremost(groups, first, options.member)
  local names, lanes = lanes_of(members, own)
  local head = {}
  for _, name in ipairs(names) do
    head[#head + 1] = name:sub(1, LANE - 1) .. (" "):rep(LANE - math.min(#name, LANE - 1))
  end
  local out = { ("%10s  %s"):format("ms", table.concat(head):gsub("%s+$", "")) }
  if #groups > last then out[2] = ("%10s  (%d earlier)"):format("", #groups - last) end
  for index = first, #groups do
    local group = groups[index]
    out[#out + 1] = ("%10.1f  %s %s%s"):format(group[1].sent / 1e6, arrow(group, names, lanes),
      ends(group[1], own) .. describe(group[1]), remarks(group, usual, rows))
  end
  if #groups == 0 then
    out[#out + 1] = ("%10s  %s"):format("", #rows == 0 and "nothing was sent"
      or ("nothing of this among the last %d packets%s"):format(#rows, options.background and ""
        or "; background = true shows heartbeats too"))
  end
  return table.concat(out, "\n")
end

return ladder
