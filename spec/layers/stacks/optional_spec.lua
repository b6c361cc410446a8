-- A layer that signatures leave out can neither garble a body nor block a member.

local expect = require "support.expect"
local group = require "support.group"
local neap = require "neap"

local has = expect.has

---@param definition table of a layer called "extra"
---@param base? string
local function stack_with(definition, base)
  definition.doc = "A test layer."
  local layer = neap.layer "extra"(definition)
  return neap.stack(function(s)
    return s.extend(base or "lan", { "Extended.", s.before("rsvp", layer {}) })
  end)
end

describe("a layer that other members may lack", function()
  local function set_body(self, m) return self:set_body(m, m.body:reverse()) end
  local function clone(self, m) return self:clone(m, { body = m.body:reverse() }) end
  local function new(self, m) return self:new { body = m.body:reverse() } end
  local function filled(self, m) return self:set_body(self:new { from = m }, m.body:reverse()) end
  local function copied(self, m) return self:clone(new(self, m)) end
  local function wrap(self, m) return self:wrap(m) end
  local function emptied(self) return self:new { body = "" } end
  local function repacked(self, m) return self:unpack((self:pack(m):gsub("hello", "HELLO"))) end
  local CHANGES = { { "set_body", set_body }, { "clone", clone }, { "new", new },
    { "new", filled }, { "new", copied }, { "wrap", wrap }, { "new", emptied },
    { "unpack", repacked } }
  local KINDS = {
    { "without a header", remedy = "add a header" },
    { "if optional", remedy = "drop 'optional'", optional = true, headers = { { "mark" } } },
  }

  -- Sends "hello" in both directions. Only ann has the layer.
  local function exchange(definition)
    local g = group.new { names = { "ann" }, stack = stack_with(definition) }:join("bob"):run "2s"
    assert(g.ann:send("hello", { loopback = false }))
    assert(g.bob:send("hello", { loopback = false }))
    g:run "1s"
    return g
  end

  for _, kind in ipairs(KINDS) do
    for _, direction in ipairs { "down", "up" } do
      it(("cannot change a body on its way %s %s #slow"):format(direction, kind[1]), function()
        for _, change in ipairs(CHANGES) do
          local problem
          local g = exchange { optional = kind.optional, headers = kind.headers,
            ["each_" .. direction] = function(self, m)
              local pass = self["pass_" .. direction]
              if m.body == "hello" then
                problem = select(2, pcall(function() pass(self, change[2](self, m)) end))
              end
              pass(self, m)
            end }
          has(problem, change[1] .. ": extra cannot change bodies", kind.remedy)
          assert.same({ "hello", "hello" }, { g:received "ann", g:received "bob" })
          g:close()
        end
      end)
    end
  end

  -- Returns a layer that gives each "hello" in one direction to handle(self, m, pass).
  local function on_hello(kind, direction, handle)
    return { optional = kind.optional, headers = kind.headers,
      ["each_" .. direction] = function(self, m)
        local pass = self["pass_" .. direction]
        if m.body == "hello" then handle(self, m, pass) else pass(self, m) end
      end }
  end

  for _, direction in ipairs { "down", "up" } do
    local receiver = direction == "up" and "ann" or "bob"

    it(("cannot pass a changed body %s later #slow"):format(direction), function()
      for _, kind in ipairs(KINDS) do
        for _, keep_back in ipairs { "free", "hold", "pack" } do
          local problem
          local g = exchange(on_hello(kind, direction, function(self, m, pass)
            self[keep_back](self, m)
            self:after("1ms", function()
              problem = select(2, pcall(pass, self, self:new { body = "olleh" }))
            end)
          end))
          has(problem, "new: extra cannot change bodies")
          assert.equal("", g:received(receiver))
          g:close()
        end
      end
    end)

    it(("can pass the same bodies %s later, also twice"):format(direction), function()
      local g = group.new { names = { "ann" }, stack = stack_with {
        ["each_" .. direction] = function(self, m)
          local pass, body, from = self["pass_" .. direction], m.body, m.from
          if not tonumber(body) then return pass(self, m) end
          self:after("10ms", function()
            for _ = 1, 2 do pass(self, self:new { body = body, from = from }) end
          end)
        end } }:join("bob"):run "2s"
      g:send(direction == "up" and "bob" or "ann", 1, 3):run "1s"
      assert.equal("1 1 2 2 3 3", g:received(receiver))
      g:close()
    end)

    it(("can add messages %s once it has passed on the others"):format(direction), function()
      local g = exchange(on_hello(KINDS[1], direction, function(self, m, pass)
        local held = self:hold(self:clone(m))
        self:after("1ms", function()
          pass(self, held)
          pass(self, self:new { body = "own" })
        end)
      end))
      assert.equal("hello own", g:received(receiver))
      g:close()
    end)
  end

  it("can reply to a message, and follow one with its own", function()
    local g = exchange {
      each_down = function(self, m)
        local is_hello = m.body == "hello"
        self:pass_down(m)
        if is_hello then self:pass_down(self:new { body = "own" }) end
      end,
      each_up = function(self, m)
        if m.body == "hello" then self:pass_down(self:new { to = m, body = "reply" }) end
        self:pass_up(m)
      end }
    assert.equal("hello own reply", g:received "bob")
    g:close()
  end)

  it("can pass up a body for a message of its protocol, but not as the sender's", function()
    local problem, has_passed
    local g = group.new { names = { "ann", "bob" }, stack = stack_with {
      optional = true, headers = { { "mark" } },
      each_down = function(self, m)
        if m.body == "hello" then self:send("bob", "mark") end
        self:pass_down(m)
      end,
      on = { mark = function(self, from)
        problem = select(2, pcall(self.pass_up, self, self:new { from = from, body = "olleh" }))
        has_passed = pcall(self.pass_up, self, self:new { body = "marked" })
      end } } }
    assert(g.ann:send "hello")
    assert.equal("hello", g:run("1s"):received "bob")
    assert.is_true(has_passed)
    has(problem, "new: extra cannot change bodies")
    g:close()
  end)

  it("can copy messages, and tell its own application", function()
    local g = exchange { each_down = function(self, m)
      if m.body ~= "hello" then return self:pass_down(m) end
      self:pass_up(self:new { body = "sent" })
      self:pass_down(self:new { body = m.body })
      self:pass_down(self:set_body(self:clone(m, { body = m.body }), m.body))
    end }
    assert.same({ "sent hello", "hello hello" }, { g:received "ann", g:received "bob" })
    g:close()
  end)

  it("can give its own messages any body if it is optional", function()
    local g = exchange { optional = true, headers = { { "mark" } }, each_down = function(self, m)
      self:pass_down(self:put(self:set_body(self:new { body = "first" }, "second"), {}))
      self:pass_down(m)
    end }
    assert.equal("hello", g:received "bob")
    g:close()
  end)
end)

