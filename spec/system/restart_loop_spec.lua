-- A member restarts repeatedly on a fixed, real UDP or TCP port (JGRP-2647, JGRP-3014, JGRP-3017).
--
-- ann joins, sends while leaving, closes and immediately joins again. In every tenth round another
-- channel holds the port at first, and the join must fail with an error that names the port. No
-- descriptor may leak, and no view may contain two incarnations of ann.

local build = require "support.build"
local namespace = require "support.namespace"

local SCRIPT = [[
local neap = require "neap"
local ROUNDS, PORT = tonumber(arg[1]), tonumber(arg[2])
local TRANSPORT, group = arg[3], "h48-" .. PORT
local STACK = TRANSPORT == "tcp" and "tcp" or "lan"
local HOLDER = neap.stack(function(s) return s.stack "holder" { "A port.", s[TRANSPORT] {} } end)
local FIXED_PORT = { [TRANSPORT] = { bind_port = PORT, port_range = 0 } }

local ffi, F_GETFD = require "ffi", 1
ffi.cdef "int fcntl(int fd, int command, ...);"

local function descriptors()
  local count = 0
  for fd = 0, 1023 do
    if ffi.C.fcntl(fd, F_GETFD) >= 0 then count = count + 1 end
  end
  return count
end

-- Connections close asynchronously, so an earlier count can include some that are not needed.
local function count_leaks(before)
  local deadline = neap.now() + 5e9
  while descriptors() > before and neap.now() < deadline do neap.sleep "1ms" end
  return math.max(descriptors() - before, 0)
end

neap.run(function()
  local doubled, failures, held = 0, {}, 0
  local bob = assert(neap.join(group, { stack = STACK, name = "bob",
    with = TRANSPORT == "tcp" and { tcp = { bind_port = PORT + 5 } } or nil,
    on = { view = function(view)
      local ann = 0
      for _, name in ipairs(view.members) do
        if name:match "^ann" then ann = ann + 1 end
      end
      if ann > 1 then doubled = doubled + 1 end
    end } }))
  local function join(name)
    return neap.join(group, { stack = STACK, name = name, with = FIXED_PORT })
  end
  local before
  for round = 1, ROUNDS do
    if round % 10 == 0 then
      local holder = assert(neap.join("other" .. PORT, { stack = HOLDER, name = "holder",
        with = FIXED_PORT }))
      local ann, _, err = join "ann"
      if ann then failures[#failures + 1] = "joined on a port in use" end
      if not tostring(err):find(tostring(PORT)) then failures[#failures + 1] = tostring(err) end
      held = held + 1
      holder:close()
    end
    local ann, code, detail = join "ann"
    if not ann then error(("round %d: %s %s"):format(round, code, tostring(detail))) end
    for n = 1, 10 do
      ann:send("m" .. n)
      if n == 5 then neap.spawn(function() ann:leave() end) end
    end
    neap.spawn(function() ann:leave() end)
    ann:leave()
    ann:close()
    if round == 10 then before = descriptors() end
  end
  print(("doubled=%d failures=%d held=%d leaks=%d %s"):format(doubled, #failures, held,
    count_leaks(before), failures[1] or ""))
  bob:leave()
end)
]]

local function restart(rounds, transport)
  local text = build.run(("timeout 120 %s run %s %d %d %s"):format(build.neap,
    build.write("h48.lua", SCRIPT), rounds, 20000 + os.time() % 10000, transport))
  assert(text:find(("doubled=0 failures=0 held=%d leaks=0"):format(rounds / 10), 1, true),
    text)
end

describe("restarting on a fixed port #real", function()
  setup(namespace.enter)
  teardown(namespace.leave)

  it("succeeds 10 times, and reports a port in use", function() restart(10, "udp") end)

  for _, transport in ipairs { "udp", "tcp" } do
    it("succeeds 200 times, reports a port in use and leaks no descriptor: " .. transport
      .. " #slow", function() restart(200, transport) end)
  end
end)
