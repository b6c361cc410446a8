-- Which members a group-wide apply reaches across partitions: those that were running at the time.

local build = require "support.build"
local fs = require "neap.base.fs"
local group = require "support.group"
local neap = require "neap"

local ALL = { all = true }
local FAST = [[fd_all { timeout = "2s", interval = "500ms" },
  merge { max_interval = "1s", min_interval = "500ms" },]]
local dir, base

local function file(interval, timeout, edits)
  local path = dir .. "/app.lua"
  local text = "return extend(%q, { %s stable { interval = %q }, rsvp { timeout = %q }, %s })"
  assert(fs.write_file(path, text:format(base, FAST, interval, timeout or "9s", edits or "")))
  return path
end

local function call(g, name, method, ...)
  local arguments, stack = { ... }, g[name].stack
  return g:call(function() return neap.assert(stack[method](stack, unpack(arguments))) end)
end

local function settle(g, ...)
  for _, names in ipairs { ... } do g:run_until(function() return g:agrees(names) end, "100ms") end
  g:run "2s"
end

local function split(g, left, right)
  g.sim:partition(left, right)
  settle(g, left, right)
end

local function heal(g, names)
  g.sim:heal()
  settle(g, names)
end

-- Replaces a member by one that starts with the file `path`.
local function restart(g, name, path)
  g:call(function() return g[name]:leave() end)
  g:join(name, { stack = path })
end

local function intervals(g, names)
  local values = {}
  for index, name in ipairs(names) do values[index] = tostring(g[name].stable.interval) end
  return table.concat(values, " ")
end

local function count_warnings(g)
  return select(2, table.concat(g.warnings):gsub("runs its own stack file", ""))
end

local THREE, FOUR = { "ann", "bob", "cho" }, { "ann", "bob", "cho", "dan" }
local FIVE = { "ann", "bob", "cho", "dan", "eve" }

before_each(function() dir, base = assert(build.run("mktemp -d"):match "^/%S+"), "lan" end)
after_each(function() build.run("rm -r " .. dir) end)

