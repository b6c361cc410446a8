-- Tests the API that a Lua layer needs to implement synchronous sends, as the rsvp layer does. Such
-- a layer completes, fails or blocks sends, sets message flags, and handles events from nakack and
-- unicast.

local C = require "neap.base.cdef"
local foreign = require "support.fixtures.jgroups_member"
local group = require "support.group"
local neap = require "neap"

local layer_count = 0

-- Creates a group of three with the given layer definitions, top first, above a reliable stack.
-- Returns the group and a function that calls f(self) in the top layer of ann.
local function new_group(...)
  local layers, action = {}, nil
  for index, definition in ipairs { ... } do
    layer_count = layer_count + 1
    definition.doc = "A layer under test."
    definition.ops = {
      call = { doc = "Runs code from the spec.", run = function(self) action(self) end },
    }
    layers[index] = neap.layer("synchronous" .. layer_count) (definition)
  end
  local g = group.new { stack = neap.stack(function(s)
    local changes = {}
    for index, layer in ipairs(layers) do changes[index] = s.before("gms", layer {}) end
    return s.extend(group.MINIMAL, changes)
  end) }
  return g, function(f)
    action = f
    g.ann[layers[1].name]:call()
    g.sim:run "100ms"
  end
end

-- Returns a layer definition that appends synchronous requests to a list and never answers them.
local function request_recorder(requests)
  return {
    provides = "rsvp",
    open = function(self) self:set_rsvp_limit(2) end,
    event = function(_, e)
      if e.kind ~= "rsvp_request" and e.kind ~= "flush_sent" then return end
      requests[#requests + 1] = e
      return "stop"
    end,
  }
end

describe("a Lua layer that provides rsvp", function()
  local g, in_layer, requests, sent

  before_each(function()
    requests, sent = {}, {}
    local definition = request_recorder(requests)
    function definition.each_down(self, m)
      sent[#sent + 1] = { id = m.request_id, rsvp = m.rsvp, to = m.to_address, after = #requests }
      self:pass_down(m)
    end
    g, in_layer = new_group(definition)
  end)

  after_each(function() g.sim:close() end)

  local function start(options)
    options.rsvp, options.wait = options.rsvp or true, false
    local pending, code = g.ann:send("x", options)
    g.sim:run "10ms"
    return pending, code
  end

  it("receives the request before the message that carries its id", function()
    assert(start { rsvp = "completion", timeout = "3s", to = "bob" })
    assert.equal(C.NEAP_ACK_ON_COMPLETION, requests[1].ack_on)
    assert.equal(3e9, requests[1].timeout)
    assert.same({ { id = requests[1].request_id, rsvp = true, to = g.bob.address, after = 1 } },
      sent)
  end)

  it("can distinguish an omitted timeout from an unlimited one", function()
    assert(start {})
    assert(start { timeout = 0 })
    assert.is_true(requests[1].timeout == 0xffffffffffffffffULL)
    assert.equal(0, requests[2].timeout)
  end)

  it("completes a send with acks and a list of departed members", function()
    local pending = assert(start {})
    in_layer(function(self)
      local id = requests[1].request_id
      self:event_up("rsvp_ack", { request_id = id, address = g.bob.address, elapsed = 7e6 })
      self:event_up("rsvp_done",
        { request_id = id, members = { { address = g.cho.address, left = true } } })
    end)
    local ok, result = g:call(function() return pending:wait() end)
    assert.is_true(ok)
    assert.same({ "cho" }, result.left)
    assert.equal(7e6, pending.acked.bob.ns)
  end)

  it("fails a send with an error code and the missing members", function()
    local pending = assert(start {})
    in_layer(function(self)
      self:event_up("rsvp_done", { request_id = requests[1].request_id, code = C.NEAP_TIMEOUT,
        members = { { address = g.bob.address } } })
    end)
    local ok, code, detail = g:call(function() return pending:wait() end)
    assert.is_nil(ok)
    assert.equal("timeout", code)
    assert.same({ "bob" }, detail.missing)
  end)

  it("completes a flush", function()
    local flushed
    g.sim:spawn(function() flushed = g.ann:flush_sent { to = "bob" } end)
    g.sim:run "1s"
    assert.is_nil(flushed)
    assert.same({ "flush_sent", g.bob.address }, { requests[1].kind, requests[1].address })
    in_layer(function(self) self:event_up("rsvp_done", { request_id = requests[1].request_id }) end)
    assert.is_true(flushed)
  end)

  it("limits synchronous sends, but not other sends, with set_rsvp_limit", function()
    for _ = 1, 2 do assert(start {}) end
    assert.same({ nil, "would block" }, { unpack({ start {} }, 1, 2) })
    assert.is_true(g.ann:send "asynchronous")
    in_layer(function(self) self:set_rsvp_limit(3) end)
    assert(start {})
    assert.same({ nil, "would block" }, { unpack({ start {} }, 1, 2) })
  end)
end)

describe("a Lua layer", function()
  it("sets and clears message flags with mark", function()
    local g = new_group {
      each_down = function(self, m) self:pass_down(self:mark(m, { oob = not m.oob })) end,
    }
    local oob = {}
    g.bob:on("message", function(m) oob[m.body] = m.oob end)
    g.ann:send "set"
    g.ann:send("cleared", { oob = true })
    g.sim:run "1s"
    assert.same({ set = true, cleared = false }, oob)
    g.sim:close()
  end)

  it("clones a held message with other flags and leaves the original unchanged", function()
    local function fields_of(m) return { m.body, m.oob, m.rsvp, m.loopback, m.request_id } end
    local g, in_layer = new_group {}
    local held, original, copy
    in_layer(function(self)
      held = self:hold(self:new { body = "x", oob = true, loopback = true, request_id = 7 })
    end)
    in_layer(function(self)
      local clone = self:clone(held, { oob = false, rsvp = true, loopback = false, request_id = 0 })
      original, copy = fields_of(held), fields_of(clone)
      self:free(held)
      self:free(clone)
    end)
    assert.same({ "x", true, false, true, 7 }, original)
    assert.same({ "x", false, true, false, 0 }, copy)
    g.sim:close()
  end)

  it("forwards an event and its message with pass_event, ahead of its own events", function()
    local log = {}
    local g = new_group({
      event = function(_, e)
        if e.kind ~= "stored" and e.kind ~= "warning" then return end
        log[#log + 1] = e.kind == "stored" and e.msg.body or e.text
        return "stop"
      end,
    }, {
      each_down = function(self, m) self:pass_down(self:mark(m, { rsvp = true })) end,
      event = function(self, e)
        if e.kind ~= "stored" then return end
        self:pass_event()
        self:event_up("warning", { text = "after " .. e.msg.body })
        return "stop"
      end,
    })
    g.ann:send("x", { to = "bob" })
    g.sim:run "1s"
    assert.same({ "x", "after x" }, log)
    assert.equal("x", g:received "bob")
    g.sim:close() -- Asserts that every message was released exactly once.
  end)

  it("reads its own header in the messages of sent and stored events", function()
    local seen = {}
    local g = new_group {
      headers = { id = 2840, { "id", "i16" } },
      each_down = function(self, m)
        self:pass_down(self:put(self:mark(m, { rsvp = true }), { id = -2 }))
      end,
      event = function(self, e)
        if e.kind == "sent" or e.kind == "stored" then
          seen[e.kind] = { e.seqno, e.peer, self:get(e.msg).id, e.in_order, e.is_new }
        end
      end,
    }
    g.ann:send("x", { to = "bob" })
    g.sim:run "1s"
    local seqno = seen.sent[1]
    assert.is_true(seqno > 0)
    assert.same({ sent = { seqno, "bob", -2 }, stored = { seqno, "ann", -2, true, true } }, seen)
    g.sim:close()
  end)

  it("queries the retransmission mode of a stream and is notified of changes", function()
    local uses_acks, changed = {}, nil
    local g, in_layer = new_group {
      event = function(_, e)
        if e.kind == "xmit_mode_changed" then changed = e end
      end,
    }
    in_layer(function(self)
      uses_acks[1] = self:ask_down("get_send_status").uses_acks
      uses_acks[2] = self:ask_down("get_send_status", { address = g.bob.address }).uses_acks
    end)
    assert.same({ false, true }, uses_acks)
    g.ann.nakack.retransmission = "ack"
    g.sim:run "1s"
    assert.is_true(changed.uses_acks)
    assert.is_nil(changed.peer)
    g.sim:close()
  end)

  it("charges an admitted unicast to the send space of its destination only", function()
    local g, in_layer = new_group {}
    local used = {}
    in_layer(function(self)
      local bob, cho = self:send_space "bob", self:send_space "cho"
      local m = self:new { to = "bob", body = ("x"):rep(100) }
      assert(self:admit(m))
      used = { bob - self:send_space "bob", cho - self:send_space "cho" }
      self:pass_down(m)
    end)
    assert.same({ 100, 0 }, used)
    g.sim:close()
  end)

  it("distinguishes Neap members from JGroups members and unknown names with is_neap", function()
    local g, in_layer = new_group {}
    local fay = foreign.new(g.sim, "fay", "chat")
    fay:join(g.ann.address)
    g.sim:run "3s"
    assert.equal(4, #g.ann:view().members)
    local results
    in_layer(function(self)
      results = { self:is_neap "bob", self:is_neap(fay.address), self:is_neap "zoe" }
    end)
    assert.same({ true, false, false }, results)
    fay:stop()
    g.sim:close()
  end)
end)
