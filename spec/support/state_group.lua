-- giving: a group whose members all give one state, in which no two lines are alike.
--
--     local g = giving.new {}; local result = giving.get(g, "bob"); giving.whole(g, result)

local group = require "support.group"

local giving = {}

local lines = {}
for n = 1, 4000 do lines[n] = ("%09d\n"):format(n) end
giving.STATE = table.concat(lines)

-- It gives and takes in ten windows; `g.taken` is the last state that came, `g.errors` what raised.
function giving.serve(g, name)
  g[name].stack:set { state_transfer = { window = "4kB", chunk_size = "1kB" } }
  g[name]:on("state_request", function() return giving.STATE end)
  g[name]:on("state", function(text) g.taken = text end)
  g[name]:on("error", function(text) table.insert(g.errors, text) end)
  g[name]:on("trouble", function() end)
end

function giving.new(options)
  options.stack = "state"
  local g = group.new(options)
  g.errors = {}
  for _, name in ipairs(g.names) do giving.serve(g, name) end
  return g
end

-- Asks as time runs, without a time limit.
function giving.get(g, name, options)
  local result = { code = "it still waits" }
  g.taken = nil
  g.sim:spawn(function() result.ok, result.code, result.detail = g[name]:get_state(options) end)
  return result
end

-- It comes soon, as it was given, and nobody is busy with it any more.
function giving.whole(g, result)
  g.sim:run "10s"
  assert(result.ok, result.code)
  assert(g.taken == giving.STATE, "it is not the state that was given")
  for _, name in ipairs(g.names) do
    assert(not g[name]:is_open() or not g[name].state_transfer.giving, name .. " still gives")
  end
end

return giving
