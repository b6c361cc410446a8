-- No input is ignored. The cases enumerate the declarations behind the Lua API reference and the
-- REPL's list of commands, so they cover a new function at once, and fail for a class that they
-- cannot create.

local api = require "neap.repl.help.api"
local build = require "support.build"
local commands = require "neap.repl.commands"
local expect = require "support.expect"
local group = require "support.group"
local history = require "neap.history"
local keys = require "neap.base.keys"
local neap = require "neap"
local repl_session = require "support.repl_session"
local replay = require "neap.sim.replay"
local replicas = require "support.replicas"

local fails = expect.fails
local function nothing() end

-- Callbacks are called by Neap, the functions of stack files have their own specs, and a `member`
-- exists only in nginx.
local NOT_CALLABLE = keys.set { "layer", "stackfile", "member" }

local functions, types = {}, {}
for _, entry in ipairs(api.entries()) do
  if entry.kind == "type" then
    types[entry.name] = entry
  elseif not NOT_CALLABLE[entry.name:match "^[%w_]+"] then
    table.insert(functions, entry)
  end
end

-- Returns the declared fields of the classes that a type mentions, with the inherited ones.
local function fields_of(type, found)
  found = found or {}
  for name in type:gmatch "neap%.%w+" do
    for _, field in ipairs(types[name].fields) do table.insert(found, field) end
    fields_of(types[name].base or "", found)
  end
  return found
end

