-- List and map fields in the headers of Lua layers.

local Field = require "neap.wire.field"
local fails = require("support.expect").fails
local generate = require "neap.wire.wireshark.generate"
local group = require "support.group"
local neap = require "neap"
local wire_format = require "neap.wire.format"

local A, B = "01020304-0506-0708-1112-131415161718", "01020304-0506-0708-1112-131415161719"
local A_HEX, B_HEX = "0211121314151617180102030405060708", "0211121314151617190102030405060708"
local RECORD = { { "member", "addr" }, { "number", "u8" }, { "note", "str" } }

-- Golden vectors as { declaration, type name, value, encoding, text }. Changing an encoding changes
-- the wire format.
local VECTORS = {
  { { "list", of = "clong" }, "list(clong)", {}, "0000", "[]" },
  { { "list", of = "clong" }, "list(clong)", { 0, 7, 322649 }, "0003" .. "00" .. "0107"
    .. "0359ec04", "[0 7 322649]" },
  { { "list", of = "flag" }, "list(flag)", { false, true }, "00020001", "[false true]" },
  { { "map", key = "addr", value = "clong" }, "map(addr=clong)", { [B] = 2, [A] = 1 },
    "0002" .. A_HEX .. "0101" .. B_HEX .. "0102", "{ann:1 bob:2}" },
  { { "list", of = RECORD }, "list(member:addr,number:u8,note:str)",
    { { member = A, number = 3, note = "x" }, { number = 0 } },
    "0002" .. A_HEX .. "03" .. "01000178" .. "01" .. "00" .. "00",
    "[(member=ann number=3 note=x) (member=nil number=0 note=nil)]" },
  { { "map", key = "utf", value = { { "n", "i16" } } }, "map(utf=n:i16)",
    { b = { n = -1 }, a = { n = 1 } }, "0002" .. "0001610001" .. "000162ffff",
    "{a:(n=1) b:(n=-1)}" },
}

local layer_count = 0

-- Defines a layer whose header has the field `items`. `state.value` is put into each message, and
-- `state.seen` collects what arrives.
local function define(declaration, state)
  layer_count = layer_count + 1
  return neap.layer("listed" .. layer_count) {
    doc = "A layer under test.",
    headers = { id = 2900, { "items", declaration[1], of = declaration.of, key = declaration.key,
      value = declaration.value }, { "last", "u8" } },
    each_down = function(self, m)
      state.ok, state.err = pcall(self.put, self, m, { items = state.value, last = 0xee })
      if state.ok then self:pass_down(m) end
    end,
    each_up = function(self, m)
      table.insert(state.seen, self:get(m).items)
      self:pass_up(m)
    end,
  }
end

local function start(declaration)
  local state = { seen = {} }
  local layer = define(declaration, state)
  local m, sim = group.bare { log = 100, stack = neap.stack(function(s)
    return s.stack "test" { "S.", layer {}, s.udp {} }
  end) }
  sim:run "1ms"
  function state.send(value)
    state.value = value
    m.ann:send("body", { loopback = false })
    sim:settle()
  end
  return sim, state, m
end

local reader = assert(loadstring(generate.modules()
  .. '\nreturn require "neap.wire.wireshark.reader"'))()

describe("a list or map field", function()
  for _, vector in ipairs(VECTORS) do
    local declaration, type_name, value, hex, text = unpack(vector)
    it("is encoded, decoded and shown as " .. text .. " #slow", function()
      local sim, state = start(declaration)
      state.send(value)
      assert.same({ value }, state.seen)
      local log = sim:log()
      assert.matches(("0b540b54%04x%see"):format(#hex / 2 + 1, hex), Field.hex(log[#log].bytes))
      assert.same({ value, #hex / 2 }, { reader.read(type_name, Field.bytes(hex)) })
      assert.equal(text, wire_format.value({ [A] = "ann", [B] = "bob" }, state.seen[1]))
      sim:close()
    end)
  end

  it("is empty if it is omitted", function()
    local sim, state = start { "map", key = "u8", value = "u8" }
    state.send(nil)
    assert.same({ {} }, state.seen)
    sim:close()
  end)

  it("is rejected by both decoders if it is malformed", function()
    local sim, state = start { "list", of = "addr" }
    state.send { A }
    local log = sim:log()
    local packet = Field.hex(log[#log].bytes)
    local function inject(hex)
      local header = ("0b540b54%04x%see"):format(#hex / 2 + 1, hex)
      local forged = packet:gsub("0b540b540014%x*ee", header)
      sim:inject { from = "eve", to = "bob", bytes = Field.bytes(forged) }
      sim:settle()
    end
    for hex, fault in pairs { ["ffff" .. A_HEX] = "length", ["000101"] = "value",
      ["0002" .. A_HEX .. "0211"] = "short" } do
      inject(hex)
      assert.same({ nil, fault }, { reader.read("list(addr)", Field.bytes(hex)) })
    end
    inject("0001" .. B_HEX)
    assert.same({ { A }, { B } }, state.seen)
    sim:close()
  end)

  it("matches a fault rule if one of its items does", function()
    local sim, state = start { "list", of = { { "seqno", "clong" }, { "other", "clong" } } }
    sim:drop { items = 5, times = 10 }
    state.send { { seqno = 4, other = 5 } }
    state.send { { seqno = 4 }, { seqno = 5 } }
    state.send {}
    assert.same({ { { seqno = 4, other = 5 } }, {} }, state.seen)
    sim:close()
  end)

  it("refuses values that its type cannot hold", function()
    local function refuses(declaration, cases)
      local sim, state = start(declaration)
      for _, case in ipairs(cases) do
        state.send(case[1])
        assert.is_false(state.ok)
        assert.matches("items_spec.lua:%d+: put: .*" .. case[2], state.err)
      end
      sim:close()
    end
    refuses({ "list", of = "u8" }, { { { 300 }, "got 300" }, { { 1.5 }, "got 1.5" },
      { { "1" }, "got " }, { 5, "got " }, { { 1, nil, 3 }, "unknown key" },
      { { x = 1 }, "unknown key" } })
    refuses({ "map", key = "addr", value = "clong" }, { { { ann = 1 }, "key.*ann" },
      { { 1, 2 }, "key" }, { { [A] = true }, "got " } })
    refuses({ "list", of = RECORD }, { { { { membr = A } }, "'membr'.*member" },
      { { 5 }, "must be a table" }, { { { note = 5 } }, "note" } })
  end)

  it("needs a valid item type", function()
    local function declare(declaration) return function() define(declaration, {}) end end
    fails("'of' must be one of", declare { "list" })
    fails("got digest", declare { "list", of = "digest" })
    fails("1 to 16 fields", declare { "list", of = {} })
    fails("unique identifier", declare { "list", of = { { "a", "u8" }, { "a", "u8" } } })
    fails("'value' must be one of", declare { "map", key = "addr" })
    fails("only for a list", declare { "map", of = "u8" })
    fails("only for a map", declare { "u8", key = "u8" })
  end)
end)
