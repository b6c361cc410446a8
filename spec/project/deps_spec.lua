-- csrc/deps.sh, on systems that consist of stand-ins for the programs that it calls.

local build = require "support.build"

local DEBIAN_12 = "ID=debian\nVERSION_CODENAME=bookworm"
local DEBIAN_13 = "ID=debian\nVERSION_CODENAME=trixie"

-- A system on which root has everything. The file "installed" exists once apt has installed.
local PROGRAMS = {
  cc = "echo 16", luajit = "echo 99", ["pkg-config"] = "echo 99", id = "echo 0",
  setpriv = ":", prlimit = ":",
  busted = ":", ip = ":", nft = ":", realpath = ":", ["apt-cache"] = ":", ["dpkg-query"] = ":",
  ["apt-get"] = 'case $* in *install*) echo "$@" >"$PATH/installed" ;; esac',
}

-- Returns a stand-in that fails for arguments that contain `word`, until apt has installed.
local function lacking(word)
  return ('case $* in *%s*) [ -e "$PATH/installed" ] || exit 1 ;; esac; echo 99'):format(word)
end

-- Returns a stand-in that prints `answer` for arguments that contain `word`.
local function answering(word, answer)
  return ("case $* in *%s*) echo '%s' ;; *) echo 99 ;; esac"):format(word, answer)
end

