-- Remote inspection of members, and the REPL commands on, all and diff that use it.

local fails = require("support.expect").fails
local group = require "support.group"
local keys = require "neap.base.keys"
local remote = require "neap.debug.remote"
local neap = require "neap"
local readonly = require "neap.repl.readonly"
local remote_commands = require "neap.repl.commands.remote"

-- Builds a minimal REPL session and returns its commands. `names` lists the local members; the
-- others are inspected remotely.
local function session_of(g, names, is_readonly)
  local session = { members = {}, world = g.sim.world, globals = {} }
  for _, name in ipairs(names) do session.members[name] = g[name] end
  function session.names() return { unpack(names) } end
  function session.is_remote(name) return g[name] and not session.members[name] end
  function session.view_members() return session.sim and {} or g[names[1]]:view().members end
  function session.enter_foreground() end
  session.wrap = is_readonly and readonly.wrap or function(channel) return channel end
  session.unwrap, session.watched = readonly.unwrap, 0
  session.guard_coroutine = function(co)
    assert.equal("thread", type(co))
    session.watched = session.watched + 1
  end
  if #names == #g.names then session.sim = g.sim end
  function session.member(name)
    return session.members[name or names[1]] or error(("unknown member '%s'"):format(name))
  end
  remote_commands.register(session, function(name, f)
    session.globals[name] = session.sim and f or function(...)
      local arguments = { n = select("#", ...), ... }
      local results = g:call(function() return { pcall(f, unpack(arguments, 1, arguments.n)) } end)
      if not results[1] then error(results[2], 0) end
      return unpack(results, 2, table.maxn(results))
    end
  end)
  return session.globals, session
end

