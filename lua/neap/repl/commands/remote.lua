-- REPL commands that inspect and compare any members of the group: on, all, use, diff and effect.
--
-- A query is a function that runs in this process. For a local member it receives the channel. For
-- a member in another process it receives a read-only proxy (neap.debug.remote) that fetches values
-- over the network. A member that does not respond in time produces an error result.
-- Users give only paths: their functions could return a value of this process as another member's.

local Options = require "neap.base.options"
local agreement = require "neap.repl.agreement"
local argument = require "neap.base.argument"
local errors = require "neap.base.errors"
local exposed = require "neap.channel.exposed"
local format = require "neap.base.format"
local inquiry = require "neap.channel.inquiry"
local inspector = require "neap.debug.remote"
local group_in_effect = require("neap.repl.members").group_in_effect
local groups = require "neap.repl.groups"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local public = require "neap.base.public"
local quantity = require "neap.base.quantity"
local readonly = require "neap.repl.readonly"
local show = require "neap.repl.show"
local suggest = require "neap.base.suggest"
local task = require "neap.repl.task"
local to_text = require "neap.base.to_text"

local remote = { title = "Query the group" }

local COLUMNS = 6 -- With more members than this, diff prints one line per value instead of columns.
local PATH_IS_READONLY = "paths given to on() and all() are read-only"

remote.usage = {
  { "on", "on(\"bob\", \"nakack.sent\")", "read a value of one member, even a remote one; other "
    .. "paths are \"view.id\", \"stack.layers\", \"nakack:windows()\" and \"why\"" },
  { "all", "all \"view.id\"",
    "like on(), for every member; waits up to 2s, and compares the values of channel:expose" },
  { "use", "use \"bob\"", "make any member the default for whatever only reads, and list what it "
    .. "exposes; use() goes back", example = "use \"bob\"; use()" },
  { "use", "use \"chat\"", "choose one of several groups; without that, commands that read cover "
    .. "all, and changes are refused; use() goes back", example = "use \"chat\"; use()" },
  { "diff", "diff(ann, bob)", "compare parameters, layers, views and wire versions" },
  { "diff", "diff \"tuned.lua\"", "list what apply would change; diff(ann, FILE) for one member",
    example = "diff \"./stacks/lossy.lua\"" },
  { "effect", "effect(bob)", "compare traffic, memory and latency before and after the latest "
    .. "change; effect(bob, 2) is for the second entry of journal(bob)",
    example = "bob.stable.interval = \"5s\"; effect(bob)" },
  { "effect", "effect { all = true }", "the same for the whole group",
    example = "stable.interval = \"5s\"; effect { all = true }" },
}

-- ---- Running queries ----------------------------------------------------------------------------

local function raise_not_member(value)
  errors.raise("expected a member or its name, got %s; see status()", type(value))
end

-- Reads the index in brackets at the start of `text`. Returns it and the rest of the text, or nil.
local function parse_index(text)
  local masked = text:gsub("\\.", "__")
  local after = masked:match '^%["[^"]*"%]()' or masked:match "^%['[^']*'%]()"
    or masked:match "^%[%-?[%d.]+%]()" or masked:match "^%[true%]()" or masked:match "^%[false%]()"
  local literal = after and load("return " .. text:sub(2, after - 2))
  if literal then return literal(), text:sub(after) end
end

