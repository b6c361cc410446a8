-- Chain replication (van Renesse and Schneider, "Chain Replication for Supporting High Throughput
-- and Availability", 2004), as a subject for the fault search that is unlike Raft.
--
-- The first member is the master, which removes silent servers from the chain, except for the last.
-- The head orders the updates, each server passes them to its successor, and the tail commits them.
--
--   sent_not_resent      After the removal of a server, its predecessor does not send the new
--                        successor what only the removed server had received (section 3.1).
--   forward_before_sync  A server passes on an update that is not durable yet.
--
-- It uses a store, because durable fields would make the second mistake impossible.

local neap = require "neap"

local function words(text)
  local list = {}
  for word in text:gmatch "%S+" do table.insert(list, word) end
  return list
end

-- Passes the durable updates from `first` on to the successor, or commits them at the tail.
local function propagate(self, first)
  if self.role == "removed" then return end
  local committed = self:shared()
  for index = first, self.mistake == "forward_before_sync" and self.length or self.durable do
    if self.successor then
      if index > self.acked + self.window then return end
      self:send(self.successor, "update",
        { epoch = self.epoch, index = index, body = self.log[index] })
    elseif (committed[index] or self.log[index]) ~= self.log[index] then
      return self:violation('commits "%s" at index %d, after "%s" was committed there',
        self.log[index], index, committed[index])
    else
      committed[index], self.acked = self.log[index], index
    end
  end
end

local function append(self, body)
  local index = self.length + 1
  self.log[index], self.length = body, index
  self.store:put(("log/%08d"):format(index), body)
  if self.mistake == "forward_before_sync" then propagate(self, index) end
  self.store:sync(function()
    self.durable = index
    propagate(self, index)
  end)
end

local function install(self, epoch, text)
  local chain, successor = words(text), self.successor
  self.epoch, self.chain, self.role = epoch, text, "removed"
  for position, name in ipairs(chain) do
    if name == self.name then
      self.role = position == 1 and "head" or position == #chain and "tail" or "middle"
      self.successor = chain[position + 1]
    end
  end
  if self.name == self.master then self.role = "master" end
  if self.successor ~= successor and self.mistake ~= "sent_not_resent" then self.acked = 0 end
end

local function remove_silent_server(self)
  local chain = words(self.chain)
  for position, name in ipairs(chain) do
    self.heard[name] = self.heard[name] or self:now()
    if #chain > 1 and self:now() - self.heard[name] > self.timeout.ns then
      table.remove(chain, position)
      local epoch, text = self.epoch + 1, table.concat(chain, " ")
      self.store:put("epoch", tostring(epoch))
      self.store:put("chain", text)
      return self.store:sync(function() install(self, epoch, text) end)
    end
  end
end

local function tick(self)
  self:after(self.interval, tick, { background = true })
  if self.role == "master" then return remove_silent_server(self) end
  self:send(self.master, "ping")
  propagate(self, self.acked + 1)
end

local on = {}

function on.ping(self, from)
  self.heard[from] = self:now()
  self:send(from, "config", { epoch = self.epoch, chain = self.chain })
end

function on.config(self, _, h)
  if h.epoch > self.epoch then install(self, h.epoch, h.chain) end
end

function on.request(self, _, h)
  if self.role == "head" then append(self, h.body) end
end

function on.update(self, from, h)
  if h.epoch ~= self.epoch then return end
  if h.index == self.length + 1 then append(self, h.body) end
  self.store:sync(function() self:send(from, "ack", { index = self.durable }) end)
end

function on.ack(self, from, h)
  if from ~= self.successor or h.index <= self.acked then return end
  local first_outside_window = self.acked + self.window + 1
  self.acked = h.index
  propagate(self, math.max(first_outside_window, h.index + 1))
end

return neap.layer "chain" {
  doc = "Replicates a list of updates along a chain.",
  fixed_members = true,
  on = on,
  headers = {
    { "ping" },
    { "config", { "epoch", "clong" }, { "chain", "bytes" } },
    { "request", { "body", "bytes" } },
    { "update", { "epoch", "clong" }, { "index", "clong" }, { "body", "bytes" } },
    { "ack", { "index", "clong" } },
  },
  attrs = {
    neap.param { "timeout", unit = "ns", default = "300ms", doc = "Silence before a removal." },
    neap.param { "interval", unit = "ns", default = "100ms", doc = "Time between pings." },
    neap.param { "window", default = 16, min = 1, doc = "Updates that may await an ack." },
    neap.param { "mistake", default = "none", doc = "The planted mistake.",
      choices = "none sent_not_resent forward_before_sync" },
    neap.gauge { "role", choices = "removed master head middle tail", doc = "The member's role." },
    neap.gauge { "epoch", doc = "The number of the chain." },
    neap.gauge { "length", doc = "Updates in the log." },
    neap.gauge { "acked", doc = "Updates that the successor has stored." },
  },

  open = function(self)
    self.master = self.members[1]
    self.store, self.log, self.heard = self:open_store "chain", {}, {}
    for _, body in self.store:each("log/", "log0") do table.insert(self.log, body) end
    self.length, self.durable, self.chain = #self.log, #self.log, ""
    if self.name == self.master then
      install(self, tonumber(self.store:get "epoch" or 1),
        self.store:get "chain" or table.concat(self.members, " ", 2))
    end
    tick(self)
  end,

  each_down = function(self, m)
    local head = self.chain:match "%S+"
    if head == self.name then return on.request(self, head, m) end
    if head then self:send(head, "request", { body = m.body }) end
  end,
}
