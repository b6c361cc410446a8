-- REPL commands that inspect and compare any members of the group: on, all, diff and effect.
--
-- The user's function always runs in this process. For a local member it receives the channel. For
-- a member in another process it receives a read-only proxy (neap.debug.remote) that fetches values
-- over the network. A member that does not respond in time produces an error result.

local Options = require "neap.base.options"
local errors = require "neap.base.errors"
local format = require "neap.base.format"
local inspector = require "neap.debug.remote"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local public = require "neap.base.public"
local quantity = require "neap.base.quantity"
local readonly = require "neap.repl.readonly"
local show = require "neap.repl.show"
local suggest = require "neap.base.suggest"

local remote = { title = "Query the group" }

local TIMEOUT = "2s"
local COLUMNS = 6 -- With more members than this, diff prints one line per value instead of columns.
local PATH_IS_READONLY = "paths given to on() and all() are read-only"

remote.usage = {
  { "on", "on(\"bob\", function(m) return m.nakack.sent end)",
    "evaluate a function for one member, even a remote one; a path also works, as in "
    .. "on(\"bob\", \"nakack.sent\")" },
  { "all", "all(function(m) return m:view().id end)",
    "like on(), for every member; waits up to 2s for responses" },
  { "diff", "diff(ann, bob)", "compare parameters, layers, views and wire versions" },
  { "diff", "diff \"tuned.lua\"", "list what apply would change; diff(ann, FILE) for one member",
    example = "diff \"./stacks/lossy.lua\"" },
  { "effect", "effect(bob)", "compare traffic, memory and latency before and after the latest "
    .. "change; effect(bob, 2) is for the second entry of journal(bob)",
    example = "bob.stable.interval = \"5s\"; effect(bob)" },
}

-- ---- Running queries ----------------------------------------------------------------------------

local function raise_not_member(value)
  errors.raise("expected a member or its name, got %s; see members()", type(value))
end

-- Returns the channel of a local member. For a remote member, returns nil and the local channel
-- through which to query it.
local function locate(session, target)
  if type(target) ~= "string" then raise_not_member(target) end
  if session.members[target] then return session.members[target] end
  local first = session.member()
  local view = first:view()
  for _, name in ipairs(view and view.members or {}) do
    if name == target then return nil, first end
  end
  errors.raise("unknown member '%s'%s", target, suggest.nearest(target, view and view.members
    or session.names()))
end

