-- The annotations, as lua-language-server reads them with examples/.luarc.json.

local build = require "support.build"

-- A correct program, except for the lines that end with the warning that they must cause.
local PROGRAM = [[
local neap = require "neap"
local sim = neap.sim { seed = 2, latency = neap.duration(2, "ms") * 2 }
neap.sim { sead = 2 } -- unknown option
local ann = sim:join("g", { stack = "lan", on = { view = function(view) print(view.id) end } })
sim:join("g", { stack = "lan", nmae = "bob" }) -- unknown option
sim:join("g", { stack = "lan", on = { mesage = print } }) -- unknown option
sim:run_until(function() return ann.nakack.sent > 0 and ann.my_layer:status() end, 0)
sim:run_untill(print) -- Undefined field `run_untill`
ann:on("message", function(msg) print(msg.from, msg.body) end)
ann:on("message", function(msg) print(msg.form) end) -- Undefined field `form`
ann:on("mesage", print) -- "message"
ann:send("x", { to = "bob", rsvp = true, timeout = "1s" })
ann:send("x", { rsvb = true }) -- unknown option
ann:send("x", { rsvp = "delivry" }) -- Cannot assign
ann:leave { wiat = false } -- unknown option
ann:sned "x" -- unknown method
ann.stable.interval = "5s"
ann.stack:set({ stable = { interval = "5s" } }, { all = true, wait = false })
ann.stack:sett {} -- unknown method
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

-- Returns the warnings for the examples and PROGRAM, by "FILE:LINE".
local function check()
  local program, dir = build.write("program.lua", PROGRAM), build.temp_dir()
  local output = build.run(([[cp -r lua examples DIR && cp %s DIR/examples && cd DIR &&
    lua-language-server --check examples --logpath DIR/log --metapath DIR/meta
    rm -r DIR]]):gsub("DIR", dir):format(program))
  assert.matches("Diagnosis complete", output)
  local warnings = {}
  for line in output:gsub("\27%[[%d;]*m", ""):gmatch "[^\r\n]+" do
    local place, text = line:match "([%w_./-]+%.lua:%d+):%d+ (%[.*)"
    if place then warnings[place:gsub("^.-examples/", "")] = text end
  end
  return warnings
end

describe("lua-language-server #real #slow #once", function()
  it("finds misspelt options, methods and events, and has no other warning", function()
    if build.run "command -v lua-language-server" == "" then
      return pending "lua-language-server is not installed"
    end
    local warnings, number = check(), 0
    for line in PROGRAM:gmatch "(.-)\n" do
      number = number + 1
      local place, expected = "program.lua:" .. number, line:match " %-%- (.*)"
      if expected then
        assert.matches(expected, warnings[place] or "no warning for " .. place, 1, true)
        warnings[place] = nil
      end
    end
    assert.same({}, warnings)
  end)
end)
