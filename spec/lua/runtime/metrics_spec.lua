-- The metrics text: names, values, labels and escaping. See also spec/system/metrics_spec.lua.

local C = require "neap.base.cdef"
local checkers = require "neap.stack.checkers"
local ffi = require "ffi"
local neap = require "neap"
local prometheus = require "support.prometheus"

local function ignore() end

describe("neap.metrics.text", function()
  local sim

  before_each(function() sim = neap.sim { seed = 1 } end)
  after_each(function() sim:close() end)

  local function join(name, stack, group)
    return sim:join(group or "g",
      { stack = stack or "lan", name = name, on = { message = ignore } })
  end

  local function all_text()
    local text
    sim:spawn(function() text = neap.metrics.text() end)
    sim:run "1ms"
    return text
  end

  -- Returns a sample of one channel. `labels` are those that follow `group` and `member`.
  local function sample(channel, name, labels)
    local series = ('neap_%s{group="g",member="%s"%s}'):format(name, channel.name, labels or "")
    return prometheus.parse(neap.metrics.text(channel))[series]
  end

  local function stack_with(layer, parameters)
    return neap.stack(function(s) return s.stack "t" { "Test.", layer(parameters), s.udp {} } end)
  end

  it("reports the state of the channel", function()
    local ann = join "ann"
    assert.equal(0, sample(ann, "channel_joined"))
    assert.equal(0, sample(ann, "channel_view_members"))
    assert.equal(0, sample(ann, "channel_is_coordinator"))
    sim:run "3s"
    local bob = sim:join("g", { stack = "lan", name = "bob" }) -- Takes no messages.
    sim:run "3s"
    assert.equal(1, sample(ann, "channel_joined"))
    assert.equal(2, sample(bob, "channel_view_members"))
    assert.equal(1, sample(bob, "channel_view_number"))
    assert.equal(1, sample(ann, "channel_is_coordinator"))
    assert.equal(0, sample(bob, "channel_is_coordinator"))
    ann:send(("x"):rep(5000))
    sim:run "1s"
    assert.equal(0, sample(ann, "channel_undelivered_bytes"))
    assert.is_true(sample(bob, "channel_undelivered_bytes") >= 5000)
  end)

  it("counts the unreliable messages that a full receive queue drops", function()
    local ann, bob = join("ann", "bare"), sim:join("g", { stack = "bare", name = "bob" })
    local body = ("x"):rep(50000)
    for _ = 1, sample(bob, "channel_undelivered_limit_bytes") / #body + 10 do
      ann:send(body)
      sim:run "5ms"
    end
    assert.is_true(sample(bob, "channel_dropped_messages_total") >= 9)
    assert.equal(0, sample(ann, "channel_dropped_messages_total"))
  end)

  it("uses base units and represents every type of attribute", function()
    local ann = join "ann"
    sim:run "3s"
    ann:send "hello"
    sim:run "1s"
    assert.equal(ann.nakack.sent, sample(ann, "nakack_sent_total"))
    assert.equal(ann.udp.bytes_sent, sample(ann, "udp_bytes_sent_total"))
    assert.equal(60000, sample(ann, "frag_frag_size_bytes"))
    assert.equal(0, sample(ann, "frag_partial_bytes"))
    assert.equal(0.4, sample(ann, "mfc_min_threshold"))
    assert.equal(1, sample(ann, "gms_use_delta_views"))
    local text = neap.metrics.text(ann)
    assert.matches('\nneap_fd_all_interval_seconds{group="g",member="ann"} NaN\n', text, 1, true)
    assert.matches("# HELP neap_gms_members Number of members in the current view.\n"
      .. "# TYPE neap_gms_members gauge\n", text, 1, true)
    assert.matches("# TYPE neap_nakack_sent_total counter\n", text, 1, true)
    assert.matches('\nneap_build_info{version="%d+%.[%d.]+"} 1\n', text)
    assert.not_matches("neap_gms_view_info", text)
    assert.not_matches("neap_udp_version", text)
  end)

  it("follows parameter changes", function()
    local ann = join "ann"
    sim:run "3s"
    assert.equal(1, sample(ann, "nakack_retransmission", ',value="nak"'))
    ann.nakack.xmit_interval = "250ms"
    ann.nakack.retransmission = "ack"
    assert.equal(0.25, sample(ann, "nakack_xmit_interval_seconds"))
    assert.equal(0, sample(ann, "nakack_retransmission", ',value="nak"'))
    assert.equal(1, sample(ann, "nakack_retransmission", ',value="ack"'))
  end)

  it("covers all open channels, or the one that is given", function()
    local ann, bob = join "ann", join("bob", "state", "h")
    local ann_series = 'neap_channel_joined{group="g",member="ann"}'
    local bob_series = 'neap_channel_joined{group="h",member="bob"}'
    sim:run "3s"
    local samples = prometheus.parse(all_text())
    assert.same({ 1, 1 }, { samples[ann_series], samples[bob_series] })
    assert.is_nil(prometheus.parse(neap.metrics.text(ann))[bob_series])
    bob:close()
    assert.not_matches("bob", all_text())
    ann:close()
    assert.same({ neap_build_info = "gauge" }, (select(2, prometheus.parse(all_text()))))
  end)

  it("keeps two members with one name apart, also when the first closes", function()
    local first = join "ann"
    sim:run "3s"
    join "ann"
    sim:run "3s"
    local plain = 'neap_channel_is_coordinator{group="g",member="ann"}'
    local second = 'neap_channel_is_coordinator{group="g",member="ann",member_instance="1"}'
    local samples = prometheus.parse(all_text())
    assert.same({ 1, 0 }, { samples[plain], samples[second] })
    first:close()
    samples = prometheus.parse(all_text())
    assert.is_nil(samples[plain])
    assert.is_number(samples[second])
    join "ann"
    assert.equal(0, prometheus.parse(all_text())[plain])
  end)

  it("keeps two instances of one layer class apart", function()
    local ann = join("ann", neap.stack(function(s)
      return s.stack "t" { "Test.", s.delay { up = "1ms" }, s.delay { as = "slow", up = "2s" },
        s.udp {} }
    end))
    assert.equal(0.001, sample(ann, "delay_up_seconds"))
    assert.equal(2, sample(ann, "delay_up_seconds", ',layer="slow"'))
  end)

  it("escapes label values and help texts #slow", function()
    local layer = neap.layer "odd" { doc = "Test.", attrs = {
      neap.param { "note", default = 1, doc = 'Line "one"\nand \\ two \255.' },
    } }
    local ann = join("é\237\160\128\192\128\226\130", stack_with(layer, {}), 'g"\\\n')
    local text = neap.metrics.text(ann)
    assert.matches([[# HELP neap_odd_note Line "one"\nand \\ two %FF.]], text, 1, true)
    assert.equal(1, prometheus.parse(text)[
      [[neap_odd_note{group="g\"\\\n",member="é%ED%A0%80%C0%80%E2%82"}]]])
    prometheus.lint(text, pending)
  end)

  it("keeps the names of a Lua layer, except for invalid characters #slow", function()
    local function gauge(name, unit) return neap.gauge { name, unit = unit, doc = "Test." } end
    local layer = neap.layer "counter" { doc = "Test.",
      attrs = {
        neap.counter { "seen", doc = "First." }, neap.counter { "seen_total", doc = "Second." },
        neap.counter { "busy_total", unit = "ns", doc = "" },
        gauge "queueLength", gauge "retry_count", gauge "total", gauge "lag_ms", gauge "a-x:y",
        gauge "in_kibibytes", gauge "age_hours",
        gauge("wait_ns", "ns"), gauge("bytes", "bytes"), gauge(("long_"):rep(80), "ns"),
      },
      open = function(self) self.seen, self.seen_total, self.wait_ns = 7, 8, 1500 end,
    }
    local ann = join("ann", stack_with(layer, {}))
    for name, value in pairs { seen_total = 7, busy_total_seconds_total = 0, queueLength = 0,
      retry_count = 0, total = 0, lag_ms = 0, a_x_y = 0, wait_ns_seconds = 1.5e-6,
      bytes = 0, in_kibibytes = 0, age_hours = 0 } do
      assert.equal(value, sample(ann, "counter_" .. name), name)
    end
    prometheus.lint(neap.metrics.text(ann), pending, true)
  end)

  it("has a distinct, valid metric for every attribute of every built-in layer #slow", function()
    local raft = neap.stack(function(s) return s.extend("raft", { s.raft { voters = "ann" } }) end)
    local CHECKED_STACKS = { check_fifo = "lan", check_sealed = "secure", check_raft = raft }
    local DISCOVERY = { tcpping = { initial_hosts = "localhost" }, mping = {},
      dns_ping = { dns_query = "members.test" }, file_ping = { location = "/members" } }
    local expected, index = 0, 0
    while C.neap_classes[index] ~= nil do
      local class, at = C.neap_classes[index], 0
      while class.attrs ~= nil and class.attrs[at].name ~= nil do
        local attr = class.attrs[at]
        local is_member = attr.unit ~= nil and ffi.string(attr.unit) == "member"
        if attr.type ~= C.NEAP_TEXT or is_member then expected = expected + 1 end
        at = at + 1
      end
      local name = ffi.string(class.name)
      index = index + 1
      local stack = name:find "^check_" and checkers.add_to(CHECKED_STACKS[name] or "total")
        or name == "raft" and raft
      join(name, stack or neap.stack(function(s)
        if name == "fifo" then return s.stack "t" { "Test.", s.fifo {}, s.udp {} } end
        if DISCOVERY[name] then
          return s.extend("tcp", { "Test.", s.replace("tcpping", s[name](DISCOVERY[name])) })
        end
        local is_fault = name:find "^d" or name == "shuffle"
        return s.extend("state", { "Test.", is_fault and s.before("udp", s[name] {}) or nil })
      end), name)
    end
    local text = all_text()
    for name, type in pairs(select(2, prometheus.parse(text))) do
      assert.is_nil(prometheus.unconventional_word(name, type), name)
      if not name:find "^neap_channel_" and name ~= "neap_build_info" then
        expected = expected - 1
      end
    end
    assert.equal(0, expected)
    prometheus.lint(text, pending)
  end)

  it("has counters that never decrease under loss, a partition and a crash #slow", function()
    local members = { join("ann", "state"), join("bob", "state"), join("cho", "state") }
    local previous = {}
    local function run(steps)
      for _ = 1, steps do
        for _, member in ipairs(members) do
          member:send "multicast"
          member:send("unicast", { to = "ann" })
        end
        sim:run "2s"
        for series, value in pairs((prometheus.parse(all_text()))) do
          if series:find "_total{" then assert(value >= (previous[series] or 0), series) end
          previous[series] = value
        end
      end
    end
    sim:run "5s"
    sim:set { loss = 0.1 }
    run(3)
    sim:partition({ "ann", "bob" }, { "cho" })
    run(25)
    sim:heal()
    run(15)
    sim:kill(table.remove(members))
    run(3)
    assert.is_true(previous['neap_gms_merges_total{group="g",member="ann"}'] > 0)
  end)

  it("has every metric that the guide names", function()
    local guide = require("neap.base.fs").read_file "examples/guides/09-services.md"
    local ann = join "ann"
    ann:expose("orders", function() return 7 end)
    sim:spawn(function() ann:call("ann", "quote") end)
    sim:run "1ms"
    local _, types = prometheus.parse(neap.metrics.text(ann))
    -- Only a real process has these; see spec/system/status_spec.lua.
    local real_only = { neap_channel_loop_lag_seconds = true, neap_channel_lua_heap_bytes = true }
    for name in guide:match("\n## Exporting metrics\n(.*)"):gmatch "neap_%l[%l_]+" do
      assert(types[name:gsub("_sum$", "")] or types[name] or real_only[name], name)
    end
  end)

  it("rejects invalid arguments", function()
    local ann = join "ann"
    assert.error_matches(function() neap.metrics.text {} end, "expected a channel, got table")
    assert.error_matches(neap.metrics.text, "metrics.text: must be called inside neap.run")
    ann:close()
    assert.error_matches(function() neap.metrics.text(ann) end, "metrics.text: ann is closed")
    sim:spawn(function() neap.metrics.serve() end)
    assert.error_matches(function() sim:run "1ms" end, "not available in a simulation")
  end)
end)
