-- channel:expose, and the REPL's view of any member: exposed values, `use` and `all`.

local Random = require "support.random"
local commands = require "neap.repl.commands"
local complete = require "neap.repl.complete"
local exposed = require "neap.channel.exposed"
local expect = require "support.expect"
local group = require "support.group"
local keys = require "neap.base.keys"
local neap = require "neap"
local prometheus = require "support.prometheus"
local remote = require "neap.debug.remote"
local session = require "neap.repl.session"

local fails, has = expect.fails, expect.has

local g, repl, stocks

-- Starts a group whose members expose a stock, and returns a function that evaluates an input.
-- Unless `is_local` is set, the session has only ann, and the others seem to be in other processes.
local function start(options)
  options = options or {}
  g, stocks = group.new { stack = options.stack }, {}
  for _, name in ipairs(g.names) do
    local stock = { left = { tea = 228, ["green tea"] = 40 }, owner = name, sum = 7 }
    stocks[name] = stock
    g[name]:expose("stock", function() return stock end)
  end
  local world, ann, output = g.sim.world, g.ann, {}
  if not options.is_local then world.list_channels = function() return { ann } end end
  repl = session.new { world = world, sim = options.is_local and g.sim or nil,
    readonly = options.readonly, print = function(text) table.insert(output, text) end }
  repl.sequential = true
  commands.register(repl)
  return function(text)
    output = {}
    world.driving = not options.is_local -- As for an attached session.
    session.run(repl, text)
    world.driving = false
    if session.is_suspended(repl) then
      g.sim:run_until(function() return not session.is_suspended(repl) end, "10s")
    end
    return table.concat(output, "\n")
  end
end

local function sequence(count)
  local list = {}
  for index = 1, count do list[index] = index * 2 end
  return list
end

after_each(function()
  g.sim.world.list_channels = nil
  g.sim:close()
end)

