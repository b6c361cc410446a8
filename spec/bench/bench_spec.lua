-- The deterministic benchmarks must keep working when the stack or the world interface changes.

local build = require "support.build"

describe("neap-bench #once", function()
  for _, command in ipairs { "path", "flow" } do
    it(("delivers messages in its %s workload"):format(command), function()
      local text, code = build.run(("%s/neap-bench %s"):format(build.dir, command))
      assert.equal(0, code, text)
      assert.matches("^[1-9]%d* messages", text)
    end)
  end
end)
