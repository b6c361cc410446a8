-- Replays the solution of each REPL puzzle from the transcripts in this directory.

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
      transcript.check(read_transcript(name))
    end)
  end)
end

describe("a puzzle #once", function()
  it("is rejected for an unknown number, a second call or missing members", function()
    transcript.check([[
neap> puzzle(6)
puzzle: expected a number from 1 to 5, got 6
neap> puzzle(4)
dee has joined on the same network, but is alone in its view.
Why?
neap> puzzle(1)
puzzle 4 is already active; restart the REPL to try another]])
    transcript.check([[
neap> puzzle(2)
puzzle: requires the members ann, bob and cho; run `neap repl` without --nodes]], "--nodes ann,bob")
  end)
end)
