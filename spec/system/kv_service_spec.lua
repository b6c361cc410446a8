-- Runs the example service examples/services/kv as its guide describes: installed, started by the
-- command of its systemd unit, and as an ordinary user on three hosts.

local build = require "support.build"
local dkjson = require "dkjson"
local fs = require "neap.base.fs"
local netns = require "support.netns"
local prometheus = require "support.prometheus"

local NODES = { "kv1", "kv2", "kv3" }
local PATIENCE = 60 -- Seconds to wait for a condition.
local MAX_PAUSE = 1 -- Seconds.
local CLIENTS, WRITES_PER_STEP = 6, 500

describe("the example key-value store #real #slow #serial", function()
  local prefix, unit, net, nodes, load

  setup(function()
    prefix = build.temp_dir()
    local text, code = build.run(("chmod 755 %s && %s"):format(prefix,
      build.make("install PREFIX=" .. prefix)))
    assert(code == 0, text)
    unit = assert(fs.read_file(prefix .. "/share/neap/kv/neap-kv.service"))
      :gsub("/usr/local", prefix)
  end)
  teardown(function() build.run("rm -rf " .. prefix) end)

  -- Defines a case that has the hosts of the nodes, and one for the clients.
  local function it_on_hosts(title, f)
    it(title, function()
      if netns.unavailable() then pending(netns.unavailable()) return end
      netns.with({ "client", unpack(NODES) }, function(created)
        net, nodes = created, {}
        net:run("client", ("chmod 755 %s; install -d -o 65534 %s/run"):format(net.dir, net.dir))
        f()
      end)
    end)
  end

  -- After a signal, the process exits without closing its Lua state. LeakSanitizer does not scan
  -- LuaJIT's heap, and would report all that the state still refers to.
  local function as_service(command)
    return ("%s env -C / -u NEAP_LIB -u NEAP_LOG ASAN_OPTIONS=detect_leaks=0 "
      .. "XDG_RUNTIME_DIR=%s/run %s"):format(build.unprivileged, net.dir, command)
  end

  local function curl(name, path, options)
    return ("curl -s -m %d -w '\\n%%{http_code}' %s http://%s:8080%s")
      :format(PATIENCE, options or "", net:address(name), path)
  end

  -- Returns the status, which is 0 after a connection error, and the body.
  local function request(...)
    local body, status = net:run("client", curl(...) .. " || true"):match "^(.*)\n(%d+)$"
    return tonumber(status), body
  end

  local function await(condition, failure) return net:await(PATIENCE, condition, failure) end

  local function await_status(name, path, status)
    await(function() return request(name, path) == status end, name .. path .. " is not " .. status)
  end

  local function metric(name, series)
    return tonumber(select(2, request(name, "/metrics")):match("\n" .. series .. "[^\n]* (%S+)\n"))
  end

  -- Plays the part of systemd, which creates the StateDirectory below %S.
  local function start(name, voters, env)
    local root = ("%s/%s"):format(net.dir, name)
    net:run(name, ("install -d -o 65534 %s/%s"):format(root, unit:match "\nStateDirectory=(%S+)"))
    nodes[name] = net:spawn(name,
      as_service(("NEAP_INTERFACE=eth0 KV_NAME=%s KV_ADDRESS=%s NEAP_VOTERS=%s %s %s"):format(name,
        net:address(name), voters or table.concat(NODES, ","),
        unit:match "\nEnvironment=(NEAP_DATA_DIR=%S+)":gsub("%%S", root) .. " " .. (env or ""),
        unit:match "\nExecStart=([^\n]*)")))
  end

  local function start_all()
    for _, name in ipairs(NODES) do start(name) end
    for _, name in ipairs(NODES) do await_status(name, "/ready", 200) end
  end

  local function await_clean_exit(name)
    await(function() return not nodes[name]:is_running() end, name .. " did not exit")
    assert.equal(0, nodes[name]:exit_status(), nodes[name]:output())
  end

  local function start_load()
    load = net:spawn("client", ("luajit spec/support/fixtures/kv_load.lua %d %s %s %s")
      :format(CLIENTS, net:address "kv1", net:address "kv2", net:address "kv3"))
  end

  local function await_writes()
    local function count() return tonumber(load:output():match ".*writes (%d+)\n" or 0) end
    local target = count() + WRITES_PER_STEP
    await(function() return count() >= target end, "the writes did not continue")
  end

  -- Asserts that every node has every acknowledged write.
  local function finish_load()
    await_writes()
    load:terminate()
    local result = dkjson.decode(await(function() return load:output():match "result (.*)\n" end,
      "the clients did not finish"))
    assert.same({}, result.errors)
    return result
  end

  it_on_hosts("answers 507 at its quota, until a key is deleted", function()
    start("kv1", "kv1", "KV_QUOTA=1kB")
    await_status("kv1", "/ready", 200)
    await(function() return metric("kv1", "kv_quota_bytes") == 1000 end, "there is no quota")
    local put = "-X PUT -d " .. ("x"):rep(600)
    assert.equal(204, (request("kv1", "/keys/a", put)))
    assert.equal(507, (request("kv1", "/keys/b", put)))
    assert.is_true(metric("kv1", "kv_used_bytes") > 600)
    assert.equal(204, (request("kv1", "/keys/a", "-X DELETE")))
    assert.equal(204, (request("kv1", "/keys/b", put)))
  end)

  it_on_hosts("loses no write and never pauses for 1 s during a rolling restart", function()
    start_all()
    assert.matches("\nUid:%s+65534", fs.read_file(("/proc/%d/status"):format(nodes.kv1.pid)))
    start_load()
    for _, name in ipairs(NODES) do -- At least one of them is the leader when it stops.
      await_writes()
      nodes[name]:terminate()
      await_clean_exit(name)
      await_writes()
      start(name)
      await_status(name, "/ready", 200)
    end
    local result = finish_load()
    print(("# rolling restart: %d writes, longest pause %.0f ms, longest write %.0f ms")
      :format(result.writes, result.longest_pause * 1e3, result.longest_write * 1e3))
    assert(result.reads > 2 * result.writes and result.failovers >= #NODES, load:output())
    assert(result.longest_pause < MAX_PAUSE and result.longest_write < MAX_PAUSE, load:output())
    for _, process in ipairs(net.processes) do
      local log = process:output()
      assert.is_nil(log:find "Z error ", log)
    end
  end)

  -- Repeats an operation at each node until the leader accepts it. Net:run would not preload the
  -- sanitizers, which the REPL needs.
  local function at_leader(operation, voter)
    local COMMAND = [[sh -c 'echo "neap.assert(%s.raft:%s \"%s\")" | %s/bin/neap %s']]
    await(function()
      for _, name in ipairs(NODES) do
        local repl = net:spawn(name, as_service(
          COMMAND:format(name, operation, voter, prefix, "repl --write --attach " .. name)))
        await(function() return not repl:is_running() end, "the REPL did not exit")
        local status = repl:exit_status()
        repl:kill() -- Releases its pipe.
        if status == 0 then return true end
      end
    end, operation .. " was not accepted")
  end

  it_on_hosts("holds up the replacement of hosts until each can vote, and loses nothing", function()
    start_all()
    start_load()
    await_writes()
    for _, name in ipairs(NODES) do
      nodes[name]:terminate()
      await_clean_exit(name)
      net:run(name, ("rm -r %s/%s/neap-kv"):format(net.dir, name))
      start(name)
      if name == NODES[1] then -- A script that only wipes disks gets no further than this.
        await(function()
          assert.not_equal(200, (request(name, "/ready")))
          return request(name, "/keys/none") == 404
        end, name .. " did not catch up")
        await_writes()
        assert.equal(503, (request(name, "/ready")))
        assert.equal(0, metric(name, "neap_raft_ready"))
      end
      at_leader("remove_voter", name)
      assert.not_equal(200, (request(name, "/ready")))
      at_leader("add_voter", name)
      await_status(name, "/ready", 200)
    end
    await(function() return metric("kv1", "neap_raft_spare_voters") == 1 end, "no voter is spare")
    finish_load()
  end)

  it_on_hosts("answers a pending write before it exits", function()
    start_all()
    assert.equal(204, (request("kv1", "/keys/tea", "-X PUT -d 2"))) -- Opens its session.
    nodes.kv2:pause()
    nodes.kv3:pause()
    local put = net:spawn("client",
      "env LD_PRELOAD= " .. curl("kv1", "/keys/tea", "-v -X PUT -d 3"))
    await(function() return put:output():find "\n> PUT" end, "the request was not sent")
    await_status("kv1", "/health", 200) -- The node has now read the earlier request.
    nodes.kv1:terminate()
    await_status("kv1", "/health", 0)
    await(function() return not put:is_running() end, "the write was not answered")
    assert.matches("outcome unknown", put:output())
    await_clean_exit "kv1"
  end)

  it_on_hosts("answers 503 within 5 s without a majority, and survives a power failure", function()
    start_all()
    assert.equal(204, (request("kv1", "/keys/tea", "-X PUT -d 3")))
    net:partition({ "kv1" }, { "kv2", "kv3" })
    for _, options in ipairs { "-m 5", "-m 5 -X PUT -d 4" } do
      local status, body = request("kv1", "/keys/milk", options)
      assert.equal(503, status)
      assert.matches("no answer from kv2, kv3", body)
    end
    assert.equal(503, (request("kv1", "/ready")))
    assert.same({ 200, "3" }, { request("kv1", "/keys/tea?stale") })
    assert.equal(1, metric("kv1", 'kv_writes_total{result="failed"}'))
    await_status("kv2", "/ready", 200)
    assert.equal(204, (request("kv2", "/keys/tea", "-X DELETE")))
    assert.equal(204, (request("kv2", "/keys/coffee", "-X PUT -d 5")))
    for _, name in ipairs(NODES) do nodes[name]:kill() end
    net:heal()
    start_all()
    assert.equal(404, (request("kv1", "/keys/tea")))
    assert.same({ 200, "5" }, { request("kv1", "/keys/coffee") })
  end)

  it("gives a linearizable history under faults #once", function()
    if netns.unavailable() then pending(netns.unavailable()) return end
    local text, code = build.run(("timeout 300 %s run spec/long/soak/kv.lua 3 10")
      :format(build.neap))
    assert(code == 0 and text:find "faults: linearizable", text)
  end)

  it_on_hosts("serves keys and metrics, refuses bad requests, and accepts a REPL", function()
    start("kv1", "kv1")
    await_status("kv1", "/ready", 200)
    local function status(...) return (request("kv1", ...)) end
    local function body_of(size)
      return "-X PUT --data-binary @" .. build.write("kv/body", ("x"):rep(size))
    end
    assert.equal(204, status("/keys/a%20b", "-H 'Expect: 100-continue' " .. body_of(65536)))
    assert.same({ 200, ("x"):rep(65536) }, { request("kv1", "/keys/%61%20b?ignored") })
    assert.equal(1, metric("kv1", "kv_keys"))
    assert.equal(204, status("/keys/a%20b", "-X DELETE"))
    assert.equal(404, status "/keys/a%20b")
    assert.equal(412, status("/keys/c?expect=", "-X PUT -d 1"))
    assert.equal(204, status("/keys/c?absent", "-X PUT -d '1 &'"))
    assert.same({ 412, "1 &" }, { request("kv1", "/keys/c?expect=2", "-X PUT -d 3") })
    assert.equal(400, status("/keys/c?expcet=2", "-X PUT -d 3"))
    assert.equal(204, status("/keys/c?expect=1+%26", "-X PUT -d 2"))
    assert.equal(204, status("/keys/c?expect=2", "-X DELETE"))
    assert.equal(404, status "/other")
    assert.equal(405, status("/keys/a", "-X POST"))
    assert.equal(400, status("/keys/a", "-X PUT -H 'Content-Length: -1'"))
    assert.equal(411, status("/keys/a", "-X PUT -H 'Transfer-Encoding: chunked' -d 1"))
    assert.equal(413, status("/keys/a", "-H 'Expect: 100-continue' " .. body_of(65537)))
    assert.equal(431, status("/keys/" .. ("k"):rep(8192)))
    local repl = net:spawn("kv1",
      as_service(([[sh -c 'echo "kv1.raft.role" | %s/bin/neap repl --attach']]):format(prefix)))
    await(function() return repl:output():find "leader" end, "the REPL did not show the role")
    local metrics = select(2, request("kv1", "/metrics"))
    assert.matches('\nneap_raft_leader_info{[^\n]*value="kv1"} 1', metrics)
    prometheus.lint(metrics, pending)
  end)

  it_on_hosts("limits connections, closes idle ones, and survives clients that vanish", function()
    start("kv1", "kv1")
    await_status("kv1", "/ready", 200)
    local clients = build.write("kv/clients.lua", [[
      local uv, closed = require "luv", { early = 0, late = 0 }
      local function connect(on_connect)
        local socket = uv.new_tcp()
        socket:connect(arg[1], 8080, function(err) on_connect(socket, assert(not err, err)) end)
      end
      local function stay_idle(remaining)
        connect(function(socket)
          local opened = uv.hrtime()
          socket:read_start(function()
            local when = uv.hrtime() - opened < 9e9 and "early" or "late"
            closed[when] = closed[when] + 1
            socket:close()
          end)
          if remaining > 1 then stay_idle(remaining - 1) end
        end)
      end
      stay_idle(520)
      uv.run()
      connect(function(socket)
        socket:write(("GET /health HTTP/1.1\r\n\r\n"):rep(100), function() socket:close() end)
      end)
      uv.run()
      io.write(closed.early, " refused, ", closed.late, " timed out")
    ]])
    assert.equal("8 refused, 512 timed out",
      net:run("client", ("timeout %d luajit %s %s"):format(PATIENCE, clients, net:address "kv1")))
    assert.equal(200, (request("kv1", "/ready")))
    nodes.kv1:terminate()
    await_clean_exit "kv1"
  end)

  it("has a valid systemd unit #once", function()
    if select(2, build.run "command -v systemd-analyze") ~= 0 then
      pending "needs systemd-analyze: sh csrc/deps.sh systemd"
      return
    end
    assert(fs.write_file(prefix .. "/neap-kv.service", unit))
    assert.same({ "", 0 }, { build.run("systemd-analyze verify " .. prefix .. "/neap-kv.service") })
  end)
end)
