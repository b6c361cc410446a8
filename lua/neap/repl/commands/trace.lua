-- see: what moves, as lines; the run as a picture; the life of one message.

local Options = require "neap.base.options"
local follow = require "neap.debug.follow"
local keys = require "neap.base.keys"
local ladder = require "neap.debug.ladder"
local errors = require "neap.base.errors"
local suggest = require "neap.base.suggest"
local trace = require "neap.debug.trace"

local see = { title = "See" }

see.rows = {
  { "trace", "trace { member = \"bob\", layer = \"nakack\", type = \"msg\", seqno = \"5..9\" }",
    "a line for each move that fits; filters as stop.when has; shows count = 100 lines, counts "
    .. "the others, ends after time = \"10s\"; internal = true shows the prompt's questions, too" },
  { "trace", "trace(function(row) return row.bytes > 1000 end)", "rows that a function says yes to",
    example = "trace { where = function(row) return row.bytes and row.bytes > 10 end }" },
  { "trace", "trace { dropped = true }", "messages that a layer loses, and which layer" },
  { "trace", "trace.stop()", "ends them all; trace.list() shows them" },
  { "ladder", "ladder()", "the last packets as a picture; ladder(50), ladder(bob), "
    .. "ladder { layer = \"nakack\", background = true }", simulated = true },
  { "follow", "follow { from = \"ann\", seqno = 1 }",
    "the life of a message across members; body = \"x\" instead of the seqno, to = \"bob\"; or a "
    .. "message in its callback", simulated = true },
}

local TOLD = keys.set { "id", "count", "shown", "more", "ended" } -- of a trace
local LADDER_OPTIONS = { background = "any", last = "any", layer = "any", member = "any" }

-- ladder(50), ladder "bob", ladder(bob), ladder { layer = "nakack" }
local function ladder_shape(options)
  if type(options) == "number" then return { last = options } end
  if type(options) == "string" then return { member = options } end
  if type(options) ~= "table" then return nil end
  if options.stack then return { member = options.name } end
  Options.check("ladder", options, LADDER_OPTIONS)
  if type(options.member) == "table" then options.member = options.member.name end
  return options
end

-- A layer that somebody has, or anything that a packet says.
local function check_layer(session, layer)
  for _, row in ipairs(session.sim:log()) do
    if row.text:find(layer, 1, true) then return end
  end
  trace.place(session.world, { layer = layer })
end

local function ladder_options(session, options)
  options = ladder_shape(options)
  local last, member = options and options.last, options and options.member
  if type(last) == "number" and not (last >= 1 and last == math.floor(last)) then
    errors.raise("ladder: last is a number of packets, 1 or more")
  end
  if type(member) == "string" and not session.sim.met[member] then
    errors.raise("nobody is called '%s'%s", member, suggest.nearest(member, session.sim.hosts))
  end
  if options and type(options.layer) == "string" then check_layer(session, options.layer) end
  return options
end

-- What a trace is to call is called when the chunk is long over.
local function stoppable(session, options)
  local own = { print = function(text) session.print(text) end }
  for key, value in next, options do own[key] = value end -- any order: copied
  local shown = own.print
  own.where = session.bounded(own.where)
  if type(shown) == "function" and options.print then
    shown = session.bounded(shown)
    function own.print(...)
      local ok, problem = pcall(shown, ...)
      if ok then return end
      session.print("trace ended: " .. tostring(problem))
      error(problem, 0)
    end
  end
  return own
end

-- A trace as a chunk gets it: the world calls what is in the trace itself, with no limit in time.
local function lent(t)
  return setmetatable({ stop = function() t:stop() end }, {
    __index = function(_, key) return TOLD[key] and t[key] or nil end,
    __tostring = function() return tostring(t) end,
  })
end

-- Lines go above the one that is being typed.
local function add_trace(session, word)
  local world, mine = session.world, setmetatable({}, { __mode = "k" })
  word("trace", function(options)
    if type(options) == "function" then options = { where = options } end
    if options ~= nil and type(options) ~= "table" then return trace.new(world, options) end
    if options and options.stack then options = { member = options.name } end
    local t, note = trace.new(world, stoppable(session, options or {}))
    mine[t] = true
    return lent(t), note
  end)
  local words = session.words.trace
  words.list = function()
    if #world.traces == 0 then return "nothing is traced" end
    local lines = {}
    for index, t in ipairs(world.traces) do lines[index] = tostring(t) end
    return table.concat(lines, "\n")
  end
  function session.end_traces(all)
    for index = #world.traces, 1, -1 do
      if all or mine[world.traces[index]] then world.traces[index]:stop() end
    end
  end
  words.stop = function() session.end_traces(not session.reading) end
end

function see.add(session, word)
  add_trace(session, word)
  if not session.sim then return end
  follow.prepare(session.sim)
  word("follow", function(what) return follow.message(session.sim, what) end)
  word("ladder", function(options)
    return ladder.text(session.sim:log(), session.order, ladder_options(session, options))
  end)
end

return see
