-- The REPL's pager, its input without a locale, and the log of a program on a terminal.

local build = require "support.build"
local pty = require "support.pty"
local tmux = require "support.tmux"

local it = tmux.case(it, pending)

local function lacks(text, part) assert.is_nil(text:find(part, 1, true), text) end

-- Sends a synchronous message for each line of input, or opens a REPL.
local SERVICE = [[
  local neap = require "neap"
  neap.run(function()
    local channel = neap.join(arg[1], { stack = "lan", name = "bob",
      on = { message = function() end } })
    print "ready"
    if arg[2] then return neap.repl() end
    while neap.read_line() do
      print("confirmed:", (channel:send("while paging", { rsvp = true, timeout = "10s" })))
    end
  end)]]
local LONG = "('row\\n'):rep(60) .. 'last' .. 'row'"

describe("the REPL on a terminal #real #slow #once", function()
  local home, group, script, window, service

  local function start(environment, arguments)
    window = tmux.start(home, ("env %s %s %s"):format(environment, build.neap, arguments), 80, 24)
    window:await "neap>"
  end

  local function start_service()
    service = pty.start(("%s run --repl %s %s"):format(build.neap, script, group),
      { XDG_RUNTIME_DIR = home })
    return service:expect "ready"
  end

  before_each(function()
    home = build.run("mktemp -d"):match "%S+"
    group, script = home:match "%w+$", build.write("paged.lua", SERVICE)
  end)
  after_each(function()
    if window then window:close() end
    if service then service:close() end
    window, service = nil, nil
    build.run("rm -rf " .. home)
  end)

  -- It shows the first line, and ends at Enter.
  local WAITING = [[PAGER='sed "s/^/paged /;q"; until read -r x </dev/tty; do :; done']]

  it("pages only a long result", function()
    start(WAITING, "repl")
    window:type("for n = 1, 40 do print('line ' .. n) end; 6 * 7", "Enter")
    lacks(window:await "line 40\n42\nneap>", "paged")
    window:type(LONG, "Enter")
    window:await "paged row"
    window:type("", "Enter")
    lacks(window:await "paged row\n+neap>", "lastrow")
  end)

  for _, pager in ipairs { "no-such-pager", "true", "'head -1; false'" } do
    it("prints the result if the pager is " .. pager, function()
      start("PAGER=" .. pager, "repl")
      window:type(LONG, "Enter")
      window:await(("row\n"):rep(60) .. "lastrow\nneap>")
    end)
  end

  it("lets a live member go on, and prints its messages after the pager", function()
    start_service()
    start(WAITING, "repl --live --name ann --group " .. group)
    window:await "bob ann"
    window:type(LONG, "Enter")
    window:await "paged row"
    window:type("", "C-c")
    service:type "\r"
    service:expect "confirmed:\ttrue"
    lacks(window:await "paged row", "while paging")
    window:type("", "Enter")
    window:await "ann < bob: while paging\nneap>"
  end)

  it("pages at neap.repl() and when attached, where Tab works too", function()
    start(WAITING, ("run --repl %s %s here"):format(script, group))
    window:type(LONG, "Enter")
    window:await "paged row"
    service = pty.start(build.neap .. " repl --attach bob",
      { XDG_RUNTIME_DIR = home, HOME = home, PAGER = "sed s/^/remote/" })
    service:expect "neap> "
    service:type(LONG .. "\r")
    service:expect "remotelastrow\n"
    service:expect "neap> "
    service:type 'timeline { kin\t = "sett\t", member = "b\t'
    service:expect 'kind = "setting", member = "bob'
    window:type("", "Enter")
    window:await "paged row\n+neap>"
  end)

  for _, locale in ipairs { "-u LANG -u LC_ALL", "LC_ALL=C", "LC_ALL=xx_XX.UTF-8" } do
    it("edits and recalls UTF-8 with env " .. locale, function()
      start(locale .. " PWD=/p", "repl")
      window:type("return #'grüße東京", "BSpace")
      window:type("', os.setlocale()", "Enter")
      window:await '\n10%s+"C"\nneap>'
      window:close()
      start(locale .. " PWD=/p", "repl")
      window:type("", "Up")
      window:await "neap> return #'grüße東', os"
    end)
  end

  it("is not shown the records of the level info, unless NEAP_LOG asks for them", function()
    lacks(start_service(), " info ")
    service:close()
    service = pty.start(("%s run %s %s"):format(build.neap, script, group), { NEAP_LOG = "info" })
    service:expect " join: "
  end)
end)
