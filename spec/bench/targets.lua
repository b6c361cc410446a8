-- The table of targets in README.md. Its rows reuse the runs of the other tables.

local cells = require "bench.cells"

local SECTION = { title = "Targets", tag = "targets",
  caption = "The ratios that Neap aims for. They come from the runs of the tables above.",
  columns = { "Workload", "Measure", "Result", "Target" } }

--- Returns the rows of the table.
---@param sources table[] the rows of the other tables
return function(sources)
  local rows, named = {}, {}
  for _, row in ipairs(sources) do named[row.name] = row end

  local function add(name, source, cases, line)
    table.insert(rows, { name = "target " .. name, section = SECTION, batch = source.batch,
      cases = cases, unavailable = source.unavailable,
      measure = function(...) return { line(...) } end })
  end

  -- Compares the rate of a row's case for `api` with the fastest of its peers.
  local function add_rate(name, api, label, target, peer)
    local source = named[name]
    add(("%s %s"):format(name, api), source, { source[api], unpack(source.peers) },
      function(series, ...)
        return { label, "Rate / " .. (peer or "JGroups"),
          cells.ratio(series, series.fastest { ... }, "rate"), "≥ " .. target }
      end)
  end

  -- Compares the CPU time of two cases of the features.
  local function add_cpu(name, api, base, base_name, label, target)
    local source = named["feature " .. name]
    add(("%s %s"):format(name, api), source, { source[api], base }, function(series, other)
      return { label, "CPU / " .. base_name, cells.ratio(series, other, "cpu"), "≤ " .. target }
    end)
  end

  add_rate("calls", "lua", "Calls with a table, 32 outstanding, Lua", "2.0")
  add_rate("tables", "lua", "Table multicasts, Lua", "0.6")
  add_rate("throughput 1kB loopback", "lua", "1 kB multicasts, Lua with `msg.body`", "0.8")
  add_rate("throughput 1kB loopback", "c", "1 kB multicasts, C", "2.5")
  add_rate("state 64MB", "c", "State transfer of 64 MB, C", "2.0")
  add_rate("state 64MB tuned", "c", "State transfer of 64 MB, C", "2.0", "tuned `STATE_SOCK`")
  add_rate("unicasts 100B", "c", "100 B unicasts, C", "2.0")
  add_rate("unicasts 1kB", "c", "1 kB unicasts, C", "2.0")

  local state, small = named["feature state 6.4MB"], named["feature multicast 100B"]
  local large = named["feature large 1MB"]
  add_cpu("records 6.4MB", "lua", state.lua, "large writes", "State in writes of 100 B, Lua", "5")
  add_cpu("records 6.4MB", "c", state.c, "large writes", "State in writes of 100 B, C", "5")
  add_cpu("map 10000keys", "lua", small.lua, "a multicast", "A put to the eventual map", "6")
  add_cpu("large 1MB", "lua", large.c, "C", "1 MB multicasts, Lua", "1.7")
  add("large 1MB memory", large, { large.lua }, function(series)
    return { "1 MB multicasts, Lua", "Peak MB", cells.spread(series, "peak_rss", 1e-6), "≤ 50" }
  end)
  add_cpu("fifo 100B", "c", small.c, "`lan`", "A stack with `fifo`, C", "1.4")
  add_rate("consensus", "lua", "Raft commits, Lua", "1.5", "jgroups-raft")
  return rows
end
