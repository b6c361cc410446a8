-- packets: the log of a simulated network, decoded for a page.
--
--     packets.read(rows, world)   rows: sim:log().  Gives
--       strings     what texts stand for by number, from 0
--       templates   kinds of headers: { layer, word, names of fields, docs of fields }
--       layers      names of layers that speak
--       list        a packet each: { sent since the one before, lane of the sender, kind, label,
--                   layers (bits), marks (bits), size, messages, copies }
--       firsts      when each numbered message was sent first: { time, stream, seqno, key }
--
--     message     { kind, flags, source, destination, body, length, key, headers, keys asked for }
--     header      { template, value of each field ... }
--     copies      for each receiver: lane, time it took (lost: -1 - number of the reason), marks
--
-- A key is the number of one message of one stream, the same whenever it is sent.  Texts that come
-- often stand once.  Of a packet the first MESSAGES_SHOWN messages are told in full, and of all
-- packets DETAILS_MAX; labels and keys are those of all.

local dissect = require "neap.wire.dissect"
local ffi = require "ffi"
local Field = require "neap.wire.field"
local kinds = require "neap.report.kinds"
local wire_format = require "neap.wire.format"

local packets = {}

local BYTES_MAX = 16 * 1024 * 1024 -- that are decoded, the last ones of the log
local MESSAGES_SHOWN, DETAILS_MAX = 16, 80000
local BODY_SHOWN = 48
local RUNS_SHOWN = 6
local LAYERS_MAX = 30 -- bits

-- Bits of a packet, and of a copy.
local MULTICAST, BACKGROUND, BROKEN = 1, 2, 4
local TWICE, RULED = 1, 2

local kind_number = {}
for number, kind in ipairs(kinds.list) do kind_number[kind] = number - 1 end

