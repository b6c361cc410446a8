-- said: what a text, or an error, has to say; letter for letter, not as a pattern.

local expect = {}

function expect.has(text, expected)
  assert(text:find(expected, 1, true), ("no %q in:\n%s"):format(expected, text))
end

-- f(...) raises, and says so.
function expect.fails(expected, f, ...)
  local ok, problem = pcall(f, ...)
  assert(not ok, ("nothing was raised, and so no %q"):format(expected))
  expect.has(tostring(problem), expected)
end

return expect
