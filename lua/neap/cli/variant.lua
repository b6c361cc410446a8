-- The files of `neap new layer NAME --from ORIGINAL`: a variant of a built-in layer, as described
-- in csrc/plugin/plugin.h. The sources are copied unchanged and keep their paths below csrc/, so a
-- diff of the variant applies to Neap itself.
--
-- new.lua replaces the upper-case placeholders in the templates. It supplies NAME, ID and INCLUDES
-- itself, and variant.read_sources supplies the others, such as ORIGINAL and BASE.

local C = require "neap.base.cdef"
local classes = require "neap.stack.classes"
local fs = require "neap.base.fs"
local keys = require "neap.base.keys"
local stacks = require "neap.stack"
local suggest = require "neap.base.suggest"

local variant = {}

local PLUGIN = [=[
/* Exports the layer in src/ as a variant of ORIGINAL. */

#include "plugin/plugin.h"
#include "variant.h"

/* The sources in src/ would still compile against a Neap that speaks another protocol. */
_Static_assert(NEAP_PROTOCOL_VERSION == REVISION,
  "this copy of ORIGINAL is outdated; make a new one");

static const struct neap_header added_headers[] = {
#ifdef ADDED_FIELDS
  NEAP_HEADER_DEF("ORIGINAL", ID, ID, added_hdr, "header of NAME"),
#endif
  {0},
};

extern const struct neap_class neap_ORIGINAL;
NEAP_VARIANT(neap_ORIGINAL, added_headers);
]=]

local HEADER = [=[
/* The header that NAME adds to those of ORIGINAL, if any. A variant with such a header cannot
 * share a group with the original, or with JGroups.
 *
 * To add it, define ADDED_FIELDS, and include this file where you call added_hdr_put() and
 * added_hdr_get(). schema/header.h lists the types of fields, and core/layer.h the accessors. */

#pragma once
#include "core/layer.h"

// #define ADDED_FIELDS(FIELD, WHEN) FIELD(u32, round, "number of the round")

#ifdef ADDED_FIELDS
NEAP_HEADER(added_hdr, ADDED_FIELDS)
NEAP_HEADER_ACCESSORS(added_hdr, INDEX);
#endif
]=]

local MAKEFILE = ([=[
# Builds NAME.so, a variant of Neap's layer ORIGINAL, from the sources in src/.
# Run make again after updating Neap, which refuses a plug-in that was built against another one.

CFLAGS ?= -O2 -g -Wall -Wextra -Wno-unused-parameter -Wno-missing-field-initializers
# The headers of the Neap to build for.
NEAP_CFLAGS ?= INCLUDES
COMPILE = $(CC) -std=c23 -D_GNU_SOURCE -Isrc $(NEAP_CFLAGS) -fPIC -fvisibility=hidden $(CFLAGS)
OBJ = $(patsubst src/%.c,obj/%.o,$(shell find src -name '*.c'))

# -Bsymbolic makes the variant call its own functions where Neap has some of the same name.
NAME.so: $(OBJ)
>$(COMPILE) -shared -Wl,-Bsymbolic -o $@ $^ -lm

# After an update, Neap's headers may be dated earlier than the objects, so compare their checksum.
CHECKSUM := $(shell echo NEAP_CHECKSUM | $(COMPILE) -imacros plugin/checksum.def -E -P -)
STAMP = obj/neap-$(strip $(CHECKSUM))
$(STAMP):
>rm -rf obj && mkdir obj && touch $@

obj/%.o: src/%.c $(STAMP)
>@mkdir -p $(@D)
>$(COMPILE) -MMD -MP -c -o $@ $<

-include $(OBJ:.o=.d)
]=]):gsub("\n>", "\n\t")

local STACK = [=[
-- A stack for trying NAME: neap repl NAME_stack.lua

return extend("BASE", {
  "The BASE stack with NAME in place of ORIGINAL.",

  plugin "NAME.so" {}, -- Takes the position, the name and the settings of ORIGINAL.
})
]=]

