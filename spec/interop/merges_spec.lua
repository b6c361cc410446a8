-- Exclusions of live members, and the merges that follow. These specs wait for the timers of
-- JGroups: 40 s for heartbeats, up to 45 s between INFO messages, and 48 s between merge checks.

local interop = require "interop.harness"

local SPLIT_SECONDS = 150 -- A subgroup may need two heartbeat timeouts to find its coordinator.
local MERGE_SECONDS = 300 -- Several merge checks.

-- Multicasts in a subgroup, so that its seqnos differ from what the other side remembers.
local function multicast_among(cluster, members)
  for _, member in ipairs(members) do
    cluster:await_delivery(member:send { count = 50 }, { at = members })
  end
end

-- Waits for a merge view of all members, which must have kept their addresses.
local function await_merge(cluster)
  local since = interop.now()
  -- A member that was paused still has the old view of all members.
  cluster:await(MERGE_SECONDS, function()
    for _, member in ipairs(cluster:members()) do
      local latest = member:view()
      if not latest.merged or #latest.members < #cluster:members() then return false end
    end
    return true
  end, "the members did not merge")
  local view, merged_at = cluster:await_view()
  interop.note("merged after %.0f s", merged_at - since)
  cluster:exchange()
  cluster:assert_no_strays()
  for _, member in ipairs(cluster:members()) do
    if not member.is_java then assert.equal(member.address, member:get(nil, "address")) end
  end
  return view
end

for _, case in ipairs { { "Neap", "n1" }, { "JGroups", "j1" } } do
  interop.each(case[1] .. " paused", function(setting)
    it("is excluded, resumes and merges", function()
      interop.with(setting, function(cluster)
        cluster:form():exchange()
        local paused, others = cluster[case[2]], {}
        for _, member in ipairs(cluster:members()) do
          if member ~= paused then others[#others + 1] = member end
        end
        local since = interop.now()
        paused:pause()
        local _, excluded_at = cluster:await_view(others, SPLIT_SECONDS)
        interop.note("excluded after %.0f s", excluded_at - since)
        multicast_among(cluster, others)
        paused:resume()
        await_merge(cluster)
      end)
    end)
  end)
end

-- Of the coordinators of the subgroups, the one with the lowest address leads the merge.
for _, case in ipairs { { "Neap", interop.high_uuid }, { "JGroups", interop.low_uuid } } do
  interop.each("partition, " .. case[1] .. " leads", function(setting)
    it("two mixed subgroups merge", function()
      interop.with(setting, function(cluster)
        local order = setting.role == "joiner" and { "j1", "n1", "j2", "n2" }
          or { "n1", "j1", "j2", "n2" }
        cluster:form(order, { j1 = { uuid = case[2](1) }, j2 = { uuid = case[2](2) } }):exchange()
        local j1, n1 = cluster.j1, cluster.n1
        cluster.net:partition({ "j1", "n2" }, { "n1", "j2" })
        for _, side in ipairs { { j1, cluster.n2 }, { n1, cluster.j2 } } do
          assert.equal(side[1].name, cluster:await_view(side, SPLIT_SECONDS).members[1])
          multicast_among(cluster, side)
        end
        cluster.net:heal()

        local parts = {}
        for index, part in ipairs(await_merge(cluster).parts) do
          parts[index] = table.concat(part, " ")
        end
        table.sort(parts)
        assert.same({ "j1 n2", "n1 j2" }, parts)
        assert.same({ Neap = case[1] == "Neap", JGroups = case[1] == "JGroups" }, {
          Neap = n1:get("merge", "merges_requested") > 0,
          JGroups = j1:get("MERGE3", "getNumMergeEvents") > 0,
        })
      end)
    end)
  end)
end
