-- neap report: draws the HTML report from capture files, or from incident files.

local capture_log = require "neap.debug.capture_log"
local count_of = require("neap.base.format").count
local declarations = require "neap.cli.declarations"
local format = require "neap.base.format"
local fs = require "neap.base.fs"
local incident = require "neap.debug.timeline.incident"
local incident_page = require "neap.debug.timeline.page"
local keys = require "neap.base.keys"
local observed = require "neap.debug.report.observed"
local pcap = require "neap.wire.pcap"
local report = require "neap.debug.report"

local command = {}

-- The size, in percent, to which the heap grows between collections. Nearly all of it is packets
-- that stay alive. The collector works faster than by default, so that little is allocated during
-- a collection.
local GC_PAUSE, GC_STEP_MULTIPLIER = 170, 1000

-- Looks at the contents, because a file can have many names. Reading a pipe would block.
local function is_capture(path)
  local file = fs.type(path) == "file" and io.open(path, "rb")
  if not file then return false end
  local frames = pcap.frames(file)
  file:close()
  return frames ~= nil
end

local function warn(text)
  io.stderr:write("neap report: warning: ", format.printable(text), "\n")
end

-- A symbolic link with the default name may have come with the files, so it is not followed.
local function write_report(args, path, source)
  local directory, name = fs.absolute(path):match "^(.*/)(.*)"
  local own_path = (fs.real_path(directory) or ""):gsub("/$", "") .. "/" .. name
  if not args.out and (fs.real_path(path) ~= own_path or fs.type(path) == "other") then
    os.remove(path)
  end
  return report.write(source, path, { events = args.events })
end

-- Returns the valid files of `group`, or of the group with the newest file, and sentences about the
-- others.
local function read_incidents(paths, group)
  local by_group, skipped, newest = {}, {}, nil
  for _, path in ipairs(paths) do
    local file, problem = incident.read(path)
    if file then
      file.path, by_group[file.group] = path, by_group[file.group] or {}
      table.insert(by_group[file.group], file)
      if not newest or file.now + file.offset > newest.now + newest.offset then newest = file end
    else
      table.insert(skipped, "skipped a file: " .. problem)
    end
  end
  group = group or newest and newest.group
  for _, other in ipairs(keys.sorted(by_group)) do
    if other ~= group then
      table.insert(skipped, ("skipped the files of group %s, which --group selects: %s")
        :format(other, format.names(keys.pluck(by_group[other], "path"))))
    end
  end
  return by_group[group], skipped
end

local function report_incidents(args, path)
  if args.events or args["until"] or args.stacks[1] or args.layers[1] then
    return 2, "with incident files, the only options are --out, --group and --title"
  end
  local files, skipped = read_incidents(args.files, args.group)
  for _, text in ipairs(skipped) do warn(text) end
  if not files then
    return 2, "there is no valid incident file" .. (args.group and " of group " .. args.group or "")
  end
  local source = incident_page.source(files, args.title, skipped)
  local is_written, _, problem = write_report(args, path, source)
  if not is_written then return 2, problem end
  io.write(("wrote %s from %s\n"):format(path, count_of(#files, "incident file")))
  return 0
end

--- Runs `neap report`. Prints warnings to standard error.
---@param args table `files`, `out`, `group`, `title`, `events`, `until`, `stacks` and `layers`
---@return integer status 1 if frames could not be read in full, 2 if no report was written
---@return string? error
function command.main(args)
  local events = args.events or report.DEFAULT_EVENTS
  if events > report.MAX_EVENTS then
    return 2, ("option '--events' must be between 1 and %d, got %s")
      :format(report.MAX_EVENTS, events)
  end
  local path = args.out or args.files[1]:gsub("%.[^./]*$", "") .. ".html"
  if is_capture(path) then return 2, ("the report would overwrite the capture %s"):format(path) end
  if incident.is_file(path) then
    return 2, ("the report would overwrite the file %s"):format(path)
  end
  for _, file in ipairs(args.files) do
    if incident.is_file(file) then return report_incidents(args, path) end
  end
  local ok, problem = declarations.load(args)
  if not ok then return 2, problem end
  collectgarbage("setpause", GC_PAUSE)
  collectgarbage("setstepmul", GC_STEP_MULTIPLIER)
  local merged, details = capture_log.read(args.files,
    { group = args.group, limit = events, stop = args["until"] })
  if not merged then return 2, details end
  local source = observed.source(merged, { kind = "capture", warnings = details.warnings,
    title = args.title or ("Capture of group %s"):format(details.group) })
  for _, warning in ipairs(source.page.warnings) do warn(warning) end
  local is_written, omission, detail = write_report(args, path, source)
  if not is_written then return 2, detail end
  io.write(details.summary, "\n")
  io.write(("wrote %s: %s of %s\n"):format(path, count_of(#merged.packets, "packet"),
    count_of(#merged.members, "member")))
  if omission then io.write(format.wrap(omission, 80, ""), "\n") end
  return details.is_incomplete and 1 or 0
end

return command