describe("a remote member", function()
  it("lists its coroutines while a handler is stuck, and at most 100 #slow", function()
    local tasks = require "neap.debug.tasks"
    local g = group.new {}
    g.bob:on("message", function()
      for _ = 1, 150 do neap.spawn(function() neap.sleep "1s"; neap.sleep "1h" end) end
      neap.sleep "1h"
    end)
    g.ann:send "x"
    g.sim:run "3s"
    local text = tasks.format(g:call(function() return remote.ask(g.ann, "bob", { "tasks" }) end))
    assert.matches("\n  bob +message from ann +sleep +3.0 s +%S*remote_spec.lua:%d+\n", text)
    assert.matches("and 51 more$", text)
    for _, reply in ipairs { "x", {}, { total = 0 / 0, rows = {} }, { total = 1, rows = { 5 } },
      { total = 1, rows = { { ns = 1, member = {} } } } } do
      fails("tasks: reply", tasks.format, reply)
    end
    local row = { member = "\27[2J", task = ("x"):rep(9999), waits_in = "", where = "", ns = 0 }
    text = tasks.format { total = 1, rows = { row } }
    assert.is_true(#text < 1000 and not text:find "\27")
  end)

  it("is named if it is excluded before it answers", function()
    local g, problem = group.new {}, nil
    g.sim:kill "bob"
    g.sim:spawn(function()
      problem = select(2, pcall(remote.ask, g.ann, "bob", { "tasks" }, "5min"))
    end)
    g.sim:run "2min"
    assert.matches("bob left the view before it answered", tostring(problem))
  end)

  it("gives no way to send a request of one's own", function()
    local g = group.new {}
    g:call(function()
      local bob = remote.member(g.ann, "bob")
      assert.same({ { "stack" }, {}, {} },
        { keys.sorted(bob), keys.sorted(bob.stack), keys.sorted(bob.nakack) })
      fails("expected a layer name, got table", function() return bob.stack[{ "buffer" }] end)
    end)
  end)

  it("shows the same values as its local channel", function()
    local g = group.new {}
    g.bob:send "x"
    g.sim:run "100ms"
    g:call(function()
      local bob = remote.member(g.ann, "bob")
      assert.same({ "bob", g.bob.address, "chat" }, { bob.name, bob.address, bob.group })
      assert.same(g.bob:view(), bob:view())
      assert.equal(g.bob.nakack.gap_delay, bob.nakack.gap_delay)
      assert.equal(g.bob.nakack.received, bob.stack.nakack.received)
      assert.is_number(bob.nakack:windows():get("ann").applied)
      assert.matches("^member=cho low=%d+ applied=[^\n]*$", tostring(bob.nakack:windows "cho"))
      assert.same(g.bob.stack:layers(), bob.stack:layers())
      assert.equal(g.bob.stack:metrics().gms.views, bob.stack:metrics().gms.views)
      assert.same({ "ann", "bob", "cho" }, keys.sorted(bob.stack:applied()))
      assert.equal("nothing was set", bob.stack:journal())
      assert(tostring(bob.nakack):find("nakack - Reliable FIFO", 1, true))
      assert.equal("bob is not stuck", bob:why())
    end)
  end)

  it("rejects modifications and unknown names", function()
    local g = group.new {}
    g:call(function()
      local bob = remote.member(g.ann, "bob")
      fails("remote members are read-only", function() bob.nakack.gap_delay = "2ms" end)
      fails("remote members are read-only", function() bob.nakack = nil end)
      fails("trigger_xmit() is not read-only", function() bob.nakack:trigger_xmit() end)
      fails("there is no layer 'journal'; use stack:journal()", function() return bob.journal end)
      fails("did you mean 'received'", function() return bob.nakack.recieved end)
      fails("bob has no layer 'nakak' (did you mean 'nakack'?)", function() return bob.nakak end)
      fails("cannot be called remotely", remote.answer, g.bob, "gms:inject_view x")
      fails("expected a path", remote.answer, g.bob, 7)
    end)
  end)

  it("raises an error if it does not reply before the deadline", function()
    local g = group.new {}
    g.sim:pause "bob"
    g:call(function()
      local start = neap.now()
      local bob = remote.member(g.ann, "bob", { timeout = "500ms" })
      fails("timed out after 500ms", function() return bob.nakack end)
      fails("timed out after 500ms", function() return bob:view() end)
      assert(neap.now() - start <= 5e8 + 1) -- One deadline covers all requests.
    end)
  end)

  it("can opt out of inspection", function()
    local g = group.new {}
    g.bob:serve("neap.look", nil)
    g:call(function()
      local bob = remote.member(g.ann, "bob")
      fails("bob does not serve 'neap.look'", function() return bob.nakack end)
    end)
  end)
end)

describe("the commands on and all", function()
  it("give the same result for local and remote members", function()
    local g = group.new {}
    local direct, via_rpc = session_of(g, { "ann", "bob", "cho" }), (session_of(g, { "ann" }))
    for _, path in ipairs { "stable.interval", "view.id", "view().members[2]", "stack:layers()" } do
      assert.is_truthy(direct.on("bob", path))
      assert.same(direct.on("bob", path), via_rpc.on("bob", path))
      assert.same(direct.all(path), via_rpc.all(path))
    end
    assert.same(direct.on("bob", "nakack.windows")[1].name,
      via_rpc.on("bob", "nakack:windows()")[1].name)
    assert.equal(3, #via_rpc.all "view.id")
    assert.equal("cho", via_rpc.all("view.id")[3].name)
    fails("unknown member 'bbo'", via_rpc.on, "bbo", "view")
  end)

  it("report a path that leads to no value", function()
    local env = session_of(group.new {}, { "ann" })
    assert.same({ nil, "bob has no value 'view.idd'" }, { env.on("bob", "view.idd") })
    assert.equal("ann has no value 'view.idd'", env.all("view.idd")[1].error)
  end)

  it("show a whole layer of each member", function()
    local env = session_of(group.new {}, { "ann" })
    assert.matches("^ann:\n  frag %- .*\nbob:\n  frag %- ", tostring(env.all "frag"))
  end)

  it("take only paths", function()
    local env = session_of(group.new {}, { "ann" })
    for _, bad in ipairs { 7, print, "", "collectgarbage('count')", "nakack.sent + 1", "x = 1",
      "nakack..sent", "nakack sent", "view.id.", "view()()", "nakack.sent;", ".view" } do
      fails('on: expected a path, as in on("bob", "nakack.sent")', env.on, "bob", bad)
      fails('all: expected a path, as in all("nakack.sent")', env.all, bad)
    end
  end)

  it("apply the session's time limit to each remote query", function()
    local g = group.new {}
    local via_rpc, session = session_of(g, { "ann" })
    via_rpc.all "view.id"
    assert.equal(2, session.watched) -- Only bob and cho are queried remotely; ann is local.
  end)

  it("show an error row for a crashed member after two seconds", function()
    local g = group.new {}
    local env = session_of(g, { "ann" })
    g.sim:kill("bob", { silent = true })
    local start = g.sim:now()
    local rows = env.all "view.id"
    assert.same({
      { name = "ann", value = g.ann:view().id, error = "" },
      { name = "bob", value = "", error = "timed out after 2s" },
      { name = "cho", value = g.ann:view().id, error = "" },
    }, rows)
    assert.equal(2e9, g.sim:now() - start)
    assert.same({ n = 2, nil, "timed out after 1s" }, { n = 2, env.on("bob", "view.id",
      { timeout = "1s" }) })
  end)
end)

describe("diff", function()
  it("lists the parameters that differ, for local and remote members #slow", function()
    local g = group.new {}
    g.bob.mfc.max_credits = "10MB"
    local direct, via_rpc = session_of(g, { "ann", "bob", "cho" }), (session_of(g, { "ann" }))
    assert.same({ { name = "mfc.max_credits", ann = "auto", bob = "10MB" } },
      direct.diff(g.ann, g.bob))
    assert.same(direct.diff("ann", "bob"), via_rpc.diff("ann", "bob"))
    local attached = session_of(g, { "ann", "bob", "cho" }, true)
    assert.same(direct.diff("ann", "bob"), attached.diff("ann", "bob"))
    assert.same(direct.all "view.id", attached.all "view.id")
    assert.same({ { name = "mfc.max_credits", ann = "auto", bob = "10MB", cho = "auto" } },
      via_rpc.diff())
    assert.equal("no differences", via_rpc.diff("ann", "cho"))
    fails("diff: expected at least two members", via_rpc.diff, "ann")
  end)

  it("omits closed members", function()
    local g = group.new {}
    local direct = session_of(g, { "ann", "bob", "cho" })
    g.sim:kill("cho", { silent = true })
    g.sim:run "60s"
    assert.equal("no differences", direct.diff())
    local _, problem = direct.diff(g.ann, g.cho)
    assert.equal("cho: cho is closed", problem)
  end)

  it("detects differences in layers and wire versions", function()
    local g = group.new { names = { "ann" } }
    g.sim:join("chat", { stack = neap.stack(function(s)
      return s.extend("lan", { "With barrier.", s.before("frag", s.barrier {}),
        s.udp { version = "5.5.7" } })
    end), name = "dee" })
    g.sim:run "3s"
    g.dee = require("neap.debug.why.snapshot").of(g.sim.world):member("dee", "chat")
    g.names = { "ann", "dee" }
    local text = {}
    local result = session_of(g, { "ann", "dee" }).diff(g.ann, g.dee)
    for _, row in ipairs(result) do text[row.name] = row end
    assert.equal("5.5.7", text["udp.version"].dee)
    assert.matches("^dee has barrier\n", tostring(result))
  end)

  it("names a member that does not reply", function()
    local g = group.new {}
    g.sim:pause "bob"
    local rows, problem = session_of(g, { "ann" }).diff("ann", "bob")
    assert.is_nil(rows)
    assert.equal("bob: timed out after 2s", problem)
  end)
end)

describe("a member with undelivered messages", function()
  it("can be inspected while its callback is suspended", function()
    local g = group.new {}
    g.bob:on("message", function() neap.sleep "1h" end)
    for i = 1, 5 do g.ann:send(i) end
    g.sim:run "100ms"
    g:call(function()
      local start = neap.now()
      local text = remote.member(g.ann, "bob"):why()
      assert(text:find "bob's callback for ann#%d+ has not returned", text)
      assert(neap.now() - start < 1e8)
    end)
  end)

  it("can be inspected while it has no message handler", function()
    local g = group.new {}
    g.bob:on("message", nil)
    for i = 1, 5 do g.ann:send(i) end
    g.sim:run "100ms"
    g:call(function()
      assert(remote.member(g.ann, "bob"):why():find "bob has no message handler: 5 messages")
    end)
  end)
end)
