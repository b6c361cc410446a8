-- A member resumes after a pause long enough to get it excluded (corosync commit 23e17953).
--
-- All of ann's heartbeat timestamps are old when it resumes, but it must not suspect the others for
-- that reason. It learns of its exclusion from them, and then gets a merge view. bob and
-- cho must stay in all members' views throughout.

local group = require "support.group"

local NAMES, REST = { "ann", "bob", "cho" }, { "bob", "cho" }

local function run_scenario(seed, mode)
  local received, misordered = {}, 0
  local g = group.empty {
    seed = seed, latency = "1ms", jitter = "1ms", stack = "lan",
    with = { fd_all = { timeout = "5s", interval = "1s" }, nakack = { retransmission = mode } },
  }
  for _, name in ipairs(NAMES) do
    received[name] = {}
    g:join(name, { message = function(_, _, msg)
      local previous = received[name][#received[name]] or 0
      if tonumber(msg.body) <= previous then misordered = misordered + 1 end
      received[name][#received[name] + 1] = tonumber(msg.body)
    end })
    repeat g:run "10ms" until g[name]:view()
  end
  g:wait(NAMES, 5e9)
  local old_address, formed = g.ann.address, #g.history
  local log = {}
  g.ann:on("decision", function(decision) log[#log + 1] = decision.text end)
  g.sim:pause "ann"
  local elapsed = g:wait(REST, 10e9)
  g.sim:spawn(function()
    for n = 1, 100 do assert(g.bob:send(tostring(n))) end
  end)
  g:run(("%dms"):format((20e9 - elapsed) / 1e6))
  g.sim:resume "ann"
  -- ann must suspect no member for a full fd_all timeout after it resumes.
  g:run "4900ms"
  assert.equal(0, g.ann:view() and g.ann.stack.fd_all.suspects or 0)
  g:wait(NAMES, 20e9)
  for n = formed + 1, #g.history do -- No member, not even ann, removed bob or cho.
    local members = g.history[n]:match "{(.*)}"
    assert(members:find "bob" and members:find "cho", g.history[n])
  end
  for _, name in ipairs(REST) do assert.equal(100, #received[name]) end
  local view = g.ann:view()
  assert.equal(old_address, g.ann.address)
  assert.same({ REST, { "ann" } }, { view.parts[1].members, view.parts[2].members })
  assert.same(REST, view.reunited)
  assert.no.matches("suspected", table.concat(log, "\n"))
  assert.equal(0, misordered)
  g:run("30s"):agree(NAMES)
  g:close()
end

describe("a member that resumes after a long pause", function()
  for _, mode in ipairs { "nak", "ack" } do
    it("merges without suspecting the others, in " .. mode .. " mode #slow", function()
      group.each_seed(20, function(seed) run_scenario(seed, mode) end)
    end)
  end

  it("continues alone if no merge follows within merge_timeout", function()
    local g = group.empty { stack = "lan" }
    for _, name in ipairs(NAMES) do
      g:join(name)
      g:run "2s"
    end
    g.sim:drop { layer = "merge" }
    g.sim:pause "ann"
    g:wait(REST, 60e9)
    g.sim:resume "ann"
    g:run "4900ms"
    assert.same(NAMES, g.ann:view().members)
    g:run "200ms"
    assert.same({ "ann" }, g.ann:view().members)
    g:close()
  end)
end)
