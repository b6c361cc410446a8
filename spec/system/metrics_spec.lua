-- The HTTP endpoint for metrics, with well-behaved and hostile clients. The clients are
-- non-blocking sockets in the server's own thread, so a server that blocked would hang the spec.

local build = require "support.build"
local ffi = require "ffi"
local fs = require "neap.base.fs"
local lfs = require "lfs"
local namespace = require "support.namespace"
local neap = require "neap"
local prometheus = require "support.prometheus"

-- The functions are renamed, because other specs declare them with other types.
ffi.cdef [[
int http_socket(int family, int type, int protocol) asm("socket");
int http_connect(int fd, const char *name, unsigned len) asm("connect");
long http_send(int fd, const char *bytes, size_t len, int flags) asm("send");
long http_recv(int fd, char *bytes, size_t len, int flags) asm("recv");
int http_close(int fd) asm("close");
int http_getrlimit(int resource, uint64_t *limits) asm("getrlimit");
int http_setrlimit(int resource, const uint64_t *limits) asm("setrlimit");
]]

local C = ffi.C
local AF_INET, AF_INET6, SOCK_STREAM, EAGAIN, RLIMIT_NOFILE = 2, 10, 1, 11, 7
local MSG_DONTWAIT, MSG_NOSIGNAL = 0x40, 0x4000
local MAX_CONNECTIONS = 16
local GET = "GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n"

local buffer = ffi.new "char[1048576]"

local function wait_until(condition, what)
  local deadline = neap.now() + 60e9
  while not condition() do
    assert(neap.now() < deadline, "timed out waiting for " .. what)
    neap.sleep "1ms"
  end
end

local function count_descriptors()
  local count = 0
  for _ in lfs.dir "/proc/self/fd" do count = count + 1 end
  return count
end

local Client = {}
Client.__index = Client

