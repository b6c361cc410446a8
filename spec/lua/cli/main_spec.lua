-- The neap command, run as a process: output, exit status and usage errors of its subcommands.

local build = require "support.build"
local has = require("support.expect").has_all

local function neap(arguments, input)
  local command = ("$LIMIT %s %s"):format(build.neap, arguments)
  if input then command = command .. " <" .. build.write("command-input.txt", input) end
  return build.run(command)
end

describe("neap without its Lua dependencies", function()
  it("names the package to install", function()
    local text, code = build.run("LUA_PATH=none " .. build.neap .. " help")
    assert.equal(1, code)
    assert.equal("neap: cannot load the Lua module argparse; install lua-argparse\n", text)
  end)
end)

describe("neap help", function()
  it("describes a layer's guarantees and attributes", function()
    local text, code = neap "help nakack.all"
    assert.equal(0, code)
    has(text, "Provides: mcast_reliable mcast_fifo digest")
    has(text, "retransmission")
    has(text, "nak (nak | ack)")
  end)

  it("lists about 30 common parameters, and those of a layer before its others #slow", function()
    local common = neap "help parameters"
    local _, count = common:gsub("\n  [%w_]+%.[%w_]+ ", "")
    assert(count >= 25 and count <= 35, count)
    assert.matches("fd_all%.timeout +8s ", common)
    assert.matches("Common parameters:.- window_bytes .-Advanced parameters:.- gap_delay ",
      (neap "help nakack.all"))
  end)

  it("marks a query and its results #slow", function()
    assert.matches("Direction: down %(query%)%..* addr +address, result ",
      (neap "help get_physical_addr"))
  end)

  it("describes a hidden parameter only when asked for it #slow", function()
    assert.not_matches("first_seqno", (neap "help nakack.all"))
    assert.not_matches("first_seqno", (neap "show lan"))
    has(neap "help nakack.first_seqno", "nakack.first_seqno - ")
  end)

  it("describes an attribute, an operation and a guarantee #slow", function()
    has(neap "help stable.interval", "Default: 20s")
    has(neap "help nakack.trigger_xmit", "nakack.trigger_xmit() - ")
    has(neap "help view", "Provided by: gms")
  end)

  it("describes an event #slow", function()
    has(neap "help add_seed", "event add_seed - Gives the transport", "lifetime")
  end)

  it("describes an attribute of several layers, a stack and a command #slow", function()
    local text = neap "help gap_delay"
    has(text, "nakack.gap_delay - ")
    has(text, "unicast.gap_delay - ")
    has(neap "help lan", "stack lan - Reliable FIFO messaging")
    has(neap "help history", "Usage: neap history [-h] [--model <model>]")
  end)

  it("finds a function by its name or by one of its options #slow", function()
    assert.matches("^stack:undo%b()\n  %u", (neap "help undo"))
    assert.matches("^neap%.eventual_map%(group, .*\n  Parameters:\n.*\n  Returns:\n",
      (neap "help neap.eventual_map"))
    assert.matches("\n  channel:send +loopback %(boolean%): ", (neap "help loopback"))
    assert.equal((neap "help channel:send"), (neap "help ann:send"))
    assert.matches("^neap.Message\n", (neap "help msg.data"))
  end)

  it("shows every meaning of a name #slow", function()
    local text = neap "help state"
    has(text, "state - a joining member can fetch the application state\n"
      .. "Provided by: state_transfer\n")
    has(text, "stack state - The lan stack")
    has(neap "help sync", "Provided by: flush\n", "Not allowed below: barrier flush\n"
      .. "Broken by: delay discard drop dupl fifo shuffle\nDuties of a provider:\n",
      "\n\nunicast.sync - ")
    has(neap "help causal", "Provided by: no layer")
  end)

  it("shows the conditions under which a guarantee is required or broken #slow", function()
    local unwrapped = neap("help nakack.all"):gsub("\n  ", " ")
    has(unwrapped, "Requires above: view, stable (if retransmission = nak and "
      .. "force = false), ")
    has(neap "help dupl.all",
      "Breaks: mcast_fifo ucast_fifo total sync (if declare_breaks = true)\n")
  end)

  it("suggests the nearest topic for an unknown one #slow", function()
    local text, code = neap "help nakcak"
    assert.equal(1, code)
    has(text, "did you mean 'nakack'")
    has(neap "help stable.intervl", "did you mean 'interval'")
  end)
end)

