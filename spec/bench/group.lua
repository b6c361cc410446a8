-- Runs a workload in a group of member processes and combines their results.
--
--     local result = group.measure { program = "c", size = 100, loss = 0.01 }
--
-- A case holds the members' options (see members/README.md) and these fields:
--
--     program   "c", "lua", "state", "raw" or "jgroups"
--     base      the stack to extend (default "lan")
--     edit      a change to it, as in a stack file
--     env       environment variables of the members, as NAME=VALUE words
--     cpus      pins the members to this many CPUs, in turn
--     hosts     gives each member its own network namespace, with MTU 1500
--     loss      like `hosts`, but the bridge forwards UDP datagrams singly, and drops each on its
--               way to each member with this probability, which may be 0
--     paused    the rank of a member that is stopped for the length of the measurement

local build = require "support.build"
local ffi = require "ffi"
local jgroups = require "bench.jgroups"
local loss = require "bench.loss"
local netns = require "support.netns"

ffi.cdef [[
int bench_kill(int pid, int signal) asm("kill");
int bench_getpid(void) asm("getpid");
]]

local SIGKILL, SIGTERM, SIGCONT, SIGSTOP = 9, 15, 18, 19
local POLL_SECONDS, TIMEOUT_SECONDS = 0.02, 180
local IDLE_SECONDS, TICKS_PER_SECOND = 1, 100
local OPTIONS = { "workload", "members", "senders", "size", "warmup", "seconds", "count", "burst",
  "interval", "late", "batch", "offload", "state", "config", "paused", "outstanding", "value",
  "list", "chunk", "keys", "transfer", "buffer" }
local PAIR_WORKLOADS = { unicast = true, call = true, state = true } -- Between ranks 1 and 2.
local DEFAULTS = { workload = "multicast", members = 4, senders = 1, size = 1000, warmup = 0.2,
  seconds = 0.5 }
local PROGRAMS = {
  c = ("'%s/bench/member'"):format(build.dir),
  raw = ("'%s/bench/raw_udp'"):format(build.dir),
  lua = ("'%s' run spec/bench/members/member.lua"):format(build.neap),
  state = ("'%s' run spec/bench/members/state.lua"):format(build.neap),
}

local group = {}

--- A group name that concurrent benchmark runs do not share.
group.name = "bench" .. ffi.C.bench_getpid()

local function read_file(path)
  local file = io.open(path)
  if not file then return "" end
  local text = file:read "*a"
  file:close()
  return text or ""
end

--- Returns the NAME=NUMBER fields of a result line as a table.
function group.parse(line)
  local fields = {}
  for name, value in line:gmatch "([%w_]+)=(%S+)" do fields[name] = tonumber(value) end
  return fields
end

local function format_options(case)
  local words = {}
  for _, name in ipairs(OPTIONS) do
    if case[name] then table.insert(words, name .. "=" .. case[name]) end
  end
  return table.concat(words, " ")
end

local function with_defaults(case) return setmetatable(case, { __index = DEFAULTS }) end

-- ---- Processes ----------------------------------------------------------------------------------

local Group = {}
Group.__index = Group

--- Creates a group without processes.
function group.new() return setmetatable({ dir = build.temp_dir() }, Group) end

-- Writes the stack file of a member and returns its path.
function Group:write_stack(case, rank)
  local edits = { case.edit }
  if case.hosts and case.base == "tcp" then
    table.insert(edits, 'tcp { interface = "eth0" }')
    table.insert(edits, ('tcpping { initial_hosts = "%s[7800]" }'):format(self.net:address "m1"))
  elseif self.net then
    table.insert(edits, 'udp { interface = "eth0" }')
  end
  -- Found the group without the usual wait for other members.
  if rank == 1 and case.base ~= "raft" then table.insert(edits, 'gms { join_timeout = "50ms" }') end
  local path = ("%s/stack%d.lua"):format(self.dir, rank)
  local file = assert(io.open(path, "w"))
  file:write(("return extend(%q, { %s })\n"):format(case.base or "lan", table.concat(edits, ", ")))
  file:close()
  return path
end

