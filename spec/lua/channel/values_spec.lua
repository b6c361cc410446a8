-- A value arrives as it was, or is refused at its sender, whichever way it travels.

local group = require "support.group"
local has = require("support.expect").has
local neap = require "neap"
local quantity = require "neap.base.quantity"
local random = require "support.random"
local seeds = require "support.seeds"
local serialize = require "neap.base.serialize"

local function pack(...) return { n = select("#", ...), ... } end
local function pick(r, list) return list[r:below(#list) + 1] end
local function ignore() end

-- Returns a text that is equal only for equal values of equal types.
local function show(value)
  if type(value) == "number" then return value ~= value and "nan" or ("%a"):format(value) end
  if type(value) == "string" then return ("%q"):format(value) end
  if type(value) == "cdata" then
    return tostring(value) .. (tostring(value):find "LL$" and "" or " " .. tostring(value.number))
  end
  if type(value) ~= "table" then return tostring(value) end
  local entries = {}
  for key, item in next, value do table.insert(entries, show(key) .. "=" .. show(item)) end
  table.sort(entries)
  return "{" .. table.concat(entries, ",") .. "}"
end

-- ---- Generators ---------------------------------------------------------------------------------

local BYTES = serialize.to_body { admin = true }
local SCALARS = { true, false, 0, -1 / math.huge, 0 / 0, math.huge, -math.huge, 0.1, -7, 2 ^ 53 + 2,
  5e-324, 1.7976931348623157e308, -1LL, 1LL, 1ULL, -9223372036854775807LL - 1,
  18446744073709551615ULL, neap.duration "1500ms", neap.duration(1500000001), quantity.size(4001),
  "", "text", "\0\255", "timeout", BYTES, "\193Lua", "\193Luas" .. BYTES, "\193Luas\193Luas",
  BYTES .. BYTES:reverse() }
local KEYS = { 1, 2, 3, 5, 0, -1, 1.5, math.huge, true, false, "", "1", "n", "price", "\0" }

local Class = { LIMIT = 10, describe = ignore }
Class.__index = Class
local Subclass = setmetatable({ KIND = "sub" }, Class)
Subclass.__index = Subclass

local function reading(t) return function(_, key) return t[key] end end

-- Each gives a table with fields a metatable that adds nothing to its contents.
local OBJECTS = { Class, Subclass, {}, { __mode = "k" }, { __metatable = false, __index = Class },
  { __index = reading(Class) }, { __index = Class, __newindex = error }, { __len = ignore },
  { __newindex = error }, { __tostring = error, __eq = error } }

-- Each returns a table that has some or all of the contents of `t` behind its metatable.
local PROXIES = {
  function(t) return setmetatable({}, { __index = t }) end,
  function(t) return setmetatable({}, { __index = reading(t) }) end,
  function(t) return setmetatable({}, { __index = t, __metatable = "locked" }) end,
  function(t) return setmetatable({}, { __pairs = function() return pairs(t) end }) end,
  function(t) return setmetatable({}, { __ipairs = function() return ipairs(t) end }) end,
  function(t) return setmetatable({}, { __index = setmetatable({}, { __index = t }) }) end,
  function(t) return setmetatable({}, { __index = setmetatable(t, Class) }) end,
  function(t) return setmetatable({ _data = t }, { __index = reading(t), __newindex = error }) end,
  function(t) return setmetatable({ _data = t }, { __index = Class, __pairs = ignore }) end,
  function(t) return setmetatable({ own = 1 }, { __index = t }) end,
  function(t) return setmetatable({ own = 1 }, { __index = setmetatable(t, Class) }) end,
  function(t)
    return setmetatable({ own = 1 }, { __index = setmetatable(t, Class), __newindex = error })
  end,
  function(t) return setmetatable({}, { __index = { _data = t, describe = ignore } }) end,
}

-- Returns a value. Notes in `traits` if it `has_metatable`, `is_deep` or `is_unsendable`.
local function generate(r, traits, depth)
  local choice = r:below(depth == 0 and 24 or 48)
  if choice >= 18 or depth > 3 then return pick(r, SCALARS) end
  local t = {}
  if choice == 0 then
    local levels = pick(r, { 20, 200 })
    for _ = 1, levels do t = { t } end
    traits.is_deep = traits.is_deep or levels > 20
    return t
  elseif choice == 1 then
    traits.has_metatable = true
    return setmetatable(t, { __index = { describe = ignore } })
  end
  local inner = choice >= 2 and choice <= 4 and {} or traits
  for _ = 1, r:below(5) do
    local key = pick(r, KEYS)
    if t[key] == nil then t[key] = generate(r, inner, depth + 1) end
  end
  if choice > 9 then return t end
  t.id = r:below(100)
  if choice == 5 then
    traits.is_unsendable, t.callback = true, ignore
    return t
  end
  traits.has_metatable = true
  if choice > 5 then return setmetatable(t, pick(r, OBJECTS)) end
  traits.is_unsendable = true
  return pick(r, PROXIES)(t)
end

-- ---- Ways to send a value -----------------------------------------------------------------------

-- A way is a function(seed) that returns a function(value) and the simulation, if it keeps one. The
-- latter function returns what has arrived, or raises the refusal.
local ways = {}

-- Runs f in a coroutine of a simulation, and returns its results or raises its error.
local function await(sim, f, ...)
  local results
  sim:spawn(function(...) results = pack(pcall(f, ...)) end, ...)
  for _ = 1, 3000 do
    if results then break end
    sim:run "10ms"
  end
  if not assert(results, "it has not returned")[1] then error(results[2], 0) end
  return unpack(results, 2, results.n)
end

local function over_channel(g)
  local received
  g.bob:on("message", function(msg) received = { msg.value } end)
  return function(value)
    local is_body = type(value) == "table" or type(value) == "string"
    received = nil
    assert(g.ann:send(is_body and value or { value }))
    g:run "10ms"
    if is_body then return received[1] end
    return received[1][1]
  end, g.sim
end

ways["a multicast"] = function(seed) return over_channel(group.together { seed = seed }) end

local relay = neap.layer "values_relay" { doc = "Carries bodies in a header.",
  headers = { { "data", { "body", "value" } } },
  each_down = function(self, m) self:broadcast("data", { body = m.body }) end,
  on = { data = function(self, from, fields)
    self:pass_up(self:new { from = from, body = fields.body })
  end } }

local function reverse(self, m) return self:set_body(m, m.body:reverse()) end
local mirror = neap.layer "values_mirror" { doc = "Reverses bodies.", headers = { { "reversed" } },
  each_down = function(self, m) self:pass_down(self:put(reverse(self, m), {})) end,
  each_up = function(self, m) self:pass_up(reverse(self, m)) end }

ways["Lua layers"] = function(seed)
  local stack = neap.stack(function(s)
    return s.stack "test" { "A test.", mirror {}, relay {}, s.ping {}, s.udp {} }
  end)
  return over_channel(group.bare { seed = seed, stack = stack })
end

local header_value
local courier = neap.layer "values_courier" { doc = "Sends a value in a header.",
  headers = { { "parcel", { "content", "value" } } },
  each_down = function(self)
    local ok, problem = pcall(self.broadcast, self, "parcel", { content = header_value.sent })
    header_value.problem = not ok and problem
  end,
  on = { parcel = function(_, _, fields) header_value.received = fields.content end } }

ways["a header"] = function(seed)
  local g = group.bare { seed = seed,
    stack = function(s) return s.stack "t" { "A test.", courier {}, s.ping {}, s.udp {} } end }
  return function(value)
    header_value = { sent = value }
    g.ann:send "go"
    g:run "10ms"
    if header_value.problem then error(header_value.problem, 0) end
    return header_value.received
  end, g.sim
end

ways["the argument of a call"] = function(seed)
  local g, received = group.together { seed = seed }, nil
  g.bob:serve("keep", function(args) received = args end)
  return function(value)
    assert.same({ n = 1 }, pack(await(g.sim, g.ann.call, g.ann, "bob", "keep", value)))
    return received
  end, g.sim
end

local function replicate(sim, options)
  local replica
  options.with = options.with or { raft = { voters = "ann" } }
  options.snapshot, options.restore = options.snapshot or ignore, options.restore or ignore
  sim:start("ann", function() replica = neap.assert(neap.replicate("g", options)) end)
  sim:run "3s"
  return replica
end

ways["a command"] = function(seed)
  local sim, received = neap.sim { seed = seed }, nil
  local replica = replicate(sim, { apply = function(command) received = command end })
  return function(value)
    assert.same(pack(true), pack(await(sim, replica.submit, replica, value)))
    return received
  end, sim
end

ways["a linearizable map"] = function(seed)
  local sim = neap.sim { seed = seed }
  local map = replicate(sim, { apply = ignore }):linearizable_map "values"
  return function(value)
    assert(await(sim, map.put, map, "key", value))
    return (await(sim, map.get, map, "key"))
  end, sim
end

ways["an eventual map"] = function(seed)
  local sim, maps = neap.sim { seed = seed }, {}
  for _, name in ipairs { "ann", "bob" } do
    sim:start(name, function()
      maps[name] = neap.assert(neap.eventual_map("g", { stack = "state" }))
    end)
    sim:run "5s"
  end
  return function(value)
    assert(await(sim, maps.ann.put, maps.ann, "key", value, { rsvp = true }))
    sim:run "10ms"
    return (maps.bob:get "key")
  end, sim
end

ways["a snapshot"] = function(seed)
  return function(value)
    local sim, restored, problem = neap.sim { seed = seed }, nil, nil
    local replica = replicate(sim, { with = { raft = { voters = "ann", snapshot_bytes = "1B" } },
      apply = ignore, snapshot = function() return { value } end,
      restore = function(state) restored = state end,
      on = { error = function(text) problem = text end } })
    assert(await(sim, replica.submit, replica, "anything"))
    sim:run "1s"
    sim:restart "ann"
    sim:run "1s"
    sim:close()
    if problem then error(problem, 0) end
    return restored[1]
  end
end

-- Returns what a comparison without regard to metatables or signs would take for `value`.
local function lookalike(value, depth)
  if type(value) ~= "table" then return rawequal(value, 0) and 0 or value end
  local copy = {}
  for key, item in next, depth < 8 and value or {} do
    if type(item) ~= "function" then copy[key] = lookalike(item, depth + 1) end
  end
  return copy
end

local durable_value
local keeper = neap.layer "values_keeper" { doc = "Stores a value.", headers = { { "unused" } },
  durable = { value = "none" },
  open = function(self) durable_value.restored = self.value end,
  each_down = function(self) self.value = durable_value.sent end }
local KEEPER_STACK = neap.stack(function(s)
  return s.stack "test" { "A test.", keeper {}, s.udp {} }
end)

ways["a durable field"] = function(seed)
  return function(value)
    local sim, channel, problem = neap.sim { seed = seed }, nil, nil
    durable_value = {}
    sim:start("ann", function()
      channel = neap.assert(neap.join("g", { stack = KEEPER_STACK,
        on = { error = function(text) problem = problem or text end } }))
    end)
    sim:run "10ms"
    for _, sent in ipairs { lookalike(value, 0), value } do
      durable_value.sent = sent
      channel:send "store"
      sim:run "100ms"
    end
    sim:restart "ann"
    sim:run "10ms"
    sim:close()
    if problem then error(problem, 0) end
    return durable_value.restored
  end
end

-- ---- The property -------------------------------------------------------------------------------

local REFUSAL = { "cannot serialize", "nesting exceeds", "has a metatable", "is a function" }
local WITHOUT_METATABLES = { ["a snapshot"] = true, ["a durable field"] = true }

local function assert_refusal(problem)
  for _, text in ipairs(REFUSAL) do
    if problem:find(text, 1, true) then return end
  end
  error(problem, 0)
end

local function check_way(name, seed_count, value_count)
  local arrived, refused = 0, 0
  seeds.each(seed_count, function(seed)
    local r, send, sim = random.new(seed), ways[name](seed)
    for number = 1, value_count + #SCALARS do
      local traits, value = {}, SCALARS[number]
      if number > #SCALARS then value = generate(r, traits, 0) end
      local ok, result = pcall(send, value)
      local is_unsendable = traits.is_unsendable or traits.is_deep and name ~= "a snapshot"
        or traits.has_metatable and WITHOUT_METATABLES[name]
      if ok then assert.equal(show(value), show(result)) else assert_refusal(result) end
      assert(ok == not is_unsendable, ok and "not refused: " .. show(value) or result)
      arrived, refused = arrived + (ok and 1 or 0), refused + (ok and 0 or 1)
    end
    if sim then sim:close() end
  end)
  assert.is_true(arrived > #SCALARS and refused > 0)
end

describe("a generated value arrives equal, or is refused", function()
  for _, name in ipairs(require("neap.base.keys").sorted(ways)) do
    it("in " .. name, function() check_way(name, 1, WITHOUT_METATABLES[name] and 20 or 100) end)
    it("in " .. name .. ", with more seeds #slow", function() check_way(name, 5, 100) end)
  end
end)

-- Returns a list of results that is not a failure.
local function generate_results(r, traits)
  local list = { n = r:below(7) }
  for index = 1, list.n do
    local is_code = index == 2 and rawequal(list[1], nil)
    if r:below(3) > 0 and not is_code then list[index] = generate(r, traits, 1) end
  end
  return list
end

describe("generated results", function()
  it("come back from a call with their count, or the call fails at the callee", function()
    local g, r, list = group.together {}, random.new(1), nil
    local arrived, refused = 0, 0
    for _, name in ipairs(g.names) do
      g[name]:serve("list", function() return unpack(list, 1, list.n) end)
    end
    g.sim.world.log_caught_error = ignore
    for _ = 1, 200 do
      local traits = {}
      list = generate_results(r, traits)
      local got = pack(await(g.sim, g.ann.call, g.ann, pick(r, g.names), "list"))
      local all, code = await(g.sim, g.ann.call, g.ann, nil, "list")
      if traits.is_unsendable or traits.is_deep then
        assert.same({ nil, "error", "error" }, { got[1], got[2], code })
        assert.matches("^result", got[3])
        refused = refused + 1
      else
        assert.equal(show(list.n > 0 and list or pack(nil)), show(got))
        assert.equal(show(list[1]), show(all.bob.value))
        assert.equal(show(list.n > 1 and list or nil), show(all.bob.values))
        arrived = arrived + 1
      end
    end
    assert.is_true(arrived > 0 and refused > 0)
    g:close()
  end)

  it("come back from submit and read with their count and their metatables", function()
    local sim, r, list = neap.sim {}, random.new(2), nil
    local function results() return unpack(list, 1, list.n) end
    local replica = replicate(sim, { apply = results })
    for _ = 1, 200 do
      list = generate_results(r, {})
      local got = pack(await(sim, replica.submit, replica, "list"))
      assert.equal(show(list.n > 0 and list or pack(true)), show(got))
      for index = 1, list.n do
        if type(list[index]) == "table" then
          assert.equal(show(list[index].id), show(got[index].id))
        end
      end
      assert.equal(show(list), show(pack(await(sim, replica.read, replica, results))))
    end
    sim:close()
  end)
end)

-- ---- Single cases -------------------------------------------------------------------------------

describe("the results of a function", function()
  local list, g, sim, replica
  local function results() return unpack(list, 1, list.n) end
  local function call(...)
    list = pack(...)
    return pack(await(g.sim, g.ann.call, g.ann, "bob", "list"))
  end
  local function submit(...)
    list = pack(...)
    return pack(await(sim, replica.submit, replica, "list"))
  end

  setup(function()
    g, sim = group.together {}, neap.sim {}
    g.bob:serve("list", results)
    g.sim.world.log_caught_error = ignore
    replica = replicate(sim, { apply = results })
  end)

  teardown(function()
    g:close()
    sim:close()
  end)

  it("are a failure only if they are nil and a code", function()
    for _, ask in ipairs { call, submit } do
      assert.same(pack(false, "sold out"), ask(false, "sold out"))
      assert.same(pack(nil, false, 3), ask(nil, false, 3))
      assert.same({ nil, "sold out", "tea" }, { unpack(ask(nil, "sold out", "tea"), 1, 3) })
    end
  end)

  it("never pass for a failure of Neap's", function()
    for _, code in ipairs { "timeout", "closed", "too big", "refused", "too few" } do
      for _, ask in ipairs { call, submit } do
        assert.same({ nil, "error", code .. ": mine" }, { unpack(ask(nil, code, "mine"), 1, 3) })
      end
    end
    assert.same(pack(nil, "error", "unknown"), submit(nil, "unknown"))
    assert.same(pack(nil, "error", "unknown"), pack(await(sim, replica.read, replica, results)))
  end)

  it("are limited in number, and the error says so", function()
    local text = ("x"):rep(4097)
    for _, ask in ipairs { call, submit } do
      assert.equal(4096, ask(text:byte(2, -1)).n)
      local failure = ask(text:byte(1, -1))
      assert.same({ nil, "error" }, { failure[1], failure[2] })
      has(failure[3], "4097 results exceed the limit of 4096")
    end
  end)

  it("are named in the error for one that cannot be sent", function()
    has(call(1, { config = PROXIES[1] { id = 1 } })[3], "result 2.config: cannot serialize")
    has(call(nil, "sold out", PROXIES[1] { id = 1 })[3], "detail: cannot serialize")
  end)

  it("may be several for the service without a name", function()
    local large = ("a"):rep(1100000)
    local pair = group.new { names = { "ann", "bob" } }
    pair.bob:serve(nil, function(text) return text:gsub("^a", "b") end)
    local text, count = await(pair.sim, pair.ann.call, pair.ann, "bob", nil, large)
    assert.is_true(text == "b" .. large:sub(2) and count == 1)
    pair:close()
  end)

  it("keep a proxy that finds its contents by its identity, and a weak table's contents", function()
    local contents, kept = {}, { 1 }
    local proxy = setmetatable({}, { __index = function(t, key) return contents[t][key] end })
    contents[proxy] = { price = 3 }
    local got = submit(proxy, setmetatable({ kept }, { __mode = "v" }))
    collectgarbage()
    assert.equal(3, got[1].price)
    assert.same({ kept }, got[2])
  end)

  it("fail a call whose reply is malformed", function()
    g.bob:serve("never", function() neap.sleep "1s" end)
    local id = tonumber(g.ann[require "neap.runtime.private"].pointer.calls.last_call_id)
    for number, body in ipairs { "", "ts5:x", ("n"):rep(4097) } do
      g.sim:spawn(function()
        neap.sleep "1ms"
        g.sim:inject { from = "bob", to = "ann", body = body,
          correlator = { type = "call_results", correlator = "service", id = id + number } }
      end)
      local failure = pack(await(g.sim, g.ann.call, g.ann, "bob", "never"))
      assert.same({ nil, "error", "malformed reply" }, { unpack(failure, 1, 3) })
    end
  end)
end)

describe("a table with a metatable", function()
  it("is refused with its path if it is a proxy, also as the list of a batch", function()
    local g = group.together {}
    for _, proxy in ipairs(PROXIES) do
      has(select(2, pcall(g.ann.send, g.ann, { order = { proxy { id = 1 } } })),
        "send: body.order.1: cannot serialize contents that are behind a metatable")
      has(select(2, pcall(g.ann.send_batch, g.ann, proxy { "one" })), "behind a metatable")
    end
    g:close()
  end)

  it("is refused as a list in a header if it is a proxy", function()
    local check = require("neap.layer.validators").addrs
    has(check(PROXIES[1] { "127.0.0.1:7800" }), "behind a metatable")
    assert.is_nil(check(setmetatable({ "127.0.0.1:7800" }, Class)))
  end)

  it("is sent if it is an instance of a class with constants, even while it is empty", function()
    local Point, Set = { kind = "point" }, { MAX = 10, add = ignore }
    Point.__index, Set.__index = Point, Set
    assert.equal(serialize.write { x = 1 }, serialize.write(setmetatable({ x = 1 }, Point)))
    assert.equal(serialize.write {}, serialize.write(setmetatable({}, Set)))
  end)

  it("is refused if its __index is a cycle", function()
    local cycle = {}
    setmetatable(cycle, { __index = cycle })
    assert.is_nil((serialize.write(cycle)))
  end)

  it("is sent if it is empty, and its class has only methods and private fields", function()
    local List = { _name = "List", append = ignore }
    List.__index = List
    assert.equal(serialize.write {}, serialize.write(setmetatable({}, List)))
  end)

  it("is sent if it is a view, the results of a call or those of a layer's operation", function()
    local g = group.together {}
    g.bob:serve("one", function() return 1 end)
    local results = await(g.sim, g.ann.call, g.ann, { "bob" }, "one")
    for _, value in ipairs { g.ann:view(), results, g.ann.nakack:windows(), g.ann.stack:journal(),
      await(g.sim, g.ann.status, g.ann) } do
      assert.equal(show(value), show((serialize.read(assert(serialize.write(value))))))
    end
    g:close()
  end)
end)
