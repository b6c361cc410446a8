-- stack:diff, stack:apply and stack:save.

local C = require "neap.base.cdef"
local build = require "support.build"
local config = require "neap.stack.config"
local ffi = require "ffi"
local fs = require "neap.base.fs"
local group = require "support.group"
local introspect = require "neap.runtime.introspect"
local loader = require "neap.stack.loader"
local neap = require "neap"
local seeds = require "support.seeds"

ffi.cdef "int setenv(const char *, const char *, int); int unsetenv(const char *);"

local ALL = { all = true }
local NAMES = { "ann", "bob", "cho" }
local dir

local function write(name, base, body)
  local path = dir .. "/" .. name
  assert(fs.write_file(path, ("return extend(%q, {\n%s\n})\n"):format(base, body)))
  return path
end

local function call(g, name, method, ...)
  local arguments, stack = { ... }, g[name].stack
  return g:call(function() return stack[method](stack, unpack(arguments)) end)
end

-- Returns a member's layers, and the parameters that differ from their defaults.
local function running(channel)
  local layers = {}
  for index, layer in ipairs(introspect.layers(channel)) do
    local described, texts = config.of_layer(layer), {}
    for _, parameter in ipairs(config.parameters(layer.class)) do
      local text = config.value(described, parameter).text
      if text ~= parameter.default.text then texts[parameter.name] = text end
    end
    layers[index] = config.format_layer(described, texts)
  end
  return table.concat(layers, "\n")
end

local function each(g, layer, name)
  local values = {}
  for index, member in ipairs(g.names) do values[index] = tostring(g[member][layer][name]) end
  return table.concat(values, " ")
end

local function alone(stack, with)
  return group.new { names = { "ann" }, stack = stack, with = with }
end

local function assert_refused(text, ok, code, detail)
  assert.same({ nil, "refused" }, { ok, code })
  assert.matches(text, detail, 1, true)
end

before_each(function() dir = assert(build.run("mktemp -d"):match "^/%S+") end)
after_each(function()
  ffi.C.unsetenv "APPLY_SPEC"
  build.run("rm -r " .. dir)
end)

