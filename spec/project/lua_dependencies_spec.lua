-- Checks that the dependencies between Lua modules go one way. A `require` inside a function counts
-- like one at the top of a file, and so does `require_lazily`.

local lfs = require "lfs"

-- The files and directories in lua/neap, lowest level first. A module belongs to the longest item
-- with which its name starts, and may require only modules from that item or from an earlier one.
local ORDER = { "base", "wire", "runtime", "stack.jgroups", "stack", "layer", "channel",
  "replication", "debug.why", "debug.linearizability", "debug.report", "debug", "why", "history",
  "sim", "tune", "scenario", "api", "repl.help", "repl", "init", "nginx", "embed", "layer.builtin",
  "cli" }

local function rank(module)
  local entry = module:match "^neap%.(.+)" or "init"
  repeat
    for index, name in ipairs(ORDER) do
      if name == entry then return index end
    end
    entry = entry:match "^(.+)%."
  until not entry
  error(("%s is not covered by ORDER"):format(module))
end

-- Lists the Neap modules that Lua source requires, or those that start with the pattern `prefix`.
-- Comment lines and long strings are ignored, because they contain examples and templates.
local function required_by(source, prefix)
  local code = ("\n" .. source):gsub("\n *%-%-[^\n]*", ""):gsub("%[(=*)%[.-%]%1%]", "")
  local modules = {}
  code = code:gsub("require_lazily", "require")
  for name in code:gmatch("require[%s(,]*[\"'](" .. (prefix or "neap") .. "[%w_.]*)[\"']") do
    modules[#modules + 1] = name
  end
  return modules
end

-- Builds a graph: a list of module names that also maps each name to the modules it requires.
local function scan(directory, graph)
  for entry in lfs.dir(directory) do
    local path = directory .. "/" .. entry
    if entry:find "%.lua$" then
      local module = path:match("^lua/(.*)%.lua$"):gsub("/init$", ""):gsub("/", ".")
      local file = assert(io.open(path))
      graph[#graph + 1], graph[module] = module, required_by(file:read "*a")
      file:close()
    elseif not entry:find "^%." and lfs.attributes(path, "mode") == "directory" then
      scan(path, graph)
    end
  end
  table.sort(graph)
  return graph
end

local function upward_edges(graph)
  local edges = {}
  for _, module in ipairs(graph) do
    local own_rank = rank(module)
    for _, used in ipairs(graph[module]) do
      if graph[used] and rank(used) > own_rank then edges[#edges + 1] = module .. " > " .. used end
    end
  end
  return edges
end

local function cycles(graph)
  local found, path, depth, done = {}, {}, {}, {}
  local function visit(module)
    if done[module] or not graph[module] then return end
    if depth[module] then
      found[#found + 1] = table.concat(path, " > ", depth[module]) .. " > " .. module
      return
    end
    table.insert(path, module)
    depth[module] = #path
    for _, used in ipairs(graph[module]) do visit(used) end
    table.remove(path)
    done[module] = true
  end
  for _, module in ipairs(graph) do visit(module) end
  return found
end

describe("dependencies between Lua modules #once", function()
  local graph = scan("lua/neap", {})

  it("follow the order of the directories", function()
    assert.is_true(#graph["neap.channel"] > 0)
    assert.same({}, upward_edges(graph))
  end)

  it("have no cycles", function()
    assert.same({}, cycles(graph))
  end)

  it("keep the private state of a channel from the tools", function()
    local readers = {}
    for _, module in ipairs(graph) do
      local is_reader = require("neap.base.keys").set(graph[module])["neap.runtime.private"]
      if is_reader and not module:find "^neap%.channel" then readers[#readers + 1] = module end
    end
    assert.same({ "neap.debug.why.snapshot", "neap.embed", "neap.replication.eventual_map",
      "neap.replication.eventual_map_sync", "neap.replication.replica_log",
      "neap.runtime.introspect", "neap.sim.replay" }, readers)
  end)

  it("keep the simulator from the scheduler", function()
    local source = require("neap.base.fs").read_file "lua/neap/runtime/world.lua"
    for _, word in ipairs { "is_sim", "recorder", "player" } do assert.not_matches(word, source) end
  end)

  it("include a require inside a function", function()
    local faulty = {
      "neap.base.a", "neap.sim",
      ["neap.base.a"] = required_by 'return function() return require("neap.sim").new end',
      ["neap.sim"] = required_by '-- require "neap.sim"\nlocal a = require "neap.base.a"',
    }
    assert.same({ "neap.base.a > neap.sim" }, upward_edges(faulty))
    assert.same({ "neap.base.a > neap.sim > neap.base.a" }, cycles(faulty))
  end)
end)

describe("the rockspec #once", function()
  local source = require "project.source"
  local ROCKS = { lxp = "luaexpat" } -- Where the module has another name.
  -- The parts of LuaJIT, and the event loops that only a host which has them asks for.
  local PROVIDED = " neap bit ffi jit string table thread luv ngx "

  it("lists every module that the product requires", source.rule(function(report)
    local rockspec = {}
    setfenv(assert(loadfile(("neap-%s-1.rockspec"):format(require("neap").version))), rockspec)()
    local listed = " " .. table.concat(rockspec.dependencies, " ") .. " "
    for _, path in ipairs(source.files("lua", "%.lua$")) do
      for _, module in ipairs(required_by(source.read(path), "%l")) do
        local name = module:match "^[^.]*"
        if not (PROVIDED .. listed):find(" " .. (ROCKS[name] or name) .. " ", 1, true) then
          report("%s requires %s", path, module)
        end
      end
    end
  end))
end)
