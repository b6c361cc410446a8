-- Member faults in the simulator: pause, resume, kill and view injection.

local neap = require "neap"

local function new_group(options, stack, with)
  local sim = neap.sim(options)
  local received, chans = {}, {}
  for _, name in ipairs { "ann", "bob", "cho" } do
    received[name] = {}
    chans[name] = sim:join("wire", { stack = stack or "bare", name = name, with = with, on = {
      message = function(m) table.insert(received[name], { at = sim:now(), body = m.body }) end,
    } })
  end
  sim:run(stack and "5s" or "1ms")
  return sim, chans, received
end

local function send(sim, channel, body)
  sim:spawn(function() assert(channel:send(body)) end)
end

describe("a paused member", function()
  it("receives its buffered packets when resumed", function()
    local sim, chans, received = new_group { seed = 1 }
    sim:pause "bob"
    send(sim, chans.ann, "one")
    send(sim, chans.ann, "two")
    sim:run "50ms"
    assert.equal(0, #received.bob)
    assert.equal(2, #received.cho)
    local resumed_at = sim:now()
    sim:resume "bob"
    sim:run "1ms"
    assert.equal(2, #received.bob)
    assert.equal(resumed_at, received.bob[1].at)
  end)

  it("loses packets that overflow its socket buffer", function()
    local sim, chans, received = new_group({ seed = 1, buffer = "50KB" }, nil,
      { udp = { receive_buffer = 0 } })
    sim:pause "bob"
    for n = 1, 40 do
      send(sim, chans.ann, tostring(n) .. (" "):rep(1000))
      sim:run "1ms"
    end
    sim:resume "bob"
    sim:run "10ms"
    -- With 1300 bytes of overhead per datagram, a 50 kB buffer holds 21 of these packets.
    assert(#received.bob > 15 and #received.bob < 25, #received.bob)
    assert.equal(40, #received.cho)
    assert.equal(40 - #received.bob, sim:counts().lost["socket buffer full"])
    assert.equal("1", received.bob[1].body:match "%d+") -- Overflow drops the newest packets.
  end)

  it("sends no heartbeats until it is resumed", function()
    local sim, chans = new_group({ seed = 1 }, "spec/support/fixtures/basic.lua")
    assert.equal(3, #chans.ann:view().members)
    sim:pause "bob"
    local before = chans.cho.fd_all.heartbeats_received
    sim:run "2s"
    local while_paused = chans.cho.fd_all.heartbeats_received - before
    sim:resume "bob"
    before = chans.cho.fd_all.heartbeats_received
    sim:run "2s"
    local after_resume = chans.cho.fd_all.heartbeats_received - before
    assert(while_paused > 0 and after_resume > while_paused * 1.5,
      while_paused .. " " .. after_resume)
    assert.equal(3, #chans.ann:view().members) -- The pause was too short for exclusion.
  end)

  it("is excluded after a long pause and merges when resumed", function()
    local sim, chans = new_group({ seed = 1 }, "spec/support/fixtures/basic.lua")
    sim:pause "bob"
    sim:run "10s"
    assert.equal(2, #chans.ann:view().members)
    sim:resume "bob"
    sim:run "30s"
    assert.equal(3, #chans.ann:view().members)
    assert.equal(3, #chans.bob:view().members)
  end)
end)

describe("a killed member", function()
  it("stops immediately, but its packets in flight still arrive", function()
    local sim, chans, received = new_group { seed = 1, latency = "10ms" }
    send(sim, chans.ann, "last words")
    sim:run "1ms"
    send(sim, chans.bob, "too late")
    sim:run "1ms"
    assert.is_true(sim:kill "ann")
    sim:run "50ms"
    assert.is_false(chans.ann:is_open())
    assert.equal("last words", received.cho[1].body)
    assert.equal(1, #received.ann) -- Only its own multicast, delivered before the kill.
    local ok, code = chans.ann:send "from the grave"
    assert.is_nil(ok)
    assert.equal("closed", code)
    assert.equal(1, sim:counts().lost["port unreachable"])
  end)

  it("stays in the view until failure detection times out", function()
    local sim, chans = new_group({ seed = 1 }, "spec/support/fixtures/basic.lua")
    sim:kill "bob"
    sim:run "1s"
    assert.equal(3, #chans.ann:view().members)
    sim:run "9s"
    assert.equal(2, #chans.ann:view().members)
  end)

  it("can restart under the same name", function()
    local sim, _, received = new_group { seed = 1 }
    sim:kill "bob"
    local bob = sim:join("wire", { stack = "bare", name = "bob" })
    send(sim, bob, "back")
    sim:run "10ms"
    assert.equal("back", received.ann[1].body)
  end)

  it("must exist: kill, pause and resume reject an unknown name", function()
    local sim = new_group { seed = 1 }
    for _, action in ipairs { "kill", "pause", "resume" } do
      assert.error_matches(function() sim[action](sim, "zoe") end, "unknown member 'zoe'")
    end
    sim:kill "bob"
    assert.same({ nil, "not a member", "'bob' has no open channel" }, { sim:pause "bob" })
  end)
end)

describe("an injected view", function()
  it("is installed only at the target member", function()
    local sim, chans = new_group({ seed = 1 }, "spec/support/fixtures/basic.lua")
    local views = {}
    chans.bob:on("view", function(view) views[#views + 1] = table.concat(view.members, " ") end)
    assert.is_true(sim:inject_view("bob", { "bob", "cho" }))
    sim:run "1ms"
    assert.equal("bob cho", views[1])
    assert.equal(3, #chans.ann:view().members)
  end)

  it("requires a membership layer and known members", function()
    local sim = new_group { seed = 1 }
    assert.is_nil((sim:inject_view("bob", { "bob" })))
    local with_views = new_group({ seed = 1 }, "spec/support/fixtures/basic.lua")
    local ok, code = with_views:inject_view("bob", { "bob", "zoe" })
    assert.is_nil(ok)
    assert.equal("not a member", code)
  end)
end)