function Group:spawn(case, rank, program)
  local process = { log = ("%s/m%d.log"):format(self.dir, rank), runs = 0 }
  local host = "m" .. rank
  process.is_wrapped = os.getenv "WRAP" and PROGRAMS[case.program] and case.program ~= "raw"
    and rank == tonumber(os.getenv "RANK" or 1)
  local command = table.concat({
    self.key_file and "env NEAP_KEY_FILE=" .. self.key_file or "",
    case.env and "env " .. case.env or "",
    self.net and "nsenter --net=" .. self.net:path(host) or "",
    case.cpus and "taskset -c " .. (rank - 1) % case.cpus or "",
    process.is_wrapped and os.getenv "WRAP" or "",
    program, "rank=" .. rank, "group=" .. group.name, format_options(case),
    case.program == "raw" and ("shared=%s/shared address=%s")
      :format(self.dir, self.net and self.net:address(host) or "127.0.0.1")
      or "stack=" .. self:write_stack(case, rank),
  }, " ")
  os.remove(process.log)
  process.input = assert(io.popen(("exec >%s 2>&1; echo $$; exec setpriv --pdeathsig KILL %s")
    :format(process.log, command), "w"))
  repeat
    netns.sleep(0.001)
    process.pid = tonumber(read_file(process.log):match "^(%d+)\n")
  until process.pid
  self[rank] = process
end

local function status_of(process) return read_file(("/proc/%d/status"):format(process.pid)) end

-- Waits until a member has printed its nth line that starts with `word`, and returns that line.
-- Raises an error if any member exits.
function Group:await(rank, word, nth)
  local deadline = netns.now() + TIMEOUT_SECONDS
  while true do
    local count = 0
    for line in read_file(self[rank].log):gmatch "([^\n]*)\n" do
      if line:find("^" .. word) then count = count + 1 end
      if count == nth then return line end
    end
    for index, process in ipairs(self) do
      if status_of(process):find "State:%s+Z" then
        error(("m%d exited: %s"):format(index, read_file(process.log):match "\n(.*)":sub(-500)), 0)
      end
    end
    if netns.now() > deadline then error(("m%d printed no '%s'"):format(rank, word), 0) end
    netns.sleep(POLL_SECONDS)
  end
end

local function create_hosts(count, keeps_segments)
  local names = {}
  for rank = 1, count do names[rank] = "m" .. rank end
  local net = netns.new(names)
  if not keeps_segments then return net end
  -- Keep segments together across the bridge, which stands in for a NIC's offloads.
  for _, name in ipairs(names) do net:run(name, "ip link set eth0 gso_max_segs 65535") end
  return net
end

local networks = {} -- By number of hosts, and by whether they keep segments together.

local function network_of(case)
  local keeps_segments = not case.loss
  local key = ("%d %s"):format(case.members, keeps_segments)
  networks[key] = networks[key] or create_hosts(case.members, keeps_segments)
  return networks[key]
end

function Group:start(case, program)
  if case.hosts or case.loss then self.net = network_of(case) end
  if case.loss then loss.start(self.net, case.loss) end
  if case.base == "secure" then
    self.key_file = self.dir .. "/key"
    local text, code = build.run(("'%s' keygen %s"):format(build.neap, self.key_file))
    if code ~= 0 then error(text, 0) end
  end
  self:spawn(case, 1, program)
  self:await(1, "joined", 1)
  for rank = 2, case.members do self:spawn(case, rank, program) end
  for rank = 2, case.members do self:await(rank, "joined", 1) end
end

function Group:tell(rank, line)
  self[rank].input:write(line, "\n")
  self[rank].input:flush()
end

function Group:pause(rank) ffi.C.bench_kill(self[rank].pid, SIGSTOP) end
function Group:peak_rss(rank) return 1024 * status_of(self[rank]):match "VmHWM:%s+(%d+)" end

-- Returns the CPU time of all members so far, in steps of 10 ms.
function Group:cpu_seconds()
  local ticks = 0
  for _, process in ipairs(self) do
    local user, system = read_file(("/proc/%d/stat"):format(process.pid))
      :match("%)" .. (" %S+"):rep(11) .. " (%d+) (%d+)")
    ticks = ticks + user + system
  end
  return ticks / TICKS_PER_SECOND
end

function Group:kill(rank)
  local process = self[rank]
  if io.type(process.input) ~= "file" then return end
  -- A profiler needs the chance to write its output.
  ffi.C.bench_kill(process.pid, process.is_wrapped and SIGTERM or SIGKILL)
  process.input:close()
end

function Group:stop()
  for rank = 1, #self do self:kill(rank) end
  build.run(("rm -rf %s %s"):format(self.dir, self.scratch or ""))
end

-- ---- Results ------------------------------------------------------------------------------------

local function add(a, b) return a + b end

