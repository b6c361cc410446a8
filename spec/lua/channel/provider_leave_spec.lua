-- A leave at the provider or the requester of a state.

local build = require "support.build"
local neap = require "neap"

local function ignore() end

describe("a provider", function()
  local sim, stack, errors
  before_each(function() sim, stack, errors = neap.sim {}, "state", {} end)
  after_each(function() sim:close() end)

  -- Joins a member whose state is its field `state`. `on` replaces its handlers.
  local function join(name, on, state)
    local member = { state = state }
    local handlers = { message = ignore, warning = ignore,
      error = function(text) table.insert(errors, text) end,
      state = function(text) member.state = text end,
      state_request = function()
        neap.sleep "20ms"
        return member.state
      end }
    for event, handler in pairs(on or {}) do handlers[event] = handler or nil end
    member.channel = sim:join("g", { stack = stack, name = name, on = handlers })
    return member
  end

  local function found(on)
    local ann = join("ann", on, "100")
    sim:run "3s"
    return ann
  end

  local function leave(member)
    sim:spawn(function() member.left = { member.channel:leave() } end)
  end

  for _, name in ipairs { "vsync", "total" } do
    it("leaves after a fetch that was cancelled before it could read, on " .. name, function()
      stack = name
      local ann = found { message = function() neap.sleep "1s" end }
      local bob = join "bob"
      sim:run "3s"
      ann.channel:send "job"
      sim:spawn(function() bob.channel:get_state { timeout = "100ms" } end)
      sim:run "1min"
      leave(ann)
      sim:run "1s"
      assert.same({ true }, ann.left)
    end)
  end

  for _, name in ipairs { "state", "total" } do
    it("refuses the fetches that begin after its leave, on " .. name, function()
      stack = name
      local ann, bob, detail = found(), join "bob", nil
      sim:run "3s"
      sim:spawn(function()
        for _ = 1, 1000 do
          local ok, _, text = bob.channel:get_state()
          detail = detail or not ok and text
        end
      end)
      sim:run "110ms"
      leave(ann)
      sim:run "1s"
      assert.same({ true }, ann.left)
      assert.matches("the state provider is leaving", detail)
    end)

    it("serves the fetches that were queued when its leave began, on " .. name, function()
      stack = name
      local ann = found { state_request = function()
        neap.sleep "1s"
        return "100"
      end }
      local joiners = { join "bob", join "cho", join "dan" }
      sim:run "900ms"
      leave(ann)
      sim:run "10s"
      assert.same({ { true }, {} }, { ann.left, errors })
      for _, joiner in ipairs(joiners) do assert.equal("100", joiner.state) end
    end)

    for _, case in ipairs { { 20, "0s" }, { 60, "0s" }, { 20, "2s" } } do
      local title = "serves a joiner despite a backlog of %d s, which takes %s per job, on %s #slow"
      it(title:format(case[1], case[2], name), function()
        stack = name
        local ann = found { message = function() neap.sleep "1s" end }
        for _ = 1, case[1] do ann.channel:send "job" end
        sim:run "10ms"
        local bob = join("bob", { message = function() neap.sleep(case[2]) end })
        sim:run "500ms"
        leave(ann)
        sim:run "2min"
        assert.same({ { true }, "100", {} }, { ann.left, bob.state, errors })
      end)
    end
  end

  it("may leave once a busy requester has received the whole state", function()
    local ann, bob = found(), join("bob", { message = function() neap.sleep "5s" end })
    sim:run "3s"
    ann.state = "200"
    ann.channel:send("job", { to = "bob" })
    sim:run "10ms"
    sim:spawn(function() neap.assert(bob.channel:get_state()) end)
    sim:run "10ms"
    leave(ann)
    sim:run "10s"
    assert.same({ { true }, "200" }, { ann.left, bob.state })
  end)

  it("fails its leave if the requester has stalled", function()
    local ann = found { state_request = function() return ("x"):rep(1e6) end }
    join("bob", { state = { chunk = function() neap.sleep "1h" end } })
    sim:run "1s"
    leave(ann)
    sim:run "40s"
    assert.equal("timeout", ann.left[2])
  end)

  it("without a message handler serves a joiner once it discards its messages", function()
    stack = "total"
    found({ message = false }).channel:send "x"
    sim:run "1s"
    local bob = join "bob"
    sim:run "15s"
    assert.same({ "100", {} }, { bob.state, errors })
  end)
end)

describe("os.exit at a requester #real", function()
  local SOURCE = [[
    local neap = require "neap"
    local function exit() os.exit(0) end
    local function join(name, on)
      neap.assert(neap.join("exit", { stack = "state", name = name, on = on,
        with = { udp = { group = "239.7.7.93:7793" } } }))
    end
    neap.run(function()
      join("ann", { state_request = function() return "x" end })
      join("bob", { %s })
      neap.sleep "10s"
      os.exit(2)
    end, { shutdown_timeout = "5s" })]]

  for index, handlers in ipairs { "state = exit", "state = { begin = exit }",
    "state = { chunk = exit }", "state = error, error = exit" } do
    it("leaves and exits with 0: " .. handlers .. (index > 1 and " #slow" or ""), function()
      local path = build.write("exit_in_state_handler.lua", SOURCE:format(handlers))
      local pipe = assert(io.popen(("NEAP_LOG=off ASAN_OPTIONS=detect_leaks=0 timeout -s KILL 20 "
        .. "%s run %s 2>&1; echo status $?"):format(build.neap, path)))
      local output = pipe:read "a"
      pipe:close()
      assert.equal("status 0\n", output)
    end)
  end
end)
