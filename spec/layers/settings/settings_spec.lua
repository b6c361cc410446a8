-- Group-wide settings take effect at all members or at none, despite crashes and partitions.

local settings_group = require "support.settings_group"
local group = require "support.group"
local neap = require "neap"
local seeds = require "support.seeds"

local each_seed = group.each_seed

local ACK = { nakack = { retransmission = "ack" }, stable = { interval = "5s" } }

-- A layer that lets individual members refuse a group-wide change of settings.
neap.layer "picky" {
  doc = "Refuses to set `value` to the number in `forbidden`.",
  attrs = {
    neap.param { "value", unit = "", default = 0, live = "now", doc = "Set by the group." },
    neap.param { "forbidden", unit = "", default = 0, live = "now", doc = "The value to refuse." },
  },
  validate = function(self, name, value)
    if name == "value" and value == self.forbidden and value > 0 then return "veto " .. value end
  end,
}

local picky = neap.stack(function(s)
  return s.extend("lan", {
    "Adds a layer that can refuse changes.",
    s.before("rsvp", s.picky {}), s.before("settings", s.check_settings {}),
    s.fd_all { timeout = "3s", interval = "500ms" },
  })
end)

local function set_all(g, name, changes, options)
  options = options or {}
  options.all = true
  return g:call(function() return g[name].stack:set(changes, options) end)
end

