-- Lua layers keep the guarantees of stacks without nakack or without IP multicast.

local expect = require "support.expect"
local neap = require "neap"

local NAMES = { "ann", "bob", "cho" }
local layer_count = 0

-- Starts three members of `base` with a layer above `position`. Returns the simulation, the members
-- and the bodies that bob has received.
local function start(base, position, definition, with)
  layer_count = layer_count + 1
  definition.doc = "A layer under test."
  local layer = neap.layer("in_stack" .. layer_count) (definition)
  local stack = neap.stack(function(s) return s.extend(base, { s.before(position, layer {}) }) end)
  local sim, members, bodies = neap.sim { seed = 1 }, {}, {}
  for _, name in ipairs(NAMES) do
    members[name] = sim:join("chat", { stack = stack, name = name, with = with, on = {
      message = function(m) if name == "bob" then bodies[#bodies + 1] = m.body end end } })
    sim:run "3s"
  end
  return sim, members, bodies
end

describe("a Lua layer above raft", function()
  -- Returns a copy of `m` with another body. Above raft, only a layer in C can make one.
  local function with_body(self, m, body)
    local copy = self:clone(m)
    require("neap.base.cdef").neap_msg_set_body(copy.m, body, #body)
    return copy
  end

  -- Runs action(ann). Returns its results, and the bodies that bob has received.
  local function run(definition, action)
    local sim, members, bodies = start("raft", "raft", definition,
      { raft = { voters = table.concat(NAMES, ",") } })
    local results
    sim:spawn(function() results = { action(members.ann) } end)
    sim:run "30s"
    sim:close()
    return results, bodies
  end

  for _, delay in ipairs { "1ms", "20ms", "500ms" } do
    local function delaying()
      return { each_down = function(self, m)
        self:hold(m)
        self:after(delay, function() self:pass_down(m) end)
      end }
    end

    it("makes flush_sent wait for a message that it holds for " .. delay .. " #slow", function()
      local results = run(delaying(), function(ann)
        local delivered = 0
        ann:on("message", function() delivered = delivered + 1 end)
        ann:send "x"
        return ann:flush_sent(), delivered
      end)
      assert.same({ true, 1 }, results)
    end)

    it("loses no message that it holds for " .. delay .. " at a leave #slow", function()
      local results, bodies = run(delaying(), function(ann) return ann:send "x" and ann:leave() end)
      assert.same({ { true }, { "x" } }, { results, bodies })
    end)
  end

  for _, timeouts in ipairs { { "5s", "100ms" }, { "100ms", "5s" }, { "900ms", "1s" } } do
    it("leaves each held send its own timeout of " .. table.concat(timeouts, " or ") .. " #slow",
      function()
      local results, bodies = run({ each_down = function(self, m)
        self:hold(m)
        self:after("950ms", function() self:pass_down(m) end)
      end }, function(ann)
        local handles, codes = {}, {}
        for n, timeout in ipairs(timeouts) do
          handles[n] = ann:send("x" .. n, { rsvp = true, wait = false, timeout = timeout })
        end
        for n, handle in ipairs(handles) do
          local ok, code = handle:wait()
          codes[n] = ok or code
        end
        return unpack(codes)
      end)
      for n, timeout in ipairs(timeouts) do
        assert.equal(timeout:find "ms" and "timeout" or true, results[n])
      end
      assert.same({ "x1", "x2" }, bodies)
    end)
  end

  for _, extra in ipairs { 4, 100000 } do
    for _, rsvp in ipairs { true, false } do
      local kind = rsvp and "a synchronous" or "an ordinary"
      it(("fails only %s send that it makes %d bytes too big #slow"):format(kind, extra), function()
        local warnings = {}
        local results, bodies = run({ each_down = function(self, m)
          if #m.body > 10 then m = with_body(self, m, m.body .. ("y"):rep(extra)) end
          self:pass_down(m)
        end }, function(ann)
          ann:on("warning", function(warning) table.insert(warnings, warning.text) end)
          ann:send "before"
          local _, code = ann:send(("x"):rep(2 ^ 20), { rsvp = rsvp })
          ann:send "after"
          return code or select(2, ann:flush_sent()), ann:flush_sent(), ann:is_open()
        end)
        assert.same({ rsvp and "too big" or "reset", true, true }, results)
        assert.same({ "before", "after" }, bodies)
        assert.matches(("%d bytes"):format(2 ^ 20 + extra), warnings[1])
      end)
    end
  end

  it("is told where bodies can be changed", function()
    local problem
    run({ each_down = function(self, m)
      problem = select(2, pcall(self.set_body, self, m, "other"))
      self:pass_down(m)
    end }, function(ann) return ann:send "original" end)
    expect.has(problem, "cannot change bodies", "change them in the application")
  end)

  it("lets a leave commit the sends that follow one which it has made too big", function()
    local _, bodies = run({ each_down = function(self, m)
      self:pass_down(#m.body > 1000 and with_body(self, m, m.body .. "y") or m)
    end }, function(ann)
      if ann.raft.leader == "ann" then assert(ann.raft:transfer "cho") end
      ann:on("warning", function() end)
      ann:send(("x"):rep(2 ^ 20))
      neap.sleep "5s"
      for _ = 1, 50 do ann:send(("x"):rep(1000)) end
      return ann:leave()
    end)
    assert.equal(50, #bodies)
  end)

  -- Sends enough for several snapshots. Returns the number of messages that bob has received.
  local function count_across_snapshots(definition)
    local sim, members, bodies = start("raft", "raft", definition,
      { raft = { voters = table.concat(NAMES, ","), snapshot_bytes = "4kB" } })
    for _, name in ipairs(NAMES) do
      members[name]:on("state_request", function() return "" end)
      members[name]:on("state", function() end)
    end
    sim:spawn(function() for _ = 1, 100 do members.ann:send(("x"):rep(1000)) end end)
    sim:run "30s"
    assert.is_true(members.bob.raft.snapshots_taken > 1)
    sim:close()
    return #bodies
  end

  it("is named if a snapshot waits for a piece that it holds", function()
    expect.fails('conflicts = "state consensus"', count_across_snapshots, {
      each_down = function(self, m)
        self:pass_down(with_body(self, m, m.body:sub(2)))
        self:pass_down(with_body(self, m, m.body:sub(1, 1)))
      end,
      each_up = function(self, m, p)
        if m.len > 1 then
          p.first = self:hold(m)
        else
          self:pass_up(with_body(self, p.first, m.body .. p.first.body))
          self:free(p.first)
        end
      end,
      peer = function() return {} end,
    })
  end)

  it("may delay a snapshot by holding messages for a while", function()
    assert.equal(100, count_across_snapshots { each_up = function(self, m)
      self:hold(m)
      self:after("500ms", function() self:pass_up(m) end)
    end })
  end)

  it("fails a synchronous send that it drops", function()
    local results = run({ provides = "filter", each_down = function() end },
      function(ann) return ann:send("x", { rsvp = true, timeout = "2s" }) end)
    assert.equal("refused", results[2])
  end)
end)

describe("a Lua layer that sends each message inside a new one", function()
  for _, base in ipairs { "tcp", "state" } do
    it("lets the subgroups of " .. base .. " merge #slow", function()
      local sim, members = start(base, base == "tcp" and "tcp" or "udp", {
        headers = { id = 3000 },
        conflicts = "mcast_reliable ucast_reliable",
        each_down = function(self, m)
          local outer = self:new { to = m.to_address, body = self:pack(m), oob = m.oob,
            background = m.background, loopback = not m.to and m.loopback or nil }
          self:pass_down(self:put(outer, {}))
        end,
        each_up = function(self, m)
          if not self:get(m) then return self:pass_up(m) end
          self:pass_up(self:unpack(m.body, { from = m.from_address, to = m.to_address or false }))
        end,
      })
      local function size() return #members.ann:view().members end
      sim:partition({ "ann" }, { "bob", "cho" })
      assert(sim:run_until(function() return size() == 1 end, "1min"))
      sim:run "20s"
      sim:heal()
      assert(sim:run_until(function() return size() == 3 end, "2min"))
      sim:close()
    end)
  end
end)
