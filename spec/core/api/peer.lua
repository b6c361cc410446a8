-- A Lua member for the test cases of the C API, whose member is called "ann". It exits with a
-- failure unless everything is as expected. The argument selects a function of `roles`.

local neap = require "neap"
local serialize = require "neap.base.serialize"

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

local ORDER = { item = "tea", wait = neap.duration "2s", sizes = { 250, 0.5, -7LL }, [true] = {} }

local function assert_same(expected, actual)
  assert(serialize.write(expected) == serialize.write(actual), serialize.write(actual))
end

-- Calls `f` while the encoder omits the last byte of each table.
local function with_truncated_tables(f)
  local lend = serialize.lend
  function serialize.lend(value, ...)
    local bytes, len = lend(value, ...)
    return bytes, type(value) == "table" and len - 1 or len
  end
  f()
  serialize.lend = lend
end

function roles.tables()
  local unicasts, multicast = {}, nil
  local bob = join("lan", { message = function(msg)
    if msg.to then table.insert(unicasts, msg.value) else multicast = msg.value end
  end })
  assert(bob:send(ORDER, { to = "ann" }))
  assert(bob:send(serialize.to_body(ORDER), { to = "ann" }))
  with_truncated_tables(function() assert(bob:send(ORDER, { to = "ann" })) end)
  while #unicasts < 3 or not multicast do neap.sleep "10ms" end
  assert_same({ ORDER, "no table", "no table" }, unicasts)
  assert_same({ ORDER }, multicast)
  bob:leave()
end

function roles.services()
  local reply
  local bob = join("lan", { message = function(msg) reply = msg.body end })
  local function call(name, args) return bob:call("ann", name, args, { timeout = "20s" }) end
  assert_same(ORDER, assert(call("echo", ORDER)))
  assert(select("#", call "echo") == 1)
  assert(call("obey", "who") == "bob")
  assert_same({ nil, "error", "no tea" }, { unpack({ call("obey", "fail") }, 1, 3) })
  with_truncated_tables(function()
    assert_same({ nil, "refused", "malformed request" }, { unpack({ call("echo", ORDER) }, 1, 3) })
  end)
  bob:serve("left", function(item, from)
    if item == "tea" then return { left = 3, from = from } end
    return nil, "sold out", "there is no " .. item
  end)
  local function several(text) return text:gsub("a", "e") end
  bob:serve("several", several)
  bob:serve(nil, several)
  bob:serve("garble", function()
    function serialize.lend() return "T1:t", 4 end
  end)
  assert(bob:send("ready", { to = "ann" }))
  while not reply do neap.sleep "10ms" end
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
