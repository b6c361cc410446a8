-- The tools take the meaning of a layer's metrics and headers from its declarations.

local C = require "neap.base.cdef"
local build = require "support.build"
local classes = require "neap.stack.classes"
local effect = require "neap.channel.effect"
local ffi = require "ffi"
local ladder = require "neap.debug.ladder"
local lfs = require "lfs"
local meaning = require "neap.runtime.meaning"
local neap = require "neap"
local sample = require "support.fixtures.sample_report"
local scenario = require "neap.scenario"

local NAMES = { "ann", "bob", "cho" }

local function stack_of(layer)
  return neap.stack(function(s) return s.stack "test" { "A test.", layer {}, s.udp {} } end)
end

-- Starts three members, and then loses packets while each sends 50 messages.
local function run_lossy(stack, with)
  local sim, members = neap.sim { seed = 3, latency = "1ms", report = true }, {}
  for index, name in ipairs(NAMES) do
    members[index] = sim:join("g", { stack = stack, name = name, with = with,
      on = { message = function() end } })
  end
  sim:run "5s"
  sim:set { loss = 0.2 }
  for _, member in ipairs(members) do
    sim:spawn(function()
      for n = 1, 50 do
        member:send("message " .. n)
        neap.sleep "10ms"
      end
    end)
  end
  sim:run "3s"
  return sim, members
end

local function totals_of(member) return table.remove(effect.samples(member)) end

local function sum(members, read)
  local total = 0
  for _, member in ipairs(members) do total = total + read(member) end
  return total
end

-- Counts the messages in the diagram of a report, by kind.
local function count_kinds(sim)
  local run, counts = sample.page_data(sim), {}
  for _, packet in ipairs(run.packets) do
    for _, message in ipairs(packet[8]) do
      local kind = run.kinds[message[1] + 1].name
      counts[kind] = (counts[kind] or 0) + 1
    end
  end
  return counts, run
end

-- Runs a comparison of one cell. `measures` are counters to total beside the built-in measures.
local function measure(stack, measures)
  return scenario.compare { "test", seeds = 1, progress = false, net = { loss = 0.1 },
    grid = { { "stack", { stack } } }, measures = measures,
    workload = { senders = 2, rate = 50, size = "100B", duration = "1s" } }.cells[1].runs[1].values
end

describe("the declarations of raft", function()
  it("give the history, the report and the ladder its retransmissions and acks #slow", function()
    local sim, members = run_lossy("raft", { raft = { voters = "ann,bob,cho" } })
    for _, member in ipairs(members) do
      local totals = totals_of(member)
      for _, name in ipairs { "retransmissions", "acks_sent", "acks_received" } do
        assert.equal(member.raft[name], totals[name], name)
      end
      assert(totals.retained > 0)
      assert.equal(0, member.raft.retained_bytes.bytes)
    end
    local resent = sum(members, function(member) return member.raft.retransmissions end)
    local counts = count_kinds(sim)
    assert(resent > 10 and sum(members, function(m) return m.raft.acks_received end) > 50)
    assert.equal(resent, sim.world.collector:total "retransmissions")
    assert.equal(resent, counts.retransmission)
    assert.equal(sum(members, function(member) return member.raft.data_sent end), counts.data)
    local text = ladder.text(sim:log(), NAMES, { last = 300, background = true, layer = "seqno" })
    assert.matches("raft append [^\n]*%[repair", text)
    sim:close()
  end)

  it("keep its entries out of the control messages of a comparison #slow", function()
    local values = measure("raft", { resent = "raft.retransmissions", data = "raft.data_sent",
      all = "udp.messages_sent" })
    assert(values.resent > 0 and values.retained_peak > 100)
    assert.equal(values.resent, values.retransmissions)
    assert.equal(values.all - values.data - values.resent, values.control)
  end)
end)

