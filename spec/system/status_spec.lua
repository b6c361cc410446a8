-- `neap status`, why and the log, for faults of the application in real processes.

local build = require "support.build"
local has = require("support.expect").has_all
local json = require "neap.base.json"
local pty = require "support.pty"

-- ann multicasts once bob and cho have joined. bob's handler then blocks the event loop and raises.
-- Later it blocks more briefly and stays suspended. cho has a busy service, and replies nonsense.
-- Several callers keep cho busy however long a reply takes, and no member is excluded for a block.
local MEMBER = [[
local neap = require "neap"
local name = arg[2]
local function on_message(msg)
  if name ~= "bob" then return end
  if msg.body == "wait" then neap.sleep "10ms"; os.execute "sleep 0.5"; neap.sleep "1h" end
  os.execute "sleep 1.2"
  error "disk is full"
end
neap.run(function()
  local channel = neap.assert(neap.join("status-" .. arg[1],
    { stack = "lan", name = name, with = { fd_all = { timeout = "5min" } },
      on = { message = on_message } }))
  if name == "cho" then channel:serve("neap.look", function() return { view = 1 } end) end
  channel:serve("work", function() os.execute "sleep 0.1" end)
  channel:serve("is_ready", function() return true end)
  print "ready"
  if name ~= "ann" then return end
  while #channel:view().members < 3 do neap.sleep "10ms" end
  while not channel:call("cho", "is_ready") do neap.sleep "10ms" end
  channel:send "block"
  channel:send "wait"
  for _ = 1, 3 do
    neap.spawn(function() for _ = 1, 15 do channel:call("cho", "work") end end)
  end
end, { repl = true })
]]

-- A member in C whose callback takes 15 ms, and whose service takes 100 ms if it is asked to.
local C_MEMBER = [[
#include <neap.h>
#include <unistd.h>
static void on_message(struct neap_member *m, const struct neap_message *message, void *context)
{
  usleep(15000);
}
static void post(struct neap_member *m, int id, struct neap_value_ref *args,
  const struct neap_message *request, void *context)
{
  if (request->len) usleep(100000);
  neap_reply_value(m, id, args);
}
int main(int argc, char **argv)
{
  struct neap_callbacks on = {.message = on_message};
  struct neap *neap = neap_new();
  struct neap_join_options options = {.stack = "lan", .name = "dee", .on = &on};
  neap_serve(neap_join_with(neap, argv[1], &options), "post", post, NULL);
  while (neap_step(neap, NEAP_NO_TIMEOUT) > 0) continue;
}
]]

it("a member in C reports the time in its callback and its service #real #slow #serial", function()
  if os.getenv "NEAP_SAN" then pending "the program is not linked with the sanitizers" end
  local source, group = build.write("status/member.c", C_MEMBER), "status-c-" .. os.time()
  local program = source .. ".out"
  local text, code = build.run(("cc -Icsrc %s -L%s -lneap -Wl,-rpath,%s -o %s")
    :format(source, build.lib, build.lib, program))
  assert.equal(0, code, text)
  local dee = pty.start(program .. " " .. group, {})
  finally(function() dee:close() end)
  text = build.script("status/sender.lua", ([[
    local neap = require "neap"
    neap.run(function()
      local ann = neap.assert(neap.join(%q, { stack = "lan", name = "ann" }))
      local rows, deadline = nil, neap.now() + 15e9
      repeat
        for _ = 1, 25 do ann:send "x" end
        neap.sleep "400ms"
        rows = ann:status()
      until tostring(rows):find "dee's handlers" or neap.now() > deadline
      print(rows)
      local timeline
      repeat
        for n = 1, 50 do ann:call("dee", "post", n %% 10 == 0 and "slow" or "") end
        timeline = tostring(ann:timeline { kind = "loop" })
      until timeline:find "'post'" or neap.now() > deadline + 15e9
      print(timeline)
      ann:close()
    end)
  ]]):format(group))
  has(text, "\n  dee   ", "dee's handlers are busy", "the C message callback takes")
  assert.is_true(tonumber(text:match "takes ([%d.]+)ms") > 10, text)
  assert.is_true(tonumber(text:match "the service 'post' takes ([%d.]+)ms per call") >= 100, text)
end)

