-- Typed events in Lua layers: field conversion and validation, and events that layers register.

local build = require "support.build"
local events = require "neap.runtime.events"
local expect = require "support.expect"
local group = require "support.group"
local neap = require "neap"

local layer_count = 0

local function define(definition)
  layer_count = layer_count + 1
  definition.doc = "A layer for the event specs."
  return neap.layer("event_test" .. layer_count)(definition)
end

-- Starts one member with two layers above the transport, and calls action(self) in the upper one.
-- Returns the trace lines of the events that reached the lower layer.
local function run(upper, lower, action)
  local completed = false
  function upper.open(self)
    self:after("1ms", function()
      action(self)
      completed = true
    end)
  end
  upper, lower = define(upper), define(lower)
  local _, sim = group.bare { names = { "ann" }, stack = neap.stack(function(s)
    return s.stack "test" { "Two layers that exchange events.", upper {}, lower {}, s.udp {} }
  end) }
  local lines = {}
  sim:trace { event = true, layer = lower.name,
    print = function(line) lines[#lines + 1] = tostring(line) end }
  sim:run "10ms"
  sim:close()
  assert.is_true(completed)
  return table.concat(lines, "\n")
end

describe("a query that is asked", function()
  local events_of = { get_echo = { doc = "Echoes.", query = true,
    { "text", "text", "The text." },
    { "echo", "message", "The payload is the text.", result = true },
  } }

  it("is answered at once by a Lua layer, which may ask further down", function()
    local function answer(self, e)
      if e.kind ~= "get_echo" then return end
      e.echo = self:new { body = e.text .. self:ask_down("get_physical_addr").addr }
      return "answer"
    end
    local trace = run({ events = events_of }, { event = answer }, function(self)
      assert.matches("^at [%d.]+:%d+$", self:ask_down("get_echo", { text = "at " }).echo.body)
    end)
    assert.equal("", trace)
  end)

  it("passes a layer that does not answer, and returns nil if none does", function()
    run({}, { event = function() return "stop" end }, function(self)
      assert.is_string(self:ask_down("get_physical_addr").addr)
      assert.is_nil(self:ask_down "get_digest")
      assert.is_nil(self:ask_up "get_max_members")
    end)
  end)

  it("is not queued by pass_event, which would answer it twice", function()
    local late = {}
    local function record(_, e) late[#late + 1] = e.answered and e.kind or nil end
    run({ event = record }, { event = function(self) self:pass_event() end }, function(self)
      assert.is_string(self:ask_down("get_physical_addr").addr)
    end)
    assert.same({}, late)
  end)

  it("does not enter the asking layer again", function()
    local asked_back = false
    local function answer(_, e)
      e.count = 3
      return "answer"
    end
    local function ask_back(self) asked_back = self:ask_up "get_max_members" end
    run({ event = answer }, { event = ask_back }, function(self) self:ask_down "get_digest" end)
    assert.is_nil(asked_back)
  end)

  it("must be a query with valid fields", function()
    run({}, {}, function(self)
      expect.fails("event 'disconnect' is not a query", self.ask_down, self, "disconnect")
      for _, kind in ipairs { "close_barrier", "prepare_merge", "await_queued" } do
        expect.fails("does more than read", self.ask_down, self, kind)
      end
      expect.fails("unknown field 'pear'", self.ask_down, self, "get_digest", { pear = "ann" })
    end)
  end)
end)

local function field(name, field_type, options)
  options = options or {}
  options[1], options[2], options[3] = name, field_type, "A field."
  return options
end

local function declare(name, ...)
  return { events = { [name] = { doc = "An event.", ... } } }
end

describe("built-in events", function()
  it("have a description for every event and field", function()
    for _, event in ipairs(events.list()) do
      assert.matches("^%u.*%.$", event.doc)
      for _, f in ipairs(event.fields) do assert.matches("%.$", f.doc) end
    end
  end)

  it("reject unknown names and invalid values", function()
    run({}, {}, function(self)
      local function rejects(text, ...) expect.fails(text, self.event_down, self, ...) end
      rejects("unknown event 'relaese' (did you mean 'release'?)", "relaese")
      rejects("unknown field 'holdid' (did you mean 'hold_id'?)", "release", { holdid = 1 })
      rejects("unknown field 'x'; it has no fields", "connect", { x = 1 })
      rejects("fields must be a table, got number", "release", 7)
      rejects("field 'hold_id' must be an unsigned integer, got -1", "release", { hold_id = -1 })
      rejects("must be an unsigned 32-bit integer", "state_cancel", { request_id = 2 ^ 32 })
      rejects("field 'enabled' must be a boolean", "set_policy", { enabled = 1 })
      rejects("field 'reason' must be a string", "suspect", { peer = self:address(), reason = 5 })
      rejects("field 'msg' must be a message", "state_write", { msg = "text" })
      rejects("'closed' is generated by Neap and cannot be sent by a layer", "closed")
    end)
  end)

  it("reject seqnos that C cannot represent", function()
    run({}, {}, function(self)
      local function rejects(text, ...) expect.fails(text, self.event_down, self, ...) end
      local address = self:address()
      rejects("field 'hold_id' must be an unsigned integer", "release", { hold_id = 2 ^ 64 })
      rejects("field 'members' must be a list", "rsvp_done",
        { members = { { address = address, seqno = -1 } } })
      rejects("field 'digest' must be a list", "stable",
        { digest = { { address = address, delivered = 0, received = 2 ^ 63 } } })
    end)
  end)

  it("accept a member list", function()
    local member
    run({}, { event = function(_, e) member = e.members[1] end }, function(self)
      self:event_down("rsvp_done",
        { members = { { address = self:address(), seqno = 4, stalled_for = 5 } } })
    end)
    assert.same({ 4, 5 }, { member.seqno, member.stalled_for })
  end)

  it("show their key and non-zero fields in a trace", function()
    local trace = run({}, {}, function(self)
      self:event_down("close_barrier", { barrier_id = 7, timeout = "2s", query = true })
      self:event_down("close_barrier", { barrier_id = 8, query = true })
      self:event_down("unsuspect", { peer = self:address(), reason = "it replied" })
    end)
    expect.has(trace, "close_barrier #7 timeout=2s\n")
    expect.has(trace, "close_barrier #8\n")
    expect.has(trace, "unsuspect peer=ann reason='it replied'")
  end)
end)

describe("an event declared by a Lua layer", function()
  it("carries values of each type to another layer", function()
    local received
    local upper = declare("all_types", field("signed", "boolean"), field("delta", "int"),
      field("size", "u64"), field("delay", "duration"), field("addr", "address"),
      field("leader", "peer"), field("peer", "peer", { optional = true }),
      field("digest", "digest"), field("members", "members"), field("msg", "message"))
    local function on_event(self, e)
      assert.equal(self:address(), e.leader_address)
      assert.is_nil(e.peer)
      received = { e.signed, e.delta, e.size, e.delay, e.addr, e.leader, e.digest[1].received,
        e.members[1].seqno, e.msg.body }
      self:pass_event()
      return "stop"
    end
    run(upper, { event = on_event }, function(self)
      local address = self:address()
      self:event_down("all_types", { signed = true, delta = -3, size = 2 ^ 40, delay = "2ms",
        addr = "10.0.0.1:7800", leader = address, msg = self:new { body = "payload" },
        digest = { { address = address, delivered = 1, received = 2 } },
        members = { { address = address, seqno = 9 } } })
    end)
    assert.same({ true, -3, 2 ^ 40, 2e6, "10.0.0.1:7800", "ann", 2, 9, "payload" }, received)
  end)

  it("is discarded at either end of the stack", function()
    local trace = run(declare("unclaimed", field("id", "u32", { key = true })), {}, function(self)
      self:event_up("unclaimed", { id = 1 })
      self:event_down("unclaimed", { id = 2 })
    end)
    expect.has(trace, "unclaimed #2")
  end)

  it("may be declared again only with the same fields", function()
    define(declare("shared", field("count", "u32")))
    local count = #events.list()
    define(declare("shared", field("count", "u32")))
    assert.equal(count, #events.list())
    expect.fails("event 'shared' is already registered with a different definition", define,
      declare("shared", field("count", "u64")))
  end)

  it("is rejected if its declaration is invalid", function()
    local function rejects(text, ...) expect.fails(text, define, declare(...)) end
    rejects("event 'view' is built in", "view")
    rejects("event name 'My event' must be a lower-case identifier", "My event")
    rejects("field 'a' has unknown type 'pear' (did you mean 'peer'?)", "bad", field("a", "pear"))
    rejects("field 'kind' has a reserved name", "bad", field("kind", "int"))
    rejects("field 'a' is declared twice", "bad", field("a", "int"), field("a", "int"))
    rejects("field 'a_address' has a reserved name", "bad", field("a", "peer"),
      field("a_address", "address"))
    rejects("field 'b' does not fit", "bad", field("a", "text"), field("b", "text"))
    rejects("field 'a' needs a description", "bad", { "a", "int" })
    rejects("the event is not a query", "bad", field("a", "int", { result = true }))
    rejects("its type must be u32 or u64", "bad", field("a", "text", { key = true }))
    rejects("unknown option 'optinal'", "bad", field("a", "peer", { optinal = true }))
    rejects("field 1 must be { name, type, description }", "bad", "a")
    expect.fails("event 'bad' needs a description", define, { events = { bad = {} } })
    expect.fails("direction must be 'up', 'down' or 'both', got 'left'", define,
      { events = { bad = { direction = "left" } } })
    assert.is_nil(events.describe "bad")
  end)
end)

describe("an event registered by a plug-in #once", function()
  local SCRIPT = [[
    local neap = require "neap"
    local client = neap.layer "client" {
      doc = "Sends one query.",
      events = { get_double = { doc = "Doubles.", direction = "down", query = true,
        { "input", "%s", "A number." },
        { "output", "u64", "Twice the input.", result = true },
        { "peer", "peer", "The member that answered.", result = true },
      } },
      open = function(self)
        self:after("1ms", function()
          self:event_down("get_double", { query = true, input = 21 })
        end)
      end,
      event = function(_, e) print(e.peer .. " answered " .. e.output) end,
    }
    local sim = neap.sim { seed = 1 }
    print(sim:join("group", { name = "ann", stack = neap.stack(function(s)
      return s.stack "test" { "A Lua layer above a plug-in.", client {}, s.doubler {}, s.udp {} }
    end) }))
    sim:run "10ms"
  ]]

  local function run_script(input_type)
    local script = build.write("event_plugin/main.lua", SCRIPT:format(input_type))
    local directory = script:match "^(.*)/"
    local output, status = build.run(
      ("cc -fPIC -shared -Icsrc -o %s/doubler.so spec/support/fixtures/event_plugin.c")
        :format(directory))
    assert(status == 0, output)
    return (build.run(("NEAP_LAYERS=%s %s run %s"):format(directory, build.neap, script)))
  end

  it("is shared with a Lua layer that declares the same fields #slow", function()
    expect.has(run_script "u32", "ann answered 42")
  end)

  it("fails to open the stack if the declarations differ #slow", function()
    expect.has(run_script "u64", "'get_double' is already registered with a different definition")
  end)
end)
