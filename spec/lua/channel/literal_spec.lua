-- A string arrives as a string even if it starts with the prefix of a table, and a table with the
-- same bytes as a table.

local buffer = require "string.buffer"
local ffi = require "ffi"
local group = require "support.group"
local key_file = require "support.key_file"
local neap = require "neap"
local raft = require "support.raft"
local random = require "support.random"
local seeds = require "support.seeds"
local serialize = require "neap.base.serialize"

local TABLE = { admin = true }
local BYTES = serialize.to_body(TABLE)
local SIZES = { 0, 10, 1400, 16384, 70000 }

-- Returns a table, or a string that is or only starts like its encoding. It is unique for `id`.
local function random_body(r, id)
  local value = { id, ("x"):rep(SIZES[r:below(#SIZES) + 1]) }
  local bytes = serialize.to_body(value)
  local bodies = { value, bytes, bytes, bytes:sub(1, -2), bytes .. "n", bytes:sub(2) }
  return bodies[r:below(#bodies) + 1]
end

local function describe_value(value) return type(value) .. " " .. serialize.to_body(value) end

-- Each sends a body in another way, and returns the other bodies that it has sent.
local WAYS = {
  function(channel, body) assert(channel:send(body)) end,
  function(channel, body) assert(channel:send(body, {})) end,
  function(channel, body) assert(channel:send(body, { rsvp = true })) end,
  function(channel, body)
    assert(channel:send_batch { TABLE, body, BYTES, TABLE, "\193Lua" })
    return { TABLE, BYTES, TABLE, "\193Lua" }
  end,
  function(channel, body)
    assert(channel:send(type(body) == "table" and body or buffer.new():put(body)))
  end,
  function(channel, body)
    if type(body) == "table" then return assert(channel:send(body)) and nil end
    assert(channel:send(ffi.cast("const char *", body), #body))
  end,
}

-- Multicasts random bodies, and adds their descriptions to `sent`. Yields.
local function send_many(channel, r, sent)
  for number = 1, 12 do
    local body = random_body(r, channel.name .. number)
    local others = WAYS[r:below(#WAYS) + 1](channel, body) or {}
    for _, value in ipairs { body, unpack(others) } do table.insert(sent, describe_value(value)) end
  end
end

local function assert_same_values(sent, received)
  table.sort(sent)
  table.sort(received)
  assert.equal(#sent, #received)
  for index, text in ipairs(sent) do
    if received[index] ~= text then
      error(("expected %q, got %q"):format(text:sub(1, 40), received[index]:sub(1, 40)))
    end
  end
end

local function record(g, name, msg) table.insert(g.bodies[name], describe_value(msg.value)) end

describe("strings and tables with the same bytes", function()
  for _, stack in ipairs { "lan", "tcp #slow", "secure #slow", "vsync #slow", "total #slow" } do
    it("keep their types under loss on " .. stack, function()
      local with = stack:find "secure" and { encrypt = { key_file = key_file.write(1, 1) } } or nil
      group.each_seed(10, function(seed)
        local g = group.new { stack = stack:match "%a+", with = with, seed = seed, loss = 0.02,
          message = record }
        local r, sent, finished = random.new(seed), {}, 0
        for _, name in ipairs(g.names) do
          g.sim:spawn(function()
            send_many(g[name], r, sent)
            assert(g[name]:flush_sent())
            finished = finished + 1
          end)
        end
        g:run_until(function() return finished == #g.names end, "100ms", 1200)
        g:quiesce()
        for _, name in ipairs(g.names) do assert_same_values(sent, g.bodies[name]) end
      end)
    end)
  end

  it("keep them with every option, and in a batch handler", function()
    local g = group.new { names = { "ann", "bob" } }
    local r, sent, received = random.new(1), {}, {}
    g.bob:on("message", nil)
    g.bob:on("batch", function(batch)
      for _, msg in ipairs(batch) do table.insert(received, describe_value(msg.value)) end
    end)
    g:call(function()
      for _, options in ipairs { { to = "bob" }, { oob = true }, { reliable = false },
        { to = "bob", reliable = false }, { to = "bob", rsvp = "delivery" } } do
        for number = 1, 12 do
          local body = random_body(r, number)
          assert(g.ann:send(body, options))
          table.insert(sent, describe_value(body))
          neap.sleep "10ms"
        end
      end
    end)
    assert_same_values(sent, received)
  end)

  it("keep them while sends wait for capacity", function()
    local g = group.new { with = { nakack = { window_bytes = "2KB" } }, message = record }
    local value, sent = { ("x"):rep(1000) }, {}
    for number = 1, 20 do
      local body = number % 3 == 0 and value or serialize.to_body(value)
      sent[number] = describe_value(body)
      g.sim:spawn(function() assert(g.ann:send(body)) end)
    end
    g:run "10s"
    assert.same(sent, g.bodies.bob)
  end)

  it("keep them when a flush forwards them for a sender that has crashed", function()
    local g = group.new { stack = "vsync", message = record }
    g.sim:cut { from = "ann", to = "cho" }
    assert(g.ann:send_batch { BYTES, TABLE })
    g:run("5ms"):kill("ann"):wait({ "bob", "cho" }, 60e9)
    assert.same({ describe_value(BYTES), describe_value(TABLE) }, g.bodies.cho)
  end)

  it("keep them when they are repeated after a transferred state", function()
    local g, values = group.new { names = { "ann", "bob" }, stack = "state" }, {}
    g.ann:on("state_request", function() return "" end)
    g.bob:on("state", function() values = {} end)
    g.bob:on("message", function(msg) table.insert(values, msg.value) end)
    g.sim:drop { from = "bob", to = "ann", layer = "nakack" }
    assert(g.bob:send_batch { BYTES, TABLE })
    g:run "1ms"
    assert.equal(2, #values)
    g.sim:spawn(function() assert(g.bob:get_state()) end)
    g:run "10s"
    assert.same({ BYTES, TABLE }, values)
  end)

  it("keep them in a raft log, also after a restart #slow", function()
    seeds.each(10, function(seed)
      local c, received, sent, r = raft.empty { seed = seed }, {}, {}, random.new(seed)
      for _, name in ipairs { "ann", "bob", "cho" } do
        c:start(name, { prepare = function() received[name] = {} end, on = {
          message = function(msg) table.insert(received[name], describe_value(msg.value)) end } })
      end
      c:leader()
      c.sim:set { loss = 0.02 }
      for _, name in ipairs(c.names) do c:call(function() send_many(c[name], r, sent) end) end
      for _ = 1, 2 do
        for _, name in ipairs(c.names) do
          c:run_until("all entries", function() return #received[name] == #sent end, "100ms")
          assert_same_values(sent, received[name])
        end
        for _, name in ipairs(c.names) do c.sim:restart(name) end
        received.ann, received.bob, received.cho = {}, {}, {}
      end
      c:close()
    end)
  end)

  it("keep them at a raft member that takes many snapshots #slow", function()
    local c, restored = raft.empty { voters = { "ann" }, raft = { snapshot_bytes = "1B" } }, 0
    local types = {}
    c:start("ann", { prepare = function() types = {} end, on = {
      message = function(msg) table.insert(types, type(msg.value):sub(1, 1)) end,
      state_request = function() return table.concat(types) end,
      state = function(text) types, restored = { text }, restored + 1 end } })
    local large = { ("x"):rep(40000) }
    for round = 1, 5 do
      c:leader()
      c:call(function()
        assert(c.ann:send_batch { serialize.to_body(large), large })
        assert(c.ann:send(BYTES, { rsvp = true }))
      end)
      c.sim:restart "ann"
      c:run "5s"
      assert.equal(("sts"):rep(round), table.concat(types))
    end
    assert.is_true(restored > 0)
    c:close()
  end)
end)

describe("a layer keeps strings and tables apart", function()
  local function reverse(self, m) return self:set_body(m, m.body:reverse()) end
  local function copy(self, m, options)
    options.body = m.body
    return self:new(options)
  end

  local ESCAPE, LAST = "\193Luas", "last"
  local SENT = { BYTES, TABLE, BYTES, "\193Lua", ESCAPE, ESCAPE .. BYTES, ESCAPE:rep(4), TABLE,
    ESCAPE:reverse(), BYTES .. BYTES:reverse(), ESCAPE .. ESCAPE:reverse():rep(3), LAST }

  local LAYERS = {
    { "if it replaces bodies", headers = { { "reversed" } },
      each_down = function(self, m) self:pass_down(self:put(reverse(self, m), {})) end,
      each_up = function(self, m) self:pass_up(reverse(self, m)) end },
    { "if it clones them", headers = { { "cloned" } },
      each_down = function(self, m) self:pass_down(self:clone(m, { body = m.body })) end,
      each_up = function(self, m) self:pass_up(self:clone(m)) end },
    { "if it makes new messages of them", headers = { { "copied" } },
      each_down = function(self, m) self:pass_down(copy(self, m, {})) end,
      each_up = function(self, m) self:pass_up(copy(self, m, { from = m })) end },
    { "if a new message takes the place of one", headers = { { "replaced" } },
      each_up = function(self, m) self:pass_up(self:set_body(self:new { from = m }, m.body)) end },
    { "if it packs them", headers = { { "inner", "bytes", "The message." } },
      each_down = function(self, m)
        self:pass_down(self:put(self:new {}, { inner = self:pack(m) }))
      end,
      each_up = function(self, m) self:pass_up(self:unpack(self:get(m).inner, { from = m })) end },
    { "if it carries only their bodies", headers = { { "carried", { "body", "value" } } },
      each_down = function(self, m) self:pass_down(self:put(self:new {}, { body = m.body })) end,
      each_up = function(self, m)
        self:pass_up(self:new { from = m, body = self:get(m).body })
      end },
    { "if it reads them through `data`, `len` and `value`", headers = { { "length", "u32" } },
      each_down = function(self, m)
        assert(type(m.value) == "table" or m.value == m.body)
        local body = ffi.string(m.data, m.len):reverse()
        self:pass_down(self:put(self:set_body(m, body .. "padding"), { length = #body }))
      end,
      each_up = function(self, m)
        self:pass_up(self:set_body(m, m.body:sub(1, self:get(m).length):reverse()))
      end },
    { "if it splits and rejoins them", headers = { { "is_last", "flag" } },
      each_down = function(self, m)
        for at = 1, m.len, 5 do
          local piece = self:clone(m, { body = m.body:sub(at, at + 4) })
          self:pass_down(self:put(piece, { is_last = at + 5 > m.len }))
        end
      end,
      each_up = function(self, m)
        self.joined = (self.joined or "") .. m.body
        if not self:get(m).is_last then return end
        self:pass_up(self:set_body(m, self.joined))
        self.joined = nil
      end },
    { "if it wraps and unpacks them", headers = { { "wrapped" } },
      each_down = function(self, m) self:pass_down(self:put(self:wrap(m), {})) end,
      each_up = function(self, m) self:pass_up(self:unpack(m.body, { from = m })) end },
    { "if it delivers each when the next arrives", headers = { { "late" } },
      each_down = function(self, m)
        if m.body == LAST then self:pass_down(self:clone(m)) end
        self:pass_down(m)
      end,
      each_up = function(self, m)
        local previous = self.previous
        self.previous = m.body
        if previous then self:pass_up(self:new { from = m, body = previous }) end
      end },
    { "if it changes them, and copies `literal`", headers = { { "changed" } },
      each_down = function(self, m)
        self:pass_down(self:new { body = m.body:reverse(), literal = m.literal })
      end,
      each_up = function(self, m)
        local new = self:new { from = m, body = m.body:reverse() }
        self:pass_up(self:mark(new, { literal = m.literal }))
      end },
    { "if it carries `literal` with them", headers = { { "carried", "body", "literal" } },
      each_down = function(self, m)
        self:pass_down(self:put(self:new {}, { body = m.body, literal = m.literal }))
      end,
      each_up = function(self, m)
        local fields = self:get(m)
        self:pass_up(self:new { from = m, body = fields.body, literal = fields.literal })
      end },
  }

  for number, definition in ipairs(LAYERS) do
    it(table.remove(definition, 1), function()
      definition.doc = "Passes bodies on."
      local layer = neap.layer("literal_" .. number)(definition)
      local g = group.bare { names = { "ann", "bob" },
        stack = function(s) return s.stack "test" { "A test.", layer {}, s.udp {} } end }
      local values, sent = {}, SENT
      g.bob:on("message", function(msg) table.insert(values, msg.value) end)
      assert(g.ann:send_batch(sent, { loopback = false }))
      g:run "1s"
      assert.same(sent, values)
    end)
  end

  it("above and below frag, and sends the same bytes as the channel would", function()
    local function copier(name)
      return neap.layer(name) { doc = "Sets each body to itself.", headers = { { "unused" } },
        each_down = function(self, m) self:pass_down(m.body and self:set_body(m, m.body) or m) end,
        each_up = function(self, m) self:pass_up(m.body and self:set_body(m, m.body) or m) end }
    end
    local upper, lower = copier "literal_upper", copier "literal_lower"
    local stack = neap.stack(function(s)
      return s.extend("lan", { s.before("frag", upper {}), s.after("frag", lower {}) })
    end)
    local g, values, on_wire = group.new { names = { "ann", "bob" }, stack = stack }, {}, {}
    g.bob:on("message", function(msg) table.insert(values, msg.value) end)
    g.sim:trace { body = BYTES, print = function(line) table.insert(on_wire, line) end }
    local sent = { BYTES, ESCAPE:rep(30000), { ESCAPE:rep(30000) } }
    g:call(function() assert(g.ann:send_batch(sent)) end)
    g:run "1s"
    assert.same(sent, values)
    assert.is_true(#on_wire > 0)
  end)
end)
