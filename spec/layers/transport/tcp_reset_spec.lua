-- Connections that are reset while they carry a backlog.

local group = require "support.group"
local neap = require "neap"

-- Returns a group in which ann floods over links of 1 Mbit/s. g.gap is the longest time so far for
-- which bob has then delivered nothing, in seconds.
local function flood(options, send_options)
  local g = group.new { stack = options.stack or "tcp", names = { "ann", "bob" }, checking = false,
    latency = "10ms", message = function() end }
  g.sim:set { capacity = "125kB", tcp_window = "64kB", middlebox = options.middlebox }
  local body, last = ("x"):rep(options.size), nil
  g.bob:on("message", function()
    g.gap = math.max(g.gap or 0, (g.sim:now() - (last or g.sim:now())) / 1e9)
    last = g.sim:now()
  end)
  g.sim:spawn(function()
    for _ = 1, 6e6 / #body do g.ann:send(body, send_options) end
  end)
  return g:run "4s"
end

describe("a reset of the connections of a busy sender", function()
  it("excludes nobody, although the response waits behind data on a slow link #slow", function()
    for _, capacity in ipairs { "20kB", "40kB" } do
      local g = group.new { stack = "tcp", names = { "ann", "bob" } }
      g.sim:set { capacity = capacity, middlebox = "proxy" } -- This also raises a suspicion.
      assert(g.ann:send(("x"):rep(1e6)))
      g:run "4s"
      local views = #g.history
      assert(g.sim:reset { from = "bob", to = "ann" } > 0)
      g:run "1min"
      assert.equal(views, #g.history, table.concat(g.history, "\n"))
      assert.equal(1, #g.bodies.bob)
      g:close()
    end
  end)

  for _, to in ipairs { false, "bob" } do
    it("is repaired ahead of the backlog of " .. (to and "unicasts" or "multicasts") .. " #slow",
      function()
      for _, size in ipairs { 1000, 30000 } do
        local g = flood({ size = size }, { to = to or nil })
        g.sim:reset { from = "ann", to = "bob" }
        g.sim:reset { from = "bob", to = "ann" }
        g:run "40s"
        assert(g.gap < 3, g.gap) -- The backlog takes 16 s.
        g:close()
      end
    end)
  end

  it("is repaired in full packets #slow", function()
    local g = flood { size = 100 }
    local packets = g.ann.tcp.packets_sent
    g.sim:reset { from = "ann", to = "bob" }
    g.sim:reset { from = "bob", to = "ann" }
    g:run "5s"
    assert(g.ann.nakack.xmit_rsps_sent > 300 and g.ann.tcp.packets_sent - packets < 100)
    g:close()
  end)

  it("is noticed although a proxy keeps draining the backlog #slow", function()
    for _, size in ipairs { 1000, 30000, 1000000 } do
      local g = flood { size = size, middlebox = "proxy" }
      g.sim:spawn(function()
        for _ = 1, 6e6 / size do g.bob:send(("x"):rep(size)) end
      end)
      local views = #g:run("1s").history
      g.sim:reset { from = "ann", to = "bob", silent = true }
      g.sim:reset { from = "bob", to = "ann", silent = true }
      g:run "40s"
      assert.equal(views, #g.history, table.concat(g.history, "\n"))
      g:close()
    end
  end)

  it("by a restart does not make the new member wait for the old one's backlog", function()
    local stack = neap.stack(function(s)
      return s.extend("vsync", { s.over_tcp {}, s.tcpping { initial_hosts = "ann,bob" } })
    end)
    for _, silent in ipairs { false, true } do
      local g = flood { size = 30000, stack = stack }
      g.sim:kill("bob", { silent = silent })
      local bob = g.sim:join("chat", { stack = stack, name = "bob" })
      g:run "5s"
      assert.same({ g.ann.address, bob.address }, (bob:view() or {}).addresses)
      g:close()
    end
  end)

  for _, gap_delay in ipairs { "1ms", "tick" } do
    for _, mode in ipairs { "nak", "ack" } do
      local name = "repeats no repair that is still queued, in %s mode with gap_delay = %s"
      it(name:format(mode, gap_delay) .. " #slow", function()
        local g = group.new { stack = "tcp", names = { "ann", "bob", "cho" },
          with = { nakack = { gap_delay = gap_delay, retransmission = mode } } }
        g.sim:set { capacity = "125kB" }
        local rule = g.sim:drop { layer = "nakack", type = "msg", from = "ann", to = "bob" }
        g.sim:spawn(function()
          for _ = 1, 200 do assert(g.ann:send(("x"):rep(10000))) end
        end)
        g:run("8s").sim:clear(rule)
        g.sim:reset { from = "bob", to = "ann" }
        g.sim:reset { from = "ann", to = "bob" }
        g:run "1min"
        assert.equal(200, #g.bodies.bob)
        assert.equal(0, g.bob.nakack.duplicates)
        g:close()
      end)
    end
  end
end)

describe("a stack without views", function()
  it("replaces the connections that a proxy has forgotten #slow", function()
    local names, members = { "ann", "bob", "cho" }, {}
    local stack = neap.stack(function(s)
      return s.extend("raft", { s.over_tcp {}, s.raft { voters = "ann,bob,cho" },
        s.tcpping { initial_hosts = "ann,bob,cho" } })
    end)
    local sim = neap.sim { middlebox = "proxy" }
    for _, name in ipairs(names) do
      members[name] = sim:join("g", { stack = stack, name = name })
    end
    sim:run "5min"
    for _, from in ipairs(names) do
      for _, to in ipairs(names) do
        if from ~= to then sim:reset { from = from, to = to, silent = true } end
      end
    end
    sim:run "15s"
    for _, name in ipairs(names) do assert.not_equal("", members[name].raft.leader) end
    sim:close()
  end)
end)