describe("channel:expose", function()
  it("refuses every name that something else would hide #slow", function()
    start { is_local = true }
    local names = { "nakack", "discard", "send", "name", "timeline", "sim", "a b" }
    for _, variables in ipairs { repl.globals, repl.builtins } do
      for _, name in ipairs(keys.sorted(variables)) do table.insert(names, name) end
    end
    for _, name in ipairs(names) do
      assert(not pcall(g.ann.expose, g.ann, name, print), name .. " is missing from REPL_NAMES")
    end
    fails("ann exposes 'stock'", g.ann.stack.insert, g.ann.stack, { "discard", as = "stock" },
      { above = "udp" })
    for index = 2, 100 do g.ann:expose("n" .. index, print) end
    fails("100 names of up to 64 bytes", g.ann.expose, g.ann, "more", print)
    g.ann:expose("stock", nil)
    assert.is_nil(g.ann.stock)
  end)

  it("gives way to a layer that another member inserts under its name", function()
    local eval = start { stack = "vsync" }
    g.cho:expose("stock", nil)
    assert(g:call(function()
      return g.cho.stack:insert({ "discard", as = "stock" }, { above = "udp", all = true })
    end))
    assert.same({ "0", "0", "0" }, { eval "stock.up", eval "ann.stock.up", eval "bob.stock.up" })
  end)

  it("runs no function or metamethod within the data", function()
    local eval, calls, meta = start(), 0, {}
    local function count() calls = calls + 1 end
    for name in ("index len eq tostring pairs call lt le concat"):gmatch "%S+" do
      meta["__" .. name] = count
    end
    local object = setmetatable({}, meta)
    stocks.bob.trap = setmetatable({ f = count, [object] = 1, object,
      require("ffi").metatype("struct { int n; }", meta)() }, meta)
    assert.equal("(function)", eval "bob.stock.trap.f")
    assert.equal("(function)", eval 'on("bob", "stock.trap:f()")')
    assert.equal("(cdata)", eval "bob.stock.trap[2]")
    assert.equal("nil", eval "(bob.stock.trap.other)")
    neap.metrics.text(g.bob)
    assert.equal(0, calls)
  end)

  it("gives the reader the error of a function that raises, yields or reads itself", function()
    local eval = start()
    for problem, f in pairs { boom = function() error "boom" end, ["has yielded"] = coroutine.yield,
      ["may yield"] = function() neap.sleep "1s" end,
      ["its own value"] = function() return g.bob.stock end } do
      g.bob:expose("stock", f)
      has(eval "bob.stock", "the function that exposes 'stock' at bob must return")
      has(eval "all 'stock.sum'", problem)
    end
    has(eval "why(bob)", "bob is not stuck")
  end)

  it("rejects a malformed request", function()
    start()
    for _, path in ipairs { 7, "stock", {}, { {} }, { "stock", unpack(sequence(100)) } } do
      fails("expected the path of an exposed value", remote.answer, g.bob, { "exposed", path })
    end
  end)

  it("makes metrics of a bounded number of values", function()
    start()
    stocks.bob.left['a"\\\n\0\255'], stocks.bob.list = 1, sequence(101)
    stocks.bob.wait, stocks.bob.big = neap.duration "5ms", 3ULL
    g.bob:expose("broken", error)
    local samples = prometheus.parse(neap.metrics.text(g.bob))
    local function sample(path)
      return samples[('neap_exposed_value{group="chat",member="bob",path="%s"}'):format(path)]
    end
    assert.same({ 228, 40, 0.005, 3 }, { sample "stock.left.tea",
      sample 'stock.left[\\"green tea\\"]', sample "stock.wait", sample "stock.big" })
    assert.same({ "nan", "nan" }, { tostring(sample "stock.list"), tostring(sample "broken") })
    for index = 1, 90 do stocks.bob[index] = sequence(100) end
    local _, count = neap.metrics.text(g.bob):gsub("\nneap_exposed_value{", "")
    assert.is_true(count > 500 and count <= 1000)
  end)

  it("stops scanning emptied tables when its time is up #slow", function()
    start()
    local emptied, stock = {}, stocks.bob
    for index = 1, 3e5 do emptied[-index] = true end
    for index = 1, 3e5 do emptied[-index] = nil end
    for index = 1, 90 do stock[index] = emptied end
    assert.same({ ["..."] = "(out of time)" }, exposed.read(g.bob, { "stock" }).value[90])
  end)

  it("escapes no more of a key than a path shows", function()
    start()
    assert.equal('a["' .. ("\\x01"):rep(52) .. '"]', exposed.format_path { "a", ("\1"):rep(190) })
  end)

  it("gives no stale values of a killed member in use", function()
    local eval = start { is_local = true }
    eval "use 'bob'"
    g.sim:kill "bob"
    for _, input in ipairs { "stock.sum", "view()", "journal()", "why()" } do
      has(eval(input), "bob is closed")
    end
    has(eval "timeline()", "view ")
  end)

  it("leaves the handlers of Lua layers alone", function()
    g = group.bare { stack = neap.stack(function(s)
      return s.stack "t" { "Test.", s.fifo_lua {}, s.udp {} }
    end) }
    g.ann:expose("stock", print)
    g.bob:send "x"
    g.sim:run "1s"
    assert.same({ "x" }, g.bodies.ann)
  end)

  for _, stack in ipairs { "lan", "tcp", "secure", "total", "jgroups_udp", "jgroups_tcp" } do
    it("sends its largest reply on " .. stack .. (stack == "lan" and "" or " #slow"), function()
      local eval = start { stack = stack }
      stocks.bob.left = {}
      for index = 1, 1999 do stocks.bob.left[index] = ("x"):rep(196) .. index end
      assert.equal("1999", eval '#on("bob", "stock.left")')
    end)
  end
end)

