-- simulated: a session of simulated members that have come together; time stands still.
--
-- The run is kept from its beginning, and what is typed is remembered: word/keep.lua.

local neap = require "neap.api"
local session = require "neap.repl.session"
local show = require "neap.repl.show"
local words = require "neap.repl.commands"

local LOG = 4000     -- packets that ladder() can look back on
local TOGETHER = 300 -- tenths of virtual seconds at most: a stack need not have views

-- Where no layer tells names, as without gms, a sender is an address; here its name is known.
local function sender(self, from)
  for _, name in ipairs(self.order) do
    if self.members[name].address == from then return name end
  end
  return from
end

-- What a member hears is shown above the line.
local function handlers(self, name)
  return {
    message = function(msg)
      self.tell(("%s < %s: %s"):format(name, sender(self, msg.from), show.body(msg.body)))
    end,
    view = function(view)
      self.tell(("%s   view %s { %s }"):format(name, view.id, table.concat(view.members, " ")))
    end,
    warning = function(warning) self.tell(("%s   warning: %s"):format(name, warning.text)) end,
  }
end

local function all_together(self)
  for _, name in ipairs(self.order) do
    local view = self.members[name]:view()
    if not view or #view.members ~= #self.order then return false end
  end
  return true
end

-- { { text, how } }: "done", "waits", "failed", "stopped".
local function remember(self, options)
  self.script = { chunks = {}, options = { stack = options.stack, nodes = options.nodes,
    seed = options.seed, loss = options.loss, group = options.group } }
  self.runs = function(text) self.world.recorder:add { "typed", text } end
  self.ran = function(text, how)
    table.insert(self.script.chunks, { text = text, how = how })
  end
end

local function come_together(self, sim)
  for _ = 1, TOGETHER do
    if all_together(self) then break end
    sim:run "100ms"
  end
  for _, name in ipairs(self.order) do
    self.members[name]:on("view", handlers(self, name).view)
  end
end

-- options: stack, nodes ("ann,bob"), group, seed, loss; print, colour as in session.new (without
-- print it is silent).  Or nil and why not.
local function new_session(options)
  local sim = neap.sim { seed = tonumber(options.seed or 1), latency = "1ms", log = LOG,
    report = true, record = true }
  local self = session.new { world = sim.world, sim = sim, colour = options.colour,
    print = options.print or function() end }
  self.still = function() sim:run(0) end
  self.join = function(name)
    return sim:join(options.group or "chat", { stack = options.stack or "lan", name = name,
      on = handlers(self, name) })
  end
  self.env.sim = sim
  words.add(self)
  for name in (options.nodes or ""):gmatch "[^,%s]+" do
    local channel, code, detail = self.join(name)
    if not channel then
      sim:close()
      return nil, ("%s: %s"):format(code, tostring(detail))
    end
    channel:on("view", function() end)
  end
  if #self.names() == 0 then
    sim:close()
    return nil, "--nodes is followed by names: --nodes ann,bob"
  end
  come_together(self, sim)
  if options.loss then sim:set { loss = tonumber(options.loss) } end
  remember(self, options)
  self.script.new_session = new_session -- Lets save.lua verify the script.
  return self
end

return new_session
