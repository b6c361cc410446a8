-- Finds the runs of failed calls and synchronous sends; csrc/channel/waits.h defines them.

local C = require "neap.base.cdef"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local introspect = require "neap.runtime.introspect"
local text = require "neap.debug.why.text"

local waits = {}

-- Nothing ends a run if the application has stopped trying.
local RECENT_NS = C.NEAP_RECENT_SECONDS * 1e9

local function describe(snapshot, channel, index, run, idle)
  local sentence = ffi.new("char[?]", C.NEAP_WAITS_TEXT)
  C.neap_waits_describe_run(introspect.pointer(channel), index, sentence)
  local member = run.member[0] ~= 0 and ffi.string(run.member) or nil
  local is_late = errors.code_name(run.code) == "timeout"
  return { cause = "failed call", age = math.max(snapshot.now - tonumber(run.first_at), 0),
    member = member, index = index,
    text = ("at %s, %s, %s ago"):format(channel.name, ffi.string(sentence), text.elapsed(idle)),
    try = is_late and member and ("tasks %q"):format(member) or "timeline()" }
end

--- Reports a local member's runs of failures that have not ended, newest first.
---@param channel neap.Channel
---@return Finding[] findings with the `age` of the run, and the `member` of its latest failure
function waits.findings(snapshot, channel)
  local pointer = introspect.pointer(channel) --[[@as table]]
  local findings = {}
  for index = 0, C.NEAP_WAITS_RECORDS - 1 do
    local record = pointer.waits.records[index]
    if record ~= nil and record.run.failures >= C.NEAP_WAITS_MIN_RUN then
      local idle = math.max(snapshot.now - tonumber(record.run.last_at), 0)
      if idle < RECENT_NS then
        table.insert(findings, describe(snapshot, channel, index, record.run, idle))
      end
    end
  end
  table.sort(findings, function(a, b)
    if a.age ~= b.age then return a.age < b.age end
    return a.index < b.index
  end)
  return findings
end

return waits
