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
      local series, value = line:match "^([%l%d_]+{.*}) (%S+)$"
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

--- Asserts that `promtool check metrics` has no complaint about `text`. Without promtool, marks the
--- running case as pending instead.
---@param text string
---@param pending function the caller's `pending` from busted
function prometheus.lint(text, pending)
  if select(2, build.run "command -v promtool") ~= 0 then
    return pending "needs promtool: sh spec/support/deps.sh prometheus"
  end
  local path = build.write("metrics.txt", text)
  local output, status = build.run("env -u LD_PRELOAD promtool check metrics <" .. path)
  assert(status == 0 and output == "", output)
end

return prometheus
