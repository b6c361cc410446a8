-- report: one page about a simulated run, in one file that needs nothing else.
--
--     local sim = neap.sim { seed = 7, report = true }     -- a witness watches from the start
--     ...
--     sim:report "run.html"
--
--     log -> packets.lua -> decoded packets  \
--     witness.lua -> marks, samples,          > page.html with style.css, *.js and the run as JSON
--                    deliveries (delays.lua) /
--
-- A sim that was made without `report` has no witness: what its log holds is drawn all the same,
-- and the page says what is missing.  Texts of the run are hostile: they are in the JSON only
-- (json.lua), and the page shows them as text.

local Options = require "neap.base.options"
local PRIVATE = require "neap.runtime.private"
local classes = require "neap.stack.classes"
local core = require "neap.core"
local delays = require "neap.report.delays"
local ffi = require "ffi"
local fs = require "neap.base.fs"
local json = require "neap.base.json"
local keys = require "neap.base.keys"
local kinds = require "neap.report.kinds"
local errors = require "neap.base.errors"
local packets = require "neap.report.packets"

local report = {}

local EVENTS = 20000 -- packets on links, the last ones
local EVENTS_MAX = 200000
local OPTIONS = { title = "string", events = "number" }
local SCRIPTS = { "model.js", "scale.js", "diagram.js", "touch.js", "details.js", "charts.js",
  "summary.js", "page.js" }

local here = debug.getinfo(1, "S").source:match "^@(.*/)" or "./"

-- ---- what the page is told ----------------------------------------------------------------------

local function kind_rows()
  local rows = {}
  for index, kind in ipairs(kinds.list) do rows[index] = { name = kind, doc = kinds.doc[kind] } end
  return rows
end

local function layer_rows(read)
  local known, rows = keys.set(classes.names()), {}
  for index, name in ipairs(read.layers) do
    local class = known[name] and classes.find(name)
    local doc = class and class.class.doc ~= nil and ffi.string(class.class.doc) or ""
    rows[index] = { name = name, doc = doc }
  end
  return rows
end

