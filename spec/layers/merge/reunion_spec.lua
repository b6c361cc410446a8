-- What the layers other than gms and merge guarantee when members are separated and reunited.

local checkers = require "neap.stack.checkers"
local dissect = require "neap.wire.dissect"
local group = require "support.group"
local neap = require "neap"

local function new_group(options)
  options = options or {}
  options.stack = checkers.add_to(neap.stack(function(s)
    return s.extend(options.stack or "lan", {
      s.fd_all { timeout = options.timeout or "3s" },
      s.merge { min_interval = "200ms", max_interval = "1s", max_backoff = "1s" },
    })
  end))
  options.timeout = nil
  local g = group.new(options)
  g.warnings = {}
  for _, name in ipairs(g.names) do
    g.warnings[name] = ""
    g[name]:on("warning", function(w) g.warnings[name] = g.warnings[name] .. w.text .. "\n" end)
  end
  return g
end

local function await(g, condition) g:run_until(condition, "20ms", 6000) end

-- Waits until the named members have one view, which contains nobody else.
local function await_view(g, names)
  await(g, function()
    for _, name in ipairs(names) do
      local view = g[name]:view()
      if #view.members ~= #names or view.id ~= g[names[1]]:view().id then return false end
    end
    return true
  end)
end

local function split(g, left, right)
  g.sim:partition(left, right)
  await_view(g, left)
  await_view(g, right)
end

local function heal(g)
  g.sim:heal()
  await_view(g, g.names)
  g.sim:run "1s"
  assert.same({}, g.sim:violations())
end

-- Returns a partitioned pair with overlapping views: `name` has removed the other member, which
-- does not find out before the merge. `before(g)` runs first.
local function overlapping(name, before, with)
  local g = new_group { names = { "ann", "bob" }, timeout = "1h", with = with }
  if before then before(g) end
  g.sim:partition({ "ann" }, { "bob" })
  g.sim:drop { layer = "gms", type = "excluded" }
  g.sim:inject_view(name, { name })
  g.sim:run "10ms"
  return g
end

local function set(g, name, interval)
  return g[name].stack:set({ stable = { interval = interval } }, { all = true })
end

