-- Common first-time usage errors. Each must be reported, with a message that suggests the fix.

local build = require "support.build"
local has = require("support.expect").has
local neap = require "neap"

local function single_member(on)
  local sim = neap.sim { latency = "1ms" }
  local ann = sim:join("g", { stack = "lan", name = "ann", on = on })
  sim:run "3s"
  return sim, ann
end

local function fails(expected, f, ...)
  local ok, err = pcall(f, ...)
  assert.is_false(ok)
  has(err, expected)
end

-- Returns the output of `neap ARGUMENTS FILE`, where FILE contains `text`.
local function output_of(arguments, text)
  local path = text and build.write("usage.lua", text) or ""
  return (build.run(("$LIMIT %s %s %s"):format(build.neap, arguments, path)))
end

describe("diagnostics", function()
  it("log a warning with or without a handler, except in a simulation #real", function()
    local path = build.write("warn.lua", [[
      local neap = require "neap"
      local noisy = neap.layer "noisy" { doc = "Warns.",
        each_down = function(self, m) self:warn "first\nsecond" self:pass_down(m) end }
      local stack = neap.stack(function(s)
        return s.extend("bare", { s.before("udp", noisy {}) })
      end)
      local function warn(name, handler)
        local channel = neap.join("noisy", { stack = stack, name = name })
        channel:on("warning", handler)
        channel:send "x"
        neap.sleep "20ms"
        channel:close()
      end
      neap.run(function() warn "ann" warn("bob", function() end) end)
      local sim = neap.sim {}
      sim:spawn(function() warn "cho" end)
      sim:run "1s"]])
    local text = build.run(("NEAP_LOG=warning,off %s run %s"):format(build.neap, path))
    assert.equal("warning noisy/ann warning: noisy: first\\nsecond\n"
      .. "warning noisy/bob warning: noisy: first\\nsecond\n", (text:gsub("%S+Z ", "")))
  end)

  it("reject a layer below the transport", function()
    local problems = require("neap.stack").problems(function(s)
      return s.extend("lan", { s.after("udp", s.discard { up = 0.5 }) })
    end)
    assert.equal(1, #problems)
    has(problems[1], 'discard is below the transport udp and would get no messages; '
      .. 'insert it with before("udp", ...)')
  end)

  it("reject a map's reserved and unknown handlers, while the others are called", function()
    local sim, called = neap.sim {}, {}
    sim:spawn(function()
      fails("map: the 'message' handler is reserved", neap.eventual_map, "m",
        { stack = "state", on = { message = print } })
      fails("did you mean 'view'", neap.eventual_map, "m", { stack = "state",
        on = { veiw = print } })
      assert(neap.eventual_map("m", { stack = "state", on = {
        view = function() called.view = true end,
        decision = function() called.decision = true end,
      } }))
    end)
    sim:run "3s"
    assert.same({ view = true, decision = true }, called)
  end)

  it("report a killed member as closed", function()
    local sim, ann = single_member()
    sim:kill "ann"
    assert.equal("closed", (select(2, ann:send "x")))
    fails("ann is closed", function() return ann.nakack.sent end)
  end)

  it("report a breakpoint once, even on a line with several statements #slow", function()
    local stop = 'stop.when { layer = "app", body = "x" }; ann:send "x"'
    for _, separator in ipairs { "; ", "\n" } do
      local text = output_of("repl <", stop .. separator .. 'run "1s"\nnow()\n')
      assert.equal(1, select(2, text:gsub("stopped at", "")), text)
    end
  end)

  it("print the traceback of an error inside neap.run after the program's output", function()
    local text = output_of("run", [[
      local function inner() error "here" end
      local function outer() inner() end
      require("neap").run(function() print "first" outer() end)]])
    has(text, "first\nneap: ")
    has(text, "usage.lua:2: in function 'outer'")
  end)

  it("describe misuse of the layer API in one line", function()
    local function warning_of(field, f)
      local layer = neap.layer "slip" { doc = "Slips.", [field] = f }
      local sim, warnings = neap.sim {}, nil
      sim:join("g", { on = { error = function() end, warning = function(t) warnings = t.text end },
        stack = neap.stack(function(s) return s.extend("lan", { s.before("udp", layer {}) }) end) })
      sim:run "1s"
      assert.is_nil(warnings:find "\n", warnings)
      return warnings
    end
    has(warning_of("each_down", function(self, m) self.pass_down(m) end), "with a colon")
    has(warning_of("down", function(self, m) self:pass_down(m) end), "in batch:each()")
  end)

  it("list the valid names when none is similar #slow", function()
    local sim, ann = single_member()
    fails("expected one of: message batch view", ann.on, ann, "receive", print)
    fails("one of: metadata name on stack with", sim.join, sim, "g", { on_message = print })
    fails(" rsvp", ann.send, ann, "x", { sync = true })
    fails("{ all = true })", ann.stack.set, ann.stack, { stable = {}, all = true })
    fails("with a colon", ann.stack.set, { stable = { interval = "1s" } })
    fails("with a colon", sim.run, "1s")
    fails("with a colon", sim.kill, "ann")
    ann:on("message", function(msg) return msg.sender end)
    ann:send "x"
    fails(" body data from ", sim.run, sim, "1s")
    has(output_of("check", 'return extend("lan", { before("udp", unbuilt {}) })'), "unbuilt.so")
  end)

  it("suggest neap run to reproduce a scenario outside the source tree #slow", function()
    local path = build.write("own.lua", [[
      require "busted.runner" ()
      it("slips", function()
        require "neap.scenario" { "x", members = { "ann" }, seeds = 1, report = false,
          never = function() return true end }
      end)]])
    local function run_in(directory)
      local text = build.run(("n=$(readlink -f %s) l=$(readlink -f %s) f=$(readlink -f %s); cd %s"
        .. ' && NEAP_LIB=$l $LIMIT "$n" run "$f" --filter=^slips'):format(build.neap, build.lib,
        path, directory))
      os.remove((assert(text:match "neap replay (%S+)", text)))
      return text
    end
    has(run_in(build.scratch), "NEAP_SEED=1 neap run ")
    -- Even in the source root, the command must run only the given file and not all of spec/.
    has(run_in ".", "0 successes / 0 failures / 1 error")
  end)

  it("of the layer template do not count a unicast as a lost multicast #slow", function()
    local command = build.run("readlink -f " .. build.neap):match "^[^\n]+"
    local lib = build.run("readlink -f " .. build.lib):match "^[^\n]+"
    local directory = build.scratch .. "/first"
    build.run(("rm -rf %s && mkdir %s && cd %s && NEAP_LIB=%s %s new layer first")
      :format(directory, directory, directory, build.quote(lib), build.quote(command)))
    has(output_of(("repl %s/first_stack.lua <"):format(directory), [[
      ann:send("x", { to = "cho" }); ann:send "y"; run "1s"; print("lost: " .. bob.first.lost)
    ]]), "lost: 0\n")
  end)

  it("include help for terms that are not names in the API #slow", function()
    has(output_of "help toggle", "retransmission")
    has(output_of "help plugin", "pkg-config")
    has(output_of "help synchronous", "rsvp = true")
  end)
end)

describe("core.unix_unwatch", function()
  it("raises an error if its argument is not a watch", function()
    assert.error_matches(function() require("neap.core").unix_unwatch(nil) end, "userdata expected")
  end)
end)
