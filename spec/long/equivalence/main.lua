-- Checks that the working tree behaves exactly like another commit: for fixed seeds on every
-- shipped stack, the same packets are sent and the same callbacks run, at the same times.
--
--     luajit spec/long/equivalence/main.lua BUILD COMMIT SEEDS
--
-- The other commit is built in BUILD/equivalence, where its traces (trace.lua) are kept for the
-- next comparison. Prints the first difference of each run, and exits with 1 if there is any.

package.path = "spec/?.lua;" .. package.path

local difference = require "long.equivalence.difference"

local build, commit, seeds = arg[1], arg[2], tonumber(arg[3])

local function output_of(command)
  local pipe = assert(io.popen(command))
  local text = pipe:read "*a"
  pipe:close()
  return (text:gsub("%s+$", ""))
end

local function run(command)
  if os.execute(command) == 0 then return end
  io.stderr:write("equivalence: failed: ", command, "\n")
  os.exit(2)
end

-- Makes `directory` appear only when all traces in it are complete.
local function write_traces(neap, directory)
  run(("d=%s; rm -rf $d $d.new && mkdir -p $d.new && env -u NEAP_LIB NEAP_LOG=error,off %s run "
    .. "spec/long/equivalence/trace.lua $d.new %d && mv $d.new $d"):format(directory, neap, seeds))
end

run(("git rev-parse --verify '%s^{commit}' >/dev/null"):format(commit))
local tree = ("%s/equivalence/%s"):format(build,
  output_of(("git rev-parse --short '%s^{commit}'"):format(commit)))
local base = ("%s/traces-%d-%s"):format(tree, seeds,
  output_of "cat spec/long/equivalence/trace.lua lua/neap/scenario/conformance*.lua | cksum"
    :match "%d+")
local current = build .. "/equivalence/current"

if os.execute("test -d " .. base) ~= 0 then
  run(("mkdir -p %s && git archive '%s' | tar -x -C %s && make -s -C %s BUILD=build all")
    :format(tree, commit, tree, tree))
  write_traces(tree .. "/build/neap", base)
end
write_traces(build .. "/neap", current)

local function lines_of(path)
  local file = io.open(path)
  return file and file:lines() or function() end
end

local runs, differing = 0, 0
for name in output_of(("(ls %s; ls %s) | sort -u"):format(base, current)):gmatch "%S+" do
  local text = difference(lines_of(base .. "/" .. name), lines_of(current .. "/" .. name))
  if text then print(name .. ": " .. text) end
  runs, differing = runs + 1, differing + (text and 1 or 0)
end
print(("%d of %d runs differ from %s"):format(differing, runs, commit))
os.exit(differing == 0 and 0 or 1)
