-- The format of history files. A file has one JSON object per line, and each operation has a record
-- for its invocation, so that one which a crash interrupts is not missing:
--
--     {"time":1200,"type":"invoke","id":7,"client":"ann","op":"read","key":"x"}
--     {"time":1850,"type":"ok","id":7,"result":3}
--
-- A record is torn if only its beginning was written. The next may follow on the same line.

local fs = require "neap.base.fs"
local json = require "neap.base.json"
local keys = require "neap.base.keys"
local suggest = require "neap.base.suggest"
local values = require "neap.debug.linearizability.values"

local file = {}

-- In the order of writing. The first ones say the most about a torn record.
local FIELDS = { "time", "type", "id", "client", "op", "key", "value", "expect", "result" }
local IS_FIELD = keys.set(FIELDS)
local IS_TYPE = keys.set { "invoke", "ok", "fail", "unknown" }

--- Formats a record.
---@param event table
---@return string line without a newline
---@return boolean is_exact whether reading it gives the same values
function file.format(event)
  local parts = {}
  for _, name in ipairs(FIELDS) do
    if event[name] ~= nil then
      local text = json.encode(values.normalize(event[name]))
      table.insert(parts, ('"%s":%s'):format(name, text))
    end
  end
  local line = "{" .. table.concat(parts, ",") .. "}"
  return line, values.is_equal(json.decode(line), event)
end

-- Appends the records of a line to a list, as { fields, is_torn }. Returns a problem or nil.
local function split_line(line, records)
  if not line:find "^%s*{" then return "expected a JSON object" end
  local whole, problem, partial = json.decode(line)
  for at in (whole and "" or line):gmatch "(){" do
    local head, tail = line:sub(1, at - 1), line:sub(at)
    local fields, _, torn_fields = json.decode(tail)
    fields = fields or torn_fields
    -- If the line can be one torn record, an object in it may also be one of its values.
    if fields and head:find "%S" and (not partial or fields.time and IS_TYPE[fields.type]) then
      return split_line(head, records) or split_line(tail, records)
    end
  end
  if not whole and not partial then return problem end
  table.insert(records, { fields = whole or partial, is_torn = not whole })
end

-- Checks the fields that are present. Returns a problem or nil.
local function check_fields(event)
  local unknown = keys.unknown(event, IS_FIELD)
  if unknown then
    return ("unknown field '%s'%s"):format(unknown, suggest.choices(unknown, FIELDS))
  end
  if event.time ~= nil and not values.is_number(event.time) then
    return "'time' must be a number"
  end
  if event.type ~= nil and not IS_TYPE[event.type] then
    return "'type' must be invoke, ok, fail or unknown, got " .. json.encode(event.type)
  end
  for _, name in ipairs { "id", "client" } do
    if type(event[name]) == "table" or type(event[name]) == "boolean" then
      return ("'%s' must be a string or a number"):format(name)
    end
  end
end

-- Validates a whole record, and links a completion to its invocation. Returns a problem or nil.
local function link_event(event, open)
  local id = values.normalize(event.id or event.client)
  if not event.time then return "'time' is missing" end
  if not event.type then return "'type' is missing" end
  if not id then return "expected an 'id' or a 'client'" end
  if event.result ~= nil and event.type ~= "ok" then return "only the type 'ok' has a 'result'" end
  if event.type == "invoke" then
    if type(event.op) ~= "string" then return "'op' must be a string" end
    open[id] = event
    return nil
  end
  local invocation = open[id]
  if not invocation then return ("'%s' has no open operation"):format(id) end
  if values.is_less(event.time, invocation.time) then
    return "the operation ends before it starts"
  end
  for _, name in ipairs { "client", "op", "key", "value", "expect" } do
    if event[name] ~= nil and not values.is_equal(event[name], invocation[name]) then
      return ("'%s' differs from the invocation at %s%s"):format(name, invocation.location,
        name == "value" and "; the result must be in 'result'" or "")
    end
  end
  event.invocation, open[id] = invocation, nil
end

--- Reads a file. Each record gets its `location`.
---@param path string
---@param events table[] receives the whole records, with `index` and a completion's `invocation`
---@param torn table[] receives what is left of the others, with the file's `previous` whole record
---@return string? problem
function file.read(path, events, torn)
  local text, problem = fs.read_text(path)
  if not text then return problem end
  local open, number, previous = {}, 0, nil
  for line in text:gmatch "([^\n]*)\n?" do
    number = number + 1
    local records, location = {}, ("%s:%d"):format(path, number)
    problem = line:find "%S" and split_line(line:match "^.*%S", records)
    for _, record in ipairs(records) do
      local event = record.fields
      problem = problem or check_fields(event) or not record.is_torn and link_event(event, open)
      event.location = location
      if record.is_torn then
        local id = values.normalize(event.id or event.client)
        -- Its completion must not be taken for that of an earlier operation.
        if event.type == "invoke" and id then open[id] = nil end
        event.previous = previous
        table.insert(torn, event)
      else
        table.insert(events, event)
        event.index, previous = #events, event
      end
    end
    if problem then return ("%s: %s"):format(location, problem) end
  end
end

return file
