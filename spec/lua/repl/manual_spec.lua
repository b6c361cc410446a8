-- neap repl --manual.

local build = require "support.build"
local has = require("support.expect").has
local scenario = require "neap.scenario"

local PAXOS = "examples/protocols/paxos/paxos.lua"

-- Returns the output and the exit status of a session.
local function play(input)
  build.write("manual/paxos.lua", build.read(PAXOS))
  local stack = build.write("manual/stack.lua",
    'return stack "test" { "Paxos.", paxos { mistake = "broken_promise" }, ping {}, udp {} }')
  return build.run(("$LIMIT %s repl %s --manual < %s"):format(build.neap, build.quote(stack),
    build.quote(build.write("manual/input.txt", input))))
end

local function printed_options(output)
  return assert(loadstring("return { " .. output:match "manual = .*end," .. " }"))()
end

describe("the manual REPL #once", function()
  it("plays two competing proposers, and prints a schedule that shows the mistake #slow", function()
    local output, status = play [[
      ann:send "x"; cho:send "y"
      deliver(1)
      deliver(4)
      deliver(6)
      deliver(8)
      deliver(9)
      deliver(5)
      deliver(10)
      deliver(12)
      schedule()
    ]]
    assert.equal(0, status, output)
    has(output, "  5  bob -> ann  promise ballot=101 accepted=0 value=false")
    has(output, "promised=103")
    has(output, "cho < cho: y")
    has(output, "ann < ann: x")
    local paxos = dofile(PAXOS)
    local function try(mistake)
      local options = printed_options(output)
      options[1], options.workload, options.report = "Paxos", "consensus", false
      function options.stack(s)
        return s.stack "test" { "Paxos.", paxos { mistake = mistake }, s.ping {}, s.udp {} }
      end
      return (scenario.try(options))
    end
    local failure = try "broken_promise"
    os.remove(failure.recording)
    assert.equal("two values are chosen", failure.subject)
    assert.is_nil(try "none")
  end)

  it("goes back by inputs that changed the run, and leaves mistakes out of the schedule #slow",
    function()
    local output = play [[
      value = "x"
      ann:send(value)
      deliver(7)
      drop(2)
      deliver(duplicate(1))
      fire(ann)
      kill "cho"
      pending()
      back(); back()
      restart "bob"; bob:send(value, { to = "bob" })
      schedule()
      back(9)
    ]]
    assert.same({ { "send", "ann", "x" }, { "deliver", "bob", "prepare", "ann", { ballot = 101 } },
      { "restart", "bob" }, { "send", "bob", "x", { to = "bob" } } },
      printed_options(output).schedule())
    has(output, "  1  ann -> bob  prepare ballot=101\n"
      .. "  4  bob -> ann  promise ballot=101 accepted=0 value=false\ntimers of ann: retry in ")
    has(output, "back: the run has had only 4 changes")
  end)

  it("keeps the present breakpoints when it goes back #slow", function()
    local output = play [[
      stop.when { member = "ann", layer = "paxos" }; stop.clear(2)
      ann:send "x"
      deliver(1)
      stop.when { member = "cho", layer = "paxos" }
      back()
      print("stops", #stop(), stop()[2].id, stop()[2].when)
    ]]
    has(output, 'stops\t2\t3\tlayer = "paxos", member = "cho"')
  end)

  it("says that a stack has no layer to step through", function()
    local output, status = build.run(build.neap .. " repl lan --manual < /dev/null")
    assert.equal(1, status)
    has(output, "the stack has no Lua layer of yours")
  end)
end)
