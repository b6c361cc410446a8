-- Checks that this host can run a stack, for `neap doctor`.
--
-- The checks open the stack's own layers, a few at a time (trial.lua), so they fail as a member
-- would. They never join a group, and keep no port that a member could want.

local ffi = require "ffi"
local groups = require "neap.cli.doctor.groups"
local host = require "neap.cli.doctor.host"
local keys = require "neap.base.keys"
local luajit = require "neap.base.luajit"
local neap = require "neap"
local reference = require "neap.stack.reference"
local seeds = require "neap.cli.doctor.seeds"

local doctor = {}

local TRANSPORTS = { udp = true, tcp = true }

---@class doctor.Finding
---@field level "ok"|"warning"|"problem" With a problem, a member is not expected to work.
---@field topic string
---@field text string
---@field advice? string what to change

--- The state of one run.
---@class doctor.Exam
---@field transport table the bottom layer of the stack description
---@field multicast_layer? table the layer that uses IP multicast
---@field group? string its multicast address and port
---@field channel neap.Channel has only the transport, on a free port
---@field trial table that transport
---@field local_address string the address and port to which it is bound
---@field ip string that address alone
---@field interface table the element of netif.addresses() for that address
---@field key_ids? table<string, boolean> the keys of the encrypt layer, once they are loaded
local Exam = {}
Exam.__index = Exam

--- Reports a doctor.Finding.
function Exam:report(level, topic, text, advice)
  self.on_finding { level = level, topic = topic, text = text, advice = advice }
end

--- Returns the stack's first layer of the class `name`, or nil.
function Exam:layer(name)
  for _, layer in ipairs(self.description.layers) do
    if layer.class.name == name then return layer end
  end
end

--- Returns the name of the shipped stack to recommend where multicast does not work.
function Exam:tcp_stack() return self:layer "encrypt" and "secure_tcp" or "tcp" end

--- Returns the value of a layer's parameter as text.
function Exam.get(_, layer, name)
  for _, attr in ipairs(reference.attributes(layer.class.class)) do
    if attr.name == name then return reference.setting(layer, name) or attr.default end
  end
end

-- LuaJIT hashes a few bytes of a string, and switches to a second hash after 32 collisions. In some
-- builds, that also skips most bytes, among them always those at seven eighths of a long string.
local function has_weak_string_hash()
  local strings, hashes = {}, {}
  for index = 1, 256 do
    strings[index] = ("x"):rep(3584) .. string.char(index - 1) .. ("x"):rep(511)
  end
  -- The hash and the length precede the bytes (GCstr in lj_obj.h).
  for _, text in ipairs(strings) do hashes[ffi.cast("const uint32_t *", text)[-2]] = true end
  return #keys.sorted(hashes) < #strings / 2
end

local function run_checks(exam, duration)
  host.check_interface(exam)
  host.check_environment(exam)
  host.check_ports(exam)
  if exam.transport.class.name == "udp" then
    host.check_mtu(exam)
    host.check_buffers(exam)
  end
  if exam.trial:status().multicast then
    exam.multicast_layer, exam.group = exam.transport, exam.trial.group
  end
  exam.channel:close()
  if exam:layer "encrypt" then host.check_keys(exam, exam:layer "encrypt") end
  seeds.check(exam)
  groups.check(exam, duration)
end

--- Runs all checks in an event loop of their own.
---@param description neap.StackDescription a valid stack
---@param duration number how long to listen for groups, in nanoseconds
---@param on_finding fun(finding: doctor.Finding)
function doctor.examine(description, duration, on_finding)
  local exam = setmetatable({ description = description, on_finding = on_finding,
    transport = description.layers[#description.layers] }, Exam)
  if luajit.is_faulty and jit.status() then
    exam:report("warning", "luajit", luajit.PROBLEM, luajit.ADVICE)
  elseif has_weak_string_hash() then
    exam:report("warning", "luajit", "this LuaJIT has a weak string hash, so long messages and "
      .. "other strings that resemble each other take quadratic time", luajit.ADVICE)
  end
  if not TRANSPORTS[exam.transport.class.name] then
    return exam:report("problem", "interface",
      ("cannot check the transport %s, only udp and tcp"):format(exam.transport.name))
  end
  neap.log.configure { level = "off" } -- The trials would log the packets of real groups as faults.
  neap.run(function()
    if host.open_transport(exam) then run_checks(exam, duration) end
  end)
end

return doctor
