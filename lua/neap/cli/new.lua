-- neap new layer: writes a working Lua layer, its spec and a stack file to the current directory.
-- In the templates, NAME stands for the name of the layer and ID for its header id.

local C = require "neap.base.cdef"
local fs = require "neap.base.fs"
local keys = require "neap.base.keys"
local reference = require "neap.doc.reference"

local new = {}

local LAYER = [=[
-- NAME: counts lost multicasts. Replace this with a description of your protocol.
--
-- The sender adds a header with a sequence number to each multicast. The receiver tracks the next
-- expected number for each sender and counts the numbers that were skipped.
--
-- `each_down` and `each_up` are called once per message. A message that is neither passed on nor
-- retained with `self:hold` is freed. See lua/API.md, or try `neap help self:hold`. The guide
-- "Writing a layer" lists the rules that every layer must follow.
--
-- Stack files in this directory can use the layer as NAME {}. For other stack files, add this
-- directory to NEAP_LAYERS.

local neap = require "neap"
local param, counter = neap.param, neap.counter

return neap.layer "NAME" {
  doc = "Numbers multicasts and counts those that are lost.",
  requires = "multicast",

  headers = {
    id = ID, -- Must be at least 2048 and unique within the stack.
    { "seq", "clong", "Sequence number, counted per sender." },
  },

  attrs = {
    param { "start", default = 1, min = 0, max = 1000000, live = "no",
      doc = "Sequence number of each sender's first multicast." },
    counter { "seen", unit = "messages", doc = "Multicasts received." },
    counter { "lost", unit = "messages", doc = "Multicasts missing from the sequence." },
  },

  open = function(self) self.next_down = self.start end,
  peer = function(self) return { next = self.start } end,

  each_down = function(self, m)
    if not m.to then -- Numbering unicasts would create gaps at the other members.
      self:put(m, { seq = self.next_down })
      self.next_down = self.next_down + 1
    end
    self:pass_down(m)
  end,

  each_up = function(self, m, p)
    local header = self:get(m)
    if header and not m.replayed then -- A state transfer can repeat multicasts.
      self.seen = self.seen + 1
      self.lost = self.lost + math.max(0, header.seq - p.next)
      p.next = math.max(p.next, header.seq + 1)
    end
    self:pass_up(m)
  end,
}
]=]

local STACK = [=[
-- A stack for trying NAME in the REPL:
--
--     neap repl NAME_stack.lua
--     neap> ann:send "hello"; run "1s"; ladder()
--     neap> bob.NAME
--     neap> report "NAME.html"

return extend("lan", {
  "The lan stack with NAME above the transport.",

  before("udp", NAME {}),
})
]=]

local SPEC = [=[
-- Tests NAME.lua on a simulated network. Run it with:
--
--     neap run NAME_spec.lua

require "busted.runner" ()
local neap = require "neap"
local scenario = require "neap.scenario"
local here = debug.getinfo(1, "S").source:match "^@(.*/)" or "./"
local layer = dofile(here .. "NAME.lua")

describe("NAME", function()
  it("counts received and lost multicasts", function()
    for seed = 1, 20 do
      local sim = neap.sim { seed = seed, latency = "1ms", loss = 0.2 }
      local stack = neap.stack(function(s)
        return s.stack "NAME" { "Test stack.", layer {}, s.udp {} }
      end)
      local received = 0
      local ann = sim:join("g", { stack = stack, name = "ann" })
      local bob = sim:join("g", { stack = stack, name = "bob",
        on = { message = function() received = received + 1 end } })
      for _ = 1, 100 do
        ann:send "x"
        sim:run "1ms"
      end
      sim:settle()
      assert.equal(received, bob.stack.NAME.seen)
      assert.is_true(bob.stack.NAME.seen + bob.stack.NAME.lost <= 100)
    end
  end)

  -- Tries each position that the layer's declarations allow. Without `stacks`, it tries all the
  -- shipped stacks, which takes about a minute.
  it("keeps the guarantees of a stack", function()
    scenario.conformance { layer {}, stacks = { "state" } }
  end)
end)
]=]

local TEMPLATES = {
  { suffix = ".lua", text = LAYER },
  { suffix = "_spec.lua", text = SPEC },
  { suffix = "_stack.lua", text = STACK },
}

-- Names that are predefined in stack files. A layer with such a name could not be used there.
local RESERVED = keys.set { "after", "before", "encrypted", "env", "extend", "find_address",
  "neap", "over_tcp", "plugin", "remove", "replace", "stack" }

-- Derives a header id from the name, so that two new layers are unlikely to collide in one stack.
-- The modulus keeps the id within a signed 16-bit integer.
local function header_id(name)
  local hash = 0
  for index = 1, #name do hash = (hash * 31 + name:byte(index)) % 28000 end
  return C.NEAP_USER_HEADERS + hash
end

-- Returns the reason why a name cannot be used, or nil if it is valid.
local function check_name(name)
  if not name:find "^%l[%l%d_]*$" then
    return "expected a lower-case letter followed by lower-case letters, digits or underscores"
  end
  if not keys.is_name(name) then return "it is a Lua keyword" end
  if rawget(_G, name) ~= nil or RESERVED[name] then return "it is reserved in stack files" end
end

--- Runs `neap new layer`, which writes a layer, a spec and a stack file. Never overwrites a file.
---@param args { name: string }
---@return integer status
---@return string? error
function new.main(args)
  local name = args.name
  local reason = check_name(name)
  if reason then return 2, ("invalid layer name '%s': %s"):format(name, reason) end
  if reference.layer(name) then return 1, ("a layer named '%s' already exists"):format(name) end
  for _, template in ipairs(TEMPLATES) do
    local path = name .. template.suffix
    if fs.type(path) then return 1, path .. " already exists and was not overwritten" end
    local text = template.text:gsub("NAME", name):gsub("ID", header_id(name))
    local ok, err = fs.write_file(path, text)
    if not ok then return 1, err end
    io.write("wrote ", path, "\n")
  end
  io.write(("next: neap run %s_spec.lua, neap repl %s_stack.lua\n"):format(name, name))
  return 0
end

return new
