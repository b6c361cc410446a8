-- The neap command with a hostile working directory or recording. Every planted file and every
-- piece of recorded code appends its name to the file "ran".

local build = require "support.build"
local fs = require "neap.base.fs"
local has = require("support.expect").has
local lfs = require "lfs"
local source = require "project.source"

local ROOT = lfs.currentdir()
local NEAP = build.neap:find "^/" and build.neap or ROOT .. "/" .. build.neap

local dir

local function write(name, text)
  assert(fs.make_directory((dir .. "/" .. name):match "^(.*)/"))
  assert(fs.write_file(dir .. "/" .. name, text))
end

local function payload(name)
  return ("local f = io.open('%s/ran', 'a') f:write('%s ') f:close()"):format(dir, name)
end

local function plant(names)
  for name in names:gmatch "%S+" do write(name, "local io = require 'io' " .. payload(name)) end
end

local function ran() return (fs.read_file(dir .. "/ran")) end

local function neap(arguments, environment)
  return build.run(("cd %s && umask 022 && XDG_RUNTIME_DIR=%s %s $LIMIT '%s' %s </dev/null")
    :format(dir, dir, environment or "", NEAP, arguments))
end

local function succeeds(arguments, environment)
  local text, code = neap(arguments, environment)
  assert.equal(0, code, arguments .. ": " .. text)
  return text
end

local function use_directory()
  before_each(function() dir = build.temp_dir() end)
  after_each(function() build.run("rm -rf " .. dir) end)
end

local function layer_source(name, fields)
  return ('return require("neap").layer "%s" { doc = "A layer.", %s }\n'):format(name, fields or "")
end

describe("a hostile working directory #once", function()
  use_directory()

  it("replaces no module, shipped stack or layer #slow", function()
    plant [[argparse.lua lxp.lua luv.lua neap.lua neap/layer/builtin/x.lua jit/v.lua strict.lua
      lan.lua stacks/lan.lua stacks/state.lua stacks/nakack.lua udp.lua check_fifo.lua x.lua]]
    for _, name in ipairs { "lxp.so", "neap.so", "nakack.so" } do write(name, "not a library") end
    write("in.xml", "<config><UDP/><PING/></config>")
    for _, command in ipairs { "help lan", "help nakack", "check lan total", "show state", "repl",
      "import in.xml", "keygen group.key", "dissector --stack lan", "editor --stack lan" } do
      succeeds(command)
    end
    neap "help x"
    succeeds("help", "LUA_PATH='?.lua;../?.lua;;' LUA_CPATH='?.so;;'")
    neap("help", [[LUA_INIT='pcall(require, "strict")' NEAP_LUAJIT=-jv]])
    assert.is_nil(ran())
  end)

  it("supplies no dependency that is not installed, even to a script in it", function()
    plant "lxp.lua luv.lua"
    write("app.lua", 'require("neap").start(function() end) require "luv"')
    has(neap("run app.lua", "LUA_CPATH=./?.so"), "module 'luv' not found")
    has(neap("import in.xml", "LUA_CPATH=./?.so"), "cannot load the Lua module lxp")
    assert.is_nil(ran())
  end)

  it("supplies no module that the sources require, even if it is not installed #slow", function()
    local names = {}
    for _, path in ipairs(source.files("lua stacks", "%.lua$")) do
      local code = source.read(path):gsub("%-%-[^\n]*", ""):gsub("require_lazily", "require")
      for name in code:gmatch "%f[%w]require[ ,(]+[\"']([%w_.]+)[\"']" do
        names[name:match "^[^.]*" .. ".absent"] = true
      end
    end
    assert.is_true(names["thread.absent"] and names["argparse.absent"])
    local lines = {}
    for name in pairs(names) do
      plant(name:gsub("%.", "/") .. ".lua")
      table.insert(lines, ("pcall(require, %q)"):format(name))
    end
    write("app.lua", table.concat(lines, "\n"))
    succeeds "run app.lua"
    assert.is_nil(ran())
  end)

  it("does not configure busted or supply its modules #slow", function()
    succeeds "new layer mine"
    plant [[.busted busted/runner.lua src/luassert.lua src/neap.lua term.lua moonscript.lua
      terra.lua pl/path.lua say.lua]]
    has(succeeds "run mine_spec.lua", " 0 failures / 0 errors")
    assert.is_nil(ran())
  end)

  it("does not replace a layer in NEAP_LAYERS #slow", function()
    plant "mine.lua"
    write("layers/mine.lua", layer_source "mine")
    write("etc/stack.lua", 'return extend("lan", { before("rsvp", mine {}) })')
    succeeds("check etc/stack.lua", "NEAP_LAYERS=" .. dir .. "/layers")
    assert.is_nil(ran())
  end)

  it("still supplies what a named script or stack asks for #slow", function()
    write("app/main.lua", 'print(require "beside", require "here", require "listed")')
    for path, value in pairs { ["app/beside"] = 1, beside = 0, here = 2, ["lib/listed"] = 3 } do
      write(path .. ".lua", "return " .. value)
    end
    assert.equal("1\t2\t3\n", succeeds("run app/main.lua", "LUA_PATH='lib/?.lua;;'"))
    write("mine.lua", layer_source "mine")
    write("stacks/own.lua", 'require "here" return extend("lan", { before("rsvp", mine {}) })')
    succeeds "check own"
  end)

  it("does not redirect a default output file #slow", function()
    write("victim", "unchanged")
    write("a.pcap", fs.read_file "spec/support/golden/udp-basic.pcap")
    assert(lfs.link("victim", dir .. "/a.html", true))
    succeeds "report a.pcap"
    assert.equal("unchanged", fs.read_file(dir .. "/victim"))
  end)
end)

