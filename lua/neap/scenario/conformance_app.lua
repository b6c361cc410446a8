-- The application of a conformance test: it records what the members send and deliver, and raises
-- an error when that contradicts a guarantee of the stack.
--
-- It uses only the public API, so it sees what the checker layers cannot: the effect of every
-- layer, up to the callbacks. A body starts with a number that is unique in the run and increases
-- with each send. A member's state is the set of the numbers that it has applied. The request of
-- a call counts as a message. Its service yields, applies the number and returns the body.

local World = require "neap.runtime.world"
local keys = require "neap.base.keys"

local App = {}
App.__index = App

local FILLER = "abcdefghijklmnopqrstuvwxyz0123456789"
local COMMENT_INTERVAL = 4 -- Every fourth body starts with "#", for a filter to drop.
local SLOW_CALLBACK_NS = 3e6 -- Longer than a round trip, so that other members get ahead.

local function fail(format, ...) error(format:format(...), 0) end

--- Creates the application of one run.
---@param channels table<string, neap.Channel> by name; each member's is added when it joins
---@param provides table<string, true> the guarantees of the stack
---@param may_drop? fun(body: string): boolean
---@param counts table gets the numbers of things that were checked
function App.new(channels, provides, may_drop, counts)
  return setmetatable({ channels = channels, provides = provides, may_drop = may_drop,
    counts = counts,
    messages = {}, -- by number
    checked = 0, -- the messages up to this number belong to earlier phases
    members = {}, -- by name
    view_logs = {}, -- by "ID next ID": the multicasts of the first member that went that way
  }, App)
end

