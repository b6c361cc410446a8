-- Standard input is read without blocking the event loop, and without a change of its flags, which
-- other processes and a terminal's standard output share.

local build = require "support.build"
local pty = require "support.pty"

local FLAGS = [[
local ffi = require "ffi"
ffi.cdef "int fcntl(int, int, ...);"
local F_GETFL, F_SETFL, O_NONBLOCK = 3, 4, 2048
local function mode()
  return bit.band(ffi.C.fcntl(0, F_GETFL), O_NONBLOCK) == 0 and "it blocks" or "non-blocking"
end
]]

local function script(name, text) return build.write("stdin/" .. name, FLAGS .. text) end

describe("standard input #real", function()
  local terminal
  after_each(function() terminal = terminal and terminal:close() end)

  local function reader()
    return build.neap .. " run " .. script("reader.lua", [[
      local neap = require "neap"
      neap.run(function()
        neap.spawn(function()
          neap.sleep "10ms"
          print("waiting: " .. mode())
        end)
        for line in neap.read_line do print(line .. ": " .. mode()) end
      end)]])
  end

  it("stays blocking on a terminal while read_line waits, and the event loop runs", function()
    terminal = pty.start(reader())
    terminal:expect "waiting: it blocks"
    terminal:type "one\n"
    terminal:expect "one: it blocks"
    terminal:type "\4"
    assert.equal(0, terminal:wait())
  end)

  it("stays blocking as a pipe, a named pipe and a file #slow", function()
    local fifo = build.temp_dir() .. "/fifo"
    for _, command in ipairs { "echo one | " .. reader(),
      ("mkfifo %s; echo one >%s & %s <%s"):format(fifo, fifo, reader(), fifo),
      reader() .. " <" .. build.write("stdin/input", "one") } do
      local text, code = build.run(command)
      assert.equal(0, code, text)
      assert.matches("one: it blocks", text)
    end
    build.run("rm -r " .. fifo:match "^(.*)/")
  end)

  it("stays blocking in the live REPL, where no key stops the event loop #slow", function()
    terminal = pty.start(build.neap .. " run " .. script("repl.lua", [[
      local neap = require "neap"
      _G.mode = mode
      neap.run(function() neap.repl() end)]]), { HOME = build.scratch, XDG_STATE_HOME = "" })
    terminal:expect "neap> "
    assert.matches("it blocks", terminal:eval "mode()")
    terminal:eval "neap.spawn(function() neap.sleep '300ms' print('ti' .. 'ck') end)"
    terminal:type "\22" -- After Ctrl-V, libedit asks for a second key.
    terminal:expect "tick"
  end)

  it("does not block a watcher whose input another process has taken", function()
    terminal = pty.start(build.neap .. " run " .. script("taken.lua", [[
      local core, neap = require "neap.core", require "neap"
      neap.run(function()
        neap.spawn(neap.read_line)
        neap.sleep "1ms"
        print(("read %q and %q"):format(core.line_read(0), core.line_bytes()))
      end)]]))
    terminal:expect 'read "" and ""'
  end)

  it("is read by the REPL although another program has made it non-blocking #slow", function()
    local text = build.run(("{ sleep 0.5; echo '6 * 7'; } | { %s run %s; %s repl; }"):format(
      build.neap, script("set.lua", "ffi.C.fcntl(0, F_SETFL, ffi.cast('int', O_NONBLOCK))"),
      build.neap))
    assert.matches("42", text)
  end)
end)