-- Splits a path such as "nakack.sent", "view().members[1]" or 'stock["green tea"]' into its keys.
-- Raises an error for anything else.
local function parse_path(command, path)
  local steps, rest = {}, type(path) == "string" and "." .. path
  while rest and rest ~= "" do
    local key, after = rest:match "^[.:]([%w_]+)(.*)"
    if key then
      key, rest = key:find "^%d+$" and tonumber(key) or key, after:gsub("^%(%)", "")
    else
      key, rest = parse_index(rest)
    end
    steps[#steps + 1] = key
  end
  if rest then return steps end
  errors.raise("%s: expected a path, as in %s(%s\"nakack.sent\"), got %s; code cannot be run at "
    .. "another member", command, command, command == "on" and "\"bob\", " or "",
    argument.describe(path))
end

-- Converts a path to a query, and also returns its steps and a table. If the path is that of an
-- exposed value, the query puts the whole reading into that table, by the member's name. Methods
-- along the path are called without arguments.
local function to_query(session, command, path)
  local steps, readings = parse_path(command, path), {}
  local function prefix(count) return exposed.format_path { unpack(steps, 1, count) } end
  local default = session.member()
  return function(member, name)
    local channel = introspect.is_channel(member) and member or default
    if path == "why" and channel == member then -- Only a proxy has that method.
      return inspector.answer(member, path)
    elseif inspector.means_exposed(channel, member, steps[1]) then
      readings[name] = inspector.read_exposed(member, steps)
      return readings[name].value
    end
    local value = readonly.wrap(member, PATH_IS_READONLY)
    for index, step in ipairs(steps) do
      if type(value) ~= "table" then
        errors.raise("%s: cannot read '%s': %s is %s", member.name, path, prefix(index - 1),
          tostring(value))
      end
      local next_value = value[step]
      if next_value == nil then
        errors.raise("%s has no %s '%s'", member.name, index == 1 and "layer" or "value",
          prefix(index))
      end
      if type(next_value) == "function" then next_value = next_value(value) end
      value = next_value
    end
    return value
  end, steps, readings
end

-- Returns the validated `timeout` option, or the default.
local function timeout_of(options)
  local timeout = Options.check("remote inspection", options, { timeout = "any" }).timeout
    or inquiry.TIMEOUT
  quantity.ns(timeout) -- Raises an error if the duration is invalid.
  return timeout
end

-- Evaluates f(member, name) for each member, querying remote members concurrently. Returns an
-- InquiryResult for each. May yield.
local function gather(session, names, f, timeout)
  local results, remotes, positions, world = {}, {}, {}, session.world
  for index, name in ipairs(names) do
    if session.is_remote(name) then
      table.insert(remotes, name)
      table.insert(positions, index)
    else
      local channel = session.member(name)
      results[index] = inquiry.attempt(name, function() return (f(channel, name)) end)
    end
  end
  if not remotes[1] then return results end
  world:check_can_wait "a remote query"
  local channel = session.member()
  local done, replies, coroutines = inquiry.each(world, remotes, function(name)
    return (f(inspector.member(channel, name, { timeout = timeout }), name))
  end)
  for _, co in ipairs(coroutines) do session.guard_coroutine(co) end
  session.enter_foreground()
  world:wait(done, quantity.limit(timeout) * 2)
  for index, result in ipairs(replies) do
    if result.code == "timeout" then result.detail = "timed out after " .. tostring(timeout) end
    results[positions[index]] = result
  end
  return results
end

-- ---- on and all ---------------------------------------------------------------------------------

-- Returns the value of the query `f` for one member, or nil and an error.
local function query_one(session, target, f, options)
  local name = introspect.name_of(target)
  if name == nil then raise_not_member(target) end
  local result = gather(session, { name }, f, timeout_of(options))[1]
  if result.code then return nil, result.detail end
  return result.value
end

--- Implements the command `on`. Returns the value at `path` for one member, or nil and an error.
function remote.on(session, target, path, options)
  return query_one(session, target, to_query(session, "on", path), options)
end

--- Makes a read-only command about one member work at any. Without a member, it concerns the one
--- that `use` has chosen. A member in another process runs it itself; see inspector.run.
---@param session ReplSession
---@param name string
---@param f fun(member: any, argument: any): any the command for a member of this process
---@return function command
function remote.at_member(session, name, f)
  return function(...)
    public.check_count(name, debug.getinfo(f, "u").nparams, ...)
    local member, value = ...
    if member == nil and session.used then
      member = session.used
      local is_closed = not session.is_remote(member) and not session.member(member):is_open()
      if is_closed and not name:find "^why" then errors.raise("%s is closed", member) end
    end
    if not session.is_remote(member) then return f(member, value) end
    return query_one(session, member, function(proxy) return inspector.run(proxy, name, value) end)
  end
end

--- Returns the names that a member exposes, and a text that lists them or says why it cannot.
--- May yield.
---@param session ReplSession
---@param name string
---@return string[] names
---@return string text
function remote.list_exposed(session, name)
  local channel = session.members[name]
  if not channel then session.enter_foreground() end
  local ok, names = pcall(inspector.exposed_names,
    channel or inspector.member(session.member(), name))
  if not ok then return {}, "cannot list its exposed values: " .. errors.first_line(names) end
  return names, "exposes " .. (names[1] and table.concat(names, ", ") or "nothing")
end

local function use_group(session, group)
  local known = session.groups()
  if not keys.set(known)[group] then
    errors.raise("unknown group '%s'%s", group, suggest.choices(group, known))
  end
  session.group, session.used, session.used_names = group, nil, {}
  session.names()
  return "using group " .. format.printable(group)
end

local function use_member(session, member)
  local name = session.is_remote(member) and member or session.member(member).name
  local names, text = remote.list_exposed(session, name)
  session.group = group_in_effect(session)
  session.used, session.used_names = name, names
  return ("using %s; %s"):format(name, text)
end

local function use(session, target)
  if target == nil then
    session.group, session.used, session.used_names = session.used and session.group, nil, {}
    session.names()
    return
  elseif public.is_plain(target) then
    local group = Options.check("use", target, { group = "string" }).group
    return use_group(session, argument.typed("use", "option 'group'", group, "string"))
  end
  -- A member may have the name of a group. That is meant only while there is a group to choose.
  local is_member = session.is_member(target) and not groups.of(session)[2]
  if keys.set(session.groups())[target] and not is_member then return use_group(session, target) end
  return groups.within(session, groups.only(session, "use", target), use_member, session, target)
end

local function all_names(session)
  local list, seen = {}, {}
  local function add(name)
    if not seen[name] then list[#list + 1] = name end
    seen[name] = true
  end
  for _, name in ipairs(session.names()) do add(name) end
  for _, name in ipairs(session.view_members()) do add(name) end
  return list
end

-- Converts one member's query result to the cells of its row in the output of all(). A plain table
-- gives one cell per field; any other value gives a single cell.
local function cells(result)
  if result.code then return { error = result.detail } end
  if not public.is_plain(result.value) then return { value = result.value } end
  local fields = {}
  for key, value in keys.each(result.value) do -- any order: only copies the fields
    local plain = type(value) ~= "table" and value or show.value(value):gsub("\n *", " ")
    if key ~= "name" then fields[to_text(key)] = plain end
  end
  return fields
end

-- Formats a result of all() whose values have several lines, and so do not fit in a column.
local function format_blocks(list)
  local lines = {}
  for _, row in ipairs(list) do
    lines[#lines + 1] = row.name .. ":"
    for line in (to_text(row.value or "") .. (row.error or "")):gmatch "[^\n]+" do
      lines[#lines + 1] = "  " .. show.body(line)
    end
  end
  return table.concat(lines, "\n")
end

-- Returns the result of all() for an exposed value, or nil if no member has read one.
local function compare_exposed(steps, readings, results)
  local list, members, failures = {}, {}, {}
  for index, result in ipairs(results) do
    local name, reading = result.member, readings[result.member]
    if reading then
      list[index] = { name = name, value = reading.value, is_cut = reading.is_cut }
      table.insert(members, list[index])
    else
      list[index] = { name = name, error = result.detail or "a layer has that name" }
      table.insert(failures, name .. ": " .. list[index].error)
    end
  end
  if not members[1] then return nil end
  local lines = agreement(steps, members)
  for _, line in ipairs(failures) do table.insert(lines, line) end
  return setmetatable(list, { __tostring = function() return table.concat(lines, "\n") end })
end

local function all(session, path, options)
  local query, steps, readings = to_query(session, "all", path)
  local results = gather(session, all_names(session), query, timeout_of(options))
  local comparison = compare_exposed(steps, readings, results)
  if comparison then return comparison end
  local list, known, has_lines = {}, {}, false
  for index, result in ipairs(results) do
    list[index] = cells(result)
    has_lines = has_lines or to_text(list[index].value):find "\n"
    for key in keys.each(list[index]) do known[key] = true end -- any order: builds a set
    list[index].name = result.member
  end
  for _, fields in ipairs(list) do
    for key in keys.each(known) do -- any order: fills in missing cells
      if fields[key] == nil then fields[key] = "" end
    end
  end
  return has_lines and setmetatable(list, { __tostring = format_blocks }) or list
end

-- ---- diff ---------------------------------------------------------------------------------------

-- Returns a member's `layers`, the set of them as `has`, and as `values` its parameters and view,
-- as strings keyed by name.
local function properties(session, member)
  member = session.unwrap(member)
  local is_remote = member.params ~= nil
  if not is_remote and introspect.is_closed(member) then
    errors.raise("%s is closed", member.name)
  end
  local params = is_remote and member:params() or inspector.answer(member, "params")
  local results, view = keys.copy(params), member:view()
  results["(view)"] = view and ("%s { %s }"):format(view.id, format.names(view.members)) or "none"
  local layers = member.stack:layers()
  return { values = results, layers = layers, has = keys.set(layers) }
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
---@return table[] results each an InquiryResult with `text`, for the value or the failure.
---  The list's `is_uniform` is true if all have the same value.
function remote.read(session, layer, name)
  local function read(member) return member.stack[layer][name] end
  local results = gather(session, open_names(session), read, inquiry.TIMEOUT)
  results.is_uniform = true
  for _, result in ipairs(results) do
    result.text = result.code and "(" .. result.detail .. ")" or show.value(result.value)
    if result.code or to_text(result.value) ~= to_text(results[1].value) then
      results.is_uniform = false
    end
  end
  return results
end

-- Appends a row to the output of diff() for each distinct value in `row`, which has one property of
-- the members. The new row lists the members that have that value.
local function add_by_value(results, row, names)
  local key, values, holders = row.name, {}, {}
  for _, name in ipairs(names) do
    local value = row[name]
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

-- Returns a line such as "dee lacks mfc", which names the smaller side, or nil if all have `layer`.
local function describe_presence(layer, names, members)
  local having, lacking = {}, {}
  for index, name in ipairs(names) do
    table.insert(members[index].has[layer] and having or lacking, name)
  end
  if #having <= #lacking then
    return format.names(having) .. (having[2] and " have " or " has ") .. layer
  end
  return lacking[1] and format.names(lacking) .. (lacking[2] and " lack " or " lacks ") .. layer
end

-- Returns a line for each layer that only some members have. Gives each member the order of the
-- remaining layers as a value.
local function compare_layers(names, members)
  local lines = {}
  for _, member in ipairs(members) do
    local common = {}
    for _, layer in ipairs(member.layers) do
      local line = describe_presence(layer, names, members)
      if line then lines[line] = true else table.insert(common, layer) end
    end
    member.values["(order)"] = table.concat(common, " ")
  end
  return keys.sorted(lines)
end

-- Returns the row of diff() for the value `key`, if that differs among the members that have its
-- layer.
local function differing_row(key, names, members)
  local row, distinct, layer = { name = key }, {}, key:match "^[%w_]+"
  for index, member in ipairs(members) do
    local value = member.values[key] or ""
    row[names[index]] = value
    if not layer or member.has[layer] then distinct[value] = true end
  end
  return next(distinct, (next(distinct))) and row
end

local function is_file(value)
  return type(value) == "string" and (value:find "%.lua$" or value:find "^%.*/")
end

local function diff(session, ...)
  local first, second, third = ...
  if is_file(first) or is_file(second) then
    public.check_count("diff", is_file(second) and 3 or 2, ...)
  end
  if is_file(second) and session.is_remote(first) then
    return session.member().stack:diff(second, third or { members = { first } })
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
  local names, members = {}, {}
  for index = 1, select("#", ...) do
    local target = select(index, ...)
    if target == nil then raise_not_member(target) end
    names[index] = introspect.name_of(target)
  end
  if #names == 0 then names = open_names(session) end
  if #names == 1 and names[1] ~= session.used then names[2] = session.used end
  if #names == 1 then errors.raise("diff: expected at least two members, as in diff(ann, bob)") end
  local function compared(member) return properties(session, member) end
  local failures, keys_seen = {}, {}
  for index, result in ipairs(gather(session, names, compared, inquiry.TIMEOUT)) do
    if result.code then table.insert(failures, result.member .. ": " .. result.detail) end
    members[index] = result.value
  end
  if failures[1] then return nil, table.concat(failures, "; ") end
  local lines, results = compare_layers(names, members), {}
  for _, member in ipairs(members) do
    for key in keys.each(member.values) do keys_seen[key] = true end -- any order: sorted below
  end
  for _, key in ipairs(keys.sorted(keys_seen)) do
    local row = differing_row(key, names, members)
    if row and #names > COLUMNS then
      add_by_value(results, row, names)
    elseif row then
      results[#results + 1] = row
    end
  end
  if results[1] then table.insert(lines, show.value(results)) end
  if not lines[1] then return "no differences" end
  return setmetatable(results, { __tostring = function() return table.concat(lines, "\n") end })
end

-- ---- effect -------------------------------------------------------------------------------------

local function is_options(value) return public.is_plain(value) and not rawget(value, "by") end

-- Takes the arguments of stack:effect, or a member and the options.
local function group_effect(session, n, options)
  local is_member = introspect.is_channel(n) or session.is_member(n)
  local stack = session.member(is_member and not session.is_remote(n) and n or nil).stack
  if is_member then n = nil end
  local function run() return { stack:effect(n, options) } end
  return unpack(task.run(session, "effect", run), 1, 3)
end

local function effect(session, target, n)
  if is_options(target) or is_options(n) then return group_effect(session, target, n) end
  if type(target) == "number" or type(target) == "table" and rawget(target, "by") then
    public.check_count("effect", 1, target, n)
    target, n = nil, target
  end
  return query_one(session, target or session.used or session.member(), function(member)
    local result, _, detail = member.stack:effect(n)
    return result or errors.raise("%s", detail)
  end)
end

--- Defines the REPL commands on, all, use, diff and effect by calling `define(name, f)` for each.
function remote.register(session, define)
  define("on", function(target, path, options) return remote.on(session, target, path, options) end)
  define("all", function(path, options) return all(session, path, options) end)
  define("use", function(member) return use(session, member) end)
  define("effect", function(target, n) return effect(session, target, n) end)
  define("diff", function(...) return diff(session, ...) end)
end

return remote
