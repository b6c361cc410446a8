-- Neap under the JIT compiler, and on the builds of LuaJIT that lua/neap/base/luajit.lua describes.

local Options = require "neap.base.options"
local build = require "support.build"
local expect = require "support.expect"
local fs = require "neap.base.fs"
local keys = require "neap.base.keys"
local luajit = require "neap.base.luajit"

-- Runs the neap command with options for LuaJIT. Returns its output and exit status.
local function neap(arguments, jit_options, log_level)
  return build.run(("NEAP_LOG=%s NEAP_LUAJIT='%s' $LIMIT %s %s"):format(
    log_level or "error", jit_options or "", build.neap, arguments))
end

local function run(code) return neap("run " .. build.write("luajit.lua", code)) end

describe("Lua layers #once", function()
  -- Each setting starts traces at other points, and so leads to other register allocations.
  local SETTINGS = { "", "-Ohotloop=1", "-Ohotloop=2,hotexit=1", "-Ohotloop=3,hotexit=2",
    "-Ohotloop=7", "-Ohotloop=13,hotexit=3", "-Ohotloop=29", "-Ohotloop=200",
    "-Ohotloop=5,loopunroll=60,instunroll=20", "-Ohotloop=2,maxtrace=60", "-Ohotloop=9,tryside=1" }

  for _, size in ipairs { 3, 6 } do
    it(("give the same results with any JIT settings (%d members) #slow"):format(size), function()
      local command = "run spec/support/fixtures/jit_stress.lua " .. size
      local expected = neap(command, "-joff")
      assert.is_true(tonumber(expected:match "^%d+") > 100 * (size - 1), expected)
      for _, setting in ipairs(SETTINGS) do
        assert.same({ expected, 0 }, { neap(command, setting) }, setting)
      end
    end)
  end

  it("can hold messages through several references to self #slow", function()
    assert.equal("3000\n", (run [[
      local neap, INSTANCE = require "neap", require("neap.layer.instance").INSTANCE
      local layer = neap.layer "twins" {
        doc = "Holds many messages.",
        open = function(self)
          local state, m = { layer = self }, {}
          for i = 1, 3000 do m[i] = self:new() end
          for i = 1, 3000, 3 do
            self:hold(m[i])
            state.layer:hold(m[i + 1])
            self:hold(m[i + 2])
          end
          print(#self[INSTANCE].held)
        end,
      }
      local stack = neap.stack(function(s) return s.stack "twins" { "", layer {}, s.udp {} } end)
      assert(neap.sim { checking = false }:join("twins", { stack = stack }))
    ]]))
  end)
end)

describe("once Neap is loaded, compiled code #once", function()
  it("reads the right arguments from ...", function()
    assert.equal("2400\n", (run [[
      local function sum(...)
        local total = 0
        for _ = 1, 200 do
          local tens, ones = ...
          total = total + 10 * tens + ones
        end
        return total
      end
      print(sum(1, 2, 3))
    ]]))
  end)

  it("survives a trace with many calls of a C function that returns bool", function()
    assert.equal("30000\n30000\n", (run [[
      require "neap"
      local ffi, ones, calls = require "ffi", {}, {}
      ffi.cdef 'bool is_nonzero(int) __asm__("abs");'
      for i = 1, 300 do ones[i], calls[i] = 1, ("if f(ones[%d]) then n = n + 1 end"):format(i) end
      -- Each call takes two snapshots, and the second start takes an odd number.
      for _, start in ipairs { "", "ones[1] = 1 if n < 0 then break end" } do
        local loop = ("local f, ones = ... local n = 0 for _ = 1, 100 do %s %s end return n")
          :format(start, table.concat(calls, " "))
        print(loadstring(loop)(ffi.C.is_nonzero, ones))
      end
    ]]))
  end)

  it("traverses a table only if the build can do so safely", function()
    assert.equal(tostring(not luajit.is_faulty) .. "\n", (run [[
      local util, vmdef = require "jit.util", require "jit.vmdef"
      local t, keys = { 1, 2, a = 3 }, require "neap.base.keys"
      for _ = 1, 500 do for _ in pairs(t) do end end
      for _ = 1, 500 do for _ in keys.each(t) do end end
      for _ = 1, 500 do assert(next(t) and not next {}) end
      local is_compiled = false
      for trace = 1, 1000 do
        for ref = 1, (util.traceinfo(trace) or { nins = 0 }).nins do
          local _, op, _, callee = util.traceir(trace, ref)
          local at = 6 * bit.rshift(op, 8)
          is_compiled = is_compiled
            or vmdef.irnames:sub(at + 1, at + 4) == "CALL" and vmdef.ircall[callee] == "lj_vm_next"
        end
      end
      print(is_compiled)
    ]]))
  end)

  it("checks the keys of each new table", function()
    local schema = { to = "any", size = "number|string", oob = "boolean" }
    for n = 1, 2000 do
      local options = { to = n, size = n % 2 == 0 and n or "1kB", oob = n % 3 == 0 }
      if n % 97 == 0 then options.oob = n end
      if n % 101 == 0 then options[n % 2 == 0 and "obo" or 1] = true end
      assert.equal(n % 97 ~= 0 and n % 101 ~= 0, (pcall(Options.check, "spec", options, schema)))
      assert.equal(n % 101 ~= 0, keys.unknown(options, schema) == nil)
    end
  end)
end)

describe("the advice to install another LuaJIT #once", function()
  local function count_advice(text) return select(2, text:gsub("install a LuaJIT", "")) end

  -- Returns the log of a program with three worlds. build.run would remove the warning.
  local function log_with(jit_options)
    local program = 'local neap = require "neap" neap.sim {} neap.sim {} neap.run(function() end)'
    local log = build.write("luajit.log", "")
    neap(("run %s 2>%s"):format(build.write("luajit.lua", program), log), jit_options, "warning")
    return fs.read_file(log)
  end

  it("is logged once, and only on a faulty build #slow", function()
    local text = log_with ""
    assert.equal(luajit.is_faulty and 1 or 0, count_advice(text), text)
    if luajit.is_faulty then expect.has(text, "warning luajit: ") end
  end)

  it("is not logged if the JIT is off #slow", function()
    assert.equal("", log_with "-joff")
  end)

  it("is part of the findings of neap doctor #real", function()
    local text = neap("doctor bare --listen 100ms", "", "warning")
    local has_fault = luajit.is_faulty or text:find "weak string hash"
    assert.equal(has_fault and 1 or 0, count_advice(text), text)
  end)

  it("names a weak string hash if similar strings are slow #real #slow", function()
    local function time(offset)
      local strings, head, tail = {}, ("y"):rep(offset), ("y"):rep(1000 - offset)
      collectgarbage "stop"
      local began = os.clock()
      for n = 10001, 15000 do table.insert(strings, head .. n .. tail) end
      collectgarbage "restart"
      return os.clock() - began
    end
    local is_slow = time(850) > 15 * time(1000)
    local text = neap("doctor bare --listen 100ms", "-joff")
    assert.equal(is_slow, text:find "weak string hash" ~= nil, text)
  end)
end)