-- Converts a path such as "nakack.sent" or "view" to a function of a member. Methods along the
-- path are called without arguments. A function is returned unchanged.
local function to_query(f)
  if type(f) == "function" then return f end
  if type(f) ~= "string" then
    errors.raise("expected a function or a path such as \"nakack.sent\", got %s", type(f))
  end
  local steps = {}
  for step in f:gmatch "[%w_]+" do steps[#steps + 1] = step end
  return function(member)
    local value = member
    for index, step in ipairs(steps) do
      if type(value) ~= "table" then
        errors.raise("%s: cannot read '%s': %s is %s", member.name, f, table.concat(steps, ".", 1,
          index - 1), tostring(value))
      end
      local next_value = value[tonumber(step) or step]
      if type(next_value) == "function" then next_value = next_value(value) end
      value = next_value
    end
    return value
  end
end

-- Returns the first line of an error, without the source position.
local function first_line(err)
  return (tostring(err):gsub("^[^\n:]*:%d+: ", ""):gsub("^%?: ", ""):match "^[^\n]*")
end

-- Returns the validated `timeout` option, or the default.
local function timeout_of(options)
  local timeout = Options.check("remote inspection", options, { timeout = "any" }).timeout
    or TIMEOUT
  quantity.ns(timeout) -- Raises an error if the duration is invalid.
  return timeout
end

-- Evaluates f for each member, querying remote members concurrently. Returns a list of
-- { name, ok, value }, where `value` is the error if `ok` is false. May yield.
local function gather(session, names, f, timeout)
  local is_path, is_why = type(f) == "string", f == "why"
  f = to_query(f)
  local results, remotes, world = {}, {}, session.world
  for index, name in ipairs(names) do
    local result = { name = name }
    results[index] = result
    local channel, via = locate(session, name)
    if channel and is_why then -- Unlike a proxy, a channel has no such method.
      result.ok, result.value = pcall(inspector.answer, channel, "why")
    elseif channel then
      local member = session.wrap(channel)
      if is_path and not session.readonly then member = readonly.wrap(channel, PATH_IS_READONLY) end
      result.ok, result.value = pcall(f, member)
    else
      table.insert(remotes, { result = result, via = via })
    end
  end
  local done, coroutines = world:spawn_each(remotes, function(query)
    local member = inspector.member(query.via, query.result.name, { timeout = timeout })
    query.result.ok, query.result.value = pcall(f, member)
  end)
  for _, co in ipairs(coroutines) do session.guard_coroutine(co) end
  local limit = quantity.limit(timeout) * 2
  if remotes[1] and world.driving then -- The application is already running the event loop.
    world:check_can_wait "a remote query"
    session.enter_foreground()
    world:wait(done, limit)
  elseif remotes[1] then
    session.drive(function()
      world:drive(world:now() + limit, false, function() return done.done end)
    end)
  end
  for _, result in ipairs(results) do
    if result.ok == nil then
      result.ok, result.value = false, "timed out after " .. tostring(timeout)
    end
  end
  return results
end

-- ---- on and all ---------------------------------------------------------------------------------

--- Implements the command `on`. Returns the value of `f` for one member, or nil and an error.
function remote.on(session, target, f, options)
  local name = introspect.name_of(target)
  if name == nil then raise_not_member(target) end
  local result = gather(session, { name }, f, timeout_of(options))[1]
  if result.ok then return result.value end
  return nil, first_line(result.value)
end

local function all_names(session)
  local list, seen = {}, {}
  local function add(name)
    if not seen[name] then list[#list + 1] = name end
    seen[name] = true
  end
  for _, name in ipairs(session.names()) do add(name) end
  if session.sim then return list end
  local view = list[1] and session.member():view()
  for _, name in ipairs(view and view.members or {}) do add(name) end
  return list
end

-- Converts one member's query result to the cells of its row in the output of all(). A plain table
-- gives one cell per field; any other value gives a single cell.
local function cells(result)
  if not result.ok then return { error = first_line(result.value) } end
  if not public.is_plain(result.value) then return { value = result.value } end
  local fields = {}
  for key, value in keys.each(result.value) do -- any order: only copies the fields
    local plain = type(value) ~= "table" and value or show.value(value)
    if key ~= "name" then fields[tostring(key)] = plain end
  end
  return fields
end

-- Formats the result of all "why". A diagnosis has several lines, so it does not fit in a column.
local function format_diagnoses(list)
  local lines = {}
  for _, row in ipairs(list) do
    lines[#lines + 1] = row.name .. ":"
    for line in (tostring(row.value or "") .. (row.error or "")):gmatch "[^\n]+" do
      lines[#lines + 1] = "  " .. show.body(line)
    end
  end
  return table.concat(lines, "\n")
end

local function all(session, f, options)
  local results = gather(session, all_names(session), f, timeout_of(options))
  local list, known = {}, {}
  for index, result in ipairs(results) do
    list[index] = cells(result)
    for key in keys.each(list[index]) do known[key] = true end -- any order: builds a set
    list[index].name = result.name
  end
  for _, fields in ipairs(list) do
    for key in keys.each(known) do -- any order: fills in missing cells
      if fields[key] == nil then fields[key] = "" end
    end
  end
  return f == "why" and setmetatable(list, { __tostring = format_diagnoses }) or list
end

-- ---- diff ---------------------------------------------------------------------------------------

-- Returns a member's parameters, layer list and view as strings keyed by name, for diff().
local function properties(session, member)
  local results = {}
  member = session.unwrap(member)
  local is_remote = member.params ~= nil
  if not is_remote and introspect.is_closed(member) then
    errors.raise("%s is closed", member.name)
  end
  local params = is_remote and member:params() or inspector.answer(member, "params")
  for name, value in keys.each(params) do results[name] = value end -- any order: copies keys
  local view = member:view()
  results["(layers)"] = table.concat(member.stack:layers(), " ")
  results["(view)"] = view and ("%s { %s }"):format(view.id, format.names(view.members)) or "none"
  return results
end

-- Returns the names of all members except closed ones, whose parameters cannot be read.
local function open_names(session)
  local names = {}
  for _, name in ipairs(all_names(session)) do
    local channel = session.members[name]
    if not channel or not introspect.is_closed(channel) then names[#names + 1] = name end
  end
  return names
end

--- Reads an attribute at each open member, local or remote. May yield.
---@return table[] results each with `name`, `ok`, `value`, and `text` for the value or the error.
---  The list's `is_uniform` is true if all have the same value.
function remote.read(session, layer, name)
  local function read(member) return member.stack[layer][name] end
  local results = gather(session, open_names(session), read, TIMEOUT)
  results.is_uniform = true
  for _, result in ipairs(results) do
    result.text = result.ok and show.value(result.value) or "(" .. first_line(result.value) .. ")"
    if not result.ok or tostring(result.value) ~= tostring(results[1].value) then
      results.is_uniform = false
    end
  end
  return results
end

-- Appends a row to the output of diff() for each distinct value of the property `key`. The row
-- lists the members that have that value.
local function add_by_value(results, key, names, lists)
  local values, holders = {}, {}
  for index, name in ipairs(names) do
    local value = lists[index][key] or ""
    if not holders[value] then values[#values + 1], holders[value] = value, {} end
    table.insert(holders[value], name)
  end
  for _, value in ipairs { unpack(values, 1, COLUMNS) } do
    results[#results + 1] = { name = key, value = value, who = format.names(holders[value]) }
  end
  if #values <= COLUMNS then return end
  local omitted = ("(%d more values)"):format(#values - COLUMNS)
  results[#results + 1] = { name = key, value = omitted, who = "" }
end

-- Replaces the layers that have the same neighbors at all members by "...", so that the differences
-- fit into a column.
local function shorten_layers(lists)
  local function is_common(pair)
    for _, list in ipairs(lists) do
      if not ("^ %s $"):format(list["(layers)"]):find(pair, 1, true) then return false end
    end
    return true
  end
  local texts = {}
  for index, list in ipairs(lists) do
    local layers, kept = {}, {}
    for name in list["(layers)"]:gmatch "%S+" do layers[#layers + 1] = name end
    for i, name in ipairs(layers) do
      local above = layers[i - 1] and " " .. layers[i - 1] or "^"
      local below = layers[i + 1] and layers[i + 1] .. " " or "$"
      local word = is_common(("%s %s %s"):format(above, name, below)) and "..." or name
      if word ~= kept[#kept] then kept[#kept + 1] = word end
    end
    texts[index] = table.concat(kept, " ")
  end
  for index, list in ipairs(lists) do list["(layers)"] = texts[index] end
end

local function is_file(value)
  return type(value) == "string" and (value:find "%.lua$" or value:find "^%.*/")
end

local function diff(session, ...)
  local first, second, third = ...
  if is_file(first) or is_file(second) then
    public.check_count("diff", is_file(second) and 3 or 2, ...)
  end
  if is_file(second) then return session.member(first).stack:diff(second, third) end
  if is_file(first) and session.sim and not second
    and not introspect.has_membership(session.member()) then
    local lines = {}
    for index, name in ipairs(open_names(session)) do
      local text = tostring(session.member(name).stack:diff(first))
      lines[index] = text:gsub("[^\n]+", function(line) return name .. ": " .. line end)
    end
    return table.concat(lines, "\n")
  elseif is_file(first) then
    return session.member().stack:diff(first, second or { all = true })
  end
  local names, lists = {}, {}
  for index = 1, select("#", ...) do
    local target = select(index, ...)
    if target == nil then raise_not_member(target) end
    names[index] = introspect.name_of(target)
  end
  if #names == 0 then names = open_names(session) end
  if #names == 1 then errors.raise("diff: expected at least two members, as in diff(ann, bob)") end
  local function compared(member) return properties(session, member) end
  local failures, keys_seen = {}, {}
  for index, result in ipairs(gather(session, names, compared, TIMEOUT)) do
    if not result.ok then
      failures[#failures + 1] = ("%s: %s"):format(result.name, first_line(result.value))
    end
    lists[index] = result.ok and result.value or {}
    for key in keys.each(lists[index]) do keys_seen[key] = true end -- any order: sorted below
  end
  if failures[1] then return nil, table.concat(failures, "; ") end
  shorten_layers(lists)
  local results = {}
  for _, key in ipairs(keys.sorted(keys_seen)) do
    local result, differs = { name = key }, false
    for index, name in ipairs(names) do
      result[name] = lists[index][key] or ""
      differs = differs or result[name] ~= result[names[1]]
    end
    if differs and #names > COLUMNS then
      add_by_value(results, key, names, lists)
    elseif differs then
      results[#results + 1] = result
    end
  end
  return results[1] and results or "no differences"
end

-- ---- effect -------------------------------------------------------------------------------------

local function effect(session, target, n)
  if type(target) == "number" or type(target) == "table" and rawget(target, "by") then
    public.check_count("effect", 1, target, n)
    target, n = nil, target
  end
  return remote.on(session, target or session.member(), function(member)
    local result, _, detail = member.stack:effect(n)
    return result or errors.raise("%s", detail)
  end)
end

--- Defines the REPL commands on, all, diff and effect by calling `define(name, f)` for each.
function remote.register(session, define)
  define("on", function(target, f, options) return remote.on(session, target, f, options) end)
  define("all", function(f, options) return all(session, f, options) end)
  define("effect", function(target, n) return effect(session, target, n) end)
  define("diff", function(...) return diff(session, ...) end)
end

return remote
