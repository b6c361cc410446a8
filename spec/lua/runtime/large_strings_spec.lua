-- The memory of large bodies in Lua. Each case has a process of its own, for a heap of known size.

local build = require "support.build"

local PRELUDE = [[
  local ffi, neap = require "ffi", require "neap"
  local prepare = require("neap.runtime.large_strings").prepare
  local function read(path) return assert(io.open(path)):read "*a" end
  local function page_faults()
    return tonumber(read("/proc/self/stat"):match("%)" .. (" %S+"):rep(7) .. " (%d+)"))
  end
  local function resident_mb() return read("/proc/self/status"):match "VmRSS:%s*(%d+)" / 1000 end
  local bytes = ffi.new("int[?]", 1e6)
  local function receive(count, size)
    for _ = 1, count do
      bytes[0] = bytes[0] + 1
      prepare(size)
      LAST = ffi.string(bytes, size)
    end
  end
]]

local function run(source)
  local path = build.write("large-strings.lua", PRELUDE .. source)
  local output, code = build.run(("%s run %s"):format(build.neap, path))
  assert(code == 0, output)
end

describe("the strings of large bodies", function()
  it("do not pile up in a receiver #slow", function()
    run [[
      for _, field in ipairs { "body", "value" } do
        local sim, count, max_kb = neap.sim {}, 0, 0
        local ann = sim:join("large", { stack = "lan", name = "ann", on = { message = function(msg)
          assert(#msg[field] == 1e6)
          count, max_kb = count + 1, math.max(max_kb, collectgarbage "count")
        end } })
        sim:run "1s"
        sim:spawn(function()
          for n = 1, 60 do
            bytes[0] = n
            assert(ann:send(ffi.string(bytes, 1e6)))
            neap.sleep "1ms"
          end
        end)
        sim:run "5s"
        sim:close()
        assert(count == 60 and max_kb < 30e3, max_kb)
      end
    ]]
  end)

  it("reuse their pages, and keep at most 16 MiB of them #once #slow", function()
    run [[
      local before = resident_mb()
      for _, size in ipairs { 2e5, 1e6, 4e6 } do
        receive(4e7 / size, size)
        local faults = page_faults()
        receive(1e8 / size, size)
        faults = page_faults() - faults
        assert(faults < 1e8 / 4096 / 2, size .. ": " .. faults)
      end
      LAST = nil
      for _ = 1, 4 do collectgarbage() end
      assert(resident_mb() - before < 20, resident_mb() - before)
    ]]
  end)

  it("do not pile up after the application has freed a large heap #once #slow", function()
    run [[
      local held = ffi.new("char[?]", 1e8)
      receive(250, 1e6)
      held = nil
      collectgarbage()
      for _ = 1, 100 do
        receive(1, 1e6)
        assert(collectgarbage "count" < 50e3, collectgarbage "count")
      end
    ]]
  end)

  it("leave a stopped collector stopped", function()
    run [[
      collectgarbage "stop"
      receive(30, 1e6)
      assert(not collectgarbage "isrunning" and collectgarbage "count" > 29e3)
    ]]
  end)
end)
