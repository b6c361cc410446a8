-- Parsing of durations, sizes and counts in attribute values (JGRP-2867, JGRP-2811, JGRP-2378).
--
-- The same rules must apply in a stack file, an assignment, stack:set and a group-wide change.
-- An ambiguous or invalid value is rejected with the layer, the attribute and the source line.

local neap = require "neap"

local layer = neap.layer "h42" {
  doc = "Test layer with a duration, a size and a count parameter.",
  attrs = {
    neap.param { "time", unit = "ns", default = "1s", live = "now", doc = "A time." },
    neap.param { "size", unit = "bytes", default = "1KB", live = "now", doc = "A size." },
    neap.param { "count", unit = "messages", default = 1, live = "now", doc = "A count." },
  },
}

-- Each case is the input and its value as a time, a size and a count; false means rejected.
local CASES = {
  { 500, false, false, 500 },
  { "500ms", 500e6, false, false },
  { "0.5m", false, false, false }, -- Ambiguous: "m" could mean minutes or mega.
  { "0.5min", 30e9, false, false },
  { "1.2s", 1.2e9, false, false },
  { "2m", false, false, false },
  { "2mb", false, 2e6, false },
  { "2mib", false, 2 * 1048576, false },
  { "2MB", false, 2e6, false },
  { "1e3", false, false, 1000 },
  { "", false, false, false },
  { "-1", false, false, false },
  { -1, false, false, false },
  { "10 parsecs", false, false, false },
  { "${VAR}", false, false, false },
  { "${VAR:default}", false, false, false },
  { 0, 0, 0, 0 },
  { "0", 0, 0, 0 },
  { 1.5, false, false, false },
  { {}, false, false, false },
  { 0 / 0, false, false, false },
  { math.huge, false, false, false },
}

local readers = {
  time = function(channel) return channel.h42.time == 0 and 0 or channel.h42.time.ns end,
  size = function(channel) return channel.h42.size == 0 and 0 or channel.h42.size.bytes end,
  count = function(channel) return channel.h42.count end,
}

-- Sets the attribute in the definition of a new stack. Returns the resulting value, or false and
-- the error message. The other setters below return the same.
local function at_load(attr, value)
  local sim = neap.sim { seed = 1 }
  local ok, result = pcall(function()
    local stack = neap.stack(function(s)
      return s.stack "h42" { "Test stack.", layer { [attr] = value }, s.udp {} }
    end)
    return readers[attr](assert(sim:join("g", { stack = stack, name = "ann" })))
  end)
  return ok and result, not ok and result
end

local function on_open_channel(set)
  return function(attr, value)
    local sim = neap.sim { seed = 1 }
    local stack = neap.stack(function(s)
      return s.stack "h42" { "Test stack.", layer {}, s.udp {} }
    end)
    local ann = assert(sim:join("g", { stack = stack, name = "ann" }))
    local ok, problem = pcall(set, ann, attr, value)
    return ok and readers[attr](ann), not ok and problem
  end
end

local at_run_time = on_open_channel(function(ann, attr, value) ann.h42[attr] = value end)
local by_set = on_open_channel(function(ann, attr, value)
  return assert(ann.stack:set { h42 = { [attr] = value } })
end)

-- Sets the attribute for the whole group from ann, and reads it back at bob.
local function group_wide(attr, value)
  local sim = neap.sim { seed = 1 }
  local stack = neap.stack(function(s)
    return s.extend("lan", { "Test stack.", s.before("udp", layer {}) })
  end)
  local ann = assert(sim:join("g", { stack = stack, name = "ann" }))
  local bob = assert(sim:join("g", { stack = stack, name = "bob" }))
  sim:run "3s"
  local ok, problem = pcall(function()
    return assert(ann.stack:set({ h42 = { [attr] = value } }, { all = true, wait = false }))
  end)
  sim:run "1s"
  return ok and readers[attr](bob), not ok and problem
end

describe("attribute values with units", function()
  for _, case in ipairs(CASES) do
    for index, attr in ipairs { "time", "size", "count" } do
      local label = type(case[1]) == "string" and ("%q"):format(case[1]) or
        type(case[1]) == "table" and "a table" or tostring(case[1])
      it(("%s for a %s is %s #slow"):format(label, attr,
        case[index + 1] and tostring(case[index + 1]) or "rejected"), function()
        for _, set_attribute in ipairs { at_load, at_run_time, by_set, group_wide } do
          local result, problem = set_attribute(attr, case[1])
          assert.equal(case[index + 1], result, problem)
          if not result then
            -- The error names the attribute and the line that set it.
            assert.truthy(problem:find("h42." .. attr, 1, true), problem)
            assert.truthy(problem:match "attribute_units_spec.lua:%d+: ", problem)
          end
        end
      end)
    end
  end

  it("names the expected unit in the error", function()
    local _, problem = at_load("time", "2m")
    assert.truthy(problem:find('a time such as "50ms"', 1, true), problem)
    _, problem = at_load("size", "2m")
    assert.truthy(problem:find('a size such as', 1, true), problem)
  end)

  it("reports the same error at load time and at run time", function()
    for _, value in ipairs { "2m", 500, "10 parsecs", "", "-1" } do
      local _, load_problem = at_load("time", value)
      local _, run_problem = at_run_time("time", value)
      assert.equal(load_problem:match "h42%.time: .*", run_problem:match "h42%.time: .*")
    end
  end)
end)
