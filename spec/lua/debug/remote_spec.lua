-- What members show of each other: neap.look; and the words of the prompt on, all and diff.

local fails = require("support.expect").fails
local group = require "support.group"
local keys = require "neap.base.keys"
local look = require "neap.debug.remote"
local neap = require "neap"
local readonly = require "neap.repl.readonly"
local remote = require "neap.repl.commands.remote"

-- A session as at a prompt; `names`: the members that are here.  Of others it knows by asking.
-- reads: it only reads, as one that is attached.
local function session_of(g, names, reads)
  local session = { members = {}, world = g.sim.world, globals = {} }
  for _, name in ipairs(names) do session.members[name] = g[name] end
  function session.names() return { unpack(names) } end
  function session.drive(f) f() end
  session.wrap = reads and readonly.wrap or function(channel) return channel end
  session.unwrap, session.watched = readonly.unwrap, 0
  session.guard_coroutine = function(co)
    assert.equal("thread", type(co))
    session.watched = session.watched + 1
  end
  if #names == #g.names then session.sim = g.sim end
  function session.member() return session.members[session.names()[1]] end
  remote.register(session, function(word, f) session.globals[word] = f end)
  return session.globals, session
end

describe("another member", function()
  it("is read like a channel, and shows what the channel itself does", function()
    local g = group.new {}
    g.bob:send "x"
    g.sim:run "100ms"
    g:call(function()
      local bob = look.member(g.ann, "bob")
      assert.same({ "bob", g.bob.address, "chat" }, { bob.name, bob.address, bob.cluster })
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

  it("cannot be changed by looking, and says what it has not", function()
    local g = group.new {}
    g:call(function()
      local bob = look.member(g.ann, "bob")
      fails("others are only looked at", function() bob.nakack.gap_delay = "2ms" end)
      fails("others are only looked at", function() bob.nakack = nil end)
      fails("trigger_xmit() is not asked of others", function() bob.nakack:trigger_xmit() end)
      fails("did you mean 'received'", function() return bob.nakack.recieved end)
      fails("bob has no layer 'nakak' (did you mean 'nakack'?)", function() return bob.nakak end)
      fails("it may change something", look.answer, g.bob, "gms:inject_view x")
      fails("a path is wanted", look.answer, g.bob, 7)
    end)
  end)

  it("that does not answer is an error when the time is over", function()
    local g = group.new {}
    g.sim:pause "bob"
    g:call(function()
      local began = neap.now()
      local bob = look.member(g.ann, "bob", { timeout = "500ms" })
      fails("no answer in 500ms", function() return bob.nakack end)
      fails("no answer in 500ms", function() return bob:view() end)
      assert(neap.now() - began <= 5e8 + 1) -- The time is for all that is asked.
    end)
  end)

  it("may refuse to be looked at", function()
    local g = group.new {}
    neap.serve(g.bob, "neap.look", nil)
    g:call(function()
      local bob = look.member(g.ann, "bob")
      fails("bob does not serve 'neap.look'", function() return bob.nakack end)
    end)
  end)
end)

describe("on and all", function()
  it("say the same of a member that is here and of one that is asked", function()
    local g = group.new {}
    local here, there = session_of(g, { "ann", "bob", "cho" }), (session_of(g, { "ann" }))
    local function f(m) return { id = m:view().id, interval = m.stable.interval } end
    assert.same(here.on("bob", f), there.on("bob", f))
    assert.equal(here.on("bob", "stable.interval"), there.on("bob", "stable.interval"))
    assert.same(here.all(f), there.all(f))
    assert.equal(3, #there.all "view.id")
    assert.equal("cho", there.all("view.id")[3].name)
    fails("unknown member 'bbo' (did you mean 'bob'?)", there.on, "bbo", f)
    fails("a function or a path", there.on, "bob", 7)
  end)

  it("hold nobody up who looks from elsewhere: each look has the limit of a chunk", function()
    local g = group.new {}
    local there, session = session_of(g, { "ann" })
    there.all "view.id"
    assert.equal(2, session.watched) -- ann is here.
  end)

  it("show who is dead as a row, after two seconds, not as a hang", function()
    local g = group.new {}
    local words = session_of(g, { "ann" })
    g.sim:kill "bob"
    local began = g.sim:now()
    local rows = words.all "view.id"
    assert.same({
      { name = "ann", value = g.ann:view().id, error = "" },
      { name = "bob", value = "", error = "no answer in 2s" },
      { name = "cho", value = g.ann:view().id, error = "" },
    }, rows)
    assert.equal(2e9, g.sim:now() - began)
    assert.same({ n = 2, nil, "no answer in 1s" }, { n = 2, words.on("bob", "view.id",
      { timeout = "1s" }) })
  end)
end)

describe("diff", function()
  it("gives what differs, in columns, of members here and elsewhere", function()
    local g = group.new {}
    g.bob.mfc.max_credits = "10MB"
    local here, there = session_of(g, { "ann", "bob", "cho" }), (session_of(g, { "ann" }))
    assert.same({ { name = "mfc.max_credits", ann = "4MB", bob = "10MB" } },
      here.diff(g.ann, g.bob))
    assert.same(here.diff("ann", "bob"), there.diff("ann", "bob"))
    local attached = session_of(g, { "ann", "bob", "cho" }, true)
    assert.same(here.diff("ann", "bob"), attached.diff("ann", "bob"))
    assert.same(here.all "view.id", attached.all "view.id")
    assert.same({ { name = "mfc.max_credits", ann = "4MB", bob = "10MB", cho = "4MB" } },
      there.diff())
    assert.equal("no differences", there.diff("ann", "cho"))
    fails("diff: expected at least two members", there.diff, "ann")
  end)

  it("leaves out who is gone", function()
    local g = group.new {}
    local here = session_of(g, { "ann", "bob", "cho" })
    g.sim:kill "cho"
    g.sim:run "60s"
    assert.equal("no differences", here.diff())
    local _, problem = here.diff(g.ann, g.cho)
    assert.equal("cho: cho is closed", problem)
  end)

  it("tells layers, views and wire versions apart", function()
    local g = group.new { names = { "ann" } }
    g.sim:join("chat", { stack = neap.stack(function(s)
      return s.extend("lan", { "Without frag.", s.remove "frag", s.udp { version = "5.5.7" } })
    end), name = "dee" })
    g.sim:run "3s"
    g.dee = require("neap.why.snapshot").of(g.sim.world):member("dee", "chat")
    g.names = { "ann", "dee" }
    local text = {}
    for _, row in ipairs(session_of(g, { "ann", "dee" }).diff(g.ann, g.dee)) do
      text[row.name] = row
    end
    assert.equal("5.5.7", text["udp.version"].dee)
    assert(text["(layers)"].ann:find "frag" and not text["(layers)"].dee:find "frag")
  end)

  it("says who does not answer", function()
    local g = group.new {}
    g.sim:pause "bob"
    local rows, problem = session_of(g, { "ann" }).diff("ann", "bob")
    assert.is_nil(rows)
    assert.equal("bob: no answer in 2s", problem)
  end)
end)

describe("a member whose callback does not return", function()
  it("is looked at all the same, past what waits behind it", function()
    local g = group.new {}
    g.bob:on("message", function() neap.sleep "1h" end)
    for i = 1, 5 do g.ann:send(i) end
    g.sim:run "100ms"
    g:call(function()
      local began = neap.now()
      local text = look.member(g.ann, "bob"):why()
      assert(text:find "bob's callback for ann#%d+ has not returned", text)
      assert(neap.now() - began < 1e8)
    end)
  end)

  it("or that has no handler, is looked at, too", function()
    local g = group.new {}
    g.bob:on("message", nil)
    for i = 1, 5 do g.ann:send(i) end
    g.sim:run "100ms"
    g:call(function()
      assert(look.member(g.ann, "bob"):why():find "bob has no message handler: 5 messages")
    end)
  end)
end)
