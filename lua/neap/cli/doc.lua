-- neap doc: writes the generated reference pages, or checks that they are up to date.

local fs = require "neap.base.fs"
local manual = require "neap.cli.manual"
local pages = require "neap.doc.pages"

local doc = {}

--- Runs `neap doc`, which writes the reference pages. With `check`, only reports outdated ones.
---@param args { check: boolean? }
---@return integer status
---@return string? error
function doc.main(args)
  if not fs.type "csrc/neap.h" then
    return 1, "must be run from the root of the Neap source tree"
  end
  local generated, stale = pages.generate(), {}
  table.insert(generated, { path = "lua/neap/cli/neap.1", text = manual.roff() })
  for _, page in ipairs(generated) do
    if not args.check then
      local ok, err = fs.write_file(page.path, page.text)
      if not ok then return 1, err end
    elseif fs.read_file(page.path) ~= page.text then
      stale[#stale + 1] = page.path
    end
  end
  if #stale == 0 then return 0 end
  return 1, ("out of date: %s; run `neap doc` to regenerate"):format(table.concat(stale, ", "))
end

return doc
