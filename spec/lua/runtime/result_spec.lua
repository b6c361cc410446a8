-- Results of layer operations: fields, formatting, size limits and remote inspection.

local C = require "neap.base.cdef"
local group = require "support.group"
local neap = require "neap"
local remote = require "neap.debug.remote"
local result = require "neap.runtime.result"

describe("an operation result", function()
  it("prints one record per line, with the fields in the layer's order", function()
    local g = group.new {}
    assert.matches("^member=%a+ age=[%d.]+m?s\nmember=%a+ age=[%d.]+m?s$",
      tostring(g.ann.fd_all:last_heard()))
    assert.matches("^state=member view=%S+ size=3$", tostring(g.ann.gms:status()))
    assert.equal("(none)", tostring(g.ann.rsvp:list_pending()))
  end)

  it("of a Lua layer has the same fields and text locally and remotely", function()
    local records = { { member = "ann", active = true, idle = false, tags = { "a b", 7ULL } } }
    local layer = neap.layer "lister" {
      doc = "Returns fixed records.",
      ops = { list = { doc = "Lists.", readonly = true, run = function() return records end } },
    }
    local g = group.new { stack = neap.stack(function(s)
      return s.extend("lan", { "Test.", s.after("gms", layer {}) })
    end) }
    g:call(function()
      for _, bob in ipairs { g.bob, remote.member(g.ann, "bob") } do
        assert.same(records[1], bob.lister:list():get "ann")
        assert.equal("member=ann active tags={'a b' 7}", tostring(bob.lister:list()))
      end
    end)
    assert.is_nil(getmetatable(records))
  end)

  it("omits the incomplete last record if it was truncated", function()
    local list = result.decode(0, { truncated = true,
      C.NEAP_RESULT_LIST, false, "",
      C.NEAP_RESULT_RECORD, false, "", C.NEAP_RESULT_STRING, "member", "ann",
      C.NEAP_RESULT_END, false, "",
      C.NEAP_RESULT_RECORD, false, "", C.NEAP_RESULT_STRING, "member", "bob" })
    assert.same({ { member = "ann" }, truncated = true }, list)
    assert.equal("member=ann\ntruncated", tostring(list))
  end)

  it("limits the text of a cyclic or very long table #slow", function()
    local cyclic, long = {}, {}
    cyclic.a = cyclic
    for i = 1, 50000 do long[i] = 1 end
    assert.equal("a={a={a={a={a={...}}}}}", tostring(result.wrap(cyclic)))
    assert.is_true(#tostring(result.wrap(long)) < #long)
  end)

  it("is truncated at its size limit", function() require "support.unit" "result" end)
end)
