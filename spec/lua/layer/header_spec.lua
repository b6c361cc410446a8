-- Headers of Lua layers: multiple headers, compound and variable-length fields, and errors.

local fails = require("support.expect").fails
local group = require "support.group"
local neap = require "neap"

-- Starts members whose stack is `layers`, top first, above udp.
local function start_members(layers)
  local stack = neap.stack(function(s)
    local list = { "S." }
    for _, layer in ipairs(layers) do list[#list + 1] = layer {} end
    list[#list + 1] = s.udp {}
    return s.stack "test" (list)
  end)
  local m, sim = group.bare { stack = stack }
  sim:run "1ms"
  return sim, m
end

-- Defines a layer with a unique name.
local layer_count = 0
local function layer(definition)
  layer_count = layer_count + 1
  definition.doc = "A layer under test."
  return neap.layer("headed" .. layer_count) (definition)
end

describe("the headers of a Lua layer", function()
  it("are selected by name and carry strings, addresses, view ids and digests", function()
    local seen = {}
    local both = layer {
      headers = {
        { "query", id = 2801, { "key", "str" }, { "raw", "bytes" }, { "who", "addr" },
          { "both", "seq2" }, { "more", "addrs" } },
        { "reply", id = 2802, { "view", "view_id" }, { "state", "digest_opt" }, { "n", "clong" } },
      },
      each_down = function(self, m)
        local me = self:address()
        self:put(m, { key = "a key \0 with ü", raw = "\1\2\0", who = me, both = { 3, 2 ^ 40 },
          more = { me, me } }, "query")
        self:put(m, { view = { creator = me, number = 7 }, n = 5,
          state = { { address = me, delivered = 4, received = 9 } } }, "reply")
        self:pass_down(m)
      end,
      each_up = function(self, m)
        local query, reply = self:get(m, "query"), self:get(m, "reply")
        seen = { query.key, query.raw, query.who == m.from_address, query.both[2], #query.more,
          query.more[2] == m.from_address, reply.view.number, reply.view.creator == m.from_address,
          reply.state[1].delivered, reply.state[1].received, reply.n }
        self:remove_header(m, "reply")
        seen[#seen + 1] = self:get(m, "reply") == nil and self:get(m) ~= nil
        self:pass_up(m)
      end,
    }
    local sim, m = start_members { both }
    m.ann:send("body", { loopback = false })
    sim:settle()
    assert.same({ "a key \0 with ü", "\1\2\0", true, 2 ^ 40, 2, true, 7, true, 4, 9, 5, true },
      seen)
    assert.same({ "body" }, m.bodies.bob)
    sim:close()
  end)

  it("keep their strings through fragmentation and retransmission", function()
    local function tagging(id, seen)
      return layer {
        headers = { id = id, { "tag", "str" } },
        each_down = function(self, m)
          if not m.internal then self:put(m, { tag = id .. ":" .. m.len }) end
          self:pass_down(m)
        end,
        each_up = function(self, m)
          local hdr = self:get(m)
          if hdr then seen[#seen + 1] = hdr.tag end
          self:pass_up(m)
        end,
      }
    end
    local upper, lower = {}, {}
    local a, b = tagging(2803, upper), tagging(2804, lower)
    local stack = neap.stack(function(s)
      return s.extend("lan", { "S.", s.before("frag", a {}), s.before("frag", b {}) })
    end)
    local m, sim = group.together { seed = 3, stack = stack }
    sim:set { loss = 0.3 }
    for i = 1, 20 do m.ann:send(("x"):rep(i * 9000), { loopback = false }) end
    sim:run "20s"
    sim:set { loss = 0 }
    sim:run "30s"
    for i = 1, 20 do
      assert.equal("2803:" .. i * 9000, upper[i])
      assert.equal("2804:" .. i * 9000, lower[i])
      assert.equal(i * 9000, #m.bodies.bob[i])
    end
    sim:close() -- Asserts that no memory was leaked.
  end)

  it("reject invalid declarations and values", function()
    local function make(headers)
      return function() layer { headers = headers } end
    end
    fails("a list of 1 to 255", make {})
    fails("header 1 must start with a name", make { { id = 2805 }, { id = 2806 } })
    fails("header id 999 is reserved", make { id = 999 })
    fails("has unknown type 'strr' (did you mean 'str'?)", make { id = 2805, { "a", "strr" } })
    local wrong = layer {
      headers = { id = 2807, { "who", "addr" } },
      each_down = function(self, m)
        self:put(m, { who = "nobody" })
        self:pass_down(m)
      end,
    }
    local sim, m = start_members { wrong }
    m.ann:send "x"
    fails("header field 'who' must be a member's address", sim.settle, sim)
    for _, sizes in ipairs { { 40000, 0 }, { 0, 70000 }, { 30000, 40000 } } do
      local large = layer {
        headers = { id = 2808, { "one", "ascii" }, { "two", "str" } },
        each_down = function(self, msg)
          self:put(msg, { one = ("x"):rep(sizes[1]), two = ("x"):rep(sizes[2]) })
          self:pass_down(msg)
        end,
      }
      sim, m = start_members { large }
      m.ann:send "x"
      fails(sizes[2] == 0 and "at most 32767 bytes"
        or "header has 70000 bytes, but the maximum is 60000; send field", sim.settle, sim)
    end
    local missing = layer { each_up = function(self, msg) self:get(msg, "nix") end }
    sim, m = start_members { missing }
    m.ann:send "x"
    fails("has no header 'nix'", sim.settle, sim)
  end)
end)
