-- Implements `make doc`, which writes the generated reference pages. With --check, it writes
-- nothing, and fails if a page is out of date. It runs in the root of the source tree.

package.path = "spec/?.lua;" .. package.path

local fs = require "neap.base.fs"
local manual = require "support.doc.manual"
local pages = require "support.doc.pages"

local generated, stale = pages.generate(), {}
table.insert(generated, { path = "examples/reference/neap.1", text = manual.roff() })
for _, page in ipairs(generated) do
  if arg[1] ~= "--check" then
    assert(fs.write_file(page.path, page.text))
  elseif fs.read_file(page.path) ~= page.text then
    table.insert(stale, page.path)
  end
end
if stale[1] then
  io.stderr:write(("out of date: %s; run `make doc`\n"):format(table.concat(stale, ", ")))
  os.exit(1)
end
