-- The generated Markdown pages. Paths are relative to the root of the source tree, which must be
-- the working directory.

local attribute = require "neap.runtime.attribute"
local c_api = require "support.doc.c_api"
local events = require "neap.runtime.events"
local fs = require "neap.base.fs"
local keys = require "neap.base.keys"
local lua_api = require "support.doc.lua_api"
local reference = require "neap.stack.reference"

local pages = {}

local function code(text) return text == "" and "" or "`" .. text .. "`" end

-- Appends a Markdown table to a list of paragraphs, unless it has no rows.
local function add_table(out, headings, rows)
  if #rows == 0 then return end
  local function line(row)
    local cells = {}
    for index, text in ipairs(row) do cells[index] = text:gsub("|", "\\|"):gsub("\n", " ") end
    return "| " .. table.concat(cells, " | ") .. " |"
  end
  local lines = { line(headings), ("|---"):rep(#headings) .. "|" }
  for _, row in ipairs(rows) do lines[#lines + 1] = line(row) end
  out[#out + 1] = table.concat(lines, "\n")
end

-- Returns the comment at the top of a C or Lua file, without the comment markers.
local function file_comment(source)
  local comment = source:match "^/%*%s*(.-)%s*%*/"
  if comment then return (comment:gsub("\n %* ?", "\n")) end
  return (source:match("^%-%- ?(.-)\n\n"):gsub("\n%-%- ?", "\n"))
end

-- Returns the events that a C layer's source mentions, which are those it sends or handles.
local function event_names(name, path)
  local directory, found = path:match("^(.*/" .. name .. ")/"), {}
  for _, file in ipairs(directory and fs.find(directory, "%.c$") or { path }) do
    for event in fs.read_file(file):lower():gmatch "neap_event[_(]%s*([%l_]+)" do
      if events.describe(event) then found[code(event)] = true end
    end
  end
  return keys.sorted(found)
end

local function add_parameters(out, heading, attrs)
  local rows = {}
  for index, attr in ipairs(attrs) do
    rows[index] = { code(attr.name), code(attr.default), attr.range, attr.live, attr.doc }
  end
  add_table(out, { heading, "Default", "Values", "Live", "Description" }, rows)
end

local function add_members(out, layer)
  local metrics, operations = {}, {}
  for _, attr in ipairs(layer.attrs) do
    if attr.kind ~= "param" then
      metrics[#metrics + 1] = { code(attr.name), attr.kind, attr.unit, attr.doc }
    end
  end
  for index, op in ipairs(layer.ops) do operations[index] = { code(op.name .. "()"), op.doc } end
  local common, advanced = reference.parameters(layer)
  add_parameters(out, "Common parameter", common)
  add_parameters(out, common[1] and "Advanced parameter" or "Parameter", advanced)
  add_table(out, { "Metric", "Kind", "Unit", "Description" }, metrics)
  add_table(out, { "Operation", "Description" }, operations)
end

local function add_layer(out, layer, path)
  local facts = {}
  local function add_fact(label, text)
    if text ~= "" then facts[#facts + 1] = ("- %s: %s"):format(label, text) end
  end
  local function link(file) return file and ("[`%s`](../../%s)"):format(file, file) or "" end
  for _, relation in ipairs(reference.RELATIONS) do
    add_fact(relation.label, reference.format_guarantees(layer[relation.field]))
  end
  add_fact("Events", table.concat(event_names(layer.name, path), ", "))
  add_fact("Source", link(path))
  add_fact("Tests", link(fs.find("spec/layers", "^" .. layer.name .. "_spec%.lua$")[1]))
  out[#out + 1] = ("## %s\n\n%s\n\n%s\n\n```text\n%s\n```"):format(layer.name, layer.doc,
    table.concat(facts, "\n"), file_comment(fs.read_file(path)))
  add_members(out, layer)
end

local function layer_reference()
  -- Maps layer names to source files. Layers defined at run time have no file and are left out.
  local sources = {}
  for _, path in ipairs(fs.find("csrc/layers", "%.c$")) do
    for name in fs.read_file(path):gmatch "\nconst struct neap_class neap_([%w_]+) = {" do
      sources[name] = path
    end
  end
  for _, path in ipairs(fs.find("lua/neap/layer/builtin", "%.lua$")) do
    sources[path:match "([%w_]+)%.lua$"] = path
  end
  local out, names, common, index, guarantees, modes = {}, keys.sorted(sources), {}, {}, {}, {}
  for n, param in ipairs(reference.common_parameters(names)) do
    common[n] = { ("[`%s.%s`](#%s)"):format(param.layer, param.name, param.layer),
      code(param.default), param.summary }
  end
  for n, name in ipairs(names) do
    index[n] = { ("[%s](#%s)"):format(name, name), reference.layer(name).doc }
  end
  for n, guarantee in ipairs(reference.guarantees()) do
    guarantees[n] = { code(guarantee.name), guarantee.doc, table.concat(guarantee.duties, " ") }
  end
  for n, mode in ipairs(keys.sorted(attribute.TAKES_EFFECT)) do
    modes[n] = { mode, attribute.TAKES_EFFECT[mode] }
  end
  out[#out + 1] = "Most applications need no other parameters than these:"
  add_table(out, { "Common parameter", "Default", "Description" }, common)
  out[#out + 1] = "The section on each layer has all its parameters, metrics and operations:"
  add_table(out, { "Layer", "Description" }, index)
  out[#out + 1] = "Layers declare which of these guarantees they require, provide and break. The "
    .. "duties name [events](events.md), and [fields and methods](lua-api.md#writing-a-layer):"
  add_table(out, { "Guarantee", "Meaning", "Further duties of a provider" }, guarantees)
  out[#out + 1] = "The column Live says how a parameter can be changed while the stack is running:"
  add_table(out, { "Live", "New value" }, modes)
  for _, name in ipairs(names) do add_layer(out, reference.layer(name), sources[name]) end
  return table.concat(out, "\n\n")
end

local EVENT_INTRODUCTION = [[
Events are the control messages that layers exchange. They travel through the stack in order with
messages, and one that a layer ignores continues to the next. A Lua handler gets a table with
`kind`, the event's name, and the fields listed here. An optional field that is absent is nil.

## Events that a new layer must consider

Most layers handle none of these, or only `view`.]]

local EVENT_USAGE = [[
## Sending events and queries

Names are the same in C and Lua. A *query* asks another layer to fill in its results. One that only
reads is answered at once:

```c
neap_event_down(layer, &NEAP_EVENT(release, .hold_id = 7));

struct neap_event query = NEAP_EVENT(get_detection_time);
if (neap_ask_down(layer, &query)) limit = query.get_detection_time.time;
```

In Lua these are `self:event_down("release", { hold_id = 7 })` and
`self:ask_down "get_detection_time"`. A query that changes something, or must keep its place among
messages, is sent like any event, with `neap_query_down` or `query = true`, and returns to its
sender's handler later. A *local* event is generated by Neap for a single recipient.

A Lua layer declares additional events in the `events` table of its definition; a C layer calls
`neap_event_register` (see `event.h`). In Lua, the types of fields have these forms:]]

local OTHER_EVENTS = [[
## Other events

The built-in layers and the channel use these among themselves. A new layer needs one only to
replace such a layer or to use its service.]]

local EVENT_TYPES = {
  boolean = "A boolean.",
  int = "An integer.",
  u32 = "A non-negative integer.",
  u64 = "A non-negative integer; a `uint64_t` from 2^53.",
  duration = 'Read as a number of nanoseconds. Sent as a duration, such as `"50ms"`.',
  text = "A string; nil if it is empty.",
  address = 'An address as a string, such as `"127.0.0.1:7800"`.',
  peer = "Read as the member's name, with its address in `address` for the field `peer`, and in "
    .. "`NAME_address` for another. Sent as a name, an address or a message from the member.",
  view = "A table with `number`, `members` (names), `addresses`, `coordinator`, `joined` and "
    .. "`left`, as from `self:view()`. Read-only.",
  digest = "A list of `{ name, address, delivered, received }`.",
  members = "A list of `{ name, address, physical_addr, has_joined, is_coordinator, left, split, "
    .. "failed, ignored_ack_on, is_exact, view_size, seqno, stalled_for }`.",
  message = "A message that belongs to the event; clone it to keep it or pass it on.",
  receipts = "The result of `self:receipts`. Read-only.",
  counter = "The result of `self:byte_counter`. Read-only.",
}

local function add_event(out, event)
  local rows = {}
  for index, field in ipairs(event.fields) do
    assert(EVENT_TYPES[field.type], field.type)
    local role = field.result and ", result" or field.optional and ", optional" or ""
    rows[index] = { code(field.name), field.type .. role, field.doc }
  end
  out[#out + 1] = ("### %s\n\n%s\n\nDirection: %s%s%s%s."):format(event.name, event.doc,
    event.direction, event.query and " (query)" or "",
    event.to_application and "; queued for the application" or "",
    event.follows_messages and "; waits for messages that a layer holds" or "")
  add_table(out, { "Field", "Type", "Description" }, rows)
end

local function event_reference()
  local out, rows = { EVENT_INTRODUCTION }, {}
  local function add_events(is_common)
    for _, event in ipairs(events.list()) do
      if event.builtin and event.is_common == is_common then add_event(out, event) end
    end
  end
  add_events(true)
  out[#out + 1] = EVENT_USAGE
  for index, name in ipairs(keys.sorted(EVENT_TYPES)) do
    rows[index] = { name, EVENT_TYPES[name] }
  end
  add_table(out, { "Type", "Lua value" }, rows)
  out[#out + 1] = OTHER_EVENTS
  add_events(false)
  return table.concat(out, "\n\n")
end

local function page(path, title, source, body)
  return { path = path,
    text = ("# %s\n\nGenerated by `make doc` from %s. Do not edit.\n\n%s\n")
      :format(title, source, body) }
end

--- Generates the Markdown references for the C API, events, layers and Lua API. Writes no files.
---@return { path: string, text: string }[]
function pages.generate()
  return {
    page("examples/reference/c-api.md", "C API reference", "the comments in `neap.h`",
      c_api.markdown(assert(fs.read_file "csrc/neap.h"))),
    page("examples/reference/events.md", "Event reference", "`events.def`", event_reference()),
    page("examples/reference/layers.md", "Layer reference",
      "the layers' declarations and file comments", layer_reference()),
    page("examples/reference/lua-api.md", "Lua API reference", "the comments in `lua/neap/`",
      lua_api.markdown()),
  }
end

return pages
