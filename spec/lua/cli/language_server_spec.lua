-- The annotations and the generated definitions, as lua-language-server reads them with
-- examples/.luarc.json.

local build = require "support.build"
local fs = require "neap.base.fs"
local stack = require "neap.stack"

-- A correct program, except for the lines that end with the warning that they must cause.
local PROGRAM = [[
local neap = require "neap"
local sim = neap.sim { seed = 2, latency = neap.duration(2, "ms") * 2 }
neap.sim { sead = 2 } -- unknown option
local ann = sim:join("g", { stack = "lan", on = { view = function(view) print(view.id) end } })
sim:join("g", { stack = "lan", nmae = "bob" }) -- unknown option
sim:join("g", { stack = "lan", on = { mesage = print } }) -- unknown option
sim:run_until(function() return ann.nakack.sent > 0 and ann.stack.mine:status() end, 0)
sim:run_untill(print) -- Undefined field `run_untill`
ann:on("message", function(msg) print(msg.from, msg.body) end)
ann:on("message", function(msg) print(msg.form) end) -- Undefined field `form`
ann:on("mesage", print) -- "message"
ann:send("x", { to = "bob", rsvp = true, timeout = "1s" })
ann:send("x", { rsvb = true }) -- unknown option
ann:send("x", { rsvp = "delivry" }) -- Cannot assign
ann:leave { wiat = false } -- unknown option
ann:sned "x" -- Undefined field `sned`
ann.stable.interval = "5s"
ann.stack:set({ stable = { interval = "5s" } }, { all = true, wait = false })
ann.stack:sett {} -- unknown method
ann.stable = { interval = ann.stable.interval * 2 }
ann.fifo.window = arg[1]
print(ann.stable.interval.ns, math.max(ann.fifo.window, ann.outer.dropped_up), ann.nakack:windows())
print(ann.window.size, ann.window.any_state)
ann.nakack.retransmission = "ack"
ann.nakack.retransmission = "akc" -- `"ack"|"nak"`
ann.nakack.retransmision = "ack" -- `retransmision`
ann.stack.nakack.retransmission = "akc" -- `"ack"|"nak"`
ann.stack.nakack.retransmision = "ack" -- unknown option
print(ann.nakack.snet) -- Undefined field `snet`
print(ann.nakak.sent) -- Undefined field `nakak`
print(ann.transit.maen) -- Undefined field `maen`
ann.nakack:windwos() -- Undefined field `windwos`
print(settings.port) -- Undefined field `port`
ann.stack:set { nakack = { retransmission = "akc" } } -- "ack"|"nak"
sim:join("g", { stack = "lan", with = { udp = { bind_port = arg[1] }, other = { any = 1 } } })
sim:join("g", { stack = "lan", with = { nakack = { retransmision = "ack" } } }) -- unknown option
neap.stack(function(s) return s.extend("lan", { s.before("udp", s.mine { a = 1 }) }) end)
neap.stack(function(s) return s.extend("lan", { s.gms { timeout = 1 } }) end) -- unknown option
neap.run(function()
  local map = neap.assert(neap.eventual_map("m", { stack = "state" }))
  map:put("key", map.channel:ladder())
  map:putt("key", "value") -- Undefined field `putt`
  neap.slep "1s" -- Undefined field `slep`
  neap.sleep(50) -- Cannot assign
end)
neap.param { "a", default = 1, doc = "A." }
neap.param { "a", defualt = 1, doc = "A." } -- unknown option
neap.layer "mine" {
  doc = "A layer.",
  down = function(self, batch)
    self.seen = self.seen + batch:count()
    for m in batch:each() do print(m.lenn) end -- Undefined field `lenn`
  end,
  each_upp = print, -- unknown option
}
]]

-- A valid stack file with the forms that the shipped stacks do not use.
local VALID_STACK = [[
local is_lossy = env("LOSSY", "") ~= ""
local base = extend "lan" { "Curried.", stable { interval = 0 }, fd_all { interval = "auto" } }
return extend(base, {
  replace(nakack { retransmission = is_lossy and "ack" or "nak", window_messages = "auto" }),
  replace("ping", tcpping { initial_hosts = { "localhost", is_lossy and "other" } }),
  before("udp", is_lossy and discard {}, { discard { as = "outer", up = "0.1" }, fifo_lua {} }),
  is_lossy and { remove "frag" } or nil,
  remove { "ufc", "mfc" },
  rsvp { wait_for = 2, resend = false },
  udp { bind_addr = find_address "loopback", bind_port = "7800" },
})
]]

