-- Credits and send windows on paths that hold more than 4 MB.

local group = require "support.group"
local neap = require "neap"

local MB = 1e6

-- Returns a group in which ann floods bob over `path`. Setting g.delay (in ms) slows bob's
-- application down, and g.is_stopped blocks it.
local function flood(path, to, with)
  local g = group.new { stack = "lan", names = { "ann", "bob" }, mtu = "1472B", with = with,
    latency = path.rtt_ms / 2 .. "ms", checking = false }
  g.sim:set { from = "ann", to = "bob", capacity = path.rate / MB .. "MB", loss = path.loss,
    queue = path.rate * path.rtt_ms / 1000 .. "B" }
  g.sent, g.processed = 0, 0
  g.ann:on("message", function() end)
  g.bob:on("message", function(msg)
    while g.is_stopped do neap.sleep "10ms" end
    if g.delay then neap.sleep(g.delay .. "ms") end
    g.processed = g.processed + #msg.body
  end)
  local body = ("x"):rep(path.size or 100000)
  g.sim:spawn(function()
    while g.ann:send(body, { to = to }) do g.sent = g.sent + #body end
  end)
  return g
end

-- Runs the group, and returns the bytes per second that bob has processed meanwhile.
local function rate(g, seconds)
  local before = g.processed
  g:run(seconds .. "s")
  return (g.processed - before) / seconds
end

local function at_least(min, value) assert(value >= min, value .. " is below " .. min) end
local function at_most(max, value) assert(value <= max, value .. " is above " .. max) end

for layer, carrier in pairs { mfc = "nakack", ufc = "unicast" } do
  local to = layer == "ufc" and "bob" or nil
  local FAR = { rate = 30 * MB, rtt_ms = 400 }

  describe(layer .. " on a long, fast path", function()
    local g
    after_each(function() g:close() end)

    for _, path in ipairs { FAR, { rate = 60 * MB, rtt_ms = 150, size = 5000 },
      { rate = 15 * MB, rtt_ms = 300, loss = 0.02, size = MB } } do
      it(("fills %d MB/s at %d ms by default"):format(path.rate / MB, path.rtt_ms), function()
        g = flood(path, to)
        g:run(30 * path.rtt_ms .. "ms")
        at_least(0.7 * path.rate, rate(g, 4))
      end)
    end

    it("keeps to a number in max_credits, also if it is set later", function()
      g = flood(FAR, to)
      g:run "10s"
      at_least(8 * MB, g.sent - g.processed)
      for _, name in ipairs(g.names) do g[name][layer].max_credits = "4MB" end
      g:run "3s"
      for _ = 1, 20 do at_most(4.1 * MB, g:run "100ms".sent - g.processed) end
    end)

    it("allows no overdraft to a slow application", function()
      g = flood(FAR, to)
      g.delay = 50
      for _ = 1, 100 do at_most(4.1 * MB, g:run "200ms".sent - g.processed) end
    end)

    it("ends the overdraft when the application slows down", function()
      g = flood(FAR, to)
      g:run "10s".delay = 50
      at_least(1.9 * MB, rate(g, 60))
      at_most(4.2 * MB, g.sent - g.processed)
    end)

    it("regains its rate after the application has stopped", function()
      g = flood(FAR, to)
      g:run "10s".is_stopped = true
      at_most(65 * MB, g:run "10s".sent - g.processed)
      g.is_stopped = false
      g:run "10s"
      at_least(0.7 * FAR.rate, rate(g, 4))
    end)

    it("delivers more data behind a gap than the receive queue holds", function()
      local path = { rate = 25 * MB, rtt_ms = 600, loss = 0.001, size = MB }
      g = flood(path, to, { [layer] = { max_credits = "48MB" } })
      g:run "20s"
      at_least(0.6 * path.rate, rate(g, 6))
      assert.equal(0, g.bob[carrier].dropped_backpressure)
      assert.equal(0, g.bob[carrier].dropped_out_of_window)
    end)
  end)
end
