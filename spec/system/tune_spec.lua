-- `neap tune` on a group of real processes.

local build = require "support.build"
local expect = require "support.expect"
local fs = require "neap.base.fs"
local pty = require "support.pty"

describe("neap tune #real #slow #serial", function()
  local programs, environment

  local function start(arguments)
    table.insert(programs, pty.start(build.neap .. " " .. arguments, environment))
    return programs[#programs]
  end

  local function run(command)
    return build.run(("export XDG_RUNTIME_DIR=%s; %s"):format(environment.XDG_RUNTIME_DIR,
      command:gsub("neap", build.neap)))
  end

  local function modes() return (run "echo nakack.retransmission | neap repl --attach bob") end

  setup(function()
    programs, environment = {}, { XDG_RUNTIME_DIR = build.temp_dir() }
    local group = "tune-" .. os.time()
    for _, name in ipairs { "ann", "bob" } do
      start(("run --repl spec/long/tune/member.lua %s %s 5ms"):format(name, group))
        :expect "joined\n"
    end
  end)

  teardown(function()
    for _, program in ipairs(programs) do program:close() end
  end)

  it("restores the settings at Ctrl-C, and fails", function()
    local tune = start "tune ann nakack.retransmission=ack stable.interval=1s,2s,3s,4s --slot 10s"
    tune:expect "left"
    for _ = 1, 1000 do
      if run "echo 'journal()' | neap repl --attach bob":find "trial of" then break end
    end
    tune:type "\3"
    assert.equal(1, tune:wait())
    for _ = 1, 1000 do
      if not run "echo 'show()' | neap repl --attach bob":find "a trial" then break end
    end
    assert.equal("nak\n", modes())
    expect.has((run "echo 'keep(2)' | neap repl --attach ann --write"), "no finished trial")
  end)

  it("refuses a file that it cannot write, before the trial", function()
    local text, status = run "neap tune ann --csv /no/such/trial.csv"
    assert.equal(2, status)
    expect.has(text, "existing directory")
  end)

  it("finds its target by a name with dots, a pid, a socket, or as the only process", function()
    local home = build.temp_dir()
    local member = pty.start(("%s run --repl spec/long/tune/member.lua db.east dots-%d 5ms")
      :format(build.neap, os.time()), { XDG_RUNTIME_DIR = home })
    finally(function() member:close() end)
    member:expect "joined\n"
    for _, target in ipairs { "db.east", member.pid, home .. "/neap/" .. member.pid, "" } do
      local text = build.run(("XDG_RUNTIME_DIR=%s %s tune %s nakack.retransmission --rounds 2 "
        .. "--slot 100ms"):format(home, build.neap, target))
      expect.has(text, "Trial of")
    end
  end)

  it("gives a verdict, writes its files, and lets a later session keep a row", function()
    local csv = environment.XDG_RUNTIME_DIR .. '/a"b.csv'
    local text, status = run("neap tune ann nakack.retransmission --goal nakack.acks_sent "
      .. "--maximize --rounds 6 --slot 200ms --csv " .. build.quote(csv))
    assert.equal(0, status, text)
    expect.has(text, "Row 2 is best, with the highest nakack.acks_sent")
    assert.matches("^row,nakack.retransmission,round,.*\n2,ack,6,", fs.read_file(csv))
    assert.equal("nak\n", modes())
    assert.equal("nakack.retransmission: nak -> ack at ann bob\n",
      (run "echo 'keep(2)' | neap repl --attach ann --write"))
  end)
end)
