-- A simulated group whose members record what they deliver. Most specs start from it.
--
--     local g = group.new { seed = 3, loss = 0.1, with = { stable = { interval = "1s" } } }
--     g.ann:send "1"; g.sim:settle(); g:received "bob"   ->  "1"
--
--     local g = group.empty():form { "ann", "bob" }
--     g:kill "ann":wait({ "bob" }, 10e9)
--
-- The constructors differ in how the members join, and in their default stack:
--
--     group.new           one by one, 2 s apart, and before the network has faults; lan
--     group.synchronous   one by one, each when the last flush has ended; vsync
--     group.together      all at once; group.MINIMAL
--     group.bare          never, because the stack has no membership; bare
--     group.empty         when the spec calls g:join or g:form; group.MINIMAL
--
-- Their options are `names`, those of Group:join, and those of neap.sim. A group has each channel
-- under its name, and these fields:
--
--     sim, names    the simulation and the initial members
--     stack, with   the defaults for Group:join
--     bodies        by member, the bodies of the delivered messages
--     views         by member, the delivered views
--     logs          by member, both in the order of delivery, with a view as "{ann bob}"
--     history       the views of all members, as lines for error messages
--     warnings      the texts of all members' warnings
--     left          by member, the outcome of Group:leave

local Options = require "neap.base.options"
local neap = require "neap"
local seeds = require "support.seeds"

local group = {}

local Group = {}
Group.__index = Group

local SIM_OPTIONS = { "log", "mtu", "latency", "checking" }
local FAULTS = { "jitter", "loss", "duplicate", "reorder", "capacity", "queue", "bottleneck",
  "policer", "black_hole", "multicast_black_hole" }
local NEW_OPTIONS = { names = "list", seed = "any", direct = "any", stack = "any", with = "any",
  message = "any", lacks_state = "any" }
for _, name in ipairs(SIM_OPTIONS) do NEW_OPTIONS[name] = "any" end
for _, name in ipairs(FAULTS) do NEW_OPTIONS[name] = "any" end

--- Membership and the layers that it requires, without flow control. It detects failures faster
--- than lan.
group.MINIMAL = neap.stack(function(s)
  return s.stack "minimal" {
    "Group membership and the layers it requires.",
    s.gms { join_timeout = "1s" }, s.stable {}, s.unicast {}, s.nakack {}, s.verify_suspect {},
    s.fd_all { timeout = "4s", interval = "1s" }, s.merge {}, s.ping {}, s.udp {},
  }
end)

--- Returns the stack `base` (default group.MINIMAL) with `layer` directly below the layer `above`.
function group.stack_with(layer, above, base)
  return neap.stack(function(s)
    return s.extend(base or group.MINIMAL, { s.after(above, layer) })
  end)
end

-- ---- Seeds and modes ----------------------------------------------------------------------------

-- The defaults that group.seeds gives to new groups, and the simulations to close after this seed.
local current = {}

local function each_seed(count, f, defaults)
  seeds.each(count, function(seed)
    local outer, sims = current, {}
    current = { sims = sims, seed = defaults and seed, mode = defaults and defaults.mode }
    local ok, err = xpcall(f, debug.traceback, seed)
    local mode = current.mode
    current = outer
    if not ok then error((mode and mode .. " mode: " or "") .. tostring(err), 0) end
    for _, sim in ipairs(sims) do sim:close() end
  end)
end

--- Like seeds.each, but closes the groups that f creates, which detects leaked messages.
function group.each_seed(count, f) each_seed(count, f) end

--- Returns a test body that calls f(mode) for 20 seeds. Groups created by f default to the current
--- seed and to the retransmission mode `mode`, if given, and are closed afterwards.
--
--     it("heals", group.seeds(function() local g = group.new {} ... end))
function group.seeds(f, mode)
  return function() each_seed(20, function() f(mode) end, { mode = mode }) end
end

