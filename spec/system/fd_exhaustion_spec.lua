-- The process runs out of file descriptors while it uses real UDP sockets.
--
-- Existing members must keep working without spinning. A new join must fail with the system's
-- error, leak no descriptor, and succeed once descriptors are available again.

local C = require "neap.base.cdef"
local World = require "neap.runtime.world"
local build = require "support.build"
local core = require "neap.core"
local frames = require "neap.repl.frames"
local fs = require "neap.base.fs"
local namespace = require "support.namespace"
local neap = require "neap"

local PORT = 20000 + core.pid() % 20000

-- Load the stack file now, while files can still be opened.
local LAN = neap.stack(function(s) return s.extend("lan", { "The lan stack, preloaded." }) end)

local function join(name)
  return neap.join("h39", { stack = LAN, name = name, with = {
    udp = { group = "239.7.7.39:" .. PORT },
    fd_all = { timeout = "600ms", interval = "150ms" }, verify_suspect = { timeout = "200ms" },
    gms = { join_timeout = "500ms" },
  } })
end

-- Maximum CPU usage as a fraction of one core. Sanitizer builds are slower.
local MAX_CPU = os.getenv "NEAP_SAN" and 0.6 or 0.2

-- Opens files until no descriptor is left, and returns them.
local function exhaust()
  local files = {}
  while true do
    local file = io.open "/dev/null"
    if not file then return files end
    files[#files + 1] = file
    assert(#files < 100000, "opened 100000 files without reaching the descriptor limit")
  end
end

-- Closes the newest file first, because fclose searches libc's list of streams from that end.
local function release(files)
  while #files > 0 do table.remove(files):close() end
end

local function count_free()
  local files = exhaust()
  local count = #files
  release(files)
  return count
end

describe("a process with a low limit of file descriptors #real", function()
  it("gets the system error from a join, and can join once descriptors are free", function()
    local script = build.write("few_descriptors.lua", [[
      local neap = require "neap"
      local options = { stack = neap.stack(function(s) return s.extend("bare", { "" }) end) }
      neap.run(function()
        neap.assert(neap.join("h39", options)):close() -- Loads the modules.
        local files = {}
        for file in function() return io.open "/dev/null" end do table.insert(files, file) end
        print(neap.join("h39", options))
        for _, file in ipairs(files) do file:close() end
        neap.assert(neap.join("h39", options)):close()
      end)]])
    local text, code = build.run(("ulimit -n 64; timeout 60 %s run %s"):format(build.neap, script))
    assert.equal(0, code, text)
    assert.matches("nil\tsystem\t.*too many open files", text)
  end)
end)

describe("out of file descriptors #real #slow", function()
  setup(namespace.enter)
  teardown(namespace.leave)

  it("a join succeeds or reports the system error, and leaks no descriptor", function()
    local refused, files = 0, nil
    neap.run(function()
      local ann = assert(join "ann")
      files = exhaust()
      -- Fail each descriptor allocation in turn, until there are enough for the join.
      for available = 0, 19 do
        local cho, code, detail = join "cho"
        if cho then
          cho:leave()
        else
          refused = refused + 1
          assert.equal("system", code)
          assert.truthy(detail:find("too many open files", 1, true), detail)
        end
        local deadline = neap.now() + 5e9 -- Connections are closed asynchronously, and linger.
        while neap.now() < deadline
          and (ann.fd_sock.open_connections > 0 or count_free() < available) do neap.sleep "1ms" end
        assert.equal(available, count_free())
        table.remove(files):close()
      end
      release(files)
      assert.equal(1, #ann:view().members)
      ann:close()
    end)
    release(files)
    assert(refused >= 2 and refused <= 18, refused .. " of 20 joins failed, expected 2 to 18")
  end)

  it("is not taken for a missing interface", function()
    neap.run(function()
      local options = { stack = LAN, with = { udp = { interface = "lo" } } }
      assert(neap.join("h39", options)):close()
      local files = exhaust()
      local _, _, detail = neap.join("h39", options)
      release(files)
      assert.matches("too many open files", detail)
    end)
  end)

  it("the REPL server waits without spinning, and then serves the client", function()
    local cpu, was_early, is_answered
    neap.run(function()
      local fd = C.neap_unix_connect(World.current().repl_server.path)
      assert(fd >= 0)
      frames.writer(fd):write("hello", "read")
      local files = exhaust()
      local start = os.clock()
      neap.sleep "500ms"
      cpu, was_early = os.clock() - start, C.neap_bind_unix_wait(fd, 0)
      release(files)
      local deadline = neap.now() + 5e9
      repeat
        neap.sleep "10ms"
        is_answered = C.neap_bind_unix_wait(fd, 0)
      until is_answered or neap.now() > deadline
      fs.close_fd(fd)
    end, { repl = true })
    assert.same({ false, true }, { was_early, is_answered })
    assert(cpu < 0.05, cpu)
  end)

  it("existing members keep working, and a join succeeds once descriptors are free", function()
    local view_size, files = 0, nil
    neap.run(function()
      local ann, bob = assert(join "ann"), assert(join "bob")
      files = exhaust()
      local cpu, since = os.clock(), neap.now()
      local none, code, detail = join "cho"
      assert.is_nil(none)
      assert.equal("system", code)
      assert.truthy(detail:find("too many open files", 1, true), detail)
      neap.sleep "1500ms" -- Longer than it takes to exclude a silent member.
      assert.is_true(os.clock() - cpu < MAX_CPU * (neap.now() - since) / 1e9)
      assert.equal(2, #ann:view().members)
      assert.equal(2, #bob:view().members)
      assert.is_true(ann:send("still here", { rsvp = "reception", timeout = "2s" }))
      release(files)
      local released = neap.now()
      local cho = assert(join "cho")
      assert.is_true(neap.now() - released < 5e9)
      view_size = #cho:view().members
      for _, channel in ipairs { cho, bob, ann } do channel:close() end
    end)
    release(files)
    assert.equal(3, view_size)
  end)
end)
