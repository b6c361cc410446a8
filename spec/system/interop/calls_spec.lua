-- Calls between Neap's channel:call and channel:serve, and JGroups' MessageDispatcher. No call has
-- a time limit, so a missing reply fails the wait for the command.

local interop = require "system.interop.harness"
local jgroups = require "support.jgroups"

local NAMES = { "j1", "n1", "n2" }
local ALL_ECHO = { j1 = "echo", n1 = "echo", n2 = "echo" }

interop.each("calls", { configs = { "udp", "tcp" }, roles = { "joiner" },
  versions = jgroups.VERSIONS }, function(setting)
  local cluster
  local is_short = setting.config == "udp" and setting.version == jgroups.VERSIONS[1]
  local short = is_short and " #short" or ""
  lazy_setup(function() cluster = interop.cluster(setting):form(NAMES) end)
  lazy_teardown(function() if cluster then cluster:close() end end)

  local function serve(behaviours)
    for _, member in ipairs(cluster:members()) do
      member:call("serve", { behaviour = behaviours[member.name] or "echo" })
    end
  end

  local function requests(member) return #member:events "request" end

  it("are answered in both directions, also in fragments" .. short, function()
    serve {}
    for _, size in ipairs { 0, 100, 300000 } do
      assert.same(ALL_ECHO, cluster.j1:call("call", { size = size }))
      assert.same(ALL_ECHO, cluster.n1:call("call", { size = size }))
      assert.same({ n1 = "echo" }, cluster.j1:call("call", { size = size, to = "n1" }))
      assert.same({ j1 = "echo" }, cluster.n1:call("call", { size = size, to = "j1" }))
      assert.same(ALL_ECHO, cluster.j1:call("call", { size = size, object = true }))
    end
    cluster:assert_no_strays()
  end)

  it("report exceptions and missing handlers" .. short, function()
    serve { j1 = "fail", n1 = "fail", n2 = "none" }
    assert.same({ j1 = "error: java.lang.IllegalStateException: no thé; caused by "
      .. "java.io.IOException: disk full", n1 = "error: no thé \1",
      n2 = "refused: n2 has no handler for requests" }, cluster.n1:call "call")
    local refusal = "error: java.lang.UnsupportedOperationException: n2 has no handler for requests"
    for _, args in ipairs { {}, { method = true } } do
      local results = cluster.j1:call("call", args)
      assert.equal("error: java.lang.RuntimeException: no thé \\x01", results.n1)
      assert.equal(refusal, results.n2)
    end
  end)

  it("respect exclusion lists, and requests that expect no response", function()
    serve {}
    local before = requests(cluster.n1)
    assert.same({ j1 = "echo", n2 = "echo" }, cluster.j1:call("call", { exclude = "n1" }))
    cluster.j1:call("call", { mode = "none" })
    assert.same(ALL_ECHO, cluster.j1:call "call")
    assert.equal(before + 2, requests(cluster.n1))
  end)

  it("to a named service do not reach JGroups members", function()
    local before = requests(cluster.j1)
    local results = cluster.n1:call("call", { service = "price" })
    assert.equal("refused: j1 is a JGroups member and has no named services", results.j1)
    assert.equal("refused: n2 does not serve 'price'", results.n2)
    assert.equal("echo", cluster.n1:call("call").j1)
    assert.equal(before + 1, requests(cluster.j1))
  end)

  it("do not wait for a paused member if a majority is enough", function()
    serve {}
    cluster.n2:pause()
    finally(function() cluster.n2:resume() end)
    assert.same({ j1 = "echo", n1 = "echo", n2 = "no answer" },
      cluster.n1:call("call", { mode = "majority" }))
  end)

  for _, case in ipairs { { "j1", "n2", { j1 = "echo", n1 = "echo", n2 = "left" } },
    { "n1", "j1", { j1 = "left", n1 = "echo" } } } do
    local caller, victim, expected = unpack(case)
    it(("of %s end when %s crashes in its handler"):format(caller, victim), function()
      cluster[caller]:call "call" -- Earlier requests have then been counted.
      serve { [victim] = "hang" }
      local before, wait = requests(cluster[victim]), cluster[caller]:request "call"
      cluster:await(60, function() return requests(cluster[victim]) > before end, "no request")
      cluster[victim]:kill()
      assert.same(expected, assert(wait(120)))
      cluster:await_view()
    end)
  end
end)
