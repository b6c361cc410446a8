-- The channel API with a JGroups member: the payloads of Java objects, calls, and flush_sent.

local group = require "support.group"
local jgroups_member = require "support.fixtures.jgroups_member"
local neap = require "neap"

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
  it("is the content of a byte array or string #slow", function()
    assert.same({ "abc", 3 }, delivered("object", WRAPPED .. "\18\0\0\0\3abc"))
    assert.same({ "", 0 }, delivered("object", WRAPPED .. "\18\0\0\0\0"))
    assert.same({ "abc", 3 }, delivered("object", WRAPPED .. "\17\1\0\0\0\3abc"))
    assert.same({ "\195\169", 2 }, delivered("object", WRAPPED .. "\17\0\0\2\195\169"))
    assert.same({ "abc", 3 }, delivered("bytes", "\17\1\0\0\0\3abc"))
  end)

  it("is UTF-8 for a string, and unchanged for a byte array", function()
    local java = "\237\160\189\237\184\128\192\128"
    assert.same({ "😀\0", 5 }, delivered("object", WRAPPED .. "\17\0\0\8" .. java))
    assert.same({ "😀\0", 5 }, delivered("bytes", "\17\0\0\8" .. java))
    assert.same({ java, 8 }, delivered("bytes", "\18" .. java))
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

describe("an exception from a JGroups member", function()
  local function utf(text) return "\0" .. string.char(#text) .. text end
  -- The start of a serialized object whose last field, `cause`, must follow.
  local function throwable(class, message)
    return "sr" .. utf(class) .. ("\0"):rep(8) .. "\2\0\2L" .. utf "detailMessage" .. "t" .. utf "S"
      .. "L" .. utf "cause" .. "t" .. utf "T" .. "xp" .. "t" .. utf(message)
  end
  local JAVA = "\51\172\237\0\5"
  local g, fay, id

  local function detail_of(body)
    local result
    g.sim:spawn(function() result = { g.ann:call("fay", nil, "request") } end)
    g.sim:run "5ms"
    id = id + 1
    fay:reliable(g.ann.address,
      { jgroups_member.header("correlator", { type = 2, id = id, correlator = 200 }) }, body,
      { flags = SERIALIZED })
    g.sim:run "5ms"
    assert.equal("error", result[2])
    return result[3]
  end

  before_each(function()
    g, id = group.new { names = { "ann" } }, 0
    fay = jgroups_member.new(g.sim, "fay", "chat")
    fay:join(g.ann.address)
    g.sim:run "3s"
  end)
  after_each(function() g.sim:close() end)

  it("is described with its first causes, as printable text", function()
    assert.equal([[A: one\x1b[2J\xff; caused by B: two]],
      detail_of(JAVA .. throwable("A", "one\27[2J\255") .. throwable("B", "two") .. "p"))
    assert.equal("A: 😀", detail_of(JAVA .. throwable("A", "\237\160\189\237\184\128") .. "p"))
    assert.equal("A: x" .. ("; caused by A: x"):rep(3),
      detail_of(JAVA .. throwable("A", "x"):rep(500)))
    local long = detail_of(JAVA .. throwable(("A"):rep(255), ("x"):rep(255)):rep(4) .. "p")
    assert.is_true(#long > 1000 and #long < 1024)
  end)

  it("fails the call wherever it is cut off", function()
    local body = JAVA .. throwable("A", "one") .. "p"
    assert.equal("an exception that cannot be decoded", detail_of(JAVA))
    for len = 0, #body - 1 do detail_of(body:sub(1, len)) end
    assert.equal("A: one", detail_of(body:sub(1, -2)))
  end)
end)

describe("names beyond ASCII", function()
  local NAME = "a" .. ("😀"):rep(15) -- Too long for a name in Java's form.

  -- Returns the packets of a group of two members, and the names that the second one sees.
  local function form(stack)
    local sim = neap.sim { log = 1000 }
    sim:join("bücher", { stack = stack, name = NAME })
    sim:run "3s"
    local bob = sim:join("bücher", { stack = stack, name = "bob" })
    sim:run "10s"
    local bytes, members = {}, bob:view().members
    for index, packet in ipairs(sim:log()) do bytes[index] = packet.bytes end
    sim:close()
    return table.concat(bytes), members
  end

  it("are sent in Java's forms on a stack that joins JGroups", function()
    local bytes, members = form "jgroups_udp"
    assert.same({ NAME, "bob" }, members)
    assert.is_truthy(bytes:find "\6b\252cher" and bytes:find "a\237\160\189\237\184\128")
  end)

  it("are sent in UTF-8 on other stacks, as in the last release", function()
    local bytes, members = form "lan"
    assert.same({ NAME, "bob" }, members)
    assert.is_nil(bytes:find "b\252cher" or bytes:find "\237\160\189\237\184\128")
  end)

  it("are refused on a stack that joins JGroups if Java cannot represent them", function()
    for expected, names in pairs { ["U+20AC in the group name"] = { "shop€", "ann" },
      ["member name in UTF-8"] = { "shop", "zo\235" } } do
      local sim = neap.sim {}
      local _, _, detail = sim:join(names[1], { stack = "jgroups_tcp", name = names[2] })
      assert.matches(expected, detail, 1, true)
      sim:close()
    end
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
