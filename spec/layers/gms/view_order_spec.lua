-- A delayed view must not be passed up after a newer one (JGRP-3036).
--
-- bob delays the view that adds cho for up to 8 s, because it cannot resolve cho's name. Meanwhile
-- dee joins and causes the next view. Layers must see increasing view numbers, their member tables
-- must match the final view, and bulk transfers between all members must complete.

local group = require "support.group"
local neap = require "neap"

local NAMES = { "ann", "bob", "cho", "dee" }
local BODY_SIZE = 50000

local view_monitor = neap.layer "watching" {
  doc = "Checks that view numbers increase.",
  attrs = {
    neap.gauge { "newest", unit = "views", doc = "Number of the max recent view." },
    neap.counter { "backwards", unit = "views", doc = "Views no newer than their predecessor." },
  },
  event = function(self, event)
    if event.kind ~= "view" then return end
    local number = tonumber(event.view.id:match "|(%d+)$")
    if self.any and number <= self.newest then self.backwards = self.backwards + 1 end
    self.newest, self.any = number, true
  end,
}

-- Returns the lan stack with one view monitor above gms and one below it.
local function monitored_stack()
  return neap.stack(function(s)
    return s.extend("lan", {
      "The lan stack with two view monitors.",
      s.before("rsvp", view_monitor { as = "top" }),
      s.after("nakack", view_monitor { as = "bottom" }),
    })
  end)
end

-- Returns the sorted addresses of the members in `records`, except `own`, as one string.
local function listed(records, own, address_of)
  local list = {}
  for _, record in ipairs(records) do
    local member = record.member
    if member ~= own then list[#list + 1] = address_of[member] or member end
  end
  table.sort(list)
  return table.concat(list, " ")
end

-- Asserts that the per-member tables of the layers list exactly the other members.
local function assert_tables(stack, own, address_of)
  local others = {}
  for _, name in ipairs(NAMES) do
    if name ~= own then others[#others + 1] = address_of[name] end
  end
  table.sort(others)
  local expected = table.concat(others, " ")
  for layer, records in pairs { nakack = stack.nakack:windows(), fd_all = stack.fd_all:last_heard(),
    mfc = stack.mfc:credits(), ufc = stack.ufc:credits() } do
    assert.equal(expected, listed(records, own, address_of), layer .. " of " .. own)
  end
end

local function run_scenario(seed, mode)
  local count = seed == 1 and 100 or 5 -- The first seed sends 5 MB on every stream.
  local bytes = { ann = {}, bob = {}, cho = {}, dee = {} }
  local g = group.empty {
    seed = seed, latency = "1ms", stack = monitored_stack(),
    with = { gms = { name_timeout = "8s" }, nakack = { retransmission = mode } },
  }
  local function join(name)
    g:join(name, { message = function(_, _, msg)
      bytes[name][msg.from_address] = (bytes[name][msg.from_address] or 0) + #msg.body
    end })
  end
  join "ann"
  g:run "3s"
  join "bob"
  g:run "1s"
  local rule = g.sim:drop { layer = "ping", from = "cho", to = "bob" }
  join "cho"
  g:run "1s"
  -- bob's gms layer has installed the three-member view, but has not passed it to the application.
  assert.equal(3, g:gms("bob").members)
  assert.equal(2, #g.bob:view().members)
  join "dee"
  g:run "20s":agree(NAMES)
  g.sim:clear(rule) -- bob needs ping to learn cho's physical address.
  local address_of = {}
  for _, name in ipairs(NAMES) do address_of[name] = g[name].address end
  for _, name in ipairs(NAMES) do
    g.sim:spawn(function()
      for _ = 1, count do
        assert(g[name]:send(("x"):rep(BODY_SIZE)))
        for _, to in ipairs(NAMES) do
          if to ~= name then
            assert(g[name]:send(("x"):rep(BODY_SIZE), { to = address_of[to] }))
          end
        end
      end
    end)
  end
  g.sim:settle()
  for _, name in ipairs(NAMES) do
    local stack = g[name].stack
    for _, from in ipairs(NAMES) do
      assert.equal((from == name and 1 or 2) * count * BODY_SIZE,
        bytes[name][address_of[from]])
    end
    assert.equal(0, stack.top.backwards + stack.bottom.backwards)
    assert.equal(stack.top.newest, stack.bottom.newest)
    assert.equal(#NAMES, stack.gms.members)
    assert_tables(stack, name, address_of)
  end
  g:close()
end

describe("a delayed view", function()
  for _, mode in ipairs { "nak", "ack" } do
    local tag = mode == "nak" and "" or " #slow"
    it("is never passed up after a newer one, in " .. mode .. " mode" .. tag, function()
      group.each_seed(20, function(seed) run_scenario(seed, mode) end)
    end)
  end
end)
