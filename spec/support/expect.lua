-- Assertions on output and error messages. The expected text is a plain substring, not a pattern.

local expect = {}

--- Asserts that `text` contains `expected`.
function expect.has(text, expected)
  assert(text:find(expected, 1, true), ("expected to find %q in:\n%s"):format(expected, text))
end

--- Asserts that f(...) raises an error whose message contains `expected`.
function expect.fails(expected, f, ...)
  local ok, err = pcall(f, ...)
  assert(not ok, ("expected an error containing %q, but the call succeeded"):format(expected))
  expect.has(tostring(err), expected)
end

return expect