describe("an apply during a partition", function()
  for _, stack in ipairs { "lan", "vsync" } do
    it(("reaches only the members of %s that were running #slow"):format(stack), function()
      base = stack
      group.each_seed(3, function(seed)
        local g = group.new { stack = file "20s", seed = seed, names = FIVE }
        -- With changed layers, the larger part's settings win, and travel in the flush.
        local edits = stack == "vsync" and 'before("flush", sequencer {})' or nil
        split(g, { "ann", "bob", "eve" }, { "cho", "dan" })
        call(g, "ann", "apply", file("1s", nil, edits), ALL)
        restart(g, "dan", file "3s")
        settle(g, { "cho", "dan" })
        heal(g, FIVE)
        assert.same({ "1s 1s 1s 3s", 1 }, { intervals(g, FOUR), count_warnings(g) })
        local rows = {}
        for _, row in ipairs(g.ann:status()) do rows[row.name] = row.file end
        assert.same({ rows.ann, g.dan.settings.file }, { rows.cho, rows.dan })
        assert.not_matches("stable.interval: ", tostring(g.dan.stack:journal()), 1, true)
        g:close()
      end)
    end)
  end

  it("reaches a member that has started alone before it, and not one after it #slow", function()
    for _, is_running in ipairs { true, false } do
      local g = group.new { stack = file "20s" }
      split(g, { "ann", "bob" }, { "cho" })
      if not is_running then call(g, "ann", "apply", file "1s", ALL) end
      restart(g, "cho", file "3s")
      settle(g, { "cho" })
      if is_running then call(g, "ann", "apply", file "1s", ALL) end
      heal(g, THREE)
      assert.same(is_running and { "1s 1s 1s", 0 } or { "1s 1s 3s", 1 },
        { intervals(g, THREE), count_warnings(g) })
      g:close()
    end
  end)

  it("makes a member warn that has missed it and had started with another file #slow", function()
    local g = group.new { stack = file "1s" }
    restart(g, "cho", file "20s")
    split(g, { "ann", "bob" }, { "cho" })
    call(g, "ann", "apply", file("1s", "5s"), ALL)
    heal(g, THREE)
    assert.same({ "1s 1s 20s", "5s" }, { intervals(g, THREE), tostring(g.cho.rsvp.timeout) })
    assert.matches("may have kept values of its own stack file", table.concat(g.warnings))
    call(g, "ann", "apply", file("1s", "5s"), ALL)
    assert.equal("1s 1s 1s", intervals(g, THREE))
    g:close()
  end)

  it("gives a later member the current values of a layer that its file lacks #slow", function()
    base = "vsync"
    local g = group.new { stack = file "20s" }
    for _, up in ipairs { "0.001", "0" } do
      local edits = ('before("udp", discard { up = %s })'):format(up)
      call(g, "ann", "apply", file("1s", nil, edits), ALL)
    end
    restart(g, "cho", file "3s")
    settle(g, THREE)
    assert.same({ "1s 1s 3s", 0 }, { intervals(g, THREE), g.cho.discard.up })
    g:close()
  end)

  it("is passed on by members that have all started later #slow", function()
    local g = group.new { stack = file "20s" }
    g.sim:partition({ "ann", "bob" }, { "cho" })
    settle(g, { "ann", "bob" })
    restart(g, "cho", file "20s") -- It meets nobody, so only the time tells that it was running.
    settle(g, { "cho" })
    call(g, "ann", "apply", file "1s", ALL)
    for _, name in ipairs { "ann", "bob" } do
      restart(g, name, file "3s")
      settle(g, { "ann", "bob" })
    end
    heal(g, THREE)
    assert.equal("3s 3s 1s", intervals(g, THREE))
    g:close()
  end)

  it("is set right when its age arrives after its values #slow", function()
    local g = group.new { stack = file "20s", names = FOUR }
    split(g, { "ann", "bob" }, { "cho", "dan" })
    call(g, "ann", "apply", file "1s", ALL)
    g:run "10s" -- Longer than the delay of the age, which makes the apply seem more recent.
    restart(g, "dan", file "3s")
    settle(g, { "cho", "dan" })
    local rule = g.sim:drop { to = "dan", layer = "settings", type = "ages" }
    heal(g, FOUR)
    g.sim:clear(rule)
    g:run "10s"
    assert.same({ "1s 1s 1s 3s", 1 }, { intervals(g, FOUR), count_warnings(g) })
    assert.matches("stable.interval: 1s -> 3s", tostring(g.dan.stack:journal()), 1, true)
    g:close()
  end)

  it("gives way to more changes in the other part, where later members keep their files #slow",
    function()
    local g = group.new { stack = file "20s", names = FOUR }
    split(g, { "ann", "bob" }, { "cho", "dan" })
    call(g, "cho", "apply", file "1s", ALL)
    call(g, "cho", "apply", file "2s", ALL)
    restart(g, "bob", file "3s")
    settle(g, { "ann", "bob" })
    call(g, "ann", "apply", file "4s", ALL)
    heal(g, FOUR)
    assert.equal("2s 3s 2s 2s", intervals(g, FOUR))
    g:close()
  end)

  it("can be undone step by step at a member that has missed several #slow", function()
    local g = group.new { stack = file "20s" }
    split(g, { "ann", "bob" }, { "cho" })
    for _, interval in ipairs { "1s", "2s" } do call(g, "ann", "apply", file(interval), ALL) end
    heal(g, THREE)
    for _, expected in ipairs { "1s 1s 1s", "20s 20s 20s" } do
      call(g, "ann", "undo")
      assert.equal(expected, intervals(g, THREE))
    end
    g:close()
  end)
end)

describe("an ages message", function()
  it("is counted as malformed if it is cut short or has an impossible age", function()
    local g = group.new { stack = file "20s", names = { "ann", "bob" } }
    for count, body in ipairs { "\0\0\0", "\0\0\0\1\8" .. ("\255"):rep(8) } do
      g.sim:inject { from = "ann", to = "bob", body = body, settings = { type = "ages" } }
      g:run "100ms"
      assert.equal(count, g.bob.settings.malformed)
    end
    g:close()
  end)
end)

