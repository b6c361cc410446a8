-- neap.call and neap.serve: who asks has an answer, or hears why there is none.

local PRIVATE = require "neap.runtime.private"
local fails = require("support.expect").fails
local members = require "support.members"
local neap = require "neap"
local seeds = require "support.seeds"

local NAMES = { "ann", "bob", "cho" }

-- Calls f in virtual time; what it returned, when it has.
local function in_sim(sim, f)
  local result
  sim:spawn(function() result = { f() } end)
  for _ = 1, 200 do
    if result then return unpack(result, 1, 3) end
    sim:run "100ms"
  end
  error "it still waits"
end

-- "ann=1 bob=left"
local function shown(answers)
  local parts = {}
  for index, row in ipairs(answers) do
    parts[index] = ("%s=%s"):format(row.member, tostring(row.code or row.value))
  end
  table.sort(parts)
  return table.concat(parts, " ")
end

describe("neap.call", function()
  local sim, m
  before_each(function()
    sim, m = members.group(NAMES)
    for _, name in ipairs(NAMES) do
      neap.serve(m[name], "name", function(args, from) return { name, from, args } end)
      neap.serve(m[name], "slow", function(time)
        neap.sleep(time)
        return name
      end)
    end
  end)

  it("gives what the function of the one that was asked returned", function()
    assert.same({ "bob", "ann", { a = 1 } }, in_sim(sim, function()
      return neap.call(m.ann, "bob", "name", { a = 1 })
    end))
    assert.same({ "ann", "ann" }, in_sim(sim, function()
      return neap.call(m.ann, m.ann.address, "name")
    end))
    neap.serve(m.bob, "nothing", function() end)
    local value, code = in_sim(sim, function() return neap.call(m.ann, "bob", "nothing") end)
    assert(value == nil and code == nil)
    assert.same({}, m.bob.got)
  end)

  it("gives a row for each when all are asked, in the order of the view", function()
    local answers = in_sim(sim, function() return neap.call(m.bob, nil, "slow", "10ms") end)
    assert.equal("ann=ann bob=bob cho=cho", shown(answers))
    assert.equal("cho", answers.cho.value)
    for index, name in ipairs(m.bob:view().members) do
      assert.equal(name, answers[index].member)
    end
    assert.is_nil(answers.dee)
    answers = in_sim(sim, function()
      return neap.call(m.bob, nil, "slow", "10ms", { loopback = false })
    end)
    assert.equal("ann=ann cho=cho", shown(answers))
  end)

  it("says who did not answer in time, and goes by its own clock", function()
    sim:pause "bob"
    local began, ended = sim:now(), nil
    local answers = in_sim(sim, function()
      local rows = neap.call(m.ann, nil, "slow", "10ms", { timeout = "300ms" })
      ended = sim:now()
      return rows
    end)
    assert.equal("ann=ann bob=no answer cho=cho", shown(answers))
    assert.equal(300e6, ended - began)
    assert.equal("timed out after 300ms", answers.bob.detail)
    sim:resume "bob"
    local value, code = in_sim(sim, function()
      return neap.call(m.ann, "bob", "slow", "2s", { timeout = "1s" })
    end)
    assert.is_nil(value)
    assert.equal("no answer", code)
  end)

  it("says who left meanwhile", function()
    local answers, code
    sim:spawn(function() answers = neap.call(m.ann, nil, "slow", "1min", { timeout = 0 }) end)
    sim:spawn(function()
      code = select(2, neap.call(m.ann, "bob", "slow", "1h", { timeout = 0 }))
    end)
    sim:run "1s"
    sim:spawn(function() m.bob:leave() end)
    sim:run "30s"
    assert.equal("left", code)
    sim:run "40s"
    assert.equal("ann=ann bob=left cho=cho", shown(answers))
    code = select(2, in_sim(sim, function() return neap.call(m.ann, "bob", "name") end))
    assert.equal("not a member", code)
  end)

  it("brings back what the function raised, and what is not served", function()
    local function told(name, args)
      return in_sim(sim, function() return neap.call(m.ann, "bob", name, args) end)
    end
    neap.serve(m.bob, "bad", function(args) error(args) end)
    neap.serve(m.bob, "odd", function() return { at = { print } } end)
    local _, code, detail = told("bad", "no tea")
    assert.equal("error", code)
    assert.truthy(detail:find("rpc_spec.lua:%d+: no tea$"), detail)
    assert.equal("error", (select(2, told("bad", { 1 }))))
    _, code, detail = told "odd"
    assert.equal("error: result.at.1: cannot serialize a function", code .. ": " .. detail)
    _, code, detail = told "nam"
    assert.equal("refused: bob does not serve 'nam' (did you mean 'name'?)", code .. ": " .. detail)
    neap.serve(m.bob, "bad", nil)
    assert.equal("refused", (select(2, told "bad")))
  end)

  it("keeps its place among messages", function()
    local seen = {}
    m.bob:on("message", function(msg) seen[#seen + 1] = msg.body end)
    neap.serve(m.bob, "seen", function() return table.concat(seen, " ") end)
    assert.equal("1 2", in_sim(sim, function()
      m.ann:send("1", { to = "bob" })
      m.ann:send("2", { to = "bob" })
      sim.world:spawn(function() m.ann:send("3", { to = "bob" }) end)
      return neap.call(m.ann, "bob", "seen")
    end):sub(1, 3))
    local lists = {}
    m.bob:on("message", nil)
    m.bob:on("batch", function(list)
      for _, msg in ipairs(list) do lists[#lists + 1] = msg.body end
    end)
    neap.serve(m.bob, "lists", function() return table.concat(lists, " ") end)
    assert.equal("a b", in_sim(sim, function()
      m.ann:send("a", { to = "bob" })
      m.ann:send("b", { to = "bob" })
      return neap.call(m.ann, "bob", "lists")
    end))
  end)

  it("can be made in a callback, also of the member whose message it has got", function()
    local answer
    m.ann:on("message", function(msg)
      answer = neap.call(m.ann, msg.from, "name")[1] .. " " .. msg.body
    end)
    m.bob:send("first", { to = "ann" })
    m.bob:send("second, as long as an answer", { to = "ann" })
    sim:run "100ms"
    assert.equal("bob second, as long as an answer", answer)
    -- And by the function that answers, of whoever asks.
    neap.serve(m.bob, "back", function(_, from) return neap.call(m.bob, from, "name")[1] end)
    assert.equal("ann", in_sim(sim, function() return neap.call(m.ann, "bob", "back") end))
  end)

  it("is answered by members that take no messages", function()
    local dee = sim:join("spec", { stack = members.grouped(), name = "dee" })
    sim:run "5s"
    neap.serve(dee, "name", function() return "dee" end)
    assert.equal("dee", in_sim(sim, function() return neap.call(m.ann, "dee", "name") end))
    assert.equal("ann", in_sim(sim, function() return neap.call(dee, "ann", "name") end)[1])
  end)

  it("is bounded on both sides", function()
    local codes = {}
    for _ = 1, 1200 do
      sim:spawn(function()
        local _, code = neap.call(m.ann, "bob", "slow", "5s", { timeout = "10s" })
        codes[code or "ok"] = (codes[code or "ok"] or 0) + 1
      end)
    end
    sim:run "1s"
    -- Refused at once: by ann's own bound, and by bob's.
    assert.same({ ["would block"] = 1200 - 256 }, codes)
    sim:run "10s"
    assert.same({ ["would block"] = 1200 - 256, ok = 256 }, codes)
  end)

  it("carries what takes many packets, and says what is too big", function()
    neap.serve(m.bob, "text", function(n) return ("x"):rep(n) end)
    local function length(n)
      return in_sim(sim, function() return neap.call(m.ann, "bob", "text", n) end)
    end
    assert.equal(40000, #length(40000))
    assert.equal("too big", (select(2, length(900000)))) -- This stack has no frag.
    assert.equal("error", (select(2, length(1000000))))
  end)

  it("ends with its channel", function()
    local codes = {}
    for _, name in ipairs { "ann", "bob" } do
      sim:spawn(function()
        codes[name] = select(2, neap.call(m[name], "cho", "slow", "1min", { timeout = 0 }))
      end)
    end
    sim:run "1s"
    m.ann:close()
    sim:run "1s"
    assert.same({ ann = "closed" }, codes)
    assert.equal("closed", (select(2, in_sim(sim, function()
      return neap.call(m.ann, nil, "name")
    end))))
  end)

  it("loses no question and no answer when the network does", function()
    seeds.each(10, function(seed)
      local world, group = members.group({ "ann", "bob" }, { seed = seed, latency = "1ms" })
      neap.serve(group.bob, "double", function(n) return 2 * n end)
      world:set { loss = 0.2, reorder = 0.1 }
      assert.equal(2 * (20 * 21 / 2), in_sim(world, function()
        local sum = 0
        for i = 1, 20 do sum = sum + assert(neap.call(group.ann, "bob", "double", i)) end
        return sum
      end))
      world:close()
    end)
  end)

  it("counts what it cannot read, and goes on", function()
    for _, text in ipairs { "?", "!", "?d1;", "?d1;s4:name", "?nnn", "?d1;d2;n", "!d1;t",
      "x", "?T1:tt" } do
      m.ann:send("\0neap call " .. text, { to = "bob" })
    end
    sim:run "1s"
    assert.equal(8, m.bob[PRIVATE].rpc.malformed)
    assert.same({}, m.bob.got)
    assert.equal("bob", in_sim(sim, function() return neap.call(m.ann, "bob", "name") end)[1])
  end)

  it("refuses what is no call", function()
    fails("call: expected a channel", neap.call, "ann", "bob", "x")
    fails("serve: expected a function or nil", neap.serve, m.ann, "x", 1)
    fails("name must be a string of 1 to 64 bytes", neap.serve, m.ann, "", print)
    fails("unknown option 'timout' (did you mean 'timeout'?)", neap.call, m.ann, "bob", "x", nil,
      { timout = "1s" })
    fails("args.1: cannot serialize a function", neap.call, m.ann, "bob", "x", { print })
    fails("call", neap.call, m.ann, "bob", "name") -- Outside a coroutine.
  end)
end)