describe("every public function", function()
  local g, voters, objects, modules, samples, in_layer

  setup(function()
    objects = {}
    modules = { neap = neap, history = history, replay = replay, why = require "neap.why",
      scenario = require "neap.scenario", remote = require "neap.debug.remote",
      nginx = require "neap.nginx" }
    objects.run = neap.start(nothing)
    repeat until not neap.step()
    local stub = neap.layer "public_stub" {
      doc = "Hands its objects to the spec.",
      down = function(self, batch)
        objects.batch = batch
        for m in batch:each() do self:pass_down(m) end
      end,
      ops = { run = { doc = "Runs the spec.", run = function(self) in_layer(self) end } },
    }
    g = group.new { names = { "ann", "bob" }, log = 10,
      stack = group.stack_with(stub {}, "merge", "lan") }
    function in_layer(self)
      objects.self, objects.timer = self, self:timer(nothing)
      objects.receipts, objects.byte_counter = self:receipts "bob", self:byte_counter "bob"
    end
    g.ann.public_stub:run()
    g.sim:start("cho", function()
      objects.eventual_map = neap.eventual_map("map", { stack = "state" })
      objects.store = neap.open_store "store"
    end)
    g:run "5s"
    voters = replicas.new { names = { "ann" }, program = function(replica)
      objects.replica, objects.linearizable_map = replica, replica:linearizable_map "map"
      objects.lock, objects.election = replica:lock "lock", replica:election "election"
    end }
    voters:run "1s"
    objects.sim, objects.channel, objects.stack = g.sim, g.ann, g.ann.stack
    objects.trace = g.sim:trace { print = nothing }
    objects.handle = g.ann:send("x", { rsvp = true, wait = false })
    objects.history = history.new()
    objects.operation = objects.history:invoke { client = 1, op = "read" }

    local path, recorded = os.tmpname(), neap.sim()
    recorded:record(path)
    recorded:close()
    local text = require("neap.base.fs").read_file(path)
    os.remove(path)
    objects.player = replay.open(replay.parse(text))
    -- Valid arguments, by the name of the parameter. All others are "bob".
    samples = { f = nothing, channel = g.ann, bodies = { "x" }, values = {}, source = "lan",
      path = "/dev/null", delay = "1s", layer = "discard", text = text, setting = true,
      entries = replay.parse(text), query = { from = "ann", seqno = 1 } }
  end)

  teardown(function()
    for _, sim in ipairs { g.sim, voters.sim, objects.player.sim } do sim:close() end
  end)

  -- Returns a declared function, and its object if it is a method.
  local function resolve(entry)
    local class, method = entry.name:match "^(.*):(.*)"
    if class then
      return assert(objects[class], "add an instance of " .. class)[method], objects[class]
    end
    local value = modules
    for part in entry.name:gmatch "[^.]+" do value = assert(value[part], "add " .. entry.name) end
    return value
  end

  -- Calls a function where it is allowed, with `value` as argument `at`. Returns its error.
  local function call(entry, at, value)
    local f, object = resolve(entry)
    local outcome = "it waited"
    local function run(layer)
      local arguments, m = { object }, layer and layer:new { body = "x" }
      local given = { m = m, bytes = m and layer:pack(m) }
      for index = 1, at - 1 do
        local name = entry.params[index].name
        table.insert(arguments, given[name] or samples[name] or "bob")
      end
      table.insert(arguments, value)
      local ok, err = pcall(f, unpack(arguments))
      outcome = ok and "no error" or err
      if m then layer:free(m) end
    end
    if object == objects.self then
      in_layer = run
      g.ann.public_stub:run()
    else
      g.sim:spawn(run)
      g:run "1ms"
    end
    return outcome
  end

  -- Calls test(entry, expect_error) for each function, and reports all wrong errors together.
  local function each_function(min_count, test)
    local wrong, count = {}, 0
    for _, entry in ipairs(functions) do
      test(entry, function(pattern, err, what)
        count, err = count + 1, tostring(err)
        if err:find(pattern) and err:find "public_spec.lua:%d+: " then return end
        table.insert(wrong, ("%s %s: %s"):format(entry.name, what or "", err))
      end)
    end
    assert(not wrong[1], table.concat(wrong, "\n"))
    assert(count >= min_count, count .. " calls")
  end

  -- What an options table must contain for its other entries to be examined.
  local REQUIRED = {
    ["neap.counter"] = { "name" }, ["neap.gauge"] = { "name" }, ["neap.param"] = { "name" },
    scenario = { "title" }, ["scenario.try"] = { "title" },
    ["scenario.compare"] = { "title", grid = { { "net.loss", { 0 } } } },
    ["sim:inject"] = { from = "ann", body = "x" }, ["scenario.conformance"] = { {} },
  }

  local REAL_ONLY = keys.set { "channel:packet_buffer", "channel:ladder", "channel:follow",
    "channel:report" }

  local function options_with(entry, key, value)
    local options = keys.copy(REQUIRED[entry.name] or {})
    options[key or #options + 1] = value
    return options
  end

  local function is_options(param)
    if param.name == "options_after_len" then return false end -- Another position for `options`.
    return param.type:find "Options" or param.name == "options" or param.name == "declaration"
  end

  -- The lists in the signature of a callback do not count.
  local function is_list(item)
    return item.type:gsub("%b()", ""):find "%[%]" and not item.type:find "^fun"
  end

  it("rejects a surplus argument", function()
    each_function(200, function(entry, expect_error)
      local count = #entry.params
      if count > 0 and entry.params[count].name == "..." then return end
      expect_error("surplus argument " .. count + 1, call(entry, count + 1, false))
    end)
  end)

  it("rejects a dot in place of a colon", function()
    each_function(150, function(entry, expect_error)
      local f, object = resolve(entry)
      if object then expect_error("with a colon", select(2, pcall(f, "1s"))) end
    end)
  end)

  it("rejects an unknown option, and an option without a name", function()
    each_function(120, function(entry, expect_error)
      if REAL_ONLY[entry.name] then return end
      for at, param in ipairs(entry.params) do
        if is_options(param) then
          expect_error("bogus", call(entry, at, options_with(entry, "bogus", 1)))
          local unnamed = entry.name == "stack:tune" and "cannot try" or "has no name" -- An axis.
          expect_error(unnamed, call(entry, at, options_with(entry, nil, "bob")))
        end
      end
    end)
  end)

  it("rejects an unknown option on a real network #real", function()
    neap.run(function()
      local ann, options = neap.join("public", { stack = "bare", name = "ann" }), { bogus = 1 }
      ann:packet_buffer(true)
      fails("unknown option 'bogus'", ann.packet_buffer, ann, true, options)
      fails("unknown option 'bogus'", ann.ladder, ann, options)
      fails("unknown option 'bogus'", ann.follow, ann, samples.query, options)
      fails("unknown option 'bogus'", ann.report, ann, samples.path, options)
      ann:close()
    end)
  end)

  it("rejects holes and unknown keys in the definition of a layer", function()
    local function define(key, value) neap.layer "public_wrong" { doc = "X.", [key] = value } end
    for _, field in ipairs(fields_of "neap.LayerDefinition") do
      if is_list(field) then fails("is nil", define, field.name, { {}, [3] = {} }) end
    end
    fails("'bogus'", define, "ops", { x = { doc = "X.", run = nothing, bogus = 1 } })
    fails("'bogus'", define, "constraints", { { lower = "", upper = "", reason = "", bogus = 1 } })
    fails("'bogus'", define, "headers", { id = 3000, bogus = 1 })
    fails("'bogus'", define, "headers", { id = 3000, { "x", "u8", bogus = 1 } })
  end)

  it("rejects a hole in a list #slow", function()
    each_function(15, function(entry, expect_error)
      local list, pattern = { "ann", [3] = "bob" }, "item 2 of .* is nil"
      for at, param in ipairs(entry.params) do
        if param.name == "entries" then -- A parsed recording also has named fields.
          local entries = { samples.entries[1], [3] = samples.entries[2] }
          expect_error("must be a parsed recording", call(entry, at, entries))
        elseif is_list(param) then
          expect_error(pattern, call(entry, at, list), param.name)
        end
        for _, field in ipairs(is_options(param) and fields_of(param.type) or {}) do
          if is_list(field) then
            local options = options_with(entry, field.name, list)
            expect_error(pattern, call(entry, at, options), field.name)
          end
        end
      end
    end)
  end)

  it("belongs to an object or module that rejects an assignment", function()
    -- A layer keeps its state in `self`.
    each_function(120, function(entry, expect_error)
      local path = entry.name:match "^(.*)[.:]"
      if not path or path == "self" then return end
      local owner = select(2, resolve(entry)) or resolve { name = path }
      expect_error("cannot assign to .*bogus; ", select(2, pcall(function() owner.bogus = 1 end)))
    end)
    fails("sim:set { loss = 0.1 }", function() g.sim.duplicate = 0.1 end)
    fails("cannot assign to view.leader", function() g.ann:view().leader = "bob" end)
  end)

  it("ignores surplus nils, and rejects a colon in place of a dot", function()
    assert.is_true(g.sim:heal(nil, nil))
    assert.is_nil(objects.timer:due(nil))
    fails("sim must be called with a dot, as in neap.sim(...)", function() neap:sim() end)
  end)

  it("rejects a member that the simulation has never had", function()
    local may_join_later = keys.set { "sim:drift", "sim:interface" }
    each_function(8, function(entry, expect_error)
      local param = entry.name:find "^sim:" and entry.params[1]
      if not param or param.name ~= "member" or may_join_later[entry.name] then return end
      local members = entry.name == "sim:inject_view" and { "ann" } or nil
      local _, err = pcall(resolve(entry), g.sim, "bobb", members)
      expect_error("unknown member 'bobb'", err)
    end)
    local hint = "unknown member 'bobb' (did you mean 'bob'?)"
    fails(hint, g.sim.ladder, g.sim, { member = "bobb" })
    fails(hint, g.sim.reset, g.sim, { from = "ann", to = "bobb" })
    fails(hint, modules.why.suspected, "bobb", g.ann)
    fails(hint, g.sim.follow, g.sim, { from = "bobb", seqno = 1 })
  end)

  it("logs a fault's member that is still unknown when time has passed #slow", function()
    local script = build.write("unknown_member.lua", [[
      local sim = require("neap").sim()
      sim:partition({ "ann" }, { "bobb" })
      for _, name in ipairs { "ann", "bob" } do sim:join("g", { stack = "bare", name = name }) end
      sim:run "1ms"]])
    local output = build.run(("NEAP_LOG=warning %s run %s"):format(build.neap, build.quote(script)))
    expect.has(output, "unknown_member.lua:2: member 'bobb' has not joined yet")
    assert.is_nil(output:find "'ann'")
  end)
end)

describe("every REPL command", function()
  local t, paths
  local VARIADIC = keys.set { "full", "partition", "diff" }

  setup(function()
    t, paths = repl_session.new(), {}
    for _, name in ipairs(commands.names(t.session)) do
      local command = t.session.globals[name]
      if command then table.insert(paths, name) end
      for key in pairs(command or {}) do table.insert(paths, name .. "." .. key) end
    end
  end)

  teardown(function() t:close() end)

  local function rejects(input, text)
    expect.has(input .. " -> " .. t:eval(input), text)
    assert.is_true(t:failed(), input)
  end

  it("rejects a surplus argument and an assignment #slow", function()
    assert.is_true(#paths > 60)
    for _, path in ipairs(paths) do
      if not VARIADIC[path] then rejects(path .. "(nil, nil, nil, nil, 1)", "surplus argument") end
      rejects(path:match "^[^.]*" .. ".bogus = 1", "cannot assign")
    end
    rejects("diff('./stacks/lan.lua', {}, 1)", "surplus argument 3")
    rejects("neap.bogus = 1", "cannot assign to neap.bogus")
    rejects("stop:clear()", "with a dot")
  end)

  it("fails if it did nothing", function()
    rejects("report '/dev/null/run.html'", "run.html")
    rejects("partition { 'ann', 'bob' }", "two or more lists")
    rejects("partition(ann, bob)", "got a channel")
    rejects("packet_buffer(false)", "only a live group")
  end)

  it("fails for a table with an unknown option #slow", function()
    local accepted = {}
    for _, path in ipairs(paths) do
      local output = t:eval(path .. " { bogus = 1 }")
      if not t:failed() and path ~= "full" then table.insert(accepted, path .. ": " .. output) end
    end
    assert.same({}, accepted)
  end)
end)

describe("input without an effect", function()
  local t
  before_each(function() t = repl_session.new() end)
  after_each(function() t:close() end)

  for _, case in ipairs {
    { "ann.nakack:windows 'bobb'", "unknown member 'bobb'" },
    { "ann.mfc:unblock 'bob'", "mfc:unblock takes no argument" },
    { "ann:send('x', { wait = false })", "'wait' requires option 'rsvp'" },
    { "sim.seed = 2", "cannot assign to sim.seed" },
    { "partition({ ann }, { ann, bob })", "'ann' is in two lists" },
    { "loss = 0.1", "as in loss(...)" },
    { "id = drop { to = 'bobb' }", "'bobb' has not joined yet" },
  } do
    it("is reported: " .. case[1], function() expect.has(t:eval(case[1]), case[2]) end)
  end

  it("does not include a variable that is tested before it is set", function()
    assert.equal("", (t:eval "numbers_seen = numbers_seen or {}; table.insert(numbers_seen, 1)"))
  end)
end)
