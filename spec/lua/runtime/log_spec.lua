-- The log: its records, formats, rate limits, sinks and defaults.

local build = require "support.build"
local dkjson = require "dkjson"
local has = require("support.expect").has_all
local neap = require "neap"

local records, lines

local function collect(line, record)
  table.insert(lines, line)
  table.insert(records, record)
end

-- Lists the records with this event, optionally only those of one member.
local function logged(event, member)
  local found = {}
  for _, record in ipairs(records) do
    if record.event == event and (member or record.member) == record.member then
      table.insert(found, record)
    end
  end
  return found
end

local function last(event, member)
  return assert(table.remove(logged(event, member)), table.concat(lines, "\n"))
end

local function start(names, stack)
  local sim, group = neap.sim { seed = 1, latency = "1ms" }, {}
  for name in names:gmatch "%S+" do
    group[name] = sim:join("g", { stack = stack or "lan", name = name,
      on = { message = function() end } })
    sim:run "3s"
  end
  return sim, group
end

local function stack_with(layer)
  return neap.stack(function(s) return s.extend("bare", { s.before("udp", layer {}) }) end)
end

-- Runs a script with `neap run`. `before` and `after` are parts of the shell command.
local function run(before, source, after)
  local path = build.write("log.lua", 'local neap = require "neap"\n' .. source)
  return build.run(("env -u NEAP_LOG %s $LIMIT %s run %s %s"):format(before, build.neap, path,
    after or ""))
end

