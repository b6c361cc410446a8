-- Runs the guides and examples of the last release on this build, with that release's own specs.
--
-- They run in a tree that has the release's documents, examples and specs, and links to the product
-- under test. A case may fail only if upgrade_steps.lua lists it.

local STEPS = require "long.release.upgrade_steps"
local build = require "support.build"
local lfs = require "lfs"
local tap = require "support.tap"

local programs = {}

-- The specs that run examples. `only` is a part of the names of the cases that do.
local SPECS = {
  { name = "project/guides" },
  { name = "project/examples" },
  { name = "system/embedding", only = "runs as shown" },
  { name = "system/install", only = "the example plug-ins" },
  { name = "system/demo", only = "accounts for every message" },
  { name = "system/paxos" },
  { name = "system/kv_service", only = "answers 507 at its quota" },
  { name = "system/nginx_cache", only = "its own nginx.conf" },
  { name = "long/search/search", only = "runs the examples" },
  { name = "lua/layer/causal_example" },
  { name = "lua/layer/window_example" },
}

local function run(command)
  local output, status = build.run(command)
  assert(status == 0, output)
  return output
end

-- Returns whether a command of a guide prints only what the guide's own program does, or is awaited
-- by its output. Others print Neap's messages and figures, about which nothing is promised.
local function has_promised_output(command, guide)
  local file = command:match "neap run ([%w_]+%.lua)"
  local source = file and guide:match("\n```lua\n%-%- " .. file:gsub("%p", "%%%0") .. "\n(.-)\n```")
  return command:find "&$" or source and not source:find "neap.scenario"
end

-- Returns a guide whose other commands may print anything. Their exit status still counts.
local function loosen_transcripts(guide)
  return (guide:gsub("(\n```console\n)(.-\n)```", function(opening, block)
    local lines, is_promised, has_wildcard = {}, false, false
    for line in block:gmatch "[^\n]+" do
      local command = line:match "^%l*%$ (.*)"
      if command then is_promised, has_wildcard = has_promised_output(command, guide), false end
      if command or is_promised or line:find "^neap> " then
        table.insert(lines, line)
      elseif not has_wildcard then
        table.insert(lines, "...")
        has_wildcard = true
      end
    end
    return opening .. table.concat(lines, "\n") .. "\n```"
  end))
end

local function make_tree(release, tree)
  run(("r=%s t=%s; rm -rf $t && mkdir $t && cp -a $r/README.md $r/.busted $r/examples $r/spec $t "
    .. '&& ln -s "$PWD/Makefile" "$PWD/csrc" "$PWD/lua" "$PWD/stacks" $t '
    .. '&& ln -s "$(realpath %s)" $t/build'):format(release, tree, build.dir))
  for path in run(("ls %s/README.md %s/examples/guides/*.md"):format(tree, tree)):gmatch "[^\n]+" do
    local text = loosen_transcripts(build.read(path))
    local file = assert(io.open(path, "w"))
    file:write(text)
    file:close()
  end
end

-- Returns a command that runs a spec in a copy of the tree, after the shell command `prepare`.
local function spec_command(tree, name, only, prepare)
  local filter = only and "--filter=" .. build.quote((only:gsub("%p", "%%p"))) or ""
  return ('cp -a %s "$TMPDIR/tree" && cd "$TMPDIR/tree" && unset NEAP_LIB && %s && '
    .. "NEAP_SEEDS=1 luajit %s %s spec/%s_spec.lua")
    :format(tree, prepare or "true", tap.BUSTED, filter, name)
end

-- Returns whether the cases of a spec have passed, except exactly those of `steps`, and a text.
local function judge_cases(result, steps)
  local problems, counts, has_failed = {}, { passed = 0, failed = 0, skipped = 0 }, {}
  for _, case in ipairs(tap.cases(result)) do
    counts[case.outcome] = counts[case.outcome] + 1
    local is_listed = false
    for _, step in ipairs(steps) do
      if case.outcome == "failed" and case.name:find(step.case, 1, true) then
        is_listed, has_failed[step] = true, true
      end
    end
    if case.outcome == "failed" and not is_listed then
      table.insert(problems, case.name .. "\n" .. table.concat(case.details, "\n"))
    end
  end
  for _, step in ipairs(steps) do
    if not has_failed[step] then
      table.insert(problems, step.case .. " does not fail; remove it from upgrade_steps.lua")
    end
  end
  if counts.passed + counts.failed == 0 then return false, "no case has run" end
  if problems[1] then return false, table.concat(problems, "\n") end
  return true, ("%d passed, %d need an upgrade step, %d skipped"):format(counts.passed,
    counts.failed, counts.skipped)
end

local function is_in_changelog(words)
  local section = build.read("CHANGELOG.md"):match "\n## (.-)\n## "
  return section:gsub("%s+", " "):find(words, 1, true) ~= nil
end

local function spec_job(tree, spec, steps)
  return { name = "the release's " .. spec.name, command = spec_command(tree, spec.name, spec.only),
    judge = function(result) return judge_cases(result, steps) end }
end

local function step_job(tree, step)
  local function judge(result)
    if is_in_changelog(step.changelog) then return judge_cases(result, {}) end
    return false, "CHANGELOG.md lacks the step: " .. step.changelog
  end
  return { name = step.case .. " after its upgrade step", judge = judge,
    command = spec_command(tree, step.spec, step.case, step.command) }
end

-- Users have copies of the release's stack files.
local function stack_files_job(release)
  local commands = {}
  for file in lfs.dir(release .. "/stacks") do
    local name = file:match "(.*)%.lua$"
    if name then
      table.insert(commands, ("%s check %s/stacks/%s %s"):format(build.neap, release, file, name))
    end
  end
  local function judge(result)
    local _, sharing = result.output:gsub(" can share a group\n", "")
    if result.problem or sharing ~= #commands then return false, result.output end
    return true, #commands .. " are valid, and can share a group with today's"
  end
  return { name = "the release's stack files", judge = judge,
    command = table.concat(commands, " && ") }
end

--- Prepares the tree, and returns the jobs of the test.
---@param release string the directory of the built release
---@return release.Job[]
function programs.jobs(release)
  local tree, jobs = release .. "-programs", {}
  make_tree(release, tree)
  for _, spec in ipairs(SPECS) do
    local steps = {}
    for _, step in ipairs(STEPS) do
      if step.spec == spec.name then table.insert(steps, step) end
    end
    table.insert(jobs, spec_job(tree, spec, steps))
  end
  for _, step in ipairs(STEPS) do table.insert(jobs, step_job(tree, step)) end
  table.insert(jobs, stack_files_job(release))
  return jobs
end

return programs
