-- The held_back_by operation: which member prevents purging, and for how long.

local group = require "support.group"
local neap = require "neap"
local voting = require "support.voting"

local coordinator, other, quiet = voting.coordinator, voting.other, voting.quiet

-- Returns the first entry of held_back_by with this member and reason, and its index.
local function blocker(channel, member, reason)
  local blockers = channel.stack.stable:held_back_by()
  for index, entry in ipairs(blockers) do
    if entry.member == member and entry.reason == reason then return entry, index end
  end
  error(("no entry for %s with reason %s in:\n%s"):format(member, reason, tostring(blockers)))
end

local function assert_lagging(entry, member, sender)
  assert.same({ member, "lagging", sender }, { entry.member, entry.reason, entry.sender })
  assert(entry.applied < entry.sent and entry.sent < 10 and entry.age.ns >= 0, tostring(entry))
end

describe("stable held_back_by", function()
  for _, mode in ipairs { "nak", "ack" } do
    local function new(options)
      options = options or {}
      options.with = quiet({ interval = "1s" },
        { nakack = { retransmission = mode }, fd_all = { timeout = "40s" } })
      return group.new(options)
    end

    it("is empty when everything is stable, in " .. mode .. " mode #slow", function()
      local g = new()
      for i = 1, 10 do g.ann:send(tostring(i)) end
      g.sim:run "10s"
      for _, name in ipairs(g.names) do
        assert.same({}, g[name].stack.stable:held_back_by())
      end
    end)

    it("lists an unresponsive member and the time waited, in " .. mode .. " mode", function()
      group.each_seed(20, function(seed)
        local g = new { seed = seed }
        local coord, sender = coordinator(g), other(g)
        g.sim:pause "cho"
        g.sim:run "1s"
        sender:send "x"
        g.sim:run "10s"
        local age = blocker(coord, "cho", "no_vote").age
        assert(age >= "10s" and age < "14s", tostring(age))
        local blockers = sender.stack.stable:held_back_by()
        if mode == "ack" then
          assert_lagging(blockers[1], "cho", sender.name)
          assert.same({ 1, 10e9 }, { #blockers, blockers[1].age.ns })
        else
          assert.same({ { member = coord.name, reason = "ask_coordinator" } }, blockers)
        end
        g.sim:resume "cho"
        g.sim:run "5s"
        for _, name in ipairs(g.names) do
          assert.same({}, g[name].stack.stable:held_back_by())
        end
      end)
    end)

    it("lists a member whose application is slow, in " .. mode .. " mode", function()
      local g = new { message = function(_, name) if name == "cho" then neap.sleep "1h" end end }
      local coord, sender = coordinator(g), other(g)
      sender:send "1"
      sender:send "2"
      g.sim:run "10s"
      assert_lagging(blocker(coord, "cho", "lagging"), "cho", sender.name)
      if mode == "ack" then
        assert_lagging(blocker(sender, "cho", "lagging"), "cho", sender.name)
      end
    end)

    it("lists the local member if its own application is slow, in " .. mode, function()
      local g = new { message = function(_, name) if name == "ann" then neap.sleep "1h" end end }
      g.ann:send "1"
      g.ann:send "2"
      g.sim:run "10s"
      assert_lagging(g.ann.stack.stable:held_back_by()[1], "ann", "ann")
    end)

    it("lists a local hold and a local suspension, in " .. mode .. " mode", function()
      local g = new()
      local coord = coordinator(g)
      local acks = g.sim:drop { to = coord.name, layer = "gms", type = "view_ack" }
      g:join("dee", { with = quiet(nil, { nakack = { retransmission = mode } }) })
      g.sim:run "1500ms"
      local hold, index = blocker(coord, coord.name, "hold")
      assert.same({ 1, "gms", 1 }, { index, hold.layers, math.floor(hold.age / "1s") })
      g.sim:clear(acks)
      g.sim:run "10s"
      coord.stack.stable:suspend "1min"
      g.sim:run "10s"
      hold, index = blocker(coord, coord.name, "suspended")
      assert.same({ 1, 10e9, 50e9 }, { index, hold.age.ns, hold.expires_in.ns })
      assert.is_nil(hold.layers)
    end)
  end

  it("names each layer that has a hold, once", function()
    local g = group.new { stack = "state", with = { barrier = { max_buffered_bytes = "1kB" } } }
    local coord = coordinator(g)
    g.sim:drop { to = coord.name, layer = "gms", type = "view_ack" }
    g:join("dee", { stack = "state" })
    g.sim:run "500ms"
    coord.barrier:close()
    g[coord:view().members[2]]:send(("x"):rep(2000))
    g.sim:run "500ms"
    assert.equal("gms, barrier", blocker(coord, coord.name, "hold").layers)
  end)

  it("works inside a callback and fails before the first view", function()
    local blockers
    local g = group.new { names = { "ann" }, message = function(g)
      blockers = g.ann.stack.stable:held_back_by()
    end }
    g.ann:send "x"
    g.sim:run "1s"
    assert_lagging(blockers[1], "ann", "ann")
    local alone = neap.sim { seed = 1 }
    local zoe = alone:join("chat", { stack = g.stack, name = "zoe" })
    local ok, code = zoe.stack.stable:held_back_by()
    assert.is_nil(ok)
    assert.equal("not joined", code)
  end)
end)
