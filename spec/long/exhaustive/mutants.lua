-- Generates the one-line mutants of a layer's source. Each rule is applied at every place where it
-- matches, so nobody chooses the mutants.

local mutants = {}

---@class exhaustive.Mutant
---@field name string such as "paxos:44.2", the second mutant of that line
---@field text string the changed line
---@field source string

-- A pattern and its replacement.
local RULES = {
  { " == ", " ~= " }, { " ~= ", " == " },
  { " < ", " <= " }, { " < ", " > " }, { " > ", " >= " }, { " > ", " < " }, { " >= ", " > " },
  { " and ", " or " }, { " or ", " and " }, { "%f[%w]not ", "" },
  { " %+ 1%f[%D]", "" }, { " %- 1%f[%D]", "" }, { "self%.majority", "self.majority - 1" },
  { "math%.max", "math.min" }, { "%f[%w]true", "false" }, { "%f[%w]false", "true" },
  { " and [%w_.]+ == [%w_.]+", "" }, { " or self%.[%w_]+%b[]", "" }, -- Drops an operand.
  { "if .* then$", "if true then" }, -- Drops the guard of a block.
  { "%S.*", "" }, -- Drops a statement. Most lines that are only part of one then fail to load.
}

-- Returns the lines that replace a line of code.
local function mutate_code(line)
  local list = {}
  for _, rule in ipairs(RULES) do
    local first, last = line:find(rule[1])
    while first do
      table.insert(list, line:sub(1, first - 1) .. rule[2] .. line:sub(last + 1))
      first, last = line:find(rule[1], last + 1)
    end
  end
  return list
end

-- Returns lines in which one of the durable fields gets its initial value in each call of `open`.
local function drop_durable_fields(line, source)
  local list = {}
  local fields = source:match "\n  durable = (%b{})":sub(2, -2)
  for name in fields:gsub("%b{}", "0"):gmatch "([%w_]+) =" do
    local value = fields:match(name .. " = (%b{})") or fields:match(name .. " = (%w+)")
    table.insert(list, ("%s self.%s = %s"):format(line, name, value))
  end
  return list
end

-- Removes a comment, and the operands that have no effect while `mistake` is "none".
local function strip(line)
  return (line:gsub("%s*%-%-.*", ""):gsub(' and self%.mistake ~= "[%w_]+"', "")
    :gsub(' or self%.mistake == "[%w_]+"', ""))
end

--- Runs the source of a layer, and returns its definition without creating the class.
--- Raises an error if the source is invalid.
---@param source string
---@param name string the layer's
---@return table definition
function mutants.load(source, name)
  local chunk = source:gsub('\nreturn neap%.layer "[%w_]+"', "\nreturn")
  return assert(load(chunk, "@" .. name .. ".lua"))()
end

--- Lists the mutants that load, in the order of their lines. Leaves out the layer's declarations,
--- and the code that only runs with a `mistake`.
---@param source string
---@param name string the layer's
---@return exhaustive.Mutant[]
function mutants.generate(source, name)
  local list, number = {}, 0
  local is_declaration, mistake_indent, outer_indent = false, nil, 0
  for first, original, after in source:gmatch "()([^\n]*)()\n" do
    local line = strip(original)
    local indent, texts = #line:match "^ *", {}
    number = number + 1
    if mistake_indent and indent <= mistake_indent then mistake_indent = nil end
    if line:find "mistake" then mistake_indent = mistake_indent or indent end
    if line:find "^return neap%.layer" then is_declaration, outer_indent = true, 2 end
    if line:find "^  open = function" then
      is_declaration, texts = false, drop_durable_fields(line, source)
    elseif not (is_declaration or mistake_indent) and indent > outer_indent then
      texts = mutate_code(line)
    end
    for index, text in ipairs(texts) do
      local mutated = source:sub(1, first - 1) .. text .. source:sub(after)
      if pcall(mutants.load, mutated, name) then
        table.insert(list, { name = ("%s:%d.%d"):format(name, number, index), source = mutated,
          text = text:match "%S.*" or "(removed) " .. line:match "%S.*" })
      end
    end
  end
  return list
end

return mutants