-- Connects to 127.0.0.1, to another 127.0.0.HOST, or to "::1". Returns nil if that is refused.
local function connect(port, host)
  local family = host == "::1" and AF_INET6 or AF_INET
  local name = ffi.string(ffi.new("uint16_t[1]", family), 2)
    .. string.char(math.floor(port / 256), port % 256)
    .. (host == "::1" and ("\0"):rep(19) .. "\1" or string.char(127, 0, 0, host or 1))
    .. ("\0"):rep(8)
  local fd = C.http_socket(family, SOCK_STREAM, 0)
  if C.http_connect(fd, name, #name) == 0 then return setmetatable({ fd = fd }, Client) end
  C.http_close(fd)
end

function Client:send(bytes) return C.http_send(self.fd, bytes, #bytes, MSG_NOSIGNAL) == #bytes end

function Client:close() C.http_close(self.fd) end

-- Reads up to `size` bytes without waiting. Returns nil once the server has closed the connection.
function Client:poll(size)
  local len = C.http_recv(self.fd, buffer, size or ffi.sizeof(buffer), MSG_DONTWAIT)
  if len > 0 then return ffi.string(buffer, len) end
  return len < 0 and ffi.errno() == EAGAIN and "" or nil
end

function Client:read_all()
  local parts = {}
  wait_until(function()
    local part = self:poll()
    table.insert(parts, part or "")
    return not part
  end, "the end of the response")
  self:close()
  return table.concat(parts)
end

local function request(port, text, host)
  local client = assert(connect(port, host), "connection refused")
  client:send(text)
  return client:read_all()
end

local function status_of(response) return tonumber(response:match "^HTTP/1%.1 (%d+) ") end

local function body_of(response)
  local header, body = response:match "^(.-\r\n)\r\n(.*)$"
  assert.equal(#body, tonumber(header:match "\r\nContent%-Length: (%d+)\r\n"))
  return body
end

-- Runs `f` with a server, and checks that no descriptor remains afterwards.
local function with_server(f)
  neap.run(function() end) -- libuv opens some descriptors once per process.
  local descriptors = count_descriptors()
  neap.run(function()
    local server = neap.assert(neap.metrics.serve { port = 0 })
    f(server.port, server)
    neap.stop()
  end)
  assert.equal(descriptors, count_descriptors())
end

-- Opens a channel whose metrics exceed the socket buffers, and a client that has read one byte.
local function stall_response(port)
  local verbose = neap.layer "verbose" { doc = "Test.",
    attrs = { neap.gauge { "size", doc = ("x"):rep(8e6) } } }
  local channel = neap.assert(neap.join("metrics", { stack = neap.stack(function(s)
    return s.stack "t" { "Test.", verbose {}, s.udp {} }
  end) }))
  local client = connect(port)
  client:send(GET)
  wait_until(function() return client:poll(1) == "H" end, "the response")
  return client, channel
end

describe("the metrics endpoint #real", function()
  setup(namespace.enter)
  teardown(namespace.leave)

  it("serves the metrics of a channel", function()
    local response
    with_server(function(port)
      neap.assert(neap.join("metrics", { stack = "bare", name = "ann" }))
      response = request(port, GET)
    end)
    assert.equal(200, status_of(response))
    local samples = prometheus.parse(body_of(response))
    assert.equal(1, samples['neap_channel_joined{group="metrics",member="ann"}'])
  end)

  it("serves exposed numbers, whose functions cannot close it", function()
    local response
    with_server(function(port, server)
      local ann = neap.assert(neap.join("metrics", { stack = "bare", name = "ann" }))
      ann:expose("orders", function() return 7 end)
      ann:expose("closing", function() server:close() end)
      response = request(port, GET)
    end)
    assert.matches('member="ann",path="orders"} 7\n', response)
    assert.matches('member="ann",path="closing"} NaN\n', response)
  end)
end)

describe("the metrics endpoint #real #slow", function()
  setup(namespace.enter)
  teardown(namespace.leave)

  it("serves text that promtool accepts, for C and Lua layers", function()
    local body
    with_server(function(port)
      for name, stack in pairs { ann = "state", bob = "teaching", cho = "lossy" } do
        neap.assert(neap.join("metrics-" .. name, { stack = stack, name = name }))
      end
      neap.assert(neap.join("metrics", { name = "dee", stack = neap.stack(function(s)
        return s.stack "t" { "Test.", s.fifo_lua {}, s.udp {} }
      end) }))
      local response = request(port, GET)
      assert.equal(200, status_of(response))
      assert.matches("\r\nContent-Type: text/plain; version=0.0.4; charset=utf-8\r\n", response, 1,
        true)
      body = body_of(response)
    end)
    local samples = prometheus.parse(body)
    assert.equal(1, samples['neap_channel_joined{group="metrics-ann",member="ann"}'])
    assert.equal(0, samples['neap_fifo_lua_skipped_total{group="metrics",member="dee"}'])
    prometheus.lint(body, pending)
  end)

  it("answers HEAD with the header of GET", function()
    with_server(function(port)
      local header = request(port, GET):match "^.-\r\n\r\n"
      assert.equal(header, request(port, "HEAD /metrics HTTP/1.1\r\n\r\n"))
    end)
  end)

  it("answers each kind of request with its status", function()
    with_server(function(port)
      for text, status in pairs {
        ["GET /metrics?x=1 HTTP/1.0\n\n"] = 200,
        ["GET http://localhost:1/metrics HTTP/1.1\r\n\r\n"] = 200,
        [GET .. GET] = 200,
        ["GET / HTTP/1.1\r\n\r\n"] = 404,
        ["GET /metrics/x HTTP/1.1\r\n\r\n"] = 404,
        ["GET http:// HTTP/1.1\r\n\r\n"] = 404,
        ["POST /metrics HTTP/1.1\r\nContent-Length: 30000\r\n\r\n" .. ("x"):rep(30000)] = 405,
        ["GET /metrics\r\n\r\n"] = 400,
        ["GET /metrics HTTP/1.1 x\r\n\r\n"] = 400,
        ["PRI * HTTP/2.0\r\n\r\n"] = 400,
        ["\r\n\r\n"] = 400,
        ["\22\3\1\2\0\1"] = 400,
        ["GET /metrics HTTP/1.1\r\nX: " .. ("x"):rep(9000)] = 431,
      } do
        local response = request(port, text)
        assert.equal(status, status_of(response), text:sub(1, 40))
        assert.equal(status == 200, body_of(response):find "neap_build_info" ~= nil)
        if status == 405 then assert.matches("\r\nAllow: GET, HEAD\r\n", response) end
      end
    end)
  end)

  it("accepts a request that arrives one byte at a time", function()
    with_server(function(port)
      local client = connect(port)
      for byte in GET:gmatch "." do
        assert.equal("", client:poll())
        client:send(byte)
        neap.sleep "1ms"
      end
      assert.equal(200, status_of(client:read_all()))
    end)
  end)

  it("disconnects a client that keeps sending after its request", function()
    with_server(function(port)
      local client, sent = connect(port), 0
      client:send(GET)
      wait_until(function()
        sent = sent + 1000
        return not client:send(("x"):rep(1000))
      end, "the reset")
      client:close()
      assert.is_true(sent < 500000)
    end)
  end)

  it("replaces the oldest connection when there are too many", function()
    with_server(function(port)
      local idle = {}
      for index = 1, 3 * MAX_CONNECTIONS do idle[index] = connect(port) end
      assert.equal(200, status_of(request(port, GET)))
      for index, client in ipairs(idle) do
        if index <= 2 * MAX_CONNECTIONS + 1 then
          assert.equal("", client:read_all())
        else
          client:send(GET)
          assert.equal(200, status_of(client:read_all()))
        end
      end
    end)
  end)

  it("serves others while a reader is slow, and then completes its response", function()
    with_server(function(port)
      local slow = stall_response(port)
      assert.equal(404, status_of(request(port, "GET / HTTP/1.1\r\n\r\n")))
      assert.is_true(#body_of("H" .. slow:read_all()) > 8e6)
    end)
  end)

  it("survives a client that disappears during the response", function()
    with_server(function(port)
      local before = count_descriptors()
      local client, channel = stall_response(port)
      client:close()
      -- This one is closed before the response, so that a later write fails with EPIPE.
      client = connect(port)
      client:send(GET)
      client:close()
      assert.equal(404, status_of(request(port, "GET / HTTP/1.1\r\n\r\n")))
      channel:close()
      wait_until(function() return count_descriptors() == before end, "the server to clean up")
    end)
  end)

  it("closes silent clients and stalled readers after ten seconds #once", function()
    with_server(function(port)
      local start = neap.now()
      local stalled, silent = stall_response(port), connect(port)
      assert.equal("", silent:read_all())
      assert.is_true(neap.now() - start > 9.9e9)
      assert.is_true(#stalled:read_all() < 8e6)
    end)
  end)

  it("waits without spinning while there is no free descriptor", function()
    with_server(function(port)
      local client, limits = connect(port), ffi.new "uint64_t[2]"
      client:send(GET)
      C.http_getrlimit(RLIMIT_NOFILE, limits)
      C.http_setrlimit(RLIMIT_NOFILE, ffi.new("uint64_t[2]", client.fd, limits[1]))
      local start = os.clock()
      neap.sleep "500ms"
      local cpu_time, early = os.clock() - start, client:poll()
      C.http_setrlimit(RLIMIT_NOFILE, limits)
      assert.equal("", early)
      assert.is_true(cpu_time < 0.05)
      assert.equal(200, status_of(client:read_all()))
    end)
  end)

  it("does not wake the event loop while idle", function()
    local function wakeups()
      local status = fs.read_file "/proc/self/status"
      return tonumber(status:match "\nvoluntary_ctxt_switches:%s*(%d+)")
    end
    with_server(function(port)
      request(port, GET)
      local before, start = wakeups(), os.clock()
      neap.sleep "1s"
      assert.is_true(wakeups() - before <= 5 and os.clock() - start < 0.05)
    end)
  end)

  it("closes with requests in progress, and frees its port at once", function()
    with_server(function(port, server)
      local reading, writing = connect(port), stall_response(port)
      server:close()
      server:close()
      assert.equal("", reading:read_all())
      assert.is_true(#writing:read_all() < 8e6)
      assert.is_nil(connect(port))
      assert.equal(port, neap.assert(neap.metrics.serve { port = port }).port)
    end)
  end)

  it("neither keeps neap.run from returning nor hides a deadlock", function()
    local server, client
    local function serve()
      server = neap.assert(neap.metrics.serve { port = 0 })
      client = connect(server.port)
      request(server.port, GET) -- The idle client has now been accepted.
    end
    neap.run(serve)
    assert.is_nil(client:poll())
    assert.is_nil(connect(server.port))
    server:close()
    client:close()

    local start = os.time()
    assert.error_matches(function()
      neap.run(function()
        serve()
        local world = require("neap.runtime.world").current()
        world:wait(world:waiter())
      end)
    end, "deadlock")
    assert.is_true(os.time() - start < 9) -- It did not wait for the connection to time out.
    client:close()
  end)

  it("is served from luv's event loop, and does not keep uv.run from returning", function()
    local output, status = build.run("timeout 60 " .. build.neap .. " run "
      .. build.write("metrics_luv.lua", [[
        local neap, uv = require "neap", require "luv"
        neap.start(function()
          local server, client = neap.assert(neap.metrics.serve { port = 0 }), uv.new_tcp()
          client:connect("127.0.0.1", server.port, function()
            client:write "GET /metrics HTTP/1.1\r\n\r\n"
            client:read_start(function(_, bytes)
              if bytes then io.write(bytes) else client:close() end
            end)
          end)
        end)
        uv.run()
      ]]))
    assert.equal(0, status, output)
    assert.matches("\nneap_build_info{", body_of(output))
  end)

  it("listens only on 127.0.0.1 unless it is given an address", function()
    with_server(function(port)
      assert.is_nil(connect(port, 2))
      local any = neap.assert(neap.metrics.serve { port = 0, address = "0.0.0.0" })
      assert.equal(200, status_of(request(any.port, GET, 2)))
    end)
  end)

  it("listens on IPv6", function()
    if not (fs.read_file "/proc/net/if_inet6" or ""):find " lo\n" then
      return pending "needs IPv6 on the loopback interface"
    end
    with_server(function()
      local server = neap.assert(neap.metrics.serve { port = 0, address = "::1" })
      assert.equal(200, status_of(request(server.port, GET, "::1")))
    end)
  end)

  it("returns run-time failures and raises for invalid options", function()
    with_server(function(port)
      local detail = ("cannot listen on 127.0.0.1:%d: address in use"):format(port)
      assert.same({ nil, "address", detail }, { neap.metrics.serve { port = port } })
      assert.equal("address", select(2, neap.metrics.serve { address = "192.0.2.1" }))
      for message, options in pairs {
        ["integer from 0 to 65535, got 65536"] = { port = 65536 },
        ["integer from 0 to 65535, got 1.5"] = { port = 1.5 },
        ["numeric IP address .* got 'localhost'"] = { address = "localhost" },
        ["unknown option 'prot'"] = { prot = 1 },
      } do
        assert.error_matches(function() neap.metrics.serve(options) end, message)
      end
    end)
  end)

  it("is opened by `neap run --metrics` and by NEAP_METRICS", function()
    local port
    with_server(function(free) port = free end)
    local script = build.write("metrics_flag.lua", [[
      local neap = require "neap"
      neap.run(function() print(select(2, neap.metrics.serve { port = tonumber(arg[1]) })) end)
    ]])
    local function run(variables, options)
      return build.run(("%s %s run %s %s %d"):format(variables, build.neap, options, script, port))
    end
    assert.not_matches("in use", (run("", "")))
    assert.matches("^address\t.* in use", (run("", "--metrics " .. port)))
    assert.matches("^address\t.* in use", (run("NEAP_METRICS=x", "--metrics=0.0.0.0:" .. port)))
    assert.matches("^address\t.* in use", (run("NEAP_METRICS=127.0.0.1:" .. port, "")))
    local output, status = run("NEAP_METRICS=70000", "")
    assert.equal(1, status)
    assert.matches("NEAP_METRICS: expected a port from 1 to 65535 .* got '70000'", output)
    assert.matches("--metrics: cannot listen on [2001:db8::1]:1: ",
      run("", "--metrics '[2001:db8::1]:1'"), 1, true)
  end)
end)
