-- Parses and lints metrics in the Prometheus text format.

local build = require "support.build"

local prometheus = {}

--- Returns the samples by series, such as `neap_build_info{version="0.1"}`. Raises an error if a
--- series is repeated, or if a sample is not in the single block of its metric.
---@param text string
---@return table<string, number> samples
---@return table<string, string> types by metric name
function prometheus.parse(text)
  local samples, types, current = {}, {}, nil
  assert(text:sub(-1) == "\n", "the last line is incomplete")
  for line in text:gmatch "([^\n]*)\n" do
    local name, type = line:match "^# TYPE (%S+) (%l+)$"
    if name then
      assert(not types[name], "second block for " .. name)
      current, types[name] = name, type
    elseif not line:find "^# HELP " then
      local series, value = line:match "^([%w_]+{.*}) (%S+)$"
      local metric = series and series:match "^[^{]+"
      if metric and types[current] == "histogram" then
        metric = metric:match "^(.*)_bucket$" or metric:match "^(.*)_sum$"
          or metric:match "^(.*)_count$"
      end
      assert(metric and metric == current, "misplaced line: " .. line)
      assert(not samples[series], "repeated: " .. series)
      samples[series] = assert(tonumber(value), line)
    end
  end
  return samples, types
end

local function set_of(words)
  local set = {}
  for word in words:gmatch "%S+" do set[word] = true end
  return set
end

-- Prometheus reserves these words for metric types, and for units other than its base units.
local BASE_UNITS = "amperes bytes celsius grams joules kelvin meters metres seconds volts "
local OTHER_UNITS = "minutes hours days weeks bits kelvins fahrenheit rankine inches yards miles "
  .. "calories pounds ounces"
local UNIT_PREFIXES = "pico nano micro milli centi deci deca hecto kilo kibi mega mebi mibi giga "
  .. "gibi tera tebi peta pebi"
local RESERVED_WORDS =
  set_of("counter gauge histogram summary s ms us ns sec m h d b kb mb gb tb pb " .. OTHER_UNITS)
for prefix in UNIT_PREFIXES:gmatch "%S+" do
  for unit in (BASE_UNITS .. OTHER_UNITS):gmatch "%S+" do RESERVED_WORDS[prefix .. unit] = true end
end
-- These are reserved only at the end of a name, for counters, histograms and summaries.
local RESERVED_SUFFIXES = set_of "total count sum bucket"

--- Returns a word of a metric's name that Prometheus' naming conventions do not allow, or nil.
---@param name string
---@param type string "counter", "gauge" or "histogram"
---@return string? word
function prometheus.unconventional_word(name, type)
  for word in name:gmatch "[^_]+" do
    if RESERVED_WORDS[word] or word:find "%u" then return word end
  end
  local last = name:match "[^_]*$"
  return type ~= "counter" and RESERVED_SUFFIXES[last] and last or nil
end

--- Asserts that `promtool check metrics` has no complaint about `text`. Without promtool, marks the
--- running case as pending instead.
---@param text string
---@param pending function the caller's `pending` from busted
---@param any_names? boolean accepts a text that parses but does not follow the conventions
function prometheus.lint(text, pending, any_names)
  if select(2, build.run "command -v promtool") ~= 0 then
    return pending "needs promtool: sh csrc/deps.sh prometheus"
  end
  local path = build.write("metrics.txt", text)
  local output, status = build.run("env -u LD_PRELOAD promtool check metrics <" .. path)
  if any_names and status == 3 then return end -- The status for a syntax error is 1.
  assert(status == 0 and output == "", output)
end

return prometheus
