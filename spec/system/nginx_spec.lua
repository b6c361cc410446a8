-- neap.nginx in Debian's nginx. nginx_cache_spec.lua tests several hosts under load.

local build = require "support.build"
local expect = require "support.expect"
local netns = require "support.netns"
local nginx = require "support.nginx"

-- The module `app`. It runs the code in place of the first %s after joining. A request for /NAME
-- calls routes.NAME, which the code in place of the second defines, and returns its results.
local APP = [[
local neap, nginx = require "neap", require "neap.nginx"
local routes, received, channel, member = {}, {}, nil, nil
member = nginx.start(function()
  channel = neap.assert(neap.join("app", { stack = "lan", name = "w" .. ngx.worker.pid(),
    on = { message = function(msg) table.insert(received, msg.body) end } }))
  channel:serve("echo", function(args) return args end)
  %s
  return channel
end, { repl = true })
function routes.size() return member:await(function() return #member:view().members end) end
%s
return function()
  local results = { pcall(routes[ngx.var.uri:sub(2)]) }
  for index = 1, table.maxn(results) do results[index] = tostring(results[index]) end
  ngx.say(table.concat(results, " ", results[1] == "true" and 2 or 1))
end
]]

describe("neap.nginx #real #slow #once", function()
  if nginx.unavailable() then return pending(nginx.unavailable()) end

  local net
  before_each(function() net = netns.new { "ann" } end)
  after_each(function() net:close() end)

  local function start(options)
    options.files = { ["app.lua"] = APP:format(options.joined or "", options.routes or "") }
    options.init, options.handler = options.init or "require 'app'", "require 'app'()"
    return nginx.start(net, "ann", options)
  end

  local function await_size(server, size)
    net:await(20, function() return server:get "/size" == tostring(size) end, "no view of " .. size)
  end

  local function await_log(server, text)
    net:await(10, function() return server:log():find(text, 1, true) end, "no log of " .. text)
  end

  it("lets the first request send, wait for an RSVP and call", function()
    local server = start { routes = [[
      function routes.use()
        return member:send "one", member:send("two", { rsvp = true }), table.concat(received, ","),
          (member:call("w" .. ngx.worker.pid(), "echo", "three"))
      end]] }
    assert.equal("true true one,two three", (server:get "/use"))
    assert.equal("", server:log())
  end)

  it("serves other requests while one waits, and survives a request that is killed", function()
    local server = start { routes = [[
      local resume
      local function hold() return neap.await(function(f) resume = f end) end
      function routes.hold() return member:await(hold) end
      function routes.kill() return ngx.thread.kill(ngx.thread.spawn(routes.hold)) ~= nil end
      function routes.resume()
        local f = resume
        resume = nil
        return f and (f "resumed" or true)
      end]] }
    local function resume()
      net:await(10, function() return server:get "/resume" == "true" end, "no request waits")
    end
    local held = net:spawn("ann", "curl -s " .. server.url .. "/hold")
    resume()
    net:await(10, function() return held:output() == "resumed\n" end, "no response")
    assert.equal("true", (server:get "/kill"))
    resume()
    assert.equal("1", (server:get "/size"))
    assert.equal("", server:log())
  end)

  -- Each way of waiting holds the request of ?user=NAME until a request for /release?user=NAME.
  local HOLD = [[
    local held, handled, waiting = {}, {}, 0
    local function hold(user)
      neap.await(function(resume) held[user] = resume end)
      handled[user] = user
      return user
    end
    channel:serve("hold", hold)
    channel:on("message", function(msg) hold(msg.body) end)
    local function hold_next() return hold(table.remove(received)) end
    local waits = {
      call = function(user) return member:call(channel.name, "hold", user) end,
      send = function(user) return member:send(user, { rsvp = true }) and handled[user] end,
      await = function(user)
        table.insert(received, user)
        return member:await(hold_next)
      end,
      closure = function(user)
        local result = ""
        member:await(function()
          local released = hold(user)
          result = result .. released -- Appends, so that a write by another request shows.
        end)
        return result
      end,
    }
    function routes.wait()
      if ngx.var.arg_limit then
        ngx.thread.spawn(function()
          ngx.sleep(tonumber(ngx.var.arg_limit))
          ngx.exit(504)
        end)
      end
      waiting = waiting + 1
      return (waits[ngx.var.arg_how](ngx.var.arg_user))
    end
    function routes.waiting() return waiting end
    function routes.release()
      local resume = held[ngx.var.arg_user]
      if resume then resume() end
      return resume ~= nil
    end]]

  for _, how in ipairs { "call", "send", "await", "closure" } do
    for ending, query in pairs { ["is aborted"] = "", ["calls ngx.exit"] = "&limit=0.1" } do
      it(("keeps a request that %s during %s from affecting the next"):format(ending, how),
        function()
          local server = start { joined = HOLD, http = "lua_check_client_abort on;" }
          local function await_body(path, text)
            net:await(10, function() return server:get(path) == text end, "no result of " .. path)
          end
          await_size(server, 1)
          local path = "/wait?how=" .. how
          local _, status = server:get(path .. "&user=alice" .. query, "-m 0.5")
          assert.equal(query == "" and 0 or 504, status)
          local bob = net:spawn("ann", ("curl -s '%s%s&user=bob'"):format(server.url, path))
          await_body("/waiting", "2")
          await_body("/release?user=alice", "true")
          await_body("/release?user=bob", "true")
          net:await(10, function() return not bob:is_running() end, "no response")
          assert.same({ "bob\n", "" }, { bob:output(), server:log() })
        end)
    end
  end

  for _, cache in ipairs { "", "lua_thread_cache_max_entries 1;" } do
    it(("refuses the thread cache before any request or join (%q)"):format(cache), function()
      -- The timers fill a small cache.
      local server = start { cache = cache, init = [[
        for _ = 1, 4 do ngx.timer.at(0, function() end) end
        require "app"
        require("neap.nginx").start(function() io.stderr:write "has started\n" end)
        for _ = 1, 4 do ngx.timer.at(0, function() end) end]] }
      await_log(server, "nginx.conf needs `lua_thread_cache_max_entries 0;`")
      expect.has(server:get "/size", "nil closed", "lua_thread_cache_max_entries 0;")
      assert.falsy(server:log():find "has started")
      server:reload()
    end)
  end

  it("says what to do instead of what cannot work", function()
    local server = start { routes = [[
      function routes.direct() return channel:send("x", { rsvp = true }) end
      function routes.option() return (member:send("x", { rvsp = true })) end
      function routes.run() neap.run(print) end
      function routes.nested() member:await(function() member:send "x" end) end]],
      server = [[location = /late { return 204;
        log_by_lua_block { require("neap.nginx").start(print):send "x" } }]],
      http = [[init_by_lua_block {
        local neap, nginx = require "neap", require "neap.nginx"
        for _, f in ipairs { nginx.start, neap.start } do
          io.stderr:write(select(2, pcall(f, print)), "\n")
        end }]] }
    await_size(server, 1)
    expect.has(server:get "/direct", "send may yield and cannot be called directly in a request")
    assert.matches("app.lua:%d+: send: unknown option 'rvsp'", (server:get "/option"))
    expect.has(server:get "/run", "run: this would block the worker; in nginx, call")
    expect.has(server:get "/nested", "this is a coroutine of Neap already")
    server:get "/late"
    await_log(server, "cannot wait for Neap in the phase 'log' of nginx")
    expect.has(server:log(), "must be called in a worker", 'start: in nginx, call require("neap')
  end)

  it("survives every function of ngx in a handler, a coroutine and a layer", function()
    local server = start { joined = [[
      local function call_all()
        local tables = { ngx, ngx.req, ngx.resp, ngx.thread, ngx.timer, ngx.socket, ngx.location }
        for _, functions in ipairs(tables) do
          for name, f in pairs(functions) do
            -- get_raw_phase is private to lua-resty-core, and takes pointers.
            if type(f) == "function" and name ~= "get_raw_phase" and name ~= "log" then
              for _, arguments in ipairs { {}, { 1 }, { "/" }, { type }, { 0, type } } do
                pcall(f, unpack(arguments))
              end
            end
          end
        end
        assert(ngx.now() > 0 and ngx.re.match("abc", "b+")[0] == "b")
        ngx.log(ngx.INFO, "in Neap")
        assert(coroutine.wrap(function() coroutine.yield(true) end)())
        table.insert(received, select(2, pcall(ngx.sleep, 0.01)))
      end
      channel:on("message", call_all)
      local probe = neap.layer "probe" { doc = "Calls ngx.", each_down = function(self, m)
        if received[2] and not received[3] then call_all() end
        self:pass_down(m)
      end }
      neap.assert(channel.stack:insert(probe {}, { above = "rsvp" }))
      function routes.crash()
        neap.spawn(call_all)
        member:send("x", { rsvp = true })
        member:send("x", { rsvp = true })
        return table.concat(received, ", ")
      end]] }
    await_size(server, 1)
    local workers = server:workers()
    assert.equal(("no request found"):rep(4, ", "), (server:get "/crash"), server:log())
    assert.same(workers, server:workers())
  end)

  it("leaves after its last request at a reload, and new workers join", function()
    local server = start { workers = 2, environment = "NEAP_LOG=info", joined = [[
      neap.on_shutdown(function(reason) neap.log.info("hook " .. reason) end)]], routes = [[
      function routes.slow()
        neap.log.info "request began"
        repeat ngx.sleep(0.01) until ngx.worker.exiting() and #member:view().members > 2
        ngx.sleep(1) -- Several times the interval at which an idle worker would leave.
        return (member:send("x", { rsvp = true }))
      end]] }
    await_size(server, 2)
    local slow = net:spawn("ann", "curl -s " .. server.url .. "/slow")
    await_log(server, "request began")
    server:reload()
    assert.equal("true\n", slow:output())
    await_size(server, 2)
    assert.equal(2, select(2, server:log():gsub("hook exit", "")))
    assert.falsy(server:log():find "suspect" or server:log():find "warn", server:log())
    server:signal "QUIT"
    net:await(10, function() return not server.process:is_running() end, "nginx did not quit")
    assert.equal(4, select(2, server:log():gsub("hook exit", "")))
    assert.equal("", net:run("ann", "ls " .. net.dir .. "/neap"))
  end)

  it("lets a REPL change the settings of all workers", function()
    local server = start { workers = 2, routes = [[
      function routes.settings()
        return channel.nakack.retransmission, channel.stable.interval, channel.rsvp.ack_on,
          (member:send("x", { rsvp = true }))
      end]] }
    await_size(server, 2)
    local output, status = build.run(("printf '%%s\\n' %s | XDG_RUNTIME_DIR=%s %s repl --write "
      .. "--attach %d"):format([['nakack.retransmission = "ack"' 'stable.interval = "5s"' ]]
      .. [['rsvp.ack_on = "reception"']], net.dir, build.neap, server:workers()[1]))
    assert.equal(0, status, output)
    for _ = 1, 8 do assert.equal("ack 5s reception true", (server:get "/settings")) end
  end)

  it("warns of the variables that nginx has removed", function()
    local server = start { main = "env NEAP_LOG; env XDG_RUNTIME_DIR; thread_pool neap threads=1;" }
    await_log(server, "NEAP_INTERFACE has no effect, because nginx has removed it; "
      .. "add `env NEAP_INTERFACE;`")
    assert.falsy(server:log():find "NEAP_LOG")
  end)

  for name, case in pairs {
    ["the thread pool is missing"] =
      { "thread_pool neap threads=1;", main = "env XDG_RUNTIME_DIR;" },
    ["the join fails"] = { "wlan9", environment = "NEAP_INTERFACE=wlan9" },
    ["the start function returns a failure"] =
      { "timeout: too late", joined = "do return nil, 'timeout', 'too late' end" },
    ["it would be a voter"] = { "an nginx worker cannot be a raft voter: at a reload", joined = [[
      neap.replicate("r", { name = "bob", with = { raft = { voters = "ann, bob" } } })]] },
    ["it lists no voters"] = { "cannot be a raft voter", joined = "neap.replicate 'r'" },
  } do
    it("gives the log and requests the reason if " .. name, function()
      local server = start(case)
      await_log(server, case[1])
      expect.has(server:get "/size", "nil closed", case[1])
      server:reload()
    end)
  end

  it("refuses to start a member for each request without lua_code_cache", function()
    local server = start { http = "lua_code_cache off;" }
    assert.equal(500, select(2, server:get "/size"))
    expect.has(server:log(), "needs lua_code_cache on")
  end)

  it("warns of NEAP_METRICS, whose port the workers cannot share", function()
    local server = start { workers = 2,
      main = "env NEAP_METRICS=9464; env XDG_RUNTIME_DIR; thread_pool neap threads=1;" }
    await_size(server, 2)
    expect.has(server:log(), "NEAP_METRICS has no effect in nginx")
  end)

  it("refuses neap.start once nothing would drive it", function()
    local server = start { joined = "neap.stop()",
      routes = "function routes.again() return member:await(type), neap.start(print) end" }
    net:await(10, function() return server:get "/again":find "start: in nginx" end, "no refusal")
  end)

  it("can start again when a run has failed", function()
    local server = start { init = [[local nginx = require "neap.nginx"
      nginx.start(error, { done = function() require "app" end })]] }
    net:await(10, function() return net:run("ann", "ss -Hlun") ~= "" end, "no second start")
    await_size(server, 1)
  end)

  it("lets a worker be a raft learner, also after a reload", function()
    net:spawn("ann", ("env NEAP_INTERFACE=eth0 NEAP_VOTERS=ann NEAP_DATA_DIR=%s/ann %s run %s")
      :format(net.dir, build.neap, build.write("voter.lua", [[local neap = require "neap"
        neap.run(function() neap.assert(neap.replicate("r", { name = "ann" })) end)]])))
    local server = start { joined = [[
      local name = "w" .. ngx.worker.pid()
      local replica = neap.assert(neap.replicate("r", { name = name,
        with = { raft = { voters = "ann", directory = ngx.config.prefix() .. name } } }))
      function routes.count()
        return member:await(function()
          local count = (replica:linearizable_map "m":get "count" or 0) + 1
          return count, (replica:linearizable_map "m":put("count", count))
        end)
      end]] }
    await_size(server, 1)
    assert.equal("1 true", (server:get "/count"))
    server:reload()
    await_size(server, 1)
    assert.equal("2 true", (server:get "/count"))
  end)
end)
