-- The messages of flush and sequencer in the decoder, ladder diagrams, reports and fault rules.

local build = require "support.build"
local codec = require "support.codec"
local dissect = require "neap.wire.dissect"
local flush_traffic = require "support.flush_traffic"
local frames = require "support.frames"
local kinds = require "neap.debug.report.kinds"
local ladder = require "neap.debug.ladder"
local payload = require "neap.wire.payload"
local sample = require "support.fixtures.sample_report"

local function has(text, ...)
  for _, pattern in ipairs { ... } do assert.matches(pattern, text) end
end

-- Returns the first decoded message of each type of flush and sequencer, by the name of the type.
local function messages_by_type()
  local found = {}
  for _, bytes in ipairs(flush_traffic.packets()) do
    for _, message in ipairs(dissect.packet(bytes).messages) do
      for _, header in ipairs(message.headers) do
        if header.type_name and (header.name == "flush" or header.name == "sequencer") then
          found[header.type_name] = found[header.type_name] or message
        end
      end
    end
  end
  return found
end

describe("the messages of flush and sequencer", function()
  it("are printed by neap decode, with their bodies #slow", function()
    local records = {}
    for n, bytes in ipairs(flush_traffic.packets()) do
      records[n] = frames.ethernet(frames.ip4(17, frames.udp(7800, 45588, bytes)))
    end
    local text, code = build.run(("%s decode %s"):format(build.neap,
      build.write("flush.pcap", frames.pcap(1, records))))
    assert.equal(0, code, text)
    has(text, "flush view=2 count=1 no_loopback=false",
      "report: installed=[%x-]+|2 merge_rank=0 counts=%[1 1 0%] annotations=%[",
      "sequencer order [^\n]* order: %[rank=1 count=1%]",
      'flush forward [^\n]*\n +[%x-]+ %-> all[^\n]* rsvp [^\n]*bytes 4 "last"')
  end)

  it("have bodies that are encoded as they were decoded", function()
    local found = messages_by_type()
    for _, message in ipairs { found.report, found.order } do
      assert.equal(message.body, codec.write_payload(message.payload_kind, message.payload))
    end
    local report = found.report.payload
    report.pending, report.annotations = report.installed, { { topic = 1029, data = "\0data" } }
    local bytes = codec.write_payload("report", report)
    assert.same(report, payload.read("report", bytes .. "extension"))
    assert.same({ nil, "length" }, { payload.read("report", bytes:sub(1, -2)) })
    assert.same({ nil, "short" }, { payload.read("order", "\0\1\0") })
  end)

  it("are opaque while they are fragments", function()
    local found = messages_by_type()
    for _, message in ipairs { found.report, found.forward } do
      table.insert(message.headers, { name = "frag", fields = {} })
      assert.is_nil(payload.kind(message) or payload.forward_header(message))
    end
  end)

  it("appear in a ladder diagram", function()
    local sim = flush_traffic.run()
    has(ladder.text(sim:log(), { "ann", "bob", "cho" }, { layer = "flush", last = 100 }),
      "sequencer order, flush view=2, [^\n]*%[order %[rank=1 count=1%]%]",
      "flush report view=3[^\n]*%[has multicasts %[1 1 0%]%]", "flush ready view=3",
      "flush fetch view=3 count=1 last=1", "flush forward view=3 count=1")
    sim:close()
  end)

  it("are classified and shown in a report #slow", function()
    local actual = {}
    for name, message in pairs(messages_by_type()) do actual[name] = kinds.classify(message) end
    assert.same({ report = "control", ready = "control", request = "control", order = "control",
      fetch = "request", forward = "retransmission", stable = "ack" }, actual)
    local sim = flush_traffic.run()
    has(table.concat(sample.page_data(sim).strings, "\n"), "forwards last",
      "report: installed=ann|2", "order: %[rank=1 count=1%]")
    sim:close()
  end)

  it("can be selected by fault rules", function()
    local rules = {}
    local sim = flush_traffic.run(function(sim)
      for _, name in ipairs { "report", "ready", "request", "fetch", "forward", "stable" } do
        rules[name] = sim:duplicate { layer = "flush", type = name }
      end
      rules.order = sim:duplicate { type = "order" }
      rules.data = sim:duplicate { layer = "flush", view = 2, count = 1, body = "first" }
    end)
    for name, rule in pairs(rules) do assert(sim:hits(rule) > 0, name) end
    sim:close()
  end)
end)
