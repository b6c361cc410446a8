-- remote: the same looks at other members of a group, and what members differ in.
--
-- Members that are here (simulated, or of this process) are looked at directly.  Others are asked,
-- by lua/neap/debug/remote.lua: the function runs here, with a member that is read like a channel.  Nothing
-- is changed, and who does not answer in time is a row that says so.

local Options = require "neap.base.options"
local errors = require "neap.base.errors"
local format = require "neap.base.format"
local quantity = require "neap.base.quantity"
local look = require "neap.debug.remote"
local reading = require "neap.repl.readonly"
local show = require "neap.repl.show"
local suggest = require "neap.base.suggest"

local remote = { title = "Look at others" }

local TIMEOUT = "2s"
local COLUMNS = 6 -- members that diff puts side by side; of more, values that it lists

remote.rows = {
  { "on", "on(\"bob\", function(m) return m.nakack.sent end)",
    "what bob says; on(\"bob\", \"nakack.sent\") is the same" },
  { "all", "all(function(m) return m:view().id end)",
    "what everybody says; who does not answer in 2s is a row, too" },
  { "diff", "diff(ann, bob)", "parameters, layers, views and wire versions that differ" },
}

-- ---- who is asked -------------------------------------------------------------------------------

-- A channel of this session, or nil and the channel that can ask for it.
local function local_one(session, who)
  if type(who) == "table" and who.stack then return who end
  if type(who) ~= "string" then errors.raise("that is no member; members() lists them") end
  if session.members[who] then return session.members[who] end
  local first = session.member()
  local view = first:view()
  for _, name in ipairs(view and view.members or {}) do
    if name == who then return nil, first end
  end
  errors.raise("nobody is called '%s'%s", who, suggest.nearest(who, view and view.members
    or session.names()))
end

