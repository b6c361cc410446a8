-- The names of message types in rules, traces, breakpoints, injected messages and the packet log.

local C = require "neap.base.cdef"
local dissect = require "neap.wire.dissect"
local fails = require("support.expect").fails
local format = require "neap.wire.format"
local group = require "support.group"
local has = require("support.expect").has
local keys = require "neap.base.keys"
local neap = require "neap"

-- Returns the declarations of the headers that start with a message type.
local function typed_headers()
  local headers = {}
  for _, header in ipairs(dissect.headers()) do
    if header.fields[1] and header.fields[1].name == "type" then table.insert(headers, header) end
  end
  assert.is_true(#headers > 30)
  return headers
end

local function logged_text(sim)
  local texts = {}
  for _, packet in ipairs(sim:log()) do
    for _, summary in ipairs(packet.summaries) do table.insert(texts, summary.text) end
  end
  return table.concat(texts, "\n")
end

describe("a message type", function()
  it("has a name if the header's description or one of its conditions mentions it", function()
    for _, header in ipairs(typed_headers()) do
      local names = assert(header.type_names, header.name)
      for number in header.fields[1].doc:gmatch "%d+" do
        assert(names[tonumber(number)], header.name .. " " .. number)
      end
      for _, field in ipairs(header.fields) do
        for _, number in ipairs(field.when == "type" and field.values or {}) do
          assert(names[number], header.name .. " " .. number)
        end
      end
    end
  end)

  it("is accepted by name in every kind of fault rule #slow", function()
    for _, header in ipairs(typed_headers()) do
      local sim = neap.sim()
      for _, name in keys.each(header.type_names) do
        assert.is_number(sim:drop { layer = header.name, type = name })
        assert.is_number(sim:duplicate { layer = header.name, type = name })
        assert.is_number(sim:delay { layer = header.name, type = name, by = "1ms" })
      end
      sim:close()
    end
  end)

  it("is suggested for a misspelled one", function()
    local sim = neap.sim()
    fails("did you mean 'leavers'", sim.drop, sim, { layer = "gms", type = "leaver" })
    sim:close()
  end)

  it("can be injected by name, and is decoded with that name #slow", function()
    local g = group.new { log = 1 }
    for _, header in ipairs(typed_headers()) do
      for _, name in keys.each(header.type_names) do
        local fields = { type = name }
        if header.protocol == C.NEAP_EXT_STABLE then
          fields.view = { creator = g.ann.address, number = 1 } -- It cannot be null.
        end
        g.sim:inject { from = "ann", to = "bob", [header.name] = fields }
        local decoded = dissect.packet(g.sim:log()[1].plaintext).messages[1]
        has(format.message({}, decoded), header.name .. " " .. name)
      end
    end
    g:close()
  end)

  it("selects a real LEAVERS message, which the packet log names", function()
    local g = group.new { log = 1000 }
    local rule = g.sim:drop { layer = "gms", type = "leavers", to = "bob", times = 1 }
    g:leave "cho"
    g:wait({ "ann", "bob" }, 3e9)
    assert.equal(1, g.sim:hits(rule))
    has(logged_text(g.sim), "gms leavers, nakack msg", "gms leavers, nakack xmit_rsp")
    g:close()
  end)

  it("selects the probes of calls, whose numbers are beyond those of a condition", function()
    local g = group.new { log = 1000 }
    local traced = {}
    g.sim:trace { type = "call_echo", print = function(_, event) traced[event.type] = true end }
    local rule = g.sim:delay { layer = "correlator", type = "call_echo", by = "1ms" }
    g.sim:stop_when { member = "bob", type = "call_ping", times = 1 }
    g.sim:inject { from = "ann", to = "bob",
      correlator = { type = "call_ping", correlator = "service", id = 1 } }
    assert.equal("stopped", select(2, g.sim:run "10ms"))
    g:run "10ms"
    assert.equal(1, g.sim:hits(rule))
    assert.is_true(traced.call_echo)
    has(logged_text(g.sim), "correlator call_ping", "correlator call_echo")
    g:close()
  end)
end)
