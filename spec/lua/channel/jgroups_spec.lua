-- The channel API with a JGroups member: the payloads of Java objects, and flush_sent.

local group = require "support.group"
local jgroups_member = require "fixtures.jgroups_member"

local SERIALIZED = 2048
local WRAPPED = "\1\0\21" -- An object of the class that wraps primitive values.

-- Returns msg.body and msg.len for a message from a JGroups member, as a list.
local function delivered(type, body)
  local got
  local g = group.new { names = { "ann" },
    message = function(_, _, msg) got = { msg.body, msg.len } end }
  local fay = jgroups_member.new(g.sim, "fay", "chat")
  fay:join(g.ann.address)
  g.sim:run "3s"
  fay:reliable(g.ann.address, {}, body, { type = type, flags = SERIALIZED })
  g.sim:run "100ms"
  fay:stop()
  g.sim:close()
  return got
end

describe("the payload of a Java object", function()
  it("is the content of a byte array or string", function()
    assert.same({ "abc", 3 }, delivered("object", WRAPPED .. "\18\0\0\0\3abc"))
    assert.same({ "", 0 }, delivered("object", WRAPPED .. "\18\0\0\0\0"))
    assert.same({ "abc", 3 }, delivered("object", WRAPPED .. "\17\1\0\0\0\3abc"))
    assert.same({ "\195\169", 2 }, delivered("object", WRAPPED .. "\17\0\0\2\195\169"))
    assert.same({ "abc", 3 }, delivered("bytes", "\17\1\0\0\0\3abc"))
  end)

  it("is absent for null", function()
    assert.same({ nil, 0 }, delivered("object", "\0"))
  end)

  it("is the encoding of any other value, including a serialized one", function()
    for _, body in ipairs { WRAPPED .. "\12\0\0\0\7", "\1\0\20\0\0\0\3\51\172\237" } do
      assert.same({ body, #body }, delivered("object", body))
    end
    assert.same({ "\17\1\0\0\0\9a", 7 }, delivered("bytes", "\17\1\0\0\0\9a"))
  end)
end)

describe("flush_sent", function()
  it("is refused for a JGroups member, and works for the unicasts to a Neap member", function()
    local g = group.new { names = { "ann", "bob" } }
    local fay = jgroups_member.new(g.sim, "fay", "chat")
    fay:join(g.ann.address)
    g.sim:run "3s"
    assert.same({ nil, "refused", "flush_sent cannot ask a JGroups member for a confirmation" },
      { g:call(function() return g.ann:flush_sent() end) })
    assert.is_true((g:call(function() return g.ann:flush_sent { to = "bob" } end)))
    fay:stop()
  end)
end)