-- Each process of a raft cluster is alone in its view.
it("a raft voter has a row for the voters that it cannot ask #real #slow #serial", function()
  local path = build.write("status/voter.lua", [[
    local neap = require "neap"
    neap.run(function()
      print(neap.assert(neap.join("status-raft", { stack = "raft", name = arg[1] })):status())
    end)
  ]])
  local directory, voters = build.temp_dir(), {}
  finally(function()
    for _, voter in ipairs(voters) do voter:close() end
    build.run("rm -rf " .. directory)
  end)
  for index, name in ipairs { "ann", "bob" } do
    voters[index] = pty.start(("%s run --repl %s %s"):format(build.neap, path, name),
      { NEAP_VOTERS = "ann,bob", NEAP_DATA_DIR = directory .. "/" .. name,
        XDG_RUNTIME_DIR = directory })
  end
  voters[1]:expect "bob   cannot be asked without views"
  voters[2]:expect "ann   cannot be asked without views"
  local output = build.run(([[echo 'all "raft.term"; on("bob", "view")' | tr ';' '\n' |
    XDG_RUNTIME_DIR=%s %s repl --attach ann]]):format(directory, build.neap))
  assert.matches('\n  bob +a stack without views cannot ask.*\nnil\t"a stack without', output)
end)

it("status and all list the fixed members that they cannot ask #real #slow", function()
  local directory = build.temp_dir()
  build.run(("cd %s && $OLDPWD/%s new protocol spread"):format(directory, build.neap))
  local ann = pty.start(("%s run --repl %s %s/spread_stack.lua"):format(build.neap,
    build.write("status/fixed.lua", [[
      local neap = require "neap"
      neap.run(function() print(neap.join("fixed", { stack = arg[1], name = "ann" })) end)
    ]]), directory), { NEAP_MEMBERS = "ann,bob", XDG_RUNTIME_DIR = directory })
  finally(function()
    ann:close()
    build.run("rm -rf " .. directory)
  end)
  ann:expect "ann"
  local output = build.run(([[printf 'status()\nall "name"\n' |
    XDG_RUNTIME_DIR=%s %s repl --attach]]):format(directory, build.neap))
  has(output, "bob   cannot be asked without views", "bob   a stack without views cannot ask it")
end)

describe("a blocked event loop #real #slow", function()
  -- Runs `code` with a joined `channel`. Returns the callback that status() blames.
  local function culprit(code)
    local text = build.script("status/blocking.lua", ([[
      local neap, block, is_done = require "neap"
      local function start(channel)
        %s
      end
      function block()
        local deadline = neap.now() + 600e6
        repeat until neap.now() > deadline
        is_done = true
      end
      neap.run(function()
        local channel = neap.assert(neap.join("status-blocking", { stack = "bare", name = "ann" }))
        start(channel)
        while not is_done do neap.sleep "10ms" end
        neap.sleep "50ms"
        print(channel:status())
        os.exit(0, true)
      end)
    ]]):format(code))
    local rest = assert(text:gsub("%s+", " "):match "was blocked for .- ago(.*)", text)
    return rest:match "^, by (.-) at %S*blocking.lua:%d+"
  end

  it("names a handler that then yields", function()
    assert.equal('the "message" handler', culprit [[
      channel:on("message", function() block() neap.sleep "1h" end)
      channel:send "x"]])
  end)

  -- After a few fast deliveries, the time slice is no longer checked before each message.
  it("names a handler that yields for the sender's next message", function()
    assert.equal('the "message" handler', culprit [[channel:on("message", function(msg)
        if msg.body == "block" then block() elseif msg.body == "wait" then neap.sleep "1h" end
      end)
      for _ = 1, 16 do channel:send "fast" end
      channel:send "block"
      channel:send "wait"]])
  end)

  for _, body in ipairs { 'block() neap.sleep "1h"', 'block() neap.sleep "1ms"',
    'neap.sleep "1ms" block()', 'neap.sleep "1ms" block() neap.sleep "1h"' } do
    it("names a service that runs " .. body, function()
      assert.equal("the service 'work'", culprit(([[channel:serve("work", function() %s end)
        neap.spawn(function() channel:call("ann", "work") end)]]):format(body)))
    end)
  end

  it("does not name a handler that was suspended meanwhile", function()
    assert.is_nil(culprit [[channel:on("message", function()
        neap.spawn(block)
        neap.sleep "1ms"
      end)
      channel:send "x"]])
  end)
end)

