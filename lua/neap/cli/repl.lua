-- neap repl: starts a REPL for a simulated group, for a new member of a live group (--live), or
-- for a running process (--attach).

local Snapshot = require "neap.debug.why.snapshot"
local application = require "neap.repl.application"
local commands = require "neap.repl.commands"
local core = require "neap.core"
local errors = require "neap.base.errors"
local format = require "neap.base.format"
local manual = require "neap.repl.commands.manual"
local reader = require "neap.repl.reader"
local session = require "neap.repl.session"

local repl = {}

-- Piped input is not read until the member has joined or this many nanoseconds have passed.
local JOIN_TIMEOUT = 10e9
local HINT_INTERVAL = 200e6 -- Nanoseconds between checks for other groups.

local function introduce(self, options)
  local view = self.order[1] and self.members[self.order[1]]:view()
  self.print(("%s, members %s, view %s, seed %d."):format(
    options.program and "Program " .. options.program or "Stack " .. options.stack,
    options.nodes:gsub(",", " "), view and view.id or "none", self.sim.seed))
  if options.manual then
    self.print(("The messages and timers of %s wait for you. Type pending() to list them, and "
      .. "?deliver for help."):format(self.world.manual.layer))
  else
    self.print(("Simulated time is paused at %s. Type run \"30ms\" to advance it, or help() for "
      .. "help."):format(tostring(self.env.now())))
  end
end

-- Runs one simulated session. In manual mode, back() ends it, and starts a new one that silently
-- repeats the earlier `inputs`.
local function run_simulated(options, inputs)
  local is_silent = inputs ~= nil
  options.nodes, options.colour = options.nodes or "ann,bob,cho", reader.colour()
  function options.print(...)
    if not is_silent then reader.print(...) end
  end
  local self, err = require "neap.repl.simulated"(options)
  if not self then return 1, err end
  for _, text in ipairs(inputs or {}) do session.run(self, text) end
  is_silent = false
  if inputs then
    self.print(("repeated %s with the present code"):format(format.count(#inputs, "input")))
    self.print(manual.pending(self.sim))
  elseif core.is_tty(0) then
    introduce(self, options)
  end
  local earlier_inputs, count = nil, 0
  self.sim.on_back = options.manual and function(distance)
    local more = distance.steps or errors.raise "back: in manual mode, give a number of inputs"
    earlier_inputs = manual.earlier_inputs(self.sim, count + more)
    count = count + more
  end
  local has_failed = self.failed and not inputs and not core.is_tty(0) -- A program's error.
  local code = reader.read(self, function() end)
  self.sim:close()
  if earlier_inputs then return math.max(code, (run_simulated(options, earlier_inputs))) end
  return has_failed and 1 or code
end

-- Without --group, the member founds a group of its own next to the one that the user probably
-- meant. Says so while it is alone, and names each other group when it is first heard.
local function hint_at_group(self, channel)
  local world, said = self.world, {}
  local function say(line)
    if said[line] then return end
    said[line] = true
    if core.is_tty(0) then self.notify(line) else io.stderr:write(line, "\n") end
  end
  while channel:is_open() and #(channel:view() or { members = {} }).members < 2 do
    if channel:view() and Snapshot.is_running(channel) then
      say(("%s is alone in the default group '%s'; to join another, pass --group NAME")
        :format(channel.name, channel.group))
      for _, other in ipairs(Snapshot.of(world):transport_status(channel).other_clusters or {}) do
        say(("group '%s' is running on this network; to join it, pass --group %s")
          :format(other, other))
      end
    end
    world:wait(world:waiter(), HINT_INTERVAL)
  end
end

local function run_live(options)
  local is_default_group = not options.group
  options.group = options.group or "chat"
  local neap = require "neap"
  local world = require("neap.runtime.real").new()
  local self = session.new { world = world, print = reader.print, colour = reader.colour() }
  commands.register(self)
  neap.repl_world = world
  local name = options.name or "me"
  local channel, code, detail = application.join(self, name, function(on)
    return require("neap.channel").open(world, options.group,
      { stack = options.stack, name = name, on = on })
  end)
  if not channel then
    return 1, ("cannot join group '%s': %s: %s"):format(options.group, code, tostring(detail))
  end
  if core.is_tty(0) then
    self.print(("Stack %s: %s is joining the live group '%s'. Type help() for help.")
      :format(options.stack, name, options.group))
  end
  world:drive(world:now() + JOIN_TIMEOUT, false, function()
    return channel:view() ~= nil or not channel:is_open()
  end)
  if is_default_group then world:start(hint_at_group, self, channel) end
  local function run_until(is_done) world:drive(math.huge, false, is_done) end
  local result = reader.read_live(self, run_until, function() world:drive(world:now()) end)
  channel:leave { wait = false }
  run_until(function() return not world.open_channels[1] end)
  world:finish()
  return result
end

--- Runs `neap repl` and returns when the user leaves the REPL.
---@param options table the arguments declared in syntax.lua
---@return integer status
---@return string? error
function repl.main(options)
  if options.attach then
    local target = { name = options.target, group = options.group }
    return require("neap.repl.client").main(target, options.write)
  end
  if options.program and options.target then
    return 2, ("the stack '%s' has no effect with '--program'; the program chooses its stack")
      :format(options.target)
  end
  options.stack = options.target or "lan"
  require("neap.cli.run").seed_random()
  return (options.live and run_live or run_simulated)(options)
end

return repl