describe("stack:diff", function()
  it("lists each change and when it takes effect, and makes none #slow", function()
    local g = alone(write("old.lua", "lan", 'mfc { max_credits = "8MB" }'))
    local diff = g.ann.stack:diff(write("new.lua", "lan", [[stable { interval = "5000ms" },
      udp { ip_ttl = 3 }, rsvp { timeout = "10000ms" }, before("udp", discard { up = 0.1 })]]))
    assert.matches("^insert discard { up = 0.1 } above udp %(applies immediately%)\n"
      .. "mfc.max_credits 8MB %-> %w+ %(.-%) %[old.lua:2 %-> default%]\n"
      .. "stable.interval 20s %-> 5s %(reschedules its timer immediately%) %b[]\n"
      .. "udp.ip_ttl %d+ %-> 3 %(needs a restart%) %[default %-> new.lua:3%]\n"
      .. "restarts can roll this out, one member at a time$", tostring(diff))
    assert.same({ "stable", "interval", "5s", false, true },
      { diff[3].layer, diff[3].name, tostring(diff[3].to), diff[3].restart, diff[4].restart })
    assert.equal(0, #g.ann.stack:journal())
  end)
end)

describe("stack:apply", function()
  local MIXED = [[stable { interval = "5s" }, nakack { retransmission = "ack" },
    before("udp", discard { up = 0.01 }), before("udp", delay { up = "1ms" }), remove "barrier",]]

  it("stays one step if a local change comes before its flush #slow", function()
    local g = group.new { stack = "vsync" }
    g.ann:on("block", function() g.ann.gms.leave_timeout = "3s" end)
    local file = write("new.lua", "vsync",
      'stable { interval = "5s" }, before("flush", sequencer {})')
    assert.equal(2, #assert(select(2, call(g, "ann", "apply", file, ALL))))
    g.ann:on("block", nil)
    assert(call(g, "ann", "undo"))
    assert.is_nil(g.bob.sequencer)
    assert.same({ "20s", "3s" },
      { tostring(g.bob.stable.interval), tostring(g.ann.gms.leave_timeout) })
    g:close()
  end)

  it("changes parameters and layers of one member in one undoable step #slow", function()
    local g = group.new { stack = "state" }
    local before, file = running(g.ann), write("new.lua", "state", MIXED)
    assert.equal(5, #select(2, assert(call(g, "ann", "apply", file))))
    assert.same({ 0, 1, before },
      { #g.ann.stack:diff(file), #g.ann.stack:journal(), running(g.bob) })
    assert.same({ true }, { call(g, "ann", "apply", file) })
    assert(call(g, "ann", "undo"))
    assert.equal(before, running(g.ann))
  end)

  it("does the same at all members, and gives a joiner the layers #slow", function()
    local g = group.synchronous(NAMES)
    local before = running(g.ann)
    local file = write("new.lua", "vsync", MIXED .. 'before("flush", sequencer {})')
    assert.equal(6, #select(2, assert(call(g, "bob", "apply", file, ALL))))
    g:join("dan"):wait_idle { "ann", "bob", "cho", "dan" }
    g:run "1s"
    assert.same({ g.ann.stack:layers(), "20s" },
      { g.dan.stack:layers(), tostring(g.dan.stable.interval) })
    assert.equal(1, #g.cho.stack:journal())
    assert(call(g, "bob", "undo"))
    for _, name in ipairs { "ann", "bob", "cho", "dan" } do
      assert.equal(before, running(g[name]))
    end
  end)

  it("moves a layer", function()
    local g = alone "teaching"
    assert(g.ann.stack:apply(write("new.lua", "teaching",
      'remove "discard", before("fifo", discard {})')))
    assert.same({ "discard", "fifo", "udp" }, g.ann.stack:layers())
  end)

  it("reaches values that differ only at other members, or only in the group's settings #slow",
    function()
    local g, file = group.new {}, write("new.lua", "lan", 'stable { interval = "5s" }')
    assert(call(g, "ann", "set", { rsvp = { timeout = "3s" } }, ALL))
    for _, name in ipairs(NAMES) do g[name].rsvp.timeout = "10s" end
    assert(g.ann.stack:apply(file))
    g.cho.mfc.max_credits = "8MB"
    assert.matches("bob, cho: stable.interval 20s -> 5s",
      tostring(call(g, "ann", "diff", file, ALL)), 1, true)
    assert(call(g, "ann", "apply", file, ALL))
    for _, name in ipairs(NAMES) do assert.equal(0, #g[name].stack:diff(file)) end
  end)

  it("says what to do if only some members lack a layer of the file", function()
    local g, file = group.new {}, write("new.lua", "lan", 'before("udp", discard {})')
    assert(call(g, "ann", "apply", file))
    assert_refused("other members; apply the file at each member",
      call(g, "ann", "apply", file, ALL))
  end)

  it("changes nothing at a joiner that has the applied file", function()
    local g, file = group.new {}, write("new.lua", "lan", 'stable { interval = "5s" }')
    assert(call(g, "ann", "apply", file, ALL))
    local dee = g.sim:join("chat", { stack = file, name = "dee" })
    g.sim:run "3s"
    assert.same({ "5s", 0 }, { tostring(dee.stable.interval), #dee.stack:journal() })
  end)

  it("changes named members only, until the parameter is set for all #slow", function()
    local g, file = group.new {}, write("new.lua", "lan", 'stable { interval = "5s" }')
    local _, entry = assert(call(g, "ann", "apply", file, { members = { "bob", g.cho } }))
    assert.matches("stable.interval = 5s at bob cho", tostring(entry))
    assert.matches("ann  stable.interval: 20s %-> 5s at bob cho$", tostring(g.bob.stack:journal()))
    assert_refused("bob has no change to undo", call(g, "bob", "undo"))
    assert(call(g, "ann", "set", { stable = { interval = "1s" } }, { members = { "ann", "bob" } }))
    assert.equal("1s 1s 5s", each(g, "stable", "interval"))
    assert(call(g, "ann", "undo"))
    assert.equal("20s 5s 5s", each(g, "stable", "interval"))
    assert(call(g, "ann", "undo"))
    assert.equal("20s 20s 20s", each(g, "stable", "interval"))
    assert(call(g, "ann", "apply", file, { members = { "bob" } }))
    assert(call(g, "cho", "set", { stable = { interval = "2s" } }, ALL))
    assert.equal("2s 2s 2s", each(g, "stable", "interval"))
    assert_refused("has since been changed at bob", call(g, "ann", "undo"))
    assert_refused("no member is called 'bo'",
      call(g, "ann", "apply", file, { members = { "bo" } }))
  end)

  it("leaves each member its values from env, even computed ones, and from `with` #slow", function()
    local OWN = [[rsvp { timeout = tonumber(env "APPLY_SPEC") * 2 .. "s" },
      udp { ip_ttl = env "APPLY_SPEC" },]]
    local g = group.empty { stack = write("old.lua", "lan", OWN) }
    for index, name in ipairs(NAMES) do
      ffi.C.setenv("APPLY_SPEC", tostring(index), 1)
      g:join(name, { with = { gms = { join_timeout = index .. "00ms" } } }):run "2s"
    end
    g.names = NAMES
    local file = write("new.lua", "lan", OWN .. 'stable { interval = "6s" }')
    assert(call(g, "cho", "apply", file, ALL))
    assert.same({ "2s 4s 6s", "100ms 200ms 300ms", "6s 6s 6s", 1 }, { each(g, "rsvp", "timeout"),
      each(g, "gms", "join_timeout"), each(g, "stable", "interval"), g.ann.settings.entries })
  end)

  it("leaves a member a value that the file sets only if a variable is set #slow", function()
    local OWN = 'mfc { max_credits = env("APPLY_SPEC", "") ~= "" and "8MB" or nil },'
    local g = group.empty { stack = write("old.lua", "lan", OWN) }:form { "ann" }
    ffi.C.setenv("APPLY_SPEC", "1", 1)
    g:form { "bob" }
    ffi.C.unsetenv "APPLY_SPEC"
    for _, name in ipairs { "ann", "bob" } do
      local diff = call(g, name, "diff", dir .. "/old.lua", ALL)
      assert.matches("^no changes\nann, bob: mfc.max_credits is left alone", tostring(diff))
    end
  end)

  it("returns a member to its value from `with`, whatever the file says", function()
    local g = alone("lan", { rsvp = { timeout = "1s" } }):form { "bob" }
    g.names, g.ann.rsvp.timeout = { "ann", "bob" }, "4s"
    assert(call(g, "bob", "apply", write("new.lua", "lan", 'rsvp { timeout = "6s" }'), ALL))
    assert.equal("1s 6s", each(g, "rsvp", "timeout"))
  end)

  for title, code in pairs {
    ["a variable"] = 'rsvp { timeout = env("APPLY_SPEC", "3") .. "s" }',
    ["a variable that is unset here"] = 'rsvp { timeout = env("APPLY_UNSET", "3s") }',
    ["a formula of an unset variable"] = 'rsvp { timeout = env("APPLY_UNSET", 1) * 3 .. "s" }',
    ["a variable that another parameter takes too"] =
      '(function() local n = env "APPLY_SPEC" '
        .. 'return { gms { max_join_attempts = n }, rsvp { timeout = n .. "s" } } end)()',
  } do
    it(("leaves alone and lists a parameter that the file takes from %s #slow"):format(title),
      function()
      local g = group.new { names = { "ann", "bob" } }
      ffi.C.setenv("APPLY_SPEC", "4", 1)
      local file = write("new.lua", "lan", code .. ', stable { interval = "5s" }')
      local _, entry, left_alone = assert(call(g, "ann", "apply", file, ALL))
      assert.same({ "10s 10s", "5s 5s" },
        { each(g, "rsvp", "timeout"), each(g, "stable", "interval") })
      assert.same({ "rsvp", "timeout", { "ann", "bob" } },
        { left_alone[1].layer, left_alone[1].name, left_alone[1].members })
      assert.matches("ann, bob: rsvp.timeout is left alone", tostring(entry), 1, true)
      assert(g.bob.stack:apply(file))
      assert.not_equal("10s", tostring(g.bob.rsvp.timeout))
    end)
  end

  it("leaves a member a value that it has from its environment, joined with or applied #slow",
    function()
    local own = write("own.lua", "lan", 'rsvp { timeout = env "APPLY_SPEC" }')
    ffi.C.setenv("APPLY_SPEC", "4s", 1)
    local g = alone("lan"):join("bob", { stack = own }):run "2s"
    g:form { "cho" }.names = NAMES
    for _, expected in ipairs { "6s 4s 6s", "7s 4s 4s" } do
      local file = write("new.lua", "lan", ("rsvp { timeout = %q }"):format(expected:sub(1, 2)))
      local _, _, left_alone = assert(call(g, "ann", "apply", file, ALL))
      assert.equal(expected, each(g, "rsvp", "timeout"))
      assert.matches("^bob.*: rsvp.timeout is left alone", tostring(left_alone))
      assert(g.cho.stack:apply(own))
    end
  end)

  it("refuses to change layers if the file, or one that it extends, reads a variable #slow",
    function()
    local g = group.synchronous { "ann", "bob" }
    write("base.lua", "vsync", 'env("APPLY_SPEC", "") == "" and before("flush", sequencer {})')
    for _, file in ipairs { dir .. "/base.lua", write("new.lua", "./base.lua", "") } do
      for _, method in ipairs { "diff", "apply" } do
        assert_refused("the file reads APPLY_SPEC", call(g, "ann", method, file, ALL))
      end
    end
  end)

  it("tells a joiner's values that are computed from a variable from its literals", function()
    local TEXT = 'local is_fast = env("APPLY_SPEC", "") == "1"\nreturn extend("lan", { '
      .. 'stable { interval = is_fast and "2s" or %q }, rsvp { timeout = %q } })'
    assert(fs.write_file(dir .. "/old.lua", TEXT:format("8s", "11s")))
    assert(fs.write_file(dir .. "/new.lua", TEXT:format("9s", "12s")))
    local g = group.empty { stack = dir .. "/old.lua" }:form { "ann" }
    assert(call(g, "ann", "apply", dir .. "/new.lua", ALL))
    ffi.C.setenv("APPLY_SPEC", "1", 1)
    g:form { "bob" }.names = { "ann", "bob" }
    ffi.C.unsetenv "APPLY_SPEC"
    assert(call(g, "ann", "apply", dir .. "/new.lua", ALL))
    assert.same({ "8s 2s", "12s 12s" },
      { each(g, "stable", "interval"), each(g, "rsvp", "timeout") })
  end)

  it("neither reports a member's variables nor uses those that another one claims", function()
    ffi.C.setenv("APPLY_SPEC", "private", 1)
    local file = write("old.lua", "lan", 'env "APPLY_SPEC" == "bob\'s" and error "ran"')
    local g = group.new { names = { "ann", "bob" }, stack = file }
    local report = g:call(function()
      return g.ann:call("bob", "neap.look", { "config", { "APPLY_SPEC" } })
    end)
    assert.not_matches("private", require("neap.base.json").encode(report))
    report.inputs = { APPLY_SPEC = "bob's" }
    g.bob:serve("neap.look", function() return report end)
    assert.equal(0, #assert(call(g, "ann", "diff", file, ALL)))
  end)

  it("reads a member's report exactly, and refuses a secret or too many layers", function()
    local sources = require "neap.channel.sources"
    local g = group.new { names = { "ann", "bob" }, with = { rsvp = { timeout = "3s" } } }
    assert(call(g, "ann", "set", { stable = { interval = "5s" } }, ALL))
    g.bob.stable.interval = "6s"
    local report = sources.answer(g.bob)
    report.with.rsvp.timeout.source = "\n" .. ("x"):rep(1000)
    assert.same(report, sources.REPORT(report, "report"))
    g.bob:serve("neap.look", function() return report end)
    report.with.rsvp.timeout.secret_text = "9s"
    assert_refused("secret_text must be absent", call(g, "ann", "diff", "lan", ALL))
    for index = 2, 100 do report.layers[index] = report.layers[1] end
    assert_refused("reply.layers's length must be", call(g, "ann", "diff", "lan", ALL))
  end)

  it("changes nothing if only a member's vote finds a problem", function()
    local is_vetoed = false
    neap.layer "veto" { doc = "Refuses every second value.",
      attrs = { neap.param { "level", unit = "", default = 0, live = "now", doc = "Unused." } },
      validate = function()
        is_vetoed = not is_vetoed
        return not is_vetoed and "no" or nil
      end }
    local g = group.new { names = { "ann", "bob" },
      stack = write("old.lua", "lan", 'before("rsvp", veto {})') }
    assert_refused("bob: veto.level: no", call(g, "ann", "apply",
      write("new.lua", "./old.lua", 'veto { level = 1 }, stable { interval = "5s" }'), ALL))
    assert.equal("20s 20s", each(g, "stable", "interval"))
  end)

  it("merges a part whose parameters need a layer that the winner has removed", function()
    local g = group.synchronous(NAMES)
    assert(call(g, "ann", "set", { stable = { interval = "5s" } }, ALL))
    g.sim:partition({ "ann", "bob" }, { "cho" })
    g:run "20s"
    assert(call(g, "ann", "remove", "barrier", ALL))
    assert(call(g, "cho", "set", { state_transfer = { mode = "barrier" } }, ALL))
    g.sim:heal()
    g:wait(NAMES, 120e9)
    g:run "1s"
    assert.equal(running(g.ann), running(g.cho))
  end)

  for _, victim in ipairs { "ann", "cho", "dan" } do
    it(("is reverted as a whole if %s crashes during the merge #slow"):format(victim), function()
      local everyone = { "ann", "bob", "cho", "dan", "eve", "fay", "gus" }
      for delay = 0, 7 do
        local g = group.empty { stack = "vsync", latency = "1ms" }:form(everyone)
        local before = running(g.ann)
        g.sim:partition({ "ann", "bob", "cho", "fay", "gus" }, { "dan", "eve" })
        g:run "30s"
        assert(call(g, "dan", "apply", write("new.lua", "vsync",
          'stable { interval = "5s" }, before("flush", sequencer {})'), ALL))
        g.sim:heal()
        assert(g.sim:run_until(function()
          return introspect.layer(g.ann, "settings").view.count == #everyone
        end))
        g:run(delay .. "ms"):kill(victim)
        g:run "30s"
        assert.same({ before, before }, { running(g.bob), running(g.eve) })
        g:close()
      end
    end)
  end

  it("takes over a value that all members had already set for themselves", function()
    local g, file = alone "lan", write("new.lua", "lan", 'stable { interval = "5s" }')
    g.ann.stable.interval = "5s"
    assert(call(g, "ann", "apply", file, ALL))
    assert(call(g, "ann", "apply", file, ALL))
    assert.same({ "file", 1 }, { g.ann.stack:show().stable.interval.origin, g.ann.settings.epoch })
  end)

  it("leaves the group with one of the files that members apply at the same time #slow", function()
    local g, files, handles = group.new {}, {}, {}
    for index, layer in ipairs { "rsvp", "settings", "verify_suspect" } do
      files[index] = write(layer .. ".lua", "lan", layer .. ' { timeout = "3s" }')
      handles[index] = g[NAMES[index]].stack:apply(files[index], { all = true, wait = false })
    end
    g:run "1s"
    local matches = 0
    for index, file in ipairs(files) do
      assert(handles[index]:wait())
      if #call(g, "ann", "diff", file, ALL) == 0 then matches = matches + 1 end
    end
    assert.equal(1, matches)
  end)

  for _, name in ipairs { "ann", "cho" } do
    for _, is_larger in ipairs { true, false } do
      it(("is %s as a whole by a merge with %s #slow")
        :format(is_larger and "kept" or "reverted", name), function()
          local g = group.synchronous(NAMES)
          local before, other = running(g.ann), name == "ann" and "cho" or "ann"
          g.sim:partition({ name }, { "bob", other })
          g:run "20s"
          local applier = is_larger and "bob" or name
          assert(call(g, applier, "apply", write("new.lua", "vsync",
            'stable { interval = "5s" }, before("flush", sequencer {})'), ALL))
          local expected = is_larger and running(g.bob) or before
          for _, timeout in ipairs { "3s", "4s" } do
            assert(call(g, name, "set", { rsvp = { timeout = timeout } }, ALL))
          end
          g.sim:heal()
          g:wait(NAMES, 120e9)
          g:run "2s"
          for _, member in ipairs(NAMES) do assert.equal(expected, running(g[member])) end
          g:close()
        end)
    end
  end

  it("can set every live parameter of a stack at all members", function()
    local g, values = group.synchronous { "ann", "bob" }, {}
    for _, layer in ipairs(g.ann.stack:layers()) do
      values[layer] = {}
      for _, parameter in ipairs(config.parameters(introspect.layer(g.ann, layer).class)) do
        if parameter.live ~= "no" then
          values[layer][parameter.name] = g.ann.stack[layer][parameter.name]
        end
      end
    end
    assert(call(g, "bob", "set", values, ALL))
    assert.is_true(g.ann.settings.entries > 60)
  end)

  it("names a file that extends itself by a relative path", function()
    local g, file = alone "lan", write("new.lua", "./new.lua", "")
    assert.error_matches(function() g.ann.stack:apply(file) end, "new.lua extends itself")
  end)

  it("is not undone if that would send a layer's value from env to the others", function()
    ffi.C.setenv("APPLY_SPEC", "secret", 1)
    local g = group.synchronous({ "ann", "bob" },
      { stack = write("old.lua", "vsync", 'before("udp", discard { from = env "APPLY_SPEC" })') })
    assert(call(g, "ann", "apply", "vsync", ALL))
    assert_refused("discard.from comes from the environment", call(g, "ann", "undo"))
  end)

  it("is undone to the value that each member had", function()
    local g = group.new {}
    assert(call(g, "ann", "set", { stable = { interval = "9s" } }, ALL))
    g.ann.stable.interval = "1s"
    assert(call(g, "ann", "apply", write("new.lua", "lan", 'stable { interval = "5s" }'), ALL))
    assert(call(g, "ann", "undo"))
    assert.equal("1s 9s 9s", each(g, "stable", "interval"))
  end)

  it("is undone also if only another member changed", function()
    local g, file = group.new {}, write("new.lua", "lan", 'stable { interval = "5s" }')
    assert(call(g, "ann", "apply", file, ALL))
    g.bob.stable.interval = "1s"
    assert(call(g, "ann", "apply", file, ALL))
    assert(call(g, "ann", "undo"))
    assert.equal("5s 1s 5s", each(g, "stable", "interval"))
    assert(call(g, "ann", "undo"))
    assert.equal("20s 1s 20s", each(g, "stable", "interval"))
  end)

  it("changes nothing if any part fails #slow", function()
    local picky = neap.layer "picky" { doc = "Needs total order.", requires = "total" }
    local g = group.synchronous(NAMES)
    g.cho.fd_all.interval = "1s"
    local before = { running(g.ann), running(g.cho) }
    local function apply(body, options)
      return call(g, "ann", "apply",
        write("new.lua", "vsync", 'stable { interval = "5s" },' .. body), options)
    end
    assert_refused("ann, bob, cho: udp.ip_ttl", apply("udp { ip_ttl = 3 }", ALL))
    assert_refused("udp is the transport", apply("over_tcp {}", ALL))
    assert_refused("use all = true", apply 'before("flush", sequencer {})')
    assert_refused("at named members", apply('remove "barrier"', { members = { "bob" } }))
    assert_refused("the file reads APPLY_SPEC",
      apply('before("udp", delay { up = env("APPLY_SPEC", "1ms") })', ALL))
    local _, problem = pcall(g.ann.stack.apply, g.ann.stack,
      write("bad.lua", "lan", "gms { x = 1 }"))
    assert.matches("bad.lua:2: gms has no parameter 'x'", problem, 1, true)
    assert.same(before, { running(g.ann), running(g.cho) })
    -- A restart would remove cho's own layer, which the group cannot do.
    assert(call(g, "ann", "apply", "total", ALL))
    assert(g.cho.stack:insert(picky {}, { above = "rsvp" }))
    before = running(g.ann)
    assert_refused("cho: 'remove picky'", apply("", ALL))
    assert.equal(before, running(g.ann))
  end)

  it("reports a late error through the handle", function()
    local g = group.new {}
    assert(g.ann.stack:insert({ "discard", as = "extra" }, { above = "udp" }))
    assert(g.bob.stack:insert({ "delay", as = "extra" }, { above = "udp" }))
    local file = write("new.lua", "lan", 'before("udp", delay { as = "extra", up = "1ms" })')
    local handle = g.ann.stack:apply(file, { members = { "bob" }, wait = false })
    g:run "1s"
    assert_refused("extra.up", handle:wait())
  end)

  it("is replayed from a recording as one step #slow", function()
    local sim = neap.sim { seed = 1, record = dir .. "/apply.run" }
    local ann = sim:join("g", { stack = "vsync", name = "ann" })
    sim:join("g", { stack = "vsync", name = "bob" })
    sim:run "5s"
    local handle = ann.stack:apply(write("new.lua", "vsync", MIXED), { all = true, wait = false })
    sim:run "1s"
    assert(handle:wait())
    sim:close()
    local output, status = build.run(("%s/neap replay %s/apply.run"):format(build.dir, dir))
    assert(status == 0, output)
  end)

  -- ann is the coordinator, and bob applies. With a latency of 1 ms, the delays cover each phase.
  for _, stack in ipairs { "lan", "vsync" } do
    for _, fault in ipairs { "crash", "partition" } do
      it(("leaves each view of %s with equal settings after a %s #slow"):format(stack, fault),
        function()
        local FAST = 'fd_all { timeout = "1s", interval = "300ms" }, merge { max_interval = "1s", '
          .. 'min_interval = "500ms" },'
        local old = write("old.lua", stack, FAST)
        local new = write("new.lua", stack, FAST .. 'stable { interval = "5s" }, '
          .. (stack == "vsync" and 'before("flush", sequencer {}), remove "barrier", ' or "")
          .. 'nakack { retransmission = "ack" }')
        local outcomes = {}
        seeds.each(4, function(seed)
          for delay = 0, 11 do
            local victim = NAMES[(delay + seed) % 3 + 1]
            local g = group.empty { seed = seed, stack = old, latency = "1ms" }:form(NAMES)
            local before, others = running(g.ann), {}
            for _, name in ipairs(NAMES) do others[#others + 1] = name ~= victim and name or nil end
            local function assert_equal(names)
              g:wait(names, 60e9)
              g:run "2s"
              for _, name in ipairs(names) do
                assert.equal(running(g[names[1]]), running(g[name]))
              end
            end
            g.bob.stack:apply(new, { all = true, wait = false })
            g:run(delay * 1000 + 500 .. "us")
            if fault == "crash" then g:kill(victim) else g.sim:partition({ victim }, others) end
            assert_equal(others)
            local survivor = g[others[1]]
            local is_applied = #survivor.stack:diff(new) == 0
            assert(is_applied or running(survivor) == before, "only a part was applied")
            outcomes[is_applied] = true
            if fault == "partition" then
              g.sim:heal()
              assert_equal(NAMES)
            end
            g:close()
          end
        end)
        assert.same({ [true] = true, [false] = true }, outcomes)
      end)
    end
  end
end)

describe("stack:save", function()
  local function save(g, name, options)
    assert(g.ann.stack:save(dir .. "/" .. name, options))
    local diff = tostring(g.ann.stack:diff(dir .. "/" .. name))
    -- A local change may cover a group setting, which a restart would bring back.
    assert.equal("no changes", (diff:gsub("\nrestarts cannot [^\n]*would [^\n]*$", "")))
    return (assert(fs.read_file(dir .. "/" .. name)))
  end

  it("writes only what differs from the original, readably", function()
    local g = alone "lan"
    assert(g.ann.stack:set { stable = { interval = "90000ms", max_bytes = "500000B" } })
    assert(g.ann.stack:insert({ "barrier", as = "gate" }, { above = "gms" }))
    assert.equal([[
-- Saved from a running member.
return extend("lan", {
  before("gms", barrier { as = "gate" }),
  stable { interval = "90s", max_bytes = "500KB" },
})
]], save(g, "saved.lua"))
    assert_refused("exists", g.ann.stack:save(dir .. "/saved.lua"))
    assert.equal("system", select(2, g.ann.stack:save(dir .. "/none/saved.lua")))
    assert.same({ "saved.lua" }, fs.list(dir))
  end)

  it("refers to the original and to Lua layers relative to the new file #slow", function()
    fs.make_directory(dir .. "/a/out")
    fs.write_file(dir .. "/a/idle.lua", 'return require("neap").layer "idle" { doc = "Idle." }')
    local g = alone(write("a/old.lua", "lan", "before('rsvp', idle {})"))
    assert(g.ann.stack:insert({ "idle", as = "second" }, { above = "udp" }))
    assert.matches('extend("../old.lua", {\n  before("udp", plugin "../idle.lua" { as = "second" }',
      save(g, "a/out/new.lua"), 1, true)
    os.rename(dir .. "/a", dir .. "/b")
    local output, status = build.run(("%s/neap check %s/b/out/new.lua"):format(build.dir, dir))
    assert(status == 0, output)
  end)

  it("keeps the text and permissions of the original when it overwrites that #slow", function()
    local path = write("old.lua", "lan", 'rsvp { timeout = env("APPLY_SPEC", "3s") }, -- Mine.')
    build.run("chmod 640 " .. path)
    local g = alone(path)
    for _, interval in ipairs { "5s", "6s" } do
      g.ann.stable.interval = interval
      assert.matches('env("APPLY_SPEC", "3s") }, -- Mine.',
        save(g, "old.lua", { overwrite = true }), 1, true)
    end
    assert.not_matches("\n\n\n", fs.read_file(path))
    assert.not_matches("5s", fs.read_file(path))
    assert.equal("640\n", (build.run("stat -c %a " .. path)))
    g = alone(write("child.lua", "./old.lua", ""))
    assert_refused("extends that file", g.ann.stack:save(path, { overwrite = true }))
  end)

  it("does not write through a link at the name of its temporary file", function()
    assert(fs.write_file(dir .. "/victim", "kept"))
    build.run(("ln -s victim %s/saved.lua.%d.tmp"):format(dir, require("neap.core").pid()))
    save(alone "lan", "saved.lua")
    assert.equal("kept", fs.read_file(dir .. "/victim"))
  end)

  it("leaves out addresses, key files and values from env", function()
    ffi.C.setenv("APPLY_SPEC", "7", 1)
    local g = alone(function(s)
      return s.extend("lan", { s.encrypted {}, s.stable { interval = s.env "APPLY_SPEC" .. "s" },
        s.gms { join_timeout = "300ms" }, s.udp { ip_ttl = s.env "APPLY_SPEC" } })
    end, { udp = { bind_addr = "127.0.0.9" } })
    assert.equal("stable.interval is left out: it comes from the environment\n"
      .. "udp.bind_addr is left out: it is a join option",
      tostring(select(2, assert(g.ann.stack:save(dir .. "/saved.lua")))))
    assert.equal([[
-- Saved from a running member.
return extend("lan", {
  before("udp", encrypt { key_file = env("NEAP_KEY_FILE", "") }),
  gms { join_timeout = "300ms" },
  udp { ip_ttl = env("APPLY_SPEC") },
})
]], fs.read_file(dir .. "/saved.lua"))
  end)

  it("leaves out injected faults, and says so", function()
    local g = alone "teaching"
    g.ann.discard.up = 0.5
    assert(g.ann.stack:insert({ "drop", when = "from=bob" }, { above = "udp" }))
    assert.equal("debugging", g.ann.stack:show().drop.when.origin)
    local _, notes = assert(g.ann.stack:save(dir .. "/saved.lua"))
    assert.matches("^the layer drop is left out: .*\ndiscard.up is left out", tostring(notes))
    assert.matches('extend("teaching", {\n})', fs.read_file(dir .. "/saved.lua"), 1, true)
  end)

  it("keeps the edits of a file that await a restart", function()
    local path = write("old.lua", "lan", "")
    local g = alone(path)
    write("old.lua", "lan", 'encrypted {}, rsvp { timeout = "3s" }')
    g.ann.stable.interval = "5s"
    assert_refused("edited since it was loaded", g.ann.stack:save(path, { overwrite = true }))
    local _, notes = assert(g.ann.stack:save(dir .. "/new.lua"))
    assert.matches("old.lua has been edited", notes[1])
    assert.matches('{\n  stable { interval = "5s" },\n})', fs.read_file(dir .. "/new.lua"), 1, true)
    assert_refused("edited", g.ann.stack:save(write("new.lua", "lan", ""), { overwrite = true }))
  end)

  it("changes a literal of the original in place", function()
    local BODY = 'stable {\n  interval = "%s", -- Mine.\n  max_bytes = "1MB" },'
    local g = alone(write("old.lua", "lan", BODY:format "3s"))
    g.ann.stable.interval = "5s"
    assert.equal(fs.read_file(write("expected.lua", "lan", BODY:format "5s")),
      save(g, "old.lua", { overwrite = true }))
  end)

  it("overwrites neither the new target of a link nor a file applied elsewhere", function()
    local link = dir .. "/current.lua"
    build.run(("ln -s %s %s"):format(write("v1.lua", "lan", ""), link))
    local g = group.new { stack = link }
    build.run(("ln -sf %s %s"):format(write("v2.lua", "lan", "encrypted {}"), link))
    assert_refused("edited", g.ann.stack:save(link, { overwrite = true }))
    local file = write("new.lua", "lan", 'stable { interval = "5s" }')
    assert(call(g, "ann", "apply", file, ALL))
    assert_refused("edited", g.bob.stack:save(file, { overwrite = true }))
  end)

  local SECRET = 'before("udp", discard { from = env "APPLY_SPEC" })'

  it("writes no value from env after the original was broken or deleted", function()
    ffi.C.setenv("APPLY_SPEC", "secret", 1)
    local g = alone(write("old.lua", "lan", SECRET))
    for _, body in ipairs { "broken", false } do
      if body then write("old.lua", "lan", body) else os.remove(dir .. "/old.lua") end
      assert.matches('from = env("APPLY_SPEC")', save(g, "new.lua", { overwrite = true }), 1, true)
    end
  end)

  it("follows applied values from env through an undo", function()
    ffi.C.setenv("APPLY_SPEC", "secret", 1)
    local g = alone "lan"
    assert(g.ann.stack:apply(write("a.lua", "lan", SECRET)))
    assert(g.ann.stack:apply(write("b.lua", "lan", 'stable { interval = env("UNSET", "3s") }')))
    assert(g.ann.stack:undo())
    assert.matches('from = env("APPLY_SPEC")', save(g, "saved.lua"), 1, true)
  end)

  it("lists all layers of a stack that has no file", function()
    assert.matches('return stack "minimal" {', save(alone(group.MINIMAL), "saved.lua"), 1, true)
  end)

  neap.layer "spare" { doc = "Does nothing.",
    attrs = { neap.param { "level", unit = "", default = 4, live = "now", doc = "Unused." } } }

  -- Tries a random change. Many are invalid, and are refused.
  local function change_randomly(g, random)
    local stack, layers = g.ann.stack, g.ann.stack:layers()
    local name, kind = layers[random(#layers)], random(8)
    local options = random(3) == 1 and { all = true } or {}
    local layer = ({ "spare", "spare", "barrier", "sequencer" })[random(4)]
    layer = { layer, as = random(2) == 1 and "extra" .. random(3) or nil }
    if kind == 1 then return stack:insert(layer, { above = name, all = options.all }) end
    if kind == 2 then return stack:remove(name, options) end
    if kind == 3 then return stack:replace(name, layer, options) end
    if kind == 4 then return stack:undo() end
    if introspect.layer(g.ann, name).class.traits == C.NEAP_INJECTS_FAULTS then return end
    local parameters = config.parameters(introspect.layer(g.ann, name).class)
    local parameter = parameters[random(#parameters)]
    local value, choices = stack[name][parameter.name], {}
    if parameter.attr.choices ~= nil then
      for word in ffi.string(parameter.attr.choices):gmatch "%S+" do table.insert(choices, word) end
      value = choices[random(#choices)]
    elseif type(value) == "boolean" then
      value = not value
    else
      value = tostring(value):gsub("^[%d.]+", function(n) return n * (1 + random(4) / 4) end)
    end
    return stack:set({ [name] = { [parameter.name] = value } }, options)
  end

  for _, name in ipairs(loader.names()) do
    it("reproduces random changes to the stack " .. name .. " #slow", function()
      seeds.each(10, function(seed)
        local with = name == "raft" and { raft = { voters = "ann" } } or nil
        local g = group.empty { seed = seed, stack = name, with = with }:join("ann"):run "3s"
        local state = seed * 7919 + #name
        local function random(n)
          state = state * 16807 % 2147483647
          return state % n + 1
        end
        g:call(function()
          for _ = 1, 40 do pcall(change_randomly, g, random) end
        end)
        assert(#g.ann.stack:journal() > 0)
        save(g, "saved.lua", { overwrite = true })
        local twin =
          assert(g.sim:join("other", { stack = dir .. "/saved.lua", name = "twin", with = with }))
        assert.equal(running(g.ann), running(twin))
        g.sim:close()
      end)
    end)
  end
end)
