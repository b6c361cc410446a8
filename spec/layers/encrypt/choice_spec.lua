-- The rotation of keys without a group-wide change.

local Rng = require "long.swarm.rng"
local group = require "support.group"
local neap = require "neap"
local sealing = require "support.sealing"

local OLD, NEW, NEWER = sealing.new_key(), sealing.new_key(), sealing.new_key()
local NAMES = { "ann", "bob", "cho" }

-- Returns a group whose members share one key file, like the pods that mount a Secret.
local function new_group(network, with)
  local path = sealing.write(nil, OLD)
  with = with or {}
  with.encrypt = { key_file = path }
  local g = group.empty { stack = sealing.checked_stack(network), with = with, log = 100 }
  function g.write(...) sealing.write(path, ...) end
  -- Fails unless the member joins the existing group, rather than founding one.
  function g.restart(name, how)
    if how == "leave" then
      g:leave(name):run_until(function() return not g[name]:is_open() end)
    else
      assert(g.sim:kill(name))
    end
    g:join(name):run_until(function() return g[name]:view() end)
    assert(#g.views[name][1].members > 1, name .. " has founded a group")
  end
  function g.assert_sealed_with(key)
    for _, name in ipairs(NAMES) do assert.equal(key.id, g[name].encrypt.key_in_use) end
  end
  return g:form(NAMES)
end

local function assert_delivery(g)
  local body = tostring(g.sim:now())
  for _, name in ipairs(NAMES) do assert(g[name]:send(body .. name)) end
  g:run_until(function()
    for _, to in ipairs(NAMES) do
      for _, from in ipairs(NAMES) do
        if not g:received(to):find(body .. from, 1, true) then return false end
      end
    end
    return true
  end, "10ms", 1500)
end

local function set_all(g, name, values)
  assert(g:call(function() return g[name].stack:set(values, { all = true }) end))
end

local SEQUENCES = {
  { "old new, new old, new", { OLD, NEW }, { NEW, OLD }, { NEW } },
  { "new old, new", { NEW, OLD }, { NEW } },
  { "old new, new", { OLD, NEW }, { NEW } },
  { "new old, old, old new, new", { NEW, OLD }, { OLD }, { OLD, NEW }, { NEW } },
}

for _, network in ipairs(sealing.NETWORKS) do
  describe("key rotation by restarts over " .. network, function()
    for _, sequence in ipairs(SEQUENCES) do
      it("keeps one group through " .. sequence[1] .. " #slow", group.seeds(function()
        local g = new_group(network)
        local rng = Rng.new(g.sim.seed + #sequence[1])
        for round = 2, #sequence do
          g.write(unpack(sequence[round]))
          local order = { unpack(NAMES) }
          while order[1] do
            g.restart(table.remove(order, rng:between(1, #order)), rng:pick { "leave", "crash" })
            g:wait(NAMES, 5e9)
            assert_delivery(g)
            for _, name in ipairs(NAMES) do assert.equal(0, g[name].fd_sock.malformed) end
          end
        end
        g.assert_sealed_with(NEW)
        assert.same({}, g.sim:violations())
      end))
    end

    it("merges a member that lacks the key which the others have taken #slow",
      group.seeds(function()
      local g = new_group(network)
      g.write(NEW, OLD)
      for _, name in ipairs { "ann", "bob" } do g.restart(name, "leave") end
      g:run("10s").assert_sealed_with(OLD)
      g.sim:partition({ "ann", "bob" }, { "cho" })
      assert.equal(NEW.id, g:run("1min").ann.encrypt.key_in_use)
      g.sim:heal()
      g:wait(NAMES, 30e9)
      assert_delivery(g)
      g.assert_sealed_with(OLD)
    end))
  end)
end

describe("key rotation by restarts", function()
  it("sends no copies, and takes the first key, once all members have it #slow",
    group.seeds(function()
    local g = new_group "tcp"
    g.write(NEW, OLD)
    for _, name in ipairs(NAMES) do g.restart(name, "leave") end
    g:run("20s").assert_sealed_with(NEW)
    local sealed = g.ann.encrypt.sealed
    for _ = 1, 100 do g:send("ann", 1, 1):run "1ms" end
    assert.is_true(g.ann.encrypt.sealed - sealed < 150)
  end))

  it("admits a joiner while a hung member with another key is in the view #slow",
    group.seeds(function()
    local g = new_group("udp", { fd_all = { timeout = "30s" } })
    g.write(NEW, OLD)
    for _, name in ipairs(NAMES) do g.restart(name, "leave") end
    g.write(OLD)
    g:form({ "dee" }).sim:pause "dee"
    g.write(NEW)
    g.restart("bob", "leave")
    assert_delivery(g)
    assert.equal(4, #g.bob:view().members)
    g:wait(NAMES, 60e9)
    assert.same({}, g.sim:violations())
  end))

  it("keeps fd_sock connected to members that need different keys #slow", group.seeds(function()
    local g = new_group "tcp"
    g.write(OLD, NEW)
    for _, name in ipairs(NAMES) do g.restart(name, "leave") end
    g.write(OLD)
    g:form({ "dee" }):leave "dee" -- It counts for the choice of keys for some seconds more.
    g.write(NEW)
    g.restart("ann", "leave")
    g:run "500ms"
    for _, name in ipairs(NAMES) do
      assert.same({ 1, 0 }, { g[name].fd_sock.connected, g[name].fd_sock.malformed })
    end
  end))

  it("merges if only the part with the new key has a seed in the other", group.seeds(function()
    local g = group.empty { stack = sealing.checked_stack "tcp" }
    local function join(name, hosts, ...)
      g:join(name, { with = { encrypt = { key_file = sealing.write(nil, ...) },
        tcpping = { initial_hosts = hosts } } })
    end
    join("ann", "", OLD)
    join("bob", "10.0.0.1", NEW, OLD)
    g.sim:partition({ "ann" }, { "bob" })
    g:run("20s").sim:heal()
    g:wait({ "ann", "bob" }, 30e9)
  end))

  for _, network in ipairs { "udp", "tcp" } do
    it("follows a rotation that has reset key_id, over " .. network .. " #slow",
      group.seeds(function()
      local g = new_group(network)
      g.write(OLD, NEW)
      for _, name in ipairs(NAMES) do assert(g[name].encrypt:reload()) end
      set_all(g, "ann", { encrypt = { key_id = NEW.id } })
      set_all(g, "ann", { encrypt = { key_id = "auto" } })
      for _, keys in ipairs { { NEWER, NEW }, { NEWER } } do
        g.write(unpack(keys))
        for _, name in ipairs(NAMES) do
          g.restart(name, "leave")
          g:wait(NAMES, 5e9)
          assert_delivery(g)
        end
      end
      g.assert_sealed_with(NEWER)
    end))
  end
end)

describe("an explicit key_id", function()
  local function with_both_keys(network)
    local g = new_group(network)
    g.write(OLD, NEW)
    for _, name in ipairs(NAMES) do assert(g[name].encrypt:reload()) end
    return g
  end

  local arrivals = {
    joins = function(_, switch) switch():join "eve" end,
    restarts = function(g, switch)
      g:form({ "eve" }).sim:kill "eve"
      g:wait(NAMES, 5e9)
      switch():join "eve"
    end,
    ["returns from a partition"] = function(g, switch)
      g:form({ "eve" }).sim:partition(NAMES, { "eve" })
      g:run "20s"
      switch().sim:heal()
    end,
  }
  for _, network in ipairs { "udp", "tcp" } do
    for how, arrive in pairs(arrivals) do
      it(("stays if a holder of the old key %s, over %s #slow"):format(how, network),
        group.seeds(function()
          local g = with_both_keys(network)
          local warnings, view = sealing.warnings(g.ann), nil
          g.write(OLD)
          arrive(g, function()
            set_all(g, "ann", { encrypt = { key_id = NEW.id } })
            view = g:view "ann"
            return g
          end)
          g:run("1min").sim:drop { layer = "nakack", to = "bob", times = 2 }
          assert(g.ann:send("unicast", { to = "bob" }))
          assert_delivery(g)
          for _, packet in ipairs(g.sim:log()) do
            if packet.from ~= "eve" and packet.bytes:sub(1, 2) ~= sealing.HANDSHAKE then
              assert.is_nil(sealing.open(packet.bytes, sealing.simulation_key(OLD.id)))
            end
          end
          assert.equal(view, g:view "ann")
          assert.matches("seems to lack key " .. NEW.id, table.concat(warnings))
        end))
    end
  end

  -- `before` is the key_id before the partition, and `other` the one that cho sets during it.
  for name, case in pairs {
    ["no key"] = {},
    ["the previous key"] = { before = OLD.id },
    ["the previous key and older settings"] = { before = OLD.id, changes = 0 },
    ["a later auto"] = { before = OLD.id, other = "auto" },
    ["a conflicting key"] = { other = OLD.id },
  } do
    it("survives a merge with a part that has " .. name .. " #slow", group.seeds(function()
      local g = with_both_keys "udp"
      if case.before then set_all(g, "ann", { encrypt = { key_id = case.before } }) end
      g.sim:partition({ "ann", "bob" }, { "cho" })
      set_all(g:run "20s", "ann", { encrypt = { key_id = NEW.id } })
      for n = 1, case.changes or 2 do set_all(g, "cho", { stable = { interval = n .. "s" } }) end
      if case.other then set_all(g, "cho", { encrypt = { key_id = case.other } }) end
      g.sim:heal()
      g:wait(NAMES, 30e9)
      g:run("1s").assert_sealed_with(NEW)
      assert.equal(NEW.id, g:join("dan"):run("5s").dan.encrypt.key_in_use)
    end))
  end
end)

describe("key rotation in the running members of raft", function()
  it("keeps the leader once each member has set key_id, and causes no warning #slow", function()
    local path, sim, members, warnings = sealing.write(nil, OLD), neap.sim {}, {}, {}
    local stack = neap.stack(function(s)
      return s.extend("raft",
        { s.raft { voters = "ann,bob,cho" }, s.encrypted { key_file = path } })
    end)
    local function at_each(action)
      for _, member in ipairs(members) do
        action(member)
        sim:run "5s"
      end
    end
    for index, name in ipairs(NAMES) do
      members[index] = sim:join("g", { stack = stack, name = name,
        on = { warning = function(warning) table.insert(warnings, warning.text) end } })
    end
    sim:run "5s"
    local leader = members[1].raft.leader
    sealing.write(path, OLD, NEW)
    at_each(function(member) assert(member.encrypt:reload()) end)
    at_each(function(member) member.encrypt.key_id = NEW.id end)
    sealing.write(path, NEW)
    at_each(function(member)
      assert(member.encrypt:reload())
      sim:run "5s"
      for _, other in ipairs(members) do assert.equal(leader, other.raft.leader) end
    end)
    assert.not_equal("", leader)
    assert.same({}, warnings)
    sim:close()
  end)

  it("warns at a member that is cut off because it has not reloaded", function()
    local path, sim, members, warnings = sealing.write(nil, OLD), neap.sim {}, {}, {}
    local stack = neap.stack(function(s)
      return s.extend("raft",
        { s.raft { voters = "ann,bob,cho" }, s.encrypted { key_file = path } })
    end)
    for _, name in ipairs(NAMES) do
      members[name] = sim:join("g", { stack = stack, name = name })
    end
    members.cho:on("warning", function(warning) table.insert(warnings, warning.text) end)
    sim:run "5s"
    sealing.write(path, OLD, NEW)
    for _, name in ipairs { "ann", "bob" } do
      assert(members[name].encrypt:reload())
      members[name].encrypt.key_id = NEW.id
    end
    sim:run "5s"
    assert.matches("they need key " .. NEW.id, table.concat(warnings, "\n"), 1, true)
    sim:close()
  end)
end)
