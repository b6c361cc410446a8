-- The snapshots of neap.replicate: what they keep and refuse, their hash, and their chunks.

local Random = require "neap.sim.random"
local expect = require "support.expect"
local ffi = require "ffi"
local group = require "support.group"
local neap = require "neap"
local quantity = require "neap.base.quantity"
local snapshot = require "neap.replication.replica_snapshot"
local why = require "neap.why"

local function encode(value, pause)
  local chunks = {}
  local writer = snapshot.writer(function(chunk) table.insert(chunks, chunk) end, pause or os.clock)
  writer:put(value)
  local hash = writer:finish()
  return table.concat(chunks), hash, chunks
end

local function decode(bytes, chunk_size)
  local reader = snapshot.reader(function(self) return self:get() end)
  for at = 1, #bytes, chunk_size do reader:feed(bytes:sub(at, at + chunk_size - 1)) end
  return reader:finish()
end

local function copy(value) return decode(encode(value), 7) end
local function hash_of(value) return (select(2, encode(value))) end

local SCALARS = { true, false, "", "\0\255", "1", 0, -0.0, 1, -1, 15, 16, 0.1, 2 ^ 50 - 1, 2 ^ 50,
  2 ^ 53 + 2, 5e-324, math.huge, -math.huge, 0 / 0, 1LL, 1ULL, -1LL, -1ULL,
  quantity.duration(1), quantity.size(1) }

