-- A joiner fetches the state by itself, and neither provides nor uses one until it has.

local group = require "support.group"
local neap = require "neap"

local Bank = {}
Bank.__index = Bank

-- The state is a balance, to which each multicast adds 1. The founder ann starts with 100.
local function new(stack, options)
  local g = group.empty { stack = stack or "state" }
  local bank = setmetatable({ g = g, sim = g.sim, errors = {}, read_time = 0 }, Bank)
  bank:join("ann", options).balance = 100
  g:run "3s"
  return bank
end

-- Starts a member. `options.without` names a handler to omit, and `options.joined(member)` runs
-- right after the join.
function Bank:join(name, options)
  options = options or {}
  local member = { balance = 0, log = {}, handled = {} }
  member.on = {
    message = function(msg)
      assert(not member.handled[msg.body], "a multicast was delivered twice")
      member.handled[msg.body] = true
      if member.handler_time then neap.sleep(member.handler_time) end
      member.balance = member.balance + 1
    end,
    state_request = function()
      neap.sleep(self.read_time)
      return tostring(member.balance)
    end,
    state = {
      begin = function() table.insert(member.log, "begin") end,
      chunk = function(text)
        member.text = text
        if member.chunk_time then neap.sleep(member.chunk_time) end
      end,
      commit = function()
        if member.commit_time then neap.sleep(member.commit_time) end
        member.balance = tonumber(member.text)
        table.insert(member.log, "commit")
      end,
      abort = function() table.insert(member.log, "abort") end,
    },
    error = function(text) table.insert(self.errors, text) end,
    warning = function(warning) member.warning = warning.text end,
  }
  local on = {}
  for event, f in pairs(member.on) do on[event] = event ~= options.without and f or nil end
  self.sim:start(name, function()
    member.channel = assert(neap.join("bank", { stack = self.g.stack, name = name, on = on }))
    member.channel:serve("balance", function() return member.balance end)
    if options.joined then options.joined(member) end
  end)
  self[name] = member
  return member
end

function Bank:await(condition) assert(self.sim:run_until(condition, "1min"), "timed out") end

-- Starts a joiner, and runs until its automatic fetch waits for ann, who takes 2 s to read.
function Bank:join_slowly(name)
  self.read_time = "2s"
  local member = self:join(name)
  self:await(function() return member.channel and member.channel.state_transfer.fetching end)
  self.sim:run "100ms"
  return member
end

-- Starts `f`. Returns a list that gets its results.
function Bank:start(f)
  local results = {}
  self.sim:spawn(function() results[1], results[2], results[3] = f() end)
  return results
end

function Bank:ask(from, to)
  return self.g:call(function() return self[from].channel:call(to, "balance") end)
end

local function log(member) return table.concat(member.log, " ") end

for _, stack in ipairs { "state", "total #slow", "tcp #slow" } do
  describe("a joiner on " .. stack, function()
    local name = stack:match "%S+"

    it("fetches the state by itself, and the founder does not", group.seeds(function()
      local bank = new(name)
      local bob = bank:join "bob"
      bank.sim:run "3s"
      assert.same({ 100, "begin commit", "" }, { bob.balance, log(bob), log(bank.ann) })
      assert.same({}, bank.errors)
    end))

    it("fetches once if it calls get_state right after the join", group.seeds(function()
      local bank = new(name)
      local bob = bank:join("bob", { joined = function(member)
        member.result = select(2, member.channel:get_state())
      end })
      bank.sim:run "3s"
      assert.same({ { from = "ann", bytes = 3 }, "begin commit" }, { bob.result, log(bob) })
    end))

    it("keeps its own state if no member provides one #slow", group.seeds(function()
      local bank, names = new(name, { without = "state_request" }), { "bob", "cho", "dee", "eve" }
      for index, joiner in ipairs(names) do
        bank:join(joiner, { without = "state_request", joined = function(member)
          member.answer = member.channel:call(joiner, "balance")
        end }).balance = index
      end
      bank.sim:run "5s"
      assert.same({}, bank.errors)
      for index, joiner in ipairs(names) do
        assert.same({ index, index, "" },
          { bank[joiner].answer, bank:ask("ann", joiner), log(bank[joiner]) })
      end
      bank.bob.channel:on("state_request", bank.bob.on.state_request)
      assert(bank.g:call(function() return bank.cho.channel:get_state() end))
      assert.equal(1, bank.cho.balance)
    end))

    for _, mode in ipairs(name == "total" and { "flush" } or { "applied", "barrier" }) do
      it("gets no multicast twice from a slower provider, in mode " .. mode .. " #slow",
        group.seeds(function()
          local bank, sent = new(name), 0
          bank:join "bob"
          bank.sim:run "3s"
          bank.ann.handler_time = "3ms"
          bank.sim:set { loss = 0.05, jitter = "2ms" }
          bank:start(function()
            for number = 1, 1000 do
              local oob = name ~= "total" and number % 7 == 0
              assert(bank.bob.channel:send(tostring(number), { oob = oob }))
              sent = number
              neap.sleep "2ms"
            end
          end)
          local cho = bank:join("cho", { joined = function(member)
            member.channel.state_transfer.mode = mode
            for _ = 1, 3 do
              neap.sleep "200ms"
              neap.assert(member.channel:get_state { from = "ann" })
            end
            member.is_done = true
          end })
          bank:await(function() return cho.is_done and sent == 1000 end)
          bank.sim:run "20s"
          assert.same({}, bank.errors)
          assert.same({ 1100, 1100, 1100 }, { bank.ann.balance, bank.bob.balance, cho.balance })
        end))
    end
  end)
