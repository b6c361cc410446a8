-- neap new: writes a working layer in Lua or C, its spec and a stack file to the current directory.
-- In the templates, NAME stands for the name of the layer and ID for its header id. Those of a
-- variant are in variant.lua.

local C = require "neap.base.cdef"
local classes = require "neap.stack.classes"
local errors = require "neap.base.errors"
local fs = require "neap.base.fs"
local keys = require "neap.base.keys"
local reference = require "neap.stack.reference"
local variant = require "neap.cli.variant"

require "neap" -- Defines the methods for classes.is_hidden_name.

local new = {}

local LAYER = [=[
-- NAME: counts lost multicasts. Replace this with a description of your protocol.
--
-- The sender adds a header with a sequence number to each multicast. The receiver tracks the next
-- expected number for each sender and counts the numbers that were skipped.
--
-- `each_down` and `each_up` are called once per message. A message that is neither passed on nor
-- retained with `self:hold` is freed. See the Lua API reference, or try `neap help self:hold`. The
-- guide "Writing a layer" lists the rules that every layer must follow.
--
-- Stack files in this directory can use the layer as NAME {}. For other stack files, add this
-- directory to NEAP_LAYERS. For an editor to know it, run `neap editor --layer NAME.lua`.

local neap = require "neap"
local param, counter = neap.param, neap.counter

return neap.layer "NAME" {
  doc = "Numbers multicasts and counts those that are lost.",
  requires = "multicast",

  headers = {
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

local C_LAYER = [=[
/* NAME: counts lost multicasts. Replace this with a description of your protocol.
 *
 * The sender adds a header with a sequence number to each multicast. The receiver tracks the next
 * expected number for each sender and counts the numbers that were skipped.
 *
 * Build it with `make -f NAME.mk`. Stack files in this directory can then use it as NAME {}.
 * For an editor to know it there, run `neap editor --layer NAME.so`.
 * core/layer.h documents all handlers, including those for timers, events and parameters. */

#define NEAP_LAYER
#include <neap.h>

#define HEADER_FIELDS(FIELD, WHEN) FIELD(clong, seq, "Sequence number, counted per sender.")
NEAP_HEADER(seq_hdr, HEADER_FIELDS)

/* The id must be at least 2048 and unique within the stack. */
static const struct neap_header headers[] = {
  NEAP_HEADER_DEF("NAME", ID, ID, seq_hdr, "A multicast."),
  {0},
};
NEAP_HEADER_ACCESSORS(seq_hdr, 0);

/* The state for one member. It is zeroed on first use and freed after the member has left. */
struct peer {
  uint64_t next;
};

struct instance {
  struct neap_layer layer; /* Must be first: handlers cast their `layer` argument. */
  uint64_t next_down, seen, lost;
};

#define AT(member) offsetof(struct instance, member)
static const struct neap_attr attrs[] = {
  {NEAP_COUNTER, "seen", AT(seen), "messages", .doc = "Multicasts received."},
  {NEAP_COUNTER, "lost", AT(lost), "messages", .doc = "Multicasts missing from the sequence."},
  {NEAP_END},
};

/* A handler owns the messages in its batch. It must pass on, store or free each exactly once. */
static void on_down(struct neap_layer *layer, struct neap_batch *batch)
{
  struct instance *self = (struct instance *)layer;
  for (struct neap_msg *m = batch->first; m; m = m->next)
    if (!m->to) *seq_hdr_put(m, layer) = (struct seq_hdr){.seq = self->next_down++};
  neap_pass_down(layer, batch);
}

static void on_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct instance *self = (struct instance *)layer;
  for (struct neap_msg *m = batch->first; m; m = m->next) {
    const struct seq_hdr *hdr = seq_hdr_get(m, layer);
    if (!hdr) continue;
    struct peer *p = neap_peer_state(layer, m->from);
    self->seen++;
    if (hdr->seq < p->next) continue;
    self->lost += hdr->seq - p->next;
    p->next = hdr->seq + 1;
  }
  neap_pass_up(layer, batch);
}

static const struct neap_class layer_class = {
  .name = "NAME",
  .doc = "Numbers multicasts and counts those that are lost.",
  .requires = "multicast",
  .provides = "",
  .breaks = "jgroups5", /* JGroups cannot parse the header. */
  .size = sizeof(struct instance),
  .peer_size = sizeof(struct peer),
  .headers = headers,
  .attrs = attrs,
  .down = on_down,
  .up = on_up,
};
NEAP_PLUGIN(layer_class);
]=]

local MAKEFILE = [=[
# Builds the plug-in NAME.so: make -f NAME.mk
# Build it again after updating Neap, which refuses a plug-in for another version.

CFLAGS ?= -std=gnu23 -Wall -Wextra -Wno-unused-parameter -O2 -g
NEAP_CFLAGS ?= INCLUDES

NAME.so: NAME.c
]=] .. "\t$(CC) $(CFLAGS) -fPIC -shared $(NEAP_CFLAGS) -o $@ $<\n"

local LOAD_PLUGIN = [=[
local layer
neap.stack(function(s)
  layer = s.plugin(here .. "NAME.so")
  return s.stack "NAME" { "Loads the plug-in.", layer {}, s.udp {} }
end)]=]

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
-- Tests the layer NAME on a simulated network. Run it with:
--
--     neap run NAME_spec.lua

---@diagnostic disable: undefined-global, undefined-field -- They are those of busted.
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

local PROTOCOL = [=[
-- NAME: uniform reliable broadcast. Replace this with a description of your protocol.
--
-- A member stores each body that it learns of, and repeats it to every member until that one has
-- acknowledged it. It delivers a body once a majority has it. All bodies must be different. A
-- restarted application has lost its state, so it gets all bodies again. Only the body is
-- delivered: its sender appears to be the local member.

local neap = require "neap"

local function repeat_later(self, body)
  self:after(self.interval, function()
    local acks = self.acks[body]
    for _, name in ipairs(self.members) do
      if not acks.from[name] then
        self:send(name, "data", { body = body })
        self.resent = self.resent + 1
      end
    end
    if acks.count < #self.members then repeat_later(self, body) end
  end)
end

local function spread(self, body)
  self.acks[body] = { count = 0, from = {} }
  self:broadcast("data", { body = body })
  repeat_later(self, body)
end

local function learn(self, body)
  if self.acks[body] then return end
  table.insert(self.bodies, body)
  spread(self, body)
end

return neap.layer "NAME" {
  doc = "Delivers each multicast at all members.",
  fixed_members = true,
  -- Each kind of message, its fields, and how diagrams show it.
  headers = { { "data", "body", purpose = "data" }, { "ack", "body", purpose = "ack" } },
  durable = { bodies = {} }, -- Messages leave only when the changes to these are on disk.
  attrs = {
    neap.param { "interval", unit = "ns", default = "100ms", doc = "Time between repetitions." },
    neap.counter { "resent", adds_to = "retransmissions", doc = "Messages that were repeated." },
  },

  open = function(self)
    self.acks = {}
    for _, body in ipairs(self.bodies) do spread(self, body) end
  end,

  each_down = function(self, m)
    if m.to then return self:pass_down(m) end
    learn(self, m.body)
  end,

  on = {
    data = function(self, from, fields)
      learn(self, fields.body)
      self:send(from, "ack", fields)
    end,
    ack = function(self, from, fields)
      local acks = self.acks[fields.body]
      if not acks or acks.from[from] then return end
      acks.from[from], acks.count = true, acks.count + 1
      if acks.count == self.majority then self:pass_up(self:new { body = fields.body }) end
    end,
  },
}
]=]

local PROTOCOL_STACK = [=[
-- Scenarios and `neap repl` supply the members. Real processes need NEAP_MEMBERS=ann,bob,cho.

return stack "NAME" { "NAME over UDP.",
  NAME { members = env("NEAP_MEMBERS", "") }, ping {}, udp {},
}
]=]

local PROTOCOL_SPEC = [=[
-- Searches for faults that break NAME, and then checks every state: neap run NAME_spec.lua [RUNS]

local scenario = require "neap.scenario"
local here = debug.getinfo(1, "S").source:match "^@(.*/)" or "./"

scenario {
  "NAME", stack = here .. "NAME_stack.lua", seeds = tonumber(arg[1] or 100),
  workload = "broadcast",
  model = "asynchronous", -- Remove this if safety depends on timing, as that of a lease does.
}

scenario {
  "NAME in every state", stack = here .. "NAME_stack.lua", workload = "broadcast",
  exhaustive = true, search = { time = "10s" }, -- More time reaches larger bounds.
}
]=]

local TEMPLATES = {
  protocol = {
    { suffix = ".lua", text = PROTOCOL },
    { suffix = "_spec.lua", text = PROTOCOL_SPEC },
    { suffix = "_stack.lua", text = PROTOCOL_STACK },
  },
  layer = {
    { suffix = ".lua", text = LAYER },
    { suffix = "_spec.lua", text = SPEC },
    { suffix = "_stack.lua", text = STACK },
  },
  ["c-layer"] = {
    { suffix = ".c", text = C_LAYER },
    { suffix = ".mk", text = MAKEFILE },
    { suffix = "_spec.lua", text = SPEC:gsub("local layer = [^\n]*", LOAD_PLUGIN) },
    { suffix = "_stack.lua", text = STACK },
  },
}

-- Names that are predefined in stack files. A layer with such a name could not be used there.
local RESERVED = keys.set { "after", "before", "encrypted", "env", "extend", "find_address",
  "from_jgroups", "neap", "over_tcp", "plugin", "remove", "replace", "stack" }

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
  if classes.is_hidden_name(name) then return "it is a method or field of channels or stacks" end
end

-- Returns the directory with the C headers and layers of this Neap, which may not be installed.
local function source_root()
  local package_dir = errors.source_prefix:sub(2)
  return fs.real_path(package_dir .. "csrc") or fs.real_path(package_dir .. "../../csrc")
end

-- Writes a list of { path, text }, or nothing if one of the files exists.
local function write_files(files)
  for _, file in ipairs(files) do
    if fs.type(file.path) then
      return nil, file.path .. " already exists and was not overwritten"
    end
  end
  for _, file in ipairs(files) do
    fs.make_directory(file.path:match "^(.*)/" or ".")
    local ok, err = fs.write_file(file.path, file.text)
    if not ok then return nil, err end
    if not file.path:find "/" then io.write("wrote ", file.path, "\n") end
  end
  return true
end

--- Runs `neap new`, which writes a layer, a spec and a stack file. Never overwrites a file.
---@param args { kind: string, name: string, from: string? }
---@return integer status
---@return string? error
function new.main(args)
  local name, root = args.name, source_root()
  local reason = check_name(name)
  if reason then return 2, ("invalid layer name '%s': %s"):format(name, reason) end
  if reference.layer(name) then return 1, ("a layer named '%s' already exists"):format(name) end
  if args.from and args.kind ~= "layer" then return 2, "--from needs the kind 'layer'" end
  local files, templates = {}, TEMPLATES[args.kind]
  local values = { NAME = name, ID = header_id(name), INCLUDES = ("-I'%s'"):format(root) }
  local build = args.kind == "c-layer" and ("make -f %s.mk, "):format(name) or ""
  if args.from then
    files, reason = variant.read_sources(args.from, root, values)
    if not files then return 1, ("cannot copy %s: %s"):format(args.from, reason) end
    templates, build = variant.TEMPLATES, "make, "
  end
  for _, template in ipairs(templates) do
    table.insert(files, { path = template.path or name .. template.suffix,
      text = template.text:gsub("%f[%u]%u+", values) })
  end
  local ok, err = write_files(files)
  if not ok then return 1, err end
  if args.from then io.write(("copied the sources of %s to src/\n"):format(args.from)) end
  io.write(("next: %sneap run %s_spec.lua, neap repl %s_stack.lua\n"):format(build, name, name))
  return 0
end

return new
