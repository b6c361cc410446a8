-- The Lua half of libneap. examples_spec.lua exercises the C API itself.

local embed = require "neap.embed"

describe("libneap", function()
  it("calls `closed` for a member that is closed before the first step #real", function()
    local calls = {}
    embed.start(function(...) calls[#calls + 1] = { ... } end)
    finally(embed.finish)
    assert(embed.join(1, "closed-early", "lan", "ann"))
    embed.close(1)
    assert.is_false(embed.step(0))
    assert.same({ { 1, "closed", "left" } }, calls)
  end)

  it("prints warnings to standard error #real", function()
    local expected = "^%S+ warning noisy/ann warning: noisy: look\n$"
    assert.matches(expected, (require("support.build").script("warn.lua", [[
      local neap, embed = require "neap", require "neap.embed"
      neap.log.configure { level = "warning" }
      local noisy = neap.layer "noisy" { doc = "Warns.",
        each_down = function(self, m) self:warn "look" self:pass_down(m) end }
      embed.start(function() end)
      assert(embed.join(1, "noisy", neap.stack(function(s)
        return s.extend("bare", { s.before("udp", noisy {}) })
      end), "ann"))
      embed.send(1, nil, "x", 0)
      for _ = 1, 3 do embed.step(10) end
      embed.finish()]])))
  end)

  it("closes a member whose Lua layer fails and reports the error #real", function()
    local neap, reason = require "neap", nil
    local layer = neap.layer "failing" { doc = "Fails.", each_down = function() error "boom" end }
    embed.start(function(_, callback, text) if callback == "closed" then reason = text end end)
    finally(embed.finish)
    assert(embed.join(1, "failing", neap.stack(function(s)
      return s.extend("bare", { "Test.", s.before("udp", layer {}) })
    end), "ann"))
    embed.step(0)
    embed.send(1, nil, "x", 0)
    -- Use pcall, because one of these steps raises the error of the failing layer.
    for _ = 1, 5 do pcall(embed.step, 10) end
    assert.matches("boom", reason)
    assert.is_false(embed.step(0))
  end)
end)
