-- The linearizability checker, history files and `neap history`.

local Random = require "neap.sim.random"
local build = require "support.build"
local has = require("support.expect").has
local history = require "neap.history"
local json = require "neap.base.json"
local models = require "neap.debug.linearizability.models"
local scenario = require "neap.scenario"

local function draw_register(random, value)
  local op = ({ "read", "write", "cas" })[random:below(3) + 1]
  return { op = op, value = op ~= "read" and value() or nil }
end

local function draw_lock(random) return { op = random:below(2) == 0 and "acquire" or "release" } end

-- Returns the history of clients of a correct object, except for results that `corrupt` changes.
-- An operation whose result is unknown takes effect at once, much later or never.
local function generate(random, options)
  local recorded, open, late, count = history.new(), {}, {}, 0
  local state, seen
  local function value() return options.values and random:below(options.values) or count end
  local function apply(operation)
    local result
    state, result = options.model.apply(state, operation)
    return result
  end
  while count < options.count do
    local client = random:below(options.clients) + 1
    local call = open[client]
    if late[1] and random:below(options.delay or 4) == 0 then apply(table.remove(late, 1)) end
    if not call then
      count = count + 1
      local invocation = options.draw(random, value)
      invocation.client, invocation.expect = client, invocation.op == "cas" and seen or nil
      open[client] = { operation = recorded:invoke(invocation) }
    elseif not call.is_applied and random:below(options.unknown) == 0 then
      late[#late + 1], open[client] = random:below(2) == 0 and call.operation or nil, nil
    elseif not call.is_applied then
      call.is_applied, call.result, seen = true, apply(call.operation), state
    else
      if options.corrupt then call.result = options.corrupt(call.operation, call.result, count) end
      call.operation:ok(call.result)
      open[client] = nil
    end
  end
  return recorded
end

-- Tries every order that respects real time, straight from the definition.
local function brute_force(model, operations, state, placed)
  local deadline = math.huge
  for _, operation in ipairs(operations) do
    if not placed[operation] and operation.status == "ok" then
      deadline = math.min(deadline, operation.complete_order)
    end
  end
  if deadline == math.huge then return true end
  for _, operation in ipairs(operations) do
    local new_state, result = model.apply(state, operation)
    if not placed[operation] and operation.invoke_order < deadline
      and (operation.status == "unknown" or result == operation.result) then
      placed[operation] = true
      if brute_force(model, operations, new_state, placed) then return true end
      placed[operation] = nil
    end
  end
  return false
end

describe("the linearizability checker #once", function()
  for _, variant in ipairs {
    { "a register with few values", model = models.register, draw = draw_register, values = 3 },
    { "a register with unique values", model = models.register, draw = draw_register },
    { "a model without hints", model = { apply = models.register.apply }, draw = draw_register,
      values = 2 },
    { "a lock", model = models.lock, draw = draw_lock },
  } do
    it("agrees with brute force for " .. variant[1] .. " #slow", function()
      local random, passed = Random.new(1), 0
      variant.count, variant.clients, variant.unknown = 9, 3, 4
      function variant.corrupt(operation, result, count)
        if operation.op == "write" or random:below(3) > 0 then return result end
        if operation.op == "read" then return random:below(variant.values or count) end
        return not result
      end
      for round = 1, 1000 do
        local recorded = generate(random, variant)
        local ok, text = recorded:check { model = variant.model }
        local expected = brute_force(variant.model, recorded.operations, nil, {})
        assert(ok == (expected or nil), round .. text)
        passed = passed + (ok and 1 or 0)
      end
      assert(passed > 200 and passed < 900, passed)
    end)
  end

  local function long(corrupt, values)
    return generate(Random.new(2), { model = models.register, draw = draw_register, count = 5000,
      clients = 6, unknown = 25, delay = 50, corrupt = corrupt, values = values })
  end

  it("accepts thousands of operations with hundreds of unknown results #slow", function()
    assert(long():check())
    assert(long(nil, 5):check())
  end)

  it("names a few operations for one stale read among thousands #slow", function()
    local first, stale
    local _, text, verdict = long(function(operation, result, count)
      if operation.op ~= "read" or stale then return result end
      first, stale = first or result, count > 2000 and operation
      return stale and first or result
    end):check()
    assert.equal("not linearizable", verdict.status)
    assert.equal(stale.completed, verdict.at)
    assert(#verdict.operations <= 9, text)
    has(verdict.text, "makes the state " .. first)
  end)

  it("does not pass when it runs out of time or memory #slow", function()
    local recorded, writes = history.new(), {}
    for n = 1, 30 do writes[n] = recorded:invoke { client = n, op = "write", value = n } end
    for _, write in ipairs(writes) do write:ok() end
    recorded:invoke { client = 1, op = "read" }:ok(0)
    for limit, options in pairs { time = { timeout = "20ms" }, memory = { memory = "2MB" } } do
      local ok, code, verdict = recorded:check(options)
      assert.same({ nil, "undecided" }, { ok, code })
      has(tostring(verdict), "undecided: the check ran out of " .. limit)
    end
  end)

  it("checks keys separately, ignores refused operations and lets a model change its state",
    function()
      local queue = { initial = {}, apply = function(list, operation)
        if operation.op == "pop" then return list, table.remove(list, 1) end
        table.insert(list, operation.value)
        return list
      end }
      local recorded = history.new()
      recorded:invoke { client = 1, op = "push", key = "a", value = { 1 } }:ok()
      recorded:invoke { client = 1, op = "push", key = "b", value = { 2 } }:fail()
      recorded:invoke { client = 1, op = "pop", key = "a" }:ok { 1 }
      assert(recorded:check { model = queue })
      recorded:invoke { client = 1, op = "pop", key = "b" }:ok { 2 }
      assert.equal("b", select(3, recorded:check { model = queue }).key)
    end)
end)

describe("history files #once", function()
  local function check(...)
    local paths = {}
    for index, text in ipairs { ... } do paths[index] = build.write("history" .. index, text) end
    return build.run(build.neap .. " history " .. table.concat(paths, " "))
  end
  local WRITE = '{"time":1,"type":"invoke","client":"a","op":"write","value":"v"}\n'
  local DONE = '{"time":5,"type":"ok","client":"a"}\n'
  local READ = '{"time":%d,"type":"invoke","client":"a","op":"read"}\n'
    .. '{"time":9,"type":"ok","client":"a","result":null}\n'

  it("are merged by time, and operations that touch are concurrent #slow", function()
    assert.equal(0, select(2, check(READ:format(5), WRITE .. DONE)))
    local text, status = check(READ:format(6), WRITE .. DONE)
    assert.equal(1, status)
    has(text, 'impossible: in state "v"')
  end)

  it("may end in a partial line, but have no other invalid one #slow", function()
    has(check(READ:format(6), WRITE .. DONE:sub(1, 20)), "1 with unknown results")
    has(check(WRITE .. "{oops\n"), ":2: invalid JSON at column 2")
    has(check(DONE), ":1: 'a' has no open operation")
    assert.equal(2, select(2, check "")) -- An empty history shows nothing.
  end)

  it("are not for neap check, which names the command for them #slow", function()
    for _, arguments in ipairs { "lan x.jsonl", "--model lock x" } do
      local text, status = build.run(build.neap .. " check " .. arguments)
      assert.equal(2, status)
      has(text, "`neap history`")
    end
  end)

  it("are continued by a restarted process", function()
    local path, value = build.write("history_restart", ""), { text = "é\n😀\\", n = 0.1 }
    history.new(path):invoke { client = "a", op = "write", value = value }
    history.new(path):invoke { client = "a", op = "read" }:ok(value)
    local recorded = assert(history.read { path })
    assert.equal("unknown", recorded.operations[1].status)
    assert.same(value, recorded.operations[2].result)
    assert(recorded:check())
    assert.error_matches(function()
      history.new(path):invoke { client = "a", op = "write", value = "\255" }
    end, "JSON cannot represent")
    assert.same({ nil, "invalid JSON at column 3" }, { json.decode "[1}" })
  end)
end)

describe("a check that would mean nothing #once", function()
  it("is refused by neap history #slow", function()
    for text, ending in pairs { -- any order: the cases are independent
      ["no operation that ends in 'ok'"] = '"type":"fail"',
      ["the result must be in 'result'"] = '"type":"ok","value":7',
    } do
      local path = build.write("meaningless.jsonl", '{"time":1,"type":"invoke","id":1,"op":"read"}'
        .. ('\n{"time":2,"id":1,%s}\n'):format(ending))
      has(build.run(("%s history --model register %s 2>&1"):format(build.neap, path)), text)
    end
  end)

  it("raises an error for a model that changes its mind", function()
    local recorded, calls = history.new(), 0
    recorded:invoke { client = "ann", op = "read" }:ok(true)
    has(select(2, pcall(recorded.check, recorded, { model = { apply = function()
      calls = calls + 1
      return nil, calls > 1
    end } })), "the model is not deterministic")
  end)
end)

describe("the explanation of a history #once", function()
  it("has the read that shows when a write with an unknown result took effect", function()
    local recorded = history.new()
    recorded:invoke { client = "ann", op = "write", value = 1 }
    recorded:invoke { client = "bob", op = "read" }:ok(1)
    recorded:invoke { client = "cho", op = "write", value = 2 }:ok()
    recorded:invoke { client = "dee", op = "read" }:ok(1)
    assert.equal(4, #select(3, recorded:check()).operations)
  end)
end)

describe("a scenario's history #once", function()
  it("fails the run if it is not linearizable, and the schedule is shrunk #slow", function()
    local function acquire(client)
      return function() scenario.invoke { client = client, op = "acquire" }:ok(true) end
    end
    local failure = scenario.try { "one holder", members = { "ann" }, seeds = 1, report = false,
      history = { model = "lock" },
      schedule = { acquire "ann", { "heal" }, scenario.at "1s" (acquire "bob") } }
    os.remove(failure.recording)
    assert.same({ "history", 2 }, { failure.kind, #failure.case.steps })
    has(failure.text, 'impossible: in state "ann", the result is false')
  end)
end)