describe("neap check", function()
  it("accepts the shipped stacks and says what they lack #slow", function()
    local text, code = neap "check lan lossy teaching"
    assert.equal(0, code)
    has(text, "lan: valid")
    local lan, teaching = text:match "lan: valid[^\n]*\n(.-)\nlossy.-(teaching: valid.*)$"
    has(lan, "no state: a new member cannot fetch")
    assert.is_nil(lan:find "no merge")
    has(lan, "JGroups members need: PING MERGE3 FD_SOCK2 FD_ALL3 VERIFY_SUSPECT2 NAKACK2 UNICAST3 "
      .. "STABLE GMS MFC UFC FRAG2 RSVP")
    has(teaching, "no mcast_reliable: multicasts can be lost")
    has(teaching, "layers incompatible with JGroups: fifo")
  end)

  it("says whether two stacks can share a group #slow", function()
    local function compare(base, edit)
      return (neap(("check %s %s"):format(base, build.write("other.lua",
        ('return extend(%q, { "Edited.", %s })'):format(base, edit)))))
    end
    has(compare("lan", 'remove "merge"'), "no merge: partitions never heal",
      "cannot share a group", "other.lua lacks merge")
    has(compare("lan", 'remove "mfc"'), "no mfc: multicasts can overrun", "lacks mfc")
    has(compare("total", 'remove "sequencer"'), "cannot share a group", "lacks sequencer")
    has(compare("lan", 'remove "fd_sock", stable { interval = "1s" }'), "can share a group")
    has(compare("lan", 'udp { group = "239.1.1.1:7600" }'), "cannot share", "239.1.1.1")
    local unmerged = build.write("unmerged.lua", 'return extend("lan", { remove "merge" })')
    has(compare(unmerged, [[replace("ping", mping {})]]), "cannot share", "different discovery")
    has(neap "check state secure", "cannot share a group", "secure uses encrypted udp")
    has(neap "check state tcp", "cannot share a group", "tcp uses tcp")
  end)

  it("says if no JGroups stack fits #slow", function()
    local path = build.write("acks.lua",
      'return extend("lan", { "With acks.", nakack { retransmission = "ack" } })')
    has(neap("check " .. path), "incompatible with JGroups: JGroups has no STABLE with NAKACK4")
  end)

  it("reports all problems together, with file and line #slow", function()
    local path = build.write("wrong.lua", [[
return stack "wrong" {
  "Has problems.",
  nakcak {},
  gms { join_timeout = 500 },
  stable { intervall = "5s" },
  udp { ip_ttl = 900 },
}
]])
    local text, code = neap("check " .. path)
    assert.equal(1, code)
    has(text, path .. ":3: no layer called 'nakcak' (did you mean 'nakack'?)")
    has(text, path .. ":4: gms.join_timeout:")
    has(text, path .. ":5: stable has no parameter 'intervall' (did you mean 'interval'?)")
    has(text, path .. ":6: udp.ip_ttl: 900 is outside")
  end)

  it("reports a guarantee that is missing below a layer", function()
    local path = build.write("missing.lua", [[
return stack "missing" {
  "Has no reliability layer.",
  gms {},
  udp {},
}
]])
    local text, code = neap("check " .. path)
    assert.equal(1, code)
    has(text, path .. ":3: gms requires")
    has(text, "nakack")
  end)

  it("reports a missing file and a syntax error #slow", function()
    local path = build.scratch .. "/no-such-file.lua"
    local text, code = neap("check " .. path)
    assert.equal(1, code)
    has(text, path)
    text, code = neap("check " .. build.write("broken.lua", "return stack \"x\" {"))
    assert.equal(1, code)
    has(text, build.scratch .. "/broken.lua:1:")
  end)
end)