describe("settings", function()
  it("applies overlapping changes in order if one cannot overtake a backlog", function()
    local g, results = group.new { mtu = "1472B", checking = false }, {}
    g.sim:set { capacity = "125kB", queue = "32kB" }
    g.bob:send(("x"):rep(1e5), { to = "ann" })
    g:run("50ms").sim:drop { from = "bob", to = "ann", layer = "settings", times = 1 }
    for index, interval in ipairs { "7s", "8s" } do
      g.sim:spawn(function()
        results[index] = g.bob.stack:set({ stable = { interval = interval } }, { all = true })
      end)
    end
    g:run "20s"
    assert.same({ true, true }, results)
    assert.equal("8s", tostring(g.cho.stable.interval))
    g:close()
  end)

  for _, stack in ipairs { "lan", "tcp" } do
    it("applies a change once and promptly behind large unicasts on " .. stack .. " #slow",
      function()
      local g = group.new { stack = stack, mtu = "1472B", checking = false }
      g.sim:set { capacity = "125kB", queue = "32kB" }
      for _, pair in ipairs { { "ann", "bob" }, { "bob", "ann" }, { "cho", "ann" } } do
        assert(g[pair[1]]:send(("x"):rep(2e6), { to = pair[2] }))
      end
      for _, interval in ipairs { "7s", "8s" } do
        assert.is_true(set_all(g, "bob", { stable = { interval = interval } }))
      end
      assert.same({}, g.bodies.ann)
      g:run "30s" -- The reliable copies of the requests have arrived too.
      assert.equal(2, g.ann.settings.requests_received)
      assert.equal(2, #g.bodies.ann)
      assert.equal(2, g.cho.stack.settings.epoch)
      g:close()
    end)
  end

  it("applies a change at all members before reporting success", function()
    each_seed(20, function(seed)
      local g = settings_group.group { seed = seed, loss = seed % 3 / 10, reorder = 0.1 }
      local requester = g.names[seed % 3 + 1]
      local ok, entry
      g.sim:spawn(function()
        ok, entry = assert(g[requester].stack:set(ACK, { all = true }))
        for _, name in ipairs(g.names) do
          assert.equal("ack", g[name].nakack.retransmission)
          assert.equal("5s", tostring(g[name].stable.interval))
        end
      end)
      g.sim:run "20s"
      assert.is_true(ok)
      assert.equal(requester, entry.by)
      assert.equal(1, entry.epoch)
      assert.equal("nakack.retransmission=ack\nstable.interval=5s\n",
        settings_group.assert_consistent(g))
    end)
  end)

  it("changes nothing if a member refuses, and reports its name and reason", function()
    each_seed(20, function(seed)
      local g = settings_group.group { seed = seed, loss = seed % 3 / 10, stack = picky }
      g.bob.picky.forbidden, g.cho.picky.forbidden = 7, 7
      local ok, code, reason = set_all(g, g.names[seed % 3 + 1],
        { picky = { value = 7 }, stable = { interval = "5s" } })
      if seed % 3 == 0 then -- ann requests the change and accepts it locally; the others refuse.
        assert.same({ nil, "refused", "bob: picky.value: veto 7\ncho: picky.value: veto 7" },
          { ok, code, reason })
      else -- The requester's own validation fails before the request is sent.
        assert.same({ nil, "refused", "picky.value: veto 7" }, { ok, code, reason })
      end
      for _, name in ipairs(g.names) do
        assert.equal("20s", tostring(g[name].stable.interval))
        assert.equal(0, g[name].settings.epoch)
      end
      assert.is_true(set_all(g, "ann", { picky = { value = 6 } })) -- Later changes still work.
      settings_group.assert_consistent(g)
    end)
  end)

  it("refuses a change that breaks a required guarantee at any member", function()
    local g = settings_group.group {}
    g.bob.stack:set { stable = { max_bytes = 0 } }
    local ok, code, reason = set_all(g, "ann", { stable = { interval = 0 } })
    assert.same({ nil, "refused" }, { ok, code })
    assert.truthy(reason:match "^bob: nakack requires a higher layer to provide 'stable'", reason)
    assert.equal("20s", tostring(g.ann.stable.interval))
  end)

  it("changes nothing on a timeout and names the members that did not respond", function()
    each_seed(20, function(seed)
      local g = settings_group.group { seed = seed, with = { fd_all = { timeout = "40s" } } }
      g.sim:pause "cho"
      local before = g.sim:now()
      local ok, code, detail = set_all(g, seed % 2 == 0 and "ann" or "bob", ACK,
        { timeout = "700ms" })
      assert.same({ nil, "timeout", { "cho" }, false },
        { ok, code, detail.missing, detail.committed })
      assert(g.sim:now() - before < 1.2e9)
      g.sim:resume "cho"
      g.sim:run "1s"
      assert.is_nil(settings_group.assert_consistent(g))
      assert.is_true(set_all(g, "bob", ACK))
      settings_group.assert_consistent(g)
    end)
  end)

  it("does not commit a request that timed out at the requester", function()
    each_seed(20, function(seed)
      local g = settings_group.group { seed = seed, with = { fd_all = { timeout = "40s" } } }
      g.sim:run(seed * 50 .. "us")
      g.sim:pause "ann"
      local ok, code, detail = set_all(g, "bob", ACK, { timeout = "100ms" })
      assert.same({ nil, "timeout", { "ann" }, false },
        { ok, code, detail.missing, detail.committed })
      g.sim:resume "ann"
      g.sim:run "5s"
      assert.equal(1, g.ann.settings.requests_received)
      assert.is_nil(settings_group.assert_consistent(g))
      assert.equal(0, g.ann.settings.queued)
      assert.is_true(set_all(g, "bob", ACK))
      settings_group.assert_consistent(g)
    end)
  end)

  it("updates a joiner one round trip after its first view", function()
    each_seed(20, function(seed)
      local g = settings_group.group { seed = seed }
      set_all(g, "cho", ACK)
      local view_at
      g:join("dee", { stack = settings_group.stack })
      g.names[4] = "dee"
      g.dee:on("view", function() view_at = view_at or g.sim:now() end)
      while not view_at do g.sim:run "100us" end
      g.sim:run "2100us" -- One round trip at 1 ms latency.
      assert.equal("ack", g.dee.nakack.retransmission)
      assert.equal("5s", tostring(g.dee.stable.interval))
      g.sim:run "1s"
      settings_group.assert_consistent(g)
      assert.equal("on joining", g.dee.stack:journal()[1].inherited)
    end)
  end)

  it("reports success only with the view that lacks a member which has missed it", function()
    local g, members = settings_group.group {}, nil
    g.sim:drop { to = "cho", layer = "settings", type = "commit" }
    local rule = g.sim:drop { to = "bob", layer = "gms", type = "view" }
    g.sim:spawn(function()
      neap.assert(g.bob.stack:set(ACK, { all = true, timeout = "30s" }))
      members = table.concat(g.bob:view().members, " ")
    end)
    g:run("100ms").sim:kill "cho"
    g:run("2s").sim:clear(rule)
    g:run "5s"
    assert.equal("ann bob", members)
  end)

  it("serializes concurrent changes", function()
    each_seed(20, function(seed)
      local g = settings_group.group { seed = seed, loss = seed % 3 / 10 }
      local committed = 0
      for index, name in ipairs { "ann", "bob", "cho", "ann", "bob", "cho" } do
        g.sim:spawn(function()
          local mode = index % 2 == 0 and "ack" or "nak"
          assert(g[name].stack:set({
            nakack = { retransmission = mode }, stable = { interval = index .. "s" },
          }, { all = true, timeout = "20s" }))
          committed = committed + 1
        end)
      end
      g.sim:run "1min"
      assert.equal(6, committed)
      assert.equal(6, g.bob.settings.epoch)
      local text = settings_group.assert_consistent(g)
      local interval = tonumber(text:match "interval=(%d)s")
      assert.equal(interval % 2 == 0 and "ack" or "nak", text:match "retransmission=(%a+)")
    end)
  end)

  it("aborts when the view changes before all have agreed", function()
    each_seed(20, function(seed)
      local g = settings_group.group { seed = seed, latency = "5ms" }
      local code, committed
      g:join("dee", { stack = settings_group.stack })
      g.names[4] = "dee"
      local count = 0
      g.sim:spawn(function()
        while not g.dee:view() do
          local ok, problem = g.bob.stack:set({ stable = { interval = count + 1 .. "s" } },
            { all = true })
          count = count + 1
          if ok then committed = count else code = problem end
          neap.sleep(seed * 100 .. "us")
        end
      end)
      settings_group.await_view(g)
      assert(committed > 1 and (code == nil or code == "reset"), tostring(code))
      settings_group.assert_consistent(g)
    end)
  end)
end)

describe("stable.interval as a group setting", function()
  local function votes(g, time)
    local function sum()
      local all = 0
      for _, name in ipairs(g.names) do all = all + g[name].stable.votes_sent end
      return all
    end
    local before = sum()
    g.sim:run(time)
    return sum() - before
  end

  for _, mode in ipairs { "nak", "ack" } do
    it("stops stability votes at 0 and resumes them afterwards, in " .. mode .. " mode #slow",
      function()
      each_seed(20, function(seed)
        local g = settings_group.group { seed = seed, loss = 0.05,
          with = { nakack = { retransmission = mode } } }
        local function interval(value)
          assert.is_true(set_all(g, g.names[seed % 3 + 1], { stable = { interval = value } }))
          settings_group.assert_consistent(g)
        end
        interval "1s"
        local count = votes(g, "20s")
        -- Each of the three members sends a stability vote about once per second.
        assert(count >= 20 and count <= 120, count)
        interval(0)
        g.ann:send "something to vote about"
        assert.equal(0, votes(g, "20s"))
        interval "1s"
        count = votes(g, "20s")
        assert(count >= 20 and count <= 120, count)
        g.sim:close()
      end)
    end)
  end
end)

describe("settings, a crash during a change #slow", function()
  -- Kills `victim` at a seed-dependent point of a group-wide settings change. Asserts that the
  -- survivors agree and that the requester's result is accurate. Returns true if it was committed.
  local function crash_during_change(seed, requester, victim)
    local g = settings_group.group { seed = seed, names = { "ann", "bob", "cho", "dee" },
      loss = seed % 4 == 0 and 0.2 or 0 }
    assert(set_all(g, "ann", { stable = { interval = "7s" } }))
    local ended, ok, code
    g.sim:spawn(function()
      ok, code = g[requester].stack:set(ACK, { all = true })
      ended = true
    end)
    g.sim:run(seed * 300 .. "us") -- Vary the crash time over the 5 ms that the change takes.
    settings_group.kill(g, victim)
    settings_group.await_view(g)
    g.sim:run "12s"
    local text = settings_group.assert_consistent(g)
    local committed = text == "nakack.retransmission=ack\nstable.interval=5s\n"
    assert(committed or text == "stable.interval=7s\n", text)
    if requester ~= victim then
      assert.is_true(ended)
      if committed then
        assert(ok, code)
      else
        assert.same({ nil, "reset" }, { ok, code })
      end
    end
    for _, name in ipairs(settings_group.alive(g)) do -- Later changes still work.
      assert(set_all(g, name, { stable = { interval = "9s" } }))
    end
    settings_group.assert_consistent(g)
    return committed
  end

  local function at_each_step(requester, victim)
    local committed, aborted = 0, 0
    seeds.all(24, function(seed)
      if crash_during_change(seed, requester, victim) then
        committed = committed + 1
      else
        aborted = aborted + 1
      end
    end)
    assert(committed > 0 and aborted > 0, ("%d committed, %d aborted"):format(committed, aborted))
  end

  it("stays consistent if the requester crashes", function() at_each_step("bob", "bob") end)
  it("survives the crash of a requesting coordinator", function() at_each_step("ann", "ann") end)
  it("reports the outcome if the coordinator crashes", function() at_each_step("cho", "ann") end)
  it("reports the outcome to a requester that replaces the crashed coordinator", function()
    at_each_step("bob", "ann")
  end)
  it("continues if an uninvolved member crashes", function() at_each_step("bob", "dee") end)
end)

describe("settings, an interrupted change", function()
  it("completes one round trip after the next view if COMMIT reached one survivor #slow", function()
    each_seed(20, function(seed)
      local g = settings_group.group { seed = seed, names = { "ann", "bob", "cho", "dee" } }
      for _, name in ipairs { "cho", "dee" } do
        -- Header type 5 is COMMIT.
        g.sim:drop { from = "ann", to = name, layer = "settings", type = 5 }
      end
      local ok, view_at
      g.sim:spawn(function() ok = g.cho.stack:set(ACK, { all = true }) end)
      while g.bob.settings.epoch == 0 do g.sim:run "100us" end
      settings_group.kill(g, "ann")
      g.cho:on("view", function(view) view_at = #view.members == 3 and g.sim:now() or view_at end)
      while not view_at do g.sim:run "100us" end
      assert.is_nil(ok)
      assert.equal(0, g.cho.settings.epoch)
      g.sim:run "2100us" -- One round trip at 1 ms latency.
      for _, name in ipairs { "bob", "cho", "dee" } do
        assert.equal(1, g[name].settings.epoch)
        assert.equal("ack", g[name].nakack.retransmission)
      end
      g.sim:run "1s"
      assert.is_true(ok)
      settings_group.assert_consistent(g)
    end)
  end)

  it("fails with 'closed' if the requester closes its channel", function()
    local g = settings_group.group {}
    local result
    g.sim:spawn(function() result = { g.bob.stack:set(ACK, { all = true }) } end)
    g.sim:run "500us"
    g.bob:close()
    g.sim:run "1ms"
    assert.same({ nil, "closed", "the channel is closed" }, result)
  end)
end)

describe("settings during a partition", function()
  it("commits or times out each request, and converges after the partition heals", function()
    each_seed(20, function(seed)
      local g = settings_group.group { seed = seed, with = { fd_all = { timeout = "20s" } } }
      g.sim:spawn(function()
        neap.sleep(seed * 300 .. "us")
        g.sim:partition({ "ann" }, { "bob", "cho" })
      end)
      local outcomes = {}
      for index, name in ipairs(g.names) do
        g.sim:spawn(function()
          local ok, code = g[name].stack:set({ stable = { interval = index .. "s" } },
            { all = true, timeout = "1s" })
          outcomes[#outcomes + 1] = ok and "made" or code
        end)
      end
      g.sim:run "5s"
      g.sim:heal()
      g.sim:run "10s"
      assert.equal(3, #outcomes)
      for _, code in ipairs(outcomes) do assert(code == "made" or code == "timeout", code) end
      settings_group.assert_consistent(g)
      assert.is_true(set_all(g, "cho", { stable = { interval = "9s" } }))
      settings_group.assert_consistent(g)
    end)
  end)

  it("keeps the settings with the highest epoch and coordinator address after a merge", function()
    each_seed(20, function(seed)
      local g = settings_group.group { seed = seed }
      set_all(g, "bob", ACK)
      g.sim:partition({ "ann" }, { "bob", "cho" })
      g.sim:run "8s" -- Each side installs its own view.
      local changes = seed % 3 -- The other side makes one change.
      local ann_wins = changes > 1 or changes == 1 and g.ann.address > g.bob.address
      for n = 1, changes do
        assert.is_true(set_all(g, "ann", { stable = { interval = 10 + n .. "s" } }))
      end
      assert.is_true(set_all(g, "cho", { stable = { interval = "8s" } }))
      g.sim:heal()
      settings_group.await_view(g)
      assert.equal(
        ("nakack.retransmission=ack\nstable.interval=%ds\n"):format(ann_wins and 10 + changes or 8),
        settings_group.assert_consistent(g))
    end)
  end)
end)

describe("settings refuses a change", function()
  it("while the view has a JGroups member", function()
    local g = settings_group.group {}
    local foreign = "01020304-0506-0708-1112-131415161718"
    g.ann.stack.gms:inject_view(table.concat({ g.ann.address, g.bob.address, foreign }, " "))
    g.sim:run "300ms" -- gms waits name_timeout for the new member's name before using the view.
    local ok, code, reason = set_all(g, "ann", { stable = { interval = "5s" } })
    assert.same({ nil, "refused",
      foreign .. ": does not run Neap and cannot apply group settings" },
      { ok, code, reason })
  end)

  it("that exceeds the size of a table or max_queued #slow", function()
    local g = settings_group.group { with = { settings = { max_queued = 1 } } }
    local long = {}
    for index = 1, 6 do
      long["d" .. index] = { from = ("x"):rep(255) }
      for _, name in ipairs(g.names) do
        assert(g[name].stack:insert({ "discard", as = "d" .. index }, { above = "udp" }))
      end
    end
    local function set_at(...)
      local members = { ... }
      return g:call(function() return g.bob.stack:set(long, { members = members }) end)
    end
    assert(set_at("ann", "bob"))
    assert.equal("too big", select(2, set_at "cho"))
    assert.matches("exceed 255 bytes",
      select(3, set_all(g, "bob", { d1 = { from = ("x"):rep(256) } })))
    local codes = {}
    for index = 1, 3 do
      g.sim:spawn(function()
        local committed, problem = g.bob.stack:set({ stable = { interval = index .. "s" } },
          { all = true })
        table.insert(codes, committed and "made" or problem)
      end)
    end
    g.sim:run "1s"
    table.sort(codes)
    assert.same({ "made", "would block", "would block" }, codes)
  end)

  it("before the member has joined", function()
    local sim = neap.sim { seed = 1 }
    local ann = sim:join("g", { stack = "lan", name = "ann" })
    local ok, code = ann.stack:set(ACK, { all = true, wait = false })
    assert.same({ nil, "not joined" }, { ok, code })
  end)
end)

describe("settings at a joiner", function()
  it("warns about entries that it cannot apply and applies the rest", function()
    local g = settings_group.group {}
    set_all(g, "ann", { fd_sock = { connect_timeout = "6s" }, stable = { interval = "5s" } })
    g:join("dee", { stack = neap.stack(function(s)
      return s.extend(settings_group.stack, { "Without fd_sock.", s.remove "fd_sock" })
    end) })
    local warnings = {}
    g.dee:on("warning", function(warning) table.insert(warnings, warning.text) end)
    g.sim:run "3s"
    assert.same({
      "settings: cannot apply a group setting at this member: the stack has no layer called "
        .. "'fd_sock'",
    }, warnings)
    assert.equal(1, g.dee.settings.apply_failures)
    assert.equal("5s", tostring(g.dee.stable.interval))
    assert.is_true(set_all(g, "bob", { stable = { interval = "6s" } }))
    assert.equal(1, #warnings)
    local ok, code, reason = set_all(g, "bob", { fd_sock = { connect_timeout = "7s" } })
    assert.same({ nil, "refused", "dee: the stack has no layer called 'fd_sock'" },
      { ok, code, reason })
  end)
end)

describe("a local parameter change", function()
  it("overrides a group setting until the group sets that parameter again", function()
    local g = settings_group.group {}
    set_all(g, "ann", { stable = { interval = "5s" } })
    g.bob.stable.interval = "6s"
    g.sim:run "1s"
    assert.equal("6s", tostring(g.bob.stable.interval))
    set_all(g, "ann", { nakack = { retransmission = "ack" } })
    assert.equal("6s", tostring(g.bob.stable.interval))
    set_all(g, "ann", { stable = { interval = "5s" } })
    assert.equal("5s", tostring(g.bob.stable.interval))
    settings_group.assert_consistent(g)
  end)

  it("is rejected if it conflicts with a prepared group change", function()
    local g = settings_group.group { latency = "10ms" }
    g.bob.stack:set { stable = { max_bytes = 0 } }
    local ok, reason
    g.sim:spawn(function()
      assert(g.ann.stack:set({ nakack = { retransmission = "ack" } }, { all = true }))
      assert(g.ann.stack:set({ nakack = { retransmission = "nak" } }, { all = true }))
    end)
    for _ = 1, 200 do -- Run until bob has voted for NAK mode but has not received COMMIT.
      g.sim:run "500us"
      if g.bob.settings.validated == 2 and g.bob.settings.epoch == 1 then break end
    end
    assert.equal("ack", g.bob.nakack.retransmission)
    ok, reason = pcall(function() g.bob.stable.interval = 0 end)
    assert.is_false(ok)
    assert.truthy(reason:find("nakack requires a higher layer to provide 'stable'", 1, true),
      reason)
    g.sim:run "1s"
    assert.equal("nak", g.bob.nakack.retransmission)
    settings_group.assert_consistent(g)
  end)
end)

describe("undoing a group change", function()
  it("restores the previous group value, or each member's local value", function()
    each_seed(20, function(seed)
      local g = settings_group.group { seed = seed, loss = seed % 3 / 10 }
      g.cho.stable.interval = "30s"
      set_all(g, "bob", { stable = { interval = "5s" } })
      set_all(g, "bob", { stable = { interval = "6s" }, nakack = { retransmission = "ack" } })
      assert(g:call(function() return g.bob.stack:undo() end))
      assert.equal("stable.interval=5s\n", settings_group.assert_consistent(g))
      assert.equal("nak", g.ann.nakack.retransmission)
      local _, entry = g:call(function() return g.bob.stack:undo() end)
      assert.is_true(entry.undo)
      assert.equal("", settings_group.assert_consistent(g))
      assert.equal("20s", tostring(g.ann.stable.interval))
      assert.equal("30s", tostring(g.cho.stable.interval))
      assert.same({ nil, "refused", "bob has no change to undo" },
        { g:call(function() return g.bob.stack:undo() end) })
      assert.is_true(g.cho.stack:undo()) -- Reverts cho's initial local change.
      assert.equal("20s", tostring(g.cho.stable.interval))
    end)
  end)

  it("is refused if another member has since changed the parameter", function()
    local g = settings_group.group {}
    set_all(g, "bob", { stable = { interval = "5s" } })
    set_all(g, "cho", { stable = { interval = "6s" } })
    assert.same({ nil, "refused", "stable.interval has since been set to 6s by cho" },
      { g:call(function() return g.bob.stack:undo() end) })
    assert.is_true(g:call(function() return g.cho.stack:undo() end))
    assert.is_true(g:call(function() return g.bob.stack:undo() end))
    assert.equal("", settings_group.assert_consistent(g))
  end)
end)
