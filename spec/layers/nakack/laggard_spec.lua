-- The receiver that holds back a sender is named in a warning, in a metric and by `why`.

local expect = require "support.expect"
local group = require "support.group"
local neap = require "neap"
local why = require "neap.why"

local BODY = ("x"):rep(2000)

local function new_group(stack, mode, names)
  return group.new { stack = stack, names = names, latency = "10ms", mtu = "1472B",
    checking = false, message = function() end,
    with = { nakack = { retransmission = mode }, mfc = { max_credits = "1MB" } } }
end

local function set_links(g, name, setting, value)
  for _, other in ipairs(g.names) do
    if other ~= name then
      g.sim:set { from = name, to = other, [setting] = value }
      g.sim:set { from = other, to = name, [setting] = value }
    end
  end
end

local function set_delay(g, name, delay)
  g[name]:on("message", function() neap.sleep(delay) end)
end

-- Makes a member multicast as fast as it can, until g.stopped is set.
local function flood(g, name)
  g.sim:spawn(function()
    while not g.stopped and g[name]:send(BODY) do end
  end)
  return g
end

-- Returns the labels of the Prometheus series that names the member.
local function info_labels(channel)
  return neap.metrics.text(channel):match "\nneap_nakack_held_back_by_info(%b{} 1)"
end

