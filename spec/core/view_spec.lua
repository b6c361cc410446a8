-- Runs the C unit tests for views, which are in spec/unit/view.c.

local unit = require "support.unit"

describe("view", function()
  it("computes ranks and the members that joined and left", function() unit "view" end)
end)