-- Texts by number, each once.
local function numbers()
  local list, of = {}, {}
  return list, function(text)
    if not of[text] then
      list[#list + 1] = text
      of[text] = #list - 1
    end
    return of[text]
  end
end

-- ---- words --------------------------------------------------------------------------------------

-- "5 7..9" of a list of numbers that rises.
local function runs(list)
  local parts, first, last = {}, list[1], list[1]
  for index = 2, #list + 1 do
    local number = list[index]
    if number ~= last + 1 or index > #list then
      parts[#parts + 1] = first == last and tostring(first) or ("%d..%d"):format(first, last)
      if #parts == RUNS_SHOWN and index <= #list then
        parts[#parts + 1] = "..."
        break
      end
      first = number
    end
    last = number
  end
  return table.concat(parts, " ")
end

local function asked_of(message)
  local payload = message.payload
  local list = type(payload) == "table" and type(payload.value) == "table" and payload.value
  if list and type(list[1]) == "number" then return list end
end

local function seqno_of(header)
  local seqno = header.fields.seqno or header.fields.seq
  return type(seqno) == "number" and seqno or nil
end

local ON_ALL_LAYERS = { nakack = true, unicast = true } -- whose words say enough

-- "msg 5", "xmit_req 7..9", "gms view": a message in a few words, and its number if it has one.
local function label_of(message, header)
  if not header then return "message" end
  local word = header.type_name or ""
  if not ON_ALL_LAYERS[header.name] or word == "" then
    word = header.name .. (word ~= "" and " " .. word or "")
  end
  local asked = asked_of(message)
  if asked then return word .. " " .. runs(asked) end
  return word, seqno_of(header)
end

-- Of a packet: neighbours with rising numbers together, "msg 5..9, ack 3".
local function together(labels)
  local parts, index = {}, 1
  while index <= #labels do
    local word, first = labels[index][1], labels[index][2]
    local last, upto = first, index
    while first and labels[upto + 1] and labels[upto + 1][1] == word
      and labels[upto + 1][2] == last + 1 do
      upto, last = upto + 1, last + 1
    end
    local number = first and (last > first and (" %d..%d"):format(first, last) or " " .. first)
    parts[#parts + 1] = word .. (number or "")
    if #parts == RUNS_SHOWN and upto < #labels then
      parts[#parts + 1] = ("and %d more"):format(#labels - upto)
      break
    end
    index = upto + 1
  end
  return table.concat(parts, ", ")
end

local function is_text(body)
  return not body:find "[%z\1-\8\11-\31\127]" and not body:find "[\192\193\245-\255]"
end

local function body_of(names, message)
  local asked = asked_of(message)
  if asked then return "asks for " .. runs(asked) end
  if message.payload_kind then return wire_format.body(names, message) end
  local body = message.body
  if not body then return "" end
  local part = body:sub(1, BODY_SHOWN)
  local text = is_text(part) and part or Field.hex(part:sub(1, BODY_SHOWN / 2))
  return text .. (#body > #part and "..." or "")
end

-- ---- reading ------------------------------------------------------------------------------------

local Reader = {}
Reader.__index = Reader

local function field_docs()
  local docs = {}
  for _, row in ipairs(dissect.headers()) do
    for _, field in ipairs(row.fields) do docs[row.name .. "." .. field.name] = field.doc end
  end
  return docs
end

local function new_reader(world)
  local strings, string_number = numbers()
  local layers, layer_number = numbers()
  local _, key_number = numbers()
  local reader = setmetatable({
    strings = strings, string = string_number,
    layers = layers, layer = layer_number, key = key_number,
    templates = {}, template_of = {}, docs = field_docs(),
    names = {}, lanes = {}, lane_of = {},
    list = {}, firsts = {}, seen = {}, details = 0,
    wire = ffi.gc(Field.lib.neap_wire_world(world.pointer), Field.lib.neap_wire_free),
  }, Reader)
  for id = 1, world.last_id or 0 do
    local channel = world.channels[id]
    if channel then reader.names[channel.address] = channel.name end
  end
  return reader
end

function Reader:lane(name)
  if name == "" then return -1 end
  if not self.lane_of[name] then
    table.insert(self.lanes, name)
    self.lane_of[name] = #self.lanes - 1
  end
  return self.lane_of[name]
end

-- The number of this kind of header.
function Reader:template(header)
  local word = header.type_name or ""
  local key = header.name .. " " .. word .. " " .. table.concat(header.order, " ")
  if not self.template_of[key] then
    local docs = {}
    for index, name in ipairs(header.order) do
      docs[index] = self.docs[header.name .. "." .. name] or ""
    end
    table.insert(self.templates, { header.name, word, header.order, docs })
    self.template_of[key] = #self.templates - 1
  end
  return self.template_of[key]
end

function Reader:header(header)
  local row = { self:template(header) }
  for index, name in ipairs(header.order) do
    local value = header.fields[name]
    if type(value) == "number" then
      row[index + 1] = value
    elseif value == nil then
      row[index + 1] = ""
    else
      row[index + 1] = name == "type" and header.type_name or wire_format.value(self.names, value)
    end
  end
  return row
end

-- To whom a stream is: multicasts are to all, also when they are sent again to one.
local function target_of(message, packet, header)
  return header.name == "nakack" and "" or message.dest or packet.dest or ""
end

-- The stream a numbered message belongs to, and its number in it.
local function place_of(message, packet, header)
  local seqno = header and seqno_of(header)
  if not seqno then return nil end
  local conn = header.fields.conn
  return ("%s>%s%s%s"):format(message.src or "?", target_of(message, packet, header), header.name,
    conn and " " .. conn or ""), seqno
end

-- Kind and key; a message that was there before is "again".
function Reader:judge(row, message, packet)
  local kind, header = kinds.of(message)
  local stream, seqno
  if kind == "again" or (kind == "data" and header) then
    stream, seqno = place_of(message, packet, header)
  end
  if not stream then return kind, header end
  local key = self.key(stream .. "#" .. seqno)
  if self.seen[key] and not row.duplicate then
    kind = "again"
  elseif not self.seen[key] then
    self.seen[key] = true
    self.firsts[#self.firsts + 1] = { time = row.sent, from = message.src, seqno = seqno,
      to = target_of(message, packet, header), key = key }
  end
  return kind, header, key
end

local function asked_keys(self, message, packet, header, list)
  local asked = asked_of(message)
  if not asked or not header then return end
  local multicast = header.fields.sender
  for _, seqno in ipairs(asked) do
    local stream = multicast and ("%s>nakack"):format(multicast)
      or ("%s>%sunicast %s"):format(message.dest or packet.dest or "", message.src or "?",
        tostring(header.fields.conn or 0))
    list[#list + 1] = self.key(stream .. "#" .. tostring(seqno))
  end
  return list
end

function Reader:message(message, packet, judged)
  local flags, headers = wire_format.flags(message.flags):gsub("^ ", ""), {}
  for _, header in ipairs(message.headers) do
    if header.name ~= "tp" then headers[#headers + 1] = self:header(header) end
  end
  local function who(address) return address and wire_format.value(self.names, address) or "" end
  return { kind_number[judged.kind], self.string(flags), self.string(who(message.src)),
    self.string(who(message.dest or packet.dest)), self.string(body_of(self.names, message)),
    message.body and #message.body or 0, judged.key or -1, headers,
    asked_keys(self, message, packet, judged.header, {}) }
end

-- Who sends under which address, by the first packets: those of discovery, if there is one.
local function learn(self, row, packet)
  local first = packet.messages[1]
  local address = packet.src or first and first.src
  if address and not self.names[address] then self.names[address] = row.from end
end

-- One packet; `rows` are its copies.
function Reader:packet(rows, before)
  local row = rows[1]
  local decoded = dissect.packet(row.bytes, nil, self.wire)
  learn(self, row, decoded)
  local kind, labels, layers, messages = nil, {}, 0, {}
  for index, message in ipairs(decoded.messages) do
    local judged = {}
    judged.kind, judged.header, judged.key = self:judge(row, message, decoded)
    kind = kinds.stronger(kind, judged.kind)
    labels[index] = { label_of(message, judged.header) }
    for _, header in ipairs(message.headers) do
      local number = header.name ~= "tp" and self.layer(header.name)
      if number and number < LAYERS_MAX then layers = bit.bor(layers, bit.lshift(1, number)) end
    end
    if index == 1 or index <= MESSAGES_SHOWN and self.details < DETAILS_MAX then
      self.details = self.details + 1
      messages[index] = self:message(message, decoded, judged)
    end
  end
  local broken = decoded.fault or #decoded.messages == 0
  local label = #labels > 0 and together(labels) or ("%d bytes of no known kind"):format(#row.bytes)
  local marks = (row.multicast and MULTICAST or 0) + (row.background and BACKGROUND or 0)
    + (broken and BROKEN or 0)
  return { row.sent - before, self:lane(row.from), kind_number[kind or "other"],
    self.string(label), layers, marks, #row.bytes, messages, self:copies(rows) }
end

function Reader:copies(rows)
  local copies = {}
  for _, row in ipairs(rows) do
    if row.to ~= row.from then
      copies[#copies + 1] = self:lane(row.to)
      copies[#copies + 1] = row.lost and -1 - self.string(row.lost) or row.arrives - row.sent
      copies[#copies + 1] = (row.duplicate and TWICE or 0) + (row.modified and RULED or 0)
    end
  end
  return copies
end

-- ---- all of them --------------------------------------------------------------------------------

local function same(a, b)
  return a.sent == b.sent and a.from == b.from and a.multicast and b.multicast
    and a.bytes == b.bytes and not b.duplicate
end

-- The first row that is decoded.
local function first_row(rows)
  local bytes = 0
  for index = #rows, 1, -1 do
    bytes = bytes + #rows[index].bytes
    if bytes > BYTES_MAX then return index + 1 end
  end
  return 1
end

-- `names`: members that have a lane, in this order, whether they send or not; others follow.
function packets.read(rows, world, names)
  local reader = new_reader(world)
  for _, name in ipairs(names) do reader:lane(name) end
  local first, before = first_row(rows), 0
  local index = first
  while index <= #rows do
    local group = { rows[index] }
    while rows[index + 1] and same(group[1], rows[index + 1]) do
      index = index + 1
      group[#group + 1] = rows[index]
    end
    index = index + 1
    local packet = reader:packet(group, before)
    if #packet[9] > 0 then -- Else nobody but the sender itself.
      reader.list[#reader.list + 1] = packet
      before = group[1].sent
    end
  end
  return { strings = reader.strings, templates = reader.templates, layers = reader.layers,
    lanes = reader.lanes, list = reader.list, firsts = reader.firsts, names = reader.names,
    events = #rows - first + 1, left_off = first - 1 }
end

return packets
