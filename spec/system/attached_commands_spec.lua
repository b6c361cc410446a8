-- Every command of an attached REPL, and every subcommand that attaches, at a service in each kind
-- of host, with one group and with two, and then with a member that is stopped.
--
-- The inputs come from the registry of commands. All services run at once, because most of the time
-- goes to timeouts: each has a coroutine, which yields while it waits.

local C = require "neap.base.cdef"
local build = require "support.build"
local commands = require "neap.repl.commands"
local frames = require "neap.repl.frames"
local fs = require "neap.base.fs"
local json = require "neap.base.json"
local netns = require "support.netns"
local nginx = require "support.nginx"

local HOSTS = { "run", "luv", "luv_guest", "step", "c", "nginx" }
local FIXTURES = "spec/support/fixtures/hosts/"
local TIME_LIMIT = 300 -- Seconds for one phase.

-- Each service has a port of its own. A stopped member stays in the view.
local STACK = [[return extend("lan", { "A service.", gms { join_timeout = "200ms" },
  fd_all { timeout = "10min" }, udp { group = "239.7.7.7:%d" } })]]

local TUNE = 'tune { "nakack.retransmission", rounds = 2, slot = "300ms" }'

-- Replaces the examples that need a simulation, or that take long.
local LIVE_EXAMPLES = {
  ['tune { "nakack.retransmission", goal = "packets" }'] = TUNE,
  ['tune "nakack.retransmission"; keep(2)'] = "keep(1)",
  ['profile(bob, "5s")'] = 'profile(bob, "200ms")',
  ['watch("ann.nakack", { count = 2 })'] = 'watch("ann.nakack", { count = 2, interval = "50ms" })',
  ['use "chat"; use()'] = "use(ann.group); use()",
  ['diff "./stacks/lossy.lua"'] = 'diff(ann, "$STACK")',
  ['apply("lan", { members = { bob } })'] = 'apply("$STACK", { members = { bob } })',
  ["clear(1)"] = "clear()",
  ['follow { from = "ann", seqno = 1 }'] = 'follow { from = "bob", body = "x" }',
  ["pcall(run_until, function() local price = 5; error(price) end); locals()"] = "pcall(locals)",
}

-- Further inputs, which keep the host's thread busy for longest.
local HEAVY_INPUTS = { 'help "commands"', 'help "retransmit"', 'help "channel"', 'all "why"' }

-- Inputs that read, and whose result has a part for each group.
local BY_GROUP = { "status()", "timeline()", "why()", 'all "view.id"', "view(bob)", "ann.nakack",
  "stack(bob)", "journal(ann)", "tasks(bob)" }

local function list_inputs()
  local inputs, unused = {}, {}
  for example in pairs(LIVE_EXAMPLES) do unused[example] = true end
  for _, group in ipairs(commands.groups) do
    for _, entry in ipairs(group.simulated and {} or group.usage) do
      local example = entry.example or entry[2]
      unused[example] = nil
      if not entry.simulated then
        table.insert(inputs, { name = entry[1], text = LIVE_EXAMPLES[example] or example,
          mutates = group.mutates and not entry.readonly })
      end
    end
  end
  assert.same({}, unused)
  for _, text in ipairs(HEAVY_INPUTS) do table.insert(inputs, { name = "help", text = text }) end
  return inputs
end

-- ---- Clients ------------------------------------------------------------------------------------

-- Runs inputs in a new session. Returns the status of the last, and all output.
local function attach(service, ...)
  local fd = C.neap_unix_connect(service.socket)
  assert(fd >= 0, ("cannot connect to %s (%d): %s"):format(service.title, fd,
    service.process:output()))
  local writer, bytes, output, status = frames.writer(fd), "", {}, nil
  writer:write("hello", "write piped")
  for _, input in ipairs { ... } do
    writer:write("run", (input:gsub("%$STACK", service.stack)))
    repeat
      local kind, text, rest = frames.parse(bytes)
      if not kind then coroutine.yield(input) end
      bytes = rest or assert(frames.read(fd, bytes), service.title .. " has ended at " .. input)
      if kind == "print" then table.insert(output, text) end
      status = text
    until kind == "done"
  end
  fs.close_fd(fd)
  return status, table.concat(output)
end