-- Entries that make a stack file wrong, each with its warning.
local WRONG_ENTRIES = {
  { 'nakak {}', "Undefined global `nakak`" },
  { 'nakack { retransmission = "akc" }', '"ack"|"nak"' },
  { 'stable { intervall = "1s" }', "unknown option" },
  { 'stable { interval = 5 }', "neap.Duration" },
  { 'rsvp { wait_for = "majorty" }', '"majority"' },
  { 'nakack { sent = 1 }', "unknown option" },
  { 'gms', "Cannot assign `function`" },
  { 'before("udp", discard { upp = 0.1 })', "unknown option" },
  { 'after("gms", barier {})', "Undefined global `barier`" },
  { 'replace(unicast { protocol = "UNICAST5" })', '"UNICAST4"' },
  { 'over_tcp { bind_prot = 7800 }', "unknown option" },
  { 'befor("udp", discard {})', "Undefined global `befor`" },
  { 'before("rsvp", window { sise = 3 })', "unknown option" },
  { 'before("udp", transit { limit = 3 })', "unknown option" },
}

-- Copies the examples and shipped stacks, and writes the definitions of the examples' own layers.
local SET_UP = [[
  cp -r lua examples DIR && cp -r stacks DIR/examples && mkdir -p DIR/build/lib/neap &&
  cp LIB/neap/definitions.lua DIR/build/lib/neap && neap=$(realpath NEAP) &&
  for name in transit template; do
    cc -shared -fPIC -Icsrc -o DIR/examples/$name.so examples/layers/plugin/$name.c
  done && cd DIR/examples &&
  "$neap" editor --stack layers/flow-control/stack.lua --stack protocols/causal/stack.lua \
    --stack valid.lua --layer transit.so --layer template.so]]

-- Returns the warnings for the examples, the shipped stacks and the files above, by "FILE:LINE".
local function check()
  local dir = build.temp_dir()
  finally(function() build.run("rm -r " .. dir) end)
  fs.make_directory(dir .. "/examples")
  local function write(name, text) assert(fs.write_file(dir .. "/examples/" .. name, text)) end
  write("program.lua", PROGRAM)
  write("valid.lua", VALID_STACK)
  assert.same({}, (stack.problems(dir .. "/examples/valid.lua")))
  for index, wrong in ipairs(WRONG_ENTRIES) do
    write(("wrong%d.lua"):format(index), ('return extend("lan", { %s })\n'):format(wrong[1]))
  end
  local output, status =
    build.run((SET_UP:gsub("%u+", { DIR = dir, LIB = build.lib, NEAP = build.neap })))
  assert(status == 0, output)
  output = build.run((("lua-language-server --check DIR/examples --logpath DIR/log "
    .. "--metapath DIR/meta"):gsub("DIR", dir)))
  assert.matches("Diagnosis complete", output)
  local warnings = {}
  for line in output:gsub("\27%[[%d;]*m", ""):gmatch "[^\r\n]+" do
    local place, text = line:match "([%w_./-]+%.lua:%d+):%d+ (%[.*)"
    if place then warnings[place:gsub("^.-examples/", "")] = text end
  end
  return warnings
end

describe("lua-language-server #real #slow #once", function()
  it("finds the mistakes in a program and in stack files, and has no other warning", function()
    if build.run "command -v lua-language-server" == "" then
      return pending "lua-language-server is not installed"
    end
    local warnings, number = check(), 0
    local function take_warning(place, expected)
      assert.matches(expected, warnings[place] or "no warning for " .. place, 1, true)
      warnings[place] = nil
    end
    for line in PROGRAM:gmatch "(.-)\n" do
      number = number + 1
      local expected = line:match " %-%- (.*)"
      if expected then take_warning("program.lua:" .. number, expected) end
    end
    for index, wrong in ipairs(WRONG_ENTRIES) do
      take_warning(("wrong%d.lua:1"):format(index), wrong[2])
    end
    assert.same({}, warnings)
  end)
end)
