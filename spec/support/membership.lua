-- A simulated group for specs of joining, leaving and failure detection.
--
--     local group = membership.group { seed = 7, loss = 0.1 }
--     group:form { "ann", "bob" }
--     group:kill "ann":wait({ "bob" }, 10e9)
--
-- Every installed view is checked: view numbers increase at each address, a view id always has the
-- same member list, and the member that installs a view belongs to it.

local neap = require "neap"
local seeds = require "support.seeds"

local membership = {}

--- A minimal stack with membership. Its failure detection is faster than that of "lan".
membership.stack = neap.stack(function(s)
  return s.stack "membership" {
    "Group membership and the layers it requires.",
    s.gms { join_timeout = "1s" },
    s.stable {},
    s.unicast {},
    s.nakack {},
    s.verify_suspect {},
    s.fd_all { timeout = "4s", interval = "1s" },
    s.merge {},
    s.ping {},
    s.udp {},
  }
end)

--- Returns membership.stack with `layer` inserted directly below the layer named `above`.
function membership.stack_with(layer, above)
  return neap.stack(function(s)
    return s.extend(membership.stack, { s.after(above, layer) })
  end)
end

--- A layer whose operation `restart:now()` makes the member rejoin under a new address.
membership.restart = neap.layer "restart" {
  doc = "Restarts the stack on request.",
  ops = { now = {
    doc = "Raises the rejoin event.",
    run = function(self) self:event_up("rejoin", { reason = "requested by a test" }) end,
  } },
}

local Group = {}
Group.__index = Group

--- Creates a simulation with no members.
---@param options? table `seed`, `log` and network settings (see neap.sim), `stack` and `with`
function membership.group(options)
  options = options or {}
  local settings = {}
  for _, key in ipairs { "latency", "jitter", "loss", "duplicate", "reorder", "log" } do
    settings[key] = options[key]
  end
  settings.seed = options.seed or 1
  -- With even seeds, messages skip the layers that ignore them, as they do outside the simulator.
  settings.direct = settings.seed % 2 == 0
  return setmetatable({
    sim = neap.sim(settings), stack = options.stack or membership.stack, with = options.with,
    channels = {}, ids = {}, last = {}, history = {}, left = {}, warnings = 0, warned = {},
  }, Group)
end

membership.each_seed = seeds.each

local function on_view(group, name, view)
  local list, number = table.concat(view.addresses, " "), tonumber(view.id:match "|(%d+)$")
  local id = view.creator .. "|" .. number
  local address = group.channels[name] and group.channels[name].address or "?"
  local before = group.last[address]
  local at = ("%s at %d ms"):format(name, group.sim:now() / 1e6)
  group.history[#group.history + 1] = ("%s: %s {%s}"):format(at, view.id,
    table.concat(view.members, " "))
  assert(list:find(address, 1, true), at .. " installed a view that does not contain it")
  assert(not before or before < number, at .. " installed a view out of order")
  assert(not group.ids[id] or group.ids[id] == list, at .. " has a conflicting view " .. view.id)
  group.ids[id], group.last[address] = list, number
end

--- Opens a channel, with options.message as its handler. It joins as the simulation runs.
function Group:join(name, options)
  self.channels[name] = assert(self.sim:join("chat", {
    stack = self.stack, name = name, with = self.with,
    on = {
      view = function(view) on_view(self, name, view) end,
      warning = function(warning)
        self.warnings = self.warnings + 1
        self.warned[self.warnings] = warning.text
      end,
      message = options and options.message,
    },
  }))
  return self
end

--- Advances virtual time. Returns the group, for chaining.
function Group:run(time)
  self.sim:run(time)
  return self
end

--- Joins the members one at a time, so that the view lists them in the given order.
function Group:form(names)
  for _, name in ipairs(names) do
    self:join(name)
    repeat self:run "10ms" until self.channels[name]:view()
  end
  return self:run "100ms"
end

--- Starts leaving. On completion, self.left[name] is set to { ok, code, time } (time in ns).
function Group:leave(name)
  local channel, sim = self.channels[name], self.sim
  sim:spawn(function()
    local since = sim:now()
    local ok, code = channel:leave()
    self.left[name] = { ok = ok, code = code, time = sim:now() - since }
  end)
  return self
end

--- Crashes a member silently, so that only the missing heartbeats reveal it.
function Group:kill(name)
  assert(self.sim:kill(name, { silent = true }))
  return self
end

--- Returns a member's view as text, for example "ann|3 {ann bob}", or "no view".
function Group:view(name)
  local view = self.channels[name]:is_open() and self.channels[name]:view()
  return view and ("%s {%s}"):format(view.id, table.concat(view.members, " ")) or "no view"
end

--- Returns true if the named members share a view that contains exactly them, in any order.
function Group:agrees(names)
  local first
  for _, name in ipairs(names) do
    local view = self.channels[name]:is_open() and self.channels[name]:view()
    if not view or #view.members ~= #names then return false end
    local view_key = view.id .. " " .. table.concat(view.addresses, " ")
    first = first or view_key
    if view_key ~= first or not first:find(self.channels[name].address, 1, true) then
      return false
    end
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

--- Returns the gms layer of a member.
function Group:gms(name) return self.channels[name].stack.gms end

--- Closes the simulation.
function Group:close() self.sim:close() end

return membership
