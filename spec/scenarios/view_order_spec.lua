-- H09: an older view handed up after a newer one (JGRP-3036).

local membership = require "support.membership"
local neap = require "neap"

local NAMES = { "ann", "bob", "cho", "dee" }
local PIECE = 50000

local watching = neap.layer "watching" {
  doc = "Looks at the numbers of the views that pass.",
  attrs = {
    neap.gauge { "newest", unit = "views", doc = "Number of the last one." },
    neap.counter { "backwards", unit = "views", doc = "Not above the one before." },
  },
  event = function(self, event)
    if event.kind ~= "view" then return end
    local number = tonumber(event.view.id:match "|(%d+)$")
    if self.any and number <= self.newest then self.backwards = self.backwards + 1 end
    self.newest, self.any = number, true
  end,
}

-- Above everything, where views come last, and below everything, where they come first.
local function stack_of()
  return neap.stack(function(s)
    return s.extend("lan", {
      "Views are watched at both ends.",
      s.before("rsvp", watching { as = "top" }),
      s.after("nakack", watching { as = "bottom" }),
    })
  end)
end

-- The addresses that a table of a layer lists, without the one of whose it is.
local function listed(records, own, address_of)
  local list = {}
  for _, record in ipairs(records) do
    local who = record.member
    if who ~= own then list[#list + 1] = address_of[who] or who end
  end
  table.sort(list)
  return table.concat(list, " ")
end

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

-- Bob's view with cho waits 8 s for cho's name, which never comes; dee's join makes the next one.
local function story(seed, mode)
  local pieces = seed == 1 and 100 or 5 -- 5 MB of each member, to all and to each
  local got = { ann = {}, bob = {}, cho = {}, dee = {} }
  local group = membership.group {
    seed = seed, latency = "1ms", stack = stack_of(),
    with = { gms = { name_timeout = "8s" }, nakack = { retransmission = mode } },
  }
  local function join(name)
    group:join(name, { message = function(msg)
      got[name][msg.from_address] = (got[name][msg.from_address] or 0) + #msg.body
    end })
  end
  join "ann"
  group:run "3s"
  join "bob"
  group:run "1s"
  local rule = group.sim:drop { layer = "ping", from = "cho", to = "bob" }
  join "cho"
  group:run "1s"
  assert.equal(3, group:gms("bob").members) -- installed below, but not yet risen
  assert.equal(2, #group.channels.bob:view().members)
  join "dee"
  group:run "20s":agree(NAMES)
  group.sim:clear(rule) -- It was bob's only way to learn where cho is.
  local address_of = {}
  for _, name in ipairs(NAMES) do address_of[name] = group.channels[name].address end
  for _, name in ipairs(NAMES) do
    group.sim:spawn(function()
      for _ = 1, pieces do
        assert(group.channels[name]:send(("x"):rep(PIECE)))
        for _, to in ipairs(NAMES) do
          if to ~= name then
            assert(group.channels[name]:send(("x"):rep(PIECE), { to = address_of[to] }))
          end
        end
      end
    end)
  end
  group.sim:settle()
  for _, name in ipairs(NAMES) do
    local stack = group.channels[name].stack
    for _, from in ipairs(NAMES) do
      assert.equal((from == name and 1 or 2) * pieces * PIECE,
        got[name][address_of[from]])
    end
    assert.equal(0, stack.top.backwards + stack.bottom.backwards)
    assert.equal(stack.top.newest, stack.bottom.newest)
    assert.equal(#NAMES, stack.gms.members)
    assert_tables(stack, name, address_of)
  end
  group:close()
end

describe("H09", function()
  for _, mode in ipairs { "nak", "ack" } do
    it("never hands up an older view behind a newer one, in " .. mode .. " mode", function()
      membership.each_seed(20, function(seed) story(seed, mode) end)
    end)
  end
end)
