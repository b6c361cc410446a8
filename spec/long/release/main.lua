-- Holds this build to the promises of examples/guides/compatibility.md, against the last release.
-- See "Compatibility with the last release" in spec/README.md.

package.path = "spec/?.lua;" .. package.path

local argparse = require "argparse"
local build = require "support.build"
local namespace = require "support.namespace"
local pool = require "support.pool"
local programs = require "long.release.programs"
local share = require "support.share"

local MAX_SECONDS = 900 -- Per job; it only ends a hang.
local IN_EVERY_SHARE = { raft = true, total = true }

local parser = argparse "main.lua"
parser:argument("release", "The directory of the built release.")
parser:option("--jobs", "The number of processors to use.", "1", tonumber)
parser:option("--only", "Some of stores, rolling, programs and codec.", "")
parser:option("--stacks", "The stacks for rolling; by default, all that the release ships.", "")
parser:option("--share", "K/N takes raft, total, and every Nth other stack from the Kth.")
local options = parser:parse()

---@class release.Job: pool.Job
---@field judge? fun(result: pool.Result): boolean, string by default, the exit status decides

local function words(text)
  local list = {}
  for word in text:gmatch "[^%s,]+" do table.insert(list, word) end
  return list
end

local function script_command(name)
  return ('luajit spec/long/release/%s.lua "$(realpath %s/build/neap)" "$(realpath %s)"')
    :format(name, options.release, build.neap)
end

local function select_stacks()
  if options.stacks ~= "" then return words(options.stacks) end
  local stacks, others = {}, {}
  for name in build.run(("ls %s/stacks"):format(options.release)):gmatch "(%S+)%.lua" do
    table.insert(IN_EVERY_SHARE[name] and stacks or others, name)
  end
  for _, name in ipairs(share.select(others, options.share)) do table.insert(stacks, name) end
  return stacks
end

local function rolling_jobs()
  local jobs = {}
  for i, stack in ipairs(select_stacks()) do
    jobs[i] = { name = "rolling " .. stack, command = script_command "rolling" .. " " .. stack }
  end
  return jobs
end

local CHECKS = {
  rolling = rolling_jobs,
  programs = function() return programs.jobs(options.release) end,
  stores = function() return { { name = "stores", command = script_command "stores" } } end,
  codec = function()
    local command = '%s run spec/long/release/codec.lua "$(realpath %s/build/neap)"'
    return { { name = "codec", command = command:format(build.neap, options.release) } }
  end,
}

-- The jobs use the same ports. Without the privileges for namespaces, they run one at a time.
local isolate = namespace.command_prefix()
local jobs, failures = {}, 0
local only = options.only ~= "" and options.only or "rolling programs stores codec"
for _, check in ipairs(words(only)) do
  if not CHECKS[check] then
    parser:error("ONLY must be stores, rolling, programs or codec: " .. check)
  end
  for _, job in ipairs(CHECKS[check]()) do
    job.command = ("%ssh -c %s"):format(isolate or "", build.quote(job.command))
    job.max_seconds = MAX_SECONDS
    table.insert(jobs, job)
  end
end

local function on_exit(job, result)
  local ok, text = not result.problem, result.output:gsub("\n$", "")
  if job.judge then ok, text = job.judge(result) end
  if not ok then failures = failures + 1 end
  print(("%-6s %s (%d s): %s"):format(ok and "ok" or "FAILED", job.name, result.seconds,
    text ~= "" and text:gsub("\n", "\n    ") or result.problem))
end

pool.run(jobs, { slots = isolate and options.jobs + 1 or 1, on_exit = on_exit, keep_failed = true })
print(("%d of %d checks failed"):format(failures, #jobs))
os.exit(failures == 0 and 0 or 1)
