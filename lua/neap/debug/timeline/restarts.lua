-- Finds the members whose earlier records have ended with an earlier process of the same name.
--
-- A member does not know that it has restarted. The others do: they have recorded the departure of
-- a member with its name and another address.

local restarts = {}

--- When the records of a member begin.
---@class TimelineStart
---@field name string
---@field time number in ns, by the common clock
---@field is_restart? boolean
---@field founder? string the creator of its first view, if that was another member

-- Returns the start of a source, and the set of the addresses and view ids that it has had. Returns
-- nil if its first view is overwritten.
local function read_start(source)
  local start, own = nil, {}
  for _, record in ipairs(source.records) do
    if record.event == "join" then
      start = start or { name = source.name, time = record.time + source.offset,
        founder = record.by ~= source.name and record.by or nil }
      own[record.address or ""] = true
    end
    own[record.id or ""] = true
  end
  for _, kind in ipairs(source.incomplete) do
    if kind == "view" then return nil end
  end
  return start, own
end

--- Lists when the records of each source begin, earliest first.
---@param sources TimelineSource[]
---@return TimelineStart[]
function restarts.find(sources)
  local starts, by_name, own_by_name, has_address = {}, {}, {}, {}
  for _, source in ipairs(sources) do
    local start, own = read_start(source)
    starts[#starts + 1], by_name[source.name], own_by_name[source.name] = start, start, own
    for _, record in ipairs(source.records) do
      if record.address then has_address[source.name] = true end
    end
  end
  for _, source in ipairs(sources) do
    for _, record in ipairs(source.records) do
      local start = record.event == "departure" and by_name[record.peer]
      local own = start and own_by_name[record.peer] or {}
      if start and record.address and has_address[record.peer] then
        start.is_restart = start.is_restart or not own[record.address]
      elseif start then -- The records of release 0.4 have no addresses.
        start.is_restart = start.is_restart or own[record.id]
          or record.time + source.offset < start.time
      end
    end
  end
  table.sort(starts, function(a, b)
    if a.time ~= b.time then return a.time < b.time end
    return a.name < b.name
  end)
  return starts
end

return restarts
