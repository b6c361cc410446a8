-- show: values as a person wants to read them.
--
-- Tables with their keys in order, cycles marked, lists of records in columns, 64-bit numbers
-- exact, channels and layers by what they hold.  What would be too deep, too wide or too long is
-- cut, and says so; show.full(...) is cut nowhere.
--
-- Nothing of a value is called but its __tostring; its errors inside of another value are shown in
-- its place.

local core = require "neap.core"
local format = require "neap.base.format"
local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"

local show = {}

-- What is shown: levels, columns, entries of a table, of so many keys that are put in order, values
-- in all, bytes of a string in a value and of one that is the value.
local LIMITS = { depth = 4, width = 80, entries = 200, keys = 2000, values = 1000, bytes = 4000,
  text = 20000 }
local NONE = { depth = math.huge, width = 80, entries = math.huge, keys = math.huge,
  values = math.huge, bytes = math.huge, text = math.huge }

local function text_of(value)
  local ok, text = pcall(tostring, value)
  if ok and type(text) == "string" then return text end
  return ("(a %s that cannot be shown: %s)"):format(type(value),
    ok and "its text is none" or type(text) == "string" and text or type(text))
end

-- Keys in order, but for those of the list up to `from`; at most so many.
local function sorted_keys(t, from, most)
  local list, texts = {}, {}
  for key in next, t do -- any order: sorted below
    if #list >= (most or math.huge) then break end
    if not (from and type(key) == "number" and key >= 1 and key <= from
      and key == math.floor(key)) then
      list[#list + 1] = key
      texts[key] = type(key) == "string" and key or text_of(key)
    end
  end
  table.sort(list, function(a, b)
    if type(a) == "number" and type(b) == "number" then return a < b end
    return texts[a] < texts[b]
  end)
  return list
end

local function cut(text, bytes)
  if #text <= bytes then return text end
  return ("%s... (%d bytes; full(...) shows all)"):format(text:sub(1, bytes), #text)
end

-- Quoted; what is bytes rather than text has all its unreadable ones as numbers.
local function quoted(value, limits)
  local part = #value > limits.bytes and value:sub(1, limits.bytes) or value
  local text = ("%q"):format(part):gsub("\\\n", "\\n"):gsub("\r", "\\r")
  if part:find "[%z\1-\8\14-\31\127]" then
    text = text:gsub("[%z\1-\31\127-\255]", function(c) return ("\\%03d"):format(c:byte()) end)
  end
  if part == value then return text end
  return ("%s... (%d bytes; full(...) shows all)"):format(text, #value)
end

-- As short as reads back the same.
local function number_text(value)
  for digits = 14, 17 do
    local text = ("%." .. digits .. "g"):format(value)
    if tonumber(text) == value then return text end
  end
  return tostring(value)
end

local function scalar(value, limits)
  if type(value) == "string" then return quoted(value, limits or LIMITS) end
  if quantity.is(value) then return quantity.short(value) end
  if type(value) == "number" and value == math.floor(value) and math.abs(value) < 2 ^ 53 then
    return ("%d"):format(value)
  end
  if type(value) == "number" then return number_text(value) end
  return (text_of(value):gsub("^(-?%d+)U?LL$", "%1"))
end

local function key_text(key)
  if keys.is_name(key) then return key end
  return "[" .. scalar(key) .. "]"
end

local function meta_of(value)
  local meta = debug.getmetatable(value)
  return type(meta) == "table" and meta or nil
end

local function plain(value)
  local meta = meta_of(value)
  return type(value) ~= "table" or (meta and rawget(meta, "__tostring") ~= nil)
end

-- ---- columns ------------------------------------------------------------------------------------

-- Scalars in each entry, and no key that the first has not: a table with columns.
local function is_records(list)
  local first = rawget(list, 1)
  if type(first) ~= "table" or plain(first) or next(first) == nil then return false end
  for key, row in next, list do -- any order: only looked at
    if type(key) ~= "number" or type(row) ~= "table" or plain(row) then return false end
    if key < 1 or key > #list or key % 1 ~= 0 or rawget(list, math.max(key - 1, 1)) == nil then
      return false
    end
    for name, value in next, row do -- any order: only looked at
      if not plain(value) or rawget(first, name) == nil then return false end
    end
  end
  return true
end

-- The names of columns: who it is about first.
local function heads_of(list)
  local names = sorted_keys(rawget(list, 1))
  for c, name in ipairs(names) do
    if name == "name" or name == "id" then table.insert(names, 1, table.remove(names, c)) end
  end
  return names
end

-- The widest column gives way until a row fits.
local function squeeze(rows, width)
  local wide, all = {}, 0
  for _, row in ipairs(rows) do
    for c, cell in ipairs(row) do wide[c] = math.max(wide[c] or 0, #cell) end
  end
  for _, column in ipairs(wide) do all = all + column + 2 end
  while all > width do
    local most = 1
    for c = 2, #wide do if wide[c] > wide[most] then most = c end end
    if wide[most] <= 8 then break end
    wide[most], all = wide[most] - 1, all - 1
  end
  for _, row in ipairs(rows) do
    for c, cell in ipairs(row) do
      if #cell > wide[c] then row[c] = cell:sub(1, wide[c] - 3) .. "..." end
    end
  end
end

local function columns(list, limits)
  local names, rows, count = heads_of(list), {}, #list
  rows[1] = {}
  for c, name in ipairs(names) do rows[1][c] = text_of(name) end
  for index = 1, math.min(count, limits.entries) do
    local cells = {}
    for c, name in ipairs(names) do
      local value = rawget(rawget(list, index), name)
      cells[c] = type(value) == "string" and not value:find "%c" and value
        or scalar(value, limits)
    end
    rows[#rows + 1] = cells
  end
  if limits ~= NONE then squeeze(rows, limits.width - 2) end
  local text = format.columns(rows)
  if count <= limits.entries then return text end
  return ("%s\n  ... and %d more; full(...) shows all"):format(text, count - limits.entries)
end

-- ---- tables -------------------------------------------------------------------------------------

local render

-- The entries of a table as text, and whether all are there.
local function entries(value, depth, state)
  local parts, n, limits = {}, 0, state.limits
  while rawget(value, n + 1) ~= nil and n < limits.entries and state.left > 0 do
    n = n + 1
    parts[n] = render(rawget(value, n), depth + 1, state)
  end
  for _, key in ipairs(sorted_keys(value, n, limits.keys)) do
    if #parts >= limits.entries or state.left <= 0 then
      parts[#parts + 1] = "..."
      break
    end
    local text = render(rawget(value, key), depth + 1, state)
    parts[#parts + 1] = key_text(key) .. " = " .. text
  end
  return parts
end

function render(value, depth, state)
  -- No hook raises in code of Neap's, and what is cut nowhere may take for ever.
  if state.limits == NONE and core.guard_interrupted() then error("interrupted", 0) end
  state.left = state.left - 1
  if plain(value) then return scalar(value, state.limits) end
  if state.seen[value] then return "(seen above)" end
  if depth > state.limits.depth then return next(value) == nil and "{}" or "{...}" end
  state.seen[value] = true
  local parts = entries(value, depth, state)
  state.seen[value] = nil
  if #parts == 0 then return "{}" end
  local line = "{ " .. table.concat(parts, ", ") .. " }"
  if #line + depth * 2 <= state.limits.width and not line:find "\n" then return line end
  local pad = ("  "):rep(depth + 1)
  return "{\n" .. pad .. table.concat(parts, ",\n" .. pad) .. "\n" .. ("  "):rep(depth) .. "}"
end

-- ---- what others call ---------------------------------------------------------------------------

local function value_text(value, limits)
  if type(value) == "string" then
    if value:sub(-1) == "\n" then value = value:sub(1, -2) end
    return cut(value, limits.text)
  end
  if not plain(value) and is_records(value) then return columns(value, limits) end
  if type(value) == "table" and plain(value) and not quantity.is(value) then
    return cut(tostring(value), limits.text) -- Its error is the chunk's.
  end
  return render(value, 0, { seen = {}, limits = limits, left = limits.values })
end

-- One value as text.  Strings at the top stand as they are: they are meant to be read.
function show.value(value) return value_text(value, LIMITS) end

-- What another member sent: it gets no say over the terminal, and no line of its own.
function show.body(body)
  return body and body:find "%c" and quoted(body, LIMITS) or show.value(body)
end

local function values_text(list, limits)
  local parts = {}
  for index = 1, list.n do
    local value = list[index]
    parts[index] = (type(value) == "string" and list.n > 1) and scalar(value, limits)
      or value_text(value, limits)
  end
  return table.concat(parts, "\t")
end

-- All results of an expression.
function show.values(list) return values_text(list, LIMITS) end

local Full = {}

-- What each stands for; a prompt that only reads must not get at members through it.
local lists = setmetatable({}, { __mode = "k" })

function Full.__tostring(full) return values_text(lists[full], NONE) end

-- A value that shows all of these.
function show.full(...)
  local full = setmetatable({}, Full)
  lists[full] = { n = select("#", ...), ... }
  return full
end

-- What show.value gives for it, cut nowhere if it is a full one.
function show.whole(list)
  local one = list.n == 1 and list[1]
  if lists[one] then return values_text(lists[one], NONE) end
  return values_text(list, LIMITS)
end

return show