describe("neap status #real", function()
  it("shows a member of another process", function()
    local home = build.temp_dir()
    local member = pty.start(("%s run %s alone-%d bob"):format(build.neap,
      build.write("status/member.lua", MEMBER), os.time()), { HOME = home, XDG_RUNTIME_DIR = home })
    finally(function()
      member:close()
      build.run("rm -rf " .. home)
    end)
    member:expect "ready"
    local output, code = build.run(("XDG_RUNTIME_DIR=%s timeout 20 %s status bob --json")
      :format(home, build.neap))
    assert.equal(0, code, output)
    local bob = json.decode(output)[1]
    assert.same({ "bob", 1 }, { bob.name, bob.view_size })
  end)
end)

describe("a live group with a faulty application #real #slow #serial", function()
  local home, members

  local function neap(arguments, input)
    return build.run(("echo '%s' | XDG_RUNTIME_DIR=%s timeout 20 %s %s")
      :format(input or "", home, build.neap, arguments))
  end

  setup(function()
    home, members = build.temp_dir(), {}
    local path, id = build.write("status/member.lua", MEMBER), os.time()
    for _, name in ipairs { "ann", "bob", "cho" } do
      members[name] = pty.start(("%s run %s %d %s"):format(build.neap, path, id, name),
        { HOME = home, XDG_RUNTIME_DIR = home, NEAP_LOG = "warning" })
      members[name]:expect "ready"
    end
    members.bob:expect "loop_blocked: the event loop was blocked for"
    members.bob:expect 'handler_suspended: the "message" handler at'
    members.cho:expect "handler_busy: cho's handlers are busy"
    members.cho:expect "the service 'work' at"
  end)
  teardown(function()
    for _, name in ipairs { "ann", "bob", "cho" } do members[name]:close() end
    build.run("rm -rf " .. home)
  end)

  it("shows the faults with their places at another member", function()
    for _, output in ipairs { neap "status ann", (neap("repl --attach ann", "why()")) } do
      has(output:gsub("%s+", " "), "bob has raised 1 error", ":7: disk is full",
        'by the "message" handler at', "member.lua:3", "member.lua:5")
      assert.is_true(tonumber(output:match "bob's event loop was blocked for ([%d.]+)s") >= 1.2)
    end
  end)

  it("prints figures in base units, and rejects an invalid reply", function()
    local output, code = neap "status ann --json"
    assert.equal(0, code, output)
    local _, bob, cho = unpack((json.decode(output)))
    assert.same({ "bob", 3, 1 }, { bob.name, bob.view_size, bob.handler_errors })
    assert.is_true(bob.loop_lag_seconds >= 1.2 and bob.loop_lag_seconds < 60)
    assert.is_true(bob.heap_bytes > 1e5)
    has(cho.problem, "invalid reply")
  end)

  it("exports the lag and the heap as metrics", function()
    local output = neap("repl --attach bob --write", 'print(require("neap").metrics.text())')
    assert.is_true(tonumber(output:match "\nneap_channel_loop_lag_seconds%b{} (%S+)") >= 1.2)
    assert.is_true(tonumber(output:match "\nneap_channel_lua_heap_bytes%b{} (%S+)") > 1e5)
  end)

  it("fails if the target does not exist", function()
    assert.equal(1, select(2, neap "status nobody"))
  end)
end)
