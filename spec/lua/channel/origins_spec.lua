-- Compares the values and origins of a running group with a reference model, over random sequences
-- of set, undo, file edit, apply, save and restart.
--
-- The model is a list of changes. A member's value is that of the latest change that concerns it
-- and has not been undone, or else what it started with.

local ffi = require "ffi"
local fs = require "neap.base.fs"
local keys = require "neap.base.keys"
local neap = require "neap"
local seeds = require "support.seeds"

ffi.cdef "int setenv(const char *, const char *, int); int unsetenv(const char *);"

local NAMES, STEPS = { "ann", "bob", "cho" }, 16
-- The first value is the default, which the lan stack repeats unless `is_unset`.
local PARAMETERS = {
  { layer = "stable", name = "interval", variable = "ORIGINS_A", "20s", "5s", "6s", "7s" },
  { layer = "nakack", name = "retransmission", variable = "ORIGINS_B", "nak", "ack" },
  { layer = "settings", name = "timeout", variable = "ORIGINS_C", is_unset = true, "5s", "6s" },
}

-- ---- The model ----------------------------------------------------------------------------------

local function from_file(run, member, p)
  local line = run.file[p]
  if not line then return { p[1], p.is_unset and "default" or "file" } end
  if line.reads_env and member.env[p] then return { member.env[p], "environment" } end
  return { line.text, p.is_unset and line.text == p[1] and "default" or "file" }
end

local function after_restart(run, member, p)
  return member.with[p] and { member.with[p], "join option" } or from_file(run, member, p)
end

local function expected(run, member, p)
  local value = member.initial[p]
  for _, change in ipairs(run.changes) do value = (change[p] or {})[member.name] or value end
  return value
end

-- ---- Steps, each for the product and the model --------------------------------------------------

local function call(run, member, method, ...)
  local arguments, stack, results = { ... }, member.channel.stack, nil
  run.sim:spawn(function() results = { stack[method](stack, unpack(arguments)) } end)
  assert(run.sim:run_until(function() return results end, "60s"))
  return unpack(results, 1, 3)
end

-- Returns random options for set or apply, and the members that they select.
local function pick_scope(run, member)
  local other = run.pick(run.members)
  return unpack(run.pick { { {}, { member } }, { { all = true }, run.members },
    { { members = { other.name } }, { other } } })
end

local function start(run, index)
  local member, with = { name = NAMES[index], env = {}, with = {}, initial = {} }, {}
  for _, p in ipairs(PARAMETERS) do
    member.env[p] = run.pick { false, run.pick(p) }
    member.with[p] = run.pick { false, false, false, run.pick(p) }
    if member.env[p] then ffi.C.setenv(p.variable, member.env[p], 1) end
    with[p.layer] = member.with[p] and { [p.name] = member.with[p] } or nil
    member.initial[p] = after_restart(run, member, p)
  end
  member.channel = assert(run.sim:join("g", { stack = run.path, name = member.name, with = with }))
  for _, p in ipairs(PARAMETERS) do
    ffi.C.unsetenv(p.variable)
    -- The members share a process, so each keeps only the variables that it has just read.
    if not (run.file[p] or {}).mentions_env then member.env[p] = nil end
  end
  member.loaded, run.members[index] = fs.read_file(run.path), member
  assert(run.sim:run_until(function() return member.channel:view() end, "60s"))
  run.sim:run "50ms"
end

local steps = {}

function steps.edit(run)
  local lines = {}
  for _, p in ipairs(PARAMETERS) do
    local kind = run.pick { "keep", "delete", "literal", "env", "env" }
    if kind ~= "keep" then
      run.file[p] = kind ~= "delete" and { text = run.pick(p), reads_env = kind == "env" } or nil
    end
    local line = run.file[p]
    if line then
      line.mentions_env = line.reads_env
      table.insert(lines, ("%s { %s = %s },\n"):format(p.layer, p.name, line.reads_env
        and ("env(%q, %q)"):format(p.variable, line.text) or ("%q"):format(line.text)))
    end
  end
  assert(fs.write_file(run.path, ('return extend("lan", {\n%s})\n'):format(table.concat(lines))))
end

function steps.set(run, member)
  local p, options, members = run.pick(PARAMETERS), pick_scope(run, member)
  local change, text = { by = member, is_local = not next(options), [p] = {} }, run.pick(p)
  neap.assert(call(run, member, "set", { [p.layer] = { [p.name] = text } }, options))
  for _, target in ipairs(members) do
    change[p][target.name] = { text, options.all and "group change" or "member change" }
  end
  table.insert(run.changes, change)
end

