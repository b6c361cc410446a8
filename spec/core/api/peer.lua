-- A Lua member for the test cases of the C API, whose member is called "ann". It exits with a
-- failure unless everything is as expected. The argument selects a function of `roles`.

local neap = require "neap"

local roles = {}

local function join(stack, on)
  local bob = assert(neap.join(os.getenv "GROUP", { stack = stack, name = "bob", on = on }))
  while #bob:view().members < 2 do neap.sleep "10ms" end
  return bob
end

function roles.inspect()
  local reply
  local bob = join("lan", { message = function(msg) reply = msg.body end })
  local _, code, detail = bob:call("ann", "nothing", nil, { timeout = "20s" })
  assert(code == "refused" and detail:find "ann does not serve 'nothing'", detail)
  assert(select(4, bob:call(nil, "nothing", nil, { timeout = "20s" })).ann.code == "refused")
  local function inspect(path)
    return assert(bob:call("ann", "neap.look", path, { timeout = "20s" }))
  end
  assert(inspect("view").members[2] == "bob")
  assert(tostring(inspect("gms").values.join_timeout) == "50ms")
  assert(inspect("why"):find "ann" and not inspect("why"):find "handler")
  assert(bob:send("inspected", { to = "ann" }))
  while not reply do neap.sleep "10ms" end
  assert(reply == "thanks")
  bob:leave()
end

function roles.echoed()
  local reply
  local bob = join("lan", { message = function(msg) reply = msg.value end })
  assert(bob:send({ admin = true }, { to = "ann" }))
  while not reply do neap.sleep "10ms" end
  assert(reply == "\193LuaT1:s5:admint")
  bob:leave()
end

function roles.state()
  local state, reply
  local bob = join("state", {
    message = function(msg) reply = msg.body end,
    state = function(text) state = text end,
    state_request = function() return state end,
  })
  assert(select(2, assert(bob:get_state())).from == "ann")
  assert(#state == 1000000 and state:byte(1000) == 999 % 251)
  assert(bob:send("fetched", { to = "ann" }))
  while not reply do neap.sleep "10ms" end
  bob:leave()
end

neap.run(roles[arg[1]])