describe("a member that rejoins", function()
  it("keeps or gets the values of applies since its start, and no others #slow", function()
    local restart_layer = require "support.fixtures.restart"
    local function stack(interval)
      return neap.stack(function(s)
        return s.extend(file(interval), { s.after("gms", restart_layer {}) })
      end)
    end
    local g = group.new { stack = stack "20s" }
    local function rejoin(name)
      local address = g[name].address
      g[name].stack.restart:now()
      g:run_until(function() return g[name].address ~= address end)
    end
    call(g, "ann", "apply", stack "1s", ALL)
    restart(g, "cho", stack "3s")
    settle(g, THREE)
    for _, name in ipairs { "bob", "cho" } do
      rejoin(name)
      settle(g, THREE)
    end
    assert.same({ "1s 1s 3s", 1 }, { intervals(g, THREE), count_warnings(g) })
    split(g, { "ann", "bob" }, { "cho" })
    call(g, "ann", "apply", stack "2s", ALL)
    g.sim:heal()
    rejoin "cho"
    settle(g, THREE)
    assert.equal("2s 2s 2s", intervals(g, THREE))
    g:close()
  end)
end)

describe("random applies, sets, restarts and partitions", function()
  local PARAMETERS = { { "stable", "interval" }, { "rsvp", "timeout" } }
  local MAJORITY, MINORITY = { "ann", "bob" }, { "cho", "dan" }

  -- The model: a parameter has the value of the latest set since the last apply. Otherwise it has
  -- the applied value at a member that was running then, if any change has concerned it. Otherwise
  -- it has that of the member's own file.
  local function expect(model, name, index)
    local member = model.members[name]
    return model.set[index] or member.was_running and model.applied[index] or member.file[index]
  end

  local function run(seed)
    local state = seed * 7919
    local function random(n)
      state = state * 16807 % 2147483647
      return state % n + 1
    end
    local function draw_file() return { random(3) .. "s", random(2) + 4 .. "s" } end
    local first = draw_file()
    local g = group.new { stack = file(unpack(first)), seed = seed, names = FOUR, jitter = "1ms" }
    local model, reachable, steps = { members = {}, set = {}, applied = {} }, FOUR, {}
    for _, name in ipairs(FOUR) do model.members[name] = { file = first } end

    local function apply(by)
      local values, differences = draw_file(), 0
      for index in ipairs(PARAMETERS) do
        local differs = false
        for _, name in ipairs(reachable) do
          differs = differs or expect(model, name, index) ~= values[index]
          if expect(model, name, index) ~= values[index] then differences = differences + 1 end
        end
        if differs or model.set[index] or model.applied[index] then
          model.applied[index] = values[index]
        end
      end
      local listed = 0
      for _, line in ipairs(call(g, by, "diff", file(unpack(values)), ALL)) do
        listed = listed + #line.members
      end
      assert.equal(differences, listed)
      local _, entry = call(g, by, "apply", file(unpack(values)), ALL)
      model.set = {}
      for _, name in ipairs(entry and FOUR or {}) do model.members[name].was_running = true end
      assert.same({ true }, { call(g, by, "apply", file(unpack(values)), ALL) })
    end

    local function set(by)
      local index, value = random(2), random(3) + 10 .. "s"
      call(g, by, "set", { [PARAMETERS[index][1]] = { [PARAMETERS[index][2]] = value } }, ALL)
      model.set[index] = value
    end

    for _ = 1, 25 do
      local kind, by = random(7), reachable[random(#reachable)]
      table.insert(steps, kind)
      if kind <= 2 then
        apply(by)
      elseif kind == 3 then
        set(by)
      elseif kind <= 5 then
        local name = FOUR[random(4)]
        model.members[name] = { file = draw_file() }
        restart(g, name, file(unpack(model.members[name].file)))
        if reachable == FOUR then settle(g, FOUR) else settle(g, MAJORITY, MINORITY) end
      elseif reachable == FOUR then
        split(g, MAJORITY, MINORITY)
        reachable = MAJORITY
      else
        heal(g, FOUR)
        reachable = FOUR
      end
      for _, name in ipairs(reachable) do
        for index, parameter in ipairs(PARAMETERS) do
          assert.equal(expect(model, name, index), tostring(g[name][parameter[1]][parameter[2]]),
            ("%s at %s after the steps %s"):format(parameter[2], name, table.concat(steps, " ")))
        end
      end
    end
    g:close()
  end

  it("leave each member with the values of a model #slow", function() group.each_seed(4, run) end)
end)