local SPEC = [=[
-- Searches for faults that break NAME, and then compares it with ORIGINAL in NAME.html:
-- neap run NAME_spec.lua [RUNS]

local neap = require "neap"
local scenario = require "neap.scenario"
local at = scenario.at
local here = debug.getinfo(1, "S").source:match "^@(.*/)" or "./"
local stack = here .. "NAME_stack.lua"
local runs = assert(tonumber(arg[1] or 100), "RUNS must be a number")

-- With the default timers, a run of a few seconds would see no stability round and no exclusion.
local short_timers = {
  stable = { interval = "200ms" },
  fd_all = { timeout = "1s" },
  verify_suspect = { timeout = "200ms" },
  merge = { min_interval = "200ms", max_interval = "1s" },
}

-- Each run takes one value from each list.
local modes = {
  ["nakack.retransmission"] = { "nak", "ack" },
  ["unicast.retransmission"] = { "ack", "nak" },
  ["unicast.sync"] = { "timestamp", "handshake" },
  ["rsvp.ack_on"] = { "delivery", "completion", "reception" },
MODES}

local function next_step(random, member, n)
  local body, other = "m" .. n, random:pick { "ann", "bob", "cho" }
  local mode = random:pick { "ack", "nak" }
  return random:pick {
    { "send", member, body },
    { "send", member, body .. ("x"):rep(70000) },
    { "send", member, body, { rsvp = true } },
    { "send", member, body, { rsvp = true, wait_for = "majority" } },
    { "send", member, body, { to = other } },
    { "flush_sent", member },
    { "op", member, "unicast", "expire", other },
    { "set", member, { nakack = { retransmission = mode } }, { all = true } },
TRANSFER  }
end

local state_handlers = {
  state_request = function() neap.sleep "200ms"; return "state" end,
  state = function() neap.sleep "200ms" end,
}

-- The application is slow, so that a received message is not yet a processed one.
local function slow_handlers()
  return { message = function() neap.sleep "20ms" end,
    state_request = state_handlers.state_request, state = state_handlers.state }
end

-- Runs at each member, so that the steps and faults meet messages in flight.
local function send_steadily(channel)
  for n = 1, 100 do
    channel:send(channel.name .. n)
    neap.sleep "40ms"
  end
end

-- Once the faults have ended, the members must purge every message that they have sent. They keep a
-- message to a former member for minutes, which is why the scenario allows so much time.
local function has_drained(members)
  for _, name in ipairs { "ann", "bob", "cho" } do
    local member = members[name]
    local is_open = member and member:is_open()
    if is_open and member.nakack.retained + member.unicast.unacked > 0 then return false end
  end
  return true
end

-- Here every step must succeed. The search below allows a step to fail, because a fault may be the
-- reason.
scenario {
  "NAME without faults", stack = stack, seeds = 1, on = slow_handlers, eventually = has_drained,
  -- An announcement of the last seqno asks for acks, which would purge the last multicast even if
  -- the stable layer did not work. Announcements are therefore off.
  with = { stable = short_timers.stable, nakack = { resend_last_seqno = false } },
  schedule = {
    at "0s" { "send", "ann", "synchronous", { rsvp = true } },
    at "1s" { "send", "bob", "synchronous", { rsvp = true, to = "cho" } },
FETCH    at "4s" { "flush_sent", "bob" },
    at "5s" { "send", "cho", "last" },
BARRIER  },
}

scenario {
  "NAME", stack = stack, with = short_timers, seeds = runs,
  on = slow_handlers, program = send_steadily, eventually = has_drained, within = "5min",
  search = { workload = next_step, vary = modes, period = "1s" },
}

-- To chart a counter of the layer too, add: measures = { LABEL = "ORIGINAL.COUNTER" }
print(scenario.compare {
  "ORIGINAL and NAME", members = { "ann", "bob", "cho" }, seeds = 3, html = here .. "NAME.html",
  with = { stable = short_timers.stable }, on = function() return state_handlers end,
  workload = { senders = 2, rate = 100, size = "1KB", duration = "2s", unicast = UNICAST },
  schedule = {
    at "400ms" { "send", "cho", "synchronous", { rsvp = true } },
    at "800ms" { "op", "bob", "unicast", "expire", "ann" },
    at "1200ms" { "join", "dee" },
FETCH  },
  grid = {
    { "net.loss", { 0, 0.05, 0.2 } },
    { "code", { { "ORIGINAL", stack = "BASE" }, { "NAME", stack = stack } } },
  },
})
]=]

