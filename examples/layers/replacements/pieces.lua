-- A replacement for frag: sends a large body in pieces, which arrive reliably and in order.
local neap = require "neap"

local PIECE_BYTES = 1200 -- Fits an Ethernet frame, together with the headers.
local REPLAY_ENDED = 4 -- A phase of the event replay_status.

-- A member has up to three partial messages: a unicast, a multicast and a replayed multicast.
local function discard(self, partials, kind)
  if partials[kind] then
    self:free(partials[kind].first)
    partials[kind] = nil
  end
end

local function discard_all(self, partials)
  for _, kind in ipairs { "unicast", "multicast", "replayed" } do discard(self, partials, kind) end
end

local function split(self, m)
  if m.len <= PIECE_BYTES then return self:pass_down(m) end
  local body = self:pack(m) -- Includes the flags, which the pieces change.
  local count = math.ceil(#body / PIECE_BYTES)
  for index = 1, count do
    local bytes = body:sub((index - 1) * PIECE_BYTES + 1, index * PIECE_BYTES)
    local piece = self:clone(m, { body = bytes, oob = false, reliable = true })
    self:pass_down(self:put(piece, { index = index, count = count }))
  end
end

-- The first piece stands for the message, which is thus not acked as applied before its delivery.
local function reassemble(self, m, partials)
  local header = self:get(m)
  if not header then return self:pass_up(m) end
  local kind = m.to and "unicast" or m.replayed and "replayed" or "multicast"
  if header.index == 1 then
    discard(self, partials, kind)
    partials[kind], partials.address = { first = self:hold(m) }, m.from_address
    self:hold_member(m)
  end
  local partial = partials[kind]
  if not partial or header.index ~= #partial + 1 then return discard(self, partials, kind) end
  partial[header.index] = m.body
  if header.index < header.count then return end
  if not self:unwrap(self:set_body(partial.first, table.concat(partial))) then
    return discard(self, partials, kind)
  end
  partials[kind] = nil
  self:pass_up(partial.first)
end

local function on_event(self, e)
  if e.kind == "skipped" then
    discard(self, self:peer_state(e.address), "multicast")
  elseif e.kind == "connection_changed" or e.kind == "unicasts_skipped" then
    discard(self, self:peer_state(e.address), "unicast")
  elseif e.kind == "replay_status" and e.phase == REPLAY_ENDED then
    for partials in self:peers() do discard(self, partials, "replayed") end
  elseif e.kind == "view" then -- It can overtake the last pieces of a member that has left.
    for partials in self:peers() do
      if partials.address and not self:rank(partials.address) then
        self:event_down("await_queued", { query = true, peer = partials.address })
      end
    end
  elseif e.kind == "await_queued" and e.own and not self:rank(e.address) then
    discard_all(self, self:peer_state(e.address))
    self:release_member(e.address)
  end
end

return neap.layer "pieces" {
  doc = "Splits large messages into pieces, and reassembles them.",
  requires = "mcast_reliable mcast_fifo ucast_reliable ucast_fifo view",
  conflicts = "state", provides = "frag",
  max_body = "16MB",
  headers = { { "index", "cint", "Counts from 1." }, { "count", "cint", "Number of pieces." } },
  each_down = split, each_up = reassemble, event = on_event,
}