for title, options in pairs { ["in another process"] = {},
  ["that is simulated"] = { is_local = true },
  ["in another process, read-only"] = { readonly = true },
  ["in this process, read-only"] = { is_local = true, readonly = true } } do
  describe("a member " .. title, function()
    it("resolves paths in large and cyclic tables #slow", function()
      local eval = start(options)
      local stock = stocks.bob
      stock.list, stock.self, stock.left[("k"):rep(300)] = sequence(70000), stock, false
      for index = 1, 5000 do stock.left["item" .. index] = index end
      for path, value in pairs { ["left.tea"] = "228", ['left["green tea"]'] = "40",
        ["list[70000]"] = "140000", ["self.self.owner"] = "bob", ["left.item4999"] = "4999",
        ["left." .. ("k"):rep(300)] = "false" } do
        assert.equal(value, eval("bob.stock." .. path))
        assert.equal(value, eval(("on('bob', %q)"):format("stock." .. path)))
      end
      has(eval "bob.stock", '["..."] = "truncated"')
      has(eval "on('bob', 'stock.sum.x')", "expected a table at stock.sum, got number")
      has(eval "on('bob', 'stok')", "did you mean 'stock'")
      has(eval "bob", "exposes stock")
    end)

    it("becomes the default member with use #slow", function()
      local eval = start(options)
      g.bob.stable.interval = "7s"
      g.bob:send "x"
      g.bob:expose("only", function() return nil end)
      g.sim:run "1s"
      assert.equal("ann", eval "stock.owner")
      assert.equal("using bob; exposes only, stock", eval "use 'bob'")
      assert.equal("bob", repl.used)
      for input, expected in pairs { ["stock.owner"] = "bob", ["stable.interval"] = "7s",
        ["nakack:windows()"] = "applied=", ["stable"] = "bob.stable", ["(only)"] = "nil",
        ["view()"] = "coordinator", ["stack()"] = "interval=7s", ["show()"] = "7s",
        ["journal()"] = "7s", ["effect()"] = "7s", ["why()"] = "bob is not stuck",
        ["why.message(1)"] = "bob#1", ["why.suspected()"] = "bob", ["diff(ann)"] = "7s",
        ["tasks()"] = "no coroutine", ["status(bob)"] = "cho",
        ["watch('stock.owner', { count = 1 })"] = "\nbob" } do
        has(eval(input), expected)
        assert(not repl.failed, input)
      end
      for query in ("blocked not_purged not_joined settings no_state flush"):gmatch "%S+" do
        has(eval(("why.%s()"):format(query)), "bob")
        assert(not repl.failed, query)
      end
      assert.same({ "only" }, complete.at(repl, "onl").words)
      assert.same({ "bob.stock" }, complete.at(repl, "bob.sto").words)
      for _, target in ipairs { "stock", "stock.sum", "stock['left'].tea", "ann.stock.sum" } do
        has(eval(target .. " = 1"), "'stock', which is an exposed value and read-only")
      end
      assert.equal("stock.sum =\t7", eval "local t = {}; t[stock.sum] = 1; print('stock.sum =', 7)")
      if not options.is_local then
        has(eval "packet_buffer(true)", "packet_buffer: changes do not follow use")
        has(eval "packet_buffer()", "for a real network") -- It is not refused for `use`.
      end
      assert.equal("", eval "use()")
      assert.equal("ann", eval "stock.owner")
      has(eval "stack(bob)", "interval=7s")
      has(eval "use 'bbo'", "unknown member 'bbo'")
      has(eval "on('bbo', 'view.id')", "unknown member 'bbo' (did you mean 'bob'?)")
      assert.is_nil(repl.used)
    end)

    it("changes only if it is named, while the prompt names it #slow", function()
      local eval = start(options)
      eval "use(bob)"
      for input, advice in pairs { ["set { stable { interval = '1s' } }"] = "use()",
        ["undo()"] = "use()", ["apply 'lan'"] = "use()", ["drop { to = 'cho' }"] = "use()",
        ["stable.interval = '1s'"] = "bob.stable.interval = ...",
        ["stable = { interval = '1s' }"] = "bob.stable = ..." } do
        has(eval(input), options.readonly and "read-only" or "do not follow use; type " .. advice)
      end
      eval "bob.stable.interval = '5s'"
      g.sim:run "1s"
      assert.same({ "20s", options.readonly and "20s" or "5s" },
        { tostring(g.ann.stable.interval), tostring(g.bob.stable.interval) })
    end)
  end)
end