describe("neap show", function()
  it("names the stack and the one it extends #slow", function()
    has(neap "show lossy", "lossy (from lan) - The lan stack, with")
    has(neap "show lan", "lan - Reliable")
  end)

  it("prints each parameter with the location that sets it", function()
    local text, code = neap "show lan"
    assert.equal(0, code)
    assert(text:match "interval%s+20s%s+.-stacks/lan.lua:%d+", text)
    assert(text:match "ack_delay%s+5ms%s+default", text)
  end)
end)

describe("neap run", function()
  it("passes arguments to the script and reports its error #slow", function()
    local path = build.write("arguments.lua", "print(arg[0], arg[1], ...) if arg[1] == 'bad' then "
      .. "error 'no good' end")
    local text, code = neap("run " .. path .. " one")
    assert.equal(0, code)
    has(text, path .. "\tone\tone")
    text, code = neap("run " .. path .. " bad")
    assert.equal(1, code)
    has(text, "no good")
    has(text, path .. ":1: in main chunk")
    assert(not text:find("cli/run.lua", 1, true), text)
  end)

  it("leaves options after the script's name to the script #slow", function()
    local path = build.write("options.lua", "print(...); require('neap').sim {}")
    assert.equal("--repl\t-h\t--\tx\n", (neap("run -- " .. path .. " --repl -h -- x")))
    assert.equal("-h\t--\t--repl\n", (neap("run " .. path .. " -h -- --repl")))
  end)

  it("does not load a neap.lua next to the script instead of the library", function()
    build.write("shadow/neap.lua", "error 'loaded instead of the library'")
    local text, code = neap("run " .. build.write("shadow/x.lua", "print(require('neap').sim)"))
    assert(code == 0, text)
  end)

  it("seeds math.random differently in each process, and from the seed in a simulation #slow",
    function()
    local path = build.write("random.lua",
      "print(math.random()); require('neap').sim {}; print(math.random())")
    local real, simulated = neap("run " .. path):match "(.-)\n(.*)"
    local other_real, other_simulated = neap("run " .. path):match "(.-)\n(.*)"
    assert.not_equal(real, other_real)
    assert.equal(simulated, other_simulated)
  end)

  it("takes the seed of a simulation from NEAP_SEED, unless it has its own #slow", function()
    local path = build.write("seeds.lua",
      "local neap = require 'neap'; print(neap.sim {}.seed, neap.sim { seed = 2 }.seed)")
    local command = (" %s run %s"):format(build.neap, path)
    assert.equal("7\t2\n", (build.run("NEAP_SEED=7" .. command)))
    has(build.run("NEAP_SEED=1..4" .. command), "NEAP_SEED must be a non-negative integer")
  end)
end)

describe("neap new layer #slow", function()
  it("writes layers in Lua and C that pass their generated specs", function()
    local new = build.scratch .. "/new"
    -- The path from the directory `new` back to the source root.
    local up = (new:gsub("^[^/]+", "..")):gsub("/[^/]+", "/..")
    if new:match "^/" then up = require("lfs").currentdir() end
    local lib = (build.lib:match "^/" and "" or up .. "/") .. build.lib
    local function run_in_new(command)
      return build.run(("cd %s && export NEAP_LIB=%s && %s"):format(new, lib, command))
    end
    build.run(("rm -rf %s; mkdir -p %s"):format(new, new))
    local text, code = run_in_new "$LIMIT ../../neap new layer counting"
    has(text, "wrote counting.lua")
    has(text, "next: neap run counting_spec.lua, neap repl counting_stack.lua")
    assert.equal(0, code)
    text = run_in_new(("LUA_PATH='%s/lua/?.lua;%s/lua/?/init.lua;;' LUA_CPATH='%s/?.so;;' "
      .. "$LIMIT luajit $(command -v busted) --ignore-lua counting_spec.lua")
      :format(up, up, lib))
    has(text, "2 successes / 0 failures")
    text, code = run_in_new "../../neap new layer counting"
    has(text, "already exists")
    assert.equal(1, code)
    has(run_in_new "../../neap new protocol spread", "next: neap run spread_spec.lua")
    if not os.getenv "NEAP_SAN" then -- With sanitizers, the check does not finish in its 10 s.
      text, code = run_in_new "$LIMIT ../../neap run spread_spec.lua 3"
      assert(code == 0, text)
      has(text, "spread in every state: no violation")
    end
    has(run_in_new [[echo 'ann:send "hi"; run "1s"; print(#bob.spread.bodies .. " stored")' |
      ../../neap repl spread_stack.lua]], "1 stored")
    has(run_in_new "../../neap new c-layer native", "next: make -f native.mk, neap run native_spec")
    text = run_in_new("LD_PRELOAD= make -s -f native.mk CC='cc -Werror'"
      .. " && ../../neap check native_stack.lua && $LIMIT ../../neap run native_spec.lua")
    has(text, "2 successes / 0 failures")
  end)
end)

