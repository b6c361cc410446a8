-- neap help [WORD]: a layer, an attribute (nakack.xmit_interval, or xmit_interval of all layers), a
-- promise, a stack, a call or a command; all that a word is the name of.

local LIVE = require("neap.runtime.attribute").TAKES_EFFECT
local aliases = require "neap.base.aliases"
local calls = require "neap.doc.api"
local reference = require "neap.doc.reference"
local suggest = require "neap.base.suggest"

local help = {}

-- Text in lines of at most `width`, broken between words; from the second on they begin with `pad`.
function help.fold(text, width, pad)
  local out = {}
  for line in (text .. "\n"):gmatch "([^\n]*)\n" do
    while #line > width do
      local at = width + 1
      while at > #pad + 1 and line:sub(at, at) ~= " " do at = at - 1 end
      if at <= #pad + 1 then at = line:find(" ", width, true) or #line + 1 end
      out[#out + 1] = line:sub(1, at - 1):gsub("%s+$", "")
      line = pad .. line:sub(at):gsub("^%s+", "")
      if line == pad then break end
    end
    if line ~= pad or line == "" then out[#out + 1] = line end
  end
  return table.concat(out, "\n")
end

-- Rows as columns.  With a width the last one is broken where it ends, or begins on a line of its
-- own where the others leave it no room.
local function columns(rows, width)
  local wide, begin = {}, 3
  for _, row in ipairs(rows) do
    for c = 1, #row - 1 do wide[c] = math.max(wide[c] or 0, #row[c]) end
  end
  for _, column in ipairs(wide) do begin = begin + column + 2 end
  local lines = {}
  for _, row in ipairs(rows) do
    local line = { " " }
    for c = 1, #row - 1 do line[#line + 1] = row[c] .. (" "):rep(wide[c] - #row[c]) .. " " end
    local head = table.concat(line, " ")
    if not width or #head + 1 + #row[#row] <= width then
      lines[#lines + 1] = head .. " " .. row[#row]
    elseif begin < width * 0.6 then
      lines[#lines + 1] = help.fold(head .. " " .. row[#row], width, (" "):rep(begin - 1))
    else
      lines[#lines + 1] = head:gsub("%s+$", "")
      lines[#lines + 1] = help.fold("      " .. row[#row], width, "      ")
    end
  end
  return table.concat(lines, "\n")
end
help.columns = columns

local function attr_row(attr)
  if attr.kind ~= "param" then return { attr.name, attr.kind, "", attr.doc } end
  local live = attr.live == "no" and "" or ("[%s]"):format(attr.live)
  return { attr.name, ("%s (%s)"):format(attr.default, attr.range), live, attr.doc }
end

function help.layer(layer, width)
  local out = { ("%s - %s"):format(layer.name, layer.doc) }
  for _, what in ipairs { "requires", "requires_above", "provides", "breaks" } do
    if layer[what] ~= "" then
      out[#out + 1] = ("%s: %s"):format(what, reference.promises(layer[what]))
    end
  end
  local rows = {}
  for _, attr in ipairs(layer.attrs) do rows[#rows + 1] = attr_row(attr) end
  for _, op in ipairs(layer.ops) do rows[#rows + 1] = { op.name .. "()", "", "", op.doc } end
  if #rows > 0 then out[#out + 1] = "\n" .. columns(rows, width) end
  return table.concat(out, "\n")
end

function help.attribute(layer, attr)
  local out = { ("%s.%s - %s"):format(layer.name, attr.name, attr.doc) }
  if attr.kind == "param" then
    out[#out + 1] = ("default %s, %s"):format(attr.default, attr.range)
    out[#out + 1] = attr.live == "no" and "set in the stack file only"
      or ("can be set while running: %s, %s"):format(attr.live, LIVE[attr.live])
  else
    local unit = attr.unit ~= "" and ", " .. attr.unit or ""
    out[#out + 1] = ("%s%s, can be read"):format(attr.kind, unit)
  end
  return table.concat(out, "\n")
end

local RELATIONS = { { "provides", "given by" }, { "requires", "needed by" },
  { "requires_above", "heard from above by" }, { "breaks", "broken by" } }

-- Who gives, needs, hears and breaks a promise.
function help.promise(row)
  local out = { ("%s - %s"):format(row.word, row.doc) }
  for _, relation in ipairs(RELATIONS) do
    local names = {}
    for _, name in ipairs(reference.layer_names()) do
      local list = reference.layer(name)[relation[1]]
      if reference.has(list, row.word) then names[#names + 1] = name end
    end
    if names[1] then out[#out + 1] = ("%s: %s"):format(relation[2], table.concat(names, " ")) end
    if relation[1] == "provides" and not names[1] then out[#out + 1] = "given by no layer yet" end
  end
  return table.concat(out, "\n")
end

local function overview()
  local layers, words = {}, {}
  for _, name in ipairs(reference.layer_names()) do
    layers[#layers + 1] = { name, reference.layer(name).doc }
  end
  for _, row in ipairs(reference.words()) do words[#words + 1] = { row.word, row.doc } end
  return ("Layers (neap help LAYER, neap help LAYER.ATTRIBUTE)\n\n%s\n\nPromises\n\n%s\n\n"
    .. "Calls (neap help send, undo, get_state, map, ...): lua/README.md has all of them.")
    :format(columns(layers), columns(words))
end

local function known_words()
  local words = {}
  for _, name in ipairs(reference.layer_names()) do words[#words + 1] = name end
  for _, row in ipairs(reference.words()) do words[#words + 1] = row.word end
  for _, name in ipairs(calls.names()) do words[#words + 1] = name end
  return words
end

-- The attribute or operation of this name in every layer that has one; nil when none has.
local function everywhere(word)
  local found = {}
  for _, name in ipairs(reference.layer_names()) do
    local layer = reference.layer(name)
    for _, attr in ipairs(layer.attrs) do
      if attr.name == aliases.resolve(aliases.attributes[name], word) then
        found[#found + 1] = help.attribute(layer, attr)
      end
    end
    for _, op in ipairs(layer.ops) do
      if op.name == word then found[#found + 1] = ("%s.%s() - %s"):format(name, word, op.doc) end
    end
  end
  return found[1] and table.concat(found, "\n\n")
end

-- A stack that can be found, or nil.
local function stack_text(word)
  local problems, description = require("neap.stack").problems(word)
  if #problems > 0 then return nil end
  local names = {}
  for index, layer in ipairs(description.layers) do names[index] = layer.name end
  return ("stack %s - %s\n%s\nneap show %s tells every value."):format(word,
    description.sentence, table.concat(names, " "), word)
end

-- One attribute or operation of a layer; nil and what to say when it has none of that name.
local function member_text(layer, wanted)
  wanted = aliases.resolve(aliases.attributes[layer.name], wanted)
  local names = {}
  for _, attr in ipairs(layer.attrs) do
    if attr.name == wanted then return help.attribute(layer, attr) end
    names[#names + 1] = attr.name
  end
  for _, op in ipairs(layer.ops) do
    if op.name == wanted then return ("%s.%s() - %s"):format(layer.name, op.name, op.doc) end
    names[#names + 1] = op.name
  end
  return nil, ("%s has no attribute '%s'%s"):format(layer.name, wanted,
    suggest.nearest(wanted, names))
end

local function promise_text(word)
  for _, row in ipairs(reference.words()) do
    if row.word == word then return help.promise(row) end
  end
end

local function layer_text(word, width)
  local layer = reference.layer(word)
  return layer and help.layer(layer, width)
end

-- Text for a word, as wide as it is or `width`; nil and what to say when there is none.
function help.text(word, width)
  if not word then return overview() end
  local owner, name = word:match "^([%w_]+)[.:]([%w_]+)$"
  local layer = owner and reference.layer(owner)
  if layer then return member_text(layer, name) end
  local called = name or word -- ann:send, neap.map
  local out = {}
  local function add(text) out[#out + 1] = text end
  add(layer_text(word, width) or promise_text(word))
  add(stack_text(word))
  add(everywhere(called))
  add(calls.describe(word, width or 100))
  if not out[1] then add(calls.search(called, width or 100)) end
  if out[1] then return table.concat(out, "\n\n") end
  return nil, ("nothing is called '%s'%s"):format(word, suggest.nearest(called, known_words()))
end

return help