-- The settings of the network as they are now.
local function settings_of(sim)
  local rows = {}
  for name in core.sim_setting_names():gmatch "%S+" do
    rows[#rows + 1] = { name = name, value = core.sim_get(sim.handle, name) or "" }
  end
  return rows
end

local function open_channels(sim)
  local list = {}
  for id = 1, sim.world.last_id or 0 do
    local channel = sim.world.channels[id]
    if channel and channel:is_open() then list[#list + 1] = channel end
  end
  return list
end

-- Rows of members: those that a witness saw, or those that are open now.
local function member_rows(sim)
  local rows, witness = {}, sim.world.collector
  local open = {}
  for _, channel in ipairs(open_channels(sim)) do open[channel.name] = channel end
  local function add(name, stack, layers, last_view)
    local view = open[name] and open[name]:view()
    rows[#rows + 1] = { name = name, stack = stack, layers = layers,
      view = view and view.id or last_view or "", open = open[name] ~= nil }
  end
  if witness then
    for _, row in ipairs(witness.rows) do add(row.name, row.stack, row.layers, row.view) end
    return rows
  end
  for _, channel in ipairs(open_channels(sim)) do
    local layers = {}
    for index, layer in ipairs(channel[PRIVATE].description.layers) do layers[index] = layer.name end
    add(channel.name, channel[PRIVATE].description.name, layers)
  end
  return rows
end

-- Which checkers watch, with the sentence of each; and what they complained of.
local function verdicts_of(sim, members)
  local checkers, seen = {}, {}
  for _, member in ipairs(members) do
    for _, name in ipairs(member.layers) do
      if name:match "^check_" and not seen[name] then
        seen[name] = true
        local class = classes.find(name)
        checkers[#checkers + 1] = { name = name, doc = class and ffi.string(class.class.doc) or "" }
      end
    end
  end
  return { checkers = checkers, violations = sim:violations(),
    checked = sim.world.pointer.checking and true or false }
end

local function series_of(witness)
  local members, metrics = {}, {}
  for index, metric in ipairs(witness.metrics) do
    metrics[index] = { name = metric.name, counter = metric.counter or false }
    if metric.asked then
      metrics[index].asked = { unit = metric.unit, doc = metric.doc, problem = metric.problem
        or not metric.known and ("no stack has %s"):format(metric.of[1]) or "" }
    end
  end
  for index, row in ipairs(witness.rows) do
    members[index] = { name = row.name, series = row.series }
  end
  return { times = witness.times, metrics = metrics, members = members }
end

local function mark_rows(witness, lane_of)
  local rows = {}
  for index, mark in ipairs(witness:all_marks()) do
    rows[index] = { mark.time, mark.kind, mark.member and lane_of[mark.member] or -1, mark.text,
      mark.label }
  end
  return rows
end

-- The last rows of the log, and how many there are before them; `full`: and were once.
local function log_of(sim, events)
  local rows, count = {}, core.sim_log_count(sim.handle)
  local first = math.max(1, count - events + 1)
  for row = first, count do rows[#rows + 1] = core.sim_log(sim.handle, row) end
  return rows, first - 1, count > 0 and count == sim.world.log_size
end

local function told(sim, options)
  local witness, members = sim.world.collector, member_rows(sim)
  local rows, before, full = log_of(sim, options.events or EVENTS)
  local read = packets.read(rows, sim.world, sim.hosts)
  local lane_of = {}
  for index, name in ipairs(read.lanes) do lane_of[name] = index - 1 end
  if witness then witness:sample(sim:now()) end
  local marks = witness and mark_rows(witness, lane_of) or {}
  return {
    title = options.title or "", seed = sim.seed, now = sim:now(), hash = sim:hash(),
    watched = witness ~= nil, logged = sim.world.log_size > 0,
    settings = settings_of(sim), members = members, verdicts = verdicts_of(sim, members),
    counts = sim:counts(), lanes = read.lanes, kinds = kind_rows(), layers = layer_rows(read),
    strings = read.strings, templates = read.templates, packets = read.list,
    events = read.events, left_off = before + read.left_off, log_full = full,
    deliveries = witness and delays.read(witness, read, lane_of) or {},
    marks = marks, dropped = witness and witness.dropped or 0,
    marks_left_off = witness and witness.marks_left_off or 0,
    samples = witness and series_of(witness) or { times = {}, metrics = {}, members = {} },
  }
end

-- ---- the page -----------------------------------------------------------------------------------

local function text_of(name)
  local file = assert(io.open(here .. name, "rb"))
  local text = file:read "*a"
  file:close()
  return text
end

-- For what stands in HTML itself: the title.
local function escaped(text)
  return (text:gsub("[&<>\"']", function(c) return ("&#%d;"):format(c:byte()) end))
end

local function check(options)
  local events = Options.check("report", options, OPTIONS).events
  if events and not (events >= 1 and events <= EVENTS_MAX) then
    errors.raise("report: option 'events' must be between 1 and %d, got %s", EVENTS_MAX, events)
  end
end

-- The page as text.
function report.html(sim, options)
  options = options or {}
  check(options)
  if sim.world.finished then errors.raise "a report is made before its sim is closed" end
  local scripts = {}
  for index, name in ipairs(SCRIPTS) do scripts[index] = text_of(name) end
  local parts = {
    title = escaped(options.title or ("Neap, seed %d"):format(sim.seed)),
    style = text_of "style.css",
    script = "(() => {\n\"use strict\";\n" .. table.concat(scripts, "\n") .. "})();",
    data = json.encode(told(sim, options)),
  }
  return (text_of("page.html"):gsub("{{(%w+)}}", parts))
end

-- Writes it: true, or nil, "system" and why.
function report.write(sim, path, options)
  if type(path) ~= "string" or path == "" then
    errors.raise("report takes a file to write: report \"run.html\"")
  end
  local ok, why = fs.write_file(path, report.html(sim, options))
  if ok then return true end
  return nil, "system", why
end

return report
