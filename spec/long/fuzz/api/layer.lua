-- The layer of the API fuzzer, which calls the layer API at random from all its callbacks.
--
-- `calls` maps each documented function to a generator, which returns the object and plausible
-- arguments. The round then mutates them. Handles are remembered across callbacks, layers and
-- members, so many of them are stale or foreign.

local events = require "neap.runtime.events"
local neap = require "neap"
local values = require "long.fuzz.api.values"

local layer = {}

local function number(r) return r:chance(0.6) and r:below(4) or r:pick(values.NUMBERS) end

local function member(f, self)
  local view = self.fuzz_view
  if view and f.random:chance(0.6) then return f.random:pick(view.addresses) end
  return f.random:pick { "ann", "bob", "cho" }
end

local function message(f, self)
  if f.random:chance(0.2) then return f:recall "message" end
  if self.fuzz_current and f.random:chance(0.4) then return self.fuzz_current end
  local ok, m = pcall(self.new, self, { to = f.random:chance(0.5) and member(f, self) or nil,
    body = ("b"):rep(f.random:pick { 0, 1, 100, 70000 }) })
  return ok and m or nil
end

local function rows(f, self, row)
  local list = {}
  for _, address in ipairs(self.fuzz_view and self.fuzz_view.addresses or {}) do
    if f.random:chance(0.8) then list[#list + 1] = row(address) end
  end
  return list
end

local function digest(f, self)
  return rows(f, self, function(address)
    local seqno = number(f.random)
    return { address = address, delivered = seqno, received = seqno + f.random:below(2) }
  end)
end

local function flags(f, options)
  for _, name in ipairs { "oob", "bundle", "flow", "reliable", "order", "relay", "rsvp", "barrier",
    "loopback", "background" } do
    if f.random:chance(0.15) then options[name] = f.random:chance(0.5) end
  end
  options.type = f.random:chance(0.1) and f.random:below(8) or nil
  options.request_id = f.random:chance(0.1) and number(f.random) or nil
  return options
end

-- ---- Headers ----

local HEADERS = {
  { "numbers", { "a", "i8" }, { "b", "u8" }, { "c", "u16" }, { "d", "i32" }, { "e", "i64" },
    { "f", "flag" }, { "g", "cint" }, { "h", "clong", when = { "b", 1 } } },
  { "texts", { "a", "str" }, { "b", "utf" }, { "c", "ascii" }, { "d", "bytes" }, { "e", "addr" },
    { "f", "ip" }, { "g", "seq2" } },
  { "compounds", { "a", "addrs" }, { "b", "view_id" }, { "c", "view_opt" }, { "d", "digest" },
    { "e", "seqnos" }, { "f", "frames" } },
  { "lists", { "a", "list", of = "clong" }, { "b", "map", key = "addr", value = "str" },
    { "d", "list", of = { { "n", "u8" }, { "pair", "seq2" }, { "who", "addr" } } } },
}

local function header(f, self)
  local r, name = f.random, f.random:pick(HEADERS)[1]
  local addresses = self.fuzz_view and self.fuzz_view.addresses or {}
  return ({
    numbers = { a = -1, b = r:below(3), c = 9, d = -7, e = 1, f = true, g = 5, h = number(r) },
    texts = { a = "a\0", b = "b", c = "c", d = "\255", e = addresses[1], f = "10.0.0.1:7",
      g = { number(r), number(r) } },
    compounds = { a = addresses, b = { creator = addresses[1], number = number(r) },
      c = { creator = addresses[1], number = 1, members = addresses,
        parts = r:chance(0.5) and { { creator = 0, number = 1, members = addresses } } or nil },
      d = digest(f, self), e = { first = 5, bits = 9, 5, 13 }, f = { { class = "C", line = 1 } } },
    lists = { a = { number(r), 1 }, b = { [addresses[1] or "10.0.0.1:7"] = "b" },
      d = { { n = 1, pair = { number(r), number(r) }, who = addresses[1] } } },
  })[name], name
end

layer.header = header

local function header_name(f) return f.random:pick(HEADERS)[1] end

-- ---- Events ----

local PAYLOADS = { "", "stable.interval=5s\n", "\0\1\0\0\0\2", "x=\n\n=", ("p"):rep(70000) }

local EVENT_VALUES = {
  boolean = function(f) return f.random:chance(0.5) end,
  int = function(f) return f.random:pick { 0, 0, 1, -1, -5, -1000, 2 ^ 31 - 1, -2 ^ 31 } end,
  u32 = function(f) return f.random:pick { 0, 1, 1, 2, 3, 2 ^ 32 - 1 } end,
  u64 = function(f) return number(f.random) end,
  duration = function(f) return f.random:chance(0.5) and "1s" or number(f.random) end,
  text = function(f) return f.random:pick { "", "nakack", ("t"):rep(999) } end,
  address = function(f, self)
    return f.random:pick { "10.0.0.1:7800", "0.0.0.0:0", "[::1]:1", member(f, self) }
  end,
  peer = member,
  digest = digest,
  view = function(_, self) return self.fuzz_view end,
  members = function(f, self)
    return rows(f, self, function(address)
      return { address = address, has_joined = f.random:chance(0.5), seqno = number(f.random),
        is_coordinator = f.random:chance(0.5), view_size = f.random:below(4) }
    end)
  end,
  message = function(f, self)
    if f.random:chance(0.3) then return message(f, self) end
    return select(2, pcall(self.new, self, { body = f.random:pick(PAYLOADS) }))
  end,
}

local function fill_event(f, self, definition, fields, results)
  for _, field in ipairs(definition.fields) do
    local make = EVENT_VALUES[field.type]
    if make and field.result == results and not (field.optional and f.random:chance(0.5)) then
      fields[field.name] = make(f, self)
    end
  end
  return fields
end

local function event(f, self)
  if f.kind ~= "events" then return self, "fuzzed", { count = number(f.random) } end
  local seen = f.random:chance(0.3) and f:recall "event"
  if seen then return self, seen.kind, seen end
  local definition = f.random:pick(events.list())
  local query = definition.query ~= f.random:chance(0.05)
  return self, definition.name, fill_event(f, self, definition, { query = query }, false)
end

-- ---- Calls ----

local function on_timer(self) self.fuzz_act(self) end
local function delay(f) return f.random:pick { 0, "1us", "20ms", "1s" } end
local function timer_options(f) return { background = f.random:chance(0.5) } end
local function store_keys(f)
  return f:recall "store", "k" .. f.random:below(4), "k" .. f.random:below(8)
end

local function timer_delay(f) return f:recall "timer", delay(f) end

local function plain(_, self) return self end
local function with_message(f, self) return self, message(f, self) end
local function with_member(f, self) return self, member(f, self) end
local function with_header(f, self) return self, message(f, self), header_name(f) end
local function recalled(kind) return function(f) return f:recall(kind) end end

layer.calls = {
  ["self:address"] = plain,
  ["self:admit"] = with_message,
  ["self:admitted"] = with_member,
  ["self:after"] = function(f, self) return self, delay(f), on_timer, timer_options(f) end,
  ["self:byte_counter"] = with_member,
  ["self:clone"] = function(f, self)
    return self, message(f, self), flags(f, { to = f.random:pick { false, member(f, self) },
      from = f.random:chance(0.3) and member(f, self) or nil,
      body = f.random:chance(0.3) and f.random:pick(PAYLOADS) or nil })
  end,
  ["self:done"] = function(f, self)
    return self, message(f, self), number(f.random), number(f.random)
  end,
  ["self:remove_header"] = with_header,
  ["self:ask_down"] = event,
  ["self:ask_up"] = event,
  ["self:event_down"] = event,
  ["self:event_up"] = event,
  ["self:free"] = with_message,
  ["self:get"] = with_header,
  ["self:hold"] = with_message,
  ["self:hold_member"] = with_member,
  ["self:is_neap"] = with_member,
  ["self:log"] = function(_, self) return self, "error", "text", { event = "fuzz", n = 1 } end,
  ["self:mark"] = function(f, self) return self, message(f, self), flags(f, {}) end,
  ["self:name_of"] = with_member,
  ["self:new"] = function(f, self) return self, flags(f, { to = member(f, self), body = "b" }) end,
  ["self:note_acked"] = function(f, self) return self, member(f, self), f.random:chance(0.5) end,
  ["self:note_alive"] = with_member,
  ["self:note_received"] = function(f, self) return self, member(f, self), f.random:chance(0.5) end,
  ["self:note_round_trip"] = function(f, self)
    return self, member(f, self), number(f.random), number(f.random), number(f.random)
  end,
  ["self:now"] = plain,
  ["self:others"] = plain,
  ["self:pack"] = with_message,
  ["self:pass_down"] = with_message,
  ["self:pass_event"] = plain,
  ["self:pass_up"] = with_message,
  ["self:peers"] = plain,
  ["self:pending_value"] = function(f, self) return self, f.random:pick { "size", "rate" } end,
  ["self:put"] = function(f, self) return self, message(f, self), header(f, self) end,
  ["self:random"] = function(f, self) return self, number(f.random) end,
  ["self:rank"] = with_member,
  ["self:receipts"] = function(f, self) return self, member(f, self), number(f.random) end,
  ["self:release_member"] = with_member,
  ["self:rx_space"] = plain,
  ["self:send_space"] = with_member,
  ["self:set_body"] = function(f, self) return self, message(f, self), f.random:pick(PAYLOADS) end,
  ["self:set_rsvp_limit"] = function(f, self) return self, number(f.random) end,
  ["self:set_send_limit"] = function(f, self)
    return self, number(f.random), number(f.random), f.random:pick { false, member(f, self) }
  end,
  ["self:shared"] = plain,
  ["self:peer_state"] = function(f, self) return self, member(f, self), f.random:chance(0.5) end,
  ["self:timer"] = function(f, self) return self, on_timer, timer_options(f) end,
  ["self:unpack"] = function(f, self)
    return self, f:recall "packed" or "", flags(f, { from = member(f, self) })
  end,
  ["self:unwrap"] = with_message,
  ["self:view"] = plain,
  ["self:violation"] = function(_, self) return self, "%s %d", "text", 1 end,
  ["self:warn"] = function(f, self) return self, "text", member(f, self) end,
  ["self:wrap"] = with_message,
  ["self:send"] = function(f, self)
    return self, member(f, self), "numbers", { b = f.random:below(3) }, flags(f, {})
  end,
  ["self:broadcast"] = function(f, self) return self, "numbers", { b = f.random:below(3) } end,
  ["self:require_names"] = plain,
  ["self:open_store"] = function(f, self)
    return self, f.random:pick { "a", "b" }, { failed = on_timer }
  end,
  ["store:put"] = store_keys,
  ["store:get"] = store_keys,
  ["store:remove"] = store_keys,
  ["store:remove_range"] = store_keys,
  ["store:first"] = store_keys,
  ["store:last"] = store_keys,
  ["store:each"] = store_keys,
  ["store:sync"] = function(f) return f:recall "store", on_timer end,
  ["store:close"] = recalled "store",
  ["timer:cancel"] = recalled "timer",
  ["timer:due"] = recalled "timer",
  ["timer:no_later_than"] = timer_delay,
  ["timer:start"] = timer_delay,
  ["batch:count"] = recalled "batch",
  ["batch:each"] = recalled "batch",
  ["receipts:applied"] = recalled "receipts",
  ["receipts:attach"] = function(f, self)
    return f:recall "receipts", message(f, self), f.random:between(1, 20)
  end,
  ["receipts:close"] = recalled "receipts",
  ["receipts:mark"] = function(f) return f:recall "receipts", f.random:between(1, 20) end,
  ["receipts:reset"] = function(f) return f:recall "receipts", number(f.random) end,
  ["byte_counter:attach"] = function(f, self) return f:recall "byte_counter", message(f, self) end,
  ["byte_counter:bytes"] = recalled "byte_counter",
  ["byte_counter:close"] = recalled "byte_counter",
}

--- The kind of handle that a function returns, under which the round remembers it.
layer.results = { ["self:clone"] = "message", ["self:new"] = "message", ["self:hold"] = "message",
  ["self:put"] = "message", ["self:mark"] = "message", ["self:get"] = "header",
  ["self:receipts"] = "receipts", ["self:byte_counter"] = "byte_counter",
  ["self:pack"] = "packed", ["self:unpack"] = "message", ["self:wrap"] = "message",
  ["self:after"] = "timer", ["self:timer"] = "timer", ["self:open_store"] = "store",
  ["self:peers"] = "iterator", ["self:others"] = "iterator", ["batch:each"] = "iterator" }

-- ---- The layer ----

-- Mistreats a message that is travelling up or down.
local function mistreat(f, self, m, up)
  local onward, back = self.pass_down, self.pass_up
  if up then onward, back = back, onward end
  f.random:pick {
    function() end,
    function() f:remember("message", self:hold(m)) end,
    function() back(self, m) end,
    function() back(self, self:clone(m)) onward(self, m) end,
    function() onward(self, self:clone(m)) onward(self, m) end,
    function() onward(self, self:clone(m)) end,
    function() onward(self, self:clone(m, { to = f.random:pick { false, member(f, self) } })) end,
    function() onward(self, self:clone(m, { from = member(f, self) })) end,
    function() onward(self, self:set_body(m, f.random:pick(PAYLOADS))) end,
    function() onward(self, self:unwrap(m) or self:wrap(m)) end,
    function() onward(self, self:mark(m, { to = f.random:pick { false, member(f, self) } })) end,
    function() onward(self, self:mark(m, flags(f, {}))) end,
    function()
      self:receipts(m):attach(m, 1)
      f.random:pick { onward, onward, back }(self, m)
    end,
    function()
      self:byte_counter(m):attach(m)
      f.random:pick { onward, onward, back }(self, m)
    end,
    function() self:admit(m) onward(self, m) end,
    function()
      self:hold(m)
      self:after(f.random:pick { "1ms", "3s" }, function() pcall(onward, self, m) end)
    end,
  }()
end

local function callback(f, name)
  return function(self)
    f:cover("layer." .. name)
    self.fuzz_act(self)
    if name ~= "check" and name ~= "end_turn" and f:hostile(0.01) then error "deliberate" end
  end
end

local function on_message(f, self, m, up)
  self.fuzz_current = m
  if f:hostile(0.1) then f:remember("message", m) end
  self.fuzz_act(self)
  self.fuzz_current = nil
  if f.kind == "messages" and f:hostile(0.15) then
    pcall(mistreat, f, self, m, up)
  else
    pcall(up and self.pass_up or self.pass_down, self, m)
  end
end

local function on_event(f, self, e)
  f:cover "layer.event"
  if e.kind == "view" then self.fuzz_view = e.view end
  f:remember("event", e)
  if e.msg then f:remember("message", e.msg) end
  self.fuzz_act(self)
  if f.kind ~= "events" or not f:hostile(0.1) then return end
  if not e.query then return "stop" end
  fill_event(f, self, events.describe(e.kind), e, true)
  return f.random:pick { "answer", "stop" }
end

--- Returns the definition of a layer that takes its decisions from the round `f`.
---@param f table
---@param index integer selects the header ids, and between batch and per-message handlers
---@return neap.LayerDefinition
function layer.definition(f, index)
  local headers = {}
  for n, fields in ipairs(HEADERS) do
    headers[n] = { id = 3000 + 10 * index + n, unpack(fields) }
  end
  local definition = {
    doc = "Calls the layer API at random.",
    headers = index ~= 3 and headers or nil, -- Without headers, one member can insert a layer.
    attrs = {
      neap.param { "size", unit = "bytes", default = "1kB", max = "1MB", live = "now", doc = "." },
      neap.param { "rate", default = 0.5, live = "now", doc = "." },
      neap.gauge { "level", doc = "." },
    },
    events = { fuzzed = { doc = "No layer handles this.", { "count", "u64", "." } } },
    ops = { act = { doc = "Makes calls.", run = function(self) self.fuzz_act(self) end } },
    event = function(self, e) return on_event(f, self, e) end,
    peer = function(self)
      if not self.fuzz_creating then
        self.fuzz_creating = true
        callback(f, "peer")(self)
        self.fuzz_creating = false
      end
      return {}
    end,
    open = function(self)
      self.fuzz_act = function(object) f:act(object) end
      f:remember("self", self)
      callback(f, "open")(self)
    end,
  }
  for _, name in ipairs { "close", "removing", "peer_gone", "end_turn", "validate",
    "changed", "check" } do
    definition[name] = callback(f, name)
  end
  for _, direction in ipairs { "up", "down" } do
    local name = index % 2 == 0 and "each_" .. direction or direction
    definition[name] = function(self, input)
      f:cover("layer." .. name)
      if name ~= direction then return on_message(f, self, input, direction == "up") end
      f:remember("batch", input)
      for m in input:each() do on_message(f, self, m, direction == "up") end
    end
  end
  return definition
end

return layer
