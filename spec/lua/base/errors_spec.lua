-- Mistakes of the first hour: none is passed over in silence, and what is said leads on.

local build = require "support.build"
local has = require("support.expect").has
local neap = require "neap"

local function alone(on)
  local sim = neap.sim { latency = "1ms" }
  local ann = sim:join("g", { stack = "lan", name = "ann", on = on })
  sim:run "3s"
  return sim, ann
end

local function fails(expected, f, ...)
  local ok, problem = pcall(f, ...)
  assert.is_false(ok)
  has(problem, expected)
end

-- What the command says of a file with this text.
local function said(arguments, text)
  local path = text and build.write("mistake.lua", text) or ""
  return (build.run(("timeout 60 %s %s %s"):format(build.neap, arguments, path)))
end

describe("who is new", function()
  it("is told that a synchronous send waited for a handler of its own sender", function()
    local told = {}
    local sim, ann = alone { warning = function(trouble) told[#told + 1] = trouble.text end }
    ann:send("x", { rsvp = "reception", wait = false })
    sim:run "1s"
    assert.same({}, told)
    for _ = 1, 2 do ann:send("x", { rsvp = true, timeout = "1s", wait = false }) end
    sim:run "2s"
    assert.equal(1, #told)
    has(told[1], 'set one with ann:on("message", f)')
  end)

  it("is refused a layer below the wire, where no message comes", function()
    local problems = require("neap.stack").problems(function(s)
      return s.extend("lan", { s.after("udp", s.discard { up = 0.5 }) })
    end)
    assert.equal(1, #problems)
    has(problems[1], 'discard stands below udp, where no message comes: before("udp", ...)')
  end)

  it("has the handlers that it gave to a map called, or refused", function()
    local sim, called = neap.sim {}, {}
    sim:spawn(function()
      fails("a map handles 'message' itself", neap.map, "m",
        { stack = "state", on = { message = print } })
      fails("did you mean 'view'", neap.map, "m", { stack = "state", on = { veiw = print } })
      assert(neap.map("m", { stack = "state", on = {
        view = function() called.view = true end,
        decision = function() called.decision = true end,
      } }))
    end)
    sim:run "3s"
    assert.same({ view = true, decision = true }, called)
  end)

  it("is told that who was killed is closed", function()
    local sim, ann = alone()
    sim:kill "ann"
    assert.equal("closed", (select(2, ann:send "x")))
    fails("ann is closed", function() return ann.nakack.sent end)
  end)

  it("is told once where time stopped, also in a line of several statements", function()
    local stop = 'stop.when { layer = "app", body = "x" }; ann:send "x"'
    for _, between in ipairs { "; ", "\n" } do
      local text = said("repl <", stop .. between .. 'run "1s"\nnow()\n')
      assert.equal(1, select(2, text:gsub("stopped at", "")), text)
    end
  end)

  it("sees the way to an error inside neap.run, after what was printed", function()
    local text = said("run", [[
      local function inner() error "here" end
      local function outer() inner() end
      require("neap").run(function() print "first" outer() end)]])
    has(text, "first\nneap: ")
    has(text, "mistake.lua:2: in function 'outer'")
  end)

  it("is told what its layer did wrong, in one line", function()
    local function trouble_of(field, f)
      local layer = neap.layer "slip" { doc = "Slips.", [field] = f }
      local sim, told = neap.sim {}, nil
      sim:join("g", { on = { error = function() end, warning = function(t) told = t.text end },
        stack = neap.stack(function(s) return s.extend("lan", { s.before("udp", layer {}) }) end) })
      sim:run "1s"
      assert.is_nil(told:find "\n", told)
      return told
    end
    has(trouble_of("each_down", function(self, m) self.pass_down(m) end), "with a colon")
    has(trouble_of("down", function(self, m) self:pass_down(m) end), "in batch:each()")
  end)

  it("is told what there is, when nothing is near to its word", function()
    local sim, ann = alone()
    fails("there are: message batch view", ann.on, ann, "receive", print)
    fails("there are: stack name with on", sim.join, sim, "g", { on_message = print })
    fails(" rsvp", ann.send, ann, "x", { sync = true })
    fails("{ all = true })", ann.stack.set, ann.stack, { stable = {}, all = true })
    fails("with a colon", ann.stack.set, { stable = { interval = "1s" } })
    fails("with a colon", sim.run, "1s")
    fails("with a colon", sim.kill, "ann")
    ann:on("message", function(msg) return msg.sender end)
    ann:send "x"
    fails(" body from ", sim.run, sim, "1s")
    has(said("check", 'return extend("lan", { before("udp", unbuilt {}) })'), "unbuilt.so")
  end)

  it("is given a line that repeats its scenario, where busted alone does not find Neap", function()
    local path = build.write("own.lua", [[
      require "busted.runner" ()
      it("slips", function()
        require "neap.scenario" { "x", members = { "ann" }, seeds = 1, report = false,
          never = function() return true end }
      end)]])
    local function run_in(folder)
      local text = build.run(("n=$(readlink -f %s) l=$(readlink -f %s) f=$(readlink -f %s); cd %s"
        .. " && NEAP_LIB=$l timeout 60 $n run $f --filter=^slips"):format(build.neap, build.lib,
        path, folder))
      os.remove((assert(text:match "neap replay (%S+)", text)))
      return text
    end
    has(run_in(build.scratch), "NEAP_SEED=1 neap run ")
    has(run_in ".", "0 successes / 0 failures / 1 error") -- This one, not those in spec/.
  end)

  it("is written a layer that counts no loss where there is none", function()
    local command = build.run("readlink -f " .. build.neap):match "^[^\n]+"
    local lib = build.run("readlink -f " .. build.lib):match "^[^\n]+"
    local folder = build.scratch .. "/first"
    build.run(("rm -rf %s && mkdir %s && cd %s && NEAP_LIB=%s %s new layer first")
      :format(folder, folder, folder, lib, command))
    has(said(("repl %s/first_stack.lua <"):format(folder), [[
      ann:send("x", { to = "cho" }); ann:send "y"; run "1s"; print("lost: " .. bob.first.lost)
    ]]), "lost: 0\n")
  end)

  it("finds help by the words of the README", function()
    has(said "help toggle", "retransmission")
    has(said "help plugin", "pkg-config")
    has(said "help synchronous", "rsvp = true")
  end)
end)
