-- The REPL command `report`, which writes a simulated run, or the recent past of a live group,
-- as an HTML page (see neap.debug.report).

local format = require "neap.base.format"
local fs = require "neap.base.fs"
local live = require "neap.debug.live"
local quantity = require "neap.base.quantity"
local report = require "neap.debug.report"
local task = require "neap.repl.task"

local group = { title = "Report" }

group.usage = {
  { "report", "report \"run.html\"", "write an HTML report with checker results, a space-time "
    .. "diagram and charts; the optional second argument sets options such as "
    .. "{ title = \"My run\" }",
    example = "report \"/dev/null\"" },
}

-- An attached client writes the file itself, as its own user and relative to its own directory.
local function report_live(session, path, options)
  report.check_path(path)
  local html = task.run(session, "report", live.html, session.member(), options)
  if session.send_file then return session.send_file(path, html) end
  local ok, detail = fs.write_private_file(path, html)
  if not ok then return nil, "system", detail end
  return ("wrote %s"):format(path)
end

--- Defines the REPL command `report` by calling `define(name, f)`.
function group.register(session, define)
  define("report", function(path, options)
    if not session.sim then return report_live(session, path, options) end
    local ok, code, detail = report.write(session.sim, path, options)
    if not ok then return nil, code, detail end
    return ("wrote %s, covering the run up to %s; open it in a browser%s"):format(path,
      tostring(quantity.time(session.sim:now())), code and "\n" .. format.wrap(code, 80, "") or "")
  end)
end

return group
