-- neap decode: prints the packets of a capture file as text or as JSON.

local Field = require "neap.wire.field"
local capture_log = require "neap.debug.capture_log"
local capture_reader = require "neap.wire.capture_reader"
local to_text = require "neap.base.to_text"
local count_of = require("neap.base.format").count
local declarations = require "neap.cli.declarations"
local dissect = require "neap.wire.dissect"
local json = require "neap.base.json"
local keys = require "neap.base.keys"
local ladder = require "neap.debug.ladder"
local printable = require("neap.base.format").printable
local sealed = require "neap.wire.sealed"
local user_headers = require "neap.wire.user_headers"
local wire_format = require "neap.wire.format"

local decode = {}

local INDENT = (" "):rep(7) -- Indents message lines past the column of frame numbers.
local MAX_LADDER_ENTRIES = 400000 -- Copies of packets; each takes about 500 bytes of memory.

local function add_messages(lines, names, messages, indent)
  for _, message in ipairs(messages) do
    dissect.learn_names(names, message)
    lines[#lines + 1] = indent .. wire_format.message(names, message)
    add_messages(lines, names, message.messages or {}, indent .. "  ")
  end
end

--- Formats a captured packet or TCP frame as a summary line followed by one line per message.
---@param item wire.Item
---@param names table<string, string> member names by address; updated from the item's messages
---@return string[] lines
function decode.lines(item, names)
  local summary, packet = item.kind, item.packet
  if packet then
    summary = wire_format.version(packet.version)
    if packet.list then
      summary = ("%s list of %d, group %s"):format(summary, #packet.messages,
        wire_format.group_name(packet.cluster))
    end
  elseif item.sealed then
    summary = sealed.format(item.sealed)
  elseif item.kind == "greeting" then
    summary = ("greeting %s from %s"):format(wire_format.version(item.version), item.peer)
  end
  local lines = { ("%6s %12.6f  %-8s %s > %s  %d  %s"):format(item.frame or "-", item.time or 0,
    item.transport, item.from, item.to, #item.bytes, summary) }
  add_messages(lines, names, packet and packet.messages or { item.message }, INDENT)
  if item.fault then lines[#lines + 1] = INDENT .. "CANNOT BE DECODED: " .. item.fault end
  for index, line in ipairs(lines) do lines[index] = printable(line) end
  return lines
end

local function is_utf8(text)
  local rest = text:gsub("[\194-\223][\128-\191]", ""):gsub("[\224-\239][\128-\191][\128-\191]", "")
    :gsub("[\240-\244][\128-\191][\128-\191][\128-\191]", "")
  return not rest:find "[\128-\255]"
end

local function latin1_to_utf8(char)
  return string.char(0xc0 + math.floor(char:byte() / 64), 0x80 + char:byte() % 64)
end

-- Converts values that JSON cannot represent. A 64-bit integer becomes a decimal string, binary
-- data is read as Latin-1, and the array part of a table with named fields moves to `list`.
local function to_json_value(value)
  if type(value) == "cdata" then return wire_format.number(value) end
  if type(value) == "string" and not is_utf8(value) then
    return (value:gsub("[\128-\255]", latin1_to_utf8))
  end
  if type(value) ~= "table" then return value end
  local object, list = {}, {}
  local map_keys = (getmetatable(value) or {}).wire_keys
  if map_keys then -- A map field. Its keys need not be strings.
    for _, key in ipairs(map_keys) do
      object[to_text(to_json_value(key))] = to_json_value(value[key])
    end
    return object
  end
  for index, element in ipairs(value) do list[index] = to_json_value(element) end
  for key, element in keys.each(value) do -- any order will do: the JSON encoder sorts the keys
    if type(key) == "string" then object[key] = to_json_value(element) end
  end
  if next(object) == nil then return list end
  if #list > 0 then object.list = list end
  return object
end

local MESSAGE_KEYS = { "type", "flags", "dest", "src", "own_src", "headers", "payload_kind",
  "payload", "payload_fault", "messages" }

local function message_record(message)
  local record = {}
  for _, key in ipairs(MESSAGE_KEYS) do record[key] = message[key] end
  if message.body then record.len, record.hex = #message.body, Field.hex(message.body) end
  return record
end

local function item_json(item)
  local record = { frame = item.frame, time = item.time, from = item.from, to = item.to,
    transport = item.transport, kind = item.kind, len = #item.bytes, fault = item.fault,
    version = item.version, peer = item.peer, sealed = item.sealed,
    message = item.message and message_record(item.message) }
  local packet = item.packet
  if packet then
    local messages = {}
    for n, message in ipairs(packet.messages) do messages[n] = message_record(message) end
    record.packet = { version = packet.version, list = packet.list, multicast = packet.multicast,
      dest = packet.dest, src = packet.src, cluster = wire_format.group_name(packet.cluster),
      messages = messages }
  end
  local text = json.encode(to_json_value(record))
  -- JSON allows the C1 controls in strings, but a terminal would interpret them.
  return (text:gsub("\194([\128-\159])", function(c) return ("\\u%04x"):format(c:byte()) end))
end

local function print_ladder(path)
  local merged, details = capture_log.read({ path }, { limit = MAX_LADDER_ENTRIES })
  if not merged then return 2, details end
  io.write(ladder.text(merged.log, merged.members, { last = math.huge }), "\n")
  io.write(details.summary, "\n")
  local warnings = details.warnings
  for _, warning in ipairs(merged.warnings) do table.insert(warnings, warning) end
  if merged.omitted > 0 then
    table.insert(warnings, ("The ladder omits the first %s."):format(
      count_of(merged.omitted, "packet")))
  end
  local status = details.is_incomplete and 1 or 0
  return status, warnings[1] and "warning: " .. table.concat(warnings, " ")
end

--- Runs `neap decode`, which prints the packets of a capture file.
---@param args { file: string, json: boolean?, stacks: string[]?, layers: string[]? }
---@return integer status 1 if a packet is damaged or incomplete, 2 if a file could not be read
---@return string? error with --json, also the hint about unknown headers and the summary
function decode.main(args)
  local loaded, load_error = declarations.load(args)
  if not loaded then return 2, load_error end
  if args.ladder then return print_ladder(args.file) end
  local names, unknown = {}, {}
  local counts, read_error = capture_reader.read_file(args.file, function(item)
    for _, message in ipairs(item.packet and item.packet.messages or { item.message }) do
      user_headers.add_unknown(unknown, message)
    end
    io.write(args.json and item_json(item) or table.concat(decode.lines(item, names), "\n"), "\n")
  end)
  if not counts then return 2, read_error end
  local hint, summary, warnings = user_headers.hint(unknown), capture_reader.summarize(counts)
  local notes = { args.json and hint or nil }
  if args.json and counts.kinds.group < counts.frames then table.insert(notes, summary) end
  local function warn(text)
    if text then table.insert(notes, ("warning: %s: %s"):format(args.file, text)) end
  end
  for _, text in ipairs(warnings) do warn(text) end
  warn(capture_reader.explain_versions(counts.unsupported))
  if not args.json then io.write(hint and hint .. "\n" or "", summary, "\n") end
  local has_failed = counts.broken > 0 or counts.is_incomplete or counts.damage
  return has_failed and 1 or 0, notes[1] and table.concat(notes, "\n")
end

return decode
