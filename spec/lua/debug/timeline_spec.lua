-- channel:timeline: the records of each member, how they are merged, and their transfer.

local C = require "neap.base.cdef"
local PRIVATE = require "neap.runtime.private"
local expect = require "support.expect"
local group = require "support.group"
local json = require "neap.base.json"
local keys = require "neap.base.keys"
local merge = require "neap.debug.timeline.merge"
local neap = require "neap"
local ring = require "neap.channel.ring"
local seeds = require "support.seeds"
local transfer = require "neap.debug.timeline.transfer"
local why = require "neap.why"
local writer = require "neap.channel.timeline"

local has, has_in_order, fails = expect.has_all, expect.has_in_order, expect.fails

local function count(text, pattern) return select(2, tostring(text):gsub(pattern, "")) end

local function flood(channel, records)
  for n = 1, records do
    writer.add(channel, "warning", "warning", ("x"):rep(100) .. " w" .. n, { peer = "bob" })
  end
end

describe("the timeline", function()
  local g

  after_each(function() g.sim:close() end)

  it("tells an exclusion and a merge once, in order, long afterwards #slow", function()
    g = group.new {}
    g.sim:partition({ "ann", "bob" }, { "cho" })
    g.sim:run "15s"
    g.sim:heal()
    g.sim:run "10min"
    local text = tostring(g.bob:timeline())
    has_in_order(text, "ann  cho joined; view ann|2 (ann bob cho)", "suspects cho: silent for",
      "ann  excluded cho: silent for", "; view ann|3 (ann bob)", "merged [ann bob] [cho]")
    assert.equal(1, count(text, "excluded cho"))
    assert.equal(1, count(text, "merged"))
    has(why(nil, g.bob), "ann excluded cho", "it has returned", "timeline()")
    g.sim:run "1h"
    assert.equal("nothing is stuck", tostring(why(nil, g.bob)))
  end)

  it("has the reason for an exclusion after the coordinator has crashed", function()
    g = group.new { names = { "ann", "bob", "cho", "dee" } }
    g.sim:cut { from = "cho", to = "dee" }
    g.sim:run "30s"
    g.sim:kill "ann"
    g.sim:kill "dee"
    g.sim:run "30s"
    local timeline = g.bob:timeline { kind = "view" }
    has_in_order(timeline, "ann  excluded dee: the link from cho to dee fails",
      "bob  excluded ann: ", "no records from ann dee: not in the view")
    has(why.suspected("dee", g.bob), "the link from cho to dee fails")
  end)

  it("is suggested by why() for a slow handler that is over, as is comparing the state", function()
    g = group.new {}
    writer.add(g.bob, "warning", "handler_busy", "bob's handlers are busy")
    g.ann:expose("stock", function() return {} end)
    g.sim:run "10min"
    assert.equal("nothing is stuck\n  healed: at bob, 600.0 s ago: bob's handlers are busy\n"
      .. 'Try: timeline()\n     all "stock" -- compares the members', tostring(why(nil, g.ann)))
  end)

  it("tells a leave from an exclusion", function()
    g = group.new {}
    g:leave "cho"
    g.sim:run "5s"
    local timeline = g.bob:timeline()
    assert.equal("cho left; view ann|3 (ann bob)", timeline[#timeline].text)
    assert.same({}, timeline.missing)
  end)

  it("names the author and the members of a change", function()
    g = group.new {}
    g:call(function() return g.cho.stack:set({ stable = { interval = "5s" } }, { all = true }) end)
    g.bob.stack:set { stable = { interval = "4s" } }
    g:join("dee", { stack = "lan" })
    g.sim:run "5s"
    local lines = {}
    for index, entry in ipairs(g.ann:timeline { kind = "setting" }) do
      lines[index] = entry.member .. ": " .. entry.text
    end
    assert.same({
      "cho: stable.interval changed from 20s to 5s at ann bob cho (set for the group)",
      "bob: stable.interval changed from 5s to 4s at bob",
      "dee: stable.interval changed from 20s to 5s at dee (adopted from the group)" }, lines)
  end)

  it("has the errors of handlers, but not the application's log", function()
    g = group.new { message = function(_, name) if name == "bob" then error "disk full" end end }
    g.bob:on("error", function() neap.log.error "private" end)
    for _ = 1, 3 do g.ann:send "x" end
    g.sim:run "1s"
    local timeline = g.ann:timeline { kind = { "error", "info", "warning" } }
    assert.equal(1, #timeline)
    assert.same({ "bob", 3 }, { timeline[1].member, timeline[1].count })
    assert.matches("timeline_spec.lua:%d+: disk full %(3 times until ", tostring(timeline))
  end)

  it("has a map's warning without its key", function()
    g = group.new {}
    g.ann[PRIVATE].dispatcher:warn { text = [[map: bob wrote "a" b" ahead of this host's clock]] }
    assert.equal("map: bob wrote a key ahead of this host's clock",
      g.ann:timeline { kind = "warning" }[1].text)
  end)

  it("has the elections of raft", function()
    g = { sim = neap.sim {} }
    local voters = {}
    for _, name in ipairs { "ann", "bob", "cho" } do
      voters[name] = g.sim:join("g", { stack = "raft", name = name,
        with = { raft = { voters = "ann,bob,cho" } } })
    end
    g.sim:run "5s"
    local leader = voters.ann.raft:status().leader
    g.sim:kill(leader)
    g.sim:run "10s"
    local survivor = voters[leader == "ann" and "bob" or "ann"]
    has_in_order(survivor:timeline { kind = "election" }, leader .. " leads term",
      survivor.raft:status().leader .. " leads term", "no records from " .. leader)
  end)

  it("selects by member, time and kind, and refuses what it does not know", function()
    g = group.new {}
    g.sim:run "1min"
    g.sim:kill "cho"
    g.sim:run "1min"
    assert.equal("nothing is on record", tostring(g.ann:timeline { since = "10s" }))
    assert.same({ cho = "not in the view" },
      g.ann:timeline { since = "1s", member = "cho" }.missing)
    assert.equal(1, #g.ann:timeline { since = "90s", kind = "view", member = "cho" })
    assert.equal(0, #g.ann:timeline { since = "90s", kind = "view", member = g.bob })
    local data = json.decode(g.ann:timeline { kind = "view", member = "cho" }:json())
    assert.same({ 2, "cho" }, { #data.entries, data.missing[1] })
    fails("did you mean 'cho'", g.ann.timeline, g.ann, { member = "chp" })
    fails("did you mean 'view'", g.ann.timeline, g.ann, { kind = "views" })
    fails("must list a kind", g.ann.timeline, g.ann, { kind = {} })
    fails("option 'since'", g.ann.timeline, g.ann, { since = "yesterday" })
  end)

  it("keeps its views and its size in a flood of warnings #slow", function()
    g = group.new {}
    flood(g.ann, 5000)
    local bytes, lists = 0, g.ann[PRIVATE].pointer.owner.timeline.lists
    for kind = 0, C.NEAP_TIMELINE_KINDS - 1 do bytes = bytes + lists[kind].bytes end
    assert.is_true(bytes > 190 * 1024 and bytes <= 200 * 1024)
    assert.equal(3, #ring.read(g.ann, { kind = "view" }))
    has(g.ann:timeline(), " w5000\n", "older records are overwritten at ann, of the kinds: warning")
  end)

  it("does not let a user's layer imitate or displace a view #slow", function()
    neap.layer "noisy" { doc = "Logs.", open = function(self)
      local fields = { event = "departure", peer = "zed", view = "v" }
      for _ = 1, 3000 do self:log("info", "x", fields) end
    end }
    g = group.new {}
    assert(g.ann.stack:insert({ "noisy" }, { above = "gms" }))
    assert.equal(3, #g.ann:timeline { kind = "view" })
    has(g.ann:timeline { kind = "info" }, "ann  noisy: x (")
  end)

  it("finds every member of a merge, whatever its name #slow", function()
    local names = { "a,b", "c;d e" }
    for n = 3, 12 do names[n] = ("member-with-a-long-name-of-a-pod-%02d"):format(n) end
    g = group.new { names = names }
    g.sim:partition({ unpack(names, 1, 11) }, { names[12] })
    g.sim:run "15s"
    g.sim:heal()
    g.sim:run "30s"
    for _, name in ipairs { names[1], names[2], names[11], names[12] } do
      has(g[names[3]]:timeline { member = name, kind = "merge" }, "merged [a,b c;d e member-",
        " more] [" .. names[12] .. "]")
    end
  end)

  it("folds the errors of a handler only if their whole texts are equal", function()
    g = group.new {}
    g.bob:on("error", function() end)
    g.bob:on("message", function(msg) error(msg.body, 0) end)
    local long = ("x"):rep(400)
    for _, body in ipairs { "got 404", "got 503", "got 503", "at 10.0.0.1", "at 10.0.0.2",
      "failed:\n1", "failed:\n2", "failed:\n2", long .. "a", long .. "b", long .. "a" } do
      g.ann:send(body)
    end
    g.sim:run "1s"
    assert.same({ 1, 2, 1, 1, 1, 2, 2, 1 }, keys.pluck(g.ann:timeline { kind = "error" }, "count"))
  end)

  it("folds the warnings of a user's layer only if they are equal", function()
    neap.layer "grumbler" { doc = "Warns.", open = function(self)
      for _, host in ipairs { "10.0.0.1", "10.0.0.2", "10.0.0.1" } do
        self:log("warning", "cannot reach " .. host)
        self:log("warning", ("x"):rep(400) .. host)
      end
    end }
    g = group.new {}
    assert(g.ann.stack:insert({ "grumbler" }, { above = "gms" }))
    assert.same({ 2, 2, 1, 1 }, keys.pluck(g.ann:timeline { kind = "warning" }, "count"))
  end)

  it("folds a warning of Neap whose figures change #slow", function()
    g = group.new {}
    g.sim:set { from = "ann", to = "cho", capacity = "100kB" }
    for _ = 1, 3 do
      g.sim:spawn(function() for _ = 1, 200 do g.ann:send(("x"):rep(10000)) end end)
      g.sim:run "70s"
    end
    local timeline = g.ann:timeline { kind = "warning" }
    assert.equal(1, count(timeline, "holds back"))
    assert.matches("holds back[^\n]*%(3 times until", tostring(timeline))
  end)

  it("has one line for steady loss on all links #slow", function()
    g = group.new { loss = 0.02 }
    for _, name in ipairs(g.names) do
      g.sim:spawn(function() while g[name]:send "x" do neap.sleep "25ms" end end)
    end
    g.sim:run "90s"
    local timeline = g.ann:timeline { kind = "warning" }
    assert.equal(1, #timeline)
    assert.is_true(timeline[1].count > 6)
    assert.matches("^messages are lost on 6 links, most from %a+ to %a+ %d%%", timeline[1].text)
    assert.equal(1, #g.ann:timeline { kind = "warning", member = "cho", since = "1min" })
  end)

  it("has the real time of a handler that is slow for some messages #slow", function()
    g = group.new {}
    g.bob:on("message", function(msg) if msg.body == "slow" then neap.sleep "300ms" end end)
    for round = 1, 24 do
      for _ = 1, 50 do g.ann:send "fast" end
      if round > 8 then g.ann:send "slow" end
      g.sim:run "400ms"
    end
    local timeline = g.ann:timeline { kind = "loop" }
    assert.equal(1, #timeline)
    for _, text in ipairs { timeline[1].text, why(nil, g.ann).summary } do
      has(text, 'the "message" handler at', "takes 300ms per message")
    end
  end)

  it("has the real time of a service that has become slow, although it yields #slow", function()
    g = group.new {}
    local delay = "1ms"
    g.bob:serve("post", function() neap.sleep(delay) end)
    g.sim:spawn(function() repeat until select(2, g.ann:call("bob", "post")) end)
    g.sim:run "5s"
    delay = "150ms"
    g.sim:run "6s"
    for _, text in ipairs { g.ann:timeline { kind = "loop" }, why(nil, g.ann), why(g.bob) } do
      has(text, "the service 'post' at", "takes 150ms per call")
    end
  end)

  describe("after a restart", function()
    local function restart(name)
      g.sim:kill(name)
      g:join(name, { stack = "lan" })
      g.sim:run "20s"
    end

    it("says under every filter whose records are lost", function()
      g = group.new {}
      g:call(function() g.ann.stack:set({ stable = { interval = "5s" } }, { all = true }) end)
      restart "bob"
      for _, filter in ipairs { {}, { kind = "error" }, { member = "cho" }, { since = "1s" } } do
        local notes = g.ann:timeline(filter).notes
        assert.matches("^bob restarted at %S+, so its earlier records are lost$", notes[1])
        assert.equal(1, #notes)
      end
      has(g.ann:timeline { kind = "setting" }[1].text, "at ann cho", "unknown for bob, restarted")
    end)

    it("of all members does not pass for the whole history #slow", function()
      g = group.new {}
      for _, name in ipairs(g.names) do restart(name) end
      has_in_order(g.ann:timeline { kind = "merge" }, "nothing is on record",
        "older than its records, which begin when ann joined", "bob restarted", "cho restarted")
    end)

    it("is told from a member that was excluded and has returned #slow", function()
      g = group.new { stack = "vsync" }
      g.sim:pause "cho"
      g.sim:run "20s"
      g.sim:resume "cho"
      g.sim:run "40s"
      assert.equal(3, #g.ann:view().members)
      assert.same({}, g.ann:timeline().notes)
    end)
  end)

  it("wraps for a terminal, below the start of the text", function()
    g = group.new {}
    writer.add(g.ann, "warning", "warning", ("word "):rep(40))
    local timeline = g.ann:timeline { kind = "warning" }
    local text = getmetatable(timeline).__wrap(timeline, 80)
    assert.equal(3, count(text, "\n" .. (" "):rep(17) .. "word"))
    assert.is_nil(text:find(("[^\n]"):rep(81)))
  end)

  describe("of members in other processes", function()
    -- Makes the tools take only ann for a local member, so that they use the network.
    local function timeline_at_ann(options)
      local world = g.sim.world
      return g:call(function()
        world.is_sim, world.list_channels = false, function() return { g.ann } end
        local _, timeline = pcall(g.ann.timeline, g.ann, options)
        world.is_sim, world.list_channels = true, nil
        return timeline
      end)
    end

    before_each(function() g = group.new {} end)

    it("is fetched in pages #slow", function()
      flood(g.bob, 2000)
      local expected = #ring.read(g.bob, { kind = "warning" })
      assert.is_true(expected > 1000)
      assert.equal(expected, #timeline_at_ann { kind = "warning" })
    end)

    it("does not depend on their clocks", function()
      g.bob:serve("neap.look", function()
        return { now = 9e17, incomplete = {}, records = {
          { number = 1, time = 9e17 - 2e9, kind = "loop", event = "x", text = "blocked" } } }
      end)
      local timeline = timeline_at_ann { kind = "loop" }
      assert.near(2, timeline.now - timeline[1].time, 0.01)
    end)

    it("names those that do not answer, or are older", function()
      g.sim:pause "bob"
      g.cho:serve("neap.look", function()
        error('remote inspection: expected a path such as "nakack", got table', 0)
      end)
      g.cho:on("error", function() end)
      has(timeline_at_ann(), "cho joined", "no records from bob: no answer within 2s",
        "no records from cho: cho runs an older version")
    end)

    it("survives hostile replies", function()
      local function page(record, has_more)
        return { now = 1, incomplete = { "\27[2J" }, records = { record }, has_more = has_more }
      end
      local record = { number = 1, time = 2 ^ 62, kind = "\27", event = "departure", by = "\27[H",
        view = "\n", peer = "\27]0;", action = "excluded", text = ("\27[2J"):rep(1e5) }
      local valid, reply = page(record), nil
      g.bob:serve("neap.look", function() return reply end)
      for _, hostile in ipairs { 5, {}, page "x", page { number = 0 / 0 }, page(record, true),
        { now = -1, incomplete = {}, records = {} }, valid } do
        reply = hostile
        local text = tostring(timeline_at_ann())
        has(text, "cho joined")
        assert.is_nil(text:find "\27")
        assert.is_true(#text < 5000)
        local is_valid = hostile == valid
        assert.equal(not is_valid, text:find "no records from bob: invalid reply" ~= nil)
      end
    end)

    it("leaves no memory behind #once #slow", function()
      local function heap_after(calls)
        for _ = 1, calls do timeline_at_ann() end
        g.sim:run "1min"
        for _ = 1, 2 do collectgarbage() end
        return collectgarbage "count"
      end
      jit.off() -- Compiled traces count as heap.
      finally(jit.on)
      local before = heap_after(20)
      assert.near(before, heap_after(200), 40)
    end)
  end)
end)

it("merges records with any events and fields", function()
  local events = { "join", "view", "arrival", "merge", "departure", "decision", "suspect",
    "loop_blocked", "setting", "trial", "leader", "state_begin", "lossy_link", "other" }
  local values = { "", "a,b", "|", "%s", "excluded", "group", "inherited", "1e999", "nan", "-1" }
  seeds.each(5, function(seed)
    math.randomseed(seed)
    local function pick(list) return list[math.random(#list)] end
    local sources = {}
    for index, name in ipairs { "a", "b" } do
      local records = {}
      for number = 1, 200 do
        records[number] = { number = number, time = math.random(1e3) * 1e9, kind = pick(ring.KINDS),
          event = pick(events), text = pick(values) }
        for _ = 1, 8 do records[number][pick(ring.FIELDS)] = pick(values) end
      end
      sources[index] = { name = name, records = {}, offset = 0 }
      transfer.read_page(sources[index], { now = 1e12, records = records, incomplete = {} })
    end
    local entries = merge.entries(sources, 0)
    assert.is_true(#entries > 100)
    for index, entry in ipairs(entries) do
      assert.is_true(entry.time >= entries[math.max(index - 1, 1)].time)
      assert.is_string(merge.entry_text(entry))
    end
  end)
end)