describe("neap", function()
  it("exits with status 2 for invalid arguments #slow", function()
    for arguments, expected in pairs { -- any order: the cases are independent
      ["decode /tmp"] = "neap decode: /tmp: Is a directory",
      ["new layer before"] = "neap new: invalid layer name 'before': it is reserved in stack files",
      ["new layer type"] = "neap new: invalid layer name 'type': it is reserved in stack files",
      ["new layer timeline"] = "neap new: invalid layer name 'timeline': it is a method or field",
      ["new layer end"] = "neap new: invalid layer name 'end': it is a Lua keyword",
      ["repl --seed x"] = "neap repl: option '--seed' must be an integer of at least 0, got 'x'",
      ["show"] = "neap show: missing argument 'stack'\nUsage: neap show",
      ["repl --nodes ,"] = "neap repl: option '--nodes' must be different member names",
    } do
      local text, code = neap(arguments)
      assert.equal(2, code)
      has(text, expected)
    end
  end)

  it("rejects an unknown or missing command", function()
    local text, code = neap "chekc"
    assert.equal(2, code)
    has(text, "Did you mean 'check'")
    text, code = neap ""
    assert.equal(2, code)
    has(text, "Usage: neap [-h] [--version] <command>")
  end)
end)

describe("neap repl", function()
  it("prints results and errors of piped input without a prompt #slow", function()
    local text, code = neap("repl --nodes ann,bob", "1 + 1\n'a', nil, 3\nann.name\n")
    assert.equal(0, code)
    has(text, "2\n\"a\"\tnil\t3\nann\n")
    assert(not text:find "neap>", text)
    text, code = neap("repl --nodes ann", "error 'x'\n")
    assert.equal(1, code)
    has(text, "x")
  end)

  it("advances time only on command, and then resumes waiting calls #slow", function()
    local text = neap("repl --nodes ann,bob", 'now() == now()\nann:send("x", { rsvp = true })\n'
      .. 'run "50ms"\n')
    has(text, "true\n")
    has(text, "(waiting; advance time to continue, for example with run \"1s\")\n")
    has(text, "bob < ann: x")
    has(text, '{ acked = { "ann", "bob" }, left = {} }')
  end)

  it("joins a live group and leaves it at the end of input #real #slow", function()
    local group = "prompt-" .. os.time()
    local text, code = neap("repl --live --name ann --group " .. group,
      'ann:send("x", { rsvp = true })\nladder()\nstatus()\n')
    assert.equal(1, code) -- The ladder() command in the input fails, because the buffer is off.
    has(text, "ann < ann: x")
    has(text, "ladder: the packet buffer is off at ann; switch it on with packet_buffer(true)")
    has(text, "ann|0")
    assert(not text:find("leave may yield", 1, true), text)
    text, code = neap("repl --live --name ann --group " .. group, "ann.name\n")
    assert.equal(0, code)
    has(text, "ann\n")
  end)

  it("suggests corrections for misspelled names #slow", function()
    local text = neap("repl --nodes ann", "ann.stable.intervl\nnan\nann:sned 'x'\nhelp 'drp'\n"
      .. "ladder { membr = ann }\nann.nakack.sent = 1\n")
    has(text, "did you mean 'interval'")
    has(text, "did you mean 'ann'")
    has(text, "did you mean 'send'")
    has(text, "no help for 'drp' (did you mean 'drop'?)")
    has(text, "ladder: unknown option 'membr' (did you mean 'member'?)")
    has(text, "nakack.sent cannot be changed while running: it is a counter")
    assert(not text:find("prompt:1:", 1, true) and not text:find("?: ", 1, true), text)
  end)

  it("explains failed commands and omits trailing nil results #slow", function()
    local text = neap("repl --nodes ann,bob", "kill 'bo'\njoin()\nann.stack:und()\nann.drop\n"
      .. "drop { layer = 'nakack', times = 1 }\nann.stack:undo()\nann.unicast:ack()\n"
      .. "ann:send('x', { rsvp = true, timeout = '1s' })\npending()\n")
    has(text, "unknown member 'bo' (did you mean 'bob'?)\n")
    has(text, "join: expected a name, as in join \"dee\"\n")
    has(neap("repl --nodes ann,bob", "status()\n"), "  name  view       out/s")
    has(text, "the stack has no layer called 'und' (did you mean 'undo'?)\nnil\n1\n")
    has(text, "\"ann has no change to undo\"\n")
    has(text, "expected the name of a peer, such as \\\"bob\\\"")
    has(text, "ann: a timer of rsvp is due in 333.4ms\n")
  end)

  it("reports why the members could not join #slow", function()
    local path = build.write("cannot-open.lua", [[
return extend("lan", { "Has an invalid rule.", before("udp", drop { when = "layr=nakack" }) })
]])
    local text, code = neap("repl " .. path, "ann\n")
    assert.equal(1, code)
    has(text, "neap repl: member 'ann' cannot join: system: drop: cannot open: "
      .. "when: no header has a field 'layr'")
  end)

  it("continues after evaluation and formatting errors, then exits with status 1 #slow", function()
    for _, chunk in ipairs {
      "bob:close()\nbob.nakack", ")", "error({})",
      "setmetatable({}, { __tostring = function() error 'q' end })",
    } do
      local text, code = neap("repl --nodes ann,bob", chunk .. "\nann.name\n")
      assert.equal(1, code)
      has(text, "\nann\n")
    end
  end)

  it("prints the usage of a command typed without arguments, and accepts a bare quit #slow",
    function()
    local text, code = neap("repl --nodes ann", "drop\nhelp\nquit\nann.name\n")
    assert.equal(0, code)
    has(text, "drop { layer = \"nakack\", seqno = 5, times = 1 }\n    drop messages that match")
    has(text, "Type Lua expressions")
    assert(not text:find("function: ", 1, true) and not text:find("\nann\n", 1, true), text)
  end)

  it("shows the effects of fault rules in the ladder, and lists pending packets #slow", function()
    local text = neap("repl", [[
delay { from = "ann", to = "bob", layer = "nakack", by = "30ms" }
drop { from = "ann", to = "cho", layer = "nakack", type = "msg", times = 1 }
ann:send "x"
pending()
run "20ms"
ladder(9)
hits(2)
]])
    has(text, "a packet from ann to bob: nakack msg seqno=1, 1 B")
    assert(text:find "o%-+>%-+x +nakack msg seqno=1, 1 B   %[bob: delayed by a rule, ", text)
    has(text, "arrives at 1231.0; cho: dropped by a rule]")
    assert(text:find "\n1\n$", text)
  end)
end)

describe("neap --version", function()
  it("prints the version in neap.h", function()
    local version = table.concat({ build.run("cat csrc/neap.h")
      :match "VERSION_MAJOR (%d+).-VERSION_MINOR (%d+).-VERSION_PATCH (%d+)" }, ".")
    has(build.run(build.neap .. " --version"), "neap " .. version .. " (LuaJIT")
  end)
end)

describe("neap check with fault rules", function()
  it("reports every invalid rule #slow", function()
    local output = build.run(build.neap .. " check " .. build.write("ruled.lua", [[
      return extend("lan", { "Ruled.", before("udp", drop { when = "layer=nakak" }),
        before("udp", dupl { when = "layer=nakack seqno=5" }),
        before("udp", delay { when = "layer=nakack seqo=5" }) })]]))
    assert.matches("ruled.lua:1: drop.when.*'nakack'.*ruled.lua:3: delay.when", output)
    assert.not_matches("dupl", output)
  end)
end)
