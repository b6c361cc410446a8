-- Builds the site with `make site`, and checks its HTML and its search. MkDocs and Chromium are
-- optional dependencies; the cases are pending without them.

local build = require "support.build"
local chromium = require "support.chromium"
local fs = require "neap.base.fs"
local source = require "project.source"

-- Removes the parts "." and ".." from a path.
local function normalize(path)
  local parts = {}
  for part in path:gmatch "[^/]+" do
    if part == ".." then
      table.remove(parts)
    elseif part ~= "." then
      table.insert(parts, part)
    end
  end
  return "/" .. table.concat(parts, "/")
end

describe("the site #real #slow #once", function()
  local dir, site, missing
  local pages = {} -- The HTML, by path.

  lazy_setup(function()
    if select(2, build.run "sh csrc/deps.sh --check site") ~= 0 then
      missing = "MkDocs is not installed (sh csrc/deps.sh site)"
      return
    end
    dir = build.temp_dir()
    site = dir .. "/site/"
    local text, code = build.run("make -s site BUILD=" .. dir)
    assert(code == 0, text)
    for _, path in ipairs(source.files(dir, "%.html$")) do pages[path] = source.read(path) end
  end)

  lazy_teardown(function()
    if dir then build.run("rm -r " .. dir) end
  end)

  local function page(name) return (assert(pages[site .. name], name)) end

  it("links only to its own files and anchors, or to other sites", function()
    if missing then pending(missing) end
    source.rule(function(report)
      local count, ids = 0, {}
      for path, html in pairs(pages) do
        for id in html:gmatch ' id="([^"]*)"' do
          if ids[path .. "#" .. id] then report("%s has the id %s twice", path, id) end
          ids[path .. "#" .. id] = true
        end
      end
      for path, html in pairs(pages) do
        for tag, attributes in html:gmatch "<(%a+)( [^>]*)>" do
          local url = attributes:match ' href="([^"]*)"' or attributes:match ' src="([^"]*)"'
          if url and not url:find "^data:" and not (tag == "a" and url:find "^https?://") then
            local file, anchor = url:match "^([^#]*)(.*)$"
            local target = file == "" and path or normalize(path:match ".*/" .. file)
            local exists = target:sub(1, #site) == site and (pages[target] or fs.read_file(target))
            if not exists or anchor ~= "" and not ids[target .. anchor] then
              report("%s: %s", path:sub(#site + 1), url)
            end
            count = count + 1
          end
        end
      end
      assert(count > 1000, count)
    end)()
  end)

  it("has every guide in its navigation", function()
    if missing then pending(missing) end
    local navigation = page "index.html":match '<nav id="SitePages".-</nav>'
    for _, path in ipairs(source.files("examples/guides", "^[%d%l].*%.md$")) do
      assert.matches((path:gsub("md$", "html")), navigation, 1, true)
    end
  end)

  it("shows linked directories and source files", function()
    if missing then pending(missing) end
    assert.matches('href="protocols/paxos/files.html"', page "examples/index.html", 1, true)
    assert.matches('href="paxos.lua.html"', page "examples/protocols/paxos/files.html", 1, true)
    assert.matches("Paxos Made Simple", page "examples/protocols/paxos/paxos.lua.html")
  end)

  it("leaves no list, table, link or code block as Markdown", function()
    if missing then pending(missing) end
    source.rule(function(report)
      for path, html in pairs(pages) do
        local prose = html:gsub("<code>.-</code>", "")
        for _, pattern in ipairs { "\n *%- [^\n]*", "|%-%-%-", "%]%([^\n]*", "```" } do
          if prose:find(pattern) then report("%s: %s", path, prose:match(pattern)) end
        end
      end
    end)()
  end)

  it("finds a method by its name, without a server", function()
    if missing or chromium.missing() then pending(missing or chromium.missing()) end
    local browser = chromium.start { width = 1400, height = 900 }
    finally(function() browser:close() end)
    browser:visit(site .. "examples/guides/01-tutorial.html")
    local function first_result(text)
      return browser:value(([[query.value = %q;
        search().then(() => results.querySelector("a")?.href ?? results.innerText)]]):format(text))
    end
    assert.matches("/site/examples/reference/lua%-api.html#channelflush_sent",
      first_result "channel:flush_sent")
    assert.matches("/environment.html#", first_result "xterm_version")
    assert.equal("0 results", first_result "no-such-word")
    assert.same({}, browser:errors())
  end)
end)
