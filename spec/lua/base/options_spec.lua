-- Validation of option tables.

local Options = require "neap.base.options"

local SCHEMA = { to = "string|table", progress = "function", timeout = "any" }

-- Returns the error message without its location, which must be in this file.
local function error_for(options, schema)
  local ok, err = pcall(Options.check, "get", options, schema or SCHEMA)
  assert.is_false(ok)
  return (assert(err:match "options_spec.lua:%d+: (.*)", err))
end

describe("Options.check", function()
  it("returns valid options unchanged, and an empty table for nil", function()
    local options = { to = {}, progress = print, timeout = false }
    assert.equal(options, Options.check("get", options, SCHEMA))
    assert.same({}, Options.check("get", nil, SCHEMA))
  end)

  it("names the operation, the option and the expected type", function()
    assert.equal("get: options must be a table, got boolean", error_for(false))
    assert.equal("get: option 'to' must be a string or table, got number", error_for { to = 1 })
  end)

  it("reports the alphabetically first unknown option, with a suggestion", function()
    assert.equal("get: unknown option 'timout' (did you mean 'timeout'?)",
      error_for { timout = 1, zebra = 1 })
    assert.equal("get: unknown option 'zebra'; expected one of: progress timeout to",
      error_for { zebra = 1 })
  end)

  it("applies the wildcard entry only to unlisted options", function()
    assert.equal("get: option 'where' must be a function, got number",
      error_for({ seqno = 5, where = 5 }, { where = "function", ["*"] = "any" }))
  end)
end)
