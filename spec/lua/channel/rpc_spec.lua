-- Remote procedure calls with channel:call and channel:serve: results, errors, ordering and limits.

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
    if result then return unpack(result, 1, 3) end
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
    local responses = in_sim(sim, function()
      local result = m.ann:call(nil, "slow", "10ms", { timeout = "300ms" })
      ended = sim:now()
      return result
    end)
    assert.equal("ann=ann bob=timeout cho=cho", summarize(responses))
    assert.equal(300e6, ended - started)
    assert.equal("timed out after 300ms", responses.bob.detail)
    sim:resume "bob"
    local value, code = in_sim(sim, function()
      return m.ann:call("bob", "slow", "2s", { timeout = "1s" })
    end)
    assert.is_nil(value)
    assert.equal("timeout", code)
  end)

  it("reports 'left' for a member that leaves during the call", function()
    local responses, code
    sim:spawn(function() responses = m.ann:call(nil, "slow", "1min", { timeout = 0 }) end)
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

  it("counts malformed RPC messages and keeps serving", function()
    for _, text in ipairs { "?", "!", "?d1;", "?d1;s4:name", "?nnn", "?d1;d2;n", "!d1;t",
      "x", "?T1:tt" } do
      m.ann[PRIVATE].sender:send("\0neap call " .. text, { to = "bob" }, 0)
    end
    sim:run "1s"
    assert.equal(8, m.bob[PRIVATE].rpc.malformed)
    assert.same({}, m.bodies.bob)
    assert.equal("bob", in_sim(sim, function() return m.ann:call("bob", "name") end)[1])
  end)

  it("reserves its prefix, even for a send that would be queued", function()
    local function assert_refused(ok, code, detail)
      assert.same({ nil, "refused" }, { ok, code })
      assert.matches("reserved for remote calls", detail)
    end
    assert_refused(m.ann:send "\0neap call ?")
    assert_refused(m.ann:send_batch { "\0neap call ?" })
    assert.is_true(m.ann:send "\0neap calls")
    sim:spawn(function() while m.ann:send(("x"):rep(60000)) do end end)
    sim.world:deliver_pending()
    assert.equal(1, m.ann[PRIVATE].sender:count_queued())
    assert_refused(m.ann:send "\0neap call ?")
  end)

  it("validates its arguments", function()
    fails("call must be called with a colon", m.ann.call, "bob", "x")
    fails("serve: expected a function or nil", m.ann.serve, m.ann, "x", 1)
    fails("name must be a string of 1 to 64 bytes", m.ann.serve, m.ann, "", print)
    fails("unknown option 'timout' (did you mean 'timeout'?)", m.ann.call, m.ann, "bob", "x", nil,
      { timout = "1s" })
    fails("args.1: cannot serialize a function", m.ann.call, m.ann, "bob", "x", { print })
    fails("call", m.ann.call, m.ann, "bob", "name") -- Raises because it is not in a coroutine.
  end)
end)
