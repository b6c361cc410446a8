-- What a service loads and keeps alive, which the garbage collector visits in every cycle.

local build = require "support.build"
local fs = require "neap.base.fs"

local SERVICE = [[
jit.off() -- Which traces are compiled varies from run to run, by 30 kB.
jit.flush()
local neap = require "neap"
neap.run(function()
  local channel = assert(neap.join("footprint", { stack = "lan",
    with = { gms = { join_timeout = "50ms" } }, on = { message = function() end } }))
  channel:send "hello"
  neap.sleep "1ms"
  channel:close()
  require("neap.runtime.loop").active.heap_ballast = nil -- The collector never reads it.
  for _ = 1, 4 do collectgarbage() end -- Each cycle halves LuaJIT's scratch buffer.
  print("kB " .. math.floor(collectgarbage "count"))
  for name in pairs(package.loaded) do print("loaded " .. name) end
end)
]]

local UNUSED = { "argparse", "neap.channel.apply", "neap.channel.read_barrier", "neap.channel.rpc",
  "neap.channel.save", "neap.channel.state", "neap.cli.syntax", "neap.debug.%l+", "neap.layer",
  "neap.repl", "neap.replication", "neap.runtime.recorder", "neap.sim", "neap.stack.reference",
  "neap.wire.dissect", "neap.wire.field", "neap.tune.%l+", "neap.channel.trial" }
local MAX_KB = 1225

describe("a service #once #real #slow", function()
  local function check(text, code)
    assert.equal(0, code, text)
    assert.matches("loaded neap.channel\n", text, 1, true)
    for _, name in ipairs(UNUSED) do assert.is_nil(text:match("loaded " .. name .. "[.\n]")) end
    assert.is_true(tonumber(text:match "kB (%d+)") <= MAX_KB, text:match "kB %d+")
  end

  it("loads only what it uses under luajit", function()
    check(build.script("service.lua", SERVICE))
  end)

  it("loads only what it uses under neap run", function()
    check(build.run(("%s run %s"):format(build.neap, build.write("service.lua", SERVICE))))
  end)

  it("can be inspected by other members, and has the debugging methods", function()
    local text, code = build.script("inspected.lua", [[
      local neap = require "neap"
      neap.run(function()
        local ann = assert(neap.join("footprint-inspected", { stack = "lan", name = "ann",
          with = { gms = { join_timeout = "50ms" } } }))
        neap.assert(ann:call("ann", "neap.look", "why"))
        print(ann:packet_buffer()[1].buffer)
        ann:close()
      end)
    ]])
    assert.equal(0, code, text)
    assert.equal("off\n", text)
  end)

  it("loads the rest after a change of directory, even from a relative module path", function()
    local text, code = build.script("chdir.lua", [[
      package.path = "lua/?.lua;lua/?/init.lua"
      local neap = require "neap"
      assert(require("lfs").chdir "/")
      local sim = neap.sim {}
      local ann = sim:join("group", { stack = "lan", name = "ann" })
      sim:run "5s"
      print(ann:view().members[1], select(2, pcall(function() neap.layer(1) end)))
    ]])
    assert.equal(0, code, text)
    assert.matches("^ann\t[^\n]*chdir.lua:%d+: ", text)
  end)

  it("reports why a module cannot be loaded while no file descriptor is free", function()
    local text, code = build.script("descriptors.lua", [[
      local neap, ffi, files = require "neap", require "ffi", {}
      ffi.cdef "int setrlimit(int resource, const unsigned long *limits);"
      local RLIMIT_NOFILE = 7
      assert(ffi.C.setrlimit(RLIMIT_NOFILE, ffi.new("unsigned long[2]", 64, 64)) == 0)
      for index = 1, 64 do files[index] = io.open "/dev/null" end
      print(select(2, pcall(neap.sim, {})))
      for _, file in pairs(files) do file:close() end
      neap.sim {}
    ]])
    assert.equal(0, code, text)
    assert.matches("cannot load module 'neap.sim[^\n]*Too many open files", text)
  end)
end)

describe("a lazily required module #once", function()
  it("is used only through its functions", function()
    local uses = 0
    for _, path in ipairs(fs.find("lua/neap", "%.lua$")) do
      local source = build.read(path):gsub("%-%-[^\n]*", "")
      for variable, module in source:gmatch '([%w_]+) = require_lazily "(.-)"' do
        for key in source:gmatch("[^%w_.]" .. variable .. "%.([%a_][%w_]*)") do
          assert.is_function(require(module)[key], ("%s: %s.%s"):format(path, variable, key))
          uses = uses + 1
        end
      end
    end
    assert.is_true(uses > 0)
  end)
end)
