-- One declaration of a user-defined header serves all tools. Without it, they show id and bytes.

local build = require "support.build"
local dkjson = require "dkjson"
local has = require("support.expect").has
local neap = require "neap"
local ladder = require "neap.debug.ladder"
local packet_log = require "neap.debug.packet_log"

local LAYER = [[
return require("neap").layer "stamp" {
  doc = "Adds a header with several types of field.",
  headers = {
    { "data", id = 3456, { "n", "clong" }, { "origin", "addr" }, { "note", "str" },
      { "seen", "digest" } },
    { "mark", id = 3457, { "n", "clong" } },
  },
  each_down = function(self, m)
    self:put(m, { n = 7, origin = self:address(), note = m.body,
      seen = { { address = self:address(), delivered = 2, received = 3 } } }, "data")
    self:pass_down(self:put(m, { n = 8 }, "mark"))
  end,
}
]]

describe("a user-defined header", function()
  local layer_file = build.write("user_headers/stamp.lua", LAYER)
  local stack_file = build.write("user_headers/stamped.lua",
    'return extend("lan", { "Test.", before("rsvp", stamp {}) })')
  local capture = build.write("user_headers/run.pcapng", "")
  local sim, ann

  before_each(function()
    sim = neap.sim { seed = 1, log = 100 }
    ann = sim:join("g", { stack = stack_file, name = "ann" })
    sim:run "3s"
  end)
  after_each(function() sim:close() end)

  local function command(format, ...)
    return build.run(("%q "):format(build.neap) .. format:format(...))
  end

  describe("in a capture", function()
    before_each(function()
      sim:capture(capture)
      sim:join("g", { stack = stack_file, name = "bob" })
      sim:run "1s"
      ann:send "hi"
      sim:run "10ms"
      sim:capture(false)
    end)

    it("is shown with its id and bytes, and a hint, if it is not declared #slow", function()
      local text, status = command("decode %q", capture)
      assert.equal(0, status)
      has(text, "unknown id=3457 bytes=0108 | nakack msg")
      has(text, "no matching declaration for header id 3456, 3457; load the layer with --layer")
      has(command("decode --json %q", capture), '"fields":{"bytes":"0108","id":3457}')
    end)

    it("is decoded with --layer or --stack #slow", function()
      local text = command("decode --layer %q %q", layer_file, capture)
      has(text, "stamp data n=7 origin=ann note=hi seen=[ann:2/3] | stamp mark n=8 | nakack msg")
      assert.is_nil(text:find "unknown")
      assert.equal(text, (command("decode --stack %q %q", stack_file, capture)))
      local line = command("decode --json --stack %q %q", stack_file, capture)
        :match '[^\n]*"name":"stamp"[^\n]*'
      assert.same({ { address = ann.address, delivered = 2, received = 3 } },
        dkjson.decode(line).packet.messages[1].headers[1].fields.seen)
    end)

    it("is in a report, which warns if it is not declared #slow", function()
      local page = build.write("user_headers/capture.html", "")
      has(command("report --out %q %q", page, capture), "No matching declaration for header id")
      assert.is_nil(command("report --layer %q --out %q %q", layer_file, page, capture):find "3456")
      has(require("neap.base.fs").read_file(page), "[ann:2/3]")
    end)

    it("stays unknown if the declaration does not fit #slow", function()
      local other = build.write("user_headers/other.lua", [[return require("neap").layer "other" {
        doc = "Has the same id.", headers = { id = 3457, { "a", "i64" } } }]])
      local text, status = command("decode --layer %q %q", other, capture)
      assert.equal(0, status)
      has(text, "unknown id=3457 bytes=0108")
    end)

    it("cannot be loaded from a file that defines no layer #slow", function()
      local text, status = command("decode --layer %q %q", build.write("no.lua", ""), capture)
      assert.equal(2, status)
      has(text, 'no.lua must return neap.layer "NAME"')
      assert.equal(2, select(2, command "dissector --stack missing.lua"))
    end)

    it("is decoded with the C plug-in that declares it #slow", function()
      local plugin = build.scratch .. "/user_headers/marker.so"
      local source = build.write("user_headers/marker.c", [[
        #define NEAP_LAYER
        #include <neap.h>
        #define MARKER_HDR(FIELD, WHEN) FIELD(clong, mark, "A number.")
        NEAP_HEADER(marker_hdr, MARKER_HDR)
        static const struct neap_header headers[] = {
          NEAP_HEADER_DEF("marker", 3457, 3457, marker_hdr, "A mark."), {0}};
        static const struct neap_class marker = {
          .name = "marker", .doc = "Marks.", .size = sizeof(struct neap_layer), .headers = headers};
        NEAP_PLUGIN(marker);]])
      assert.same({ "", 0 },
        { build.run(("LD_PRELOAD= cc -w -fPIC -shared -Icsrc -o %q %q"):format(plugin, source)) })
      has(command("decode --layer %q %q", plugin, capture), "| marker mark=8 | nakack msg")
    end)

    it("can be filtered on in tshark #slow", function()
      if select(2, build.run "command -v tshark") ~= 0 then pending "tshark is not installed" end
      local script = build.write("user_headers/neap.lua", (command("dissector --layer %q",
        layer_file)))
      local text = build.run(("env -u LD_PRELOAD tshark -X lua_script:%q -r %q -T fields "
        .. "-Y 'neap.stamp.note == \"hi\"' -e neap.stamp.n -e neap.stamp.seen 2>/dev/null")
        :format(script, capture))
      assert.equal(("7,8\t[%s:2/3]\n"):format(ann.address), text)
    end)
  end)

  describe("in a simulation", function()
    local bob, received

    before_each(function()
      received = {}
      bob = sim:join("g", { stack = stack_file, name = "bob",
        on = { message = function(m) received[#received + 1] = m.body end } })
      sim:run "1s"
    end)

    local function diagram() return ladder.text(sim:log(), { "ann", "bob" }, { last = 3 }) end

    local function find_message(body)
      for _, packet in ipairs(sim:log()) do
        for _, message in ipairs(packet.messages) do
          if message.body == body then return message, packet end
        end
      end
    end

    it("has all its fields in traces, ladders and the packet log", function()
      local lines = {}
      sim:trace { member = "bob", layer = "stamp", print = function(s) lines[#lines + 1] = s end }
      ann:send "hi"
      sim:run "2ms"
      has(table.concat(lines), "stamp mark #2 n=8 from ann")
      has(diagram(), "stamp data n=7 origin=ann note=hi seen=[ann:2/3], stamp mark n=8, nakack msg")
      local message = find_message "hi"
      assert.same({ ann.address, 2 }, { message.stamp.origin, message.nakack.seqno })
    end)

    it("looks the same in the ladder of a real group", function()
      ann:send "hi"
      sim:run "2ms"
      local _, packet = find_message "hi"
      local log, members = packet_log.merge { { name = "ann", records = { { time = 0,
        direction = "sent", from = "10.0.0.1:1", to = "239.1.1.1:1", bytes = packet.bytes } } } }
      has(ladder.text(log, members), packet.text)
      assert.equal("hi", log[1].messages[1].stamp.note)
    end)

    it("selects the messages that a rule drops", function()
      sim:drop { layer = "stamp", type = "data", note = "b" }
      ann:send "a"
      ann:send "b"
      sim:run "10ms"
      assert.same({ "a" }, received)
      assert.error_matches(function() sim:drop { layer = "stamp", type = "date" } end,
        "did you mean 'data'")
    end)

    it("is built by inject, with names for addresses", function()
      sim:inject { from = ann, to = "bob", body = "forged", stamp = { type = "data", n = 9,
        origin = "bob", note = "bob",
        seen = { { address = "ann", delivered = 1, received = 1 } } } }
      sim:run "2ms"
      assert.same({ "forged" }, received)
      assert.same({ n = 9, origin = bob.address, note = "bob",
        seen = { { address = ann.address, delivered = 1, received = 1 } } },
        find_message("forged").stamp)
    end)

    it("is validated by inject", function()
      for _, case in ipairs {
        { { stamp = { type = "mark", n = -1 } }, "stamp.n must be an integer from 0" },
        { { stamp = { m = 1 } }, 'or { type = "mark", n }' },
        { { stamp = { n = 1 } }, "field 'seen': a value is required" },
        { { stamp = { note = ("x"):rep(70000) } }, "the maximum is 60000" },
        { { stamq = {} }, "did you mean 'stamp'" },
        { { to = "cho" }, "unknown member 'cho'" },
        { { bytes = "", stamp = {} }, "cannot combine 'bytes' with 'stamp'" },
      } do
        case[1].from = "ann"
        has(select(2, pcall(sim.inject, sim, case[1])), case[2])
      end
    end)

    it("has its id and bytes in a ladder and a report if it is not declared #slow", function()
      sim:inject { from = "ann", body = "x", stamp = { type = "mark", n = 8 } }
      local log = sim:log()
      sim:inject { from = "ann", bytes = log[#log].bytes:gsub("\13\129\13\129", "\15\160\15\160") }
      has(diagram(), "unknown id=4000 bytes=0108, 1 B")
      has(diagram(), "no matching declaration for header id 4000")
      local path = build.write("user_headers/report.html", "")
      assert(sim:report(path))
      has(require("neap.base.fs").read_file(path), "No matching declaration")
    end)
  end)

  it("has its lists and maps abbreviated in one-line output", function()
    local layer = neap.layer "lists" { doc = "Declares lists.", headers = { id = 3458,
      { "numbers", "list", of = "u16" }, { "clock", "map", key = "addr", value = "clong" },
      { "rows", "list", of = { { "who", "addr" }, { "up", "flag" } } }, { "blob", "bytes" },
      { "view", "view_opt" }, { "members", "addrs" } } }
    sim:join("h", { name = "cho", stack = neap.stack(function(s)
      return s.stack "lists" { "Test.", layer {}, s.udp {} }
    end) })
    local numbers = {}
    for n = 1, 100 do numbers[n] = n end
    sim:inject { from = "cho", to = "cho", lists = { numbers = numbers, clock = { ann = 4 },
      rows = { { who = "cho", up = true } }, blob = "\27[2J", members = { "ann", "cho" },
      view = { creator = "ann", number = 3, members = { "ann" } } } }
    local log = sim:log()
    local rest = " clock={ann:4} rows=[(who=cho up=true)] blob=0x1b5b324a view=ann|3[ann] "
      .. "members=[ann cho]"
    assert.equal("lists numbers=[1 2 3 4 5 6 7 8 ...+92]" .. rest .. ", 0 B", log[#log].text)
    local message = log[#log].messages[1]
    has(require("neap.wire.format").header({ [ann.address] = "ann", [message.src] = "cho" },
      message.headers[1]), " 28 29 ...]" .. rest)
    assert.same(numbers, message.lists.numbers)
  end)
end)
