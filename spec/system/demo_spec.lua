-- Runs examples/demo.lua, as `make run` does, and checks its output.

local build = require "support.build"
local expect = require "support.expect"
local namespace = require "support.namespace"

describe("the demo #real #once", function()
  local output

  lazy_setup(function()
    namespace.enter()
    local code
    -- This returns only after all three processes have exited, because they share the pipe.
    output, code = build.run(("timeout 90 %s run examples/demo.lua"):format(build.neap))
    assert(code == 0, output)
  end)
  lazy_teardown(namespace.leave)

  it("prints four labelled steps on one screen", function()
    local steps = {}
    for line in output:gmatch "[^\n]+" do
      assert(#line <= 100, line)
      steps[#steps + 1] = line:match "^%d%. [^:]+"
    end
    assert.same({ "1. Join", "2. Reliable multicast", "3. Tuning", "4. Crash" }, steps)
    assert(select(2, output:gsub("\n", "")) <= 27, output)
  end)

  it("runs three separate processes", function()
    local ann, bob, cho = output:match "ann %(pid (%d+)%), bob %(pid (%d+)%), cho %(pid (%d+)%)"
    assert(ann ~= bob and bob ~= cho and ann ~= cho, output)
  end)

  it("accounts for every message at every member", function()
    for _, name in ipairs { "ann", "bob", "cho" } do
      local direct, retransmitted = output:match(
        name .. " delivered 9000 of 9000: (%d+) on the first attempt %+ (%d+) by retransmission")
      assert(direct, output)
      assert.equal(9000, direct + retransmitted)
      -- About a tenth of the 6000 messages from the other two members are dropped.
      assert(tonumber(retransmitted) > 300, output)
    end
    assert(tonumber(output:match "Every member delivered all (%d+) messages") > 15000, output)
  end)

  -- Returns the two figures of a measure that is printed below a change.
  local function measure(change, label)
    local start = assert(output:find(change, 1, true), output)
    local before, after = output:match(label .. " +([%d.]+)[ %a]*%-> ([%d.]+)", start)
    return assert(tonumber(before), output), tonumber(after)
  end

  it("shows that ack mode costs acks and retains less", function()
    local before, after = measure("nak -> ack", "acks per 1000 messages")
    assert(after > before, output)
    before, after = measure("nak -> ack", "kept for retransmission")
    assert(after < before / 2, output)
  end)

  it("shows that a shorter STABLE interval retains less", function()
    local before, after = measure("20s -> 20ms", "kept for retransmission")
    assert(after < before * 0.75, output)
  end)

  it("shows that acks on reception do not wait for the processing", function()
    local before, after = measure("delivery -> reception", "synchronous send, median")
    assert(before > 15 and after < before - 10, output)
  end)

  it("ends the tuning with a verdict", function()
    local verdict = output:match "Verdict: ([^\n]*)\n\n4%. Crash" -- A busy host may see a tie.
    assert(verdict:find "^Row 1 is best" or verdict:find "all rows tie", verdict)
  end)

  it("continues without the crashed member", function()
    expect.has(output, "The group excluded cho and")
    expect.has(output, "Members: ann, bob\n")
  end)
end)
