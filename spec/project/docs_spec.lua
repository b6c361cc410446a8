-- Checks the links and lists of all documents, and the generated pages. guides_spec.lua runs the
-- examples in the README and the guides.

local build = require "support.build"
local lfs = require "lfs"
local source = require "project.source"

local function has_anchor(path, anchor)
  for heading in ("\n" .. source.read(path)):gmatch "\n#+ ([^\n]+)" do
    if heading:lower():gsub("[^%w_ -]", ""):gsub(" ", "-") == anchor then return true end
  end
  return false
end

-- Returns a rule that `page` contains `format` for each entry of `dir` that matches `pattern`.
local function lists(page, dir, pattern, format)
  return source.rule(function(report)
    local text, count = source.read(page), 0
    for name in lfs.dir(dir) do
      if name:find(pattern) then
        count = count + 1
        if not text:find(format:format(name), 1, true) then
          report("%s does not list %s", page, name)
        end
      end
    end
    if count == 0 then report("nothing in %s matches %s", dir, pattern) end
  end)
end

-- Returns the set of the environment variables that the product and the shipped stacks read.
local function variables_read()
  local names = {}
  for _, path in ipairs(source.files("csrc lua stacks", "%.[chlua]+$")) do
    local text = source.read(path):gsub("input[._]variable", "env")
    for name in text:gmatch "env[ ({]+[\"']([%u_]+)[\"']" do names[name] = true end
  end
  names.NAME = nil -- The placeholder in messages that recommend env().
  for name in source.read "lua/neap/cli/neap.sh.in":gmatch "NEAP_[%u_]+" do names[name] = true end
  return names
end

-- Returns a rule that the captures of `pattern` in a section of `page` name just those variables.
local function lists_variables(page, section, pattern)
  return source.rule(function(report)
    local unlisted = variables_read()
    for term in source.read(page):match(section):gmatch(pattern) do
      for name in term:gmatch "%u[%u_]+" do
        if not unlisted[name] then report("%s: %s is not read, or is listed twice", page, name) end
        unlisted[name] = nil
      end
    end
    for name in pairs(unlisted) do report("%s does not list %s", page, name) end
  end)
end

describe("the documentation #once", function()
  local pages = { "README.md", unpack(source.files("csrc examples lua spec stacks", "%.md$")) }

  it("names only make targets that exist", source.rule(function(report)
    local long = source.read "spec/long/long.mk"
    local makefile = source.read "Makefile" .. long
    for _, page in ipairs(pages) do
      for target in source.read(page):gmatch "`make (%l[%l-]+)[ `]" do
        if not makefile:find("\n" .. target .. ":", 1, true) then report("%s: %s", page, target) end
      end
      for name in source.read(page):gmatch "WHAT=(%l[%l-]+)" do
        if not long:find("\nlong-" .. name .. ":", 1, true) then report("%s: %s", page, name) end
      end
    end
  end))

  it("links only to files and sections that exist #slow", source.rule(function(report)
    for _, page in ipairs(pages) do
      for file, anchor in source.read(page):gmatch "%]%(([%w_/.-]*)#?([%w_-]*)%)" do
        local target = file == "" and page or page:gsub("[^/]+$", "") .. file
        if not lfs.attributes(target) or anchor ~= "" and not has_anchor(target, anchor) then
          report("%s: %s#%s", page, file, anchor)
        end
      end
    end
  end))

  it("lists every guide",
    lists("examples/guides/README.md", "examples/guides", "^[%d%l].*%.md$", "](%s)"))
  it("lists every reference",
    lists("examples/guides/README.md", "examples/reference", "%.md$", "](../reference/%s)"))
  for topic in lfs.dir "examples" do
    local dir = "examples/" .. topic
    local is_prose = topic == "guides" or topic == "reference"
    if topic:find "^%l" and not is_prose and lfs.attributes(dir, "mode") == "directory" then
      it("lists every example in " .. dir,
        lists("examples/README.md", dir, "^%w", "](" .. topic .. "/%s"))
    end
  end
  it("lists every entry of lua/neap", lists("lua/README.md", "lua/neap", "^%l", "\n| `%s"))
  it("lists every shipped stack",
    lists("examples/guides/02-stacks.md", "stacks", "%.lua$", "](../../stacks/%s)"))

  it("lists every environment variable #slow",
    lists_variables("examples/guides/environment.md", ".*", "\n| (`[^|]*)"))
  it("lists every environment variable in neap(1) #slow",
    lists_variables("examples/reference/neap.1", "%.SH ENVIRONMENT(.-)%.SH", "%.TP\n%.B ([^\n]*)"))

  it("lists only valid stacks #slow", function()
    local text, code = build.run(build.neap .. " check stacks/*.lua")
    assert(code == 0, text)
  end)

  it("has up-to-date generated pages #slow", function()
    local text, code = build.run(build.neap .. " run spec/support/doc/main.lua --check")
    assert(code == 0, text)
  end)
end)
