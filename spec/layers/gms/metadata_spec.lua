-- The IP addresses and metadata in views.

local expect = require "support.expect"
local foreign = require "support.fixtures.jgroups_member"
local group = require "support.group"
local neap = require "neap"
local replay = require "neap.sim.replay"

local FIVE = { "ann", "bob", "cho", "dee", "eve" }

-- cho has no metadata. That of the others is binary, and as long as possible.
local function metadata_of(name)
  return name == "cho" and "" or ("\0\255secret " .. name):rep(60):sub(1, 512)
end

-- Joins members at the same time, and notes their IP addresses. The views are copied in the
-- callback, because channel:view() fills their gaps later.
local function join(g, ...)
  g.ips, g.seen = g.ips or {}, g.seen or {}
  for _, name in ipairs { ... } do
    g:join(name, { metadata = metadata_of(name) })
    local transport = g[name].udp or g[name].tcp
    g.ips[name] = transport:status().physical_address:match "^(.*):"
    g[name]:on("view", function(view)
      table.insert(g.seen, { at = name, members = view.members, merged = view.merged,
        ips = { unpack(view.ips) }, metadata = { unpack(view.metadata) } })
    end)
  end
  return g
end

local function form(options, names)
  local g = group.empty(options)
  for count, name in ipairs(names) do join(g, name):wait({ unpack(names, 1, count) }, 30e9) end
  return g
end

local function assert_complete(g, view)
  for index, name in ipairs(view.members) do
    local where = ("%s at %s"):format(name, view.at)
    assert.equal(g.ips[name], view.ips[index], where)
    assert.is_true(view.metadata[index] == metadata_of(name), where)
  end
end

