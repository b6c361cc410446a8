-- Clusters with FD_ALL, FD_ALL2 and VERIFY_SUSPECT, and with FD_SOCK, which Neap members ignore.

local interop = require "system.interop.harness"

local OLD = { configs = { "udp-old" } }
local HEARTBEAT_SECONDS = 10 -- The timeout of FD_ALL in this configuration.

-- The FD_SOCK of each JGroups member watches the next member, and that of the last one the first.
local RINGS = { joiner = { "j1", "n1", "j2" }, coordinator = { "n1", "j1", "j2" } }

local function assert_quiet(cluster, seconds)
  local since = interop.now()
  cluster:await(seconds + 1, function()
    for _, kind in ipairs { "view", "suspect", "warning" } do cluster:assert_no(kind, since) end
    return interop.now() > since + seconds
  end, "the time did not pass")
  cluster:exchange()
  cluster:assert_no_strays()
  assert.same({}, cluster.n1:events "warning")
end

local function crash(cluster, name)
  local killed_at = interop.now()
  cluster[name]:kill()
  local _, installed_at = cluster:await_view()
  interop.note("%s: %.1f s", name, installed_at - killed_at)
  cluster:exchange()
  cluster:assert_no_strays()
end

interop.each("old failure detectors", OLD, function(setting)
  local cluster
  lazy_setup(function() cluster = interop.cluster(setting):form(RINGS[setting.role]) end)
  lazy_teardown(function() if cluster then cluster:close() end end)

  it("nobody is suspected, and Neap drops the requests of FD_SOCK silently #short", function()
    assert_quiet(cluster, 1.5 * HEARTBEAT_SECONDS)
    assert.is_true(cluster.n1:get("fd_all", "heartbeats_received") > 0)
    assert.is_true(cluster.n1:get("udp", "stray_fd_sock") > 0)
    assert.equal(0, cluster.n1:get("udp", "bad_header"))
  end)

  it("that stays so for a minute", function() assert_quiet(cluster, 60) end)

  it("a suspect that answers the verification stays in the view #short", function()
    local coordinator, suspect = cluster[RINGS[setting.role][1]], cluster[RINGS[setting.role][2]]
    local since = interop.now()
    suspect:pause()
    cluster:await(4 * HEARTBEAT_SECONDS, function()
      if coordinator.is_java then return coordinator:events("suspect", since)[1] end
      return coordinator:get("verify_suspect", "requests_sent") > 0
    end, "no suspicion")
    suspect:resume()
    local resumed_at = interop.now()
    cluster:await(HEARTBEAT_SECONDS + 1, function()
      cluster:assert_no("view", since)
      return interop.now() > resumed_at + HEARTBEAT_SECONDS / 2
    end, "the time did not pass")
    assert.is_true(suspect.is_java or suspect:get("verify_suspect", "responses_sent") > 0)
    cluster:assert_no_strays()
  end)

  it("the last member, which runs JGroups, is killed", function()
    crash(cluster, "j2")
    cluster:join "j2"
  end)

  it("Neap is killed #short", function() crash(cluster, "n1") end)

  it("Neap joins as the last member, and takes over from two killed ones", function()
    cluster:join "n1"
    crash(cluster, "j2")
    crash(cluster, "j1")
  end)
end)

interop.each("FD_ALL2", { configs = { "udp-old" }, roles = { "joiner" } }, function(setting)
  local function xml(text) return (text:gsub("<FD_ALL ", "<FD_ALL2 ")) end

  it("nobody is suspected, and Neap leaves", function()
    local options = { xml = xml, edits = 'fd_all { protocol = "FD_ALL2" }' }
    interop.with(setting, options, function(cluster)
      cluster:form { "j1", "n1" }
      assert_quiet(cluster, 2.5 * HEARTBEAT_SECONDS)
      cluster.n1:leave()
      cluster:await_view()
      cluster:assert_no "failed"
    end)
  end)
end)
