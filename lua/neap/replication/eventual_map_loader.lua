-- Obtains the initial contents of a replicated map, or finds out that no member has any.
--
-- A "holder" is a member that has the map. Normally a joiner's first state request reaches one. If
-- it fails, the joiner polls the other members with unicasts, which unlike state requests cause no
-- flush:
--
--     "who"            asks for a member's status
--     "has" "holder"   the joiner fetches the state from this member
--     "has" "busy"     the member is fetching a state, and may be a holder afterwards
--     "has" "none"     the member is a joiner too
--
-- The oldest joiner starts an empty map once all other members have answered "none" in a view with
-- the same members as its own. The others then fetch that map. None of them can have become a
-- holder since its answer: it had no holder to fetch from, and knew of an older joiner.
--
-- Silence proves nothing. A member that never answers may be a monitoring tool or a slow holder, so
-- the oldest joiner requests its state. It counts as "none" only if it has no handler for that.
-- After any other refusal the request is repeated, with backoff: with virtual synchrony, a member
-- that is fetching a state cannot answer those that have joined since.
--
-- If a coordinator fails before the other members have learned of a join, the joiner is split off
-- from them. They are alive and may be holders, so it waits for a merge before it starts a map.

local State = require "neap.channel.state"
local errors = require "neap.base.errors"

local Loader = {}
Loader.__index = Loader

-- Limits (ns) of the delay between polls and between requests. Both are guesses.
local MIN_DELAY, MAX_DELAY = 50e6, 1e9
local MAX_REFUSALS = 14 -- About ten seconds' worth.
-- Limits (ns) of the time until the state of a silent member is requested. Both are guesses.
local MIN_SILENCE, MAX_SILENCE = 1.5e9, 30e9
local MERGE_TIME = 15e9 -- The longest wait (ns) for that merge, which usually takes three seconds.
local WARNING_TIME = 60e9 -- Time (ns) after which a joiner names the member that it waits for.
-- The errors of channel:get_state after which another attempt may succeed.
local IS_TEMPORARY = { refused = true, left = true, reset = true, ["no answer"] = true,
  ["not a member"] = true }

--- Creates the protocol's state. The caller sets the field `channel` once it has joined.
---@param warn function called as `warn(text, member_name)`
---@return table loader
function Loader.new(world, warn)
  return setmetatable({
    world = world, warn = warn,
    is_holder = false, is_fetching = false,
    -- The rest is about the current members. All tables have addresses as their keys.
    members_hash = nil, names = {},
    silent_since = 0, max_silence = MIN_SILENCE, -- when to request the state of a silent member
    statuses = {},
    has_map_protocol = {}, -- the members that have sent "who" or "has"
  }, Loader)
end

local function hash(text)
  local sum = 0
  for at = 1, #text do sum = (sum * 257 + text:byte(at)) % 16777213 end
  return sum
end

-- Returns the current view, or nil. Forgets the answers if the members have changed.
local function update_view(self)
  local view = self.channel and self.channel:is_open() and self.channel:view()
  if not view then return nil end
  local members_hash = hash(table.concat(view.addresses, " "))
  if members_hash == self.members_hash then return view end
  local had_map_protocol = self.has_map_protocol
  self.members_hash, self.silent_since = members_hash, self.world:now()
  self.names, self.statuses, self.has_map_protocol = {}, {}, {}
  for index, address in ipairs(view.addresses) do
    self.names[address] = view.members[index]
    self.has_map_protocol[address] = had_map_protocol[address]
  end
  return view
end

--- Must be called for every view.
function Loader:on_view()
  if not self.is_holder then update_view(self) end
end

local function send(self, to, kind, text)
  self.channel:send(("%s%06x %s"):format(kind, self.members_hash, text), { to = to })
end

--- Handles a message from the member with the address `from`.
---@return boolean is_handled false if the message belongs to another protocol
function Loader:on_message(body, from)
  local kind = body:sub(1, 3)
  if kind ~= "who" and kind ~= "has" then return false end
  local members_hash, status = body:match "^...(%x%x%x%x%x%x) (%l*)$"
  if not status or not update_view(self) or not self.names[from] then return true end
  self.has_map_protocol[from] = true
  if kind == "who" then
    send(self, from, "has", self.is_fetching and "busy" or self.is_holder and "holder" or "none")
  else
    local is_current = tonumber(members_hash, 16) == self.members_hash
    self.statuses[from] = (status ~= "none" or is_current) and status or nil
  end
  return true
