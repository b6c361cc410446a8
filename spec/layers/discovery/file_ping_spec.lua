-- file_ping in the simulated file system. real/discovery_spec.lua uses a real one.

local discovery = require "support.discovery"
local keys = require "neap.base.keys"
local seeds = require "support.seeds"

local UUID = "01020304-0506-0708-1112-131415161718"

local function new_group(options, params)
  params = params or {}
  params.location = "/shared"
  return discovery.group("file_ping", params, options)
end

local function path_of(group, name)
  return ("/shared/chat/%s.%s.list"):format(group.channels[name].address, name)
end

local function line_of(group, name, addr, flag)
  return ("%s \t%s \t%s \t%s\n"):format(name, group.channels[name].address, addr, flag)
end

describe("file_ping", function()
  it("keeps the view in the coordinator's file, in the format of JGroups", function()
    local group = new_group():form { "ann", "bob" }
    local ann, bob = path_of(group, "ann"), path_of(group, "bob")
    local lines = line_of(group, "ann", "10.0.0.1:7800", "T")
      .. line_of(group, "bob", "10.0.0.2:7800", "F")
    local alone = line_of(group, "bob", "10.0.0.2:7800", "T")
    assert.same({ [ann] = lines }, group.sim:files())
    assert.same({ [bob] = alone }, group:leave("ann"):run("1s").sim:files())
    assert.same({}, group:leave("bob"):run("1s").sim:files())
    group:close()
  end)

  it("reads the files of observed_group and writes none", function()
    local group = new_group():form { "ann" }
    local before = group.sim:files()
    local eve = assert(group.sim:join("tool", { name = "eve", stack = function(s)
      return s.extend("tcp",
        { s.replace("tcpping", s.file_ping { location = "/shared", observed_group = "chat" }) })
    end }))
    assert.same(before, group:run("3s").sim:files())
    assert.same({ "10.0.0.1:7800" }, eve.stack.tcp:list_seeds())
    assert.equal(0, eve.file_ping.writes)
    group:close()
  end)

  it("writes IPv6 without brackets, and names without spaces or slashes", function()
    local group = new_group({ bind_addr = "::1" }):form { "a b/c", "bob" }
    local path, content = next(group:agree({ "a b/c", "bob" }).sim:files())
    assert.matches("%.a b%-c%.list$", path)
    assert.matches("^a_b/c \t%S+ \tfd00::1:7800 \tT\n", content)
    group:close()
  end)

  it("forms one group without a merge if all start together", function()
    seeds.each(10, function(seed)
      local group, names = new_group { seed = seed, latency = "1ms" }, { "ann", "bob", "cho" }
      group.sim:drop { layer = "merge" }
      for _, name in ipairs(names) do group:join(name) end
      group:wait(names, 3e9)
      assert.equal(1, #keys.sorted(group:run("100ms").sim:files()))
      group:close()
    end)
  end)

  it("founds a group after one round if all records are stale", function()
    local group = new_group():form { "ann", "bob" }
    group:kill("ann"):kill("bob"):join("cho"):wait({ "cho" }, 1.1e9)
    group:join("dee"):wait({ "cho", "dee" }, 0.1e9)
    assert.same({}, group.warned)
    group:close()
  end)

  it("removes a crashed coordinator's file only on request", function()
    for _, remove in ipairs { false, true } do
      local group = new_group({}, { remove_old_coords_on_view_change = remove })
      local path = path_of(group:form { "ann", "bob" }, "ann")
      group:kill("ann"):wait({ "bob" }, 20e9)
      assert.equal(remove, group.sim:files()[path] == nil)
      group:close()
    end
  end)

  it("merges groups that never met, and then has one file", function()
    local group = new_group()
    group.sim:partition({ "ann" }, { "bob" })
    group:form { "ann", "bob" }
    group.sim:heal()
    group:wait({ "ann", "bob" }, 60e9)
    assert.equal(1, #keys.sorted(group:run("100ms").sim:files()))
    group:close()
  end)

  it("writes its file again only if it has been removed or changed", function()
    local group = new_group():form { "ann" }
    local files, writes = group.sim:files(), group.channels.ann.stack.file_ping.writes
    assert.equal(writes, group:run("30s").channels.ann.stack.file_ping.writes)
    for _, content in ipairs { false, "garbage" } do
      group.sim:write_file(path_of(group, "ann"), content or nil)
      assert.same(files, group:run("11s").sim:files())
    end
    group:close()
  end)

  it("uses the complete records of a truncated file, without a warning", function()
    local first = ("A \t%s \t10.9.9.1:7800 \tT\r\n"):format(UUID)
    local second = "B \t2 \t10.9.9.2:7800 \t"
    for length = 0, #second do
      local group = new_group()
      group.sim:write_file("/shared/chat/a.list", first .. second:sub(1, length))
      assert.same({ "10.9.9.1:7800" }, group:form({ "ann" }).channels.ann.stack.udp:list_seeds())
      assert.same({}, group.warned)
      group:close()
    end
  end)

  it("warns once about a corrupt or oversized file, and still joins", function()
    for _, content in ipairs { "\0\1\2", "a b c d\n", "a 1 10.0.0.1:99999 T\n", "a 1 b:1 T\n",
      "a 1 10.0.0.1:1 T x\n", "a 1\n", (" "):rep(300000) } do
      local group = new_group():form { "ann" }
      group.sim:write_file("/shared/chat/bad.list", content)
      group.sim:write_file("/shared/chat/ignored.txt", content)
      group:form({ "bob" }):agree({ "ann", "bob" }):run "30s"
      assert.equal(2, group.warnings)
      assert.matches("/shared/chat/bad.list", group.warned[1], 1, true)
      group:close()
    end
  end)

  it("finds the newest file among many stale ones", function()
    local group = new_group()
    for n = 1, 300 do
      local lines = {}
      for m = 1, 9 do lines[m] = ("x 1 10.9.%d.%d:%d F\n"):format(m, n % 256, 7000 + n) end
      group.sim:write_file(("/shared/chat/%d.list"):format(n), table.concat(lines))
    end
    group:form({ "ann", "bob" }):agree { "ann", "bob" }
    assert.matches("more than 2048 seeds", group.warned[1])
    group:close()
  end)

  for _, case in ipairs {
    { "one file with too many addresses", 1, 3000, function(n) return n end },
    { "files that repeat an address", 3, 1000, function() return 7800 end },
  } do
    local title, files, count, port_of = unpack(case)
    it("finds the group behind " .. title, function()
      local group, lines = new_group():form { "ann" }, {}
      for n = 1, count do lines[n] = ("x 1 10.9.9.9:%d F\n"):format(port_of(n)) end
      for n = 1, files do
        group.sim:write_file(("/shared/chat/%d.list"):format(n), table.concat(lines))
      end
      assert.equal("ann|1 {ann bob}", group:form({ "bob" }):view "bob")
      group:close()
    end)
  end

  it("requires a location", function()
    assert.error_matches(function() discovery.group("file_ping", {}):join "ann" end,
      "'location' is required")
  end)
end)
