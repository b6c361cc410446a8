-- report: the run so far as a page for a browser (lua/neap/report).

local quantity = require "neap.base.quantity"
local report = require "neap.report"

local room = { title = "Report", simulated = true }

room.rows = {
  { "report", "report \"run.html\"", "the run so far as one page: verdicts, space-time diagram, "
    .. "charts; report(\"run.html\", { title = \"a toggle\" })", example = "report \"/dev/null\"" },
}

function room.add(session, word)
  word("report", function(path, options)
    local ok, code, why = report.write(session.sim, path, options)
    if not ok then return nil, code, why end
    return ("%s: the run until %s; open it in a browser"):format(path,
      tostring(quantity.time(session.sim:now())))
  end)
end

return room
