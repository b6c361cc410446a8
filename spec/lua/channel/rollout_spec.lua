-- Rolling out a stack file, by stack:apply and by restarts.

local build = require "support.build"
local classes = require "neap.stack.classes"
local ffi = require "ffi"
local fs = require "neap.base.fs"
local group = require "support.group"
local has = require("support.expect").has
local key_file = require "support.key_file"
local neap = require "neap"
local replay = require "neap.sim.replay"

ffi.cdef "int setenv(const char *, const char *, int); int unsetenv(const char *);"

local ALL = { all = true }
local dir, groups

local function write(name, text)
  assert(fs.write_file(dir .. "/" .. name, text))
  return dir .. "/" .. name
end

local function write_stack(body, base, name)
  return write(name or "app.lua", ("return extend(%q, {\n%s\n})\n"):format(base or "lan", body))
end

local function with_interval(interval, name)
  return write_stack(("stable { interval = %q }"):format(interval), "lan", name)
end

local function call(g, name, method, ...)
  local arguments, stack = { ... }, g[name].stack
  return g:call(function() return stack[method](stack, unpack(arguments)) end)
end

local function start(path, options)
  options = options or {}
  options.stack = path
  table.insert(groups, group.new(options))
  return groups[#groups]
end

local function restart(g, name, path)
  g:call(function() neap.assert(g[name]:leave()) end)
  g:join(name, { stack = path })
  g:run_until(function() return g[name]:view() and #g[name]:view().members == #g.names end)
  g:run "1s"
end

local function each(g, layer, name)
  local values = {}
  for index, member in ipairs(g.names) do values[index] = tostring(g[member][layer][name]) end
  return table.concat(values, " ")
end

local function intervals(g) return each(g, "stable", "interval") end

local function shows_different_files(g)
  return tostring(g.ann:status()):find "members run different stack files" ~= nil
end

local function count_warnings(g)
  return select(2, table.concat(g.warnings):gsub("runs its own stack file", ""))
end

local function write_layer(name, fields)
  return write(name .. ".lua", ([[
    local neap = require "neap"
    return neap.layer %q {
      doc = "Passes messages.", %s
      attrs = { neap.param { "level", default = 1, live = "now", doc = "Has no effect." } },
      each_down = function(self, m) self:pass_down(m) end,
    }]]):format(name, fields or ""))
end

local HEADER = 'headers = { { "at", "clong", "The time." } },'

before_each(function() dir, groups = assert(build.run("mktemp -d"):match "^/%S+"), {} end)
after_each(function()
  for _, g in ipairs(groups) do g.sim:close() end
  ffi.C.unsetenv "ROLLOUT_SPEC"
  classes.remove "rolled"
  build.run("rm -r " .. dir)
end)

describe("a value that the group has applied from a file", function()
  it("gives way to a newer file, one restart at a time #slow", function()
    group.each_seed(3, function(seed)
      local g = start(with_interval "20s", { seed = seed, loss = 0.05 })
      assert(call(g, "ann", "apply", with_interval "1s", ALL))
      assert.is_false(shows_different_files(g))
      local path = with_interval "3s"
      has(tostring(call(g, "ann", "diff", path, ALL)), "restarts can roll this out")
      restart(g, "ann", path)
      assert.equal("3s 1s 1s", intervals(g))
      assert.is_true(shows_different_files(g))
      restart(g, "bob", path)
      restart(g, "cho", path)
      assert.equal("3s 3s 3s", intervals(g))
      assert.is_false(shows_different_files(g))
    end)
  end)

  it("is rolled back by restarts with the old file, each of which warns once #slow", function()
    local g = start(with_interval "20s")
    assert(call(g, "ann", "apply", with_interval "1s", ALL))
    for index, expected in ipairs { "20s 1s 1s", "20s 20s 1s", "20s 20s 20s" } do
      restart(g, g.names[index], with_interval "20s")
      assert.same({ expected, index, index < 3 },
        { intervals(g), count_warnings(g), shows_different_files(g) })
    end
    has(tostring(call(g, "ann", "diff", with_interval "20s", ALL)), "no changes\nan apply would")
    assert(call(g, "ann", "apply", with_interval "20s", ALL))
    restart(g, "bob", write("app.lua",
      '\239\187\191-- Old.\r\nreturn extend("lan", { stable { interval = "20s" } })\r\n'))
    assert.same({ "20s 20s 20s", 3 }, { intervals(g), count_warnings(g) })
  end)

  it("is applied again only after a restart with another file #slow", function()
    local g = start(with_interval "20s")
    assert(call(g, "ann", "apply", with_interval "1s", ALL))
    restart(g, "ann", with_interval "1s")
    for _, name in ipairs(g.names) do
      assert.equal("no changes", tostring(call(g, name, "diff", with_interval "1s", ALL)))
      assert.same({ true }, { call(g, name, "apply", with_interval "1s", ALL) })
    end
    restart(g, "bob", with_interval "20s")
    has(tostring(call(g, "ann", "diff", with_interval "1s", ALL)), "bob: stable.interval 20s -> 1s")
    assert(call(g, "ann", "apply", with_interval "1s", ALL))
    assert.same({ "1s 1s 1s", false }, { intervals(g), shows_different_files(g) })
  end)

  it("ends an earlier set also for later members, and a later set reaches them #slow", function()
    local g = start(with_interval "20s")
    assert(call(g, "ann", "set", { stable = { interval = "2s" } }, ALL))
    assert(call(g, "ann", "apply", with_interval "1s", ALL))
    restart(g, "bob", with_interval "3s")
    assert.equal("1s 3s 1s", intervals(g))
    assert(call(g, "ann", "set", { stable = { interval = "4s" } }, ALL))
    restart(g, "cho", with_interval "5s")
    assert.equal("4s 4s 4s", intervals(g))
    for _, expected in ipairs { "1s 3s 5s", "2s 2s 2s" } do
      assert(call(g, "ann", "undo"))
      assert.equal(expected, intervals(g))
    end
  end)

  it("stays where it is if the next apply leaves that parameter alone #slow", function()
    local NEWER = 'stable { interval = env("ROLLOUT_SPEC", "3s") }, fd_all { timeout = "%ds" }'
    local g = start(with_interval "20s")
    assert(call(g, "ann", "apply", with_interval "1s", ALL))
    restart(g, "bob", write_stack(NEWER:format(30)))
    assert(call(g, "ann", "apply", write_stack(NEWER:format(40)), ALL))
    assert.same({ "1s 3s 1s", "40s 40s 40s" }, { intervals(g), each(g, "fd_all", "timeout") })
    assert(call(g, "ann", "undo"))
    assert.equal("1s 3s 1s", intervals(g))
  end)

  it("stays in force through a reload at a later member, and its undo #slow", function()
    local g = start(with_interval "20s")
    assert(call(g, "ann", "apply", with_interval "1s", ALL))
    restart(g, "bob", with_interval "20s")
    with_interval "3s"
    assert.equal("info", (require("neap.channel.apply").reload(g.bob)))
    assert.equal("1s 3s 1s", intervals(g))
    assert(call(g, "bob", "undo"))
    assert.equal("1s 20s 1s", intervals(g))
  end)

  it("reaches members that run 30 different files #slow", function()
    local g = group.empty { stack = "lan" }
    table.insert(groups, g)
    for index = 1, 30 do
      g.names[index] = "m" .. index
      g:join(g.names[index], { stack = with_interval(index .. "s") }):run "2s"
    end
    assert(call(g, "m1", "apply", with_interval "40s", ALL))
    assert.equal(("40s"):rep(30, " "), intervals(g))
  end)

  it("takes no more room in the group settings with each apply #slow", function()
    local g = start(with_interval "20s")
    for count = 1, 60 do assert(call(g, "ann", "apply", with_interval(count .. "s"), ALL)) end
    assert.same({ 1, 1 }, { g.ann.settings.entries, #g.ann.settings:group().files })
  end)

  it("reaches members that run different files, and an undo restores those #slow", function()
    local g = start(with_interval "20s")
    assert(call(g, "ann", "apply", with_interval "1s", ALL))
    restart(g, "bob", with_interval "3s")
    assert(call(g, "cho", "apply", with_interval "1s", ALL))
    assert.equal("1s 1s 1s", intervals(g))
    assert.is_false(shows_different_files(g))
    assert(call(g, "cho", "undo"))
    assert.equal("1s 3s 1s", intervals(g))
    assert.is_true(shows_different_files(g))
  end)

  it("follows the same rule at a named member", function()
    local g = start(with_interval "20s")
    local _, entry = assert(call(g, "ann", "apply", with_interval "1s", { members = { "bob" } }))
    assert.equal("stable.interval = 1s at bob", tostring(entry))
    assert.is_true(shows_different_files(g))
    restart(g, "bob", with_interval "20s")
    assert.same({ "20s 20s 20s", 1 }, { intervals(g), count_warnings(g) })
    assert(call(g, "ann", "apply", write_stack 'rsvp { timeout = "3s" }', { members = { "bob" } }))
    assert.same({ "20s 20s 20s", "10s 3s 10s" }, { intervals(g), each(g, "rsvp", "timeout") })
  end)

  it("follows the same rule in a layer that the file has added #slow", function()
    write_layer("rolled", HEADER)
    local function with_level(level)
      return write_stack(('before("flush", rolled { level = %d })'):format(level), "vsync")
    end
    local g = start(write_stack("", "vsync"))
    assert(call(g, "ann", "apply", with_level(2), ALL))
    assert.same({}, call(g, "ann", "diff", with_level(3), ALL).restart_obstacles)
    restart(g, "bob", with_level(3))
    restart(g, "cho", write_stack("", "vsync")) -- It gets the layer, and has no values for it.
    assert.equal("2 3 2", each(g, "rolled", "level"))
    has(tostring(call(g, "ann", "diff", write_stack("", "vsync"), ALL)),
      "the group would add the layer rolled again")
  end)

  it("is replayed from a recording #slow", function()
    local sim = neap.sim { record = true }
    local function join(name, interval)
      local channel = sim:join("g", { name = name, stack = with_interval(interval) })
      sim:run "3s"
      return channel
    end
    local ann = join("ann", "20s")
    sim:spawn(function()
      assert(ann.stack:diff(with_interval "1s", ALL))
      assert(ann.stack:apply(with_interval "1s", ALL))
    end)
    sim:run "1s"
    join("bob", "3s")
    local again = replay.open(replay.parse(sim.world.recorder:contents(), "a.run"))
    again:play()
    assert.same({ "1s", "3s" }, { tostring(again.channels.ann.stable.interval),
      tostring(again.channels.bob.stable.interval) })
  end)
end)

describe("the digest of a stack file", function()
  local function digest(path, with)
    return start(path, { names = { "ann" }, with = with }).ann.settings.file
  end

  it("does not depend on the environment or the join options", function()
    local path = write_stack [[stable { interval = env("ROLLOUT_SPEC", "2") .. "s" },
      env("ROLLOUT_SPEC", "") == "7" and before("udp", discard {})]]
    local unset = digest(path)
    ffi.C.setenv("ROLLOUT_SPEC", "7", 1)
    assert.equal(unset, digest(path, { fd_all = { timeout = "20s" } }))
    assert.not_equal(unset, digest(with_interval "2s"))
  end)

  it("does not depend on a secret", function()
    write("rolled.lua", [[local neap = require "neap"
      return neap.layer "rolled" { doc = "Has a secret.",
        attrs = { neap.param { "password", default = "", secret = true, doc = "A secret." } } }]])
    assert.equal(digest(write_stack 'before("udp", rolled { password = "one" })'),
      digest(write_stack 'before("udp", rolled { password = "two" })'))
  end)
end)

describe("a dry run", function()
  it("passes the votes without changing anything #slow", function()
    group.each_seed(3, function(seed)
      local g = start("lan", { seed = seed, loss = 0.1 })
      for _, name in ipairs(g.names) do
        assert.is_nil(call(g, name, "diff", with_interval "1s", ALL).refusal)
      end
      assert.same({ "20s 20s 20s", 0, 0 },
        { intervals(g), g:total("settings", "epoch"), g:total("settings", "refused") })
    end)
  end)

  it("is refused for the reason for which the change is", function()
    local g = group.new { names = { "ann" }, stack = "lan" }
    g:join("bob", { stack = "lan", with = { fd_all = { interval = "3s" } } })
    g:run "3s"
    local path = write_stack 'fd_all { timeout = "2s", interval = "500ms" }'
    local refusal = call(g, "ann", "diff", path, ALL).refusal
    assert.matches("^bob: [^\n]*fd_all[^\n]*$", refusal)
    assert.same({ nil, "refused", refusal }, { call(g, "ann", "apply", path, ALL) })
  end)

  it("is not committed if the coordinator wakes up after it has timed out", function()
    local g = start "lan"
    local outcome
    g.sim:spawn(function()
      outcome = { g.bob.stack:diff(with_interval "1s", { all = true, timeout = "1s" }) }
    end)
    g.sim:run_until(function() return g.bob.settings.pending == 1 end, "1s")
    g.sim:pause "ann"
    g:run "1500ms"
    g.sim:resume "ann"
    g:run "10s"
    assert.same({ "timeout", { "ann" } }, { outcome[2], outcome[3].missing })
    assert.equal("20s 20s 20s", intervals(g))
  end)

  it("names a member that does not vote", function()
    local g = start "lan"
    local outcome
    g.sim:spawn(function()
      outcome = { g.ann.stack:diff(with_interval "1s", { all = true, timeout = "1s" }) }
    end)
    g.sim:run_until(function() return g.ann.settings.pending == 1 end, "1s")
    g.sim:pause "cho"
    g:run "1500ms"
    assert.same({ "timeout", { "cho" } }, { outcome[2], outcome[3].missing })
  end)

  it("says what keeps restarts from rolling a file out #slow", function()
    local g = start(with_interval "20s")
    local function obstacles(path)
      return table.concat(call(g, "ann", "diff", path, ALL).restart_obstacles, "; ")
    end
    assert.equal("", obstacles(write_stack "udp { ip_ttl = 3 }"))
    has(obstacles(write_stack 'udp { group = "239.1.2.3:7600" }'),
      "the file uses udp multicast to 239.1.2.3")
    has(tostring(call(g, "ann", "diff", write_stack "udp { bind_port = 7900 }", ALL)),
      "cannot tell whether restarts can roll this out: that depends on the new udp.bind_port")
    has(obstacles(write_stack("", "state")), "the group lacks state_transfer")
    assert(call(g, "ann", "apply", with_interval "1s", ALL))
    assert.equal("", obstacles(with_interval "20s"))
    assert(call(g, "ann", "set", { stable = { interval = "2s" } }, ALL))
    for _, name in ipairs(g.names) do assert(call(g, name, "apply", with_interval "3s")) end
    has(tostring(call(g, "ann", "diff", with_interval "3s", ALL)),
      "no changes\nan apply would still",
      "restarts cannot roll this out: the group's stable.interval = 2s would override the file")
  end)
end)

describe("stack:apply", function()
  local search_path = package.path
  before_each(function() package.path = dir .. "/?.lua;" .. search_path end)
  after_each(function() package.path = search_path end)

  -- Modules stay loaded, so each case has its own.
  local function module_name(stem) return stem .. "_" .. dir:match "%w+$" end

  it("reads modules again, also indirect ones and the files that they read #slow", function()
    local site, common = module_name "site", module_name "common"
    write(common .. ".lua", 'return "5s"')
    write(site .. ".lua", ("return { interval = require %q, max_bytes = io.open(%q):read '*a' }")
      :format(common, write("bytes", "1MB")))
    local path = write_stack(("stable(require %q)"):format(site))
    local g = start(path)
    write(common .. ".lua", 'return "9s"')
    assert(call(g, "ann", "apply", path, ALL))
    assert.equal("9s 9s 9s", intervals(g))
    write("bytes", "2MB")
    assert(call(g, "ann", "apply", path, ALL))
    assert.equal("2MB 2MB 2MB", each(g, "stable", "max_bytes"))
    assert.equal("5s", require(site).interval)
    write(common .. ".lua", "return {")
    has(select(2, pcall(g.ann.stack.apply, g.ann.stack, path)), common .. ".lua:1:")
  end)

  it("reads a module of a computed name, and one that has failed before #slow", function()
    local site, inner, late = module_name "site", module_name "inner", module_name "late"
    write(inner .. ".lua", 'module(...); interval = "5s"')
    write(site .. ".lua", ("return require(%q .. %q).interval")
      :format(inner:sub(1, 2), inner:sub(3)))
    local path = write_stack(("stable { interval = require %q }"):format(site))
    local g = start(path)
    write(inner .. ".lua", 'module(...); interval = "9s"')
    assert(call(g, "ann", "apply", path, ALL))
    assert.equal("9s 9s 9s", intervals(g))
    _G[inner] = nil
    path = write_stack(("stable { interval = require %q }"):format(late))
    write(late .. ".lua", 'error "broken"')
    has(select(2, pcall(g.ann.stack.apply, g.ann.stack, path)), "broken")
    write(late .. ".lua", 'return "2s"')
    assert(call(g, "ann", "apply", path, ALL))
    assert.equal("2s 2s 2s", intervals(g))
  end)

  it("refuses a copy of the file whose module is not the member's", function()
    local site = module_name "site"
    write(site .. ".lua", 'return "5s"')
    local body = ("stable { interval = require %q }"):format(site)
    local g = start(write_stack(body))
    assert(fs.make_directory(dir .. "/stage"))
    write("stage/" .. site .. ".lua", 'return "9s"')
    has(select(2, pcall(g.ann.stack.apply, g.ann.stack, write_stack(body, "lan", "stage/app.lua"))),
      "differs from " .. dir .. "/stage/" .. site)
  end)

  it("keeps what the program has stored in an unchanged module", function()
    local site = module_name "site"
    write(site .. ".lua", "return {}")
    require(site).interval = "7s"
    local path = write_stack(("stable(require %q)"):format(site))
    assert.equal("no changes", tostring(start(path).ann.stack:diff(path)))
  end)

  it("names the edited code of a running layer, until that is reloaded #slow", function()
    write_layer "rolled"
    local path = write_stack 'before("udp", rolled {})'
    local g = start(path)
    write_layer("rolled", "-- A comment.\n")
    assert.equal("no changes", tostring(g.ann.stack:diff(path)))
    write_layer("rolled", "open = function(self) self.count = 0 end,")
    local class = classes.find "rolled"
    local ok, entry, left_alone = g.ann.stack:apply(path)
    assert.same({ true, nil, class }, { ok, entry, classes.find "rolled" })
    has(tostring(left_alone), "rolled: the new code in rolled.lua is left alone", "restart")
    assert.same(g.names, call(g, "ann", "diff", path, ALL).left_alone[1].members)
    require "neap.layer.reload" "rolled"
    assert.equal("no changes", tostring(g.ann.stack:diff(path)))
  end)

  it("reloads the key file at its own member, and names one that it cannot load #slow", function()
    local path = write_stack(("encrypted { key_file = %q }"):format(key_file.write(1, 1)))
    local g = start(path)
    key_file.write(1, 2)
    has(tostring(call(g, "ann", "diff", path, ALL)), "ann, bob, cho: encrypt: keys", "left alone")
    has(tostring(g.ann.stack:diff(path)), "encrypt: keys", "applies immediately")
    assert.equal("1 1 1", each(g, "encrypt", "keys"))
    assert.matches("^encrypt: keys %x+ %-> %x+ %x+ at ann$",
      tostring(select(2, g.ann.stack:apply(path))))
    assert.equal("2 1 1", each(g, "encrypt", "keys"))
    key_file.write(3, 3)
    has(tostring(select(3, g.ann.stack:apply(path))), "left alone", "which is in use")
    has(tostring(g.ann.stack:diff(path)), "restarts cannot roll this out: ann's key file")
  end)
end)

describe("stack:show", function()
  local function credit(channel)
    return tostring(channel.stack:show()):match "stable%.interval +%S+ +([^\n]*)",
      channel.stack:show().stable.interval.source
  end

  it("credits a line only while it says that value #slow", function()
    local g = start(with_interval "20s")
    assert.same({ "app.lua:2", "app.lua:2" }, { credit(g.bob) })
    with_interval "1s"
    assert.same({ "app.lua, when it was loaded", "app.lua" }, { credit(g.bob) })
    write_stack '-- stable { interval = "20s" },\nstable { interval = "3s" }'
    assert.equal("app.lua, when it was loaded", (credit(g.bob)))
    assert(call(g, "ann", "apply", with_interval "1s", ALL))
    assert.same({ "app.lua:2", "app.lua:2" }, { credit(g.ann), (credit(g.bob)) })
    with_interval "20s"
    assert.same({ "app.lua, when it was applied", "app.lua" }, { credit(g.bob) })
    assert(call(g, "ann", "apply", with_interval("2s", "tuned.lua"), ALL))
    assert.same({ "tuned.lua:2, when it was applied", "tuned.lua:2" }, { credit(g.bob) })
  end)
end)

describe("channel:status", function()
  it("shows a file that one member has applied, until that is undone", function()
    local g = start(with_interval "20s")
    assert(g.bob.stack:apply(with_interval "1s"))
    local rows = g.ann:status()
    has(tostring(rows), ("different stack files: %s at ann cho; %s at bob"):format(rows[1].file,
      rows[2].file))
    assert(g.bob.stack:undo())
    assert.is_false(shows_different_files(g))
  end)

  it("shows a member's own file after a merge with a part that has applied another", function()
    local g = start(with_interval "20s")
    g.sim:partition({ "ann", "bob" }, { "cho" })
    g:run_until(function() return #g.ann:view().members == 2 end)
    assert(g.cho.stack:apply(with_interval "3s"))
    assert(call(g, "ann", "apply", write_stack 'fd_all { timeout = "30s" }', ALL))
    g.sim:heal()
    g:run_until(function() return g.cho.settings.epoch == 1 end, "1s")
    assert.is_true(shows_different_files(g))
  end)

  it("shows equivalent files as different, until one is applied at all members", function()
    local g = start(with_interval "1s")
    restart(g, "bob", with_interval "1000ms")
    assert.is_true(shows_different_files(g))
    assert(call(g, "ann", "apply", with_interval "1s", ALL))
    assert.is_false(shows_different_files(g))
  end)

  it("needs only one apply to list a member that keeps a value of its own file", function()
    local g = start(with_interval "1s")
    ffi.C.setenv("ROLLOUT_INTERVAL", "3s", 1)
    finally(function() ffi.C.unsetenv "ROLLOUT_INTERVAL" end)
    assert(call(g, "cho", "apply", with_interval "2s"))
    local path = write_stack 'stable { interval = env("ROLLOUT_INTERVAL", "1s") }'
    assert.is_table((select(2, call(g, "bob", "apply", path, ALL))))
    assert.is_nil((select(2, call(g, "bob", "apply", path, ALL))))
  end)

  it("shows a member that runs another release", function()
    local rows = start("lan").ann:status()
    assert.is_nil(tostring(rows):find "releases")
    rows[2].release = "9.9.9"
    has(tostring(rows), ("different releases: %s at ann cho; 9.9.9 at bob")
      :format(neap.version))
  end)
end)

describe("a setting of a layer that a joiner lacks", function()
  it("makes neither a change nor an undo fail during the join", function()
    write_layer("rolled", "optional = true, " .. HEADER)
    local path = write_stack 'before("rsvp", rolled {})'
    group.each_seed(10, function(seed)
      local g = start(path, { names = { "ann", "bob" }, seed = seed, jitter = "2ms" })
      assert(call(g, "ann", "set", { rolled = { level = 2 } }, ALL))
      assert(call(g, "ann", "set", { stable = { interval = "2s" } }, ALL))
      for index, change in ipairs {
        function() return g.ann.stack:set({ stable = { interval = "1s" } }, ALL) end,
        function() return g.ann.stack:undo() end,
      } do
        local count = #g.ann:view().members
        g:join("joiner" .. index, { stack = "lan" })
        g.sim:run_until(function() return #g.ann:view().members > count end, "10s")
        assert(g:call(change))
      end
      has(select(3, call(g, "ann", "set", { rolled = { level = 3 } }, ALL)),
        "no layer called 'rolled'")
    end)
  end)
end)