end

local function fetch(self, progress, from)
  self.is_fetching = true
  local ok, code, detail = self.channel:get_state { progress = progress, from = from }
  self.is_fetching = false
  if ok then return true end
  return nil, code, detail
end

-- Returns the members whose state is worth requesting, and one that this member must wait for
-- before it starts an empty map, if any.
local function evaluate(self, view)
  local holders, silent, older_joiner, awaited = {}, {}, nil, nil
  local is_older = true
  for _, address in ipairs(view.addresses) do
    local status = self.statuses[address]
    if address == self.channel.address then
      is_older = false
    elseif status == "holder" then
      table.insert(holders, address)
    elseif is_older and self.has_map_protocol[address] then
      older_joiner = older_joiner or address
    elseif status ~= "none" then
      awaited = awaited or address
      if not self.has_map_protocol[address] then table.insert(silent, address) end
    end
  end
  local is_overdue = self.world:now() - self.silent_since >= self.max_silence
  if #holders == 0 and not older_joiner and is_overdue then return silent, awaited end
  return holders, older_joiner or awaited
end

local function poll(self, view)
  for _, address in ipairs(view.addresses) do
    if address ~= self.channel.address then send(self, address, "who", "") end
  end
end

-- Tests whether members that this one has joined may be continuing without it.
local function awaits_merge(self)
  local channel = self.channel
  if not channel:is_open() or not (channel.merge and channel.gms) then return false end
  if channel.gms.conflicts == 0 then return false end
  self.merge_deadline = self.merge_deadline or self.world:now() + MERGE_TIME
  return self.world:now() < self.merge_deadline
end

-- Continues if the first state request has failed or is of no use. Has the results of Loader:load.
local function search(self, progress)
  local delay, refusals, warn_at = MIN_DELAY, 0, self.world:now() + WARNING_TIME
  self.silent_since = self.world:now()
  while true do
    local view = update_view(self)
    if not view then return errors.failure(self.channel:is_open() and "not joined" or "closed") end
    local providers, awaited = evaluate(self, view)
    if #providers > 0 then
      local from, statuses = providers[refusals % #providers + 1], self.statuses
      local is_silent, name = not statuses[from], self.names[from]
      local ok, code, detail = fetch(self, progress, from)
      if ok or not IS_TEMPORARY[code] then return ok, code, detail end
      if is_silent and detail == State.no_handler_reason(name) then
        statuses[from] = statuses[from] or "none"
      elseif is_silent then
        self.silent_since = self.world:now()
        self.max_silence = math.min(2 * self.max_silence, MAX_SILENCE)
      else
        statuses[from], refusals = nil, refusals + (code == "refused" and 1 or 0)
        if refusals == MAX_REFUSALS then return nil, code, detail end
      end
    elseif not awaited and not awaits_merge(self) then
      self.warn "map: no member has the map any more; starting with an empty one"
      return fetch(self, nil, self.channel.address)
    elseif awaited and self.world:now() >= warn_at then
      warn_at = math.huge
      self.warn(("map: still waiting for %s to find out whether any member has the map"):format(
        self.names[awaited]), self.names[awaited])
    end
    poll(self, view)
    self.world:wait(self.world:waiter(), delay)
    delay = math.min(2 * delay, MAX_DELAY)
  end
end

--- Yields until the state of a holder has been installed, or this member is to be the first holder.
---@param progress? function as for channel:get_state
---@return true|nil ok
---@return neap.ErrorCode? code an error code of channel:get_state
---@return string? detail
function Loader:load(progress)
  local ok, code, detail
  -- At a member that has founded a group of its own, a state request would succeed while it is
  -- alone. Any other must make the request now, or the channel would fetch the state by itself.
  local is_split_off = awaits_merge(self) and self.channel:state_transfers():has_state()
  if not is_split_off then ok, code, detail = fetch(self, progress) end
  if is_split_off or IS_TEMPORARY[code] then ok, code, detail = search(self, progress) end
  self.is_holder = ok == true
  return ok, code, detail
end

return Loader