local function assert_all_complete(g)
  assert.is_true(#g.seen > 1)
  for _, view in ipairs(g.seen) do assert_complete(g, view) end
end

-- Forms two groups that have never met, so that they cannot remember each other's metadata.
local function form_apart(options, left, right)
  local g = group.empty(options)
  g.sim:partition(left, right)
  for _, side in ipairs { left, right } do
    join(g, side[1]):wait({ side[1] }, 30e9)
    join(g, unpack(side, 2)):wait(side, 120e9)
  end
  return g
end

describe("every view has the IP addresses and metadata", function()
  for _, stack in ipairs { "lan", "tcp", "secure", "vsync" } do
    it("after joins and a merge on " .. stack .. " #slow", group.seeds(function()
      local g = form_apart({ stack = stack }, { "ann", "cho" }, { "bob", "dee", "eve" })
      g.sim:heal()
      g:wait(FIVE, 120e9)
      assert_all_complete(g)
    end))
  end

  it("after concurrent joins and a merge at 20 % loss", group.seeds(function()
    local g = form_apart({ loss = 0.2, latency = "1ms", stack = "lan" }, { "ann", "cho" },
      { "bob", "dee", "eve" })
    g.sim:heal()
    g:wait(FIVE, 120e9)
    join(g, "fay", "gus"):wait({ "fay", "gus", unpack(FIVE) }, 120e9)
    assert_all_complete(g)
  end))

  it("after joins and a merge whose round trips exceed name_timeout", group.seeds(function()
    local g = form_apart({ latency = "150ms" }, { "ann", "cho" }, { "bob", "dee", "eve" })
    g.sim:heal()
    g:wait(FIVE, 120e9)
    assert_all_complete(g)
  end))

  it("of members that crashed just before a join", group.seeds(function()
    local g = form({}, { "ann", "bob", "cho" })
    join(g:kill "bob":kill "cho", "dee"):run "1s"
    assert.same({ "ann", "bob", "cho", "dee" }, g.dee:view().members)
    assert_all_complete(g)
  end))

  it("of a member that does not answer after a merge", group.seeds(function()
    local g = form_apart({}, { "ann", "cho" }, { "bob", "dee" })
    local rule = g.sim:drop { layer = "gms", type = "details", from = "dee" }
    g.sim:heal()
    g:wait({ "ann", "bob", "cho", "dee" }, 60e9)
    assert.is_true(g.sim:hits(rule) > 0)
    assert_all_complete(g)
  end))

  it("even if the next views arrive before them", group.seeds(function()
    local g = form({ with = { gms = { name_timeout = "2s" } } }, { "ann", "bob" })
    g.sim:drop { layer = "ping", from = "cho", to = "bob" }
    local rule = g.sim:drop { layer = "gms", type = "details_req", from = "bob" }
    join(g, "cho"):run "100ms"
    g.ann:send "between"
    join(g, "dee"):run "100ms"
    assert.same({ 4, 2 }, { g.bob.gms.members, #g.bob:view().members })
    g.bob:on("message", function(msg) g.delivered = msg.body .. " " .. #g.bob:view().members end)
    g.sim:clear(rule)
    g:wait({ "ann", "bob", "cho", "dee" }, 1e9)
    assert.equal("between 3", g.delivered)
    assert_all_complete(g)
  end))

  it("after a rejoin with a new address, and after a restart", group.seeds(function()
    local g = form({}, { "ann", "bob" })
    g.sim:drop { layer = "gms", from = "ann", to = "dee" }
    local address = join(g, "dee").dee.address
    g:run_until(function() return #g.bob:view().members == 3 end)
    g:kill "ann":wait({ "bob", "dee" }, 60e9)
    assert.not_equal(address, g.dee.address)
    assert_all_complete(g)
    g.dee = g.sim:restart "dee"
    g:wait({ "bob", "dee" }, 60e9)
    assert_complete(g, g.bob:view())
  end))

  it("in a group of 140, whose metadata exceeds a slab #slow #once", function()
    local names = {}
    for index = 1, 140 do names[index] = "m" .. index end
    local g = form_apart({ stack = "lan", mtu = "1500B", checking = false },
      { unpack(names, 1, 135) }, { unpack(names, 136) })
    g.sim:heal()
    g:wait(names, 120e9)
    assert_all_complete(g)
    g:close()
  end)

  it("in a group with a JGroups member, which gets none of it #slow", function()
    local g = form({ stack = "lan", log = 1024 }, { "ann" })
    local fay = foreign.new(g.sim, "fay", "chat")
    fay:join(g.ann.address)
    g:run "1s"
    join(g, "bob"):run "3s"
    join(g, "dee"):run "3s"
    for _, name in ipairs { "ann", "bob", "dee" } do
      local view = g[name]:view()
      assert.same({ metadata_of "ann", "", metadata_of "bob", metadata_of "dee" }, view.metadata)
      assert.matches("^[%d.]+$", view.ips[2])
    end
    assert.equal(0, g:total("gms", "detail_timeouts"))
    assert.same({}, fay.unknown)
    g:close()
  end)

  for _, ip in ipairs { "127.0.0.1", "::1" } do
    it("over real sockets at " .. ip .. " #real", function()
      local views = {}
      neap.run(function()
        local channels = {}
        for index, name in ipairs { "ann", "bob" } do
          channels[index] = assert(neap.join("metadata_spec", { name = name, stack = "tcp",
            metadata = name .. "\0", on = { view = function(view) views[name] = view end },
            with = { tcp = { bind_addr = ip }, gms = { join_timeout = "200ms" } } }))
        end
        for _ = 1, 1000 do
          if #views.ann.members == 2 then break end
          neap.sleep "10ms"
        end
        for _, channel in ipairs(channels) do channel:close() end
      end)
      assert.same({ { ip, ip }, { ip, ip } }, { views.ann.ips, views.bob.ips })
      assert.same({ "ann\0", "bob\0" }, views.ann.metadata)
      assert.same({ "ann\0", "bob\0" }, views.bob.metadata)
    end)
  end
end)

describe("metadata", function()
  it("is false and counted if its lookup times out, and is filled in later", group.seeds(function()
    local g = form_apart({}, { "ann" }, { "bob" })
    local rule = g.sim:drop { layer = "gms", type = "details", from = "bob" }
    g.sim:heal()
    g:wait({ "ann", "bob" }, 60e9)
    local rank = g.ann:view().members[1] == "bob" and 1 or 2
    assert.is_false(g:run "3s".ann:view().metadata[rank])
    assert.equal(1, g.ann.gms.detail_timeouts)
    g.sim:clear(rule)
    assert_complete(g, g:run "1100ms".ann:view())
  end))

  it("costs no message in a group that has none", function()
    local g = group.empty()
    local rules = { g.sim:drop { layer = "gms", type = "details" },
      g.sim:drop { layer = "gms", type = "details_req" } }
    g.sim:partition({ "ann", "bob" }, { "cho", "dee", "eve" })
    g:form(FIVE).sim:heal()
    g:wait(FIVE, 60e9)
    assert.same({ 0, 0 }, { g.sim:hits(rules[1]), g.sim:hits(rules[2]) })
    assert.same({ "", "", "", "", "" }, g.ann:view().metadata)
    g:close()
  end)

  it("is not sent in clear on a stack that encrypts", function()
    for stack, is_clear in pairs { lan = true, secure = false } do
      local g, found = form({ stack = stack, log = 4096 }, { "ann", "bob" }), false
      for _, packet in ipairs(g.sim:log()) do
        found = found or packet.bytes:find("secret", 1, true) ~= nil
      end
      assert.equal(is_clear, found)
      g:close()
    end
  end)

  it("cannot be replaced, oversized or supplied by outsiders", function()
    local g = form({}, { "ann", "bob", "cho" })
    local function forge(from, member, metadata)
      g.sim:inject { from = from, to = "ann", gms = { type = "details", member = member,
        physical_addr = "192.0.2.1:1", metadata = metadata } }
      g:run "10ms"
    end
    forge("bob", "bob", "other")
    forge("bob", "bob", ("x"):rep(513))
    forge("bob", "cho", "cho has none")
    forge("bob", "192.0.2.1:1", "")
    assert.equal(3, g.ann.gms.malformed)
    local fay = foreign.new(g.sim, "fay", "chat")
    fay:unreliable(g.ann.address, { foreign.header({ 1027, 1027 },
      { type = 8, member = g.bob.address, physical_addr = "192.0.2.1:1", metadata = "x" }) })
    join(g, "dee"):run "1s"
    assert.equal(1, g.ann.gms.dropped_non_member)
    assert_all_complete(g)
    g:close()
  end)

  it("is recorded and replayed", function()
    local sim = neap.sim { record = true }
    for _, name in ipairs { "ann", "bob" } do
      sim:join("chat", { stack = "lan", name = name, metadata = metadata_of(name) })
    end
    sim:run "3s"
    local entries = sim.world.recorder.entries
    sim:close()
    local player = replay.open(entries)
    player:play()
    assert.is_true(player.same)
    assert.equal(metadata_of "bob", player.channels.bob:view().metadata[
      player.channels.bob:view().members[1] == "bob" and 1 or 2])
    player.sim:close()
  end)

  it("is an option of neap.eventual_map, and is refused by neap.replicate", function()
    local sim, map, problem = neap.sim {}, nil, nil
    sim:start("ann", function()
      map = neap.eventual_map("map", { stack = "state", metadata = "port=1" })
      problem = select(2, pcall(neap.replicate, "log", { metadata = "port=1" }))
    end)
    sim:run "5s"
    assert.same({ "port=1" }, map.channel:view().metadata)
    expect.has(tostring(problem), "option 'metadata' needs a stack with the gms layer")
    sim:close()
  end)

  it("is refused at the caller's line if it is invalid or cannot be carried", function()
    local sim = neap.sim {}
    local function refuses(text, stack, metadata)
      local _, problem = pcall(function() sim:join("g", { stack = stack, metadata = metadata }) end)
      expect.has(tostring(problem), "metadata_spec.lua:", "join: option 'metadata' " .. text)
    end
    refuses("must be at most 512 bytes long, got 513", "lan", ("x"):rep(513))
    refuses("must be a string, got number", "lan", 8080)
    refuses("must be a string, got boolean", "lan", false)
    refuses("needs a stack with the gms layer", "bare", "x")
    sim:close()
  end)
end)