-- Runs a subcommand, in which $T stands for the target. Returns like `attach`.
local function subcommand(service, arguments)
  local net = service.net
  local process = net:spawn("host", build.neap .. " "
    .. arguments:gsub("%$T", service.socket):gsub("%$STACK", service.stack))
  while process:is_running() do coroutine.yield(arguments) end
  local status = process:exit_status() == 0 and "done" or "failed"
  process:kill()
  return status, process:output()
end

-- Runs functions as coroutines until all have returned.
local function run_all(functions)
  local deadline = netns.now() + TIME_LIMIT
  for index, f in ipairs(functions) do functions[index] = coroutine.create(f) end
  repeat
    local waiting = {}
    for _, co in ipairs(functions) do
      if coroutine.status(co) ~= "dead" then
        local ok, result = coroutine.resume(co)
        assert(ok, result)
        table.insert(waiting, result)
      end
    end
    assert(netns.now() < deadline, "no end of " .. table.concat(waiting, ", "))
    netns.sleep(0.005)
  until not waiting[1]
end

-- ---- Checks -------------------------------------------------------------------------------------

describe("an attached command #real #slow #serial #once", function()
  local net, services, inputs, problems

  local function expect(service, input, holds, output)
    if holds then return end
    table.insert(problems, ("%s: %s\n%s"):format(service.title, input, output:sub(1, 600)))
  end

  local function names_groups(service, output)
    return output:find(service.groups[1], 1, true) and output:find(service.groups[2], 1, true)
  end

  local function choose(service) return ("use { group = %q }"):format(service.groups[1]) end

  -- Checks what must hold after any input, and returns the status and the output.
  local function harmless(service, input, status, output)
    local is_harmed = output:find "aborted:" or output:find "internal error"
      or output:find "stack traceback" or output:find "attempt to"
    expect(service, input, not is_harmed, output)
    local log = service.process:output()
    expect(service, input, not log:find("FAULT", service.checked), log:sub(service.checked))
    service.checked = #log + 1
    return status, output
  end

  local function subcommands(service)
    return { "status $T", "status $T --json", "timeline $T", "timeline $T --json" },
      { "apply $STACK $T --dry-run", "apply $STACK $T --all",
        "tune $T nakack.retransmission --rounds 2 --slot 300ms" },
      service.groups[2] and " --group " .. service.groups[1] or ""
  end

  local function start_host(host, service)
    local stack, list = service.stack, table.concat(service.groups, ",")
    if host == "nginx" then
      local server = nginx.start(net, "host", { init = ([[
        local service = require "support.fixtures.hosts.service"
        ngx.timer.every(service.PERIOD_MS / 1e3, service.tick)
        require("neap.nginx").start(function() return service.join("ann", %q, %q)[1] end,
          { repl = true })]]):format(stack, list) })
      net:await(10, function() return server:workers()[1] end, "nginx has no worker")
      return server.process, server:workers()[1]
    end
    local runner = (host == "step" or host == "luv_guest") and "luajit" or build.neap .. " run"
    local command = host == "c" and ("%s/host %s %s"):format(net.dir, stack, list:gsub(",", " "))
      or ("%s %smain.lua %s %s %s"):format(runner, FIXTURES, host, stack, list)
    local process = net:spawn("host", ("env XDG_RUNTIME_DIR=%s NEAP_LOG=warning "
      .. "NEAP_INTERFACE=eth0 LUA_PATH='%s' LUA_CPATH='%s' %s")
      :format(net.dir, package.path, package.cpath, command))
    return process, process.pid
  end

  local function await_join(process)
    net:await(60, function() return process:output():find "joined\n" end, "no join")
  end

  local unavailable = nginx.unavailable()

  lazy_setup(function()
    if unavailable then return end
    net, services, inputs = netns.new { "host" }, {}, list_inputs()
    local text, code = build.run(("cc -Icsrc %smain.c -L%s -lneap -Wl,-rpath,$(realpath %s) -o %s")
      :format(FIXTURES, build.lib, build.lib, net.dir .. "/host"))
    assert.equal(0, code, text)
    for _, host in ipairs(HOSTS) do
      for _, groups in ipairs { { host .. "-only" }, { host .. "-one", host .. "-two" } } do
        local service = { title = table.concat(groups, " and "), groups = groups, net = net,
          stack = ("%s/stack%d.lua"):format(net.dir, #services), checked = 1 }
        assert(fs.write_file(service.stack, STACK:format(7600 + #services)))
        service.process, service.pid = start_host(host, service)
        service.socket = net.dir .. "/neap/" .. service.pid
        table.insert(services, service)
      end
    end
    for _, service in ipairs(services) do
      await_join(service.process)
      service.bob, service.cho = start_host("bob", service), start_host("cho", service)
    end
    for _, service in ipairs(services) do
      await_join(service.bob)
      await_join(service.cho)
    end
  end)

  lazy_teardown(function() if net then net:close() end end)

  -- Runs check(service) for all services at once, `count` times each.
  local function check_all(check, count)
    if unavailable then return pending(unavailable) end
    local functions = {}
    problems = {}
    for _, service in ipairs(services) do
      for index = 1, count or 1 do
        table.insert(functions, function() check(service, index) end)
      end
    end
    run_all(functions)
    assert.equal("", table.concat(problems, "\n\n"))
  end

  it("works in every host, for the only group or the chosen one", function()
    check_all(function(service)
      local first = service.groups[2] and choose(service) or "nil"
      attach(service, "for _, row in ipairs(status()) do "
        .. "use { group = row.group } repeat neap.sleep '50ms' until #view().members == 3 end")
      attach(service, first, "packet_buffer(true)")
      local reading, changing, group = subcommands(service)
      for _, arguments in ipairs(table.move(changing, 1, #changing, #reading + 1, reading)) do
        local status, output = harmless(service, arguments, subcommand(service, arguments .. group))
        -- The services share the processors, so a sender can miss a whole slot of a trial.
        expect(service, arguments, status == "done" or output:find "there was no traffic", output)
      end
      for _, input in ipairs(inputs) do
        local status, output = harmless(service, input.text, attach(service, first, input.text))
        expect(service, input.text, status == "done" or status == "quit", output)
        expect(service, input.text, not output:find(service.groups[2] or "^$", 1, true), output)
      end
    end)
  end)

  it("covers both groups if it reads, and is refused if it changes something", function()
    check_all(function(service)
      if not service.groups[2] then return end
      local function journals() return select(2, attach(service, "journal(ann)")) end
      local before = journals()
      for _, input in ipairs(inputs) do
        local status, output = harmless(service, input.text, attach(service, input.text))
        local is_refused = status == "failed" and output:find "choose one"
          and names_groups(service, output)
        local is_for_process = input.name == "reload" or input.name == "clear"
          or input.name == "get_state" -- Its example only reads.
        expect(service, input.text, is_refused
          or status ~= "failed" and (is_for_process or not input.mutates), output)
      end
      expect(service, "the journals", journals() == before, journals())
      for _, input in ipairs(BY_GROUP) do
        local status, output = attach(service, input)
        expect(service, input, status == "done" and (names_groups(service, output)
          or input == "tasks(bob)"), output)
      end
      local reading, changing = subcommands(service)
      for _, arguments in ipairs(reading) do
        local status, output = subcommand(service, arguments)
        expect(service, arguments, status == "done" and names_groups(service, output)
          and (not arguments:find "json" or json.decode(output)), output)
      end
      for _, arguments in ipairs { changing[2], changing[3] } do
        local status, output = subcommand(service, arguments)
        expect(service, arguments, status == "failed" and names_groups(service, output), output)
      end
    end)
  end)

  it("ends and harms no host while a member is stopped", function()
    local SESSIONS = 4 -- A process accepts eight, including those that have just ended.
    for _, service in ipairs(services or {}) do service.cho:pause() end
    check_all(function(service, session)
      local first = service.groups[2] and session % 2 == 0 and choose(service) or "nil"
      for index = session, #inputs, SESSIONS do
        local input = inputs[index]
        local prefix = input.mutates and service.groups[2] and choose(service) or first
        harmless(service, input.text, attach(service, prefix, input.text))
      end
      local reading, changing, group = subcommands(service)
      local arguments = reading[session]
      local status, output = harmless(service, arguments, subcommand(service, arguments))
      expect(service, arguments, status == "done" and output:find "cho", output)
      if not changing[session] then return end
      arguments = changing[session] .. group
      harmless(service, arguments, subcommand(service, arguments))
    end, SESSIONS)
  end)
end)
