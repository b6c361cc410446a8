-- The REPL command `report`, which writes the simulated run as an HTML page (see neap.report).

local quantity = require "neap.base.quantity"
local report = require "neap.report"

local group = { title = "Report", simulated = true }

group.usage = {
  { "report", "report \"run.html\"", "write an HTML report with checker results, a space-time "
    .. "diagram and charts; the optional second argument sets options such as "
    .. "{ title = \"My run\" }",
    example = "report \"/dev/null\"" },
}

--- Defines the REPL command `report` by calling `define(name, f)`.
function group.register(session, define)
  define("report", function(path, options)
    local ok, code, detail = report.write(session.sim, path, options)
    if not ok then return nil, code, detail end
    return ("wrote %s, covering the run up to %s; open it in a browser"):format(path,
      tostring(quantity.time(session.sim:now())))
  end)
end

return group
