-- Words of the prompt off the beaten track: members that are gone, values that are odd.

local typed = require "support.typed"

local function has(text, expected)
  assert(text:find(expected, 1, true), ("no %q in:\n%s"):format(expected, text))
end

-- Types the lines into a new session: what the last one prints.
local function answer(lines, options)
  local t, text = typed.new(nil, options), nil
  for _, line in ipairs(lines) do text = t:ask(line) end
  t:close()
  return text
end

describe("why", function()
  it("answers about a send whose sender is gone", function()
    has(answer { "pause(bob) h = ann:send('x', { rsvp = true, wait = false })", "run '9ms'",
      "kill(ann) run '9ms'", "why(h)" }, "it has ended: closed")
  end)
end)
