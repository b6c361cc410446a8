-- Runs the conformance scenario on every shipped stack, and writes what happened to files.
--
--     neap run spec/long/equivalence/trace.lua DIRECTORY SEEDS [STACK]
--
-- The file "STACK-SEED" has a line for each callback of the application, and then one for each
-- packet on each link. Text after a tab describes the line and is not compared. The script uses the
-- Neap of the command that runs it, which can be that of another commit. The scenario is always
-- that of the working directory, so that both commits do the same things.

package.loaded["neap.scenario.conformance_app"] = dofile "lua/neap/scenario/conformance_app.lua"

local conformance = dofile "lua/neap/scenario/conformance.lua"
local neap = require "neap"
local runner = require "neap.scenario.runner"

local MAX_PACKETS = 100000 -- Several times what a run sends.

local HEX = {}
for byte = 0, 255 do HEX[string.char(byte)] = ("%02x"):format(byte) end

local DESCRIBE = {
  message = function(msg) return ("%s %d %s"):format(msg.from, #msg.body, msg.body:sub(1, 8)) end,
  view = function(view) return view.id .. " " .. table.concat(view.members, " ") end,
}

-- Makes the members of a scenario write a line before each message and view callback.
local function trace_callbacks(spec, file)
  local handlers_of = spec.on
  function spec.on(name, channels)
    local handlers = handlers_of(name, channels)
    for event, describe in pairs(DESCRIBE) do
      local handler = handlers[event]
      handlers[event] = function(value)
        file:write(("%.0f %s %s %s\n"):format(neap.now(), name, event, describe(value)))
        return handler(value)
      end
    end
    return handlers
  end
end

-- Makes a state transfer take many chunks and several windows.
local function enlarge_state(spec)
  local handlers_of = spec.on
  spec.with.state_transfer = { chunk_size = "200B", window_bytes = "1KB" }
  function spec.on(name, channels)
    local handlers = handlers_of(name, channels)
    local read_state = handlers.state_request
    function handlers.state_request(writer)
      for _ = 1, 10 do writer:write((" "):rep(300)) end
      writer:write(read_state())
    end
    return handlers
  end
end

local function trace(directory, stack, seed)
  local file = assert(io.open(("%s/%s-%d"):format(directory, stack, seed), "w"))
  local description = neap.stack(stack)
  local spec = conformance.scenario(stack, description, { seeds = { seed } })
  for _, layer in ipairs(description.layers) do
    if layer.name == "state_transfer" then enlarge_state(spec) end
  end
  trace_callbacks(spec, file)
  spec = runner.prepare(spec)
  local failure, run = runner.run_case(spec, runner.new_case(spec, seed), { log = MAX_PACKETS })
  if failure then
    error(("%s, seed %d: %s"):format(stack, seed, failure.detail or failure.summary), 0)
  end
  local packets = run.sim:log()
  assert(#packets > 0 and #packets < MAX_PACKETS, "the packet log is empty or incomplete")
  for _, packet in ipairs(packets) do
    file:write(("%.0f %s>%s %s %s\t%s\n"):format(packet.sent, packet.from, packet.to,
      packet.arrives or "lost", packet.bytes:gsub(".", HEX), (packet.text:gsub("\n", " "))))
  end
  run.sim:close()
  file:close()
end

for _, stack in ipairs(arg[3] and { arg[3] } or conformance.shipped_stacks()) do
  for seed = 1, tonumber(arg[2]) do trace(arg[1], stack, seed) end
end
