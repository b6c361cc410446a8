-- Remote procedure calls with channel:call and channel:serve: results, errors, ordering and limits.

local C = require "neap.base.cdef"
local PRIVATE = require "neap.runtime.private"
local fails = require("support.expect").fails
local group = require "support.group"
local neap = require "neap"
local seeds = require "support.seeds"

local NAMES = { "ann", "bob", "cho" }

-- Runs f in a coroutine, advances virtual time until it finishes, and returns its results.
local function in_sim(sim, f)
  local result
  sim:spawn(function() result = { f() } end)
  for _ = 1, 200 do
    if result then return unpack(result, 1, 4) end
    sim:run "100ms"
  end
  error "the coroutine did not finish within 20s"
end

-- Formats the responses to a group call, sorted by member: "ann=1 bob=left".
local function summarize(responses)
  local parts = {}
  for index, response in ipairs(responses) do
    parts[index] = ("%s=%s"):format(response.member, tostring(response.code or response.value))
  end
  table.sort(parts)
  return table.concat(parts, " ")
end

describe("channel:call", function()
  local sim, m
  before_each(function()
    m, sim = group.together { names = NAMES }
    for _, name in ipairs(NAMES) do
      m[name]:serve("name", function(args, from) return { name, from, args } end)
      m[name]:serve("slow", function(time)
        neap.sleep(time)
        return name
      end)
    end
  end)

  it("returns the result of the remote function", function()
    assert.same({ "bob", "ann", { a = 1 } }, in_sim(sim, function()
      return m.ann:call("bob", "name", { a = 1 })
    end))
    assert.same({ "ann", "ann" }, in_sim(sim, function()
      return m.ann:call(m.ann.address, "name")
    end))
    m.bob:serve("nothing", function() end)
    local value, code = in_sim(sim, function() return m.ann:call("bob", "nothing") end)
    assert(value == nil and code == nil)
    assert.same({}, m.bodies.bob)
  end)

  it("returns one response per member, in view order, for a group call", function()
    local responses = in_sim(sim, function() return m.bob:call(nil, "slow", "10ms") end)
    assert.equal("ann=ann bob=bob cho=cho", summarize(responses))
    assert.equal("cho", responses.cho.value)
    for index, name in ipairs(m.bob:view().members) do
      assert.equal(name, responses[index].member)
    end
    assert.is_nil(responses.dee)
    responses = in_sim(sim, function()
      return m.bob:call(nil, "slow", "10ms", { loopback = false })
    end)
    assert.equal("ann=ann cho=cho", summarize(responses))
  end)

  it("reports 'timeout' for a member when the timeout expires", function()
    sim:pause "bob"
    local started, ended = sim:now(), nil
    local responses, failure, detail = in_sim(sim, function()
      local ok, code, text, result = m.ann:call(nil, "slow", "10ms", { timeout = "300ms" })
      assert.is_nil(ok)
      ended = sim:now()
      return result, code, text
    end)
    assert.same({ "timeout", "no answer from bob (timeout)" }, { failure, detail })
    assert.equal("ann=ann bob=timeout cho=cho", summarize(responses))
    assert.equal(300e6, ended - started)
    assert.equal("bob did not answer within 300ms", responses.bob.detail)
    sim:resume "bob"
    local value, code = in_sim(sim, function()
      return m.ann:call("bob", "slow", "2s", { timeout = "1s" })
    end)
    assert.is_nil(value)
    assert.equal("timeout", code)
  end)

  it("reports 'left' for a member that leaves during the call", function()
    local responses, code
    sim:spawn(function()
      responses = select(4, m.ann:call(nil, "slow", "1min", { timeout = 0 }))
    end)
    sim:spawn(function()
      code = select(2, m.ann:call("bob", "slow", "1h", { timeout = 0 }))
    end)
    sim:run "1s"
    sim:spawn(function() m.bob:leave() end)
    sim:run "30s"
    assert.equal("left", code)
    sim:run "40s"
    assert.equal("ann=ann bob=left cho=cho", summarize(responses))
    code = select(2, in_sim(sim, function() return m.ann:call("bob", "name") end))
    assert.equal("not a member", code)
  end)

  it("reports remote errors and unknown function names", function()
    local function call_bob(name, args)
      return in_sim(sim, function() return m.ann:call("bob", name, args) end)
    end
    m.bob:serve("bad", function(args) error(args) end)
    m.bob:serve("odd", function() return { at = { print } } end)
    local _, code, detail = call_bob("bad", "no tea")
    assert.equal("error", code)
    assert.truthy(detail:find("rpc_spec.lua:%d+: no tea$"), detail)
    assert.equal("error", (select(2, call_bob("bad", { 1 }))))
    _, code, detail = call_bob "odd"
    assert.equal("error: result.at.1: cannot serialize a function", code .. ": " .. detail)
    _, code, detail = call_bob "nam"
    assert.equal("refused: bob does not serve 'nam' (did you mean 'name'?)", code .. ": " .. detail)
    m.bob:serve("bad", nil)
    assert.equal("refused", (select(2, call_bob "bad")))
  end)

  it("does not overtake an earlier unicast that was lost", function()
    m.bob:serve("seen", function() return m.bodies.bob end)
    local rule = sim:drop { from = "ann", to = "bob", body = "first", times = 1 }
    assert.same({ "first" }, (in_sim(sim, function()
      m.ann:send("first", { to = "bob" })
      return m.ann:call("bob", "seen")
    end)))
    assert.equal(1, sim:hits(rule))
  end)

  it("is delivered in order with the caller's other unicasts", function()
    local seen = {}
    m.bob:on("message", function(msg) seen[#seen + 1] = msg.body end)
    m.bob:serve("seen", function() return table.concat(seen, " ") end)
    assert.equal("1 2", in_sim(sim, function()
      m.ann:send("1", { to = "bob" })
      m.ann:send("2", { to = "bob" })
      sim.world:spawn(function() m.ann:send("3", { to = "bob" }) end)
      return m.ann:call("bob", "seen")
    end):sub(1, 3))
    local bodies = {}
    m.bob:on("message", nil)
    m.bob:on("batch", function(list)
      for _, msg in ipairs(list) do bodies[#bodies + 1] = msg.body end
    end)
    m.bob:serve("lists", function() return table.concat(bodies, " ") end)
    assert.equal("a b", in_sim(sim, function()
      m.ann:send("a", { to = "bob" })
      m.ann:send("b", { to = "bob" })
      return m.ann:call("bob", "lists")
    end))
  end)

  it("waits for a callback of the caller's earlier message that has yielded", function()
    local seen
    m.bob:on("message", function(msg)
      neap.sleep "50ms"
      seen = msg.body
    end)
    m.bob:serve("seen", function() return seen end)
    assert.equal("slow", in_sim(sim, function()
      m.ann:send("slow", { to = "bob" })
      return m.ann:call("bob", "seen")
    end))
  end)

  it("can call the sender of a message from the message callback", function()
    local answer
    m.ann:on("message", function(msg)
      answer = m.ann:call(msg.from, "name")[1] .. " " .. msg.body
    end)
    m.bob:send("first", { to = "ann" })
    m.bob:send("second, as long as an answer", { to = "ann" })
    sim:run "100ms"
    assert.equal("bob second, as long as an answer", answer)
    -- A served function can also call back to its caller.
    m.bob:serve("back", function(_, from) return m.bob:call(from, "name")[1] end)
    assert.equal("ann", in_sim(sim, function() return m.ann:call("bob", "back") end))
  end)

  it("works on members that have no message handler", function()
    local dee = sim:join("chat", { stack = group.MINIMAL, name = "dee" })
    sim:run "5s"
    dee:serve("name", function() return "dee" end)
    assert.equal("dee", in_sim(sim, function() return m.ann:call("dee", "name") end))
    assert.equal("ann", in_sim(sim, function() return dee:call("ann", "name") end)[1])
  end)

  it("limits concurrent calls at the caller and at the server", function()
    local codes = {}
    for _ = 1, 1200 do
      sim:spawn(function()
        local _, code = m.ann:call("bob", "slow", "5s", { timeout = "10s" })
        codes[code or "ok"] = (codes[code or "ok"] or 0) + 1
      end)
    end
    sim:run "1s"
    -- Calls beyond ann's limit or bob's limit are rejected without waiting for the timeout.
    assert.same({ ["would block"] = 1200 - 256 }, codes)
    assert.truthy((in_sim(sim, function() return m.cho:call("bob", "name") end)))
    assert.truthy((in_sim(sim, function() return m.cho:call("bob", "neap.look", "name") end)))
    sim:run "10s"
    assert.same({ ["would block"] = 1200 - 256, ok = 256 }, codes)
  end)

  it("returns large results and reports oversized ones", function()
    m.bob:serve("text", function(n) return ("x"):rep(n) end)
    local function length(n)
      return in_sim(sim, function() return m.ann:call("bob", "text", n) end)
    end
    assert.equal(40000, #length(40000))
    assert.equal("too big", (select(2, length(900000)))) -- The stack cannot fragment.
    assert.equal("error", (select(2, length(1000000))))
  end)

  it("fails with 'closed' when the caller's channel closes", function()
    local codes = {}
    for _, name in ipairs { "ann", "bob" } do
      sim:spawn(function()
        codes[name] = select(2, m[name]:call("cho", "slow", "1min", { timeout = 0 }))
      end)
    end
    sim:run "1s"
    m.ann:close()
    sim:run "1s"
    assert.same({ ann = "closed" }, codes)
    assert.equal("closed", (select(2, in_sim(sim, function()
      return m.ann:call(nil, "name")
    end))))
  end)

  it("completes despite packet loss and reordering", function()
    seeds.each(10, function(seed)
      local g, world = group.together { seed = seed }
      g.bob:serve("double", function(n) return 2 * n end)
      world:set { loss = 0.2, reorder = 0.1 }
      assert.equal(2 * (20 * 21 / 2), in_sim(world, function()
        local sum = 0
        for i = 1, 20 do sum = sum + assert(g.ann:call("bob", "double", i)) end
        return sum
      end))
      world:close()
    end)
  end)

  it("returns at the first answer, which an error is not", function()
    sim:pause "bob"
    m.ann:serve("slow", function() error "no stock" end)
    local started = sim:now()
    local responses, code = in_sim(sim, function()
      return m.ann:call(nil, "slow", "10ms", { mode = "first" })
    end)
    assert(sim:now() - started <= 100e6)
    assert.is_nil(code)
    assert.equal("ann=error bob=no answer cho=cho", summarize(responses))
    assert.same({ member = "cho", status = "ran", value = "cho" }, responses.first)
  end)

  it("waits for a majority of the chosen members, or until it is impossible", function()
    local function majority(to)
      local responses, code, detail, partial = in_sim(sim, function()
        return m.ann:call(to, "slow", "10ms", { mode = "majority", timeout = 0 })
      end)
      return { summarize(responses or partial), code, detail }
    end
    sim:pause "bob"
    assert.same({ "ann=ann bob=no answer cho=cho" }, majority(nil))
    assert.same({ "ann=ann cho=cho zed=not a member" }, majority { "zed", m.cho, "ann", "cho" })
    m.cho:serve("slow", nil)
    assert.same({ "bob=no answer cho=refused", "refused",
      "no answer from cho (refused: cho does not serve 'slow'); 1 of 2 may have run it" },
      majority { "bob", "cho" })
    assert.same({ "", "no answer", "there is no member to call" }, majority {})
    m.cho:serve("slow", function() error("not found", 0) end)
    assert.equal("no answer from cho (error: not found)", majority({ "bob", "cho" })[3])
  end)

  it("says whether the service has run", function()
    local function outcome(to, name, args)
      local _, code, _, result = in_sim(sim, function() return m.ann:call(to, name, args) end)
      return code .. ", " .. result.status
    end
    m.bob:serve("bad", error)
    m.bob:serve("text", function(n) return ("x"):rep(n) end)
    m.bob:serve("nested", function() return m.bob:call("cho", "missing") end)
    m.bob:serve("leave", function() m.bob:leave() end)
    assert.equal("error, ran", outcome("bob", "bad", "no tea"))
    assert.equal("error, ran", outcome("bob", "nested"))
    assert.equal("too big, ran", outcome("bob", "text", 900000))
    assert.equal("too big, not run", outcome("bob", "name", ("x"):rep(900000)))
    assert.equal("refused, not run", outcome("bob", "missing"))
    assert.equal("not a member, not run", outcome("zed", "name"))
    assert.equal("timeout, unknown", outcome("bob", "slow", "6s"))
    assert.equal("left, unknown", outcome("bob", "leave"))
    m.ann:close()
    assert.equal("closed, not run", outcome("cho", "name"))
  end)

  it("returns the failure that a service returns", function()
    local function failure(to, name, code, detail)
      m.bob:serve(name, function() return nil, code, detail end)
      return { unpack({ in_sim(sim, function() return m.ann:call(to, name) end) }, 1, 3) }
    end
    assert.same({ nil, "overdrawn", { by = 3 } }, failure("bob", "pay", "overdrawn", { by = 3 }))
    assert.same({ nil, "overdrawn", "by 3" }, failure("bob", nil, "overdrawn", "by 3"))
    assert.same({ nil, "error", "skipped: why" }, failure("bob", "pay", "skipped", "why"))
    assert.same({ nil, "error", "404" }, failure("bob", "pay", 404))
    assert.same({ nil, "overdrawn", "no answer from bob (error: overdrawn)" },
      failure({ "bob" }, "pay", "overdrawn"))
    for _, code in ipairs { "long", ("c"):rep(200) } do
      assert.same({ nil, code, ("x"):rep(500) .. "..." },
        failure("bob", "pay", code, ("x"):rep(5000)))
    end
    assert.equal("odd", failure("bob", "pay", "odd", { print })[2])
    assert.matches("no further reason", failure("bob", "pay", "overdrawn")[3])
    fails("overdrawn: { by = 3, of = {} }", neap.assert,
      unpack(failure("bob", "pay", "overdrawn", { by = 3, of = {} }), 1, 3))
  end)

  it("admits inspection when too many calls are pending", function()
    sim:pause "bob"
    for _ = 1, 1024 do sim:spawn(function() m.ann:call("bob", "name") end) end
    in_sim(sim, function()
      neap.assert(m.ann:call("cho", "neap.look", "name"))
      assert.same({ "would block", "1024 calls are pending at ann; make fewer at a time" },
        { unpack({ m.ann:call("cho", "name") }, 2, 3) })
    end)
  end)

  it("runs the service only at the chosen members", function()
    local ran = {}
    for _, name in ipairs(NAMES) do m[name]:serve("run", function() ran[name] = true end) end
    in_sim(sim, function() return m.ann:call({ "cho", "ann" }, "run") end)
    assert.same({ ann = true, cho = true }, ran)
  end)

  it("carries bytes if there is no service name", function()
    local function call(body)
      local value, code, detail = in_sim(sim, function() return m.ann:call("bob", nil, body) end)
      return { value, code, detail }
    end
    assert.same({ nil, "refused", "bob has no handler for requests" }, call "x")
    m.bob:serve(nil, function(body, from) return body == "odd" and {} or body and from .. body end)
    assert.same({ "ann\0\255" }, call "\0\255")
    assert.same({ "ann" }, call "")
    assert.same({}, call(nil))
    assert.same({ nil, "error", "the result must be a string or nil, got table" }, call "odd")
  end)

  it("survives malformed requests, and answers none that has no id", function()
    local runs, warnings = 0, {}
    m.bob:on("warning", function(warning) table.insert(warnings, warning.text) end)
    m.bob:serve(nil, function() runs = runs + 1 end)
    local function send(correlator, id, body)
      m.ann[PRIVATE].sender:send_request { body = body, flags = 0, correlator = correlator,
        call_id = id, to = m.ann[PRIVATE].sender:peer "bob" }
    end
    for _, text in ipairs { "", "d1;", "s4:name", "s9:", "nnn", "T1:tt" } do
      send(C.NEAP_CORRELATOR_NAMED, 1000, text)
    end
    for _ = 1, 3 do send(77, 1000) end
    sim:run "1s"
    assert.same({ "dropped a call message that is not a known kind of request" }, warnings)
    assert.equal(3, tonumber(m.bob[PRIVATE].pointer.calls.dropped))
    local replies = m.bob[PRIVATE].sender:peer "ann"
    assert.equal(6, tonumber(replies.unicasts_sent))
    for _ = 1, 300 do send(C.NEAP_CORRELATOR_BYTES, 0) end
    sim:run "1s"
    assert.same({ 300, 6 }, { runs, tonumber(replies.unicasts_sent) })
    assert.same({}, m.bodies.bob)
    assert.equal("bob", in_sim(sim, function() return m.ann:call("bob", "name") end)[1])
  end)

  it("validates its arguments", function()
    fails("call must be called with a colon", m.ann.call, "bob", "x")
    fails("serve: expected a function or nil", m.ann.serve, m.ann, "x", 1)
    fails("name must be a string of 1 to 64 bytes", m.ann.serve, m.ann, "", print)
    fails("unknown option 'timout' (did you mean 'timeout'?)", m.ann.call, m.ann, "bob", "x", nil,
      { timout = "1s" })
    fails("'mode' must be all, first or majority", m.ann.call, m.ann, nil, "x", 1, { mode = "any" })
    fails("expected a member name or address, got number", m.ann.call, m.ann, { 1 }, "x")
    fails("the request must be a string or nil", m.ann.call, m.ann, "bob", nil, {})
    fails("args.1: cannot serialize a function", m.ann.call, m.ann, "bob", "x", { print })
    fails("call", m.ann.call, m.ann, "bob", "name") -- Raises because it is not in a coroutine.
  end)
end)

describe("calls on a shipped stack", function()
  local function echo(body) return body end

  for _, stack in ipairs { "lan", "tcp", "total" } do
    it(("carry requests and replies of any size (%s) #slow"):format(stack), function()
      local g = group.new { stack = stack }
      for _, name in ipairs(g.names) do g[name]:serve(nil, echo) end
      local limit = g.ann.frag.effective_frag_size.number
      for _, size in ipairs { tonumber(limit), tonumber(limit) + 1, 200000 } do
        local body = ("x"):rep(size)
        local results, code = g:call(function()
          return g.ann:call(nil, nil, body, { loopback = false })
        end)
        assert.is_nil(code)
        assert.equal(#g.names - 1, #results)
        assert(results.bob.value == body)
      end
    end)
  end

  it("keep the replies that flow control holds back #slow", function()
    local g, lengths = group.new { stack = "lan" }, {}
    g.bob:serve(nil, function() return ("x"):rep(2000000) end)
    for index = 1, 8 do
      g.sim:spawn(function() lengths[index] = #g.ann:call("bob", nil, nil, { timeout = 0 }) end)
    end
    local calls = g.bob[PRIVATE].pointer.calls
    assert(g.sim:run_until(function() return calls.unsent_count > 0 end, "1s"))
    assert(g.sim:run_until(function() return #lengths == 8 end, "10s"))
    assert.equal(2000000, lengths[8])
  end)

  for _, size in ipairs { 1000, 300000 } do
    it(("take turns with a stream of %d-byte unicasts to the caller #slow"):format(size), function()
      local g = group.new { stack = "lan", mtu = "1472B", checking = false,
        message = function() end }
      local body, sent, answered = ("x"):rep(size), 0, 0
      g.sim:set { capacity = "1MB", queue = "50kB" }
      g.bob:serve(nil, function() return ("x"):rep(200000) end)
      g.sim:spawn(function() while g.bob:send(body, { to = "ann" }) do sent = sent + 1 end end)
      g:run "3s"
      for _ = 1, 8 do
        g.sim:spawn(function()
          while g.ann:call("bob", nil, nil, { timeout = 0 }) do answered = answered + 1 end
        end)
      end
      g:run "3s"
      sent, answered = 0, 0
      g:run "4s"
      assert(sent > 0 and answered > 0, ("%d sent, %d answered"):format(sent, answered))
      g:close()
    end)
  end

  for _, stack in ipairs { "lan", "tcp" } do
    it(("get replies and inspection through a full gate (%s) #slow"):format(stack), function()
      local g = group.new { stack = stack, message = function() neap.sleep "1h" end }
      g.bob:serve(nil, echo)
      for _, size in ipairs { 60000, 1000, 1 } do
        while g.bob:send(("x"):rep(size), { to = "ann" }) do end
        g:run "1s"
      end
      g.sim:spawn(function() while g.bob:send(("x"):rep(60000), { to = "ann" }) do end end)
      assert.equal("tea", g:call(function() return neap.assert(g.ann:call("bob", nil, "tea")) end))
      g:call(function() neap.assert(g.bob:call(nil, "neap.look", "name")) end)
      g:close()
    end)
  end

  it("report that the service has run if its reply cannot be queued #slow", function()
    local g, outcomes, reply = group.new { stack = "lan" }, {}, ("x"):rep(8e6)
    g.bob:serve(nil, function() return reply end)
    for _ = 1, 12 do
      g.sim:spawn(function()
        local _, code, _, result = g.ann:call("bob", nil)
        if code then outcomes[code] = result.status end
      end)
    end
    g:run_until(function() return next(outcomes) end)
    assert.same({ memory = "ran" }, outcomes)
    g:close()
  end)

  it("are not held up by a member whose window is full", function()
    local g = group.new { stack = "lan" }
    g.cho:serve(nil, echo)
    g.sim:pause "bob"
    repeat -- The window grows at first.
      while g.ann:send(("x"):rep(60000), { to = "bob" }) do end
      g:run "10ms"
    until not g.ann:send(("x"):rep(60000), { to = "bob" })
    local results = g:call(function()
      return g.ann:call({ "bob", "cho" }, nil, ("x"):rep(60000), { mode = "first" })
    end)
    assert.same({ "cho", "no answer" }, { results.first.member, results.bob.code })
    assert.equal("not run", results.bob.status)
    assert.equal(0, g.ann[PRIVATE].sender:count_queued())
  end)
end)
