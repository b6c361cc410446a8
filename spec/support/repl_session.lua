-- typed: a session of the prompt without a terminal: simulated members, what is printed as text.
--
--     local t = repl_session.new { "ann", "bob" }      t:ask "members()"  ->  what it prints

local errors = require "neap.base.errors"
local neap = require "neap"
local session = require "neap.repl.session"
local words = require "neap.repl.commands"

-- What stops a chunk stops code that is not Neap's own; who prints for it has to count as that.
local collector = load("local t = ... return function(text) table.insert(t.out, text) end",
  errors.source_prefix .. "typed")

local Typed = {}
Typed.__index = Typed

-- names: of the members, ann, bob and cho unless given; options.stack, options.seed, options.log,
-- options.reading: nothing is changed.
function Typed.new(names, options)
  options = options or {}
  local sim = neap.sim { latency = "1ms", seed = options.seed or 1, log = options.log or 100,
    record = true }
  local self = setmetatable({ sim = sim, out = {}, members = {} }, Typed)
  for _, name in ipairs(names or { "ann", "bob", "cho" }) do
    self.members[name] = assert(sim:join("chat", { stack = options.stack or "lan", name = name }))
  end
  sim:run "3s"
  self.session = session.new { world = sim.world, sim = sim, reading = options.reading,
    print = collector(self) }
  self.session.still = function() sim:run(0) end
  self.session.join = function(name) return sim:join("chat", { stack = "lan", name = name }) end
  self.session.env.sim = sim
  words.add(self.session)
  return self
end

-- What is printed; and "done" or "more".
function Typed:ask(text)
  self.out = {}
  local state = session.run(self.session, text)
  return table.concat(self.out, "\n"), state
end

function Typed:failed() return self.session.failed end

function Typed:close() self.sim:close() end

return Typed
