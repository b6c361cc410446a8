-- The state of a Lua layer as the REPL and other members see it, and its role in `follow`.

local complete = require "neap.repl.complete"
local has = require("support.expect").has
local neap = require "neap"
local remote = require "neap.debug.remote"
local repl_session = require "support.repl_session"

local keeper = neap.layer "keeper" {
  doc = "Holds messages until it is told to release them.",
  -- The field's name must not make traces mistake it for the seqno of nakack.
  headers = { id = 3460, { "seqno", "clong" }, { "origin", "addr" } },
  attrs = { neap.counter { "kept", doc = "Messages held so far." } },
  ops = {
    release = { doc = "Passes the messages up.", run = function(self)
      for _, m in ipairs(self.queue) do self:pass_up(m) end
      self.stale, self.queue = self.queue[1], {}
    end },
  },
  open = function(self) self.queue, self.options = {}, { verbose = false } end,
  peer = function() return { count = 0 } end,
  each_down = function(self, m)
    self:pass_down(self:put(m, { seqno = 77, origin = self:address() }))
  end,
  each_up = function(self, m, peer)
    if m.body ~= "hold" then return self:pass_up(m) end
    peer.count, self.kept = peer.count + 1, self.kept + 1
    table.insert(self.queue, self:hold(m))
  end,
}

describe("the state of a Lua layer", function()
  local t, ann, bob

  local function start(readonly, base)
    t = repl_session.new({ "ann", "bob" }, { readonly = readonly, stack = neap.stack(function(s)
      return s.extend(base or "lan", { "Test.", s.before("rsvp", keeper {}) })
    end) })
    ann, bob = t.members.ann, t.members.bob
    ann:send "hold"
    t.sim:run "10ms"
  end

  -- Returns bob's layer, which is the one that was opened last.
  local function instance() return table.remove(require("neap.layer").instances "keeper") end
  local function store(value) instance().object.stored = value end

  after_each(function() t:close() end)

  it("is listed and readable, with held messages and per-member state #slow", function()
    start()
    assert.matches("kept +1  Messages held so far.\n  options +1 entry  %(state%)\n"
      .. "  peers +1 entry  %(state%)\n  queue +1 entry", (t:eval "bob.keeper"))
    assert.same(
      { { from = "ann", to = "all", body = "hold", header = "keeper seqno=77 origin=ann" } },
      bob.keeper.queue)
    assert.equal("{ ann = { count = 1 } }", t:eval "bob.keeper.peers")
    has(t:eval "all 'keeper.queue.1.body'", "bob   hold")
    has(t:eval "bob.keeper.qeue", "did you mean 'queue'")
    bob.keeper:release()
    assert.equal("(a message that was passed on or freed)", bob.keeper.stale)
    store { instance().object:timer(print), instance().object }
    assert.same({ "(timer, stopped)", "(the layer)" }, bob.keeper.stored)
    store(false)
    assert.is_false(bob.keeper.stored)
  end)

  it("reads as nil where a field is not set, also remotely", function()
    start()
    assert.is_nil(bob.keeper.stored)
    local stored = "not read"
    t.sim:spawn(function() stored = remote.member(ann, "bob").keeper.stored end)
    t.sim:run "1s"
    assert.is_nil(stored)
  end)

  it("does not show the internals of a tracker", function()
    start()
    local self = instance().object
    local m = self:new { from = "ann" }
    store(self:receipts(m))
    assert.equal(self:view().addresses[self:rank "ann"], self.stored.address)
    assert.equal("(receipts or byte counter)", bob.keeper.stored)
    self:free(m)
  end)

  it("is completed by Tab", function()
    start()
    t:eval "status()"
    assert.same({ "bob.keeper.queue" }, complete.at(t.session, "bob.keeper.q").words)
    assert.same({ "bob.keeper.peers.ann" }, complete.at(t.session, "bob.keeper.peers.").words)
  end)

  it("cannot be modified or run from a read-only session", function()
    start(true)
    local function fail() error "the layer's code was called" end
    store(setmetatable({ f = fail }, { __index = fail, __tostring = fail }))
    assert.equal('{ f = "(function)" }', t:eval "bob.keeper.stored")
    t:eval "table.remove(bob.keeper.queue); bob.keeper.peers.ann.count = 9"
    has(t:eval "bob.keeper.queue = {}", "setting keeper.queue is not allowed")
    assert.equal("1\t1", t:eval "#bob.keeper.queue, bob.keeper.peers.ann.count")
  end)

  it("is bounded when another member reads it", function()
    start()
    local big = { ("x"):rep(1e6), { [{}] = 1, [5ULL] = 2 } }
    big[3] = big
    for n = 4, 10000 do big[n] = n end
    store(big)
    local queue, stored
    t.sim:spawn(function()
      local layer = remote.member(ann, "bob").keeper
      queue, stored = layer.queue, layer.stored
    end)
    t.sim:run "1s"
    assert.same(bob.keeper.queue, queue)
    assert.same({ ("x"):rep(200) .. "... (1000000 bytes)", 2, "(cycle)", "truncated" },
      { stored[1], stored[2]["5"], stored[3], stored["..."] })
    assert.is_true(#stored > 1000 and #stored <= 2000)
    assert.equal(10000, #bob.keeper.stored)
  end)

  for _, base in ipairs { "lan", "total" } do
    it("is named by follow while it holds a message on the stack " .. base .. " #slow", function()
      start(false, base)
      has(t:eval "follow { from = 'ann', body = 'hold' }", "bob  not passed on by layer keeper")
      bob.keeper:release()
      t.sim:run "1ms"
      assert.matches("bob  held by layer keeper for %d.%d ms\n.*bob  delivered",
        (t:eval "follow { from = 'ann', body = 'hold' }"))
    end)
  end
end)
