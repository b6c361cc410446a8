-- Links that fail between live members: in one direction, or for one kind of traffic.
--
-- If the links stop changing, so do the views. The final views are disjoint and fully connected,
-- no union of two is fully connected, and no sender stays blocked.

local Random = require "neap.sim.random"
local group = require "support.group"
local neap = require "neap"
local seeds = require "support.seeds"
local why = require "neap.why"

local NAMES = { "ann", "bob", "cho", "dee", "eve" }
local BODY, SENDS = ("x"):rep(20000), 8 -- Together more than mfc.max_credits.

-- The kind of traffic that each link drops, by "SENDER RECEIVER": "multicast", "unicast" or "all".
local cuts

local firewall = neap.layer "link_firewall" {
  doc = "Drops the multicasts or the unicasts of single links.",
  each_up = function(self, m)
    local kind = cuts[m.from .. " " .. self:name_of(self:address())]
    if kind ~= (m.to and "unicast" or "multicast") then self:pass_up(m) end
  end,
}

local STACK = neap.stack(function(s) return s.extend("lan", { s.before("udp", firewall {}) }) end)

local function new_group(seed, names)
  cuts = {}
  local g = group.empty { seed = seed, jitter = "1ms", stack = STACK,
    with = { fd_all = { timeout = "4s", interval = "1s" }, mfc = { max_credits = "128kB" },
      merge = { max_interval = "3s", max_backoff = "6s" } } }
  for _, name in ipairs(names or NAMES) do
    g:form { name }:run(seed * 137 % 1000 .. "ms") -- Puts the members' timers out of phase.
    g[name]:on("message", function() end)
  end
  return g
end

-- Cuts the links from each member in the string `senders` to each in `receivers`.
local function cut(g, senders, receivers, kind)
  for from in senders:gmatch "%S+" do
    for to in receivers:gmatch "%S+" do
      cuts[from .. " " .. to] = kind or "all"
      if not kind then g.sim:cut { from = from, to = to } end
    end
  end
end

local function heal(g)
  cuts = {}
  g.sim:heal()
end