-- Returns the output and exit code of deps.sh, and the packages that it has installed, if any.
local function run(arguments, os_release, programs, compiler)
  local directory = build.temp_dir()
  for _, files in ipairs { PROGRAMS, programs, { ["os-release"] = os_release } } do
    for name, text in pairs(files) do
      local file = assert(io.open(directory .. "/" .. name, "w"))
      file:write("#!/bin/sh\n", text, "\n")
      file:close()
    end
  end
  local text, code = build.run(([[d=%s; chmod +x $d/*
    ln -s $(for p in sh env fold grep head sed sort tr; do command -v $p; done) $d
    env -i PATH=$d OS_RELEASE=$d/os-release CC=%s sh csrc/deps.sh %s]])
    :format(directory, compiler or "", arguments))
  local installed = build.run(("cat %s/installed; rm -r %s"):format(directory, directory))
  return { text = text, code = code, installed = installed:match "recommends ([^\n]*)" }
end

local function assert_refused(expected, result)
  assert.matches(expected, result.text, 1, true)
  assert.equal(1, result.code)
  assert.is_nil(result.installed)
end

describe("deps.sh #once", function()
  local function choose_luajit(os_release, present)
    local result = run("build", os_release, { ["pkg-config"] = lacking "luajit",
      ["dpkg-query"] = present and answering(present .. "-5.1-common", "installed") })
    assert.equal(0, result.code, result.text)
    return result.installed
  end

  it("prefers luajit2 to Debian 12's luajit #slow", function()
    assert.equal("libluajit2-5.1-dev", choose_luajit(DEBIAN_12))
  end)

  it("completes the LuaJIT that is installed #slow", function()
    assert.equal("libluajit-5.1-dev", choose_luajit(DEBIAN_12, "luajit"))
    assert.equal("libluajit2-5.1-dev", choose_luajit("ID=ubuntu", "luajit2"))
  end)

  it("takes luajit if that is fixed, or if there is no luajit2 #slow", function()
    assert.equal("libluajit-5.1-dev", choose_luajit "ID=ubuntu")
    assert.equal("libluajit-5.1-dev", choose_luajit(DEBIAN_13))
  end)

  it("needs the XML parser and string.buffer for the specs only #slow", function()
    local no_parser, old = { luajit = lacking "lxp" }, { luajit = answering("buffer", "false") }
    assert.same({ text = "", code = 0 }, run("build", DEBIAN_13, no_parser))
    assert.same({ text = "", code = 0 }, run("build", DEBIAN_13, old))
    assert.equal("lua-expat", run("test", DEBIAN_13, no_parser).installed)
    assert_refused("the specs need a LuaJIT with string.buffer", run("test", DEBIAN_13, old))
  end)

  it("installs nothing if an installed library is too old #slow", function()
    assert_refused("libsodium 1.0.8 is too old: 1.0.12 or later", run("build", DEBIAN_13,
      { ["pkg-config"] = answering("libsodium", "1.0.8"), luajit = lacking "argparse" }))
    assert_refused("libuv 1.43.0 is too old: 1.44 or later",
      run("--check libraries", DEBIAN_13, { ["pkg-config"] = answering("libuv", "1.43.0") }))
  end)

  it("installs clang 22 if that is the compiler #slow", function()
    local result = run("build", DEBIAN_13, { ["clang-22"] = lacking "-E" }, "clang-22")
    assert.equal(0, result.code, result.text)
    assert.equal("clang-22 libc6-dev", result.installed)
  end)

  it("refuses a compiler, a JDK or a Maven that is too old #slow", function()
    assert_refused("gcc 12 is too old: 16 or later is needed; select it with CC",
      run("--check libraries", DEBIAN_12, { cc = "echo 12" }))
    local function check(javac, maven)
      return run("java", DEBIAN_13, { javac = "echo javac " .. javac,
        mvn = ("echo 'Apache Maven %s (42)'; echo Java version: 99.0.1"):format(maven) })
    end
    assert.same({ text = "", code = 0 }, check("25", "3.10.3"))
    assert_refused("javac 21.0.9 is too old: 25 or later", check("21.0.9", "3.10.3"))
    assert_refused("mvn 3.9.9 is too old: 3.10 or later", check("25.0.3", "3.9.9"))
  end)

  it("installs nothing if apt's version is too old #slow", function()
    assert_refused("apt's lua-luv 2:1.36.0-1 is too old", run("test", DEBIAN_13,
      { luajit = lacking "luv", ["apt-cache"] = "echo Candidate: 2:1.36.0-1" }))
    assert_refused("string.buffer", run("test", "ID=debian",
      { luajit = lacking "buffer", ["apt-cache"] = "echo Candidate: 2.1.0~beta3+dfsg-5.3" }))
  end)

  it("accepts only version 22 of the formatter #slow", function()
    local function check(version)
      return run("format", DEBIAN_13, { ["clang-format-22"] = "echo x version " .. version })
    end
    assert.equal(0, check("22.1.8").code)
    assert_refused("is version 14.0.6; set CLANG_FORMAT", check "14.0.6")
    assert_refused("is version 23.1.0; set CLANG_FORMAT", check "23.1.0")
  end)

  it("installs the analyzer, and says how to get a language server that has no package #slow",
    function()
    local programs = { luacheck = ":", ["clang-format-22"] = "echo x version 22.1.8",
      ["clang-tidy-22"] = lacking "version" }
    assert_refused("-c conda-forge lua-language-server\n", run("lint", DEBIAN_13, programs))
    assert_refused("pacman -S --needed clang lua-language-server\n",
      run("lint", "ID=arch", programs))
    programs["lua-language-server"] = "echo 3.9.1"
    assert_refused("lua-language-server 3.9.1 is too old", run("lint", DEBIAN_13, programs))
    programs["lua-language-server"] = "echo 3.17.1"
    assert.equal("clang-tidy-22", run("lint", DEBIAN_13, programs).installed)
  end)

  it("installs through sudo, but not with --check #slow", function()
    local programs = { id = "echo 1000", sudo = '[ "$1" != -n ] || shift; "$@"',
      ["pkg-config"] = lacking "libuv" }
    assert.equal("libuv1-dev", run("build", DEBIAN_13, programs).installed)
    assert_refused("install libuv1-dev\n", run("--check libraries", DEBIAN_13, programs))
  end)

  for _, case in ipairs {
    { "Debian 12", DEBIAN_12, "apt-get install lua-argparse libluajit2-5.1-dev\n" },
    { "Debian 13", DEBIAN_13, "apt-get install lua-argparse libluajit-5.1-dev\n" },
    { "Ubuntu", "ID=ubuntu", "apt-get install lua-argparse libluajit-5.1-dev\n" },
    { "a relative of Fedora", 'ID=rocky\nID_LIKE="rhel fedora"', "dnf install luajit-devel "
      .. "luarocks compat-lua-devel\n  luarocks --lua-version 5.1 install argparse\n" },
    { "Alpine", "ID=alpine", "apk add lua5.1-argparse luajit-dev\n" },
    { "Arch", "ID=arch", "pacman -S --needed lua51-argparse luajit\n" },
    { "an unknown system", "", "Debian packages: lua-argparse libluajit-5.1-dev\n" },
  } do
    it("prints the packages of " .. case[1] .. " without sudo #slow", function()
      assert_refused(case[3], run("build", case[2],
        { id = "echo 1000", luajit = lacking "argparse", ["pkg-config"] = lacking "luajit" }))
    end)
  end

  it("rejects an unknown group", function()
    assert.equal(2, run("build tset", DEBIAN_13, {}).code)
  end)
end)
