-- Deprecated parameter and metric names work wherever the current names do.

local aliases = require "neap.base.aliases"
local build = require "support.build"
local neap = require "neap"
local reference = require "neap.doc.reference"

describe("a deprecated attribute name #once", function()
  local sim
  before_each(function() sim = neap.sim {} end)
  after_each(function() sim:close() end)

  local function join(name)
    local channel = sim:join("group", { stack = "lan", name = name })
    sim:run "5s"
    return channel
  end

  it("maps to an existing attribute and hides no attribute or operation", function()
    for class, renames in pairs(aliases.attributes) do -- any order: independent checks
      local layer, kinds = reference.layer(class), {}
      for _, attr in ipairs(layer.attrs) do kinds[attr.name] = "attribute" end
      for _, op in ipairs(layer.ops) do kinds[op.name] = "operation" end
      for old, new in pairs(renames) do -- any order: independent checks
        assert.equal("attribute", kinds[new], class .. "." .. new)
        assert.is_nil(kinds[old], class .. "." .. old)
      end
    end
  end)

  it("works in a stack file and in `with`, also for a renamed layer", function()
    local stack = neap.stack(function(s)
      return s.stack "old" { "Uses deprecated names.",
        s.fifo { as = "order", gap_timeout = "1s" }, s.udp { ttl = 3 } }
    end)
    local ann = sim:join("group",
      { stack = stack, name = "ann", with = { order = { patience = "7ms" } } })
    assert.equal(3, ann.udp.ip_ttl)
    assert.equal("7ms", tostring(ann.order.gap_timeout))
  end)

  it("keeps its meaning in a user's layer that is named like a built-in one", function()
    local output = build.script("own_rsvp.lua", [[
      local neap = require "neap"
      local layer = neap.layer "rsvp" {
        doc = "Declares names that are deprecated in the built-in layer.",
        attrs = { neap.param { "ids", default = 1, min = 1, max = 9, unit = "ids", doc = "Ids." } },
        ops = { waiting = { doc = "Returns 7.", run = function() return 7 end } },
      }
      local ann = neap.sim {}:join("group", { name = "ann", stack = neap.stack(function(s)
        return s.stack "own" { "A custom layer.", layer { ids = 3 }, s.udp {} }
      end) })
      io.write(ann.rsvp.ids, " ", ann.rsvp:waiting())
    ]])
    assert.equal("3 7", output)
  end)

  it("can be read, but is not listed", function()
    local ann = join "ann"
    assert.equal(0, ann.udp.homeless)
    assert.equal(0, ann.stack:metrics().udp.homeless)
    assert.is_nil(rawget(ann.stack:metrics().udp, "homeless"))
    assert.is_nil(tostring(ann.udp):find "homeless")
  end)

  it("can be assigned, and is journaled under the current name", function()
    local ann = join "ann"
    ann.unicast.early_max = 5
    assert.equal(5, ann.unicast.max_buffered_early)
    assert.equal("max_buffered_early", ann.stack:journal()[1][1].name)
  end)

  it("can be set for the whole group", function()
    local ann, bob = join "ann", join "bob"
    assert(ann.stack:set({ unicast = { early_max = 7 } }, { all = true, wait = false }))
    sim:run "1s"
    assert.equal(7, bob.unicast.max_buffered_early)
  end)

  it("is found by help", function()
    for _, topic in ipairs { "udp.homeless", "homeless" } do
      assert.matches("^udp%.dropped_no_address", (build.run(build.dir .. "/neap help " .. topic)))
    end
  end)

  it("can be read from a remote member", function()
    local ann, bob = join "ann", join "bob"
    local values
    bob.unicast.max_buffered_early = 9
    sim:spawn(function()
      local remote = require("neap.debug.remote").member(ann, "bob")
      values = { remote.unicast.early_max, remote.stack.udp.homeless,
        remote.stack:metrics().udp.homeless }
    end)
    sim:run "1s"
    assert.same({ 9, 0, 0 }, values)
  end)
end)
