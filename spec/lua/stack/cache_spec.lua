-- A join evaluates a stack file again exactly if something that the file has read has changed.

local build = require "support.build"
local expect = require "support.expect"
local ffi = require "ffi"
local lfs = require "lfs"
local modules = require "neap.stack.modules"
local neap = require "neap"

ffi.cdef "int setenv(const char *, const char *, int); int unsetenv(const char *);"

describe("a stack file at a second join", function()
  local sim, runs, count, original = nil, 0, 0, { print = print, path = package.path }

  local function write(name, text) return build.write(("cache%d/%s"):format(count, name), text) end

  -- Writes a file that counts its runs, and sets the window of fifo to an expression.
  local function write_stack(window, name)
    return write(name or "own.lua", ([[print()
      return stack "own" { "A test.", fifo { window = %s }, udp {} }]]):format(window))
  end

  -- Returns the name of a module that no other case uses.
  local function write_module(name, text)
    write(name .. count .. ".lua", text)
    return name .. count
  end

  local function join(path)
    return sim:join("g", { stack = path, on = { message = function() end } })
  end
  local function window_of(path) return join(path).fifo.window end

  before_each(function()
    sim, runs, count = neap.sim {}, 0, count + 1
    _G.print = function() runs = runs + 1 end
    package.path = ("%s/cache%d/?.lua;%s"):format(build.scratch, count, original.path)
  end)

  after_each(function()
    _G.print, package.path = original.print, original.path
    ffi.C.unsetenv "CACHE_SPEC"
    sim:close()
  end)

  it("does not run again if it is unchanged", function()
    local path = write_stack(16)
    assert.same({ 16, 16, 1 }, { window_of(path), window_of(path), runs })
  end)

  it("runs again after an edit, also of the file that it extends", function()
    write_stack(16, "base.lua")
    local path = write("own.lua", 'return extend("base.lua", { "Unchanged." })')
    assert.equal(16, window_of(path))
    write_stack(32, "base.lua")
    assert.equal(32, window_of(path))
    write("own.lua", 'return extend("base.lua", { "Changed.", fifo { window = 64 } })')
    assert.same({ 64, 2 }, { window_of(path), runs })
    os.remove((path:gsub("own", "base")))
    expect.fails("cannot read stack file", join, path)
  end)

  it("follows a variable that is set, changed and unset", function()
    local path = write_stack 'env("CACHE_SPEC", 16)'
    assert.equal(16, window_of(path))
    for _, value in ipairs { 32, 64 } do
      ffi.C.setenv("CACHE_SPEC", tostring(value), 1)
      assert.same({ value, value }, { window_of(path), window_of(path) })
    end
    ffi.C.unsetenv "CACHE_SPEC"
    assert.same({ 16, 4 }, { window_of(path), runs })
  end)

  it("follows a variable that a shipped base reads", function()
    local path = write("own.lua", 'return extend("secure", { "Unchanged." })')
    assert.is_false(neap.stack(path).inputs.NEAP_KEY_FILE)
    ffi.C.setenv("NEAP_KEY_FILE", "other.key", 1)
    finally(function() ffi.C.unsetenv "NEAP_KEY_FILE" end)
    assert.equal("other.key", neap.stack(path).inputs.NEAP_KEY_FILE)
  end)

  it("sees the edits of its modules and of theirs", function()
    local outer = write_module("outer", "return { window = 16 }")
    local path = write_stack(("require(%q).window"):format(outer))
    assert.same({ 16, 16, 1 }, { window_of(path), window_of(path), runs })
    local inner = write_module("inner", "return 32")
    write_module("outer", ("return { window = require %q }"):format(inner))
    assert.same({ 32, 32, 2 }, { window_of(path), window_of(path), runs })
    write_module("inner", "return 64")
    assert.equal(64, window_of(path))
    write_module("inner", "return (")
    expect.fails(inner .. ".lua", join, path)
    assert.equal(64, require(outer).window)
    write_module("inner", "return 32")
    assert.equal(32, window_of(path))
  end)

  it("sees an edit through a module after another file has loaded that edit", function()
    local inner = write_module("inner", "return 16")
    local outer = write_module("outer", ("return require %q"):format(inner))
    local direct = write_stack(("require %q"):format(inner), "direct.lua")
    local indirect = write_stack(("require %q"):format(outer), "indirect.lua")
    assert.same({ 16, 16 }, { window_of(direct), window_of(indirect) })
    write_module("inner", "return 32")
    assert.same({ 32, 32 }, { window_of(direct), window_of(indirect) })
  end)

  it("loads a module with functions once for each edit, unless the program owns it", function()
    local text = "print() return function() return %d end"
    local own, programs = write_module("own", text:format(16)), write_module("p", text:format(16))
    require(programs)
    local path = write("own.lua", ([[return stack "own" { "A test.",
      fifo { window = require(%q)() + require(%q)() }, udp {} }]]):format(own, programs))
    assert.same({ 32, 2 }, { window_of(path), runs })
    write_module("own", text:format(48))
    write_module("p", text:format(0))
    assert.same({ 64, 64, 3 }, { window_of(path), window_of(path), runs })
  end)

  it("knows which version of a module each description has", function()
    local path = write_stack(("require %q"):format(write_module("window", "return 16")))
    local first = neap.stack(path)
    write_module("window", "return 32")
    local second = neap.stack(path)
    assert.same({ false, true }, { modules.are_unchanged(first), modules.are_unchanged(second) })
    write_module("window", "return 16")
    assert.same({ true, false }, { modules.are_unchanged(first), modules.are_unchanged(second) })
  end)

  it("keeps the code of a layer that it requires, until that is reloaded", function()
    local function write_layer(default)
      return write_module("layer", ([[local neap = require "neap"
        return neap.layer "cached" { doc = "A test.",
          attrs = { neap.param { "n", unit = "messages", default = %d, doc = "A number." } } }
      ]]):format(default))
    end
    local path = write("own.lua", ([[print()
      return stack "own" { "A test.", require(%q) {}, udp {} }]]):format(write_layer(1)))
    assert.same({ 1, 1, 1 }, { join(path).cached.n, join(path).cached.n, runs })
    write_layer(2)
    assert.equal(1, join(path).cached.n)
    sim:close()
    sim = neap.sim {}
    require "neap.layer.reload" "cached"
    assert.equal(2, join(path).cached.n)
  end)

  it("keeps a searcher that one of its modules has put first during a diff", function()
    local searchers = { unpack(package.loaders) }
    local name = write_module("searcher", [[local function search() end
      table.insert(package.loaders, 1, search)
      return { window = 16, search = search }]])
    assert(join(write_stack(16)).stack:diff(write_stack(("require(%q).window"):format(name))))
    assert.equal(require(name).search, table.remove(package.loaders, 1))
    assert.same(searchers, package.loaders)
  end)

  it("sees what the program has stored in a module", function()
    local name = write_module("settings", "return { fifo = { window = 16 } }")
    local path = write_stack(("require(%q).fifo.window"):format(name))
    assert.equal(16, window_of(path))
    require(name).fifo.window = 32
    assert.equal(32, window_of(path))
    package.loaded[name] = { fifo = { window = 64 } }
    assert.equal(64, window_of(path))
  end)

  it("runs each time if a module has a function, or if it draws a random number", function()
    local name = write_module("reader", 'return function() return os.getenv "CACHE_SPEC" or 16 end')
    local path = write_stack(("require(%q)()"):format(name))
    assert.equal(16, window_of(path))
    ffi.C.setenv("CACHE_SPEC", "32", 1)
    assert.equal(32, window_of(path))
    path, runs = write_stack "math.random(16, 16)", 0
    assert.same({ 16, 16, 2 }, { window_of(path), window_of(path), runs })
  end)

  it("gets a layer that the program has defined again", function()
    local path = write("own.lua", 'return stack "own" { "A test.", redefined {}, udp {} }')
    for default = 1, 2 do
      neap.layer "redefined" { doc = "A test.",
        attrs = { neap.param { "n", unit = "messages", default = default, doc = "A number." } } }
      assert.equal(default, join(path).redefined.n)
    end
  end)

  it("reports a layer's file that has appeared and is hidden", function()
    local path = write_stack(16)
    join(path)
    local hidden = write("fifo.lua", 'return require("neap").layer "fifo" { doc = "A test." }')
    finally(function() os.remove(hidden) end)
    expect.fails("is hidden by the layer 'fifo'", join, path)
  end)

  it("is found in the present working directory", function()
    local tree = lfs.currentdir()
    finally(function() lfs.chdir(tree) end)
    local directories = {}
    for i, name in ipairs { "a", "b" } do
      directories[i] = write_stack(16, name .. "/own.lua"):match "^(.*)/"
    end
    neap.stack(directories[1] .. "/own.lua") -- Loads the modules, whose paths are relative.
    for _, directory in ipairs(directories) do
      assert(lfs.chdir(tree) and lfs.chdir(directory))
      assert.equal(lfs.currentdir() .. "/own.lua", neap.stack("own.lua").path)
    end
  end)

  it("is not affected by a program that modifies its description", function()
    local path = write_stack(16)
    neap.stack(path).layers[1].settings[1].value = 32
    table.remove(neap.stack(path).layers, 1)
    assert.equal(16, window_of(path))
  end)

  it("reports its problems each time", function()
    local path = write_stack 'env "CACHE_SPEC"'
    for _ = 1, 2 do expect.fails("CACHE_SPEC is not set", join, path) end
  end)
end)
