-- Setting a parameter used to restart a layer's periodic timer, so frequent sets starved it.

local group = require "support.group"

describe("a parameter that is set more often than a timer expires", function()
  local g

  after_each(function() g.sim:close() end)

  -- Sets a parameter of ann every 100 ms for 30 s. Returns by how much the layer's counter grew.
  local function growth(layer, counter, parameter, value)
    local proxy = g.ann.stack[layer]
    local before = proxy[counter]
    for _ = 1, 300 do
      proxy[parameter] = value
      g.sim:run "100ms"
    end
    return proxy[counter] - before
  end

  for parameter, value in pairs { max_backoff = "60s", max_interval = "10s" } do
    it("does not stop the announcements of merge: " .. parameter .. " #slow", function()
      g = group.new {}
      assert.is_near(5, growth("merge", "infos_sent", parameter, value), 2)
    end)
  end

  it("does not stop the heartbeats of fd_all #slow", function()
    g = group.new {}
    assert.is_near(15, growth("fd_all", "heartbeats_sent", "timeout", "10s"), 3)
  end)

  it("does not stop the beacons of rsvp", function()
    g = group.new { with = { rsvp = { resend = "beacon", resend_interval = "1s" },
      fd_all = { timeout = "1min" } } }
    g.sim:pause "cho"
    g.ann:send("x", { rsvp = true, wait = false, timeout = "1min" })
    assert.is_near(30, growth("rsvp", "beacons_sent", "resend_interval", "1s"), 1)
  end)
end)
