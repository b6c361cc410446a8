-- Assertions on output and error messages. The expected text is a plain substring, not a pattern.

local expect = {}

--- Asserts that `text` contains `expected`, and any further strings.
function expect.has(text, expected, ...)
  assert(text:find(expected, 1, true), ("expected to find %q in:\n%s"):format(expected, text))
  if select("#", ...) > 0 then expect.has(text, ...) end
end

--- Asserts that tostring(value) contains all the given strings.
function expect.has_all(value, ...)
  for _, expected in ipairs { ... } do expect.has(tostring(value), expected) end
end

--- Asserts that tostring(value) contains the given strings in this order.
function expect.has_in_order(value, ...)
  local text, at = tostring(value), 1
  for _, expected in ipairs { ... } do
    local _, last = text:find(expected, at, true)
    assert(last, ("%q is missing or out of order in:\n%s"):format(expected, text))
    at = last
  end
end

--- Asserts that f(...) raises an error whose message contains `expected`.
function expect.fails(expected, f, ...)
  local ok, err = pcall(f, ...)
  assert(not ok, ("expected an error containing %q, but the call succeeded"):format(expected))
  expect.has(tostring(err), expected)
end

return expect