local function all_but(name)
  local names = {}
  for _, other in ipairs(NAMES) do names[#names + 1] = other ~= name and other or nil end
  return names
end

-- Makes every member multicast. Returns the set of those that have not finished.
local function start_senders(g, names)
  local blocked = {}
  for _, name in ipairs(names) do
    blocked[name] = true
    g.sim:spawn(function()
      for _ = 1, SENDS do assert(g[name]:send(BODY)) end
      blocked[name] = nil
    end)
  end
  return blocked
end

describe("a group with bad links", function()
  it("removes one end of a cut within 3.5 timeouts although the other links lose 30 % #slow",
    function()
    seeds.each(20, function(seed)
      local g = new_group(seed, { "ann", "bob", "cho" })
      g.sim:set { loss = 0.3 }
      cut(g, "ann", "cho")
      assert(g.sim:run_until(function() return #g.bob:view().members < 3 end, "14s"))
      g:close()
    end)
  end)

  -- The member that must go, and the links that are cut.
  for _, case in ipairs {
    { "the younger end of a one-way cut", "dee", "dee", "bob" },
    { "a member whose reports cannot reach the coordinator", "cho", "cho", "ann" },
    { "the second member if it alone cannot hear the coordinator", "bob", "ann", "bob" },
    { "a partly deaf member instead of those that it accuses", "bob", "cho dee", "bob" },
    { "a partly mute member", "bob", "bob", "dee eve" },
    { "a partly deaf coordinator", "ann", "cho dee", "ann" },
    { "a partly mute coordinator", "ann", "ann", "bob cho" },
    { "a deaf coordinator", "ann", "bob cho dee eve", "ann" },
    { "a mute coordinator", "ann", "ann", "bob cho dee eve" },
    { "a deaf member", "cho", "ann bob dee eve", "cho" },
    { "a mute member", "cho", "cho", "ann bob dee eve" },
  } do
    local title, victim, senders, receivers = unpack(case)
    for _, kind in ipairs { false, "multicast", "unicast" } do
      it(("removes %s (%s) #slow"):format(title, kind or "all traffic"), function()
        seeds.each(5, function(seed)
          local g, rest = new_group(seed), all_but(victim)
          local views = g:gms(rest[1]).views
          cut(g, senders, receivers, kind)
          local blocked = start_senders(g, NAMES)
          g:run("3s"):agree(NAMES)
          g:run("10s"):agree(rest):agree { victim }:run "15s"
          assert.equal(views + 1, g:gms(rest[1]).views, table.concat(g.history, "\n"))
          assert.same({}, blocked)
          heal(g)
          g:wait(NAMES, 6e9)
          g:close()
        end)
      end)
    end
  end

  it("frees a removed member that is never told #slow", function()
    local g = new_group(1)
    g.sim:drop { layer = "gms", to = "cho" }
    cut(g, "cho", "ann bob dee eve")
    local blocked = start_senders(g, NAMES)
    g:run("20s"):agree(all_but "cho"):agree { "cho" }
    assert.same({}, blocked)
    g:close()
  end)

  it("removes nobody for cuts and pauses shorter than the timeout, or for 30% loss #slow",
    function()
    seeds.each(5, function(seed)
      local g = new_group(seed)
      local views = #g.history
      for _, kind in ipairs { false, "multicast", "unicast" } do
        cut(g, "bob", "ann cho", kind)
        heal(g:run "3500ms")
        g:run("1s").sim:pause "dee"
        g:run("3500ms").sim:resume "dee"
        g:run "1s"
      end
      g.sim:set { loss = 0.3 }
      g:run "1min"
      assert.equal(views, #g.history)
      g:close()
    end)
  end)

  it("does not add up pauses between which only a few heartbeats were lost", function()
    cuts = {}
    local names = { "ann", "bob", "cho" }
    local g = group.empty { stack = STACK }:form(names)
    local views = #g:run("10s").history
    cut(g, "cho", "bob", "multicast")
    for round = 1, 3 do
      g.sim:pause "cho"
      g:run "5s"
      if round == 3 then cuts = {} end
      g.sim:resume "cho"
      g:run "400ms"
    end
    assert.same({ views, 0 }, { #g:run("1min").history, #g.warnings })
    g:close()
  end)

  it("explains the removal, and why the member does not merge", function()
    local g = new_group(1)
    local ann = g.ann
    cut(g, "dee", "bob", "multicast")
    g:run "4s"
    assert.matches("multicasts from dee do not reach bob", tostring(why.suspected("dee", ann)))
    g:run "15s"
    assert.matches("the link from dee to bob fails", why.suspected("dee", ann).summary, 1, true)
    assert.matches("the link between dee and bob fails", tostring(why.not_joined(ann)), 1, true)
    g:close()
  end)

  local function are_connected(a, b)
    for _, x in ipairs(a) do
      for _, y in ipairs(b) do
        if cuts[x .. " " .. y] or cuts[y .. " " .. x] then return false end
      end
    end
    return true
  end

  local function cut_at_random(g, names, random)
    local density = random:pick { 0.05, 0.1, 0.2, 0.5 }
    heal(g)
    for _, from in ipairs(names) do
      for _, to in ipairs(names) do
        if from ~= to and random:chance(density) then
          cut(g, from, to, random:pick { false, false, "multicast", "unicast" })
        end
      end
    end
  end

  it("settles in fully connected views that cannot merge, for any links #slow", function()
    seeds.each(20, function(seed)
      local names = { unpack({ "a", "b", "c", "d", "e", "f", "g" }, 1, 7 - (seed - 1) % 5) }
      local g, random = new_group(seed, names), Random.new(seed)
      for _ = 1, 3 do
        -- The first set of cuts is replaced while the group is still reacting to it.
        cut_at_random(g, names, random)
        g:run(random:below(10000) .. "ms")
        cut_at_random(g, names, random)
        local blocked = start_senders(g, names)
        local views = #g:run("60s").history
        local history = table.concat(g:run("30s").history, "\n")
        assert.equal(views, #g.history, history)
        assert.same({}, blocked)
        for _, name in ipairs(names) do
          local view = g[name]:view()
          g:agree(view.members)
          for _, other in ipairs(names) do
            local theirs = g[other]:view()
            assert.equal(view.id == theirs.id, are_connected(view.members, theirs.members),
              ("%s and %s\n%s"):format(g:view(name), g:view(other), history))
          end
        end
      end
      assert.same({}, g.sim:violations())
      g:close()
    end)
  end)
end)

describe("a large group #once", function()
  local function large_group(size)
    local g, names = group.empty { stack = STACK, checking = false }, {}
    cuts = {}
    for index = 1, size do
      names[index] = "m" .. index
      g:join(names[index]):run(index == 1 and "2s" or "20ms")
    end
    g:wait(names, 5e9)
    return g, names
  end

  it("sends no more idle packets per member than a small one #slow", function()
    local function per_minute(size)
      local g = large_group(size):run "30s"
      local before = g.sim:counts().sent
      local packets = (g:run("60s").sim:counts().sent - before) / size
      g:close()
      return packets
    end
    local small, large = per_minute(8), per_minute(40)
    assert(large <= 120 and large <= 1.2 * small, small .. " and " .. large)
  end)

  for _, kind in ipairs { false, "multicast", "unicast" } do
    it(("removes one end of a bad link in use (%s) #slow"):format(kind or "all traffic"), function()
      local g, names = large_group(40)
      local views = g:gms("m1").views
      cut(g, "m30", "m40", kind)
      assert(g.m30:send("x", { to = "m40" }))
      table.remove(names)
      g:wait(names, 16e9)
      assert.equal(views + 1, g:gms("m1").views)
      g:close()
    end)
  end

  it("finds an unused link that drops unicasts within the documented time #slow", function()
    local g, names = large_group(24)
    cut(g, "m20", table.remove(names), "unicast")
    g:wait(names, (24 + 8) / 6 * 8e9)
    g:close()
  end)

  it("excludes its 18 oldest members within 12 s when their hosts die #slow", function()
    local g, names = large_group(40)
    for _ = 1, 18 do g:kill(table.remove(names, 1)) end
    g:wait(names, 12e9)
    g:close()
  end)
end)
