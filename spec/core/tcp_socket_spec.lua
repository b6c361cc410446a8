-- Sockets behave alike in the real and the simulated world. The simulator also applies its faults.

local build = require "support.build"
local neap = require "neap"
local seeds = require "support.seeds"
local sockets = require "support.sockets"

local PORT = 21000 + require("neap.core").pid() % 10000

-- The numbers of the sockets after Pair:connect. Socket 1 at bob is the listener.
local CLIENT, SERVER = "1", "2"

-- The `sockets` layers of two members, `ann` and `bob`, and an `address` for bob to listen at.
local Pair = {}
Pair.__index = Pair

function Pair:await(layer, id, field, value)
  for _ = 1, 5000 do
    if layer:status(id)[field] == value then return end
    self.step()
  end
  assert.equal(value, layer:status(id)[field])
end

function Pair:connect()
  assert(self.bob:listen(self.address))
  assert(self.ann:connect(self.address))
  self:await(self.ann, CLIENT, "state", "open")
  self:await(self.bob, SERVER, "state", "open")
end

local function simulated(f)
  seeds.each(5, function(seed)
    local sim = neap.sim { seed = seed, jitter = "1ms" }
    local pair = { sim = sim, address = "10.0.0.2:7000", step = function() sim:run "100ms" end }
    for _, name in ipairs { "ann", "bob" } do
      pair[name] = sim:join("raw", { name = name, stack = sockets.stack() }).stack.sockets
    end
    sim:settle()
    f(setmetatable(pair, Pair))
    sim:close()
  end)
end

local function real(ip, udp)
  return function(f)
    local unavailable
    neap.run(function()
      local pair = { address = ip .. ":" .. PORT, step = function() neap.sleep "2ms" end }
      local options = { stack = sockets.stack(), with = { udp = udp } }
      local ann, _, detail = neap.join("raw", options)
      if udp and not ann then unavailable = detail return end
      local bob = assert(neap.join("raw", options))
      pair.ann, pair.bob = ann.stack.sockets, bob.stack.sockets
      pair.step()
      local ok, problem = pcall(f, setmetatable(pair, Pair))
      ann:close()
      bob:close()
      if not ok then error(problem, 0) end
    end)
    if unavailable then pending("no IPv6: " .. unavailable) end
  end
end

local ipv4 = real "127.0.0.1"
local ipv6 = real("[::1]", { bind_addr = "::1", group = "[ff15::7]:7600" })

for _, world in ipairs { { "the simulator", simulated }, { "IPv4 #real", ipv4 },
  { "IPv6 #real", ipv6 } } do
  describe("a socket on " .. world[1], function()
    local function case(name, f) it(name .. " #slow", function() world[2](f) end) end

    case("delivers bytes both ways, and those written just before a close", function(p)
      p:connect()
      p.bob:write(SERVER .. " 0a0b")
      p:await(p.ann, CLIENT, "hex", "0a0b")
      p.ann:write(CLIENT .. " 010203")
      p.ann:shut(CLIENT)
      p:await(p.bob, SERVER, "state", "closed")
      assert.equal("010203", p.bob:status(SERVER).hex)
    end)

    case("delivers what it has taken before a close, although the other side writes", function(p)
      p:connect()
      p.ann:flood(CLIENT .. " 20000000")
      local sent = p.ann:status(CLIENT).sent
      p.bob:write(SERVER .. " 00")
      p.ann:shut(CLIENT)
      p.bob:write(SERVER .. " 00")
      p:await(p.bob, SERVER, "state", "closed")
      assert.equal(sent, p.bob:status(SERVER).received)
    end)

    case("buffers a bounded amount and reports when it can take more", function(p)
      local size = p.sim and 3e5 or 2e7
      p:connect()
      p.ann:flood(CLIENT .. " " .. size)
      assert.is_true(p.ann:status(CLIENT).sent < size)
      p:await(p.bob, SERVER, "received", size)
      assert.equal(0, p.bob:status(SERVER).mismatches)
    end)

    case("is refused without a listener", function(p)
      assert(p.ann:connect(p.address))
      p:await(p.ann, CLIENT, "state", "refused")
      assert.equal(0, p.ann:write(CLIENT .. " 00"))
    end)

    case("can listen on a port only after the previous listener has closed", function(p)
      p:connect()
      assert.equal("address", (select(2, p.bob:listen(p.address))))
      p.bob:shut "1"
      assert(p.bob:listen(p.address))
    end)
  end)