end

describe("the automatic fetch", function()
  it("makes a call wait for the state", group.seeds(function()
    local bank = new()
    bank:join_slowly "bob"
    assert.equal(100, bank:ask("ann", "bob"))
  end))

  it("starts when the handler is set", group.seeds(function()
    local bank = new()
    local bob = bank:join("bob", { without = "state" })
    bank.sim:run "3s"
    assert.equal(0, bank:ask("ann", "bob"))
    bob.channel:on("state", bob.on.state)
    assert.equal(100, bank:ask("ann", "bob"))
    bob.channel:on("state", bob.on.state)
    bank.sim:run "1s"
    assert.equal("begin commit", log(bob))
  end))

  it("ends without an error when the handler is removed", group.seeds(function()
    local bank = new()
    local bob = bank:join_slowly "bob"
    local answer = bank:start(function() return bank.ann.channel:call("bob", "balance") end)
    bank.sim:run "100ms"
    bob.channel:on("state", nil)
    bank.sim:run "5s"
    assert.same({ 0, {} }, { bank:ask("ann", "bob"), bank.errors })
    assert.equal("refused", answer[2])
  end))

  it("does not start at a joiner that declares its state valid", group.seeds(function()
    local bank = new()
    local bob = bank:join("bob", { joined = function(member)
      member.balance = 7
      assert(member.channel:get_state { from = member.channel.address })
    end })
    bank.sim:run "3s"
    assert.same({ 7, "" }, { bank:ask("ann", "bob"), log(bob) })
  end))

  it("does not start at founders that merge #slow", group.seeds(function()
    local bank = new()
    bank.sim:partition({ "ann" }, { "bob" })
    local bob = bank:join "bob"
    bank.sim:run "5s"
    bank.sim:heal()
    bank:await(function() return #bob.channel:view().members == 2 end)
    bank.sim:run "1s"
    assert.same({ 0, "", {} }, { bank:ask("ann", "bob"), log(bob), bank.errors })
  end))

  it("serves members that start at once #slow", group.seeds(function()
    local g = group.empty { stack = "state" }
    local bank = setmetatable({ g = g, sim = g.sim, errors = {}, read_time = "10ms" }, Bank)
    local names = { "ann", "bob", "cho", "dee", "eve" }
    for _, name in ipairs(names) do bank:join(name).balance = 5 end
    g:run "20s"
    assert.same({}, bank.errors)
    for _, name in ipairs(names) do assert.equal(5, bank:ask("ann", name)) end
  end))

  it("is an error if it fails, after which the member has no state", group.seeds(function()
    local bank = new()
    local bob, cho = bank:join_slowly "bob", bank:join_slowly "cho"
    bank.sim:kill "ann"
    bank.sim:run "30s"
    assert.equal(2, #bank.errors)
    assert.matches("cannot fetch the state after joining: the state provider", bank.errors[1])
    assert.equal("refused", select(2, bank:ask("cho", "bob")))
    assert.equal("refused", select(2, bank.g:call(function() return cho.channel:get_state() end)))
    bob.balance = 7
    assert(bank.g:call(function() return bob.channel:get_state { from = "bob" } end))
    assert.equal(7, bank:ask("cho", "bob"))
  end))

  it("waits for a provider that is fetching itself", group.seeds(function()
    local bank = new()
    bank:join("bob", { without = "state_request" })
    bank.sim:run "3s"
    bank.ann.commit_time = "3s"
    bank.bob.channel:on("state_request", function() return "100" end)
    bank:start(function() return bank.ann.channel:get_state() end)
    bank.sim:run "100ms"
    bank.bob.channel:on("state_request", nil)
    local cho = bank:join "cho"
    bank.sim:run "10s"
    assert.same({ 100, {} }, { cho.balance, bank.errors })
  end))

  it("fails the run without an error handler", function()
    local bank = new()
    bank.ann.channel:on("state_request", function() return nil, "no disk" end)
    bank:join("bob", { without = "error" })
    local ok, text = pcall(bank.sim.run, bank.sim, "3s")
    assert.is_false(ok)
    assert.matches("bob: cannot fetch the state after joining: .*no disk", text)
  end)

  it("is an error if a provider fails, although a later member has none to offer", function()
    local bank = new()
    bank:join("bob", { without = "state_request" })
    bank.sim:run "3s"
    bank.ann.channel:on("state_request", function() return nil, "no disk" end)
    bank:join "cho"
    bank.sim:run "3s"
    assert.matches("cho: cannot fetch the state after joining: .*no disk", bank.errors[2])
  end)

  it("waits for a message handler if messages have arrived before", group.seeds(function()
    local bank = new()
    local bob = bank:join("bob", { without = "state" })
    bank.sim:run "3s"
    bob.channel:on("message", nil)
    bank.ann.channel:send "1"
    bank.sim:run "100ms"
    bob.channel:on("state", bob.on.state)
    bank.sim:run "1s"
    assert.equal("cannot fetch the state until a message handler is set", bob.warning)
    bob.channel:on("message", bob.on.message)
    bank.sim:run "1s"
    assert.same({ 101, "begin commit", {} }, { bob.balance, log(bob), bank.errors })
  end))

  it("starts again after a rejoin, but only if it had not ended #slow", function()
    local rejoins = neap.layer "rejoins_during_fetch" { doc = "Rejoins on a unicast.",
      each_down = function(self, m)
        if m.body == "rejoin" then self:event_up("rejoin", { reason = "asked to" }) end
        self:pass_down(m)
      end }
    local bank = new(group.stack_with(rejoins {}, "rsvp", "state"))
    local bob = bank:join_slowly "bob"
    for _ = 1, 2 do
      assert(bob.channel:send("rejoin", { to = "bob" }))
      bank.sim:run "2min"
      assert.same({ 100, "begin abort begin commit", {} }, { bob.balance, log(bob), bank.errors })
    end
  end)

  it("needs no message handler otherwise", function()
    local bank = new()
    local bob = bank:join("bob", { without = "message" })
    bank.sim:run "3s"
    assert.same({ 100, {} }, { bob.balance, bank.errors })
  end)
end)

describe("get_state during the automatic fetch", function()
  it("waits for it, and then runs", group.seeds(function()
    local bank = new()
    local bob = bank:join_slowly "bob"
    local result = bank:start(function() return bob.channel:get_state() end)
    local second = bank:start(function() return bob.channel:get_state() end)
    bank.sim:run "3s"
    assert.same({ {}, "begin commit begin" }, { result, log(bob) })
    bank.sim:run "2s"
    assert.same({ true, { from = "ann", bytes = 3 } }, result)
    assert.equal("refused", second[2])
  end))

  it("keeps its deadline, which does not end that fetch", group.seeds(function()
    local bank = new()
    local bob = bank:join_slowly "bob"
    local result = bank:start(function() return bob.channel:get_state { timeout = "500ms" } end)
    bank.sim:run "501ms"
    assert.equal("timeout", result[2])
    bank.sim:run "5s"
    assert.same({ 100, "begin commit", {} }, { bob.balance, log(bob), bank.errors })
  end))

  it("names this member only afterwards", group.seeds(function()
    local bank = new()
    local bob = bank:join_slowly "bob"
    local result = bank:start(function() return bob.channel:get_state { from = "bob" } end)
    bank.sim:run "1s"
    assert.same({}, result)
    bank.sim:run "2s"
    assert.same({ { true, { from = "bob", bytes = 0 } }, 100 }, { result, bob.balance })
  end))
end)

describe("a leave", function()
  it("ends the automatic fetch silently, and get_state with 'closed'", group.seeds(function()
    local bank = new()
    local bob = bank:join_slowly "bob"
    local result = bank:start(function() return bob.channel:get_state() end)
    local left = bank:start(function() return bob.channel:leave() end)
    bank.sim:run "5s"
    assert.same({ "closed", true, {} }, { result[2], left[1], bank.errors })
    assert.equal("begin abort", log(bob))
  end))

  it("lets a running handler return before abort, also if the channel closes", function()
    local bank = new()
    local bob = bank:join "bob"
    bob.chunk_time = "5s"
    bank:await(function() return bob.text end)
    bob.channel:close()
    bank.sim:run "1s"
    assert.equal("begin", log(bob))
    bank.sim:run "5s"
    assert.same({ "begin abort", {} }, { log(bob), bank.errors })
    bank.sim:close()
  end)

  it("lets a running commit finish", function()
    local bank = new()
    local bob = bank:join "bob"
    bob.commit_time = "1s"
    bank:await(function() return bob.text end)
    bank.sim:run "100ms"
    bank:start(function() return bob.channel:leave() end)
    bank.sim:run "5s"
    assert.same({ 100, "commit", {} }, { bob.balance, bob.log[2], bank.errors })
  end)
end)
