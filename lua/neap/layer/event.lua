-- event: what layers say to each other, as layers in Lua see it: a table.
--
--     e.kind, e.query, e.answered, e.none        "view"; a question; its answer; nobody answered
--     e.flag e.fresh e.code e.ticket e.number e.time e.text
--     e.peer, e.address                          a member's name, and its address
--     e.place                                    where a member is
--     e.view                                     as of ann:view()
--     e.digest, e.found                          rows: { name, address, delivered, received },
--                                                { name, address, bits, number, time }
--     e.msg                                      the event's: to be looked at, not passed on
--     e.run                                      receipts or a tally of this layer
--     e.by, e.own                                the layer that has sent it, or asked: is it this?
--
-- csrc/core/events.def says which of them an event has.

local C = require "neap.base.cdef"
local ffi = require "ffi"
local message = require "neap.runtime.message"
local errors = require "neap.base.errors"
local quantity = require "neap.base.quantity"
local view_of = require "neap.runtime.view"

local event = {}

local NO_MODE, TEXT_MAX = 0, 159

-- What may be missing: the word is for all, or says that there is none.
local OPTIONAL = {}
for kind, words in next, { -- any order: a set
  hold = "digest", tail = "peer", mode_changed = "peer", sent = "peer", wanted = "peer",
  flush_sent = "peer", trouble = "peer", ordered = "msg", agreed = "msg", done = "found",
  settled = "found", synced = "found", held_back = "found", state_do = "peer msg digest",
  state_told = "peer msg digest", barrier_close = "peer", digest_get = "digest",
} do
  for word in words:gmatch "%S+" do OPTIONAL[kind .. " " .. word] = true end
end
local IN_EVENT = -2 -- place of a box whose message is the event's
event.IN_EVENT = IN_EVENT

-- ---- reading ------------------------------------------------------------------------------------

local function digest_of(digest)
  local list = {}
  for index = 1, digest.count do
    local row = digest.entries[index - 1]
    list[index] = { name = message.name(row.peer), address = message.address(row.peer),
      delivered = quantity.exact(row.delivered), received = quantity.exact(row.received) }
  end
  return list
end

local function found_of(found)
  local list = {}
  for index = 1, found.count do
    local row = found.rows[index - 1]
    list[index] = { bits = row.bits, number = quantity.exact(row.number),
      time = quantity.exact(row.time) }
    if row.peer ~= nil then
      list[index].name, list[index].address = message.name(row.peer), message.address(row.peer)
    end
  end
  return list
end

local place = ffi.new "char[64]"

-- From C; `instance`: whose handler gets it.  The second result is to be emptied when it returned.
function event.read(instance, c)
  local box
  local e = {
    kind = ffi.string(C.neap_bind_event_name(c.kind)):lower(),
    query = c.query, answered = c.answered, none = c.none, flag = c.flag, fresh = c.fresh,
    code = c.code, ticket = c.ticket,
    number = quantity.exact(c.number), time = quantity.exact(c.time),
    text = c.text[0] ~= 0 and ffi.string(c.text) or nil,
    view = c.view ~= nil and view_of(c.view) or nil,
    digest = c.digest ~= nil and digest_of(c.digest) or nil,
    found = c.found ~= nil and found_of(c.found) or nil,
    run = c.receipts ~= nil and instance.runs[tostring(c.receipts)]
      or c.tally ~= nil and instance.runs[tostring(c.tally)] or nil,
    by = c.origin ~= nil and ffi.string(c.origin.name) or nil,
    own = c.origin ~= nil and ffi.cast("void *", c.origin) == ffi.cast("void *", instance.c),
  }
  if c.peer ~= nil then e.peer, e.address = message.name(c.peer), message.address(c.peer) end
  if c.place.kind ~= 0 then
    C.neap_bind_addr_text(c.place, place)
    e.place = ffi.string(place)
  end
  if c.msg ~= nil then
    box = message.box(c.msg, IN_EVENT)
    e.msg = box
  end
  return e, box
