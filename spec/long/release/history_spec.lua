-- Checks that the oracle of the rolling replacement notices each broken promise.

local History = require "long.release.history"

local function check(logs)
  local histories = {}
  for i, log in ipairs(logs) do
    histories[i] = History.new(log[1])
    for line in log[2]:gmatch "[^;]+" do histories[i]:read(line) end
  end
  local ok, problem = pcall(History.check, histories)
  return ok and "ok" or problem
end

describe("the oracle of a rolling replacement #once", function()
  local ANN = { "ann", "ready 1 reliable;sent ann/1 2;deliver ann/1;confirmed ann/1 3;"
    .. "sent ann/2 5;deliver ann/2;complete 6;left 7" }

  local function with_bob(log) return check { ANN, { "bob", log } } end

  it("accepts a member that has what was confirmed in its time", function()
    assert.equal("ok", with_bob "ready 1 reliable;deliver ann/1;complete 6")
    assert.equal("ok", with_bob "ready 4 reliable;deliver ann/2;complete 8")
  end)

  it("misses a multicast that a send or a leave has confirmed", function()
    assert.matches("bob lacks ann/1", with_bob "ready 1 reliable;deliver ann/2;complete 8")
    assert.matches("bob lacks ann/2", with_bob "ready 1 reliable;deliver ann/1;complete 8")
  end)

  it("misses a multicast in the state of a joiner", function()
    assert.matches("bob lacks ann/1",
      with_bob "deliver ann/1;state;ready 4 reliable with_state;deliver ann/2;complete 8")
  end)

  it("rejects a duplicate, and another order across senders", function()
    assert.matches("bob has delivered ann/1 after ann/1",
      with_bob "ready 1 reliable;deliver ann/1;deliver ann/1;complete 6")
    assert.matches("delivery 1 is bob/1 at bob, but ann/1 at ann",
      check { { "bob", "ready 1 total;deliver bob/1;deliver ann/1" }, ANN })
  end)

  it("accepts another order during a leave only at a member of 0.4", function()
    local log = "ready 1 total;complete 2;deliver bob/1;left 3"
    assert.equal("ok", check { { "bob.1.old", log }, ANN })
    assert.matches("delivery 1 is bob/1", check { { "bob.1.new", log }, ANN })
    assert.matches("delivery 1 is cho/1", check { { "bob.1.old", "deliver cho/1;" .. log }, ANN })
  end)

  it("rejects an error, and a member that had nothing to deliver", function()
    assert.matches("bob: it failed", with_bob "ready 1;error it failed")
    assert.matches("nothing was confirmed", with_bob "ready 8 reliable;complete 9")
  end)
end)