describe("the encoding of a snapshot", function()
  it("keeps every scalar exactly", function()
    local function exact(x) return type(x) == "number" and ("%a"):format(x) or tostring(x) end
    for _, value in ipairs(SCALARS) do
      assert.same({ type(value), exact(value) }, { type(copy(value)), exact(copy(value)) })
    end
    assert.is_nil(copy(nil))
  end)

  it("keeps keys of every type", function()
    local value = { 1, nil, 3, [0.5] = {}, [-1] = false, [false] = 1, [true] = 2, ["1"] = 3 }
    assert.same(value, copy(value))
  end)

  it("keeps shared tables shared, and equal ones apart", function()
    local state = { queue = { {}, {} } }
    state.first, state.queue[2].root = state.queue[1], state
    state.other = {}
    local result = copy(state)
    assert.equal(result.first, result.queue[1])
    assert.equal(result, result.queue[2].root)
    assert.not_equal(result.first, result.other)
  end)

  it("keeps a list that is too deep for recursion #slow", function()
    local list, length = nil, 0
    for _ = 1, 30000 do list = { list } end
    list = copy(list)
    while list do list, length = list[1], length + 1 end
    assert.equal(30000, length)
  end)

  for _, case in ipairs {
    { print, "snapshot() is a function" },
    { { jobs = { {}, { run = print } } }, "snapshot().jobs[2].run is a function" },
    { { ["a b"] = io.stdout }, 'snapshot()["a b"] is a userdata' },
    { { a = ffi.new "int[1]" }, "snapshot().a is a cdata" },
    { { a = ffi.typeof "int64_t" }, "snapshot().a is a cdata" },
    { { a = setmetatable({}, { __metatable = false }) }, "snapshot().a has a metatable" },
    { { a = { 1, [{}] = 1 } }, "snapshot().a has a table as a key" },
    { { a = { [1LL] = 1 } }, "snapshot().a has a cdata as a key" },
  } do
    it("says that " .. case[2], function()
      expect.has(select(2, pcall(encode, case[1])), case[2])
    end)
  end

  it("refuses further results of snapshot, even after a nil", function()
    local writer = snapshot.writer(os.clock, os.clock)
    expect.has(select(2, pcall(writer.put, writer, 1, nil, false)), "several values")
    writer:put(1, nil)
  end)

  it("refuses bytes that end early or late", function()
    local bytes = encode { "one", { 0.5 } }
    for length = 0, #bytes + 2 do
      assert.equal(length == #bytes, (pcall(decode, (bytes .. "\0\0"):sub(1, length), 3)))
    end
  end)

  it("does not depend on the history of a large table, and pauses while it sorts", function()
    local up, down, pauses = {}, {}, 0
    for n = 1, 50000 do down[n + 0.5] = true end
    for n = 1, 50000 do down[n + 0.5] = nil end
    for n = 1, 9000 do up[n * 7], down[(9001 - n) * 7] = true, true end
    local bytes, _, chunks = encode(up, function() pauses = pauses + 1 end)
    assert.is_true(bytes == encode(down))
    assert.same(up, decode(bytes, 1000))
    assert.is_true(#chunks == 1 and pauses >= 4)
  end)

  it("needs no memory for the keys of a list", function()
    local list, most = {}, 0
    for n = 1, 100000 do list[n] = true end
    local function used() return collectgarbage() + collectgarbage "count" end
    local before = used()
    local writer = snapshot.writer(function() most = most > 0 and most or used() end, os.clock)
    writer:put(list)
    assert.is_true(most - before < 700)
  end)

  it("splits a long string into chunks", function()
    local text = ("0123456"):rep(150000)
    local bytes, _, chunks = encode(text)
    for _, chunk in ipairs(chunks) do assert.is_true(#chunk < 140000) end
    assert.is_true(text == decode(bytes, 16384))
  end)
end)

describe("the hash of a snapshot", function()
  it("differs for different values", function()
    local to_root, to_self = { {}, "outer" }, { {}, "outer" }
    local one, two, long = { 1 }, { 2 }, ("x"):rep(70000)
    to_root[1][1], to_self[1][1] = to_root, to_self[1]
    local seen = {}
    for _, value in ipairs { {}, { {} }, { 1, 2 }, { 2, 1 }, { a = "bc" }, { ab = "c" }, to_root,
      to_self, { one, two, one }, { one, two, two }, long .. "a", long .. "b", unpack(SCALARS) } do
      assert.is_nil(seen[hash_of { value, 0 }])
      seen[hash_of { value, 0 }] = true
    end
  end)

  it("is the same whether or not equal tables are shared", function()
    local role = { rights = { "read" } }
    assert.equal(hash_of { role, { role } }, hash_of { copy(role), { role } })
    role.rights.owner = role
    assert.equal(hash_of { role, { role } }, hash_of { copy(role), { role } })
    assert.equal(hash_of { role, role.rights }, hash_of { copy(role), role.rights })
  end)

  it("tells apart references to equal tables with different parents", function()
    local a, b = { name = "a" }, { name = "b" }
    a.card, b.card = { owner = a }, { owner = b }
    assert.not_equal(hash_of { a, b, a.card }, hash_of { a, b, b.card })
  end)

  it("is equal for two tables of a random graph just if no path tells them apart", function()
    local function are_alike(a, b, assumed)
      if type(a) ~= "table" or type(b) ~= "table" then return a == b end
      local pair = ("%p %p"):format(a, b)
      if assumed[pair] then return true end
      assumed[pair] = true
      return are_alike(a[1], b[1], assumed) and are_alike(a[2], b[2], assumed)
    end
    local counts = { [true] = 0, [false] = 0 }
    for seed = 1, 500 do
      local random, tables = Random.new(seed), { {}, {}, {}, {}, {}, {} }
      local function pick() return random:chance(0.9) and random:pick(tables) end
      for _, t in ipairs(tables) do t[1], t[2] = pick(), pick() end
      local are_equal = hash_of(tables[1]) == hash_of(tables[2])
      assert.equal(are_alike(tables[1], tables[2], {}), are_equal, "seed " .. seed)
      counts[are_equal] = counts[are_equal] + 1
    end
    assert.is_true(counts[true] > 50 and counts[false] > 50)
  end)
end)

describe("a replica", function()
  local function start(new_state, apply)
    local g = group.empty {}
    g.errors = {}
    g.sim:start("ann", function()
      g.state = new_state()
      g.ann = neap.assert(neap.replicate("group", {
        with = { raft = { voters = "ann", snapshot_bytes = "200B" } },
        on = { error = function(text) table.insert(g.errors, text) end, warning = function() end },
        apply = function() return apply(g.state) end,
        snapshot = function() return g.state end,
        restore = function(saved) g.state = saved end }))
    end)
    g:run "1s"
    for _ = 1, 20 do g:call(function() neap.assert(g.ann:submit "next") end) end
    g:run "1s"
    g.sim:restart "ann"
    g:run "1s"
    return g
  end

  it("applies nothing while it writes the chunks of a snapshot #slow", function()
    local g = start(function()
      local counter = { 0 }
      return { filler = ("x"):rep(3e6), left = counter, right = counter }
    end, function(state) state.left[1] = state.left[1] + 1 end)
    g:call(function() neap.assert(g.ann:submit "next") end)
    assert.same({ 21, 1 }, { g.state.right[1], g.ann.channel.raft.snapshots_installed })
    assert.same({}, g.errors)
  end)

  it("keeps its log and goes on if a snapshot is refused", function()
    local g = start(function() return { filler = ("x"):rep(1e5), jobs = {} } end,
      function(state) table.insert(state.jobs, setmetatable({}, {})) end)
    expect.has(g.errors[1], "snapshot().jobs[1] has a metatable")
    assert.equal(20, #g.state.jobs)
  end)

  it("shows a refused snapshot in why and a metric, until one succeeds", function()
    local g = start(function() return { run = print } end, function() end)
    assert.is_true(g.ann.channel.raft.snapshots_failed > 0)
    expect.has(why(g.ann.channel).summary, "ann cannot take a snapshot", "raised an error")
    g.state.run = nil
    for _ = 1, 20 do g:call(function() neap.assert(g.ann:submit "next") end) end
    g:run "1s"
    assert.is_false(why(g.ann.channel).stuck)
  end)

  it("refuses nil as a command", function()
    local g = start(function() return {} end, function() end)
    expect.has(select(2, pcall(g.ann.submit, g.ann)), "submit: the command must not be nil")
  end)
end)