function steps.apply(run, member)
  local options, members = pick_scope(run, member)
  local change, differences = { by = member, is_local = not next(options), is_apply = true }, 0
  for _, p in ipairs(PARAMETERS) do
    local values = {}
    for _, target in ipairs(members) do
      local old, new = expected(run, target, p), after_restart(run, target, p)
      local is_own = (run.file[p] or {}).reads_env or old[2] == "environment"
      if change.is_local or not is_own then
        values[target.name] = new
        if old[1] ~= new[1] then differences = differences + 1 end
        if old[1] ~= new[1] or old[2] ~= new[2] then change[p] = values end
      end
    end
  end
  for _, line in ipairs((neap.assert(call(run, member, "diff", run.path, options)))) do
    differences = differences - #line.members
  end
  assert.equal(0, differences)
  local _, entry = neap.assert(call(run, member, "apply", run.path, options))
  local ok, second_entry = call(run, member, "apply", run.path, options)
  assert.same({ true }, { ok, second_entry })
  if keys.set(members)[member] then member.loaded = fs.read_file(run.path) end
  for _, p in ipairs(PARAMETERS) do assert(entry or not change[p], "apply did nothing") end
  if entry then table.insert(run.changes, change) end
end

function steps.undo(run, member)
  local index, may_refuse = nil, true
  for i, change in ipairs(run.changes) do
    if change.by == member then
      index, may_refuse = i, false
    elseif index and not change.is_local then
      local own = run.changes[index]
      for _, p in ipairs(PARAMETERS) do
        may_refuse = may_refuse or (change.is_apply or change[p]) and (own.is_apply or own[p])
      end
    end
  end
  local ok, code, detail = call(run, member, "undo")
  assert(ok or may_refuse and code == "refused", detail)
  if ok then table.remove(run.changes, (assert(index, "there was nothing to undo"))) end
  return ok and "undo" or "refused undo"
end

function steps.save(run, member)
  local before = fs.read_file(run.path)
  local ok, notes, detail = member.channel.stack:save(run.path, { overwrite = true })
  if before ~= member.loaded then
    assert.same({ nil, "refused", before }, { ok, notes, fs.read_file(run.path) })
    return "refused save"
  end
  assert(ok, detail)
  member.loaded = fs.read_file(run.path)
  for _, p in ipairs(PARAMETERS) do
    local text, origin = unpack(expected(run, member, p))
    local differs, line = text ~= from_file(run, member, p)[1], run.file[p] or {}
    if origin == "environment" or origin == "join option" then
      assert.equal(differs, tostring(notes):find(p.name .. " is left out") ~= nil)
    elseif differs or line.reads_env and origin:find "change" then
      run.file[p] = { text = text, mentions_env = line.mentions_env }
    end
  end
end

function steps.restart_group(run)
  if run.sim then run.sim:close() end
  run.sim, run.members, run.changes = neap.sim { latency = "1ms" }, {}, {}
  for index in ipairs(NAMES) do start(run, index) end
end

-- What a joiner takes from an applied file is the subject of apply_spec.lua.
function steps.restart_member(run, member)
  for _, change in ipairs(run.changes) do
    if change.is_apply and not change.is_local then return "nothing" end
  end
  for index = #run.changes, 1, -1 do
    local change = run.changes[index]
    if change.by == member and change.is_local then table.remove(run.changes, index) end
  end
  run.sim:spawn(function() member.channel:leave() end)
  run.sim:run "100ms"
  for index, name in ipairs(NAMES) do
    if name == member.name then start(run, index) end
  end
end

local MIX = { "set", "set", "set", "set", "undo", "undo", "undo", "undo", "edit", "edit", "apply",
  "apply", "apply", "save", "save", "restart_group", "restart_member" }

local function check(run, history)
  for _, member in ipairs(run.members) do
    local shown = member.channel.stack:show()
    for _, p in ipairs(PARAMETERS) do
      local value = tostring(member.channel[p.layer][p.name])
      local origin = shown[p.layer][p.name].origin
      -- A default that a file spells out can have either origin.
      if origin == "file" and p.is_unset and value == p[1] then origin = "default" end
      assert.same(expected(run, member, p), { value, origin },
        ("%s.%s at %s after: %s"):format(p.layer, p.name, member.name, table.concat(history, ", ")))
    end
  end
end

local function run_sequence(seed, path, seen)
  local run, state, history = { path = path, file = {} }, seed * 7919 + 1, {}
  function run.pick(list)
    state = state * 16807 % 2147483647
    return list[math.floor(state / 16) % #list + 1]
  end
  steps.edit(run)
  steps.restart_group(run)
  for index = 1, STEPS do
    local kind, member = run.pick(MIX), run.pick(run.members)
    local outcome = steps[kind](run, member) or kind
    history[index], seen[outcome] = member.name .. " " .. outcome, true
    check(run, history)
  end
  run.sim:close()
end

describe("the origins of values", function()
  local path
  before_each(function() path = os.tmpname() end)
  after_each(function() os.remove(path) end)

  it("agree with the model", function()
    seeds.each(1000, function(seed) run_sequence(seed, path, {}) end)
  end)

  it("agree with the model in sequences that have every kind of step #slow", function()
    local seen = {}
    seeds.all(40, function(seed) run_sequence(seed + 1000, path, seen) end)
    for _, kind in ipairs { "refused undo", "refused save", unpack(MIX) } do
      assert(seen[kind], kind)
    end
  end)
end)
