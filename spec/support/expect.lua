-- said: what a text, or an error, has to say; letter for letter, not as a pattern.

local said = {}

function said.has(text, expected)
  assert(text:find(expected, 1, true), ("no %q in:\n%s"):format(expected, text))
end

-- f(...) raises, and says so.
function said.fails(expected, f, ...)
  local ok, problem = pcall(f, ...)
  assert(not ok, ("nothing was raised, and so no %q"):format(expected))
  said.has(tostring(problem), expected)
end

return said