describe("a recording #once", function()
  use_directory()

  local RECORD = [[
local sim = require("neap").sim { record = "plain.run", report = true }
sim:capture "plain.pcap"
local ann = sim:join("g", { stack = "lan", name = "ann", on = { message = function() end } })
sim:run "2s"
ann:send "x"
sim:run "1s"
sim:report "plain.html"
sim:close()
]]

  -- Writes hostile.run, in which `entry` follows the first line that matches `after`.
  local function add_entry(entry, after)
    write("record.lua", RECORD)
    succeeds "run record.lua"
    local text = fs.read_file(dir .. "/plain.run")
    local position = assert(text:match((after or '"neap run"') .. "[^\n]*\n()"))
    write("hostile.run", text:sub(1, position - 1) .. entry .. "\n" .. text:sub(position))
  end

  local function assert_refused(...)
    local text, code = neap "replay hostile.run"
    assert.is_nil(ran())
    assert.equal(1, code)
    for _, expected in ipairs { ... } do has(text, expected) end
  end

  it("is private, like a capture and a report, and replays without an option #slow", function()
    add_entry ""
    assert.equal("600\n600\n600\n", (build.run(("stat -c %%a %s/plain.*"):format(dir))))
    has(succeeds "replay plain.run", "with the same hash")
  end)

  for _, case in ipairs { { "layer", "extra" }, { "layer", "fifo_lua" }, { "layer", "udp" },
    { "reload", "fifo_lua" } } do
    local kind, name = unpack(case)
    it(("runs the source in its entry '%s %s' only with --trust #slow"):format(kind, name),
      function()
        add_entry(("{ %q, %q, file = \"x.lua\", text = %q }"):format(kind, name, payload(name)))
        assert_refused(("hostile.run:3: the source of layer '%s', from x.lua"):format(name),
          "--trust")
        neap "replay hostile.run --now"
        assert.is_nil(ran())
        neap "replay hostile.run --trust"
        assert.equal(name .. " ", ran())
      end)
  end

  it("loads no plug-in and no checker #slow", function()
    add_entry '{ "layer", "extra", file = "./extra.so" }'
    assert_refused("the plug-in ./extra.so", "--trust")
    add_entry '{ "guarantee", "view", doc = "x", checker = "extra" }'
    assert_refused("the checker 'extra' of guarantee 'view'", "--trust")
  end)

  it("finds no layer in the working directory #slow", function()
    plant "extra.lua"
    for _, layer in ipairs { '"extra", {}', '"require", "extra"', '"plugin", "extra.so"' } do
      add_entry(('{ "stack", 9, "s", "A stack.", { { %s } } }'):format(layer))
      assert_refused "hostile.run:3: no layer called"
    end
  end)

  it("is refused if a callback names an unknown layer #slow", function()
    local name = ("udp {}, (function() local io = require 'io' %s end)(), s.udp")
      :format(payload "injected")
    add_entry(('{ "stack", 1, "s", "A stack.", { { %q, {} } }, after = 0, by = "ann", call = 1 }\n'
      .. '{ "join", "bob", name = "bob", group = "g", stack = 1, after = 0, by = "ann", '
      .. "call = 1 }"):format(name), '"send"[^\n]*\n')
    assert_refused "no layer called"
  end)

  it("of a failed scenario replays with the printed command #slow", function()
    write("mine.lua", layer_source "mine")
    for layer, option in pairs { mine = " --trust", fifo_lua = "" } do
      write("fails.lua", ([[
require "neap.scenario" { "fails", seeds = 1, report = false, always = function() end,
  stack = function(s) return s.stack "s" { "A stack.", s.%s {}, s.udp {} } end }]]):format(layer))
      local path, rest = neap("run fails.lua"):match "to replay: neap replay (%S+)([^\n]*)"
      assert.equal(option .. " --repl", rest)
      has(succeeds("replay " .. path .. rest .. " </dev/null"), "with the same hash")
      os.remove(path)
    end
  end)
end)
