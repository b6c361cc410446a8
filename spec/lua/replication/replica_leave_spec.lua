-- The result of replica:leave without a majority.

local replicas = require "support.replicas"

describe("replica:leave without a majority", function()
  local g
  before_each(function()
    g = replicas.new {}
    assert(g:call(function() return g.ann:lock("job"):acquire() end))
    replicas.isolate(g, "ann")
  end)

  it("succeeds after an election's time if only the release of a lock is lost", function()
    local ms, ok = g:timed(function() return g.ann:leave() end)
    assert.is_true(ok)
    assert(ms < 5000, ms)
  end)

  it("fails if a write is in progress", function()
    local write_code
    g.sim:spawn(function() write_code = select(2, g.ann:submit(1)) end)
    local ok, code = g:call(function() return g.ann:leave() end)
    assert.same({ nil, "timeout", "unknown" }, { ok, code, write_code })
  end)
end)
