-- header: what layers in Lua put on their messages, beyond numbers.

local fails = require("support.expect").fails
local members = require "support.members"
local neap = require "neap"

-- Members over the wire with these layers, top first.
local function over(layers, options, names)
  local stack = neap.stack(function(s)
    local list = { "S." }
    for _, layer in ipairs(layers) do list[#list + 1] = layer {} end
    list[#list + 1] = s.udp {}
    return s.stack "test" (list)
  end)
  local sim, m = members.new(names or { "ann", "bob" }, options, stack)
  sim:run "1ms"
  return sim, m
end

-- A layer that only has what the spec gives it.
local numbers = 0
local function layer(definition)
  numbers = numbers + 1
  definition.doc = "For the spec."
  return neap.layer("headed" .. numbers) (definition)
end

describe("headers of a layer in Lua", function()
  it("may be several, each by its name, with fields of any form", function()
    local seen = {}
    local both = layer {
      headers = {
        { "ask", id = 2801, { "key", "str" }, { "raw", "bytes" }, { "who", "addr" },
          { "both", "seq2" }, { "more", "addrs" } },
        { "tell", id = 2802, { "view", "view_id" }, { "state", "digest_opt" }, { "n", "clong" } },
      },
      each_down = function(self, m)
        local me = self:address()
        self:put(m, { key = "a key \0 with ü", raw = "\1\2\0", who = me, both = { 3, 2 ^ 40 },
          more = { me, me } }, "ask")
        self:put(m, { view = { creator = me, number = 7 }, n = 5,
          state = { { member = me, delivered = 4, received = 9 } } }, "tell")
        self:pass_down(m)
      end,
      each_up = function(self, m)
        local ask, tell = self:get(m, "ask"), self:get(m, "tell")
        seen = { ask.key, ask.raw, ask.who == m.from_address, ask.both[2], #ask.more,
          ask.more[2] == m.from_address, tell.view.number, tell.view.creator == m.from_address,
          tell.state[1].delivered, tell.state[1].received, tell.n }
        self:drop(m, "tell")
        seen[#seen + 1] = self:get(m, "tell") == nil and self:get(m) ~= nil
        self:pass_up(m)
      end,
    }
    local sim, m = over { both }
    m.ann:send("body", { loopback = false })
    sim:settle()
    assert.same({ "a key \0 with ü", "\1\2\0", true, 2 ^ 40, 2, true, 7, true, 4, 9, 5, true },
      seen)
    assert.same({ "body" }, m.bob.got)
    sim:close()
  end)

  it("hold their texts as long as the message, through windows, pieces and other layers", function()
    local function tagging(id, seen)
      return layer {
        headers = { id = id, { "tag", "str" } },
        each_down = function(self, m)
          if not m.own then self:put(m, { tag = id .. ":" .. m.len }) end
          self:pass_down(m)
        end,
        each_up = function(self, m)
          local head = self:get(m)
          if head then seen[#seen + 1] = head.tag end
          self:pass_up(m)
        end,
      }
    end
    local upper, lower = {}, {}
    local a, b = tagging(2803, upper), tagging(2804, lower)
    local stack = neap.stack(function(s)
      return s.extend("lan", { "S.", s.before("frag", a {}), s.before("frag", b {}) })
    end)
    local sim, m = members.group({ "ann", "bob" }, { seed = 3, latency = "1ms" }, nil, stack)
    sim:set { loss = 0.3 }
    for i = 1, 20 do m.ann:send(("x"):rep(i * 9000), { loopback = false }) end
    sim:run "20s"
    sim:set { loss = 0 }
    sim:run "30s"
    for i = 1, 20 do
      assert.equal("2803:" .. i * 9000, upper[i])
      assert.equal("2804:" .. i * 9000, lower[i])
      assert.equal(i * 9000, #m.bob.got[i])
    end
    sim:close() -- asserts that all memory is back
  end)

  it("say what is wrong with them", function()
    local function make(headers)
      return function() layer { headers = headers } end
    end
    fails("a list of 1 to 6 of them", make {})
    fails("one of several headers begins with its name", make { { id = 2805 }, { id = 2806 } })
    fails("is none of the known ones", make { id = 999 })
    fails("has no form 'strr' (did you mean 'str'?)", make { id = 2805, { "a", "strr" } })
    local wrong = layer {
      headers = { id = 2807, { "who", "addr" } },
      each_down = function(self, m)
        self:put(m, { who = "nobody" })
        self:pass_down(m)
      end,
    }
    local sim, m = over { wrong }
    m.ann:send "x"
    fails("'nobody' is no address", sim.settle, sim)
    for _, sizes in ipairs { { 40000, 0 }, { 20000, 20000 } } do
      local large = layer {
        headers = { id = 2808, { "one", "ascii" }, { "two", "str" } },
        each_down = function(self, msg)
          self:put(msg, { one = ("x"):rep(sizes[1]), two = ("x"):rep(sizes[2]) })
          self:pass_down(msg)
        end,
      }
      sim, m = over { large }
      m.ann:send "x"
      fails("a header of 40000 bytes; at most 30000, what is larger goes", sim.settle, sim)
    end
    local missing = layer { each_up = function(self, msg) self:get(msg, "nix") end }
    sim, m = over { missing }
    m.ann:send "x"
    fails("has no header 'nix'", sim.settle, sim)
  end)
end)
