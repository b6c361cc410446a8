-- Sends whose body is a string.buffer, or a pointer and a length.

local buffer = require "string.buffer"
local ffi = require "ffi"
local group = require "support.group"

describe("a send from the caller's memory", function()
  it("delivers buffers, arrays, pointers and structs, with their options", group.seeds(function()
    local g, text = group.new(), buffer.new():put "skip buffer"
    local array = ffi.new("char[8]", "array")
    text:skip(5)
    assert(g.ann:send(text))
    assert(g.ann:send(array, 5))
    assert(g.ann:send(array + 2, 3ULL))
    assert(g.ann:send(ffi.new("struct { char a, b; }", 111, 107), 2))
    assert(g.ann:send(buffer.new()))
    assert(g.ann:send(ffi.new "void *", 0))
    g:run "1s"
    assert(g:call(function() return g.ann:send(array, 1, { to = "cho", rsvp = "delivery" }) end))
    assert.same({ "buffer", "array", "ray", "ok", "", "" }, g.bodies.bob)
    assert.equal("a", g.bodies.cho[7])
    assert.equal("buffer", text:tostring())
  end))

  it("relays a message that has no body", function()
    local g, relayed = group.empty { stack = "lan" }, {}
    g:join("ann", { message = function(_, _, msg)
      assert(g.ann:send(msg.data, msg.len, { to = "bob" }))
    end })
    g:join("bob", { message = function(_, _, msg) table.insert(relayed, msg.body or false) end })
    g:wait({ "ann", "bob" }, 10e9)
    assert(g.bob:send(nil, { to = "ann" }))
    g:run "1s"
    assert.same({ false }, relayed)
  end)

  it("keeps the bytes of a blocked send when the caller reuses the memory", group.seeds(function()
    local g = group.new { with = { nakack = { window_messages = 16 } } }
    local text, array, returned = buffer.new(), ffi.new "char[8]", 0
    for number = 1, 200 do
      g.sim:spawn(function()
        text:reset():put(number)
        ffi.copy(array, tostring(number))
        if number % 2 == 0 then assert(g.ann:send(text)) else assert(g.ann:send(array, #text)) end
        returned = returned + 1
      end)
    end
    g:run "1us"
    assert.is_true(returned > 0 and returned < 200, "no send has blocked")
    text:free()
    ffi.fill(array, 8)
    g:run "5s"
    assert.equal(group.sequence(200), g:received "bob")
  end))

  it("rejects a bad pointer or length", group.seeds(function()
    local ann, array = group.new().ann, ffi.new "char[8]"
    local function fails(text, body, len)
      assert.error_matches(function() ann:send(body, len) end, text, 1, true)
    end
    fails("must be followed by its length", array)
    for _, len in ipairs { -1, 1.5, 0 / 0, 2 ^ 32 + 1, "8", { to = "bob" }, array } do
      fails("must be followed by its length", array, len)
    end
    fails("the pointer to 3 bytes is NULL", ffi.new "char *", 3)
    fails("must be a pointer, array or struct, got ctype<int64_t>", 5LL, 8)
    fails("got userdata", io.stdout)
    assert.error_matches(function() ann:send("x", nil, { to = "bob" }) end, "only a pointer")
  end))
end)
