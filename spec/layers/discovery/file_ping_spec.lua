-- file_ping in the simulated file system. system/discovery_spec.lua uses a real one.

local discovery = require "support.discovery"
local keys = require "neap.base.keys"
local seeds = require "support.seeds"

local UUID = "01020304-0506-0708-1112-131415161718"

local function new_group(options, params)
  params = params or {}
  params.location = "/shared"
  return discovery.group("file_ping", params, options)
end

local function path_of(g, name)
  return ("/shared/chat/%s.%s.list"):format(g[name].address, name)
end

local function line_of(g, name, addr, flag)
  return ("%s \t%s \t%s \t%s\n"):format(name, g[name].address, addr, flag)
end

describe("file_ping", function()
  it("keeps the view in the coordinator's file, in the format of JGroups", function()
    local g = new_group():form { "ann", "bob" }
    local ann, bob = path_of(g, "ann"), path_of(g, "bob")
    local lines = line_of(g, "ann", "10.0.0.1:7800", "T")
      .. line_of(g, "bob", "10.0.0.2:7800", "F")
    local alone = line_of(g, "bob", "10.0.0.2:7800", "T")
    assert.same({ [ann] = lines }, g.sim:files())
    assert.same({ [bob] = alone }, g:leave("ann"):run("1s").sim:files())
    assert.same({}, g:leave("bob"):run("1s").sim:files())
    g:close()
  end)

  it("reads the files of observed_group and writes none", function()
    local g = new_group():form { "ann" }
    local before = g.sim:files()
    local eve = assert(g.sim:join("tool", { name = "eve", stack = function(s)
      return s.extend("tcp",
        { s.replace("tcpping", s.file_ping { location = "/shared", observed_group = "chat" }) })
    end }))
    assert.same(before, g:run("3s").sim:files())
    assert.same({ "10.0.0.1:7800" }, eve.stack.tcp:list_seeds())
    assert.equal(0, eve.file_ping.writes)
    g:close()
  end)

  it("writes IPv6 without brackets, and names without spaces or slashes", function()
    local g = new_group({ bind_addr = "::1" }):form { "a b/c", "bob" }
    local path, content = next(g:agree({ "a b/c", "bob" }).sim:files())
    assert.matches("%.a b%-c%.list$", path)
    assert.matches("^a_b/c \t%S+ \tfd00::1:7800 \tT\n", content)
    g:close()
  end)

  it("forms one group without a merge if all start together", function()
    seeds.each(10, function(seed)
      local g, names = new_group { seed = seed, latency = "1ms" }, { "ann", "bob", "cho" }
      g.sim:drop { layer = "merge" }
      for _, name in ipairs(names) do g:join(name) end
      g:wait(names, 3e9)
      assert.equal(1, #keys.sorted(g:run("100ms").sim:files()))
      g:close()
    end)
  end)

  it("founds a group after one round if all records are stale", function()
    local g = new_group():form { "ann", "bob" }
    g:kill("ann"):kill("bob"):join("cho"):wait({ "cho" }, 1.1e9)
    g:join("dee"):wait({ "cho", "dee" }, 0.1e9)
    assert.same({}, g.warnings)
    g:close()
  end)

  it("removes a crashed coordinator's file only on request", function()
    for _, remove in ipairs { false, true } do
      local g = new_group({}, { remove_old_coords_on_view_change = remove })
      local path = path_of(g:form { "ann", "bob" }, "ann")
      g:kill("ann"):wait({ "bob" }, 20e9)
      assert.equal(remove, g.sim:files()[path] == nil)
      g:close()
    end
  end)

  it("merges groups that never met, and then has one file", function()
    local g = new_group()
    g.sim:partition({ "ann" }, { "bob" })
    g:form { "ann", "bob" }
    g.sim:heal()
    g:wait({ "ann", "bob" }, 60e9)
    assert.equal(1, #keys.sorted(g:run("100ms").sim:files()))
    g:close()
  end)

  it("writes its file again only if it has been removed or changed", function()
    local g = new_group():form { "ann" }
    local files, writes = g.sim:files(), g.ann.stack.file_ping.writes
    assert.equal(writes, g:run("30s").ann.stack.file_ping.writes)
    for _, content in ipairs { false, "garbage" } do
      g.sim:write_file(path_of(g, "ann"), content or nil)
      assert.same(files, g:run("11s").sim:files())
    end
    g:close()
  end)

  it("removes a Neap member's file after a day without renewal, but not JGroups' #once #slow",
    function()
    local g = new_group { with = { fd_all = { interval = "1h", timeout = "4h" },
      merge = { max_interval = "1h" }, file_ping = { refresh_interval = "10min" } } }
    g:join("ann"):join("bob"):join("cho").sim:partition({ "ann" }, { "bob" }, { "cho" })
    g:run "2s"
    local paths = { path_of(g, "ann"), path_of(g, "bob"), path_of(g, "cho"),
      ("/shared/chat/%s.A.list"):format(UUID) }
    g.sim:write_file(paths[4], ("A %s 10.9.9.1:7800 T\n"):format(UUID))
    assert.equal(4, #keys.sorted(g:kill("cho"):run("23h").sim:files()))
    assert.same(keys.sorted(keys.set { paths[1], paths[2], paths[4] }),
      keys.sorted(g:run("4h").sim:files()))
    assert.is_true(g:total("file_ping", "expired") <= 2) -- No live file has expired.
    local listed = { unpack(g.ann.udp:list_seeds()) }
    table.sort(listed)
    assert.same({ "10.0.0.2:7800", "10.9.9.1:7800" }, listed)
    g:close()
  end)

  it("uses the complete records of a truncated file, without a warning #slow", function()
    local first = ("A \t%s \t10.9.9.1:7800 \tT\r\n"):format(UUID)
    local second = "B \t2 \t10.9.9.2:7800 \t"
    for length = 0, #second do
      local g = new_group()
      g.sim:write_file("/shared/chat/a.list", first .. second:sub(1, length))
      assert.same({ "10.9.9.1:7800" }, g:form({ "ann" }).ann.stack.udp:list_seeds())
      assert.same({}, g.warnings)
      g:close()
    end
  end)

  it("warns once about a corrupt or oversized file, and still joins #slow", function()
    for _, content in ipairs { "\0\1\2", "a b c d\n", "a 1 10.0.0.1:99999 T\n", "a 1 b:1 T\n",
      "a 1 10.0.0.1:1 T x\n", "a 1\n", "a x 10.0.0.1:1 T\n", (" "):rep(300000) } do
      local g = new_group():form { "ann" }
      g.sim:write_file("/shared/chat/bad.list", content)
      g.sim:write_file("/shared/chat/ignored.txt", content)
      g:form({ "bob" }):agree({ "ann", "bob" }):run "30s"
      assert.equal(2, #g.warnings)
      assert.matches("/shared/chat/bad.list", g.warnings[1], 1, true)
      g:close()
    end
  end)

  it("finds the newest file among many stale ones #slow", function()
    local g = new_group()
    for n = 1, 300 do
      local lines = {}
      for m = 1, 9 do lines[m] = ("x 1 10.9.%d.%d:%d F\n"):format(m, n % 256, 7000 + n) end
      g.sim:write_file(("/shared/chat/%d.list"):format(n), table.concat(lines))
    end
    g:form({ "ann", "bob" }):agree { "ann", "bob" }
    assert.matches("more than 2048 seeds", g.warnings[1])
    g:close()
  end)

  for _, case in ipairs {
    { "one file with too many addresses", 1, 3000, function(n) return n end },
    { "files that repeat an address", 3, 1000, function() return 7800 end },
  } do
    local title, files, count, port_of = unpack(case)
    it("finds the group behind " .. title, function()
      local g, lines = new_group():form { "ann" }, {}
      for n = 1, count do lines[n] = ("x 1 10.9.9.9:%d F\n"):format(port_of(n)) end
      for n = 1, files do
        g.sim:write_file(("/shared/chat/%d.list"):format(n), table.concat(lines))
      end
      assert.equal("ann|1 {ann bob}", g:form({ "bob" }):view "bob")
      g:close()
    end)
  end

  it("requires a location", function()
    assert.error_matches(function() discovery.group("file_ping", {}):join "ann" end,
      "'location' is required")
  end)
end)
