-- A simulated group whose members all provide the same 40 kB state. Every line of the state is
-- unique, so a lost, duplicated or reordered chunk is detected.
--
--     local g = state_group.new {}
--     state_group.assert_transferred(g, state_group.get(g, "bob"))

local group = require "support.group"

local state_group = {}

local lines = {}
for n = 1, 4000 do lines[n] = ("%09d\n"):format(n) end
state_group.STATE = table.concat(lines)

--- Installs a member's state handlers and sets its transfer window to a tenth of the state size.
--- The last state received is stored in g.received_state, and callback errors in g.errors.
function state_group.serve(g, name)
  g[name].stack:set { state_transfer = { window_bytes = "4kB", chunk_size = "1kB" } }
  g[name]:on("state_request", function() return state_group.STATE end)
  g[name]:on("state", function(text) g.received_state = text end)
  g[name]:on("error", function(text) table.insert(g.errors, text) end)
  g[name]:on("warning", function() end)
end

--- Like group.new in support/group.lua, with the state handlers and by default the "state" stack.
function state_group.new(options)
  options.stack = options.stack or "state"
  local g = group.new(options)
  g.errors = {}
  for _, name in ipairs(g.names) do state_group.serve(g, name) end
  return g
end

--- Starts get_state(options). Returns a table that receives `ok`, `code` and `detail` at the end.
function state_group.get(g, name, options)
  local result = { code = "get_state has not returned" }
  g.received_state = nil
  g.sim:spawn(function() result.ok, result.code, result.detail = g[name]:get_state(options) end)
  return result
end

--- Runs for 10 s, then asserts that the state arrived intact and no provider is still busy.
function state_group.assert_transferred(g, result)
  g.sim:run "10s"
  assert(result.ok, result.code)
  assert(g.received_state == state_group.STATE, "the received state is corrupt")
  for _, name in ipairs(g.names) do
    assert(not g[name]:is_open() or not g[name].state_transfer.providing,
      name .. " is still providing state")
  end
end

return state_group
