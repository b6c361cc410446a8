-- Runs the recipes of the embedding guide against an installation, in a network namespace.

local build = require "support.build"
local guide = require "support.guide"
local namespace = require "support.namespace"
local nginx = require "support.nginx"

local PATH = "examples/guides/08-embedding.md"

-- nginx runs its workers as another user. $P is the prefix of the installation.
local SETUP = [[chmod 755 .
export LUA_PATH='$P/share/lua/5.1/?.lua;$P/share/lua/5.1/?/init.lua;;' \
  LUA_CPATH='$P/lib/lua/5.1/?.so;;' PKG_CONFIG_PATH=$P/lib/pkgconfig LD_LIBRARY_PATH=$P/lib \
  HOME=$PWD; unset NEAP_LOG NEAP_SEEDS NEAP_SCRATCH]]

describe("the embedding guide #real #once", function()
  it("runs as shown #slow", function()
    local _, code = build.run "command -v nvim && command -v python3 && luajit -l cqueues -e ''"
    if code ~= 0 then return pending "nvim, python3 or cqueues is missing" end
    if nginx.unavailable() then return pending(nginx.unavailable()) end
    local prefix = build.temp_dir()
    finally(function()
      namespace.leave()
      build.run("rm -r " .. prefix)
    end)
    local text, status = build.run(("chmod 755 %s && %s")
      :format(prefix, build.make("install PREFIX=" .. prefix)))
    assert.equal(0, status, text)
    namespace.enter()
    guide.run(PATH, function(run) assert.equal(10, run.commands) end, nil,
      (SETUP:gsub("%$P%f[/]", prefix)))
  end)

  it("gives ctypes the size of struct neap_callbacks", function()
    local fields = build.read("csrc/neap.h"):match "\nstruct neap_callbacks {(.-)\n};"
    local count = select(2, fields:gsub("\n  %a+ %(%*", "")) + fields:match "reserved%[(%d+)%]"
    assert.equal(count, 5 + build.read(PATH):match '"rest", P %* (%d+)')
  end)
end)
