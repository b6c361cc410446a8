-- kinds: what a message is for, in eight words, so that a picture needs eight kinds of lines.
--
-- A row names a header and a word of its type (true: any).  Of a message's headers, top first, the
-- first with a row that is more than "data" decides.  A message that was there before is "again",
-- whatever it carries.  Headers of layers without a row, such as one's own, make it "other" if
-- nobody else numbers it.

local kinds = {}

kinds.list = { "data", "again", "request", "ack", "announcement", "control", "heartbeat", "other" }

kinds.doc = {
  data = "a message, for the first time",
  again = "a message that was sent before",
  request = "asks for what is missing",
  ack = "says what is there: acks, votes, credits, answers to rsvp",
  announcement = "says how far the sender is",
  control = "discovery, membership, modes, settings, states",
  heartbeat = "is anybody there?",
  other = "of layers that this page has no word for",
}

local ROWS = {
  nakack = { msg = "data", xmit_req = "request", xmit_rsp = "again", highest = "announcement",
    ack = "ack", mode = "control", purged = "ack" },
  unicast = { data = "data", xmit_req = "request", send_first = "request", ack = "ack",
    stable = "ack", empty = "announcement", none = "ack", [true] = "control" },
  stable = { [true] = "ack" },
  rsvp = { beacon = "announcement", response = "ack" },
  mfc = { request = "request", [true] = "ack" },
  ufc = { request = "request", [true] = "ack" },
  gms = { [true] = "control" },
  ping = { [true] = "control" },
  merge = { [true] = "control" },
  settings = { [true] = "control" },
  state_transfer = { [true] = "control" },
  fd_all = { [true] = "heartbeat" },
  fd_sock = { [true] = "heartbeat" },
  verify_suspect = { [true] = "heartbeat" },
}

-- The header's word: "msg", "ack"; nil where it has none.
local function row_of(header)
  local rows = ROWS[header.name]
  if not rows then return nil end
  return header.type_name and rows[header.type_name] or rows[true]
end

-- The kind of a message as neap.dissect gives it, and the header that decided.
function kinds.of(message)
  local numbered, foreign
  for _, header in ipairs(message.headers) do
    local kind = row_of(header)
    if kind == "again" then return "again", header end
    if kind == "data" then
      numbered = numbered or header
    elseif kind then
      return kind, header
    elseif header.name ~= "tp" and not ROWS[header.name] then
      foreign = foreign or header
    end
  end
  if numbered then return "data", numbered end
  if foreign then return message.body and "data" or "other", foreign end
  return "data", nil
end

-- Of several messages in one packet, what it is drawn as.
local RANK = { again = 8, control = 7, request = 6, data = 5, other = 4, ack = 3, announcement = 2,
  heartbeat = 1 }

function kinds.stronger(a, b)
  if not a then return b end
  return RANK[b] > RANK[a] and b or a
end

return kinds
