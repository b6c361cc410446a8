-- Replays the solution of each exercise of examples/26-puzzles.lua from the transcripts here.

local build = require "support.build"
local transcript = require "support.transcript"

local CAUSES = {
  ["1-credits"] = "unequal max_credits",
  ["2-acks"] = "acks lost on a one-way cut",
  ["3-callback"] = "a callback that does not return",
  ["4-clusters"] = "a mistyped cluster name",
  ["5-layer"] = "a Lua layer that holds messages",
}

local function read_transcript(name)
  local file = assert(io.open(("spec/puzzles/%s.txt"):format(name)))
  local text = file:read "*a"
  file:close()
  return text
end

for _, name in ipairs { "1-credits", "2-acks", "3-callback", "4-clusters", "5-layer" } do
  describe("the puzzle #once " .. name, function()
    it("is diagnosed as " .. CAUSES[name], function()
      transcript.check(read_transcript(name), name:sub(1, 1), "run examples/26-puzzles.lua")
    end)
  end)
end

it("the puzzles are listed unless one is chosen #once", function()
  local text, code = build.run(build.neap .. " run examples/26-puzzles.lua 6")
  assert.equal(0, code, text)
  assert.matches("^1  ann sends large.*\n5  eve and fay", text)
end)