-- Optional lines of SPEC. TRANSFER and FETCH need a stack with state_transfer. MODES and BARRIER
-- use the modes of state_transfer that the stack "state" allows, and are only for that stack.
local TRANSFER = '    { "get_state", member },\n'
local FETCH = '    at "3s" { "get_state", "cho" },\n'
local MODES = '  ["state_transfer.mode"] = { "applied", "barrier" },\n'
local BARRIER = [[
    at "5s" { "set", "bob", { state_transfer = { mode = "barrier" } } },
    at "6s" { "get_state", "bob" },
    at "7s" { "op", "cho", "barrier", "close" },
    at "8s" { "send", "ann", "held back" },
    at "9s" (function(members) assert(members.cho.barrier.delayed > 0, "nothing is held back") end),
    at "9s" { "op", "cho", "barrier", "open" },
]]

--- The generated files, as in new.lua. Some have a fixed `path` instead of a `suffix`.
variant.TEMPLATES = {
  { path = "src/variant.c", text = PLUGIN },
  { path = "src/variant.h", text = HEADER },
  { path = "Makefile", text = MAKEFILE },
  { suffix = "_spec.lua", text = SPEC },
  { suffix = "_stack.lua", text = STACK },
}

-- The generated test works on these stacks. Each has the layers of the previous one.
local BASES = { "lan", "state", "vsync", "total" }

local function find_base(original)
  for _, base in ipairs(BASES) do
    if keys.find_named(stacks.describe(base).layers, original) then return base end
  end
end

-- Returns the number of a class's headers, which is the index that an added header gets in
-- NEAP_HEADER_ACCESSORS. Adjacent entries with the same fields are forms of one header.
local function count_headers(class)
  local count, header = 0, class.headers
  while header ~= nil and header.name ~= nil do
    if header.fields ~= header[1].fields then count = count + 1 end
    header = header + 1
  end
  return count
end

-- Lists the sources of a built-in layer, or none if it has no file or directory of its own.
local function list_sources(original, root)
  local stem = root .. "/layers/" .. original
  local paths = fs.type(stem .. ".c") and { stem .. ".c" } or fs.find(stem, "%.[ch]$")
  -- These two layers keep their NAKs, announcements and pacing in reliable/, so copy that too.
  if original == "nakack" or original == "unicast" then
    for _, path in ipairs(fs.find(root .. "/reliable", "%.[ch]$")) do table.insert(paths, path) end
  end
  return paths
end

--- Reads the sources of a built-in layer, and adds the placeholders for it to `values`.
---@param original string name of the layer
---@param root string Neap's directory csrc
---@param values table<string, any>
---@return { path: string, text: string }[]|nil files
---@return string? reason why the layer cannot be copied
function variant.read_sources(original, root, values)
  local class = classes.find(original)
  if not class then
    return nil, "there is no such layer" .. suggest.nearest(original, classes.names())
  elseif class.source then
    return nil, ("it is written in Lua; copy %s and rename the layer"):format(class.source:sub(2))
  end
  local paths, base, files = list_sources(original, root), find_base(original), {}
  if not paths[1] then return nil, "it shares its sources with other layers" end
  if not base then
    return nil, ("the test of a variant needs one of the stacks %s, and none has this layer")
      :format(table.concat(BASES, ", "))
  end
  for index, path in ipairs(paths) do
    files[index] = { path = "src" .. path:sub(#root + 1), text = assert(fs.read_file(path)) }
  end
  values.ORIGINAL, values.BASE, values.INDEX = original, base, count_headers(class.class)
  values.REVISION, values.UNICAST = C.NEAP_PROTOCOL_VERSION, tostring(original == "unicast")
  values.TRANSFER = base == "lan" and "" or TRANSFER
  values.FETCH = base == "lan" and "" or FETCH
  values.MODES = base == "state" and MODES or ""
  values.BARRIER = base == "state" and BARRIER or ""
  return files
end

return variant
