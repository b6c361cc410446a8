-- State transfer between the members of `neap repl`, and how ladders show it.

local build = require "support.build"
local has = require("support.expect").has

local MODES = { { "state", "applied" }, { "state", "barrier" }, { "vsync", "flush" } }

local function repl(arguments, input)
  return (build.run(("$LIMIT %s repl %s <%s"):format(build.neap, arguments,
    build.write("state.txt", input))))
end

-- Two REPL members and an application, on real sockets.
local LIVE = [[
local application = require "neap.repl.application"
local neap = require "neap"
local stack, mode, group = unpack(arg)
local function join(name, on)
  return assert(neap.join(group, { stack = stack, name = name, on = on,
    with = { state_transfer = { mode = mode }, gms = { join_timeout = "300ms" } } }))
end
local function join_repl(name)
  local session = { order = {}, notify = print }
  return application.join(session, name, function(on) return join(name, on) end)
end
neap.run(function()
  local ann = join_repl "ann"
  assert(ann:send("hello", { rsvp = true }))
  local bob = join_repl "bob"
  local app = join("app", { message = function() end, state = error })
  assert(bob:get_state())
  print(app:get_state { from = "ann" })
  for _, member in ipairs { app, bob, ann } do member:leave() end
end)
]]

describe("the REPL's state", function()
  for _, case in ipairs(MODES) do
    local stack, mode = unpack(case)

    it("reaches a joiner in mode " .. mode, function()
      local output = repl(stack .. " --nodes ann", ([[
        ann:send "a"; ann:send "b"; ann:send("private", { to = "ann" }); run "1s"
        join "bob"; run "3s"
        bob.state_transfer.mode = %q
        bob:get_state()
        run "1s"
        ladder { layer = "state_transfer" }
      ]]):format(mode))
      has(output, "bob   state { ann: a, ann: b }", "mode=" .. mode)
      if mode ~= "flush" then has(output, "digest {ann: 3, bob: 0}") end
    end)

    it("reaches a live REPL, but no application, in mode " .. mode .. " #real #slow", function()
      local output = build.run(("$LIMIT %s run %s %s %s state$$"):format(build.neap,
        build.write("live_state.lua", LIVE), stack, mode))
      has(output, "bob   state { ann: hello }", "the provider ann has no state_request handler")
    end)
  end

  it("has its whole digest in a live ladder #real #slow", function()
    local output = repl("state --live --name ann --group digest$$", [[
      on_app = { message = print, state_request = function() return "mine" end }
      one = neap.join(ann.group, { stack = "state", name = "bob", on = on_app })
      two = neap.join(ann.group, { stack = "state", name = "cho", on = on_app })
      packet_buffer(true)
      two:send("x", { rsvp = true })
      ann:get_state()
      ladder { layer = "state_transfer" }
      one:leave(); two:leave()
    ]])
    has(output, "ann   state { mine }", "mode=applied", "bob: 0, cho: 1}")
  end)
end)