end

-- ---- writing ------------------------------------------------------------------------------------

local kinds
local function kind_of(name)
  if not kinds then
    kinds = {}
    local number = 0
    local text = C.neap_bind_event_name(number)
    while text ~= nil do
      kinds[ffi.string(text):lower()] = number
      number = number + 1
      text = C.neap_bind_event_name(number)
    end
  end
  return kinds[name] or errors.raise("there is no event called '%s'", tostring(name))
end

local function digest_from(rows, peer_of)
  local peers = {}
  for index, row in ipairs(rows) do
    peers[index] = peer_of(row.address or row.name)
    if not peers[index] or not row.delivered or row.delivered > (row.received or row.delivered) then
      errors.raise("a digest has rows { address =, delivered =, received = }, received not below")
    end
  end
  local digest = C.neap_bind_digest(#rows)
  for index, row in ipairs(rows) do
    C.neap_bind_digest_add(digest, peers[index], row.delivered, row.received or row.delivered)
  end
  return digest
end

local function found_from(rows, peer_of)
  local found = C.neap_bind_found(#rows)
  for _, row in ipairs(rows) do
    C.neap_bind_found_add(found, peer_of(row.address or row.name), row.bits or NO_MODE)
  end
  return found
end

-- What both an event and an answer can be given.
local function fill(c, fields, peer_of)
  c.flag, c.fresh = fields.flag == true, fields.fresh == true
  c.number, c.code = fields.number or 0, fields.code or 0
  c.time = quantity.is(fields.time) and quantity.ns(fields.time)
    or type(fields.time) == "string" and quantity.ns(fields.time) or fields.time or 0
  if fields.text then ffi.copy(c.text, fields.text:sub(1, TEXT_MAX)) end
  if fields.digest then c.digest = digest_from(fields.digest, peer_of) end
  if fields.found then c.found = found_from(fields.found, peer_of) end
  if fields.place and not C.neap_bind_addr_parse(fields.place, c.place) then
    errors.raise("place: '%s' is no address", tostring(fields.place))
  end
end

-- What those who get it rely on has to be there; a question has to say about whom it asks.
local function check(kind, number, fields)
  local payload = " " .. ffi.string(C.neap_bind_event_payload(number)) .. " "
  local asks = payload:find(" ask ", 1, true)
  if asks and not fields.query then
    errors.raise("the event '%s' is a question: { query = true }", kind)
  end
  for _, word in ipairs { "view", "receipts", "tally" } do
    if payload:find(" " .. word .. " ", 1, true) then
      errors.raise("the event '%s' is for those who make a %s: a layer in Lua cannot", kind,
        word == "view" and word or "run of " .. word)
    end
  end
  for _, word in ipairs(asks and { "peer" } or { "digest", "msg", "peer", "found" }) do
    if payload:find(" " .. word .. " ", 1, true) and not OPTIONAL[kind .. " " .. word]
      and fields[word] == nil and not (word == "peer" and fields.address) then
      errors.raise("the event '%s' has to have: %s", kind, word)
    end
  end
end

-- For C; `peer_of(who)` finds a member.
function event.write(kind, fields, peer_of)
  local c = ffi.new "struct neap_event"
  c.kind, c.query = kind_of(kind), fields.query == true
  check(kind, c.kind, fields)
  c.ticket = fields.ticket or 0
  c.peer = peer_of(fields.address or fields.peer)
  if fields.msg ~= nil then
    if fields.msg.m == nil then errors.raise("this message was passed on, freed or not held") end
    c.msg = fields.msg.m
  end
  fill(c, fields, peer_of)
  return c
end

-- The answer to a question goes into the event that asked.  What it carried stays with it.
function event.answer(c, e, peer_of)
  if e.digest and c.digest ~= nil then e.digest = nil end
  if e.found and c.found ~= nil then e.found = nil end
  fill(c, e, peer_of)
end

return event