end

describe("a real socket #real", function()
  it("reports a reset instead of raising SIGPIPE #slow", function()
    ipv4(function(p)
      p:connect()
      p.bob:shut(SERVER)
      for _ = 1, 100 do p.ann:write(CLIENT .. " 00") end
      p:await(p.ann, CLIENT, "state", "reset")
    end)
  end)

  it("waits without spinning until it has a descriptor for a new connection #slow", function()
    ipv4(function(p)
      assert(p.bob:listen(p.address))
      assert(p.ann:connect(p.address))
      local files = {}
      for file in function() return io.open "/dev/null" end do table.insert(files, file) end
      local since = os.clock()
      neap.sleep "500ms"
      local cpu, state = os.clock() - since, p.bob:status(SERVER).state
      while files[1] do table.remove(files):close() end
      assert.equal("none", state)
      assert.is_true(cpu < 0.1)
      p:await(p.bob, SERVER, "state", "open")
    end)
  end)

  it("is not inherited by child processes", function()
    ipv4(function(p)
      local function inherited() return (build.run "ls -l /proc/self/fd | grep -c socket") end
      local before = inherited()
      p:connect()
      assert.equal(before, inherited())
    end)
  end)
end)

describe("a process that exits with unsent bytes in a socket #real #slow", function()
  local WRITER = [[
    local neap = require "neap"
    neap.run(function()
      local channel = assert(neap.join("raw", { stack = %q }))
      local raw = channel.stack.sockets
      assert(raw:connect "127.0.0.1:%d")
      while raw:status "1".state ~= "open" do neap.sleep "1ms" end
      raw:flood "1 20000000"
      local sent = raw:status "1".sent
      channel:close()
      print(sent)
    end)]]

  -- Returns a listener that has not accepted the writer's connection yet, and the writer's output.
  local function start_writer()
    local listener = assert(require("luv").new_tcp())
    assert(listener:bind("127.0.0.1", 0))
    assert(listener:listen(1, function() end))
    finally(function()
      listener:close()
      require("luv").run "nowait"
    end)
    local path = build.write("sockets/writer.lua",
      WRITER:format(sockets.stack(), listener:getsockname().port))
    return listener, assert(io.popen(("timeout -s KILL 20 %s run %s"):format(build.neap, path)))
  end

  it("delivers them to a peer that is writing", function()
    local uv, listener, output = require "luv", start_writer()
    local sent, received, peer = tonumber(output:read "*l"), 0, uv.new_tcp()
    uv.run "once"
    assert(listener:accept(peer))
    assert(peer:try_write "x")
    peer:read_start(function(_, data)
      if data then received = received + #data else peer:close() end
    end)
    while not peer:is_closing() do uv.run "once" end
    output:close()
    assert.equal(sent, received)
  end)

  it("does not wait long for a peer that never reads", function()
    local uv, _, output = require "luv", start_writer()
    assert.is_number(tonumber(output:read "*l"))
    local since = uv.hrtime()
    output:close()
    assert.is_true(uv.hrtime() - since < 3e9)
  end)
end)

