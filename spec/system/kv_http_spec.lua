-- The HTTP server of examples/services/kv. Each case is a process that is both server and client.

local build = require "support.build"

local PRELUDE = [[
local neap, uv = require "neap", require "luv"
local http = dofile "examples/services/kv/http.lua"
local server
local await = neap.await

-- Writes all of `text`, and then returns what the server sends until it closes the connection.
local function exchange(text)
  local socket, chunks = uv.new_tcp(), {}
  local port = server.listener:getsockname().port
  await(function(resume) socket:connect("127.0.0.1", port, resume) end)
  local problem = await(function(resume) socket:write(text, resume) end)
  assert(not problem, problem)
  await(function(resume)
    socket:read_start(function(_, data)
      if data then table.insert(chunks, data) else resume() end
    end)
  end)
  socket:close()
  return table.concat(chunks)
end

neap.run(function()
  server = http.listen("127.0.0.1", 0, function(request)
    print("handled " .. request.method)
    return 200, request.query.echo and request.path or "body"
  end)
]]

local function run(source)
  local text, code = build.run(("ulimit -n 1024; NEAP_LOG=error timeout -s KILL 60 %s run %s")
    :format(build.neap, build.write("kv_http/case.lua", PRELUDE .. source .. "\nend)")))
  assert(code == 0, text)
  return text
end

describe("the HTTP server of the example service #real", function()
  it("omits the body for HEAD and keeps the connection #slow", function()
    local text = run [[
      print(exchange "HEAD / HTTP/1.1\r\n\r\nGET / HTTP/1.0\r\n\r\n")
      server:drain()]]
    assert.matches("Length: 4\r\n\r\nHTTP/1.1 200 OK\r\n.*\r\n\r\nbody\n$", text)
  end)

  it("accepts a URL as the target, and close among other options #slow", function()
    assert.matches("\r\n\r\n/a/bHTTP/1.1 200 .*Connection: close\r\n\r\n/\n$", run [[
      print(exchange("GET http://kv:80/a/b?echo HTTP/1.1\r\nConnection: x-close\r\n\r\n"
        .. "GET HTTP://kv?echo HTTP/1.1\r\nConnection: TE, Close\r\n\r\n"))
      server:drain()]])
  end)

  it("does not spin without descriptors, and serves again afterwards #slow", function()
    assert.matches("^idle\nhandled GET\nHTTP/1.1 200 ", run [[
      local client, files = uv.new_tcp(), {}
      client:connect("127.0.0.1", server.listener:getsockname().port, function() end)
      repeat local file = io.open "/dev/null"; files[#files + 1] = file until not file
      local start = os.clock()
      neap.sleep "500ms"
      local cpu = os.clock() - start
      while #files > 0 do table.remove(files):close() end
      client:close()
      print(cpu < 0.05 and "idle" or cpu)
      print(exchange "GET / HTTP/1.0\r\n\r\n")
      server:drain()]])
  end)

  it("delivers a refusal to a client that is still sending #slow", function()
    assert.matches("^HTTP/1.1 413 ", run [[
      print(exchange("PUT / HTTP/1.1\r\nContent-Length: 20000000\r\n\r\n" .. ("x"):rep(2e7)))
      server:drain()]])
  end)

  for name, field in pairs {
    ["a space before the colon"] = "Content-Length : 21",
    ["a bare LF"] = "X: y\nContent-Length: 21",
    ["a bare CR"] = "X: y\rContent-Length: 21",
    ["a folded line"] = "X: y\r\n Content-Length: 21",
    ["a line without a colon"] = "Content-Length 21",
    ["a control character"] = "Transfer-Encoding\0: chunked",
    ["two lengths"] = "Content-Length: 0\r\nContent-Length: 21",
  } do
    it("refuses a head with " .. name .. ", which could hide a second request #slow", function()
      assert.matches("^HTTP/1.1 400 ", run(("print(exchange(%q)) server:drain()")
        :format("PUT / HTTP/1.1\r\n" .. field .. "\r\n\r\nDELETE / HTTP/1.0\r\n\r\n")))
    end)
  end

  it("accepts empty values, and whitespace around a value #slow", function()
    assert.matches("^handled PUT\nhandled GET\n", run [[
      exchange "PUT / HTTP/1.1\r\nX-A:\r\nContent-Length:\t1 \t\r\n\r\nxGET / HTTP/1.0\r\n\r\n"
      server:drain()]])
  end)

  it("does not execute a request that it can no longer answer", function()
    assert.equal("response: \n", run [[
      function neap.await(f) -- Drains between the arrival of the request and its processing.
        return await(function(resume)
          f(function(data)
            if type(data) == "string" then neap.spawn(server.drain, server) end
            resume(data)
          end)
        end)
      end
      print("response: " .. exchange "PUT / HTTP/1.1\r\n\r\n")]])
  end)
end)
