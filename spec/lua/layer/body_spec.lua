-- Replacing bodies, and nesting and forwarding messages, in Lua layers.

local fails = require("support.expect").fails
local group = require "support.group"
local neap = require "neap"
local seeds = require "support.seeds"

local NAMES = { "ann", "bob", "cho" }
local layer_count = 0

local function layer(definition)
  layer_count = layer_count + 1
  definition.doc = "A layer under test."
  return neap.layer("bodied" .. layer_count) (definition)
end

-- Starts a group on the lan stack. `layers` maps the name of a layer to one to insert above it.
local function start(layers, seed, with)
  local stack = neap.stack(function(s)
    local changes = { "S." }
    for name, inserted in pairs(layers) do changes[#changes + 1] = s.before(name, inserted {}) end
    return s.extend("lan", changes)
  end)
  return group.together { names = NAMES, seed = seed, with = with, stack = stack }
end

local SMALL_WINDOWS = { mfc = { max_credits = "100KB" }, ufc = { max_credits = "100KB" } }

-- Sends several windows of multicasts and unicasts, some large and some synchronous, and checks
-- that each is delivered unchanged, and that a synchronous send completes only after that.
local function exercise(sim, m)
  local all, to_bob, done = {}, {}, false
  sim:spawn(function()
    for n = 1, 150 do
      local body = (n .. "x"):rep(n % 50 == 0 and 30000 or 900)
      assert(m.ann:send(body, { rsvp = n % 10 == 0 }))
      all[n], to_bob[n] = body, "u" .. body
      if n % 10 == 0 then assert.equal(body, m.bodies.cho[n]) end
      assert(m.ann:send(to_bob[n], { to = "bob", rsvp = n % 25 == 0 }))
    end
    done = true
  end)
  for _ = 1, 60 do
    if not done then sim:run "1s" end
  end
  assert(done, "the sender is blocked")
  sim:run "5s"
  local unicasts = {}
  for _, body in ipairs(m.bodies.bob) do
    if body:find "^u" then unicasts[#unicasts + 1] = body end
  end
  local expectations = { { all, m.bodies.ann }, { all, m.bodies.cho }, { to_bob, unicasts } }
  for _, pair in ipairs(expectations) do
    assert.equal(#pair[1], #pair[2])
    assert(table.concat(pair[1]) == table.concat(pair[2]), "a body was changed")
  end
  sim:close()
end

local function transformer(encode, decode)
  return layer {
    headers = { id = 2910 },
    each_down = function(self, m)
      if m.type == 0 and m.len > 100 then self:put(encode(self, m), {}) end
      self:pass_down(m)
    end,
    each_up = function(self, m)
      if self:get(m) then decode(self, m) end
      self:pass_up(m)
    end,
  }
end

local TRANSFORMS = {
  ["shrinks bodies"] = transformer(function(self, m)
    local body = m.body
    local unit, rest = body:match "^(.-x)(%d+x)" -- A body repeats its second unit.
    if not unit then return self:set_body(m, "0 " .. body) end
    return self:set_body(m, ("%d %s%s"):format(#body, unit, rest))
  end, function(self, m)
    local size, text = m.body:match "^(%d+) (.*)"
    local unit, rest = text:match "^(.-x)(%d+x)"
    self:set_body(m, unit and (unit .. rest:rep(size / #rest + 1)):sub(1, size) or text)
  end),
  ["enlarges bodies"] = transformer(
    function(self, m) return self:set_body(m, m.body .. ("p"):rep(700)) end,
    function(self, m) self:set_body(m, m.body:sub(1, -701)) end),
  ["wraps messages"] = transformer(function(self, m) return self:wrap(m) end,
    function(self, m) assert(self:unwrap(m)) end),
}

for _, name in ipairs { "shrinks bodies", "enlarges bodies", "wraps messages" } do
  describe("a layer that " .. name .. " #slow", function()
    for _, below in ipairs { "rsvp", "frag", "ufc", "gms", "udp" } do
      it("keeps delivery, credits and RSVP working above " .. below, function()
        seeds.each(2, function(seed)
          local m, sim = start({ [below] = TRANSFORMS[name] }, seed, SMALL_WINDOWS)
          sim:set { loss = 0.03 }
          exercise(sim, m)
        end)
      end)
    end
  end)
end

describe("a Lua layer", function()
  -- Returns a layer that puts a string into a header, and the list of the strings that arrive.
  local function tagger()
    local tags = {}
    return layer {
      headers = { id = 2911, { "tags", "list", of = "str" } },
      each_down = function(self, m) self:pass_down(self:put(m, { tags = { "tag " .. m.len } })) end,
      each_up = function(self, m)
        tags[#tags + 1] = self:get(m).tags[1]
        self:pass_up(m)
      end,
    }, tags
  end

  it("keeps the upper headers in a clone with another body", function()
    local upper, tags = tagger()
    local m, sim = start { rsvp = upper, frag = layer {
      headers = { { "changed" } },
      each_up = function(self, msg)
        local copy = self:hold(self:clone(msg, { body = msg.body:upper():sub(1, 3) }))
        self:after("1s", function() self:pass_up(copy) end)
      end,
    } }
    m.ann:send(("abc"):rep(40000), { to = "bob" })
    sim:run "2s"
    assert.same({ "ABC" }, m.bodies.bob)
    assert.same({ "tag 120000" }, tags)
    sim:close()
  end)

  it("gets the same bytes from pack everywhere, and can deliver them from the sender", function()
    local upper, tags = tagger()
    local packed = {}
    local m, sim = start { rsvp = upper, udp = layer {
      headers = { { "changed" } },
      each_down = function(self, msg)
        if msg.body == "hello" then packed[#packed + 1] = self:pack(msg) end
        self:pass_down(msg)
      end,
      each_up = function(self, msg)
        if msg.body ~= "hello" then return self:pass_up(msg) end
        local bytes = self:pack(msg)
        packed[#packed + 1] = bytes
        for len = 0, #bytes - 1 do assert.is_nil(self:unpack(bytes:sub(1, len))) end
        assert.is_nil(self:unpack(bytes .. "\0"))
        assert.is_nil(self:unwrap(msg))
        self:pass_up(self:unpack(bytes, { from = msg.from_address }))
      end,
    } }
    local seen
    m.bob:on("message", function(msg) seen = { msg.from, msg.body, msg.oob } end)
    m.ann:send("hello", { oob = true })
    sim:run "1s"
    assert.same({ "ann", "hello", true }, seen)
    assert.same({ packed[1], packed[1], packed[1] }, packed)
    assert.same({ "tag 5", "tag 5", "tag 5" }, tags)
    sim:close()
  end)

  -- Sends multicasts through the coordinator, as a sequencer does.
  local function relay(deliver)
    return layer {
      headers = { id = 2912, { "origin", "addr" } },
      each_down = function(self, m)
        if m.to or m.internal then return self:pass_down(m) end
        self:put(m, { origin = self:address() })
        self:pass_down(self:clone(m, { to = self:view().addresses[1] }))
      end,
      each_up = function(self, m)
        local header = self:get(m)
        if not header then return self:pass_up(m) end
        if m.to then return self:pass_down(self:clone(m, { to = false })) end
        self:pass_up(deliver(self, m, { from = header.origin }))
      end,
    }
  end

  for _, method in ipairs { "mark", "clone" } do
    it("forwards more than a send window, and delivers it with " .. method .. " #slow", function()
      local forward = relay(function(self, m, options) return self[method](self, m, options) end)
      local m, sim = start { rsvp = forward }
      local senders, count = {}, 0
      m.bob:on("message", function(msg) -- Slow enough to fill the receive queue.
        senders[msg.from], count = true, count + 1
        if count == 1 then neap.sleep "5s" end
      end)
      sim:spawn(function()
        for _ = 1, 800 do assert(m.cho:send(("x"):rep(50000))) end
      end)
      sim:run "60s"
      assert.same({ { cho = true }, 800 }, { senders, count })
      sim:close()
    end)
  end

  it("delivers as a member that it has never heard of", function()
    local stranger = "01020304-0506-0708-1112-131415161718"
    local m, sim = start { rsvp = layer {
      each_up = function(self, msg)
        self:pass_up(self:mark(msg, { from = stranger, to = false }))
      end,
    } }
    local seen
    m.bob:on("message", function(msg) seen = { msg.from_address, msg.to } end)
    m.ann:send("x", { to = "bob" })
    sim:run "1s"
    assert.same({ stranger }, seen)
    sim:close()
  end)

  it("delivers a new message to its own application only if asked to", function()
    local m, sim = start { rsvp = layer {
      each_down = function(self, msg)
        if msg.body == "up" then return self:pass_up(self:new { body = "up" }) end
        self:pass_down(self:new { body = msg.body, loopback = msg.body == "all" or nil })
      end,
    } }
    for _, body in ipairs { "up", "others", "all" } do m.ann:send(body) end
    sim:run "1s"
    assert.same({ { "up", "all" }, { "others", "all" } }, { m.bodies.ann, m.bodies.bob })
    sim:close()
  end)

  it("gets an error for bad arguments, and for another sender above nakack", function()
    local checked = false
    local m, sim = start { rsvp = layer {
      each_up = function(self, msg)
        fails("set_body: the body must be a string", self.set_body, self, msg, 5)
        fails("unpack: the bytes must be a string", self.unpack, self, msg)
        fails("unknown member 'eve'", self.unpack, self, self:pack(msg), { from = "eve" })
        fails("unknown member 'eve'", self.mark, self, msg, { to = "eve" })
        fails("expected a message", self.wrap, self, "x")
        fails("from ann, but nakack sends only the local member's", self.pass_down, self,
          self:clone(msg, { to = false, from = msg }))
        checked = true
      end,
    } }
    m.ann:send("x", { to = "bob" })
    sim:run "1s"
    assert.is_true(checked)
    sim:close()
  end)
end)
