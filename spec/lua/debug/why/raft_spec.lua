-- What `why` says about members of the raft stack, and the terms and roles in its reports.

local expect = require "support.expect"
local neap = require "neap"
local why = require "neap.why"

local NAMES = { "ann", "bob", "cho" }

local function join(sim, name, on, stack)
  return sim:join("g", { stack = stack or "raft", name = name,
    with = { raft = { voters = "ann,bob,cho" } }, on = on or { message = function() end } })
end

local function new_sim(options)
  local sim = neap.sim(options or {})
  finally(function() sim:close() end)
  return sim
end

-- Returns a simulation, its leader and the two followers.
local function new_cluster(options)
  local sim, members = new_sim(options), {}
  for _, name in ipairs(NAMES) do table.insert(members, join(sim, name)) end
  sim:run "3s"
  while members[1].raft.role ~= "leader" do table.insert(members, table.remove(members, 1)) end
  return sim, unpack(members)
end

describe("why, on the raft stack #once", function()
  it("names the leader and the voters if nothing is stuck", function()
    local _, leader, follower = new_cluster()
    for _, answer in ipairs { why(follower), why(nil, follower) } do
      assert.is_false(answer.stuck)
      expect.has(tostring(answer), ("%s leads term %d; the voters are ann, bob and cho")
        :format(leader.name, leader.raft.term))
    end
  end)

  it("names the voters that founding waits for", function()
    local sim = new_sim()
    local ann, _, dan = join(sim, "ann"), join(sim, "bob"), join(sim, "dan")
    sim:run "3s"
    assert.equal("ann waits for cho to found the cluster", why(ann).summary)
    assert.same({ "cho" }, why.not_joined(ann).responsible)
    expect.has(why(dan).summary, "dan is not a listed voter")
  end)

  it("names a missing voter while the others commit", function()
    local sim, leader, follower, other = new_cluster()
    sim:pause(follower)
    sim:run "2s"
    expect.has(why(leader).summary, "with 2 of 3 voters; missing: " .. follower.name)
    assert.equal("paused", why(leader).cause)
    assert.is_false(why(other).stuck)
    sim:run "10s"
    assert.is_nil(tostring(why(follower)):find "working leader")
  end)

  it("says what proposals and barriers wait for without a majority", function()
    local sim, leader, follower, other = new_cluster()
    sim:partition({ follower.name }, { leader.name, other.name })
    local handle = follower:send("x", { rsvp = true, wait = false })
    sim:spawn(function() follower:read_barrier() end)
    sim:run "500ms"
    expect.has(why(handle).summary, "no longer hears its leader " .. leader.name)
    sim:run "3s"
    local answer = why(handle)
    expect.has(answer.summary, "it hears 1 of 3 voters and needs 2; missing: ")
    expect.has(tostring(answer),
      ("1 proposal and 1 read barrier at %s: waiting for a leader"):format(follower.name))
    assert.same({ "cut", 2 }, { answer.cause, #answer.responsible })
    sim:heal()
    sim:run "3s"
    assert.is_false(why(nil, leader).stuck)
  end)

  local ENDLESS_ELECTIONS = {
    ["votes are lost"] = function(sim) sim:drop { layer = "raft", type = "vote_ok" } end,
    ["acks are lost"] = function(sim) sim:drop { layer = "raft", type = "ack" } end,
    ["the disks hang"] = function(sim) sim:set { sync_time = "10min" } end,
    ["the latency is too high"] = function(sim) sim:set { latency = "1500ms" } end,
  }
  for cause, inject in pairs(ENDLESS_ELECTIONS) do
    it("reports elections that never end because " .. cause .. " #slow", function()
      local sim, leader, follower = new_cluster { seed = #cause }
      inject(sim)
      assert(leader.raft:transfer())
      sim:run "20s"
      for _ = 1, 40 do
        sim:run "270ms"
        local answer = why(follower)
        assert(answer.stuck, tostring(answer))
        expect.has(answer.summary, "has had no working leader for ")
        expect.has(tostring(answer), "election_timeout")
        if not cause:find "lost" then assert.same({}, answer.responsible) end
      end
    end)
  end

  for seed = 1, 3 do
    it("does not call an ordinary election stuck, with seed " .. seed .. " #slow", function()
      local sim, leader, follower = new_cluster { seed = seed, latency = seed * 10 .. "ms" }
      sim:kill(leader)
      for _ = 1, 100 do
        sim:run "50ms"
        local text = tostring(why(follower))
        assert(not text:find "working leader", text)
      end
    end)

    it("blames only the leader if the link to it is cut, with seed " .. seed .. " #slow", function()
      local sim, leader, follower, other = new_cluster { seed = seed }
      local dan = join(sim, "dan")
      sim:run "1s"
      sim:partition({ leader.name }, { follower.name, "dan" })
      sim:run "2s"
      for _ = 1, 20 do
        sim:run "770ms"
        assert.same({ leader.name }, why(follower).responsible)
        assert.same({ leader.name }, why(dan).responsible)
        expect.has(tostring(why(follower)), other.name .. " can be reached")
      end
    end)
  end

  it("mentions recovery only after a long time without a majority #slow", function()
    local sim, leader, follower, other = new_cluster()
    sim:kill(leader)
    sim:kill(other)
    sim:run "1min"
    assert.is_nil(tostring(why(follower)):find "recover")
    sim:run "10min"
    expect.has(tostring(why(follower)), "neap help recover")
  end)

  for transport, outcome in pairs { tcp = "refuses connections", udp = "has not answered" } do
    it("says that the only seed is down, over " .. transport, function()
      local sim, members = new_sim(), {}
      local stack = neap.stack(function(s)
        return s.extend("raft", { s.replace("ping", s.tcpping { initial_hosts = "ann" }),
          transport == "tcp" and s.over_tcp {} or s.udp { multicast = false, bind_port = 7800 } })
      end)
      for _, name in ipairs(NAMES) do join(sim, name, nil, stack) end
      sim:run "3s"
      for _, name in ipairs(NAMES) do sim:kill(name) end
      for _, name in ipairs { "bob", "cho", "dan" } do
        members[name] = join(sim, name, nil, stack)
      end
      sim:run "10s"
      for _, name in ipairs { "bob", "dan" } do
        local answer = why(members[name])
        expect.has(tostring(answer), "seed 10.0.0.1:7800 " .. outcome)
        assert.same({ "ann" }, answer.responsible)
      end
    end)
  end

  it("does not call a proposal stuck that is on its way", function()
    local _, leader = new_cluster()
    assert.is_false(why(leader:send("x", { rsvp = true, wait = false })).stuck)
  end)

  it("names a voter that responds, but gets no entries", function()
    local sim, leader, follower = new_cluster()
    local rule = sim:drop { to = follower.name, layer = "raft", type = "append" }
    leader:send "x"
    sim:run "500ms"
    assert.is_false(why(leader).stuck)
    sim:run "3s"
    expect.has(why(leader).summary, follower.name .. ", but its entries do not get through")
    assert.same({ follower.name }, why(leader).responsible)
    sim:clear(rule)
    sim:run "1s"
    assert.is_false(why(leader).stuck)
  end)

  it("calls a proposal stuck that makes no progress although all respond", function()
    local sim, _, follower = new_cluster()
    sim:set { sync_time = "1min" }
    local handle = follower:send("x", { rsvp = true, wait = false })
    sim:run "3s"
    expect.has(why(handle).summary, "a majority of the voters, with no progress for 3")
  end)

  it("sees the progress of proposals that cross a slow link #slow", function()
    local sim, leader, follower = new_cluster { mtu = "1472B" }
    sim:set { capacity = "50kB", latency = "100ms" }
    for _, sender in ipairs { leader, follower } do assert(sender:send(("x"):rep(300000))) end
    for _ = 1, 30 do
      sim:run "500ms"
      local text = tostring(why(leader)) .. tostring(why(follower))
      assert(not text:find "no progress" and not text:find "get through", text)
    end
  end)

  it("sees the progress of a barrier that waits for a slow application", function()
    local sim, leader = new_cluster()
    local dan = join(sim, "dan", { message = function() neap.sleep "10ms" end })
    sim:run "1s"
    for _ = 1, 1000 do assert(leader:send "x") end
    sim:run "200ms"
    sim:spawn(function() dan:read_barrier() end)
    sim:run "3s"
    assert.is_false(why(dan).stuck)
    expect.has(tostring(why.not_joined(dan)),
      "1 read barrier at dan: waiting for its application\n")
  end)

  it("blames an application that does not take its entries", function()
    local sim, leader = new_cluster()
    local dan = join(sim, "dan", {})
    leader:send "x"
    sim:run "1s"
    assert.same({ "no handler", { "dan" } }, { why(dan).cause, why(dan).responsible })
  end)

  it("says how to replace a voter that has lost its storage", function()
    local sim, leader, follower = new_cluster()
    sim:wipe(follower)
    local wiped = join(sim, follower.name)
    sim:run "3s"
    for _, answer in ipairs { why(leader), why(wiped) } do
      expect.has(tostring(answer), wiped.name .. " runs with new storage")
    end
    for _, advice in ipairs(why(leader).try) do
      assert(setfenv(assert(loadstring("return " .. advice)), { [leader.name] = leader })())
      sim:run "1s"
    end
    assert.is_false(why(nil, leader).stuck)
  end)
end)

describe("a report of the raft stack #once", function()
  it("marks the terms and roles of each member", function()
    local sim, leader, follower = new_cluster { report = true }
    local first = leader.raft.term
    sim:kill(leader)
    sim:run "3s"
    local marks = {}
    for _, mark in ipairs(sim.world.collector:all_marks()) do
      assert.are_not.equal("view", mark.kind)
      marks[("%s %s %s"):format(mark.member, mark.kind, mark.text)] = true
    end
    assert.is_true(marks[("%s term %d: leader"):format(leader.name, first)])
    assert.is_true(marks[("%s term %d: follows %s"):format(follower.name, first, leader.name)])
    assert.is_true(marks[("%s term %d: leader"):format(follower.raft.leader, follower.raft.term)])
  end)
end)