describe("all, for an exposed value,", function()
  it("names the members and keys that differ, and those that do not answer", function()
    local eval = start()
    assert.equal("7 at ann bob cho", eval "all 'stock.sum'")
    assert.equal('{ ["green tea"] = 40, tea = 228 } at ann bob cho', eval "all 'stock.left'")
    assert.equal("no member that answered has stock.typo", eval "all 'stock.typo'")
    stocks.ann.left.tea = 228LL
    assert.equal("228 at bob cho\n228LL at ann", eval "all 'stock.left.tea'")
    stocks.ann.left.tea, stocks.cho.left["green tea"] = 227, nil
    assert.equal("228 at bob cho\n227 at ann", eval "all 'stock.left.tea'")
    assert.equal('  stock.left["green tea"]  40 at ann bob; nil at cho\n'
      .. "  stock.left.tea           228 at bob cho; 227 at ann", eval "all 'stock.left'")
    g.sim:pause "bob"
    assert.equal("7 at ann cho\nbob: timed out after 2s", eval "all 'stock.sum'")
  end)

  it("claims no agreement for what was cut", function()
    local eval = start()
    for name, stock in pairs(stocks) do
      stock.list, stock.text, stock.owner = sequence(5000), ("x"):rep(300) .. name, nil
    end
    stocks.cho.list[4000], stocks.cho.sum = 0, 8
    for _, path in ipairs { "stock.list", "stock.text" } do
      assert.equal(path .. " was cut at ann bob cho, so only a part was compared; compare a "
        .. "smaller part or a checksum", eval(("all %q"):format(path)))
    end
    has(eval "all 'stock'", "stock was cut at ann bob cho")
    assert.equal("7 at ann bob\n8 at cho", eval "all 'stock.sum'")
  end)

  it("takes any key in the form in which it prints it #slow", function()
    local eval, random = start { is_local = true }, Random.new(1)
    for index = 1, 200 do
      local key = ""
      for _ = 1, random:below(7) do
        key = key .. ([["'\].a1]] .. "\n"):sub(random:below(8) + 1):sub(1, 1)
      end
      stocks.bob.left = { [key] = index }
      local path = exposed.format_path { "stock", "left", key }
      assert.equal(tostring(index), eval(("on('bob', %q)"):format(path)), path)
    end
  end)
end)

describe("a remote command", function()
  local INPUTS = { "bob", "bob.stock.left.tea", "all 'stock'", "use 'bob'", "stock", "stack()",
    "view()", "why.blocked()", "journal()", "watch('stock', { count = 1 })", "nakack", "use()" }

  it("survives hostile replies #slow", function()
    local eval, deep = start(), {}
    for _ = 1, 25 do deep = { deep } end
    for _, reply in ipairs { 7, "\27[2J", { "\27[2J" }, { value = "\27[2J" }, { value = deep },
      { value = { ["\27[2J"] = { "\27]0;" } }, is_cut = true }, { value = sequence(20000) },
      { value = ("x"):rep(200000), text = "\27[2J" }, ("x"):rep(200000) } do
      g.bob:serve("neap.look", function() return reply end)
      for _, input in ipairs(INPUTS) do
        local output = eval(input)
        assert(#output < 40000 and not output:find "\27", input)
        assert(not output:find "internal error" and not output:find "%.lua:%d", output)
      end
    end
    assert.equal("228", eval "cho.stock.left.tea")
  end)

  it("checks the descriptions of layers and views #slow", function()
    local eval = start()
    for _, case in ipairs { { "bob.nakack:windows()", "nakack", "ops" },
      { "bob.nakack.x", "nakack", "values" }, { "diff()", "view", "members" },
      { "diff()", "params", 1 }, { "bob.nakack:windows()", "nakack:windows ", "order" } } do
      g.bob:serve("neap.look", function(path)
        local reply = keys.copy(remote.answer(g.bob, path))
        if path == case[2] then reply[case[3]] = { {} } end
        return reply
      end)
      has(eval(case[1]), "invalid reply: reply")
    end
  end)

  it("says that an older member does not know it, and still reads its layers", function()
    local eval = start()
    g.bob:serve("neap.look", function(path)
      return remote.answer(g.bob, type(path) == "table" and {} or path)
    end)
    for _, input in ipairs { "bob.stock", "all 'stock'", "stack(bob)", "use 'bob'" } do
      has(eval(input), "bob runs an older version of Neap")
    end
    assert.equal("20s", eval "stable.interval")
    has(eval "why()", "bob is not stuck")
  end)

  it("says that the member in use has left", function()
    local eval = start()
    eval "b = bob; use 'bob'"
    g.sim:kill "bob"
    g.sim:run "1min"
    for _, input in ipairs { "stock", "view()", "show()", "why()", "nakack.sent", "tasks()",
      "bob.stable.interval = '5s'", "b.stack:set { ['stable.interval'] = '5s' }" } do
      has(eval(input), "bob is no longer in the view")
    end
  end)

  it("leaves no memory behind at either end #slow", function()
    local eval = start()
    local function kilobytes_after(count)
      for index = 0, count - 1 do eval(INPUTS[index % #INPUTS + 1]) end
      g.sim:run "1min"
      jit.flush()
      for _ = 1, 3 do collectgarbage() end
      return collectgarbage "count"
    end
    local before = kilobytes_after(240)
    local growth = kilobytes_after(1008) - before
    assert(growth < 50, growth .. " kB")
  end)
end)
