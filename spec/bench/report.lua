-- The cost of `neap report` on a large capture.

local C = require "neap.base.cdef"
local build = require "support.build"
local neap = require "neap"

local PACKETS = 100000

-- Captures a simulated group of four with 1% loss, in which each packet of data has one 1 kB
-- message. Returns the number of packets, which is at least `packets`.
local function write_capture(path, packets)
  local sim, members = neap.sim { seed = 1, log = 0 }, {}
  assert(sim:capture(path, { bytes = "1GB" }))
  for index, name in ipairs { "ann", "bob", "cho", "dee" } do
    members[index] = sim:join("bench",
      { name = name, stack = "lan", on = { message = function() end } })
  end
  sim:run "5s"
  sim:set { loss = 0.01 }
  local padding, n = ("x"):rep(990), 0
  while n % 100 > 0 or sim:counts().sent < packets do
    n = n + 1
    assert(members[n % #members + 1]:send(("%10d"):format(n) .. padding))
    sim:run "50us"
  end
  local frames = assert(sim:capture(false)).frames
  sim:close()
  return frames
end

-- Runs the command in a new process, which then prints its peak resident size.
local SCRIPT = [[
local status = require("neap.cli").main { "report", %q }
print(io.open("/proc/self/status"):read("*a"):match "VmHWM:%%s*%%d+", "cpu " .. os.clock())
os.exit(status)
]]

local function measure(packets)
  local path = build.write("bench.pcapng", "")
  local frames, start = write_capture(path, packets or PACKETS), C.neap_real_wall_clock()
  local text, code = build.script("report.lua", SCRIPT:format(path))
  local seconds = C.neap_real_wall_clock() - start
  os.remove(path)
  assert(code == 0 and tonumber(text:match ": (%d+) packets") == frames, text)
  local page = assert(io.open((path:gsub("pcapng$", "html"))))
  local page_bytes = page:seek "end"
  page:close()
  return { { "packets", frames }, { "seconds", seconds },
    { "cpu_seconds", tonumber(text:match "cpu (%S+)") },
    { "peak_mb", text:match "VmHWM:%s*(%d+)" * 1024 / 1e6 }, { "page_mb", page_bytes / 1e6 } }
end

return { { name = "report from a capture", tags = "tools", measure = measure } }
