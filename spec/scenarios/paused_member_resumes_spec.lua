-- A member resumes after a pause long enough to get it excluded (corosync commit 23e17953).
--
-- All of ann's heartbeat timestamps are old when it resumes, but it must not suspect the others for
-- that reason. It learns of its exclusion from them, and then gets a merge view. bob and
-- cho must stay in all members' views throughout.

local membership = require "support.membership"

local NAMES, REST = { "ann", "bob", "cho" }, { "bob", "cho" }

local function run_scenario(seed, mode)
  local received, misordered = {}, 0
  local group = membership.group {
    seed = seed, latency = "1ms", jitter = "1ms", stack = "lan",
    with = { fd_all = { timeout = "5s", interval = "1s" }, nakack = { retransmission = mode } },
  }
  for _, name in ipairs(NAMES) do
    received[name] = {}
    group:join(name, { message = function(msg)
      local previous = received[name][#received[name]] or 0
      if tonumber(msg.body) <= previous then misordered = misordered + 1 end
      received[name][#received[name] + 1] = tonumber(msg.body)
    end })
    repeat group:run "10ms" until group.channels[name]:view()
  end
  group:wait(NAMES, 5e9)
  local old_address, formed = group.channels.ann.address, #group.history
  local log = {}
  group.channels.ann:on("decision", function(decision) log[#log + 1] = decision.text end)
  group.sim:pause "ann"
  local elapsed = group:wait(REST, 10e9)
  group.sim:spawn(function()
    for n = 1, 100 do assert(group.channels.bob:send(tostring(n))) end
  end)
  group:run(("%dms"):format((20e9 - elapsed) / 1e6))
  group.sim:resume "ann"
  -- ann must suspect no member for a full fd_all timeout after it resumes.
  group:run "4900ms"
  assert.equal(0, group.channels.ann:view() and group.channels.ann.stack.fd_all.suspects or 0)
  group:wait(NAMES, 20e9)
  for n = formed + 1, #group.history do -- No member, not even ann, removed bob or cho.
    local members = group.history[n]:match "{(.*)}"
    assert(members:find "bob" and members:find "cho", group.history[n])
  end
  for _, name in ipairs(REST) do assert.equal(100, #received[name]) end
  local view = group.channels.ann:view()
  assert.equal(old_address, group.channels.ann.address)
  assert.same({ REST, { "ann" } }, { view.parts[1].members, view.parts[2].members })
  assert.same(REST, view.reunited)
  assert.no.matches("suspected", table.concat(log, "\n"))
  assert.equal(0, misordered)
  group:run("30s"):agree(NAMES)
  group:close()
end

describe("a member that resumes after a long pause", function()
  for _, mode in ipairs { "nak", "ack" } do
    it("merges without suspecting the others, in " .. mode .. " mode", function()
      membership.each_seed(20, function(seed) run_scenario(seed, mode) end)
    end)
  end

  it("continues alone if no merge follows within merge_timeout", function()
    local group = membership.group { latency = "1ms", stack = "lan" }
    for _, name in ipairs(NAMES) do
      group:join(name)
      group:run "2s"
    end
    group.sim:drop { layer = "merge" }
    group.sim:pause "ann"
    group:wait(REST, 60e9)
    group.sim:resume "ann"
    group:run "4900ms"
    assert.same(NAMES, group.channels.ann:view().members)
    group:run "200ms"
    assert.same({ "ann" }, group.channels.ann:view().members)
    group:close()
  end)
end)
