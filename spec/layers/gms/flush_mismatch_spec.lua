-- A member with the flush layer must not share a group with a member that lacks it.

local codec = require "support.codec"
local foreign = require "support.fixtures.jgroups_member"
local group = require "support.group"
local neap = require "neap"

local JOIN_RSP, MERGE_REQ, MERGE_RSP, REJECTED = 2, 6, 7, 16

-- Returns the results of a join by bob.
local function join(g, stack)
  return g:call(function() return neap.join("chat", { stack = stack, name = "bob" }) end)
end

local function record_warnings(channel)
  local texts = {}
  channel:on("warning", function(warning) table.insert(texts, warning.text) end)
  return texts
end

describe("members with and without flush", function()
  local g
  after_each(function() g.sim:close() end)

  for _, case in ipairs {
    { "vsync", "state", "bob lacks flush" },
    { "lan", "total", "ann lacks state_transfer, sequencer, flush" },
  } do
    it(("a %s group refuses a joiner with the stack %s #slow"):format(case[1], case[2]), function()
      g = group.new { names = { "ann" }, stack = case[1] }
      local joined, code, detail = join(g, case[2])
      assert.same({ nil, "refused", "incompatible stacks: " .. case[3] }, { joined, code, detail })
      assert.equal(1, g.ann.gms.views)
    end)
  end

  it("are told apart even if a higher layer breaks the guarantee of flush", function()
    g = group.new { names = { "ann" }, stack = "vsync" }
    assert(join(g, neap.stack(function(s)
      return s.extend("vsync", { "With loss.", s.before("state_transfer", s.drop {}) })
    end)))
  end)

  it("a JGroups joiner is refused with a message that it can parse", function()
    g = group.new { names = { "ann" }, stack = "vsync" }
    local fay = foreign.new(g.sim, "fay", "chat")
    fay:join(g.ann.address)
    g.sim:run "1s"
    assert.equal("incompatible stacks: ann has the flush layer, but fay is a JGroups member",
      fay.inbox[JOIN_RSP].payload.failure)
    assert.equal(1, g.ann.gms.views)
    assert.same({}, fay.unknown)
  end)

  it("a JGroups coordinator is not asked for admission", function()
    g = group.new { names = {} }
    local fay = foreign.new(g.sim, "fay", "chat")
    local record = { member = fay.address, bits = 3, name = "fay",
      physical_addr = fay:unreliable(nil, { foreign.header "fd_all" }) }
    g.sim:spawn(function()
      neap.sleep "10ms"
      fay:unreliable(nil, { foreign.header("ping", { type = 2 }) },
        codec.write_payload("records", { record }))
    end)
    local _, code, detail = join(g, "vsync")
    assert.equal("refused", code)
    assert.equal("incompatible stacks: bob has the flush layer, but fay is a JGroups member",
      detail)
  end)

  it("do not merge, and warn once", function()
    g = group.new { names = { "ann" }, stack = "vsync" }
    g.sim:partition({ "ann" }, { "bob" })
    local bob = assert(join(g, "state"))
    local at_ann, at_bob = record_warnings(g.ann), record_warnings(bob)
    g.sim:heal()
    g.sim:run "2min"
    assert.same({ { "ann" }, { "bob" } }, { g.ann:view().members, bob:view().members })
    assert.same({ "udp: cannot share a group with bob: incompatible stacks: bob lacks flush" },
      at_ann)
    assert.same(
      { "udp: cannot share a group with ann: incompatible stacks: bob lacks flush" }, at_bob)
  end)

  it("a JGroups merge leader gets no view, and its request is rejected", function()
    g = group.new { names = { "ann" }, stack = "vsync" }
    local fay = foreign.new(g.sim, "fay", "chat")
    fay:start()
    fay:unreliable(g.ann.address, { foreign.header("merge", { type = 1 }) })
    fay:reliable(g.ann.address,
      { foreign.header("gms", { type = MERGE_REQ, bits = 4, initiator = fay.address, merge = 1 }) },
      codec.write_payload("addrs", { g.ann.address }))
    g.sim:run "1s"
    assert.is_nil(fay.header_counts["merge view_rsp"])
    assert.equal(4 + REJECTED, fay.inbox[MERGE_RSP].fields.bits)
  end)
end)
