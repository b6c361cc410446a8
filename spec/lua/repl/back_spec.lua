-- What back() keeps in a replay.

local build = require "support.build"

local LAYER = [[
  %s "tally" {
    doc = "Counts.",
    open = function(self) self.total = 0 end,
    up = function(self, batch)
      for m in batch:each() do
        self.total = self.total + %d
        self:pass_up(m)
      end
    end,
  }]]

describe("back in a replay #once #slow", function()
  for kind, start in pairs { text = 'local neap = require "neap"\nreturn neap.layer',
    closure = 'return require("neap").layer' } do
    it("keeps breakpoints and reloads of a layer that is recorded as " .. kind, function()
      local directory = build.write("back/tally.lua", LAYER:format(start, 1)):match "^(.*)/"
      build.write("back/stack.lua", 'return extend("lan", { before("rsvp", tally {}) })')
      local function neap(arguments, input)
        build.write("back/input.txt", input)
        return build.run(("N=$(realpath %s); cd %s && $LIMIT $N %s <input.txt")
          :format(build.neap, build.quote(directory), arguments))
      end
      neap("repl stack.lua --nodes ann,bob", [[
        for n = 1, 3 do run "1s"; ann:send "x" end; run "1s"; record "tally.run"]])
      build.write("back/new.txt", LAYER:format(start, 10))
      local output, status = neap("replay tally.run --trust --until 2.5s", [[
        stop.when { counter = "bob.tally.total", where = function() return bob:is_open() end }
        os.rename("new.txt", "tally.lua"); reload "tally"
        run "10s"
        back "100ms"
        run "10s"
        back "1500ms"
        run "10s"
      ]])
      local stops = {}
      for text in output:gmatch "tally%.total (is [^\n]*)" do table.insert(stops, text) end
      assert.same({ "is 11, was 1; stop 2", "is 11, was 1; stop 2", "is 10, was 0; stop 2" },
        stops, output)
      assert.equal(0, status, output)
    end)
  end
end)