--- Like group.seeds, but runs f with nakack and unicast in nak mode and then in ack mode.
function group.modes(f)
  local nak, ack = group.seeds(f, "nak"), group.seeds(f, "ack")
  return function()
    nak()
    ack()
  end
end

-- Returns a copy of the stack overrides `with` in which `retransmission` defaults to `mode`.
local function in_mode(mode, with)
  local result = {}
  for layer, settings in pairs(with or {}) do result[layer] = settings end
  for _, layer in ipairs { "nakack", "unicast" } do
    local settings = { retransmission = mode }
    for key, value in pairs(result[layer] or {}) do settings[key] = value end
    result[layer] = settings
  end
  return result
end

-- ---- Constructors -------------------------------------------------------------------------------

local function pick(options, keys)
  local picked = {}
  for _, key in ipairs(keys) do picked[key] = options[key] end
  return picked
end

-- Creates a group without members, on a network without faults.
local function create(options, names, stack, with)
  local settings = pick(options, SIM_OPTIONS)
  settings.seed, settings.direct = options.seed or current.seed or 1, options.direct
  -- With even seeds, messages skip the layers that ignore them (`direct`), as they do outside the
  -- simulator. With odd seeds they visit every layer.
  if settings.direct == nil then settings.direct = settings.seed % 2 == 0 end
  local sim = neap.sim(settings)
  if current.sims then table.insert(current.sims, sim) end
  return setmetatable({ sim = sim, names = names, stack = stack, with = with, bodies = {},
    views = {}, logs = {}, history = {}, warnings = {}, left = {} }, Group)
end

--- Creates a group of `names` (default: ann, bob, cho). The options of Group:join apply only to
--- these members: later ones default to the unchanged lan stack.
function group.new(options)
  options = Options.check("group.new", options, NEW_OPTIONS)
  local g = create(options, options.names or { "ann", "bob", "cho" }, "lan")
  for _, name in ipairs(g.names) do
    g:join(name, options):run "2s"
    if not g[name]:view() then g:run "2s" end -- A long path.
  end
  for _, name in ipairs(g.names) do
    if #g[name]:view().members ~= #g.names then
      error("the members did not reach a common view\n" .. table.concat(g.sim:violations(), "\n"))
    end
  end
  g.sim:set(pick(options, FAULTS))
  return g
end

--- Creates a group without members, for specs of joining, leaving and failure detection. It checks
--- every view: view numbers increase at each address, a view id always has the same member list,
--- and the member that installs a view belongs to it.
function group.empty(options)
  options = options or {}
  local g = create(options, {}, options.stack or group.MINIMAL, options.with)
  g.checked_views = { lists = {}, numbers = {} }
  g.sim:set(pick(options, FAULTS))
  return g
end

local function open_all(options, stack)
  local g = create(options, options.names or { "ann", "bob" }, options.stack or stack, options.with)
  g.sim:set(pick(options, FAULTS))
  for _, name in ipairs(g.names) do g:join(name) end
  return g, g.sim
end

--- Opens the channels of `names` (default: ann, bob) on a stack without membership. Returns the
--- group and its simulation.
function group.bare(options) return open_all(options or {}, "bare") end

--- Like group.bare for a stack with membership. Runs until all members have joined.
function group.together(options)
  local g = open_all(options or {}, group.MINIMAL)
  g:run_until(function() return g:agrees(g.names) end, "500ms", 61)
  return g, g.sim
end

--- Creates a group of `names` on a stack with flush, and clears their logs.
function group.synchronous(names, options)
  options = options or {}
  local g = create(options, names, options.stack or "vsync", options.with)
  g.sim:set(pick(options, FAULTS))
  for i, name in ipairs(names) do g:join(name):wait_idle { unpack(names, 1, i) } end
  g:run "1s"
  for _, name in ipairs(names) do g.logs[name] = {} end
  return g
end

-- ---- Members ------------------------------------------------------------------------------------

