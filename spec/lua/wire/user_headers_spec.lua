-- One declaration of a user-defined header serves all tools. Without it, they show id and bytes.

local build = require "support.build"
local dkjson = require "dkjson"
local neap = require "neap"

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

  local function has(text, part) assert(text:find(part, 1, true), part .. " not in\n" .. text) end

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

    it("is shown with its id and bytes, and a hint, if it is not declared", function()
      local text, status = command("decode %q", capture)
      assert.equal(0, status)
      has(text, "unknown id=3457 bytes=0108 | nakack msg")
      has(text, "no matching declaration for header id 3456, 3457; load the layer with --layer")
      has(command("decode --json %q", capture), '"fields":{"bytes":"0108","id":3457}')
    end)

    it("is decoded with --layer or --stack", function()
      local text = command("decode --layer %q %q", layer_file, capture)
      has(text, "stamp data n=7 origin=ann note=hi seen=[ann:2/3] | stamp mark n=8 | nakack msg")
      assert.is_nil(text:find "unknown")
      assert.equal(text, (command("decode --stack %q %q", stack_file, capture)))
      local line = command("decode --json --stack %q %q", stack_file, capture)
        :match '[^\n]*"name":"stamp"[^\n]*'
      assert.same({ { address = ann.address, delivered = 2, received = 3 } },
        dkjson.decode(line).packet.messages[1].headers[1].fields.seen)
    end)

    it("stays unknown if the declaration does not fit", function()
      local other = build.write("user_headers/other.lua", [[return require("neap").layer "other" {
        doc = "Has the same id.", headers = { id = 3457, { "a", "i64" } } }]])
      local text, status = command("decode --layer %q %q", other, capture)
      assert.equal(0, status)
      has(text, "unknown id=3457 bytes=0108")
    end)

    it("cannot be loaded from a file that defines no layer", function()
      local text, status = command("decode --layer %q %q", build.write("no.lua", ""), capture)
      assert.equal(2, status)
      has(text, 'no.lua must return neap.layer "NAME"')
      assert.equal(2, select(2, command "dissector --stack missing.lua"))
    end)

    it("can be filtered on in tshark", function()
      if select(2, build.run "command -v tshark") ~= 0 then pending "tshark is not installed" end
      local script = build.write("user_headers/neap.lua", (command("dissector --layer %q",
        layer_file)))
      local text = build.run(("env -u LD_PRELOAD tshark -X lua_script:%q -r %q -T fields "
        .. "-Y 'neap.stamp.note == \"hi\"' -e neap.stamp.n -e neap.stamp.seen 2>/dev/null")
        :format(script, capture))
      assert.equal(("7,8\t[%s:2/3]\n"):format(ann.address), text)
    end)
  end)
end)