-- A path as a function: "nakack.sent", "stack.stable.interval", "view".
local function reader(f)
  if type(f) == "function" then return f end
  if type(f) ~= "string" then
    errors.raise("what is to be looked at is a function or a path such as \"nakack.sent\"")
  end
  local steps = {}
  for step in f:gmatch "[%w_]+" do steps[#steps + 1] = step end
  return function(member)
    local value = member
    for index, step in ipairs(steps) do
      if type(value) ~= "table" then
        errors.raise("%s has no %s: %s is %s", member.name, f, table.concat(steps, ".", 1,
          index - 1), tostring(value))
      end
      local next_value = value[step]
      if type(next_value) == "function" then next_value = next_value(value) end
      value = next_value
    end
    return value
  end
end

local function short(problem)
  return (tostring(problem):gsub("^[^\n:]*:%d+: ", ""):gsub("^%?: ", ""):match "^[^\n]*")
end

-- The time that others have.
local function limit_of(options)
  local timeout = Options.check("remote inspection", options, { timeout = "any" }).timeout
    or TIMEOUT
  quantity.ns(timeout) -- It raises what is none.
  return timeout
end

-- Runs every job, those of members elsewhere at the same time: rows { name, ok, value }.
local function gather(session, names, f, timeout)
  local is_path = type(f) == "string"
  f = reader(f)
  local rows, open, world = {}, 0, session.world
  local done = world:waiter()
  for index, name in ipairs(names) do
    local row = { name = name }
    rows[index] = row
    local channel, asker = local_one(session, name)
    if channel then
      row.ok, row.value = pcall(f, is_path and reading.lent(channel) or session.lent(channel))
      if not row.ok and not session.reading then row.value = reading.kept_out(row.value) end
    else
      open = open + 1
      local co = world:spawn(function()
        row.ok, row.value = pcall(f, look.member(asker, name, { timeout = timeout }))
        open = open - 1
        if open == 0 then done.wake() end
      end)
      session.watch(co)
    end
  end
  if open > 0 and world.driving then -- Somebody else drives: a script, or the process attached to.
    world:wait(done, tonumber(quantity.ns(timeout)) * 2)
  elseif open > 0 then
    session.ask(function()
      local limit = world:now() + tonumber(quantity.ns(timeout)) * 2
      world:drive(limit, false, function() return open == 0 end)
    end)
  end
  for _, row in ipairs(rows) do
    if row.ok == nil then row.ok, row.value = false, "no answer in " .. tostring(timeout) end
  end
  return rows
end

-- ---- one, all -----------------------------------------------------------------------------------

local function on(session, who, f, options)
  local name = type(who) == "table" and who.name or who
  if name == nil then errors.raise("that is no member; members() lists them") end
  local row = gather(session, { name }, f, limit_of(options))[1]
  if row.ok then return row.value end
  return nil, short(row.value)
end

local function everybody(session)
  local list, seen = {}, {}
  local function learn(name)
    if not seen[name] then list[#list + 1] = name end
    seen[name] = true
  end
  for _, name in ipairs(session.names()) do learn(name) end
  if session.sim then return list end
  local view = list[1] and session.member():view()
  for _, name in ipairs(view and view.members or {}) do learn(name) end
  return list
end

-- One row of columns: a plain value, or what a table holds; every row with the same names.
local function cells(row)
  if not row.ok then return { problem = short(row.value) } end
  if type(row.value) ~= "table" or getmetatable(row.value) then return { value = row.value } end
  local fields = {}
  for key, value in pairs(row.value) do -- any order: it is a table
    local plain = type(value) ~= "table" and value or show.value(value)
    if key ~= "name" then fields[tostring(key)] = plain end
  end
  return fields
end

local function all(session, f, options)
  local rows = gather(session, everybody(session), f, limit_of(options))
  local list, known = {}, {}
  for index, row in ipairs(rows) do
    list[index] = cells(row)
    for key in pairs(list[index]) do known[key] = true end -- any order: a set
    list[index].name = row.name
  end
  for _, fields in ipairs(list) do
    for key in pairs(known) do -- any order: each is filled
      if fields[key] == nil then fields[key] = "" end
    end
  end
  return list
end

-- ---- differences --------------------------------------------------------------------------------

-- What is compared: text by name.
local function facts(session, member)
  local rows = {}
  member = session.raw(member)
  local elsewhere = member.params ~= nil
  if not elsewhere and not member:is_open() then errors.raise("%s is closed", member.name) end
  local params = elsewhere and member:params() or look.answer(member, "params")
  for name, value in pairs(params) do rows[name] = value end -- any order: it is a table
  local view = member:view()
  rows["(layers)"] = table.concat(member.stack:layers(), " ")
  rows["(view)"] = view and ("%s { %s }"):format(view.id, format.names(view.members)) or "none"
  return rows
end

-- Who can differ: a member that is gone has no parameters left.
local function alive(session)
  local names = {}
  for _, name in ipairs(everybody(session)) do
    local channel = session.members[name]
    if not channel or channel:is_open() then names[#names + 1] = name end
  end
  return names
end

-- Of many members: a row for each value, with who has it.
local function add_by_value(rows, key, names, lists)
  local values, holders = {}, {}
  for index, name in ipairs(names) do
    local value = lists[index][key] or ""
    if not holders[value] then values[#values + 1], holders[value] = value, {} end
    table.insert(holders[value], name)
  end
  for _, value in ipairs { unpack(values, 1, COLUMNS) } do
    rows[#rows + 1] = { name = key, value = value, who = format.names(holders[value]) }
  end
  if #values <= COLUMNS then return end
  rows[#rows + 1] = { name = key, value = ("(%d more values)"):format(#values - COLUMNS), who = "" }
end

local function diff(session, ...)
  local names, lists = {}, {}
  for index = 1, select("#", ...) do
    local who = select(index, ...)
    if who == nil then errors.raise("that is no member; members() lists them") end
    names[index] = type(who) == "table" and who.name or who
  end
  if #names == 0 then names = alive(session) end
  if #names == 1 then errors.raise("diff compares members: diff(ann, bob)") end
  local function compared(member) return facts(session, member) end
  local problems, keys_seen = {}, {}
  for index, row in ipairs(gather(session, names, compared, TIMEOUT)) do
    if not row.ok then problems[#problems + 1] = ("%s: %s"):format(row.name, short(row.value)) end
    lists[index] = row.ok and row.value or {}
    for key in pairs(lists[index]) do keys_seen[key] = true end -- any order: sorted below
  end
  if problems[1] then return nil, table.concat(problems, "; ") end
  local rows = {}
  for _, key in ipairs(require("neap.base.keys").sorted(keys_seen)) do
    local row, differs = { name = key }, false
    for index, name in ipairs(names) do
      row[name] = lists[index][key] or ""
      differs = differs or row[name] ~= row[names[1]]
    end
    if differs and #names > COLUMNS then
      add_by_value(rows, key, names, lists)
    elseif differs then
      rows[#rows + 1] = row
    end
  end
  return rows[1] and rows or "nothing differs"
end

function remote.add(session, word)
  word("on", function(who, f, options) return on(session, who, f, options) end)
  word("all", function(f, options) return all(session, f, options) end)
  word("diff", function(...) return diff(session, ...) end)
end

return remote