local function check_view(g, view, address, at)
  local lists, numbers = g.checked_views.lists, g.checked_views.numbers
  local list, number = table.concat(view.addresses, " "), tonumber(view.id:match "|(%d+)$")
  local id, before = view.creator .. "|" .. number, numbers[address]
  assert(list:find(address, 1, true), at .. " installed a view that does not contain it")
  assert(not before or before < number, at .. " installed a view out of order")
  assert(not lists[id] or lists[id] == list, at .. " has a conflicting view " .. view.id)
  lists[id], numbers[address] = list, number
end

--- Opens a channel as self[name]. The join completes as the simulation runs. Returns the group, as
--- do the other methods without a result.
---@param options? table `stack`, `with`, `metadata`, and `message(g, name, msg)` to replace the
---  handler that records messages. The member declares its own state valid, so that a spec decides
---  when it fetches one, unless `lacks_state` is true.
function Group:join(name, options)
  options = options or {}
  local bodies, views, with, on = {}, {}, options.with or self.with, {}
  self.bodies[name], self.views[name], self.logs[name] = bodies, views, {}
  function on.message(msg)
    if options.message then return options.message(self, name, msg) end
    bodies[#bodies + 1] = msg.body
    table.insert(self.logs[name], msg.body or "null")
  end
  function on.view(view)
    local members = "{" .. table.concat(view.members, " ") .. "}"
    local at = ("%s at %d ms"):format(name, self.sim:now() / 1e6)
    table.insert(views, view)
    table.insert(self.logs[name], members)
    table.insert(self.history, ("%s: %s %s"):format(at, view.id, members))
    if self.checked_views then check_view(self, view, self[name].address, at) end
  end
  function on.warning(warning) table.insert(self.warnings, warning.text) end
  self[name] = assert(self.sim:join("chat", { stack = options.stack or self.stack, name = name,
    with = current.mode and in_mode(current.mode, with) or with, on = on,
    metadata = options.metadata }))
  if self[name].state_transfer and not options.lacks_state then
    self[name]:state_transfers():keep()
  end
  return self
end

--- Joins members one at a time, so that the view lists them in the given order.
function Group:form(names)
  for _, name in ipairs(names) do
    self:join(name)
    repeat self:run "10ms" until self[name]:view()
  end
  return self:run "100ms"
end

--- Starts leaving. On completion, self.left[name] is set to { ok, code, time } (time in ns).
function Group:leave(name)
  local channel, sim = self[name], self.sim
  sim:spawn(function()
    local since = sim:now()
    local ok, code, detail = channel:leave()
    self.left[name] = { ok = ok, code = code, detail = detail, time = sim:now() - since }
  end)
  return self
end

--- Crashes a member silently, so that only the missing heartbeats reveal it.
function Group:kill(name)
  assert(self.sim:kill(name, { silent = true }))
  return self
end

--- Returns the gms layer of a member.
function Group:gms(name) return self[name].stack.gms end

--- Returns the sum of an attribute over the members whose channel is open.
function Group:total(layer, attribute)
  local sum = 0
  for name in pairs(self.views) do
    if self[name]:is_open() then sum = sum + self[name].stack[layer][attribute] end
  end
  return sum
end

--- Closes the simulation, and asserts that no checker has reported a violation.
function Group:close()
  local violations = self.sim:violations()
  self.sim:close()
  assert(#violations == 0, table.concat(violations, "\n"))
end

-- ---- Running ------------------------------------------------------------------------------------

--- Advances virtual time.
function Group:run(time)
  self.sim:run(time)
  return self
end

--- Runs in steps of `step` (default 10 ms) until condition() returns a true value, and returns that
--- value. Raises an error after `max_steps` (default 10,000).
function Group:run_until(condition, step, max_steps)
  for _ = 1, max_steps or 10000 do
    local result = condition()
    if result then return result end
    self.sim:run(step or "10ms")
  end
  error("the condition did not become true; view history:\n" .. table.concat(self.history, "\n"), 2)
end

--- Runs the simulation until f, called in a coroutine, returns. Returns the results of f.
function Group:call(f)
  local result
  self.sim:spawn(function() result = { f() } end)
  return unpack(self:run_until(function() return result end, "100ms", 1000), 1, 8)
end

--- Like Group:call, but returns the milliseconds that f took before its results.
function Group:timed(f)
  return self:call(function()
    local started = neap.now()
    local result = { f() }
    return (neap.now() - started) / 1e6, unpack(result, 1, 7)
  end)
end

--- Sends from ann. Returns the elapsed milliseconds, then the results of the send.
function Group:timed_send(body, options)
  return self:timed(function() return self.ann:send(body, options) end)
end

--- Stops loss, duplication and reordering, and runs until all gaps are repaired. This includes a
--- stability round, which in nak mode is the last resort for detecting a lost last message.
function Group:quiesce()
  self.sim:set { loss = 0, duplicate = 0, reorder = 0 }
  self.sim:run "1min"
  self.sim:settle()
end

-- ---- Messages -----------------------------------------------------------------------------------

--- Makes a member send the numbers from `first` to `last`, with the options of channel:send.
function Group:send(name, first, last, options)
  for i = first, last do assert(self[name]:send(tostring(i), options)) end
  return self
end

--- Returns the bodies delivered to a member, separated by spaces.
function Group:received(name) return table.concat(self.bodies[name], " ") end

--- Returns self.logs[name], separated by spaces.
function Group:log(name) return table.concat(self.logs[name], " ") end

--- Returns the string "1 2 3 ... count", for comparison with Group:received.
function group.sequence(count)
  local list = {}
  for i = 1, count do list[i] = tostring(i) end
  return table.concat(list, " ")
end

-- ---- Views --------------------------------------------------------------------------------------

--- Returns a member's view as text, for example "ann|3 {ann bob}", or "no view".
function Group:view(name)
  local view = self[name]:is_open() and self[name]:view()
  return view and ("%s {%s}"):format(view.id, table.concat(view.members, " ")) or "no view"
end

--- Returns the last view that a member has delivered, or nil.
function Group:last_view(name) return self.views[name][#self.views[name]] end

--- Returns true if the named members share a view that contains exactly them, in any order.
function Group:agrees(names)
  local first
  for _, name in ipairs(names) do
    local view = self[name]:is_open() and self[name]:view()
    if not view or #view.members ~= #names then return false end
    local view_key = view.id .. " " .. table.concat(view.addresses, " ")
    first = first or view_key
    if view_key ~= first or not first:find(self[name].address, 1, true) then return false end
  end
  return true
end

--- Raises an error with the history of views unless self:agrees(names).
function Group:agree(names)
  if self:agrees(names) then return self end
  local views = {}
  for _, name in ipairs(names) do views[#views + 1] = name .. ": " .. self:view(name) end
  error(("views differ at %d ms:\n  %s\nview history:\n  %s"):format(self.sim:now() / 1e6,
    table.concat(views, "\n  "), table.concat(self.history, "\n  ")), 2)
end

--- Runs until self:agrees(names) and returns the elapsed ns. Raises an error after `limit` ns.
function Group:wait(names, limit)
  local since = self.sim:now()
  while not self:agrees(names) do
    if self.sim:now() - since > limit then self:agree(names) end
    self.sim:run "10ms"
  end
  return self.sim:now() - since
end

-- ---- Flushes ------------------------------------------------------------------------------------

--- Drops the flush messages of one type from one member to another. Returns the id of the rule.
function Group:drop_flush(type, from, to)
  return self.sim:drop { layer = "flush", type = type, from = from, to = to }
end

--- Returns the phase of a member's flush.
function Group:phase(name) return self[name].stack.flush:status().phase end

--- Runs until the named members have delivered a common view with no others and are not flushing.
function Group:wait_idle(names)
  self:run_until(function()
    for _, name in ipairs(names) do
      local view, first = self:last_view(name), self:last_view(names[1])
      if not view or #view.members ~= #names or view.id ~= first.id then return false end
      if self:phase(name) ~= "idle" then return false end
    end
    return true
  end)
end

return group
