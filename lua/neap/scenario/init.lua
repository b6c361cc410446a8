-- scenario: a group, what is done to it, and what has to be true, over many seeds.
--
--     local scenario = require "neap.scenario"
--     local at = scenario.at
--
--     scenario {
--       "bob gets what ann sent, in order",
--       members = { "ann", "bob" }, stack = "lan", seeds = 20,
--       net = { loss = 0.2, jitter = "2ms" },
--       schedule = { at "0ms" { "send", "ann", "1" }, { "send", "ann", "2" } },
--       never = { ["2 before 1"] = function(m) return m.bob.received[1] == "2" end },
--       eventually = { function(m) return #m.bob.received == 2 end },
--     }
--
-- Members join first, without faults; the schedule's time begins when all are in one view.  With
-- its last step the faults end, and what is to be true eventually has `within` to become so, all at
-- once.  always and never are asked after each thing that happens.  Checkers watch every promise of
-- the stack; what they find is a failure, and so is an error.
--
-- A failure is made as short as it gets (shrink.lua) and raised with seed, schedule, ladder, and
-- the files of a report and of the kept run.  In a spec of busted or anywhere else.

local Options = require "neap.base.options"
local Sim = require "neap.sim"
local aliases = require "neap.base.aliases"
local keys = require "neap.base.keys"
local ladder = require "neap.debug.ladder"
local errors = require "neap.base.errors"
local promises = require "neap.stack.checkers"
local quantity = require "neap.base.quantity"
local schedule = require "neap.sim.schedule"
local shrink = require "neap.scenario.shrink"
local stacks = require "neap.stack"

local scenario = { at = schedule.at }

local OPTIONS = { "string", members = "any", stack = "any", stacks = "any", with = "any",
  seeds = "any", net = "any", schedule = "any", always = "function|table", never = "function|table",
  eventually = "function|table", direct = "any", within = "any", holds_for = "any",
  checkers = "any", on = "any", shrink = "any", report = "any" }
local MEMBERS, SEEDS, TRIES = { "ann", "bob", "cho" }, 20, 300
local TOGETHER = 300   -- tenths of virtual seconds until all have to be in one view
local LOG = 20000      -- packets, of the run that is told
local LADDER = 40      -- of its last packets
local STEP = 50e6      -- ns between two looks at what is to be true eventually
local CALM = { loss = 0, duplicate = 0, reorder = 0, jitter = "0ms", capacity = 0 }

-- ---- reading ------------------------------------------------------------------------------------

-- Who takes part, in what network, and over which seeds: without a seed nothing would be shown.
local function check_lists(spec)
  for _, key in ipairs { "members", "net", "stacks", "with" } do
    if spec[key] ~= nil and type(spec[key]) ~= "table" then
      errors.raise("%s is a table, not a %s", key, type(spec[key]))
    end
  end
  for _, name in ipairs(spec.members or {}) do
    if type(name) ~= "string" then errors.raise("a %s is no name of a member", type(name)) end
  end
  local seeds = spec.seeds
  if type(seeds) == "table" and #seeds > 0 or seeds == nil then return end
  if type(seeds) ~= "number" or seeds < 1 or seeds ~= seeds then
    errors.raise("seeds is how many there are, from 1 on, or a list of them")
  end
end

local function check(spec)
  if type(spec) ~= "table" then
    errors.raise("a scenario is a table: scenario { \"...\", ... }")
  end
  if type(spec[1]) ~= "string" then
    errors.raise("a scenario begins with the sentence that it shows")
  end
  Options.check("scenario", spec, OPTIONS)
  for _, key in ipairs { "always", "never", "eventually" } do
    for _, f in pairs(type(spec[key]) == "table" and spec[key] or {}) do -- any order: each alone
      if type(f) ~= "function" then errors.raise("%s has a %s in it", key, type(f)) end
    end
  end
  check_lists(spec)
end

-- { { name, f } } from a function, a list, or functions by name.
local function conditions(given)
  if type(given) == "function" then given = { given } end
  local list = {}
  for _, key in ipairs(keys.sorted(given or {})) do
    local about = debug.getinfo(given[key], "S")
    local name = type(key) == "string" and key
      or ("the condition at %s:%d"):format(about.short_src, about.linedefined)
    list[#list + 1] = { name, given[key] }
  end
  return list
end

local function ns(time) return quantity.ns(time) end

-- Seeds as a list: NEAP_SEED=7 is that one only.
local function seeds_of(given)
  local only = os.getenv "NEAP_SEED"
  if only then return { tonumber(only) or errors.raise("NEAP_SEED is a number") } end
  if type(given) == "table" then return given end
  local list = {}
  for seed = 1, given or SEEDS do list[seed] = seed end
  return list
end

-- What a seed makes of it: all that a run goes by.
local function case_of(spec, seed)
  local given = spec.schedule or {}
  if type(given) == "function" then given = given(require("neap.sim.random").new(seed)) end
  local case = { seed = seed, members = {}, net = {}, steps = schedule.read(given) }
  for index, name in ipairs(spec.members or MEMBERS) do case.members[index] = name end
  for _, key in ipairs(keys.sorted(spec.net or {})) do case.net[key] = spec.net[key] end
  return case
end

-- ---- a run --------------------------------------------------------------------------------------

local function failure(kind, what, detail)
  return { kind = kind, what = what, detail = detail }
end

-- The first condition whose value is not `wanted`.
local function broken(list, kind, wanted, m, sim)
  for _, row in ipairs(list) do
    local ok, value = pcall(row[2], m, sim)
    if not ok then return failure("error", row[1], tostring(value)) end
    if (value and true or false) ~= wanted then return failure(kind, row[1]) end
  end
end

local function handlers(run, name)
  local spec, got = run.spec, {}
  local on = spec.on and spec.on(name, run.m) or {}
  local message = on.message
  if not on.batch then
    on.message = function(msg)
      got[#got + 1] = msg.body
      if message then message(msg) end
    end
  end
  return on, got
end

-- Time goes on to `goal`, or until something is wrong.
local function go(run, goal)
  local world, failed = run.sim.world, nil
  local function holds()
    failed = broken(run.always, "always", true, run.m, run.sim)
      or broken(run.never, "never", false, run.m, run.sim)
    return not failed
  end
  world:drive(goal, false, nil, #run.always + #run.never > 0 and { once = true, again = holds })
  world:raise_errors()
  if not failed then holds() end -- Nothing may have happened, or only in the application.
  return failed
end

local function all_together(run)
  for _, name in ipairs(run.case.members) do
    local view = run.m[name]:view()
    if not view or #view.members ~= #run.case.members then return false end
  end
  return true
end

local function begin(run)
  local case, spec = run.case, run.spec
  function run.join(name)
    local on, got = handlers(run, name)
    local stack = spec.stacks[name] or spec.stack
    local channel, code, detail = run.sim:join("scenario", { stack = stack, with = spec.with,
      name = name, on = on })
    if not channel then errors.raise("%s cannot join: %s, %s", name, code, tostring(detail)) end
    if not run.m[name] then table.insert(run.names, name) end
    run.m[name], channel.received = channel, got
    return channel
  end
  for _, name in ipairs(case.members) do run.join(name) end
  for _ = 1, promises.given(spec.stack, "view") and TOGETHER or 1 do
    if all_together(run) then break end
    run.sim:run "100ms"
  end
  run.sim:set(case.net)
end

-- What is to be true eventually, after the faults: nil when it is.
local function finish(run, now)
  local spec, sim = run.spec, run.sim
  sim:heal()
  sim:set(CALM)
  local goal = now + ns(spec.within or "30s")
  repeat
    local failed = broken(run.eventually, "eventually", true, run.m, sim)
    if failed and (failed.kind == "error" or now >= goal) then return failed end
    if failed then
      now = math.min(now + STEP, goal)
      local other = go(run, now)
      if other then return other end
    end
  until not failed
  return go(run, now + ns(spec.holds_for or "1s"))
end

local function told(run)
  local lines = run.sim:violations()
  if lines[1] then return failure("checker", lines[1]:match "^[^:]*", lines[1]) end
end

-- Plays a case: what is wrong with it or nil; and the run, whose sim is open.
local function play(spec, case, options)
  local latency = case.net.latency or "1ms"
  local run = { spec = spec, case = case, m = {}, names = {}, always = conditions(spec.always),
    never = conditions(spec.never), eventually = conditions(spec.eventually) }
  run.sim = Sim.new { seed = case.seed, latency = latency, direct = spec.direct,
    log = options.log, record = options.record, report = options.report }
  local failed
  local ok, problem = xpcall(function()
    begin(run)
    local start, last = run.sim:now(), 0
    run.start = start
    for _, step in ipairs(case.steps) do
      last = math.max(last, step.at)
      run.sim:spawn(function()
        run.sim.world:wait(run.sim.world:waiter(), step.at)
        schedule.perform(step, run)
      end)
    end
    failed = go(run, start + last) or finish(run, start + last)
  end, errors.traceback)
  failed = failed or told(run)
  if not ok and not failed then failed = failure("error", problem:match "^[^\n]*", problem) end
  if failed then failed.at = run.sim:now() end
  return failed, run
end

-- The same failure, not another one that was met on the way.
local function same(a, b)
  local function shape(text) return (tostring(text):gsub("%d+", "0"):gsub("%x+%-[%x-]+", "0")) end
  return a and b and a.kind == b.kind and shape(a.what) == shape(b.what)
end

-- ---- telling ------------------------------------------------------------------------------------

local KINDS = {
  always = "was not always so: %s", never = "came to be: %s", eventually = "did not come to be: %s",
  error = "an error: %s", checker = "a checker: %s",
}

local function again(seed)
  local _, file = errors.where()
  -- Under `neap run`, arg.launcher is set; plain busted might not find Neap then.
  local busted = arg and arg.launcher or package.loaded.busted and "busted" or "neap run"
  return ("NEAP_SEED=%d %s %s"):format(seed, busted, file)
end

-- The packets since the schedule began.
local function picture(run)
  local rows = {}
  for _, row in ipairs(run.sim:log()) do
    if row.sent >= (run.start or 0) then rows[#rows + 1] = row end
  end
  return ladder.text(rows, run.names, { last = LADDER })
end

-- Who holds the group up when it was over, with what is known of them (lua/neap/why); or nil.
local function stuck(run)
  for _, name in ipairs(run.names) do
    local member = run.m[name]
    if member:is_open() then
      local ok, answer = pcall(require "neap.why", nil, member)
      return ok and answer.stuck and "why: " .. tostring(answer) or nil
    end
  end
end

-- Runs it once more, kept and with a log, and says all there is to say.
local function tell(spec, case, first)
  local base = os.tmpname()
  local failed, run = play(spec, case, { log = LOG, record = base .. ".run", report = true })
  failed = failed or first
  local whole = case.whole
  local lines = {
    ("%s: seed %d, at %s: " .. KINDS[failed.kind]):format(spec[1], case.seed,
      quantity.short(quantity.time(failed.at)), failed.what),
  }
  if failed.detail and failed.detail ~= failed.what then
    lines[#lines + 1] = errors.trimmed(failed.detail)
  end
  lines[#lines + 1] = ("%s; shrunk to %d of %d steps, in %d runs:"):format(
    table.concat(case.members, " "), #case.steps, whole, case.tries)
  lines[#lines + 1] = schedule.text(case.steps, "  ")
  if next(case.net) then lines[#lines + 1] = "  net = " .. require("neap.runtime.recorder").text(case.net) end
  lines[#lines + 1] = picture(run)
  lines[#lines + 1] = stuck(run)
  if spec.report ~= false then
    local page = type(spec.report) == "string" and spec.report or base .. ".html"
    if run.sim:report(page) then lines[#lines + 1] = "report: " .. page end
  end
  run.sim:close()
  os.remove(base)
  lines[#lines + 1] = ("kept: neap replay %s.run"):format(base)
  lines[#lines + 1] = "again: " .. again(case.seed)
  return table.concat(lines, "\n")
end

-- ---- all of it ----------------------------------------------------------------------------------

local function with_checkers(spec)
  local copy = {}
  for _, key in ipairs(keys.sorted(spec)) do copy[key] = spec[key] end
  local function watched(stack)
    if spec.checkers ~= false then stack = promises.watched(stack) end
    stacks.ready(stack, spec.with) -- What is wrong with it is no failure of a seed.
    return stack
  end
  copy.stack, copy.stacks = watched(spec.stack or "lan"), {}
  for _, name in ipairs(keys.sorted(spec.stacks or {})) do
    copy.stacks[name] = watched(spec.stacks[name])
  end
  return copy
end

-- Plays all seeds: nil, or the first failure: { text, seed, case, kind, what, at }.
function scenario.try(spec)
  spec = aliases.translate(aliases.options.scenario, spec)
  check(spec)
  spec = with_checkers(spec)
  for _, seed in ipairs(seeds_of(spec.seeds)) do
    local case = case_of(spec, seed)
    local failed, run = play(spec, case, {})
    run.sim:close()
    if failed then
      local small = shrink.case(case, function(other)
        local now, its = play(spec, other, {})
        its.sim:close()
        return same(failed, now)
      end, spec.shrink or TRIES)
      failed.case, failed.seed = small, seed
      failed.text = tell(spec, small, failed)
      return failed
    end
  end
end

-- The same; a failure is raised.
return setmetatable(scenario, { __call = function(_, spec)
  local failed = scenario.try(spec)
  if failed then error(failed.text, 0) end
end })