describe("the declarations of a Lua layer", function()
  it("give the history, the report and the ladder its retransmissions and acks #slow", function()
    local acked = dofile "examples/layers/acked/acked.lua"
    local sim, members = run_lossy(neap.stack(function(s)
      return s.stack "test" { "A test.", s.gms {}, s.stable {}, acked {}, s.nakack {},
        s.verify_suspect {}, s.fd_all {}, s.merge {}, s.ping {}, s.udp {} }
    end))
    local ann = members[1]
    for n = 1, 20 do
      assert(ann:send("unicast " .. n, { to = members[2] }))
      sim:run "5ms"
    end
    sim:run "2s"
    local counts = count_kinds(sim)
    assert(ann.acked.resent > 0 and counts.ack >= 20, counts.ack)
    local function resent_by(member) return member.acked.resent + member.nakack.xmit_rsps_sent end
    local resent = sum(members, resent_by)
    assert.equal(resent_by(ann), totals_of(ann).retransmissions)
    assert.equal(resent, sim.world.collector:total "retransmissions")
    assert.equal(resent, counts.retransmission)
    assert.matches("acked [^\n]*%[repair", ladder.text(sim:log(), NAMES, { last = 100 }))
    sim:close()
  end)

  it("count in the report while the layer is inserted, and after it is removed", function()
    neap.layer "comes_and_goes" {
      doc = "Counts each message.",
      attrs = { neap.counter { "resent", adds_to = "retransmissions", doc = "Messages." } },
      each_down = function(self, m)
        self.resent = self.resent + 1
        self:pass_down(m)
      end,
    }
    local sim = neap.sim { seed = 1, report = true }
    local ann = sim:join("g", { stack = "lan", name = "ann", on = { message = function() end } })
    sim:run "3s"
    for _, count in ipairs { 20, 50 } do
      assert(ann.stack:insert("comes_and_goes", { above = "rsvp" }))
      for _ = 1, count do ann:send "x" end
      sim:run "1s"
      assert(ann.stack:remove "comes_and_goes")
      sim:run "1s"
    end
    assert.equal(70, sim.world.collector:total "retransmissions")
    sim:close()
  end)

  it("count, and the names of its metrics do not", function()
    local layer = neap.layer "named_like_others" {
      doc = "Counts each message twice.",
      attrs = { neap.counter { "xmit_rsps_sent", doc = "Messages." },
        neap.counter { "mine", adds_to = "acks_sent", doc = "Messages." } },
      each_down = function(self, m)
        self.xmit_rsps_sent, self.mine = self.xmit_rsps_sent + 1, self.mine + 1
        self:pass_down(m)
      end,
    }
    local sim, members = run_lossy(stack_of(layer))
    local totals = totals_of(members[1])
    assert.same({ 0, 50 }, { totals.retransmissions, totals.acks_sent })
    sim:close()
  end)

  it("select the first purpose whose condition holds", function()
    local layer = neap.layer "typed" {
      doc = "Gives its messages the types 0 to 4 in turn.",
      headers = { { "type", "u8", "The type." }, purpose = "request(type=1,2) ack(type) data" },
      each_down = function(self, m)
        self:pass_down(self:put(m, { type = tonumber(m.body:match "%d+") % 5 }))
      end,
    }
    local sim = run_lossy(stack_of(layer))
    local counts, run = count_kinds(sim)
    assert.same({ request = 60, ack = 60, data = 30 }, counts)
    assert.equal(#meaning.PURPOSES, #run.kinds)
    sim:close()
  end)

  it("need not say that forwarded messages of different origins are no retransmissions #slow",
    function()
    local gossip = dofile "examples/protocols/gossip/gossip.lua"
    local sim = run_lossy(neap.stack(function(s)
      return s.extend("lan", { s.before("rsvp", gossip {}) })
    end))
    local run, copies = sample.page_data(sim), 0
    for _, packet in ipairs(run.packets) do
      if sample.label_of(run, packet):find "^gossip [%d.]+$" then
        assert.equal("data", sample.kind_of(run, packet))
        copies = copies + 1
      end
    end
    assert(copies > 100, copies)
    sim:close()
  end)

  for expected, definition in pairs { -- any order: the cases are independent
    ["wrong.n: adds_to: unknown total 'retransmission' (did you mean 'retransmissions'?)"] =
      { attrs = { neap.counter { "n", adds_to = "retransmission", doc = "N." } } },
    ["wrong.n: adds_to: only a numeric gauge can add to 'retained_bytes'"] =
      { attrs = { neap.counter { "n", adds_to = "retained_bytes", doc = "N." } } },
    ["wrong: header: unknown purpose 'vote'; expected one of: data "] =
      { headers = { { "vote", "term", purpose = "vote" } } },
    ["wrong: header: unknown field 'is_ack' in the purpose"] =
      { headers = { { "seq", "clong" }, purpose = "ack(is_ack)" } },
    ["wrong: header: 'again' is never 1 in the purpose"] =
      { headers = { { "again", "flag" }, purpose = "retransmission(again=1)" } },
    ["wrong: header: 'type' is never nak in the purpose"] =
      { headers = { { "type", "u8" }, purpose = "request(type=2,nak)" } },
  } do
    it("are refused with: " .. expected, function()
      definition.doc = "Is invalid."
      assert.error_matches(function() neap.layer "wrong" (definition) end, expected, 1, true)
    end)
  end
end)

describe("the declarations of a plug-in", function()
  local SOURCE = [[
#define NEAP_LAYER
#include <neap.h>
NEAP_HEADER_EMPTY(hdr)
static const struct neap_header headers[] = {
  NEAP_HEADER_DEF(NAME, 2477, 2477, hdr, "A mark.", .purpose = PURPOSE), {0}};
NEAP_HEADER_ACCESSORS(hdr, 0);
struct marker { struct neap_layer layer; uint64_t marked; };
static const struct neap_attr attrs[] = {{NEAP_COUNTER, "marked", offsetof(struct marker, marked),
  "messages", .adds_to = TOTAL, .doc = "Messages."}, {NEAP_END}};
static void down(struct neap_layer *layer, struct neap_batch *batch)
{
  for (struct neap_msg *m = batch->first; m; m = m->next) hdr_put(m, layer);
  ((struct marker *)layer)->marked += batch->count;
  neap_pass_down(layer, batch);
}
static const struct neap_class class = {.name = NAME, .doc = "Marks messages.",
  .size = sizeof(struct marker), .headers = headers, .attrs = attrs, .down = down};
NEAP_PLUGIN(class);
]]

  local function load_plugin(name, total, purpose)
    local source = build.write("meaning/" .. name .. ".c",
      (SOURCE:gsub("%f[%w_]%u+%f[^%w_]", { NAME = '"' .. name .. '"', TOTAL = '"' .. total .. '"',
        PURPOSE = '"' .. purpose .. '"' })))
    local path = (source:find "^/" and "" or lfs.currentdir() .. "/") .. source:gsub("c$", "so")
    local output, code = build.run(("LD_PRELOAD= cc -w -fPIC -shared -Icsrc -o %s %s")
      :format(build.quote(path), build.quote(source)))
    assert(code == 0, output)
    return neap.stack(function(s)
      return s.stack "test" { "A test.", s.plugin(path) {}, s.udp {} }
    end)
  end

  it("reach the history and the report #slow", function()
    local sim, members = run_lossy(load_plugin("marks", "retransmissions", "announcement"))
    assert.equal(50, totals_of(members[1]).retransmissions)
    assert.equal(150, sim.world.collector:total "retransmissions")
    assert.same({ announcement = 150 }, (count_kinds(sim)))
    sim:close()
  end)

  it("are checked when it is loaded #slow", function()
    assert.error_matches(function() load_plugin("no_total", "acks", "ack") end,
      "no_total.marked: adds_to: unknown total 'acks'", 1, true)
    assert.error_matches(function() load_plugin("no_purpose", "acks_sent", "nak") end,
      "no_purpose: header: unknown purpose 'nak'", 1, true)
  end)
end)

describe("the declarations of the built-in layers", function()
  it("are valid, and name only message types that exist", function()
    local checked = 0
    for _, name in ipairs(classes.names()) do
      local class = classes.find(name).class
      assert.is_nil(meaning.problem(class))
      local header = class.headers
      while classes.is_built_in(name) and header ~= nil and header.name ~= nil do
        for _, rule in ipairs(meaning.rules(header) or {}) do
          for type_name in (rule.values or ""):gmatch "[^,]+" do
            local exists = false
            for type = 0, 127 do
              local known = C.neap_header_type_name(header, type)
              exists = exists or known ~= nil and ffi.string(known) == type_name
            end
            assert(exists, name .. " " .. type_name)
            checked = checked + 1
          end
        end
        header = header + 1
      end
    end
    assert(checked > 50, checked)
  end)
end)
