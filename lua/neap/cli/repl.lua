-- neap repl [STACK] [--nodes ann,bob,cho] [--seed N] [--loss P]     simulated members
-- neap repl [STACK] --live [--name ann] [--group chat]              a member of a real group
-- neap repl --attach [NAME] [--write]                               the prompt of one that runs
--
-- Simulated: time stands still until told to run.  Live: the group goes on while the prompt waits.

local core = require "neap.core"
local reader = require "neap.repl.reader"
local session = require "neap.repl.session"
local show = require "neap.repl.show"
local words = require "neap.repl.commands"

local repl = {}

local JOIN_TIME = 10e9 -- so long lines from a pipe wait for the first view

local function options_of(args)
  local options, index = { stack = "lan", nodes = "ann,bob,cho", group = "chat" }, 1
  local takes = { nodes = true, seed = true, loss = true, name = true, group = true }
  while index <= #args do
    local word = args[index]:match "^%-%-(%w+)$"
    if word == "live" or word == "write" or word == "attach" then
      options[word] = true
    elseif word and takes[word] and args[index + 1] then
      options[word] = args[index + 1]
      index = index + 1
    elseif word and takes[word] then
      return nil, ("--%s is followed by its value"):format(word)
    elseif args[index]:sub(1, 1) == "-" then
      return nil, ("no option %s; see neap help repl"):format(args[index])
    else
      options.stack, options.named = args[index], args[index]
    end
    index = index + 1
  end
  for _, word in ipairs { "seed", "loss" } do
    if options[word] and not tonumber(options[word]) then
      return nil, ("--%s is a number, not %s"):format(word, options[word])
    end
  end
  return options
end

-- What a member hears is shown above the line.
local function handlers(self, name)
  return {
    message = function(msg)
      self.tell(("%s < %s: %s"):format(name, msg.from, show.body(msg.body)))
    end,
    view = function(view)
      self.tell(("%s   view %s { %s }"):format(name, view.id, table.concat(view.members, " ")))
    end,
    warning = function(warning) self.tell(("%s   warning: %s"):format(name, warning.text)) end,
  }
end

local function new_session(world, sim)
  return session.new { world = world, sim = sim, print = reader.print, colour = reader.colour() }
end

local function simulated(options)
  options.print, options.colour = reader.print, reader.colour()
  local self, problem = require "neap.repl.simulated"(options)
  if not self then
    io.stderr:write("neap repl: ", problem, "\n")
    return #options.nodes:gsub("[,%s]", "") > 0 and 1 or 2
  end
  local first = self.members[self.order[1]]:view()
  if core.line_terminal(0) then
    self.print(("%s: %s in view %s, simulated with seed %d.  Time stands still at %s; "
      .. "run \"30ms\" lets it pass.  help() tells more."):format(options.stack,
      table.concat(self.order, " "), first and first.id or "none", self.sim.seed,
      tostring(self.env.now())))
  end
  local code = reader.read(self, function() end)
  self.sim:close()
  return code
end

local function live(options)
  local neap = require "neap"
  local world = require("neap.runtime.real").new()
  local self = new_session(world)
  words.add(self)
  neap.repl_world = world
  local name = options.name or "me"
  local channel, code, detail = require("neap.channel").open(world, options.group,
    { stack = options.stack, name = name, on = handlers(self, name) })
  if not channel then
    io.stderr:write(("neap repl: %s: %s\n"):format(code, tostring(detail)))
    return 1
  end
  if core.line_terminal(0) then
    self.print(("%s: %s joins %s.  The group goes on while you type.  help() tells more.")
      :format(options.stack, name, options.group))
  else
    world:drive(world:now() + JOIN_TIME, false, function()
      return channel:view() ~= nil or not channel:is_open()
    end)
  end
  local watch = core.line_watch(world.handle)
  local breaks = core.line_terminal(0) and core.line_watch(world.handle, true)
  -- A file has no readiness: it can always be read, and the group has its turn between lines.
  local result = reader.read(self, function()
    if watch then
      world:drive(math.huge, false, core.line_input)
    else
      world:drive(world:now())
    end
  end, function(finished)
    if watch then core.line_unwatch(watch) end -- Lines that wait would wake the world without end.
    world:drive(math.huge, false, finished)
    watch = watch and core.line_watch(world.handle)
  end)
  if watch then core.line_unwatch(watch) end
  if breaks then core.line_unwatch(breaks) end
  channel:leave { wait = false }
  world:drive(math.huge, false, function() return world.open_channels == 0 end)
  world:finish()
  return result
end

function repl.main(args)
  local options, problem = options_of(args)
  if not options then
    io.stderr:write("neap repl: ", problem, "\n")
    return 2
  end
  if options.attach then
    return require("neap.repl.client").main(options.named, options.write)
  end
  return (options.live and live or simulated)(options)
end

return repl
