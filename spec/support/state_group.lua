-- giving: a group whose members all give one state, in which no two lines are alike.
--
--     local g = state_group.new {}; local result = state_group.get(g, "bob"); state_group.assert_transferred(g, result)

local group = require "support.group"

local state_group = {}

local lines = {}
for n = 1, 4000 do lines[n] = ("%09d\n"):format(n) end
state_group.STATE = table.concat(lines)

-- It gives and takes in ten windows; `g.received_state` is the last state that came, `g.errors` what raised.
function state_group.serve(g, name)
  g[name].stack:set { state_transfer = { window = "4kB", chunk_size = "1kB" } }
  g[name]:on("state_request", function() return state_group.STATE end)
  g[name]:on("state", function(text) g.received_state = text end)
  g[name]:on("error", function(text) table.insert(g.errors, text) end)
  g[name]:on("warning", function() end)
end

function state_group.new(options)
  options.stack = "state"
  local g = group.new(options)
  g.errors = {}
  for _, name in ipairs(g.names) do state_group.serve(g, name) end
  return g
end

-- Asks as time runs, without a time limit.
function state_group.get(g, name, options)
  local result = { code = "it still waits" }
  g.received_state = nil
  g.sim:spawn(function() result.ok, result.code, result.detail = g[name]:get_state(options) end)
  return result
end

-- It comes soon, as it was given, and nobody is busy with it any more.
function state_group.assert_transferred(g, result)
  g.sim:run "10s"
  assert(result.ok, result.code)
  assert(g.received_state == state_group.STATE, "it is not the state that was given")
  for _, name in ipairs(g.names) do
    assert(not g[name]:is_open() or not g[name].state_transfer.giving, name .. " still gives")
  end
end

return state_group