describe("multicasts across a merge", function()
  it("are skipped between the parts and repaired within them #slow", group.modes(function()
    local g = new_group()
    split(g, { "ann", "bob" }, { "cho" })
    local loss = g.sim:drop { to = "ann", body = "1" }
    g.bob:send "1"
    g.bob:send "2"
    g.sim:run "10ms"
    heal(g)
    g.sim:clear(loss)
    g.bob:send "3"
    g:quiesce()
    assert.equal("1 2 3", g:received "ann")
    assert.equal("3", g:received "cho")
    assert.equal(0, g.bob.nakack.retained)
  end))

  it("skip the rest of a fragmented message #slow", group.modes(function()
    local g = overlapping("ann", function(g)
      g.sim:drop { from = "ann", layer = "frag", index = 1 }
      g.ann:send(("x"):rep(200000))
      await(g, function() return g.bob.frag.partials == 1 end)
    end)
    heal(g)
    g.ann:send "next"
    g:quiesce()
    assert.equal("next", g:received "bob")
    assert.equal(0, g.bob.frag.partials)
    assert.equal(0, g.bob.mfc.unapplied_bytes)
  end))

  it("restore the credits of a sender that kept the receiver in its view #slow",
    group.modes(function()
    local g = overlapping("bob", nil, { mfc = { max_credits = "10kB", max_block_time = "1h" } })
    local sent = 0
    g.sim:spawn(function()
      while sent < 50 and g.ann:send(("x"):rep(1000)) do sent = sent + 1 end
    end)
    g.sim:run "1s"
    assert.equal(10, sent)
    heal(g)
    await(g, function() return #g.bodies.bob == 40 end)
  end))

  it("wait for a callback that runs throughout the partition #slow", group.modes(function()
    local release
    local g = new_group { names = { "ann", "bob" }, message = function(g, name, msg)
      while name == "bob" and msg.body == "1" and not release do neap.sleep "100ms" end
      table.insert(g.bodies[name], msg.body)
    end }
    g.ann:send "1"
    g.ann:send "2"
    g.sim:run "10ms"
    split(g, { "ann" }, { "bob" })
    heal(g)
    g.ann:send "3"
    g.sim:run "1min"
    release = true
    g:quiesce()
    assert.equal("1 2 3", g:received "bob")
    assert.equal(0, g.ann.nakack.retained)
    assert.same({}, g.sim:violations())
  end))

  it("follow a mode change that was skipped #slow", group.seeds(function()
    local g = new_group()
    split(g, { "ann", "bob" }, { "cho" })
    assert(g:call(function() return g.bob.stack:set { nakack = { retransmission = "ack" } } end))
    heal(g)
    assert.equal("ack", g.cho.nakack:windows("bob")[1].mode)
  end))
end)

describe("unicasts across a merge", function()
  for title, views in pairs {
    ["two members remove the coordinator"] = { bob = { "bob", "cho" }, cho = { "bob", "cho" } },
    ["the coordinator removes the others"] = { ann = { "ann" } },
    ["the last member removes the others"] = { cho = { "cho" } },
    ["every member is alone"] = { ann = { "ann" }, bob = { "bob" }, cho = { "cho" } },
  } do
    it("arrive once and in order if " .. title .. " #slow", group.modes(function()
      local got = {}
      local g = new_group { message = function(_, name, msg)
        got[msg.from .. name] = (got[msg.from .. name] or "") .. msg.body
      end }
      local function each_pair(f)
        for _, from in ipairs(g.names) do
          for _, to in ipairs(g.names) do f(from, to) end
        end
      end
      local function send(body)
        each_pair(function(from, to) assert(g[from]:send(body, { to = to })) end)
        g.sim:run "2ms"
      end
      send "1"
      g.sim:partition({ "ann" }, { "bob" }, { "cho" })
      send "2"
      for _, name in ipairs(g.names) do
        if views[name] then g.sim:inject_view(name, views[name]) end
      end
      g.sim:run "10ms"
      heal(g)
      send "3"
      g:quiesce()
      each_pair(function(from, to) assert.equal("123", got[from .. to]) end)
    end))
  end

  it("are not repeated after the receiver's connection has expired #slow", group.modes(function()
    local gap
    local g = overlapping("bob", function(g)
      g.sim:cut { from = "bob", to = "ann" }
      gap = g.sim:drop { body = "lost" }
      g.ann:send("1", { to = "bob" })
      g.ann:send("lost", { to = "bob" })
      g.ann:send("2", { to = "bob", oob = true })
      await(g, function() return #g.bodies.bob == 2 end)
    end)
    g.sim:run "15min"
    assert.same({}, g.bob.unicast:windows())
    g.sim:clear(gap)
    heal(g)
    g.ann:send("3", { to = "bob" })
    g:quiesce()
    table.sort(g.bodies.bob)
    assert.equal("1 2 3", g:received "bob")
  end))

  it("arrive after the sender has forgotten its connection ids #slow", group.modes(function()
    local g = overlapping("ann", function(g)
      for n = 1, 9 do g.ann:send(tostring(n), { to = "bob" }) end
      g.sim:settle()
    end)
    g.sim:run "15min"
    assert.same({}, g.ann.unicast:windows())
    heal(g)
    g.ann:send("10", { to = "bob" })
    g:quiesce()
    assert.equal(group.sequence(10), g:received "bob")
  end))

  it("are acked if the first fragments were discarded #slow", group.modes(function()
    local gap
    local g = overlapping("bob", function(g)
      gap = g.sim:drop { from = "ann", layer = "frag", index = 1 }
      g.ann:send(("x"):rep(200000), { to = "bob" })
      await(g, function() return g.bob.frag.partials == 1 end)
    end)
    g.sim:run "5min"
    g.sim:clear(gap)
    heal(g)
    g:quiesce()
    assert.equal(0, g.ann.unicast.unacked)
  end))
end)

describe("requests that a merge skips", function()
  it("end as split #slow", group.modes(function()
    local g, results = overlapping "bob", nil
    local send = g.ann:send("x", { rsvp = true, wait = false, timeout = 0 })
    g.sim:spawn(function() results = select(4, g.ann:call(nil, "any", {}, { timeout = 0 })) end)
    g.sim:run "10ms"
    heal(g)
    local _, detail = g:call(function() return send:wait "1ms" end)
    assert.same({ "bob" }, detail.split)
    assert.equal("split", results.bob.code)
    assert.equal("", g:received "bob")
    _, detail = g:call(function() return g.ann:send("y", { rsvp = true }) end)
    assert.same({}, detail.left)
  end))

  it("are not confirmed by a receiver that installs the merge view first", group.seeds(function()
    local g = overlapping("ann", nil, { rsvp = { resend_interval = "20ms" } })
    local send = g.bob:send("x", { rsvp = true, wait = false, timeout = 0 })
    g.sim:run "10ms"
    g.sim:drop { to = "bob", layer = "gms", type = "install_merge" }
    g.sim:heal()
    local _, detail = g:call(function() return send:wait "1min" end)
    assert.is_false(g.bob:view().merged)
    assert.same({ "ann" }, detail.split)
  end))
end)

describe("group settings across a merge", function()
  it("follow the part with the highest epoch, with a warning #slow", group.seeds(function()
    local g = new_group { jitter = "2ms" }
    split(g, { "ann", "bob" }, { "cho" })
    assert(g:call(function()
      return set(g, "ann", "5s") and set(g, "cho", "6s") and set(g, "cho", "7s")
    end))
    heal(g)
    for _, name in ipairs(g.names) do assert.equal("7s", tostring(g[name].stable.interval)) end
    assert(g:call(function() return set(g, "bob", "8s") end))
    assert.matches("stable.interval from 5s to 7s\n$", g.warnings.bob)
    assert.not_matches("stable.interval", g.warnings.cho)
  end))

  it("can change if the coordinator is the last to install the merge view #slow", function()
    for _, coordinator in ipairs { "ann", "bob" } do -- One of them is not the merge leader.
      local g = new_group { names = { "ann", "bob" } }
      g[coordinator].gms.merge_priority = 1
      split(g, { "ann" }, { "bob" })
      g.sim:delay { layer = "gms", type = "install_merge", by = "300ms" }
      heal(g)
      assert.equal(coordinator, g.ann:view().coordinator)
      assert(g:call(function() return set(g, "ann", "5s") end))
      g.sim:close()
    end
  end)

  for lost, expected in pairs {
    prepare = "nothing was changed", commit = "may have been committed",
  } do
    it(("report '%s' to a requester that is cut off #slow"):format(expected), group.seeds(function()
      local g, result = new_group(), nil
      g.sim:drop { to = "cho", layer = "settings", type = lost }
      g.sim:spawn(function() result = { set(g, "cho", "5s") } end)
      g.sim:run "100ms"
      split(g, { "ann", "bob" }, { "cho" })
      assert.equal("reset", result[2])
      assert.matches(expected, result[3])
      assert.equal(lost == "commit" and 1 or 0, g.ann.settings.epoch)
    end))
  end

  it("report a commit whose result was lost, even after a later one", group.seeds(function()
    local g, ok = new_group(), nil
    g.sim:drop { to = "cho", layer = "settings", type = "result" }
    g.sim:spawn(function() ok = set(g, "cho", "5s") end)
    await(g, function() return g.cho.settings.epoch == 1 end)
    assert(g:call(function() return set(g, "bob", "6s") end))
    g.sim:kill "ann"
    await(g, function() return g.cho.settings.pending == 0 end)
    assert.is_true(ok)
  end))
end)

describe("a state transfer across a merge", function()
  -- Returns a merged group in which ann's callbacks for two multicasts of `sender`, from before the
  -- merge, are held up until g.released is set.
  local function with_backlog(sender)
    local g = new_group { stack = "state", message = function(g, name, msg)
      while name == "ann" and not g.released do neap.sleep "100ms" end
      table.insert(g.bodies[name], msg.body)
    end }
    g.ann:on("state_request", function() return g:received "ann" end)
    g.cho:on("state", function(text) g.bodies.cho = { text ~= "" and text or nil } end)
    if sender == "bob" then g.sim:partition({ "ann", "bob" }, { "cho" }) end
    for n = 1, 2 do g[sender]:send(tostring(n)) end
    g.sim:run "100ms"
    split(g, { "ann", "bob" }, { "cho" })
    heal(g)
    return g
  end

  for _, sender in ipairs { "bob", "cho" } do
    it("covers the provider's backlog of multicasts from " .. sender .. " #slow",
      group.modes(function()
        local g = with_backlog(sender)
        g.sim:spawn(function() assert(g.cho:get_state { from = "ann" }) end)
        g.sim:run "1s"
        g.released = true
        g:quiesce()
        assert.same({ "1 2", "1 2" }, { g:received "ann", g:received "cho" })
        assert.same({}, g.sim:violations())
      end))
  end

  it("fails if the provider never finishes that backlog", group.seeds(function()
    local g = with_backlog "cho"
    g.ann.state_transfer.drain_timeout = "5s"
    local ok, _, detail = g:call(function() return g.cho:get_state { from = "ann" } end)
    assert.is_nil(ok)
    assert.matches("callbacks did not return in time", detail)
  end))

  it("ignores a request from before the merge that arrives after it #slow", group.modes(function()
    local g, requests = new_group { names = { "ann", "bob" }, stack = "state", timeout = "1h" }, 0
    g.ann:on("state_request", function()
      requests = requests + 1
      return "state"
    end)
    g.bob:on("state", function() end)
    g.sim:partition({ "ann" }, { "bob" })
    g.sim:drop { layer = "gms", type = "excluded" }
    g.sim:inject_view("ann", { "ann" })
    local loss, ok = g.sim:drop { from = "bob", layer = "state_transfer" }, nil
    g.sim:spawn(function() ok = g.bob:get_state() end)
    g.sim:run "10ms"
    heal(g)
    g.sim:clear(loss)
    g:quiesce()
    assert.same({ true, 1 }, { ok, requests })
    assert.equal(2, g.ann.state_transfer.stale) -- The request and its cancellation.
  end))

  it("restarts if the provider had removed the requester #slow", group.modes(function()
    local g, state = new_group { names = { "ann", "bob" }, stack = "state", timeout = "1h" }, nil
    local requests = 0
    g.ann:on("state_request", function()
      requests = requests + 1
      return g:received "ann"
    end)
    g.bob:on("state", function(text) state = text end)
    g.sim:partition({ "ann" }, { "bob" })
    g.sim:drop { layer = "gms", type = "excluded" }
    g.sim:inject_view("ann", { "ann" })
    g.sim:spawn(function() assert(g.bob:get_state()) end)
    g.sim:run "10ms"
    g.ann:send "1"
    g.sim:run "10ms"
    heal(g)
    g.ann:send "2"
    g:quiesce()
    assert.same({ "1", "2", 1 }, { state, g:received "bob", requests })
    assert.same({}, g.sim:violations())
  end))
end)

describe("a remote call across a merge", function()
  it("is answered if it arrives before the merge view", group.seeds(function()
    local g, answers = new_group { names = { "ann", "bob" } }, {}
    split(g, { "ann" }, { "bob" })
    for name, other in pairs { ann = "bob", bob = "ann" } do
      g[name]:serve("name", function() return name end)
      g[name]:on("view", function(view)
        if view.merged then answers[name] = g[name]:call(other, "name") end
      end)
    end
    for _, type in ipairs { "install_merge", "view" } do
      g.sim:delay { layer = "gms", type = type, by = "1s" }
    end
    heal(g)
    assert.same({ ann = "bob", bob = "ann" }, answers)
  end))
end)

describe("a view after a merge", function()
  it("is multicast without a header that a JGroups outsider cannot parse", function()
    local sim, channels, views = neap.sim { latency = "1ms", log = 200 }, {}, 0
    sim:partition({ "ann" }, { "bob", "cho" })
    for _, name in ipairs { "ann", "bob", "cho" } do
      channels[name] = sim:join("g", { stack = "lan", name = name })
      sim:run "2s"
    end
    sim:heal()
    sim:run "15s"
    assert.is_true(channels.bob:view().merged)
    local since = sim:now()
    sim:kill "cho"
    sim:run "1s"
    assert.same({ "ann", "bob" }, channels.bob:view().members)
    for _, packet in ipairs(sim:log()) do
      local is_relevant = packet.multicast and packet.sent >= since
      for _, message in ipairs(is_relevant and dissect.packet(packet.bytes).messages or {}) do
        for _, header in ipairs(message.headers) do
          -- The leavers and the reasons for exclusions are omitted if an outsider is heard.
          local departures = header.fields.leavers or header.fields.reasons
          assert.is_true(header.protocol < 1024 or departures ~= nil)
          if header.name == "gms" then views = views + 1 end
        end
      end
    end
    assert.is_true(views > 0)
    sim:close()
  end)
end)

describe("random partitions under traffic #slow", function()
  local NAMES = { "ann", "bob", "cho", "dee", "eve" }

  -- Sends messages of every kind from `name` while g.sending is set, and lists them in g.sent.
  local function send_traffic(g, name, random)
    while g.sending do
      local view = g[name]:view()
      local sent = { from = name, view = view.number, got = {},
        to = random(3) == 1 and view.members[random(#view.members)] or nil }
      local options = { to = sent.to, oob = random(5) == 1 }
      if random(5) == 1 then options.rsvp, options.wait, options.timeout = true, false, 0 end
      table.insert(g.sent, sent)
      local body = #g.sent .. (" "):rep(random(10) == 1 and 5000 or 100)
      sent.result = g[name]:send(body, options)
      neap.sleep(random(100) .. "ms")
    end
    g.senders = g.senders - 1
  end

  local function disturb(g, random)
    local kind, a, b = random(6), NAMES[random(#NAMES)], NAMES[random(#NAMES)]
    if kind <= 2 then
      local sides = { {}, {}, {} }
      for _, name in ipairs(NAMES) do table.insert(sides[random(kind + 1)], name) end
      g.sim:partition(unpack(sides))
    elseif kind == 3 and a ~= b then
      g.sim:cut { from = a, to = b }
    elseif kind == 4 then
      g.sim:pause(a)
    elseif kind == 5 then
      g.sim:inject_view(a, { a })
    end
    g.sim:run(random(9000) .. "ms")
    if kind == 4 then g.sim:resume(a) end
    g.sim:heal()
    g.sim:spawn(function()
      local mode = random(2) == 1 and "ack" or "nak"
      g[b].stack:set({ nakack = { retransmission = mode }, unicast = { retransmission = mode } },
        { all = random(2) == 1 })
    end)
    g.sim:run(random(4000) .. "ms")
  end

  it("duplicate nothing, and lose nothing between members that stay together", function()
    group.each_seed(10, function(seed)
      local generator = require("support.random").new(seed)
      local function random(max) return 1 + generator:below(max) end
      local g = new_group { seed = seed, names = NAMES, mtu = "1472B", jitter = "2ms",
        loss = seed % 3 * 0.05, duplicate = 0.02,
        with = { mfc = { max_credits = "50kB" }, unicast = { conn_close_timeout = "3s" } },
        message = function(g, name, msg)
          local sent = g.sent[tonumber(msg.body)]
          assert(not sent.got[name], "duplicate")
          sent.got[name] = true
          if random(50) == 1 then neap.sleep(random(1000) .. "ms") end
        end }
      local together_since = {} -- View number, by pair of names.
      g.sent, g.sending, g.senders = {}, true, #NAMES
      for _, name in ipairs(NAMES) do
        g[name]:on("view", function(view)
          for _, other in ipairs(view.reunited) do together_since[name .. other] = view.number end
        end)
        g.sim:spawn(function() send_traffic(g, name, random) end)
      end
      -- Without exclusion notices, views overlap until they merge.
      if seed % 2 == 1 then g.sim:drop { layer = "gms", type = "excluded" } end
      for _ = 1, 6 do disturb(g, random) end
      g.sim:set { loss = 0 }
      g.sim:run "10s" -- Longer than failure detection, so that no exclusion is still to come.
      heal(g)
      g.sending = false
      await(g, function() return g.senders == 0 end)
      g:quiesce()
      for id, sent in ipairs(g.sent) do
        for _, name in ipairs(sent.to and { sent.to } or NAMES) do
          assert(sent.got[name] or sent.view < (together_since[sent.from .. name] or 0),
            ("%s lacks message %d of %s"):format(name, id, sent.from))
        end
      end
      for _, name in ipairs(NAMES) do
        local member = g[name]
        member.check_fifo:check_complete()
        assert.same({ 0, 0, 0, 0, 0, 0 }, { member.nakack.retained, member.nakack.holds,
          member.unicast.unacked, member.frag.partials, member.rsvp.pending,
          member.rsvp.pending_acks })
        assert.equal(g.ann.settings.epoch, member.settings.epoch)
      end
      assert(g:call(function() return set(g, "eve", "5s") end))
      assert.same({}, g.sim:violations())
    end)
  end)
end)
