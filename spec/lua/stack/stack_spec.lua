-- Stack files: evaluation, error reporting, `extend`, overrides and lookup by name.

local build = require "support.build"
local fs = require "neap.base.fs"
local neap = require "neap"
local stacks = require "neap.stack"

local written = 0

-- Writes a stack file and returns its path.
local function file(text)
  written = written + 1
  return build.write(("stack_%d.lua"):format(written), text)
end

local function problems_of(text, changes)
  local path = file(text)
  local problems = stacks.problems(path, changes)
  for index, problem in ipairs(problems) do
    problems[index] = problem:gsub("^.-([^/]*%.lua)", function(name)
      return path:find(name, 1, true) and "mine.lua" or name
    end)
  end
  return problems
end

local function only_problem(text, changes)
  local problems = problems_of(text, changes)
  assert.equal(1, #problems, table.concat(problems, "\n"))
  return problems[1]
end

local function names(description)
  local list = {}
  for _, layer in ipairs(description.layers) do list[#list + 1] = layer.name end
  return table.concat(list, " ")
end

local function value(description, layer_name, attr)
  for _, layer in ipairs(description.layers) do
    for _, setting in ipairs(layer.settings) do
      if layer.name == layer_name and setting.name == attr then return setting.value end
    end
  end
end

local function loaded(text)
  local problems = {}
  local description = stacks.load(file(text), problems)
  assert.same({}, problems)
  return description
end

describe("a stack file", function()
  it("returns a description with the layers from top to bottom", function()
    local d = loaded 'return stack "x" { "Sentence.", fifo { window = 8 }, discard {}, udp {} }'
    assert.equal("fifo discard udp", names(d))
    assert.equal("Sentence.", d.summary)
    assert.equal(8, value(d, "fifo", "window"))
  end)

  it("can be loaded outside a simulation or event loop", function()
    loaded 'return stack "x" { "Sentence.", udp { group = "239.7.7.7:7600" } }'
  end)

  it("suggests a similar name for an unknown layer", function()
    assert.equal("mine.lua:2: no layer called 'fifi' (did you mean 'fifo'?)",
      only_problem 'return stack "x" { "S.",\n  fifi {}, udp {} }')
  end)

  it("suggests a similar name for an unknown parameter", function()
    assert.equal("mine.lua:2: fifo has no parameter 'windw' (did you mean 'window'?)",
      only_problem 'return stack "x" { "S.",\n  fifo { windw = 5 }, udp {} }')
  end)

  it("suggests the parameter if one of its choices is used as a name", function()
    assert.equal("mine.lua:1: nakack has no parameter 'ack' "
      .. '(did you mean retransmission = "ack"?)',
      only_problem 'return extend("lan", { nakack { ack = true } })')
    assert.matches('(did you mean ack_on = "delivery"?)',
      only_problem 'return extend("lan", { rsvp { delivery = true } })', 1, true)
  end)

  it("names a layer that is written without braces", function()
    local function assert_reported(name, text)
      assert.equal(("mine.lua:1: %s needs a table of parameters; write %s {}"):format(name, name),
        only_problem(text))
    end
    assert_reported("fifo", 'return stack "x" { "S.", fifo, udp {} }')
    assert_reported("stable", 'return extend("lan", { stable })')
    assert_reported("over_tcp", 'return extend("lan", { over_tcp })')
    assert_reported("discard", 'return extend("lan", { before("udp", discard) })')
    assert_reported("unbraced", 'local layer = require "neap".layer "unbraced" { doc = "None." } '
      .. 'return stack "x" { "S.", layer, udp {} }')
  end)

  it("reports changes that are not in one table", function()
    for _, change in ipairs { "over_tcp {}", 'gms { join_timeout = "1s" }', 'remove "rsvp"' } do
      assert.matches("the changes must be in a table",
        only_problem(('return extend("lan", %s)'):format(change)))
    end
    assert.matches("put all changes into one table",
      only_problem 'return extend("lan", { over_tcp {} }, { encrypted {} })')
  end)

  it("explains that a standard global is not available", function()
    assert.equal("mine.lua:1: Lua's 'os' is not available in a stack file; "
      .. 'to read an environment variable, use env("NAME", default)',
      only_problem 'return stack "x" { "S.", udp { group = os.getenv "GROUP" } }')
    assert.equal("mine.lua:1: Lua's 'io' is not available in a stack file",
      only_problem 'return stack "x" { "S.", udp { group = io.read() } }')
  end)

  it("reports reversed layers as one problem, and still checks their parameters", function()
    local text = 'return stack "x" { "S.",\n udp {}, ping {}, fd_all {}, nakack {}, gms { %s } }'
    assert.matches("^mine.lua:2: the layers are in reverse order: .* udp is last",
      only_problem(text:format ""))
    assert.equal(2, #problems_of(text:format "join_timeout = 5"))
  end)

  it("reports a layer below the transport without the guarantees that are then missing", function()
    assert.matches("^mine.lua:1: nakack is below the transport udp",
      only_problem 'return extend("lan", { remove "nakack", after("udp", nakack {}) })')
  end)

  it("does not suggest a layer that itself requires the missing guarantee", function()
    for _, more in ipairs { "", 'remove "verify_suspect"' } do
      assert.matches("requires 'suspicion' .*; it is provided by fd_all$", only_problem(
        ('return extend("lan", { remove "fd_sock", remove "fd_all", %s })'):format(more)))
    end
  end)

  it("reports the expected format of an invalid value", function()
    local problem = only_problem(
      'return stack "x" { "S.",\n  fifo { gap_timeout = "20 parsecs" }, udp {} }')
    assert.equal('mine.lua:2: fifo.gap_timeout: cannot read "20 parsecs" as a time such as "50ms"'
      .. ": the units are ns us ms s min h", problem)
  end)

  it("suggests quotes for a word that is given as a value", function()
    assert.equal("mine.lua:1: nakack.retransmission: 'ack' is undefined; for a string, write "
      .. 'retransmission = "ack"',
      only_problem 'return extend("lan", { nakack { retransmission = ack } })')
    assert.equal('mine.lua:1: state_transfer.mode: a string needs quotes; write mode = "flush"',
      only_problem 'return extend("vsync", { state_transfer { mode = flush } })')
  end)

  it("reports all problems together", function()
    local problems = problems_of [[
return stack "x" { "S.",
  fifi {},
  fifo { windw = 5, gap_timeout = 20, window = 5000 },
  gms { join_timeout = "${HOME}" },
  udp { group = 7 },
}]]
    assert.equal(6, #problems, table.concat(problems, "\n"))
    for _, problem in ipairs(problems) do assert.truthy(problem:match "^mine.lua:[2-5]: ") end
  end)

  it("reports a missing guarantee and the layer that provides it", function()
    local problem = problems_of('return stack "x" { "S.",\n  gms {},\n  udp {} }')[1]
    assert.truthy(problem:match "^mine.lua:2: gms requires 'mcast_reliable'", problem)
    assert.matches("available there: unicast multicast open_multicast jgroups5;", problem)
    assert.truthy(problem:find("it is provided by nakack", 1, true), problem)
  end)

  it("explains both remedies for nakack without stable", function()
    local problem = only_problem 'return extend("lan", { remove "stable" })'
    assert.equal("nakack requires a higher layer to provide 'stable' "
      .. "(senders learn which multicasts all members have delivered). "
      .. "It is provided by the layer stable when interval is not 0 or max_bytes is not 0. "
      .. "To run without it, reconfigure nakack, which needs it while retransmission = nak "
      .. "and force = false",
      problem:match "^mine.lua:1: (.*)")
  end)

  it("rejects ${NAME} and suggests env", function()
    local problem = only_problem 'return stack "x" { "S.",\n  udp { group = "${GROUP}" } }'
    assert.equal('mine.lua:2: udp.group: "${GROUP}" is not expanded; use env("NAME", default)',
      problem)
  end)

  it("reads the environment with env", function()
    local d = loaded 'return stack "x" { "S.", udp { group = env("NEAP_NO_SUCH", "239.7.7.7:1") } }'
    assert.equal("239.7.7.7:1", value(d, "udp", "group"))
    assert.equal("mine.lua:1: the environment variable NEAP_NO_SUCH is not set",
      only_problem 'return stack "x" { "S.", udp { group = env "NEAP_NO_SUCH" } }')
    assert.equal(os.getenv "PATH",
      value(loaded 'return stack "x" { "S.", udp { interface = env("PATH", "x") } }', "udp",
        "interface"))
  end)

  it("must start with a summary", function()
    assert.equal("mine.lua:1: a stack's first entry must be a one-sentence description",
      only_problem 'return stack "x" { udp {} }')
  end)

  it("requires `as` to use a layer twice", function()
    assert.truthy(only_problem('return stack "x" { "S.", discard {}, discard {}, udp {} }')
      :find("as = \"...\"", 1, true))
    local d = loaded 'return stack "x" { "S.", discard { as = "upper" }, discard {}, udp {} }'
    assert.equal("upper discard udp", names(d))
  end)

  it("rejects a Lua layer named like a method, also at run time, unless it is renamed", function()
    local timeline, sim = neap.layer "timeline" { doc = "Passes everything on." }, neap.sim {}
    finally(function() sim:close() end)
    local function join(as)
      return sim:join("g", { name = "ann", stack = neap.stack(function(s)
        return s.extend("bare", { s.before("udp", timeline { as = as }) })
      end) })
    end
    local refusal = "a layer cannot be called 'timeline'"
    assert.matches(refusal, (select(2, pcall(join))))
    local ann = join "history"
    sim:run "1s"
    assert.equal(ann.stack.history, ann.history)
    assert.matches(refusal, (select(2, pcall(ann.stack.insert, ann.stack, timeline {},
      { above = "udp" }))))
    for name in pairs(ann[require "neap.runtime.private"].fields) do -- any order: independent
      assert.is_true(require("neap.stack.classes").is_hidden_name(name), name)
    end
  end)

  it("rejects a layer name that is also a method or field of a channel or stack", function()
    for name in ("set undo layers show tune send expose timeline name address"):gmatch "%S+" do
      local problem = only_problem(
        ('return stack "x" { "S.", discard { as = "%s" }, udp {} }'):format(name))
      assert.truthy(problem:find(("a layer cannot be called '%s'"):format(name), 1, true), problem)
    end
  end)

  it("can build its list of layers in a loop", function()
    local d = loaded [[
local layers = { "Sentence." }
for i = 1, 2 do layers[#layers + 1] = discard { as = "d" .. i } end
layers[#layers + 1] = udp {}
return stack "x" (layers)]]
    assert.equal("d1 d2 udp", names(d))
  end)

  it("is interrupted if it loops forever #once #slow", function()
    local expected =
      "mine.lua:%d: stack file did not finish within a million instructions (infinite loop?)"
    assert.equal(expected:format(2), only_problem("local n = 0\nwhile true do n = n + 1 end"))
    -- The instruction limit also applies if the stack file catches the error or calls functions.
    assert.equal(expected:format(2), only_problem(
      "local function f()\n  while true do end\nend\nwhile true do pcall(f) end"))
    assert.equal(expected:format(1), only_problem "for i = 1, 1e12 do tostring(i) end")
    assert.equal(expected:format(1), only_problem "while true do local layer = udp {} end")
    assert.is_nil((debug.gethook()))
    assert.equal("udp", names(loaded [[
local sum = 0
for i = 1, 1e5 do sum = sum + i end
return stack "x" { "S.", udp {} }]]))
  end)

  it("cannot assign to globals", function()
    assert.equal("mine.lua:1: cannot assign to global 'x'; write local x = ...",
      only_problem 'x = 5 return stack "x" { "S.", udp {} }')
  end)

  it("rejects named entries and edits", function()
    assert.equal("mine.lua:1: 'fifo = ...' is not a valid stack entry; write fifo { ... }",
      only_problem 'return stack "x" { "S.", fifo = { window = 8 }, udp {} }')
    assert.equal(
      'mine.lua:2: before is allowed only in extend, for example extend("lan", { before ... })',
      only_problem 'return stack "x" { "S.",\n  before("udp", discard {}), udp {} }')
  end)

  it("requires `as` to be an identifier", function()
    for _, name in ipairs { "5", '""', '"two words"', '("x"):rep(64)', "{}" } do
      assert.truthy(only_problem(
        ('return stack "x" { "S.",\n  discard { as = %s }, udp {} }'):format(name))
        :match "^mine.lua:2: as = .*: a layer name must be an identifier of at most 63 characters$")
    end
  end)

  it("rejects NUL bytes in parameter names and values", function()
    assert.equal('mine.lua:2: fifo.gap_timeout: "5ms\\x00junk" contains a NUL byte',
      only_problem 'return stack "x" { "S.",\n  fifo { gap_timeout = "5ms\\0junk" }, udp {} }')
    assert.truthy(only_problem 'return stack "x" { "S.",\n  fifo { ["window\\0"] = 8 }, udp {} }'
      :match '^mine.lua:2: parameter name "window\\x00" contains a NUL byte')
  end)

  it("rejects env without a variable name", function()
    assert.equal("mine.lua:1: env: the variable name must be a string, got nil",
      only_problem 'return stack "x" { "S.", udp { group = env(nil, "239.7.7.7:1") } }')
  end)

  it("must return a stack", function()
    assert.truthy(only_problem("local x = 1"):find("or extend(...), got nil", 1, true))
    assert.truthy(only_problem('return require "neap".layer "third" { doc = "Nothing." }')
      :find("got layer 'third'; use it in a stack as third {}", 1, true))
  end)

  it("reports syntax and run-time errors with their line", function()
    assert.truthy(only_problem('return stack "x" {\n "S." udp {} }'):match "mine.lua:2: ")
    assert.truthy(only_problem('local x = nil\nreturn x.y'):match "mine.lua:2: ")
  end)
end)

describe("extend", function()
  it("merges settings and applies edits by layer name", function()
    local d = loaded [[
return extend("lan", {
  "Mine.",
  stable { interval = "5s" },
  before("udp", discard { up = 0.1 }),
  after("rsvp", discard { as = "upper" }),
  replace(udp { group = "239.1.1.1:1" }),
  remove "fd_all",
})]]
    assert.equal(
      "rsvp upper frag ufc mfc settings gms stable unicast nakack verify_suspect fd_sock "
        .. "merge ping discard udp",
      names(d))
    assert.equal("Mine.", d.summary)
    assert.equal("5s", value(d, "stable", "interval"))
    assert.equal("2MB", value(d, "stable", "max_bytes")) -- Inherited from lan.
    assert.equal("239.1.1.1:1", value(d, "udp", "group"))
  end)

  it("does not modify the base stack", function()
    local text = 'return extend("lan", { stable { interval = "5s" }, remove "rsvp" })'
    loaded(text)
    assert.equal("20s", value(stacks.load("lan", {}), "stable", "interval"))
    assert.truthy(names(stacks.load("lan", {})):match "^rsvp ")
  end)

  it("reports a layer that is not in the base stack", function()
    assert.equal("mine.lua:2: the stack has no layer called 'stabel' (did you mean 'stable'?)",
      only_problem 'return extend("lan", {\n  remove "stabel" })')
    assert.equal(
      "mine.lua:2: the stack has no layer called 'fifo'; add it with before() or after(), or "
        .. "use replace()",
      only_problem 'return extend("lan", {\n  fifo {} })')
    assert.equal("mine.lua:2: the stack has no layer called 'udp'; its transport is tcp",
      only_problem 'return extend("tcp", {\n  udp {} })')
    assert.matches("its transport is udp; change that with over_tcp {}$",
      only_problem 'return extend("lan", { tcp {} })')
    assert.matches("no layer called 'encrypt'; add it with encrypted {}$",
      only_problem 'return extend("lan", { encrypt {} })')
  end)

  it("reports the correct line when it is a tail call", function()
    assert.truthy(only_problem('-- A comment.\nlocal x = 1\nreturn extend("lann", {\n  "S.",\n})')
      :match "^mine.lua:3: no stack called 'lann' %(did you mean 'lan'%?%)")
    assert.equal("mine.lua:3: extend: entry 2 must be a layer or an edit, got number",
      only_problem 'local x = 1\nlocal y = 2\nreturn extend("lan", {\n  "S.",\n  5,\n})')
    local ok, problem = pcall(neap.stack, function(s) return s.extend("lann", {}) end)
    assert.is_false(ok)
    assert.truthy(problem:match "stack_spec.lua:%d+: no stack called 'lann'", problem)
    assert.is_nil((debug.gethook()))
  end)

  it("reports a problem with an inherited layer at the change that has caused it", function()
    assert.matches("^mine.lua:3: rsvp requires 'mcast_reliable'", problems_of(
      'return extend("lan", {\n remove "ufc",\n remove "nakack",\n remove "merge" })')[1])
    assert.matches("^mine.lua:2: nakack requires",
      only_problem 'return extend("lan", {\n stable { interval = 0, max_bytes = 0 } })')
  end)

  it("reports a problem that the base already has at its line in the base file", function()
    local base = build.write("faulty_base.lua", 'return extend("lan", {\n remove "stable" })')
    assert.matches("^faulty_base.lua:2: nakack requires",
      only_problem(('return extend(%q, { remove "ufc" })'):format(base)))
  end)

  it("detects a file that extends itself", function()
    local path = file ""
    local handle = assert(io.open(path, "w"))
    handle:write(('\nreturn extend(%q, { "S." })'):format(path))
    handle:close()
    local problems = stacks.problems(path)
    assert.equal(1, #problems)
    assert.truthy(problems[1]:match "%.lua:2: .* extends itself$", problems[1])
    assert.same({}, (stacks.problems "lan"))
  end)

  it("rejects an invalid list of changes", function()
    assert.truthy(only_problem('return extend("lan", 5)')
      :match "^mine.lua:1: extend: expected a table of changes, got number")
    assert.equal("mine.lua:1: extend: entry 2 must be a layer or an edit, got number",
      only_problem 'return extend("lan", { "S.", 5 })')
    assert.equal("mine.lua:1: 'stable = ...' is not a valid stack entry; write stable { ... }",
      only_problem 'return extend("lan", { "S.", stable = { interval = "5s" } })')
  end)

  it("rejects an insertion without a layer", function()
    assert.truthy(only_problem('return extend("lan", { before("udp") })')
      :find("before: expected a layer", 1, true))
  end)

  it("rejects a layer name without quotes", function()
    assert.matches('replace: the first argument must be a layer name in quotes, .*"ping"',
      only_problem 'return extend("lan", { replace(ping, mping {}) })')
  end)

  it("reports an invalid setting at its line in the extending file", function()
    local problem = only_problem('return extend("lan", {\n  stable { intervall = "5s" } })')
    assert.equal("mine.lua:2: stable has no parameter 'intervall' (did you mean 'interval'?)",
      problem)
  end)
end)

describe("the entries of a stack file", function()
  local function lan(changes) return ('return extend("lan", { %s })'):format(changes) end

  for _, case in ipairs {
    { 'remove("ufc", "mfc")', "frag settings" },
    { 'remove { "ufc", "mfc" }', "frag settings" },
    { 'before("udp", discard {}, nil, delay {})', "ping discard delay udp" },
    { 'after("ping", { discard {}, delay {} })', "ping discard delay udp" },
    { 'replace("ping", mping {}, delay {})', "merge mping delay udp" },
    { 'nil and remove "frag", false and remove "frag", { remove "ufc" }', "frag mfc" },
  } do
    it("may be " .. case[1], function() assert.matches(case[2], names(loaded(lan(case[1])))) end)
  end

  it("may give hosts as a table", function()
    local d = loaded(lan 'over_tcp {}, tcpping { initial_hosts = { "a", nil, "b:7" } }')
    assert.equal("a,b:7", value(d, "tcpping", "initial_hosts"))
  end)

  it("may repeat a name in comments, strings, functions and other tables", function()
    loaded([=[local t = { a = "\", a = ", b = [[ a = ]], c = { a = 1 }, -- a = 2
      f = function(a) a = 1; a = 2 end } ]=] .. lan "")
  end)

  for _, case in ipairs {
    { lan 'remove "ufc", "mfc"', 'the string "mfc" has no effect' },
    { lan 'remove "ufc" "mfc"', "remove: too many arguments" },
    { lan '"One.", "Two."', "summary must be its first entry" },
    { lan 'before("udp", discard {}, { up = 0.1 })', "'up = ...' is not a valid" },
    { lan "stable { interval = nil }", "'interval = nil' has no effect" },
    { lan "rsvp = nil,", 'write remove "NAME"' },
    { lan "stable({}, {})", "stable: too many arguments" },
    { lan "encrypted({}, {})", "too many arguments" },
    { lan 'udp { interface = env("A", "B", "") }', "env: too many arguments" },
    { lan 'udp { interface = { "a", "b" } }', "got table" },
    { lan 'stable { interval = "1s",\n interval = "2s" }', ":2: 'interval' is given twice" },
    { lan 'stable { interval = "1s" }, stable { interval = "2s" }', "interval has no effect" },
    { lan "udp { ip_ttl = 2 }, over_tcp {}", "udp.ip_ttl has no effect" },
    { lan 'delay { as = "stable" }', "is a stable, not a delay" },
    { lan "stable { interval = fd_all.timeout }", "cannot read fd_all.timeout" },
    { lan 'replace("udp", tcp {})', "mine.lua:1: ping requires 'open_multicast'" },
    { lan "udp { multicast = false }", "replace ping with tcpping" },
    { lan 'before("rsvp", state_transfer { mode = "barrier" })', "it is provided by barrier" },
    { lan 'nakack { mode = "ack" }', 'did you mean retransmission = "ack"' },
    { lan 'rsvp { policy = "reception" }', 'did you mean ack_on = "reception"' },
    { lan "rsvp { policy = 1 }", "it has timeout, ack_on," },
    { lan "" .. ", stable {}", "must return one stack, got 2 values" },
    { "stable {}\n" .. lan "", "mine.lua:1: stable { ... } has no effect" },
    { 'remove "ufc" ' .. lan "", "remove(...) has no effect" },
    { "encrypted {} " .. lan "", "encrypted { ... } has no effect" },
    { 'extend("tcp", {}) ' .. lan "", "extend(...) has no effect" },
    { 'require "neap.layer.builtin.fifo_lua" {} ' .. lan "", "fifo_lua { ... } has no effect" },
    { 'remove = "ufc" ' .. lan "", "cannot assign to global 'remove'" },
    { 'stable.interval = "5s" ' .. lan "", "write stable { interval = ... }" },
    { 'local s = stable {} s.interval = "5s" ' .. lan "s", "write stable { interval = ... }" },
    { "local s = stable {} s.settings.interval = 0 " .. lan "s", "modified after it was built" },
    { "local e = encrypted {} e.key_id = 1 " .. lan "e", "pass the value to encrypted" },
    { 'local s = extend("lan", {}) s.stable = {} return s', "cannot assign to 'stable'" },
    { 'local s = extend("lan", {}) s.layers[1] = remove "ufc" return s', "modified after" },
    { 'return stack { "S.", udp {} }', "stack: expected a name" },
    { "return extend(tcp, {})", 'extend("tcp", { ... })' },
  } do
    it("are rejected in " .. case[1]:gsub("\n", " ") .. " #slow", function()
      assert.matches(case[2], only_problem(case[1]), 1, true)
    end)
  end

  it("are checked in the same way at run time #slow", function()
    local ann = neap.sim {}:join("g",
      { name = "ann", stack = file 'return extend("state", { remove "barrier" })' })
    assert.error_matches(function() ann.state_transfer.mode = "barrier" end, "requires 'barrier'")
    assert.error_matches(function() ann.nakack.mode = "ack" end, 'retransmission = "ack"')
  end)
end)

describe("a file with the name of another layer", function()
  -- Writes a stack that uses `layer`, and beside it the file `name`, to a new directory.
  local function stack_beside(layer, name, text)
    written = written + 1
    local directory = ("build/spec/hidden_%d_%s/"):format(written, name)
    fs.make_directory(directory)
    assert(fs.write_file(directory .. name, text))
    assert(fs.write_file(directory .. "stack.lua",
      ('return stack "x" { "S.", %s {}, udp {} }'):format(layer)))
    return directory .. "stack.lua"
  end

  it("is reported, without being run, if it defines that layer", function()
    for _, case in ipairs {
      { "fifo.lua", 'error "run" return neap.layer "fifo" {}' },
      { "fifo.lua", "local NAME = 'fifo' return neap.layer(NAME) {}" },
      { "fifo.so", "\127ELF\0neap_plugin\0" },
    } do
      assert.matches("stack.lua:1: .*/" .. case[1] .. " is hidden .* rename",
        stacks.problems(stack_beside("fifo", unpack(case)))[1])
    end
  end)

  it("may be a script or a stack file", function()
    local text = '-- Tests the layer "fifo".\nerror "run" neap.layer "other" {}'
    assert.same({}, (stacks.problems(stack_beside("fifo", "fifo.lua", text))))
  end)

  it("is reported by insert and replace", function()
    local ann = neap.sim {}:join("g",
      { name = "ann", stack = stack_beside("discard", "delay.lua", 'neap.layer "delay" {}') })
    assert.error_matches(function() ann.stack:insert("delay", { above = "udp" }) end,
      "insert: .*delay.lua is hidden")
    assert.error_matches(function() ann.stack:replace("discard", { "delay" }) end,
      "replace: .*delay.lua is hidden")
  end)

  it("is reported if another stack has loaded a different layer of that name", function()
    local function problem_with(doc)
      local text = ('return require "neap".layer "twin" { doc = %q }'):format(doc)
      return stacks.problems(stack_beside("twin", "twin.lua", text))[1]
    end
    assert.is_nil(problem_with "One.")
    assert.is_nil(problem_with "One.")
    assert.matches("twin.lua is hidden by .*twin.lua", problem_with "Two.")
  end)

  it("cannot redefine a built-in layer", function()
    assert.error_matches(function() neap.layer "fifo" end, "built%-in layer; .* my_fifo")
  end)
end)

describe("over_tcp", function()
  it("keeps the settings that both transports have, unless it sets them", function()
    local d = loaded [[
local base = extend("lan", { udp { interface = "eth7", bind_port = 7000, ip_ttl = 2 } })
return extend(base, { over_tcp { bind_port = 9000 } })]]
    assert.matches(" merge tcpping tcp$", names(d))
    assert.equal("eth7", value(d, "tcp", "interface"))
    assert.equal(9000, value(d, "tcp", "bind_port"))
    assert.is_nil(value(d, "tcp", "ip_ttl"))
    assert.equal("localhost", value(d, "tcpping", "initial_hosts"))
  end)

  it("keeps a discovery layer that does not need the transport's multicast", function()
    assert.matches(" merge mping tcp$",
      names(loaded 'return extend("lan", { replace("ping", mping {}), over_tcp {} })'))
  end)

  it("reports a parameter that tcp lacks", function()
    assert.matches("^mine.lua:2: tcp has no parameter 'ip_ttl'",
      only_problem 'return extend("lan", {\n  over_tcp { ip_ttl = 2 } })')
    assert.matches("did you mean 'bind_port'",
      only_problem 'return extend("lan", { over_tcp { port = 7800 } })')
    assert.matches("add tcpping { initial_hosts = ... } after over_tcp",
      only_problem 'return extend("lan", { over_tcp { initial_hosts = "a" } })')
  end)

  it("shows in an inherited summary, as does encrypted", function()
    assert.matches("same order%. With tcp%. With encrypt%.$",
      loaded('return extend("total", { over_tcp {}, encrypted {} })').summary)
    assert.equal("Mine.", loaded('return extend("total", { "Mine.", over_tcp {} })').summary)
  end)
end)

describe("encrypted", function()
  it("puts encrypt directly above the transport, with the given parameters", function()
    local d = loaded 'return extend("lossy", { encrypted { key_file = "my.key" } })'
    assert.matches(" discard encrypt udp$", names(d))
    assert.equal("my.key", value(d, "encrypt", "key_file"))
  end)
end)

describe("the join option `with`", function()
  it("overrides parameters by layer name", function()
    local sim = neap.sim { seed = 1 }
    local ann = sim:join("g", { stack = "lan", name = "ann", with = {
      fd_all = { timeout = "2s", interval = "500ms" }, stable = { max_bytes = 0 },
    } })
    assert.equal("2s", tostring(ann.fd_all.timeout))
    assert.equal("0", tostring(ann.stable.max_bytes))
  end)

  it("is validated like a stack file, with errors at the caller's line", function()
    local sim = neap.sim { seed = 1 }
    local ok, problem = pcall(sim.join, sim, "g", { stack = "bare", with = { udq = {} } })
    assert.is_false(ok)
    assert.truthy(problem:match
      "stack_spec.lua:%d+: the stack has no layer called 'udq' %(did you mean 'udp'%?%)$", problem)
    ok, problem = pcall(sim.join, sim, "g", { stack = "bare", with = { udp = { group = 3 } } })
    assert.is_false(ok)
    assert.truthy(problem:match "stack_spec.lua:%d+: udp.group: ", problem)
  end)
end)

describe("neap.stack", function()
  it("reports an unknown name and lists only directories that exist", function()
    local ok, problem = pcall(neap.stack, "lann")
    assert.is_false(ok)
    assert.truthy(problem:match "stack_spec.lua:%d+: no stack called 'lann'")
    -- Only an installation has this directory, so the error must not list it.
    assert.is_nil(problem:match "lua/neap/stacks/")
  end)

  it("treats a name with a slash as a path", function()
    local d = neap.stack(file 'return stack "mine" { "S.", udp {} }')
    assert.equal("mine", d.name)
  end)

  it("accepts a function in place of a file", function()
    local d = neap.stack(function(s) return s.stack "mine" { "S.", s.udp {} } end)
    assert.equal("udp", names(d))
  end)
end)

describe("the shipped stacks", function()
  for _, name in ipairs { "lan", "state", "vsync", "total", "lossy", "teaching", "bare",
    "tcp", "raft", "jgroups_udp", "jgroups_udp_new", "jgroups_tcp" } do
    it("are valid: " .. name, function()
      assert.same({}, (stacks.problems(name)))
    end)
  end
end)