local function describe(message)
  return ("%s's %s%s %d (%d B)"):format(message.from, message.oob and "OOB " or "",
    message.to and "unicast" or "multicast", message.number, #message.body)
end

-- Returns the name of a member. Others may know only its address, if their lookups were lost.
local function name_of(self, member)
  for _, name in ipairs(keys.sorted(self.channels)) do
    if self.channels[name].address == member then return name end
  end
  return member
end

local function name_set(self, members)
  local set = {}
  for _, member in ipairs(members) do set[name_of(self, member)] = true end
  return set
end

local function provides(self, message, property)
  return self.provides[(message.to and "ucast_" or "mcast_") .. property]
    or not message.to and self.provides.consensus
end

-- ---- Sending ----

--- Registers a message that is about to be sent. The caller sets `is_accepted` if the send does.
---@param channel neap.Channel
---@param size integer approximate size of the body
---@param options neap.SendOptions
---@return table message with its `body`
function App:new_message(channel, size, options)
  local number, view = #self.messages + 1, channel:view()
  local body = ("%s%d "):format(number % COMMENT_INTERVAL == 0 and "#" or "", number)
    .. FILLER:rep(math.floor(size / #FILLER))
  local message = { number = number, body = body, from = channel.name, oob = options.oob,
    level = options.rsvp, to = options.to and name_of(self, options.to),
    members = name_set(self, self.provides.consensus and keys.sorted(self.channels)
      or view and view.members or {}),
    may_drop = self.may_drop and self.may_drop(body) }
  self.messages[number] = message
  return message
end

--- Describes a confirmed message, unless the member `name` has applied it.
---@return string|nil text
function App:find_unapplied(message, name)
  if self.members[name].applied[message.number] or message.may_drop then return nil end
  return ("%s has confirmed the %s of %s, but lacks it"):format(name, message.level,
    describe(message))
end

--- Checks one member's result of a call.
function App:on_result(message, result)
  local name = name_of(self, result.member)
  local has_run = self.members[name].served[message.number]
  if result.status == "ran" and not has_run or result.status == "not run" and has_run then
    fail("the call with %s wrongly reports '%s' for %s", describe(message), result.status, name)
  elseif not result.code and result.value ~= message.body then
    fail("%s's reply to %s was not sent like that", name, describe(message))
  end
end

--- Checks a send with rsvp = "delivery" that has succeeded with `result`.
function App:on_confirmed(message, result)
  local left = name_set(self, result.left)
  self.counts.confirmed = self.counts.confirmed + 1
  for _, name in ipairs(message.to and { message.to } or keys.sorted(message.members)) do
    local member = self.members[name]
    if not (member.had[message.number] or left[name] or message.may_drop)
      and provides(self, message, "reliable") then
      fail("the synchronous send of %s succeeded before %s had processed it", describe(message),
        name)
    end
  end
end

-- ---- Receiving ----

local function on_message(self, member, msg, is_request)
  local body = msg.body or ""
  local message = self.messages[tonumber(body:match "^#?(%d+) ")]
  -- A replicated log has the names of the proposers, but not their addresses.
  local address = self.provides.consensus and self.channels[msg.from].address or msg.from_address
  if not message or message.body ~= body or not is_request and message.to ~= msg.to
    or self.channels[message.from].address ~= address then
    fail("%s delivered a message of %d B from %s that was not sent like that: %q", member.name,
      #body, msg.from, body:sub(1, 20))
  end
  local number, stream = message.number, message.from .. (message.to or "")
  local is_fifo = provides(self, message, "fifo")
  self.counts.delivered = self.counts.delivered + 1
  if is_fifo and member.applied[number] then
    fail("%s delivered %s twice", member.name, describe(message))
  elseif is_fifo and not message.oob and number < (member.latest[stream] or 0) then
    fail("%s delivered %s after %d", member.name, describe(message), member.latest[stream])
  end
  if not message.oob then member.latest[stream] = number end
  if not message.to and not message.may_drop then table.insert(member.view_log, number) end
  member.served[number] = is_request
  if member.is_slow or is_request then
    local world = World.current()
    world:wait(world:waiter(), SLOW_CALLBACK_NS)
  end
  member.applied[number], member.had[number] = true, true
end

-- With virtual synchrony, compares the multicasts of the view that a member is leaving with those
-- of the other members that go to the same next view.
local function compare_view_logs(self, member, next_view)
  if not self.provides.total then table.sort(member.view_log) end
  local key, log = member.view.id .. " " .. next_view.id, table.concat(member.view_log, " ")
  local other = self.view_logs[key] or { name = member.name, log = log }
  self.view_logs[key] = other
  if other.name ~= member.name then self.counts.views_compared = self.counts.views_compared + 1 end
  if other.log ~= log then
    fail("in view %s, %s delivered the multicasts %s, but %s delivered %s", member.view.id,
      member.name, log, other.name, other.log)
  end
end

local function on_view(self, member, view)
  if self.provides.sync and member.view and not member.has_digest_state then
    compare_view_logs(self, member, view)
  end
  for _, name in ipairs(view.left) do member.separated[name_of(self, name)] = true end
  for _, name in ipairs(view.reunited) do member.separated[name_of(self, name)] = true end
  member.view, member.view_log, member.has_digest_state = view, {}, false
end

local function read_state(self, member)
  local numbers = {}
  for number, message in ipairs(self.messages) do
    if member.applied[number] and not message.to then numbers[#numbers + 1] = number end
  end
  return table.concat(numbers, " ")
end

local function install_state(self, member, text)
  for number, message in ipairs(self.messages) do
    if not message.to then member.applied[number], member.latest[message.from] = nil, nil end
  end
  for number in text:gmatch "%d+" do
    member.applied[tonumber(number)], member.had[tonumber(number)] = true, true
  end
  local layer = self.channels[member.name].stack.state_transfer
  member.has_fetched, member.has_digest_state = true, not layer or layer.mode ~= "flush"
end

--- Adds a member, and returns its handlers.
---@param name string
function App:add_member(name)
  local member = { name = name, applied = {}, latest = {}, separated = {}, view_log = {},
    served = {},
    had = {} } -- Like `applied`, but installing a state never removes an entry.
  self.members[name] = member
  return {
    message = function(msg) on_message(self, member, msg) end,
    view = function(view) on_view(self, member, view) end,
    state_request = self.provides.state and function() return read_state(self, member) end,
    state = self.provides.state and function(text) install_state(self, member, text) end,
  }
end

--- Registers the service of a member whose channel is open.
---@param name string
function App:serve(name)
  self.channels[name]:serve(nil, function(body, from, request)
    on_message(self, self.members[name], { body = body, from = from,
      from_address = request.from_address }, true)
    return body
  end)
end

-- ---- Completeness ----

local function is_due(self, message, member)
  local sender = self.members[message.from]
  if not message.is_accepted or message.may_drop or not provides(self, message, "reliable")
    or sender.has_crashed or member.has_crashed or member.has_left
    or message.to and message.to ~= member.name then
    return false
  end
  if not sender.has_left and (sender.separated[member.name] or member.separated[sender.name]) then
    return false
  end
  return message.members[member.name] or member.has_fetched and not message.to
end

--- Describes the first message of the current phase that a member has yet to apply.
---@return string|nil text
function App:first_missing()
  local names = keys.sorted(self.members)
  for number = self.checked + 1, #self.messages do
    for _, name in ipairs(names) do
      local message, member = self.messages[number], self.members[name]
      if not member.applied[number] and is_due(self, message, member) then
        return ("%s lacks %s"):format(name, describe(message))
      end
    end
  end
end

--- Starts the next phase. Unless the one that ends was `partitioned`, raises an error if it has
--- separated two members that are still running.
function App:end_phase(partitioned)
  for _, name in ipairs(keys.sorted(self.members)) do
    local member = self.members[name]
    for _, other in ipairs(keys.sorted(member.separated)) do
      local is_gone = self.members[other].has_crashed or self.members[other].has_left
      if not (partitioned or is_gone or member.has_crashed or member.has_left) then
        fail("%s was separated from %s, although there was no partition", name, other)
      end
    end
    member.separated, member.has_fetched = {}, false
  end
  self.checked = #self.messages
end

return App
