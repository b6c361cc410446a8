-- Neap on a LuaJIT without string.buffer, such as Tarantool's or Debian 11's.

local build = require "support.build"

local function run(source)
  return build.script("old_luajit.lua", [[
    package.preload["string.buffer"] = nil
    local neap = require "neap"
  ]] .. source)
end

describe("a LuaJIT without string.buffer", function()
  it("runs a program", function()
    assert.same({ "done\n", 0 }, { run [[neap.run(function() neap.sleep "1ms" print "done" end)]] })
  end)

  it("runs a scenario #slow", function()
    local text, code = run [[require "neap.scenario" { "test", seeds = 1, schedule = {} }]]
    assert.equal(0, code, text)
  end)

  it("gets an error with advice from neap.replicate", function()
    local text, code = run [[neap.run(function() neap.replicate "group" end)]]
    assert.matches("old_luajit.lua:%d+: replicate: this LuaJIT has no string.buffer; install", text)
    assert.equal(1, code)
  end)
end)