-- Waits for the current run. The result has the lowest rate of a member, the sum of the cores and
-- the drops, and the highest value of every other field.
function Group:collect(case)
  local result = {}
  local function merge(name, value, combine)
    result[name] = result[name] and combine(result[name], value) or value
  end
  if case.paused then
    for rank = 1, case.senders do self:await(rank, "measuring", 1) end
    self:pause(case.paused)
  end
  -- Stay off the CPU for as long as the run is known to last.
  if not case.count then netns.sleep(case.senders == 0 and IDLE_SECONDS or case.seconds) end
  if case.paused then ffi.C.bench_kill(self[case.paused].pid, SIGCONT) end
  local reporters = PAIR_WORKLOADS[case.workload] and 2 or #self
  if case.program == "jgroups" and (case.workload == "call" or case.workload == "state") then
    reporters = 1
  end
  for rank = 1, case.senders > 0 and reporters or 0 do
    self[rank].runs = self[rank].runs + 1
    local fields = group.parse(self:await(rank, "result", self[rank].runs))
    -- The sender of a stream counts too. If START waits behind a gap, a receiver gets most of the
    -- run at once, and measures far more than was ever sent per second.
    local is_round_trip = case.workload == "rsvp" or case.workload == "echo"
    if rank == 1 and case.senders == 1 and is_round_trip and case.program ~= "raw" then
      fields.rate = nil
    end
    for name, value in pairs(fields) do
      merge(name, value, ({ rate = math.min, cores = add, drops = add })[name] or math.max)
    end
  end
  for rank, process in ipairs(self) do
    merge("rss", 1024 * status_of(process):match "VmRSS:%s+(%d+)", math.max)
    merge("peak_rss", self:peak_rss(rank), math.max)
  end
  if result.cores and result.rate then result.cpu = result.cores / result.rate end
  if case.loss then result.loss = loss.check(self.net, case.loss) end
  return result
end

--- Groups of JVMs by configuration, which are idle between runs.
group.kept = {}

local function run_again(members, case)
  for rank = 1, case.senders do members:tell(rank, format_options(case)) end
  return members:collect(case)
end

-- Streams of messages share their JVMs. The other workloads change the channel.
local function measure_jgroups(case)
  local is_stream = case.workload == "multicast" or case.workload == "unicast"
  local key = ("%s %s %s %s %s %d %d"):format(is_stream or case.workload, case.config or "udp.xml",
    case.transfer, case.buffer, case.hosts, case.members, case.senders)
  -- The JVMs compete for the cores while they compile, so fewer of them need less time.
  local active = PAIR_WORKLOADS[case.workload] and 2 or case.members
  local seconds = jgroups.WARMUP_SECONDS * active / DEFAULTS.members
  local function warmup(length)
    return setmetatable({ warmup = 0, seconds = length }, { __index = case })
  end
  local members = group.kept[key]
  local workload, variant = ("%s %s"):format(case.workload, case.value), format_options(warmup(0))
  if not members then
    members = group.new()
    group.kept[key], members.is_warm = members, {}
    -- The first run is a flood, since a steady rate would warm the JVMs too little.
    local flood = warmup(seconds)
    flood.burst, flood.interval = false, false
    members:start(flood, jgroups.command(case.hosts and network_of(case)))
    members:collect(flood)
    members.is_warm[workload], members.is_warm[variant] = true, not case.burst
  end
  -- Another workload shares the transport, but needs more code that the JVMs have not compiled yet.
  -- Another size or pace only takes other branches, for which they compile some of it again.
  if not members.is_warm[variant] then
    run_again(members, warmup(members.is_warm[workload] and seconds / 5 or seconds / 2))
    members.is_warm[workload], members.is_warm[variant] = true, true
  end
  return run_again(members, case)
end

--- Runs a case once. Raises an error if a member fails or misses a message.
---@return table result `rate` in messages/s, `cores`, `drops`, `cpu` (of all members, per message),
---  `p50` and `p99` in seconds, `retained` in messages, `loss` as a fraction, and `packet`, `rss`
---  and `peak_rss` in bytes, as far as the workload reports them
function group.measure(case)
  with_defaults(case)
  if case.program == "jgroups" then return measure_jgroups(case) end
  local members = group.new()
  local ok, result = pcall(function()
    members:start(case, PROGRAMS[case.program])
    return members:collect(case)
  end)
  members:stop()
  return ok and result or error(result, 0)
end

--- Measures the bare cipher on packets of `case.size` bytes. Raises an error on failure.
---@return table result `seal` and `open`, in CPU seconds per byte
function group.measure_cipher(case)
  local text, code = build.run(("'%s/bench/cipher' %s")
    :format(build.dir, format_options(with_defaults(case))))
  return code == 0 and group.parse(text) or error(text, 0)
end

--- Stops the JVMs and removes the networks that group.measure has kept for later runs.
function group.close()
  for _, members in pairs(group.kept) do members:stop() end
  for _, net in pairs(networks) do net:close() end
  group.kept, networks = {}, {}
end

return group
