-- Adds the messages that fault injection has dropped to the packet log of a live group.
--
-- In a simulation, a rule acts on the network, so the log has its losses. At a live member it is a
-- layer, and the packet buffer has a record of each drop. An incoming message is dropped after its
-- packet has arrived, so that packet is marked as lost. An outgoing message never gets into a
-- packet, so the log gets an entry that stands for it.

local time_slice = require "neap.base.time_slice"

local rule_drops = {}

-- By the class of the layer. Other layers drop messages as a part of their protocol.
local CAUSES = { drop = "a rule", discard = "layer discard" }
local ROUNDING = 1000 -- Nanoseconds by which a drop may seem to precede the arrival.
local MAX_DELAY = 1e9 -- From an arrival to the drop, in nanoseconds. A guess.

local function describe(drop)
  local words = { drop.header ~= "" and drop.header or "message" }
  if drop.type ~= "" then words[#words + 1] = drop.type end
  if drop.first > 0 then words[#words + 1] = ("seqno=%d"):format(drop.first) end
  return table.concat(words, " ")
end

local function is_message_of(drop, summary)
  if drop.first > 0 and summary.seqno ~= drop.first then return false end
  if drop.type ~= "" then return summary.types[drop.header] == drop.type end
  return summary.text:find(drop.header, 1, true) ~= nil
end

-- Removes and returns the drop of a message that arrived at `arrives`, or returns nil. The caller
-- goes back in time, so `drops` has the latest first, and the search ends early.
local function take_drop(drops, arrives, summary)
  while drops[drops.first] and drops[drops.first].time > arrives + MAX_DELAY do
    drops.first = drops.first + 1
  end
  for index = drops.first, #drops do
    local drop = drops[index]
    if drop.time < arrives - ROUNDING then return nil end
    if is_message_of(drop, summary) then return table.remove(drops, index) end
  end
end

local function mark_packet(entry, drops)
  local texts, cause = {}, nil
  for _, summary in ipairs(entry.summaries) do
    local drop = take_drop(drops, entry.arrives, summary)
    if drop then texts[#texts + 1], cause = describe(drop), CAUSES[drop.class] end
  end
  if not cause then return end
  entry.arrives, entry.lost = nil, "dropped by " .. cause
  if #texts < #entry.summaries then
    entry.lost = ("%s dropped %s"):format(cause, table.concat(texts, " | "))
  end
end

local function add_outgoing(entries, drop, members)
  local text = describe(drop)
  local summary = { text = text, types = { [drop.header] = drop.type }, body_len = 0,
    headers_len = #text }
  for _, to in ipairs(drop.unicast and { drop.to } or members) do
    if to ~= drop.member then
      entries[#entries + 1] = { from = drop.member, to = to, sent = drop.time, bytes = text,
        plaintext = "", text = text, summaries = { summary }, multicast = not drop.unicast,
        background = drop.background, lost = "dropped by " .. CAUSES[drop.class],
        number = #entries + 1 }
    end
  end
end

local function by_time(a, b)
  if a.sent ~= b.sent then return a.sent < b.sent end
  return a.number < b.number
end

local function merge(log, added)
  local merged, index = {}, 1
  table.sort(added, by_time)
  for _, entry in ipairs(log) do
    while added[index] and added[index].sent < entry.sent do
      merged[#merged + 1], index = added[index], index + 1
    end
    merged[#merged + 1] = entry
  end
  for rest = index, #added do merged[#merged + 1] = added[rest] end
  return merged
end

--- Returns a log for ladder.text that also shows the drops. May yield; see base/time_slice.lua.
---@param log neap.LoggedPacket[] its entries are changed
---@param events table[] as from packet_buffer.decode, in order for each member, with the fields
---  `member` and `sender` (names) and with times on the clock of the log
---@param members string[] the receivers of a multicast
---@return neap.LoggedPacket[] log
function rule_drops.add(log, events, members)
  local incoming, outgoing = {}, {}
  for index = #events, 1, -1 do
    local drop = events[index]
    if CAUSES[drop.class] and drop.sender == drop.member then
      add_outgoing(outgoing, drop, members)
    elseif CAUSES[drop.class] and drop.sender then
      local link = drop.sender .. ">" .. drop.member
      incoming[link] = incoming[link] or { first = 1 }
      table.insert(incoming[link], drop)
    end
  end
  for index = #log, 1, -1 do
    time_slice.pause()
    local entry = log[index]
    local drops = entry.arrives and incoming[entry.from .. ">" .. entry.to]
    if drops then mark_packet(entry, drops) end
  end
  return merge(log, outgoing)
end

return rule_drops