-- Returns the members that warnings have named.
local function warnings(g)
  local found = {}
  for _, text in ipairs(g.warnings) do
    found[#found + 1] = text:match "^nakack: (%a+) holds back this member's multicasts: "
  end
  return found
end

-- Returns a number from the first such warning, and checks that `why` gives that fact too.
local function fact(g, pattern)
  pattern = "holds back [^\n]-" .. pattern:gsub("N", "([%%d.]+)")
  assert.matches(pattern, tostring(why(g.bob)))
  return tonumber(table.concat(g.warnings, "\n"):match(pattern))
end

-- `udp` and `tcp` are the fact that shows the fault, with its minimum.
local FAULTS = {
  { cause = "loss", udp = { "loss N", 8 }, tcp = { "N in transit", 100 }, apply = function(g, name)
    set_links(g, name, "loss", 0.45)
    set_links(g, name, "capacity", "1MB") -- This bounds the cost of the simulation.
  end },
  { cause = "slow link", udp = { "round trip N", 100 }, tcp = { "N in transit", 100 },
    apply = function(g, name) set_links(g, name, "capacity", "125kB") end },
  { cause = "slow application", udp = { "N not applied", 100 }, tcp = { "N not applied", 100 },
    apply = function(g, name) set_delay(g, name, "20ms") end },
}

describe("a receiver that holds back a sender", function()
  it("does not respond if it gets nothing, although its own packets arrive #slow", function()
    local g = new_group("lan", "nak")
    g.sim:set { capacity = "500kB", queue = "50kB" }
    flood(g, "bob"):run("1s").sim:cut { from = "bob", to = "cho" }
    g:run "6s"
    assert.same({ "cho" }, warnings(g))
    assert.is_true(fact(g, "no answer for N") >= 3)
    g:close()
  end)

  for _, stack in ipairs { "lan", "tcp" } do
    for _, names in ipairs { { "bob", "cho" }, { "ann", "bob", "cho" } } do
      it(("is named on %s among %d members if it hangs #slow"):format(stack, #names), function()
        local g = new_group(stack, "nak", names)
        g.sim:set { capacity = "2MB" }
        flood(g, "bob"):run("1s").sim:pause "cho"
        assert.same({ "cho" }, warnings(g:run "5s"))
        assert.is_true(fact(g, "no answer for N") >= 2)
        g:close()
      end)
    end

    -- Over TCP, loss at the only receiver looks like a full link.
    for _, fault in ipairs { FAULTS[3], stack == "lan" and FAULTS[1] or nil } do
      it(("is named on %s in a group of two: %s #slow"):format(stack, fault.cause), function()
        local g = new_group(stack, "nak", { "bob", "cho" })
        fault.apply(g, "cho")
        assert.same({ "cho" }, warnings(flood(g, "bob"):run "15s"))
        g:close()
      end)
    end
  end

  describe("behind a slow and lossy link", function()
    local g
    before_each(function()
      g = new_group("lan", "nak")
      g.sim:set { from = "bob", to = "cho", capacity = "32kB", queue = "32kB", loss = 0.22 }
      flood(g, "bob"):run "30s"
    end)
    after_each(function() g:close() end)

    it("stays named while the measured loss varies #slow", function()
      local count = 0
      for _ = 1, 200 do
        count = count + (g:run("500ms").bob.nakack.held_back_by == "cho" and 1 or 0)
      end
      assert(count >= 190, count)
    end)

    it("has its own congestion window in the sender's gauge", function()
      assert.equal(g.bob.nakack:windows():get("cho").congestion.window,
        g.bob.nakack.congestion_window.bytes)
    end)

    it("is named in the suggestion to check the bandwidth", function()
      expect.has(table.concat(why.blocked(g.bob).try), "bandwidth from bob to cho")
    end)
  end)

  for _, setting in ipairs { { loss = 1 }, { black_hole = "400B" } } do
    it("is named if TCP gets nothing through: " .. next(setting) .. " #slow", function()
      local g = group.new { stack = "tcp", mtu = "1472B", checking = false,
        message = function() end }
      g.sim:set { capacity = "2MB" }
      flood(g, "bob"):run("1s").sim:set { from = "bob", to = "cho", loss = setting.loss,
        black_hole = setting.black_hole }
      g:run_until(function() return warnings(g)[1] end, "100ms", 100)
      assert.same({ "cho" }, warnings(g))
      expect.has(tostring(why(g.bob)), "cho holds back the multicasts of bob: ")
      g:close()
    end)
  end

  it("is named in a group of two if TCP gets nothing through", function()
    local g = group.new { stack = "tcp", names = { "bob", "cho" }, mtu = "1472B", checking = false,
      message = function() end }
    g.sim:set { capacity = "2MB" }
    flood(g, "bob"):run("1s").sim:set { from = "bob", to = "cho", black_hole = "400B" }
    g:run_until(function() return warnings(g)[1] end, "100ms", 100)
    assert.same({ "cho" }, warnings(g))
    g:close()
  end)

  it("is named if one TCP frame takes many seconds", function()
    local g = group.new { stack = "tcp", mtu = "1472B", checking = false, message = function() end }
    g.sim:set { capacity = "2MB" }
    g.sim:spawn(function() while g.bob:send(("x"):rep(60000)) do end end)
    g:run("1s").sim:set { from = "bob", to = "cho", capacity = "10kB" }
    g:run "6s"
    for _ = 1, 8 do assert.equal("cho", g:run("500ms").bob.nakack.held_back_by) end
    g:close()
  end)

  for _, row in ipairs { { "lan", "nak", "cho" }, { "lan", "ack", "cho" }, { "tcp", "nak", "cho" },
    { "total", "nak", "cho" }, { "total", "ack", "ann" } } do
    local stack, mode, slow = unpack(row)
    for _, fault in ipairs(FAULTS) do
      it(("is named on %s in %s mode: %s at %s #slow"):format(stack, mode, fault.cause, slow),
        function()
          local g = new_group(stack, mode)
          fault.apply(g, slow)
          flood(g, "bob"):run "3s"
          assert.same({}, warnings(g))
          g:run "12s"
          assert.same({ slow }, warnings(g))
          local pattern, min = unpack(fault[stack] or fault.udp)
          assert(fact(g, pattern) >= min, table.concat(g.warnings, "\n"))
          expect.has(info_labels(g.bob), ('value="%s"'):format(slow))
          assert.is_true(g.bob.nakack.held_back_time > 3e9)
          for _ = 1, 5 do -- Whether or not a send is blocked at this moment.
            expect.has(table.concat(why(nil, g.bob).responsible, " "), slow)
            expect.has(tostring(why(g.bob)), slow .. " holds back the multicasts of bob")
            g:run "130ms"
          end
          g:close()
        end)
    end
  end

  it("is named by the sequencer, whose order it delays", function()
    local g = new_group("total", "nak")
    g.sim:set { from = "ann", to = "cho", capacity = "50kB" }
    flood(g, "ann"):run "15s"
    assert.equal("cho", g.ann.nakack.held_back_by)
    g:close()
  end)

  it("is named while one large message waits for it", function()
    local g = new_group("lan", "nak")
    set_links(g, "cho", "capacity", "125kB")
    assert(g.bob:send(("x"):rep(2e6)))
    assert.equal("cho", g:run("8s").bob.nakack.held_back_by)
    g:close()
  end)

  it("is the only member that `why` blames for a synchronous send behind the backlog", function()
    local g = new_group("lan", "nak")
    set_links(g, "cho", "capacity", "125kB")
    flood(g, "bob"):run "8s"
    local handle
    g.sim:spawn(function() handle = g.bob:send("x", { rsvp = true, wait = false }) end)
    g:run_until(function() return handle end, "1ms", 20000)
    local answer = why(handle)
    assert.same({ "cho" }, answer.responsible)
    assert.matches("^cho holds back the multicasts of bob: ", answer.evidence[1])
    g:close()
  end)

  it("is not a joiner that waits for the backlog like the others #slow", function()
    local g = group.new { stack = "lan", mtu = "1472B", checking = false, message = function() end }
    g.sim:set { capacity = "60kB", queue = "32kB" }
    flood(g, "bob"):run "2s":join "dan"
    assert.same({}, warnings(g:run "15s"))
    g:close()
  end)

  it("is named if its link is slow and all round trips are long #slow", function()
    local g = new_group("lan", "nak")
    g.sim:set { latency = "100ms", capacity = "1250kB", queue = "250kB" }
    set_links(g, "cho", "capacity", "125kB")
    set_links(g, "cho", "queue", "32kB")
    flood(g, "bob"):run "15s"
    for _ = 1, 10 do assert.equal("cho", g:run("1s").bob.nakack.held_back_by) end
    g:close()
  end)

  for _, path in ipairs { { "40ms", "2ms", 0.005, 2500 }, { "30ms", "10ms", 0, 500 } } do
    local latency, jitter, loss, kilobytes = unpack(path)
    it(("is named if its queue comes and goes, with %s of jitter #slow"):format(jitter), function()
      local g = new_group("lan", "nak", { "ann", "bob", "cho", "dee", "eve", "fay" })
      g.sim:set { latency = latency, jitter = jitter, loss = loss, capacity = "25MB" }
      set_links(g, "cho", "capacity", kilobytes .. "kB")
      set_links(g, "cho", "queue", kilobytes * 0.08 .. "kB")
      flood(g, "bob"):run "10s"
      assert.same({ "cho" }, warnings(g))
      g:close()
    end)
  end

  for _, latency in ipairs { "200us", "50ms" } do
    for _, limit in ipairs { { "queue", "500kB" }, { "queue", "12kB" }, { "policer", "32kB" } } do
      local kind, size = unpack(limit)
      it(("is named behind a %s of %s, %s away #slow"):format(kind, size, latency), function()
        local g = new_group("lan", "nak")
        g.sim:set { latency = latency, loss = 0.01, capacity = "5MB" }
        g.sim:set { from = "bob", to = "cho", capacity = "250kB", [kind] = size }
        assert.same({ "cho" }, warnings(flood(g, "bob"):run "12s"))
        g:close()
      end)
    end
  end

  it("is named among receivers that are slow too, but much less so #slow", function()
    local g = new_group("lan", "nak")
    for _, name in ipairs(g.names) do set_delay(g, name, name == "cho" and "40ms" or "4ms") end
    assert.equal("cho", flood(g, "bob"):run("10s").bob.nakack.held_back_by)
    g:close()
  end)

  for _, loss in ipairs { 0, 0.15 } do
    it(("is named in a large group if its link is very slow and loses %g #slow"):format(loss),
      function()
      local names = {}
      for index = 1, 24 do names[index] = "m" .. string.char(96 + index) end
      local g = new_group("lan", "nak", names)
      for setting, value in pairs { capacity = "12kB", queue = "4kB", loss = loss } do
        g.sim:set { from = "mb", to = "mx", [setting] = value }
      end
      flood(g, "mb"):run "15s"
      for _ = 1, 10 do
        assert.equal("mx", g:run("330ms").mb.nakack.held_back_by)
        assert.same({ "mx" }, why.blocked(g.mb).responsible)
      end
      g:close()
    end)
  end

  it("can be the sender's own application #slow", function()
    local g = new_group("lan", "nak")
    g.bob.nakack.window_bytes = "1MB"
    set_delay(g, "bob", "20ms")
    assert.equal("bob", flood(g, "bob"):run("10s").bob.nakack.held_back_by)
    g:close()
  end)

  it("is forgotten when it has caught up or left, and is not warned about again soon #slow",
    function()
    local g = new_group("lan", "nak")
    set_links(g, "cho", "capacity", "125kB")
    flood(g, "bob"):run("8s").stopped = true
    assert.equal("", g:run("8s").bob.nakack.held_back_by)
    expect.has(info_labels(g.bob), 'value=""')
    g.stopped = false
    assert.equal("cho", flood(g, "bob"):run("8s").bob.nakack.held_back_by)
    assert.equal("cho", g:kill("cho"):run("5s").bob.nakack.held_back_by)
    g.stopped = true
    g:wait({ "ann", "bob" }, 12e9)
    assert.equal("", g:run("1s").bob.nakack.held_back_by)
    assert.equal(1, #warnings(g))
    g:close()
  end)
end)

describe("equally slow receivers #slow", function()
  for _, stack in ipairs { "lan", "tcp", "total" } do
    for _, limit in ipairs { "applications", "links" } do
      it(("are not named on %s, with slow %s"):format(stack, limit), function()
        local g = new_group(stack, "nak", { "ann", "bob", "cho", "dee" })
        for index, name in ipairs(g.names) do
          if limit == "links" then set_links(g, name, "capacity", "250kB") end
          if limit == "applications" then set_delay(g, name, 8000 + 100 * index .. "us") end
        end
        flood(g, "bob"):run "40s"
        assert.same({}, warnings(g))
        assert.equal(0, g.bob.nakack.held_back_time)
        g:close()
      end)
    end
  end

  for _, case in ipairs {
    { "a shared queue", senders = 4, links = { capacity = "1MB", queue = "64kB", bottleneck = 1 } },
    { "a deep queue", senders = 4, links = { capacity = "60kB", queue = "4MB", bottleneck = 1 } },
    { "tolerated loss", senders = 1, links = { capacity = "500kB", loss = 0.2 }, tolerance = 0.4 },
  } do
    it("are not named when their windows drift apart, with " .. case[1], function()
      group.each_seed(2, function(seed)
        local g = group.new { seed = seed, stack = "lan", names = { "ann", "bob", "cho", "dee" },
          latency = "10ms", mtu = "1472B", checking = false, message = function() end,
          with = { nakack = { loss_tolerance = case.tolerance } } }
        g.sim:set(case.links)
        for index = 1, case.senders do flood(g, g.names[index]) end
        assert.same({}, warnings(g:run "30s"))
        g.sim:close()
      end)
    end)
  end

  -- Those reports also take some capacity, so the path to the other sender is a little slower.
  it("are rarely named because their reports wait behind their own multicasts", function()
    local count = 0
    for seed = 1, 8 do
      local g = group.new { seed = seed, stack = "lan", names = { "ann", "bob", "cho", "dee" },
        latency = "10ms", mtu = "1472B", capacity = "125kB", queue = "64kB", checking = false,
        message = function() end }
      count = count + #warnings(flood(flood(g, "bob"), "cho"):run "40s")
      g.sim:close()
    end
    assert(count <= 2, count)
  end)

  it("are not named by a member whose own links are slow", function()
    for _, queue in ipairs { "128kB", "512kB" } do
      local g = group.new { stack = "lan", names = { "ann", "bob", "cho", "dee" }, latency = "2ms",
        mtu = "1472B", capacity = "1250kB", queue = queue, checking = false,
        message = function() end }
      set_links(g, "cho", "capacity", "125kB")
      flood(flood(g, "bob"), "cho"):run "40s"
      assert.same({ "cho" }, warnings(g))
      g.sim:close()
    end
  end)

  it("are not named for a loss that is long past", function()
    group.each_seed(4, function(seed)
      local g = group.new { seed = seed, stack = "lan", names = { "ann", "bob", "cho", "dee" },
        latency = "500us", mtu = "1472B", capacity = "2MB", queue = "128kB", checking = false,
        message = function() end }
      assert.same({}, warnings(flood(g, "bob"):run "40s"))
      g:close()
    end)
  end)
end)