describe("a simulated socket", function()
  local function case(name, f)
    it(name, function() simulated(function(p) p:connect() f(p, p.sim) end) end)
  end

  case("splits reads, and turns loss into delay", function(p, sim)
    local since = sim:now()
    sim:set { loss = 0.3 }
    for n = 1, 50 do
      p.ann:flood(CLIENT .. " 100")
      p:await(p.bob, SERVER, "received", 100 * n)
    end
    assert.is_true(sim:now() - since > 6e9)
    assert.is_true(p.bob:status(SERVER).reads > 50)
    assert.equal(0, p.bob:status(SERVER).mismatches)
  end)

  case("stalls during a cut, and times out if the cut lasts", function(p, sim)
    sim:cut { from = "ann", to = "bob" }
    p.ann:flood(CLIENT .. " 10")
    sim:run "1min"
    assert.equal(0, p.bob:status(SERVER).received)
    sim:heal()
    p:await(p.bob, SERVER, "received", 10)
    sim:cut { from = "ann", to = "bob" }
    p.ann:flood(CLIENT .. " 10")
    sim:run "20min"
    assert.same({ "timeout", "open" }, { p.ann:status(CLIENT).state, p.bob:status(SERVER).state })
  end)

  for _, host in ipairs { "ann", "bob" } do
    case("stalls in both directions while " .. host .. " has another address", function(p, sim)
      sim:interface(host, { address = "10.0.0.9" })
      p.ann:flood(CLIENT .. " 10")
      p.bob:flood(SERVER .. " 10")
      sim:run "1min"
      assert.same({ 0, 0 }, { p.ann:status(CLIENT).received, p.bob:status(SERVER).received })
      sim:interface(host)
      p:await(p.ann, CLIENT, "received", 10)
      p:await(p.bob, SERVER, "received", 10)
    end)
  end

  case("cannot reach a listener after its host has changed address", function(p, sim)
    sim:interface("bob", { address = "10.0.0.9" })
    p:await(p.ann, tostring(p.ann:connect(p.address)), "state", "timeout")
    p:await(p.ann, tostring(p.ann:connect "10.0.0.9:7000"), "state", "refused")
  end)

  case("fills its buffer while the reader is paused", function(p, sim)
    sim:pause "bob"
    p.ann:flood(CLIENT .. " 100000")
    sim:run "1min"
    assert.equal(65536, p.ann:status(CLIENT).sent)
    sim:resume "bob"
    p:await(p.bob, SERVER, "received", 100000)
  end)

  for ending, state in pairs { close = "closed", kill = "reset" } do
    case(("is %s by a %s with unread input"):format(state, ending), function(p, sim)
      p.ann:write(CLIENT .. " 00")
      sim:pause "ann"
      p.bob:write(SERVER .. " 00")
      sim:run "1s"
      if ending == "kill" then sim:kill "ann" else p.ann:shut(CLIENT) end
      p:await(p.bob, SERVER, "state", state)
    end)
  end

  case("is closed by a kill only once the peer is reachable", function(p, sim)
    sim:cut { from = "bob", to = "ann" }
    sim:kill "bob"
    sim:run "10s"
    assert.equal("open", p.ann:status(CLIENT).state)
    sim:heal()
    p:await(p.ann, CLIENT, "state", "closed")
  end)

  case("stays open after a silent kill, until it writes to the restarted host", function(p, sim)
    sim:kill("bob", { silent = true })
    sim:join("raw", { name = "bob", stack = sockets.stack() })
    sim:run "1min"
    assert.equal("open", p.ann:status(CLIENT).state)
    p.ann:write(CLIENT .. " 00")
    p:await(p.ann, CLIENT, "state", "reset")
  end)

  case("is drained by a proxy that forgot it, once its paused reader has died", function(p, sim)
    sim:pause "bob"
    p.ann:flood(CLIENT .. " 100000")
    sim:run "1s"
    sim:set { middlebox = "proxy" }
    sim:reset { from = "ann", to = "bob", silent = true }
    sim:kill("bob", { silent = true })
    sim:run "1s"
    assert.equal(100000, p.ann:status(CLIENT).sent)
  end)

  case("loses the bytes in flight to sim:reset", function(p, sim)
    p.ann:flood(CLIENT .. " 10")
    assert.equal(0, sim:reset { from = "bob", to = "ann" })
    assert.equal(1, sim:reset { from = "ann", to = "bob" })
    sim:settle()
    assert.same({ "reset", "reset" }, { p.ann:status(CLIENT).state, p.bob:status(SERVER).state })
    assert.equal(0, p.bob:status(SERVER).received)
  end)
end)
