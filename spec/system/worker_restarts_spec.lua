-- A rolling restart of real workers loses no confirmed job; see support/fixtures/job_restarts.lua.

local build = require "support.build"
local namespace = require "support.namespace"

local function restart(stack, count)
  local command = "timeout 600 %s run spec/support/fixtures/job_restarts.lua %s %s %d"
  local text, code = build.run(command:format(build.neap, build.neap, stack, count))
  assert(code == 0 and text:find(("%s: %d restarts"):format(stack, count), 1, true), text)
end

describe("workers that get SIGTERM under load, with loss and after a crash #real #slow", function()
  setup(namespace.enter)
  teardown(namespace.leave)

  for _, stack in ipairs { "lan", "total", "tcp" } do
    it("handle every confirmed job and exit with 0, in 3 restarts: " .. stack,
      function() restart(stack, 3) end)

    it("handle every confirmed job and exit with 0, in 30 restarts: " .. stack .. " #heavy",
      function() restart(stack, 30) end)
  end
end)
