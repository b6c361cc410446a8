-- `neap status`, why and the log, for faults of the application in real processes.

local build = require "support.build"
local has = require("support.expect").has_all
local json = require "neap.base.json"
local pty = require "support.pty"

-- ann multicasts once bob and cho have joined. bob's handler then blocks the event loop and raises,
-- and later stays suspended. cho replies to inspection with nonsense.
local MEMBER = [[
local neap = require "neap"
local name = arg[2]
local function on_message(msg)
  if name ~= "bob" then return end
  if msg.body == "wait" then neap.sleep "1h" end
  os.execute "sleep 0.7"
  error "disk is full"
end
neap.run(function()
  local channel = neap.assert(neap.join("status-" .. arg[1],
    { stack = "lan", name = name, on = { message = on_message } }))
  if name == "cho" then channel:serve("neap.look", function() return { view = 1 } end) end
  print "ready"
  if name ~= "ann" then return end
  while #channel:view().members < 3 do neap.sleep "10ms" end
  channel:send "block"
  channel:send "wait"
end, { repl = true })
]]

describe("a live group with a faulty application #real #slow #serial", function()
  local home, members

  local function neap(arguments, input)
    return build.run(("echo '%s' | XDG_RUNTIME_DIR=%s timeout 20 %s %s")
      :format(input or "", home, build.neap, arguments))
  end

  setup(function()
    home, members = build.temp_dir(), {}
    local path, id = build.write("status/member.lua", MEMBER), os.time()
    for _, name in ipairs { "ann", "bob", "cho" } do
      members[name] = pty.start(("%s run %s %d %s"):format(build.neap, path, id, name),
        { HOME = home, XDG_RUNTIME_DIR = home, NEAP_LOG = "warning" })
      members[name]:expect "ready"
    end
    members.bob:expect "loop_blocked: the event loop was blocked for"
    members.bob:expect "handler_suspended: bob's callback for ann"
  end)
  teardown(function()
    for _, name in ipairs { "ann", "bob", "cho" } do members[name]:close() end
    build.run("rm -rf " .. home)
  end)

  it("shows the faults with their places at another member", function()
    for _, output in ipairs { neap "status ann", (neap("repl --attach ann", "why()")) } do
      has(output:gsub("%s+", " "), "bob's handlers have raised 1 error", ":7: disk is full",
        "bob's event loop was blocked for", "member.lua:3", "member.lua:5")
    end
  end)

  it("prints figures in base units, and rejects an invalid reply", function()
    local output, code = neap "status ann --json"
    assert.equal(0, code, output)
    local _, bob, cho = unpack((json.decode(output)))
    assert.same({ "bob", 3, 1 }, { bob.name, bob.view_size, bob.handler_errors })
    assert.is_true(bob.loop_lag_seconds >= 0.7 and bob.loop_lag_seconds < 60)
    assert.is_true(bob.heap_bytes > 1e5)
    has(cho.problem, "invalid reply")
  end)

  it("exports the lag and the heap as metrics", function()
    local output = neap("repl --attach bob --write", 'print(require("neap").metrics.text())')
    assert.is_true(tonumber(output:match "\nneap_channel_loop_lag_seconds%b{} (%S+)") >= 0.7)
    assert.is_true(tonumber(output:match "\nneap_channel_lua_heap_bytes%b{} (%S+)") > 1e5)
  end)

  it("fails if the target does not exist", function()
    assert.equal(1, select(2, neap "status nobody"))
  end)
end)
