-- examples/services/nginx on three hosts with two workers each, under load from wrk.

local build = require "support.build"
local fs = require "neap.base.fs"
local netns = require "support.netns"
local nginx = require "support.nginx"

local HOSTS, WORKERS = { "ann", "bob", "cho" }, 2
local CACHE = build.read "examples/services/nginx/cache.lua"

-- For wrk. The key of a host has its name, and is written only there.
local READER = [[
local keys, count = { "ann", "bob", "cho" }, 0
function request()
  count = count + 1
  return wrk.format("GET", "/get/" .. keys[count % #keys + 1])
end
function delay() return 1 end]]

describe("the cache example #real #slow #heavy #serial #once", function()
  if nginx.unavailable() then return pending(nginx.unavailable()) end

  local net, servers, writers
  before_each(function() net, servers, writers = netns.new(HOSTS), {}, {} end)
  after_each(function() net:close() end)

  local function total(name)
    local sum = 0
    for _, server in ipairs(servers) do
      sum = sum + net:await(10, function() return tonumber((server:get("/count/" .. name))) end,
        "no count")
    end
    return sum
  end

  -- Waits until each worker of a server has shown a view of `size`. Returns the number of stale
  -- values in these responses.
  local function await_views(server, size)
    local seen, missing, stale_total = {}, WORKERS, 0
    net:await(90, function()
      local pid, found, stale = server:get "/inspect/ann,bob,cho":match "^(%d+) (%d+) (%d+)$"
      if tonumber(found) ~= size or seen[pid] then return false end
      seen[pid], missing, stale_total = true, missing - 1, stale_total + stale
      return missing == 0
    end, ("the workers of %s have no view of %d"):format(server.host, size))
    return stale_total
  end

  local function await_confirmations(count)
    local goal = total "confirmed" + count
    net:await(60, function() return total "confirmed" >= goal end, "too few confirmations")
  end

  local function start(cache)
    assert(require("lfs").mkdir(net.dir .. "/database"))
    assert(fs.write_file(net.dir .. "/reader.lua", READER))
    for index, host in ipairs(HOSTS) do
      servers[index] = nginx.start(net, host, { workers = WORKERS,
        files = { ["cache.lua"] = cache },
        environment = "DATABASE=" .. net.dir .. "/database", http = "lua_shared_dict counts 1m;",
        main = "env DATABASE; env NEAP_INTERFACE; env NEAP_LOG; env XDG_RUNTIME_DIR; "
          .. "thread_pool neap threads=1;",
        init = "require 'cache'", handler = "require 'support.fixtures.cache_checker'()" })
    end
    for _, server in ipairs(servers) do await_views(server, #HOSTS * WORKERS) end
    for index, server in ipairs(servers) do
      net:spawn(server.host, ("wrk -t1 -c8 -d10m -s %s/reader.lua %s"):format(net.dir, server.url))
      writers[index] = net:spawn(server.host,
        ("wrk -t1 -c1 -d10m %s/put/%s"):format(server.url, server.host))
    end
    await_confirmations(30)
  end

  it("serves no stale value through ten reloads, a killed worker and 5 % loss", function()
    start(CACHE)
    net:lose(0.05)
    for round = 1, 10 do
      servers[round % #servers + 1]:reload()
      if round == 5 then servers[1]:signal("KILL", servers[1]:workers()[1]) end
      await_confirmations(30)
    end
    for _, server in ipairs(servers) do await_views(server, #HOSTS * WORKERS) end
    assert.equal(0, total "stale")
    assert.is_true(total "reads" > 2 * total "loads", "the cache was hardly used")
    for _, server in ipairs(servers) do
      assert.falsy(server:log():find "%[error%]" or server:log():find "signal 11", server:log())
    end
  end)

  it("serves no stale value once a partition has healed", function()
    start(CACHE)
    net:partition({ "ann" }, { "bob", "cho" })
    await_views(servers[1], WORKERS)
    await_views(servers[2], 2 * WORKERS)
    await_confirmations(30)
    for _, writer in ipairs(writers) do writer:kill() end
    assert.is_true(await_views(servers[1], WORKERS) > 0, "the partition has had no effect")
    net:heal()
    for _, server in ipairs(servers) do assert.equal(0, await_views(server, #HOSTS * WORKERS)) end
  end)

  it("is found to serve stale values if it keeps a fill that overlaps an invalidation", function()
    local faulty, count = CACHE:gsub("if fills%[key%] == fill then", "if true then")
    assert.equal(1, count)
    start(faulty)
    net:await(30, function() return total "stale" > 0 end, "no stale value was noticed")
  end)

  it("runs with its own nginx.conf", function()
    local prefix = net.dir .. "/example"
    local paths = build.run(("echo \"LUA_PATH='$PWD/lua/?.lua;$PWD/lua/?/init.lua;;' "
      .. "LUA_CPATH='$(realpath %s)/?.so;;'\""):format(build.lib)):match "[^\n]*"
    assert.same({ "", 0 }, { build.run(("cp -r examples/services/nginx %s && mkdir %s/items")
      :format(prefix, prefix)) })
    local server = nginx.spawn(net, "ann", paths,
      ("-p %s -g 'daemon off; user root;'"):format(prefix))
    server.url = "http://localhost:8080"
    assert.equal(404, select(2, server:get "/tea"))
    for _, value in ipairs { "green", ("black"):rep(6000) } do
      assert.same({ "invalidated", 200 }, { server:get("/tea", "-X PUT -d " .. value) })
      for _ = 1, 4 do assert.equal(value, (server:get "/tea")) end
    end
  end)
end)
