-- Constraints between parameters: contradictory values are rejected at load and on change.

local build = require "support.build"
local neap = require "neap"
local reference = require "neap.stack.reference"

describe("a constraint between parameters", function()
  local sim

  before_each(function() sim = neap.sim { latency = "1ms" } end)
  after_each(function() sim:close() end)

  local function join(name, with, stack)
    return sim:join("g", { stack = stack or "state", name = name, with = with })
  end

  local function assert_rejected(expected, ...)
    local ok, message = pcall(join, "rejected", ...)
    assert.is_false(ok)
    assert.matches(expected, tostring(message), 1, true)
  end

  -- Calls stack:set in a coroutine. Returns nil on success, otherwise the reason for the refusal.
  local function refusal(channel, changes, options)
    local result
    sim:spawn(function() result = { pcall(channel.stack.set, channel.stack, changes, options) } end)
    sim:run "1s"
    if not result[1] then return tostring(result[2]) end
    if not result[2] then return assert(result[4]) end
  end

  for _, case in ipairs {
    { "fd_all.interval", "8s", "fd_all.timeout", "5s" },
    { "gms.hold_timeout", "50s", "nakack.hold_timeout", "45s" },
    { "state_transfer.hold_timeout", "100s", "nakack.hold_timeout", "90s" },
    { "merge.min_interval", "5s", "merge.max_interval", "2s" },
    { "mfc.min_credits", "2MB", "mfc.max_credits", "1MB" },
    { "ufc.min_credits", "2MB", "ufc.max_credits", "1MB" },
  } do
    local lower, large, upper, small = unpack(case)
    local expected = ("%s (%s) must not exceed %s (%s); otherwise "):format(unpack(case))

    local function settings(upper_value)
      local result = {}
      for path, value in pairs { [lower] = large, [upper] = upper_value } do -- any order
        local layer, name = path:match "(.*)%.(.*)"
        result[layer] = result[layer] or {}
        result[layer][name] = value
      end
      return result
    end

    it(("keeps %s at or below %s"):format(lower, upper), function()
      assert_rejected(expected, settings(small))
      local ann = join "ann"
      sim:run "2s"
      assert.matches(expected, refusal(ann, settings(small)), 1, true)
      assert.same({}, ann.stack:journal())
      assert.is_nil(refusal(ann, settings(large)))
    end)
  end

  it("is reported at the lines that set the values", function()
    local function location(settings)
      local path = build.write("t.lua", ("\nreturn extend('state', { %s })"):format(settings))
      local problem = require("neap.stack").problems(path)[1]
      return (problem:match "^(.-): %S+ %b() must not exceed":gsub("%S*/", ""))
    end
    assert.equal("t.lua:2", location "fd_all { timeout = '5s', interval = '8s' }")
    assert.equal("t.lua:2", location "nakack { hold_timeout = '1s' }") -- gms has the constraint.
    assert.matches("^t.lua:2 and lan.lua:%d+$", location "fd_all { interval = '50s' }")
  end)

  it("refuses a group-wide change that contradicts one member's own value", function()
    local ann = join "ann"
    join("bob", { fd_all = { interval = "8s" } })
    sim:run "3s"
    local reason = refusal(ann, { fd_all = { timeout = "5s" } }, { all = true })
    assert.matches("fd_all.interval (8s) must not exceed fd_all.timeout (5s)", reason, 1, true)
    assert.equal("8s", tostring(ann.fd_all.timeout))
  end)

  it("is mentioned in the descriptions of both parameters", function()
    local docs = {}
    for _, attr in ipairs(reference.layer("fd_all").attrs) do docs[attr.name] = attr.doc end
    assert.matches("Must not exceed `timeout`.", docs.interval, 1, true)
    assert.matches("Must be at least `interval`.", docs.timeout, 1, true)
  end)

  describe("of a Lua layer", function()
    local function stack_with(constraint)
      local layer = neap.layer "bounded" {
        doc = "Declares a constraint.",
        attrs = {
          neap.param { "low", default = 5, words = "unlimited=999", doc = "The lower value." },
          neap.param { "high", default = 9, doc = "The upper value." },
        },
        constraints = { constraint },
      }
      return neap.stack(function(s)
        return s.stack "constrained" { "A test stack.", layer {}, s.udp {} }
      end)
    end

    it("applies unless a value is 0 or a keyword", function()
      local stack = stack_with { lower = "low", upper = "high", reason = "it breaks" }
      assert_rejected("bounded.low (5) must not exceed bounded.high (4); otherwise it breaks",
        { bounded = { high = 4 } }, stack)
      assert.is_truthy(join("ann", { bounded = { high = 0 } }, stack))
      assert.is_truthy(join("bob", { bounded = { low = "unlimited" } }, stack))
    end)

    it("does not apply if the stack lacks the other layer", function()
      assert.is_truthy(join("ann", nil,
        stack_with { lower = "gms.max_members", upper = "high", reason = "it breaks" }))
    end)

    it("must be complete and name integer parameters", function()
      assert.error_matches(function() stack_with { lower = "low" } end, "constraints%[1%] must be")
      assert_rejected("constraint on 'udp.group', which is not an integer parameter", nil,
        stack_with { lower = "low", upper = "udp.group", reason = "it breaks" })
    end)
  end)
end)