describe("an optional layer with an explicit header id", function()
  local AT, SIZE = { "at", "u32", "The time." }, { "size", "u32", "The size." }
  local VERSIONS = {
    ["an added string"] = { AT, SIZE, { "user", "str", "The user." } },
    ["two added numbers"] = { AT, SIZE, { "a", "u32", "One." }, { "b", "u32", "Another." } },
    ["a removed field"] = { AT },
    ["another type"] = { { "at", "i32", "The time." }, SIZE },
    ["another order"] = { SIZE, AT },
  }

  -- Returns a stack whose layer stamps every message, and counts in `seen` those of other members.
  local function stamping(fields, seen, base)
    return stack_with({ optional = true, headers = { id = 3001, unpack(fields) },
      each_down = function(self, m) self:pass_down(self:put(m, { at = 1 })) end,
      each_up = function(self, m)
        local header = m.from_address ~= self:address() and self:get(m)
        if header then seen[m.from] = (seen[m.from] or 0) + header.at end
        self:pass_up(m)
      end }, base)
  end

  for title, fields in pairs(VERSIONS) do
    it("is skipped by name in both directions after " .. title .. " #slow", group.seeds(function()
      for _, base in ipairs { "lan", "total" } do
        local at_old, at_new = {}, {}
        local old = stamping({ AT, SIZE }, at_old, base)
        local g = group.new { names = { "ann", "cho" }, stack = old, loss = 0.05 }
        g:join("bob", { stack = stamping(fields, at_new, base) }):run "10s"
        g:send("ann", 1, 50):run("5s"):send("bob", 51, 100):run "5s"
        local large = ("x"):rep(100000)
        assert(g.ann:send(large))
        g:run "10s"
        for _, name in ipairs { "ann", "bob", "cho" } do
          assert.is_true(group.sequence(100) .. " " .. large == g:received(name), name)
        end
        assert.is_true(at_old.ann >= 51)
        assert.same({ {}, nil }, { at_new, at_old.bob })
        has(table.concat(g.warnings, "\n"), "optional layer extra from ann",
          "optional layer extra from bob")
        assert.is_true(g.bob.udp.changed_headers >= 50)
        g:close()
      end
    end))
  end
end)

describe("an optional layer with a derived header id", function()
  local function stamping(fields, is_optional)
    return stack_with { optional = is_optional, headers = { { "stamp", unpack(fields) } },
      each_down = function(self, m) self:pass_down(self:put(m, { at = 1 })) end }
  end
  local AT = { "at", "u32", "The time." }

  it("sends no more bytes than a required layer", function()
    local function bytes_sent(is_optional)
      local g = group.new { names = { "ann" }, stack = stamping({ AT }, is_optional) }:run "1s"
      local before = g.ann.udp.bytes_sent
      local bytes = g:send("ann", 1, 50):run("1ms").ann.udp.bytes_sent - before
      g:close()
      return bytes
    end
    assert.is_true(bytes_sent(false) > 0)
    assert.equal(bytes_sent(false), bytes_sent(true))
  end)

  it("does not block a member that declares other fields", function()
    local g = group.new { names = { "ann" }, stack = stamping({ AT }, true) }
    g:join("bob", { stack = stamping({ { "user", "str", "The user." }, AT }, true) }):run "2s"
    g:send("ann", 1, 5):run("1s"):send("bob", 6, 10):run "1s"
    assert.same({ group.sequence(10), group.sequence(10) }, { g:received "ann", g:received "bob" })
    g:close()
  end)
end)
