-- Members that share a name: the name means the newest incarnation, and two live ones are reported.

local C = require "neap.base.cdef"
local PRIVATE = require "neap.runtime.private"
local group = require "support.group"
local message = require "neap.runtime.message"
local neap = require "neap"

local function find_member(channel, name)
  local peer = C.neap_channel_find_member(channel[PRIVATE].pointer, name)
  return peer ~= nil and message.address(peer) or nil
end

local function collect_warnings(channel)
  local warnings = {}
  channel:on("warning", function(warning)
    if warning.text:find "are named" then table.insert(warnings, warning) end
  end)
  return warnings
end

-- Starts a second bob, which replaces g.bob. Returns the first.
local function join_second_bob(g)
  local old = g.bob
  g:join "bob"
  g.sim:run "3s"
  assert.equal(4, #g.ann:view().members)
  return old
end

local function restart_bob(g)
  g.sim:set { firewall = "drop_icmp" } -- A refusal would end the old incarnation at once.
  g.sim:kill("bob", { silent = true })
  return join_second_bob(g)
end

-- Checks that the name means g.bob at `channel`, in C and in Lua.
local function assert_means_new_bob(g, channel)
  assert.equal(g.bob.address, find_member(channel, "bob"))
  local before = #g.bodies.bob
  assert.is_true(channel:send("x", { to = "bob" }))
  g.sim:run "100ms"
  assert.equal(before + 1, #g.bodies.bob)
end

local function put_last_member_second(change)
  table.insert(change.addresses, 2, table.remove(change.addresses))
  return change.addresses
end

describe("a member lookup", function()
  it("finds the members of the view by name and by address", function()
    local g = group.new {}
    local address = g.cho.address
    for _, name in ipairs(g.names) do
      assert.equal(g[name].address, find_member(g.ann, name))
      assert.equal(g[name].address, find_member(g.ann, g[name].address))
    end
    g:call(function() g.cho:leave() end)
    for _, name in ipairs { "cho", address, "", "bo", "127.0.0.1:7600" } do
      assert.is_nil(find_member(g.ann, name))
    end
    g:join "dee"
    assert.is_nil(find_member(g.dee, "dee"))
  end)

  it("finds a member whose name becomes known after the view", function()
    local g = group.new {}
    local bob = g.ann[PRIVATE].by_address[g.bob.address]
    bob.name = ""
    g:call(function() g.cho:leave() end)
    assert.equal("not a member", select(2, g.ann:send("x", { to = "bob" })))
    bob.name = "bob"
    assert.is_true(g.ann:send("x", { to = "bob" }))
  end)
end)

describe("the name of a restarted member", function()
  it("means the new incarnation at all members, without a warning", group.seeds(function()
    local g = group.new {}
    local warnings = collect_warnings(g.ann)
    local old = restart_bob(g)
    for _, name in ipairs(g.names) do assert_means_new_bob(g, g[name]) end
    assert.equal(old.address, find_member(g.ann, old.address))
    g.sim:run "60s"
    assert.equal(3, #g.ann:view().members)
    assert.same({}, warnings)
  end))

  it("does not depend on rank, even at a later joiner", group.seeds(function()
    local g = group.new {}
    g.ann:on("membership", put_last_member_second)
    local old = restart_bob(g)
    g:join "dee"
    g.sim:run "3s"
    assert.same({ g.bob.address, old.address }, { unpack(g.dee:view().addresses, 3, 4) })
    for _, name in ipairs { "ann", "bob", "cho", "dee" } do assert_means_new_bob(g, g[name]) end
  end))

  it("works in calls, flushes and the results of a synchronous send", function()
    local g = group.new {}
    restart_bob(g)
    g.bob:serve("who", function() return "new" end)
    assert.equal("new", g:call(function() return g.ann:call("bob", "who") end))
    local results = g:call(function()
      return select(4, g.ann:call(nil, "who", nil, { timeout = "1s" }))
    end)
    assert.equal("new", results.bob.value)
    assert.is_true((g:call(function() return g.ann:flush_sent { to = "bob" } end)))
    local handle = g.ann:send("x", { rsvp = true, wait = false })
    g.sim:run "100ms"
    assert.truthy(handle.acked.bob)
    assert.same({ "bob" }, handle.missing)
  end)

  it("works in get_state and stack:applied", function()
    local g = group.new { stack = "state" }
    local old = g.bob
    g.sim:set { firewall = "drop_icmp" }
    g.sim:kill("bob", { silent = true })
    g:join("bob", { stack = "state" })
    g.sim:run "3s"
    local state
    g.bob:on("state_request", function() return "new" end)
    g.ann:on("state", function(text) state = text end)
    g.bob:send "x"
    assert.is_true((g:call(function() return g.ann:get_state { from = "bob" } end)))
    assert.equal("new", state)
    local applied = g.ann.stack:applied()
    assert.is_true(applied.bob > 0 and applied[old.address] ~= nil)
  end)
end)

describe("two live members with one name", function()
  it("cause one warning at each member", group.seeds(function()
    local g = group.new {}
    local at_ann, at_old = collect_warnings(g.ann), collect_warnings(g.bob)
    local old = join_second_bob(g)
    g:join "dee"
    local at_dee = collect_warnings(g.dee)
    g.sim:run "60s"
    local expected = { { peer = "bob", text =
      ("two live members are named 'bob'; sends go to %s, not %s"):format(g.bob.address,
        old.address) } }
    assert.same({ expected, expected, expected }, { at_ann, at_old, at_dee })
  end))

  it("cause a warning if one of the names arrives after the view", function()
    local g = group.new {}
    local warnings = collect_warnings(g.ann)
    local peer = C.neap_channel_find_member(g.ann[PRIVATE].pointer, "bob")
    g.ann:on("membership", function(change)
      peer.name[0] = 0
      return change.addresses
    end)
    g:join "bob"
    while #g.ann:view().members < 4 do g.sim:run "1ms" end
    assert.equal(0, peer.name[0])
    peer.name[0] = ("b"):byte()
    g.sim:run "60s"
    assert.equal(1, #warnings)
  end)

  it("are told apart in the acks of a synchronous send", function()
    local g = group.new {}
    local old = join_second_bob(g)
    old:on("message", function() neap.sleep "50ms" end)
    local handle = g.ann:send("x", { rsvp = true, wait = false })
    g.sim:run "1s"
    assert.is_true(handle.acked.bob < "50ms" and handle.acked[old.address] >= "50ms")
  end)
end)