describe("the log", function()
  before_each(function()
    records, lines = {}, {}
    neap.log.configure { level = "info", sink = collect }
  end)
  after_each(function()
    neap.log.configure { level = false, format = false, rate_limit = false, sink = false }
  end)

  describe("of a group", function()
    it("names the member that holds up a flush, and only the views that are delivered #slow",
      function()
      local sim, group = start("ann bob cho", "total")
      local views = #logged("view", "ann")
      for _, channel in pairs(group) do channel.fd_all.timeout = "1min" end
      sim:pause "cho"
      sim:spawn(function() group.ann:flush_group() end)
      sim:run "20s"
      has(last("warning", "bob").text, "flush: cho has held up the flush of view ann|3")
      has(last("view", "ann").text, "cho left", "it has held up a flush")
      assert.equal(views + 1, #logged("view", "ann"))
      sim:close()
    end)

    it("has each member's join and views, in virtual time", function()
      local _, group = start "ann bob cho"
      assert.equal(group.bob.address, last("join", "bob").address)
      local view = last("view", "bob")
      assert.matches("^1970%-01%-01T00:00:06%.%d%d%dZ$", view.time)
      assert.same({ time = view.time, level = "info", group = "g", member = "bob", event = "view",
        text = "cho joined", view = "ann|2", size = 3, members = "ann,bob,cho", joined = "cho" },
        view)
    end)

    it("has the decisions of joins and graceful leaves only at the level debug", function()
      neap.log.configure { level = "debug" }
      local sim, group = start "ann bob cho dee"
      group.dee:leave { wait = false }
      sim:run "3s"
      group.ann:leave { wait = false }
      sim:run "3s"
      sim:kill "bob"
      sim:run "3s"
      local seen = {}
      for _, record in ipairs(logged "decision") do seen[record.text] = record.level end
      for _, text in ipairs { "admitted: join requested", "leaving: requested by the application",
        "removed: leave requested", "replaced_as_coordinator: leave requested" } do
        assert.equal("debug", seen[text], text)
      end
      assert.equal("info", seen["replaced_as_coordinator: suspected of failure"])
    end)

    it("explains a graceful leave as far as each member knows", function()
      local sim, group = start "ann bob cho"
      group.cho:leave { wait = false }
      sim:run "3s"
      assert.equal("cho left (leave requested)", last("view", "ann").text)
      assert.equal("cho left (the coordinator ann logs the reason)",
        last("view", "bob").text)
      assert.same({ 1, 1, 0 }, { #logged("leave", "cho"), #logged("close"), #logged "suspect" })
    end)

    it("names the detector of a crash at every member", function()
      local sim = start "ann bob cho"
      sim:kill "cho"
      sim:run "3s"
      for _, name in ipairs { "ann", "bob" } do
        assert.equal("cho", last("suspect", name).peer)
        has(last("view", name).text, "cho left (suspected by fd_sock: its connection")
      end
    end)

    it("has a suspicion's retraction, and then forgets its reason", function()
      local sim, group = start "ann bob cho"
      group.bob.stack.fd_all.timeout = "4s"
      sim:pause "cho"
      while #logged "suspect" == 0 do sim:run "100ms" end
      sim:resume "cho"
      sim:run "5s"
      assert.matches("^silent for", last("suspect", "bob").text)
      assert.equal("cho", last("unsuspect", "bob").peer)
      group.cho:leave { wait = false }
      sim:run "3s"
      has(last("view", "bob").text, "the coordinator ann logs the reason")
    end)

    it("has a partition and the parts of the merge, and forgets the suspicions", function()
      local sim, group = start "ann bob cho"
      sim:partition({ "ann", "bob" }, { "cho" })
      sim:run "1min"
      has(last("view", "ann").text, "cho left (suspected by fd_all: silent for")
      sim:heal()
      sim:run "2min"
      for _, name in ipairs { "ann", "bob", "cho" } do
        assert.equal("merged [ann,bob] [cho]", last("merge", name).text)
      end
      group.cho:leave { wait = false }
      sim:run "3s"
      has(last("view", "bob").text, "the coordinator ann logs the reason")
    end)

    it("has local and group-wide setting changes", function()
      local sim, group = start "ann bob"
      group.bob.stack.fd_all.timeout = "20s"
      sim:spawn(function()
        assert(group.bob.stack:set({ fd_all = { timeout = "30s" } }, { all = true }))
      end)
      sim:run "3s"
      local own, shared = logged("setting", "bob")[1], last("setting", "ann")
      assert.same({ "fd_all", "timeout", "8s", "20s", "bob", "local" },
        { own.layer, own.parameter, own.old, own.new, own.by, own.scope })
      assert.same({ "fd_all.timeout changed from 8s to 30s", "bob", "group" },
        { shared.text, shared.by, shared.scope })
    end)

    it("has changes of layers", function()
      local sim, group = start "ann"
      assert(group.ann.stack:insert("drop", { above = "udp" }))
      sim:run "1ms"
      local record = last("layer_change", "ann")
      assert.same({ "inserted drop {} above udp", "drop", "ann", "local" },
        { record.text, record.layer, record.by, record.scope })
    end)

    it("has a refused join and a rejoin", function()
      local sim, group = start "ann"
      group.ann.stack.gms.max_members = 1
      sim:join("g", { stack = "lan", name = "bob" })
      sim:run "3s"
      has(last("join_failed", "bob").text, "the group is full")
      local restart = neap.layer "restart" { doc = "Rejoins.", each_down = function(self)
        self:event_up("rejoin", { reason = "a test" })
      end }
      sim, group = start("cho", stack_with(restart))
      group.cho:send "x"
      sim:run "1s"
      assert.equal("a test", last("rejoin", "cho").text)
      assert.equal(2, #logged("join", "cho"))
    end)

    it("has state transfers", function()
      local sim, group = start("ann bob", "state")
      group.bob:on("state", function() end)
      sim:spawn(function()
        assert.is_nil(group.bob:get_state())
        group.ann:on("state_request", function() return "state" end)
        assert(group.bob:get_state())
      end)
      sim:run "30s"
      assert.equal("bob", last("state_request", "ann").peer)
      assert.equal("ann", last("state_begin", "bob").peer)
      assert.same({ 1, 1 }, { #logged("state_failed", "bob"), #logged("state_end", "bob") })
    end)

    it("has bad packets once in 10 seconds, with their total", function()
      local sim = start "ann"
      local from
      for _ = 1, 150 do
        from = sim:inject { from = "eve", to = "ann", bytes = "x" }
        sim:run "100ms"
      end
      local bad = logged "bad_packet"
      assert.same({ 2, 1, 101 }, { #bad, bad[1].total, bad[2].total })
      assert.same({ "warning", "short", from }, { bad[1].level, bad[1].reason, bad[1].from })
    end)

    it("has the malformed messages of a layer once a second", function()
      local picky = neap.layer "picky" { doc = "Rejects everything.",
        attrs = { neap.counter { "malformed", doc = "Rejected messages." } },
        each_down = function(self) self.malformed = self.malformed + 1 end }
      local sim, group = start("ann", stack_with(picky))
      for _ = 1, 25 do
        group.ann:send "x"
        sim:run "100ms"
      end
      assert.equal(3, #logged "bad_message")
      assert.same({ "picky", 21 }, { last("bad_message").layer, last("bad_message").total })
    end)

    it("has the records, warnings and failure of a layer, outside its handlers", function()
      local in_handler = false
      neap.log.configure { sink = function(line, record)
        record.in_handler = in_handler
        collect(line, record)
      end }
      local noisy = neap.layer "noisy" { doc = "Logs.", each_down = function(self)
        in_handler = true
        self:log("info", "seen", { count = 2 })
        self:log("debug", "hidden")
        self:warn "careful"
        neap.log.info "from a layer"
        in_handler = false
        self:log("loud", "x")
      end }
      local sim, group = start("ann", stack_with(noisy))
      group.ann:send "x"
      assert.has_error(function() sim:run "1s" end)
      local seen = last("layer", "ann")
      assert.same({ "seen", 2, "noisy", "g" }, { seen.text, seen.count, seen.layer, seen.group })
      assert.equal("from a layer", last("app").text)
      has(last("layer_failed", "ann").text, "the level must be error, warning, info or debug")
      has(last("unhandled_error", "ann").text, "layer noisy stopped its stack")
      for _, record in ipairs(records) do assert.is_false(record.in_handler) end
    end)

    it("does not change a simulation", function()
      local function hash(level)
        neap.log.configure { level = level }
        local sim, group = start "ann bob cho"
        sim:partition({ "ann" }, { "bob", "cho" })
        sim:run "1min"
        sim:heal()
        group.bob:send "x"
        sim:run "2min"
        return { sim:hash(), tonumber(sim.world.pointer.turn), sim.world.items_taken }
      end
      local silent = hash "off"
      assert.same({}, records)
      assert.same(silent, hash "debug")
      assert.is_true(#logged "merge" > 0)
    end)
  end)

  describe("format", function()
    it("is a line of text with escapes", function()
      neap.log.info("a\nb\27[0m\0\255\194\155é\\", { n = 2 ^ 53, on = true, s = 'x "y"', e = "" })
      assert.equal([[info app: a\nb\u001b[0m\ufffd\ufffd\u009bé\\ e="" n=9007199254740992 ]]
        .. [[on=true s="x \"y\""]],
        lines[1]:match "^%d+%-%d%d%-%d%dT%d%d:%d%d:%d%d%.%d%d%dZ (.*)")
    end)

    it("has the wall-clock time in UTC", function()
      local before = os.date "!%Y-%m-%dT%H:%M:%S"
      neap.log.info "x"
      local time = records[1].time:sub(1, #before)
      assert.is_true(before <= time and time <= os.date("!%Y-%m-%dT%H:%M:%S", os.time() + 1))
    end)

    it("is JSON with typed fields", function()
      neap.log.configure { format = "json" }
      neap.log.warning('"é"\t', { event = "e", n = -1.5, on = false, s = "1", huge = math.huge })
      assert.same({ time = records[1].time, level = "warning", event = "e", text = '"é"\t',
        n = -1.5, on = false, s = "1", huge = "inf" }, (dkjson.decode(lines[1])))
      assert.same(records[1], (dkjson.decode(lines[1])))
    end)

    it("replaces invalid UTF-8", function()
      for _, bytes in ipairs { "\192\128", "\237\160\128", "\244\144\128\128", "\226\130" } do
        neap.log.info(bytes)
        assert.equal(("\\ufffd"):rep(#bytes), lines[#lines]:match "app: (.*)")
      end
    end)

    it("stays valid JSON of bounded size for any bytes #slow", function()
      neap.log.configure { format = "json", rate_limit = 0 }
      for byte = 0, 255 do
        local text, fields = (string.char(byte) .. "é"):rep(byte * 20), {}
        for index = 1, 7 do
          fields["s" .. index .. ("x"):rep(byte)], fields["s" .. index] = text, -2 ^ 53
        end
        neap.log.info(text, fields)
        local line = lines[#lines]
        assert.is_true(#line < 4096)
        assert.is_nil(line:gsub("é", ""):find "[^ -~]")
        assert.equal("app", dkjson.decode(line).event)
      end
      assert.matches("%.%.%.$", dkjson.decode(lines[#lines]).text)
    end)
  end)

  describe("rate limit", function()
    local function flood(sim, count)
      sim:spawn(function() for _ = 1, count do neap.log.info "flood" end end)
      sim:run "1s"
    end

    it("suppresses one kind, and reports the count after the interval", function()
      local sim = start "ann"
      flood(sim, 5000)
      sim:join("g", { stack = "lan", name = "bob" })
      sim:run "3s"
      assert.same({ 100, 1, 0 }, { #logged "app", #logged "view", #logged "log_suppressed" })
      sim:run "10s"
      assert.same({ "app", 4900 }, { last("log_suppressed").kind, last("log_suppressed").count })
      flood(sim, 101)
      assert.equal(200, #logged "app")
      sim:close()
      assert.equal(1, last("log_suppressed").count)
    end)

    it("holds while there are more kinds than it can track", function()
      neap.log.configure { rate_limit = 2 }
      local sim = neap.sim {}
      sim:spawn(function()
        for index = 1, 500 do
          for _ = 1, 3 do neap.log.info "flood" end
          neap.log.info("rare", { event = "kind" .. index })
        end
      end)
      sim:run "1s"
      assert.same({ 2, 502 }, { #logged "app", #records })
      sim:close()
    end)
  end)

  describe("sink", function()
    it("has a bounded queue", function()
      neap.log.configure { rate_limit = 0 }
      local chatty = neap.layer "chatty" { doc = "Logs.", each_down = function(self)
        for _ = 1, 1500 do self:log("info", "x") end
      end }
      local sim, group = start("ann", stack_with(chatty))
      group.ann:send "x"
      sim:run "1s"
      assert.same({ 1024, 476 }, { #logged "layer", last("log_dropped").count })
    end)

    it("gets the records of a real member, and those around neap.run #real", function()
      neap.log.info "before"
      neap.run(function()
        assert(neap.join("log", { stack = "bare", name = "ann" }))
        neap.log.info "inside"
        neap.stop()
      end)
      neap.log.info "after"
      local seen = {}
      for index, record in ipairs(records) do
        seen[index] = record.event == "app" and record.text or record.event
      end
      assert.same({ "before", "join", "inside", "leave", "close", "after" }, seen)
    end)

    it("may raise, log and try to yield #real #slow", function()
      -- With the JIT on, the sink could also get the warning of a faulty LuaJIT.
      local text, code = run("NEAP_LUAJIT=-joff", [[
        neap.log.configure { sink = function(_, record)
          neap.log.info "inner"
          if record.text == "one" then error("boom", 0) end
          neap.sleep "1ms"
        end }
        neap.run(function()
          neap.spawn(neap.log.info, "one")
          neap.spawn(neap.log.info, "two")
          neap.sleep "20ms"
        end)]])
      assert.equal(0, code, text)
      assert.matches("^info app: inner\ninfo app: one\nerror sink_failed: boom\n"
        .. "info app: inner\ninfo app: two\nerror sink_failed: [^\n]*\n$", (text:gsub("%S+Z ", "")))
    end)
  end)

  it("renames the fields whose names are reserved", function()
    neap.log.info("x", { group = "a", group_ = "b", level = 7 })
    local record = last "app"
    assert.same({ "a", "b", 7, "info" },
      { record.group__, record.group_, record.level_, record.level, record.group })
  end)

  it("rejects invalid arguments", function()
    local function fails(expected, f, ...) has(select(2, pcall(f, ...)), expected) end
    fails("log.debug: a field name must", neap.log.debug, "disabled level", { ["a b"] = 1 })
    fails("unknown level 'warn' (did you mean 'warning'?)", neap.log.configure, { level = "warn" })
    fails("unknown format 'xml'", neap.log.configure, { format = "xml" })
    fails("unknown option 'levle'", neap.log.configure, { levle = "info" })
    fails("'sink' must be a function", neap.log.configure, { sink = io.stdout })
    for _, limit in ipairs { -1, 0.5, 2 ^ 32, "1" } do
      fails("'rate_limit' must be an integer", neap.log.configure, { rate_limit = limit })
    end
    fails("log.info: the text must be a string, got nil", neap.log.info)
    fails("the fields must be a table", neap.log.error, "x", "y")
    fails("a field name must consist of", neap.log.info, "x", { ["a b"] = 1 })
    fails("the field 'event' must be a string", neap.log.info, "x", { event = 1 })
    fails("at most 15 fields", neap.log.info, "x", { ("x"):rep(16):byte(1, 16) })
  end)
end)

describe("the log on standard error #real #once", function()
  local LEVELS = [[
    for _, level in ipairs { "debug", "info", "warning" } do neap.log[level] "real" end
    local sim = neap.sim {}
    sim:spawn(neap.log.error, "simulated")
    sim:run "1s"]]

  local function output(environment, source)
    return (run(environment, source or LEVELS):gsub("%S+Z ", ""):gsub(" app:", ""))
  end

  it("has a default level, which the environment and then the program override #slow", function()
    assert.equal("info real\nwarning real\n", output "")
    assert.equal("warning real\nerror simulated\n", output "NEAP_LOG=warning")
    assert.equal("debug real\ninfo real\nwarning real\n", output "NEAP_LOG=debug,off")
    assert.equal("", output("NEAP_LOG=debug", 'neap.log.configure { level = "off" }' .. LEVELS))
    local json = run("NEAP_LOG=warning,off NEAP_LOG_FORMAT=json", LEVELS)
    assert.equal("real", dkjson.decode(json).text)
    assert.matches("^%S+ warning app: real\n$", (build.script("log.lua",
      'require("ffi").cdef "int unsetenv(const char *);" require("ffi").C.unsetenv "NEAP_LOG"\n'
      .. 'local neap = require "neap"\n' .. LEVELS)))
  end)

  it("has the records of luv callbacks #slow", function()
    assert.equal("info tick\n", output("", [[
      local timer = require("luv").new_timer()
      neap.run(function()
        neap.await(function(resume)
          timer:start(1, 0, function()
            neap.log.info "tick"
            timer:close(resume)
          end)
        end)
      end)]]))
  end)

  it("is printed once, by the REPL, while that is open #slow", function()
    local text = run("", 'neap.run(function() neap.repl() neap.log.info "after" end)',
      [[2>/dev/null <<'END'
require("neap").log.info "during"
END]])
    assert.equal(1, select(2, text:gsub("info app: during", "")), text)
    assert.is_nil(text:find "after")
  end)

  it("rejects an invalid environment #slow", function()
    assert.same({ "neap run: NEAP_LOG must be off, error, warning, info or debug, optionally "
      .. "followed by a comma and the level for simulations, got 'all'\n", 2 },
      { run("NEAP_LOG=all", "") })
    has(run("NEAP_LOG_FORMAT=xml", ""), "NEAP_LOG_FORMAT must be text or json, got 'xml'")
  end)

  -- The script makes its standard error a pipe of which it holds the other end.
  local PIPE = [[
    local ffi = require "ffi"
    ffi.cdef "int pipe(int *), dup2(int, int), close(int); long read(int, void *, size_t);"
    local fds, buffer = ffi.new "int[2]", ffi.new("char[?]", 2 ^ 21)
    assert(ffi.C.pipe(fds) == 0 and ffi.C.dup2(fds[1], 2) == 2)
    local function read() return ffi.string(buffer, ffi.C.read(fds[0], buffer, 2 ^ 21)) end
    neap.log.configure { rate_limit = 0 }
  ]]

  it("counts the lines that a full pipe does not accept #slow", function()
    local text, code = run("", PIPE .. [[
      for _ = 1, 5000 do neap.log.info(("x"):rep(500)) end
      local _, written = read():gsub("x\n", "")
      neap.log.info "again"
      print(written + read():match "log_dropped: [^\n]* count=(%d+)\n[^\n]* again\n$")]])
    assert.same({ "5000\n", 0 }, { text, code })
  end)

  it("survives a closed pipe #slow", function()
    assert.same({ "alive\n", 0 }, { run("--default-signal=PIPE", PIPE .. [[
      ffi.C.close(fds[0])
      neap.log.info "lost"
      print "alive"]]) })
  end)
end)
