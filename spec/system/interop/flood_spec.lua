-- Floods in both directions, far beyond the credits and windows of the shipped configurations.

local interop = require "system.interop.harness"
local jgroups = require "support.jgroups"

local SECONDS = 120 -- Per flood; they take a few seconds on an idle machine.
-- JGroups asks for credits after 5 s and votes after up to 100 s. Neither may be what ends a wait.
local MAX_CREDIT_REQUESTS = 8
local MAX_SEND_SECONDS = 20
local MAX_RESIDENT_BYTES = 200e6 -- Includes the member's record of each message received.

local FLOODS = {
  { size = 1000, count = 30000, tag = " #short" },
  { size = 100, count = 120000, tag = "" },
  { size = 7, count = 120000, tag = "" }, -- Too few bytes to cause a single stability round.
}

interop.each("floods", { versions = jgroups.VERSIONS }, function(setting)
  local cluster
  lazy_setup(function() cluster = interop.cluster(setting):form() end)
  lazy_teardown(function() if cluster then cluster:close() end end)

  for _, flood in ipairs(FLOODS) do
    for _, route in ipairs { { "n1" }, { "j1" }, { "n1", "j1" }, { "j1", "n1" } } do
      local from, to = route[1], route[2]
      it(("%d messages of %d B from %s to %s%s"):format(flood.count, flood.size, from, to or "all",
        flood.tag), function()
        -- A JGroups receiver that misses the end of a JGroups flood waits minutes for STABLE.
        local at = from == "j1" and { cluster.n1 } or nil
        local result = cluster:await_delivery(cluster[from]:send { count = flood.count,
          size = flood.size, to = to and cluster[to] }, { at = at, seconds = SECONDS })
        interop.note("%.1f s, longest send %.2f s", result.seconds, result.longest)
        assert.is_true(result.longest < MAX_SEND_SECONDS, result.longest)
      end)
    end
  end

  it("no protocol message reaches an application #short", function()
    cluster:assert_no_strays()
  end)

  it("credits arrive without being requested #short", function()
    for _, protocol in ipairs(setting.config == "udp-new" and {} or { "MFC", "UFC" }) do
      local requests = cluster.j1:get(protocol, "num_credit_requests_sent")
      assert.is_true(requests <= MAX_CREDIT_REQUESTS, protocol .. " " .. requests)
      requests = cluster.n1:get(protocol:lower(), "credit_requests_sent")
      assert.is_true(requests <= MAX_CREDIT_REQUESTS, protocol:lower() .. " " .. requests)
      assert.is_true(cluster.n1:get(protocol:lower(), "credit_responses_sent") > 5)
    end
  end)

  it("the view is unchanged, memory is bounded, and no mismatch is reported #short", function()
    assert.equal(2, cluster:await_view().number)
    if setting.config == "tcp" then assert.equal(0, cluster.n1:get("tcp", "send_dropped")) end
    for _, warning in ipairs(cluster.n1:events "warning") do
      assert.matches("packets lost on this host", warning.text)
    end
    interop.note("%.0f MB", cluster.n1.process:peak_rss() / 1e6)
    assert.is_true(cluster.n1.process:peak_rss() < MAX_RESIDENT_BYTES)
  end)
end)
