-- Draws the page for incident files: the merged timeline, the charts, and each file's `why`.
--
-- The hosts' clocks need not agree. All members install a view at nearly the same time, so each
-- member's clock is corrected by the median difference at the views that it shares with the files
-- before it. Without such a view, its time of day is trusted. The page has the times of the
-- median clock.

local escape = require "neap.base.escape"
local format = require "neap.base.format"
local keys = require "neap.base.keys"
local merge = require "neap.debug.timeline.merge"
local observed = require "neap.debug.report.observed"
local packet_log = require "neap.debug.packet_log"
local quantity = require "neap.base.quantity"
local samples = require "neap.debug.samples"

local page = {}

local MAX_SKEW = 1e9 -- In ns. A clock that differs by more is pointed out.

-- Returns by how much the clock of a file is ahead of the `times` of views, or nil.
local function estimate_skew(file, times)
  local differences = {}
  for _, record in ipairs(file.records) do
    local time = times[record.id]
    differences[#differences + 1] = time and record.time + file.offset - time
  end
  table.sort(differences)
  return differences[math.ceil(#differences / 2)]
end

-- Moves the aligned files, given as { file, skew }, to the median clock. Adds to `warnings`.
local function use_median_clock(aligned, warnings)
  local by_name, clocks = {}, {}
  for _, item in ipairs(aligned) do
    clocks[#clocks + 1], by_name[item.file.name] = not by_name[item.file.name] and item or nil, true
  end
  table.sort(clocks, function(a, b) return a.skew < b.skew end)
  local median = clocks[math.ceil(#clocks / 2)]
  for _, item in ipairs(aligned) do item.file.offset = item.file.offset + median.skew end
  for _, item in ipairs(clocks) do
    local skew = item.skew - median.skew
    if math.abs(skew) > MAX_SKEW then
      table.insert(warnings, ("the clock of %s is %s %s that of %s, by which the times are given")
        :format(item.file.name, quantity.short(quantity.time(math.min(math.abs(skew), 2 ^ 53)), 3),
          skew > 0 and "ahead of" or "behind", median.file.name))
    end
  end
end

-- Corrects the `offset` of each file, and adds to `warnings`.
local function align_clocks(files, warnings)
  local times, pending, unaligned, runs = {}, { unpack(files) }, {}, {}
  while pending[1] do
    local index, skew = 0, nil
    while not skew and index < #pending do
      index = index + 1
      skew = estimate_skew(pending[index], times)
    end
    local file = table.remove(pending, skew and index or 1)
    if not skew and file.name ~= files[1].name then unaligned[file.name] = true end
    if not skew then table.insert(runs, {}) end
    table.insert(runs[#runs], { file = file, skew = skew or 0 })
    file.offset = file.offset - (skew or 0)
    for _, record in ipairs(file.records) do
      if record.id then times[record.id] = times[record.id] or record.time + file.offset end
    end
  end
  for _, aligned in ipairs(runs) do use_median_clock(aligned, warnings) end
  if not next(unaligned) then return end
  table.insert(warnings, ("the clock of %s could not be compared with the others, because the "
    .. "files have no view in common"):format(format.names(keys.sorted(unaligned))))
end

-- Removes the records that a newer file of the same member has too.
local function remove_duplicates(files)
  local is_seen = {}
  for index = #files, 1, -1 do
    local file, kept = files[index], {}
    for _, record in ipairs(file.records) do
      local id = ("%s %.0f %.0f"):format(file.name, record.number, record.time)
      if not is_seen[id] then table.insert(kept, record) end
      is_seen[id] = true
    end
    file.records = kept
  end
end

local function written_at(file) return file.now + file.offset end

-- Returns the data of the charts, from each member's newest file. They end with the last file.
local function combine_samples(files)
  local results, position, stop = {}, {}, written_at(files[#files])
  for _, file in ipairs(files) do
    position[file.name] = position[file.name] or #results + 1
    results[position[file.name]] =
      { member = file.name, value = file.samples, age = stop - written_at(file) }
  end
  return samples.combine(results)
end

--- Returns the source of a report.
---@param files Incident[] of one group, at least one; they are changed
---@param title? string
---@param skipped string[] sentences about the files that are left out
---@return report.Source source
function page.source(files, title, skipped)
  local warnings = merge.describe_gaps(files)
  align_clocks(files, warnings)
  table.sort(files, function(a, b) return written_at(a) < written_at(b) end)
  remove_duplicates(files)
  local recent, missing = combine_samples(files)
  local names, answers = {}, {}
  if missing[1] then table.insert(warnings, "no metrics from " .. format.names(missing)) end
  table.move(skipped, 1, #skipped, #warnings + 1, warnings)
  for index, text in ipairs(warnings) do warnings[index] = text:gsub("^%l", string.upper) .. "." end
  for index, file in ipairs(files) do
    names[file.name] = true
    answers[index] = { time = merge.time_text(written_at(file) / 1e9, true), member = file.name,
      kind = file.cause, text = escape.lines(file.why) }
  end
  recent.ends_at = merge.time_text(written_at(files[#files]) / 1e9)
  recent.timeline, recent.answers = {}, answers
  for index, entry in ipairs(merge.entries(files, 0)) do
    recent.timeline[index] = { time = merge.time_text(entry.time, true), member = entry.member,
      kind = entry.kind, text = merge.entry_text(entry), is_fault = entry.is_fault }
  end
  local _, _, merged = packet_log.merge({}, { members = keys.sorted(names) })
  return observed.source(merged, { kind = "incident", warnings = warnings, recent_samples = recent,
    title = title or ("Incidents of group " .. files[1].group) })
end

return page
