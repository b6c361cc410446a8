-- The verdicts of support/run_specs.lua on a tree of small specs, and the limits of its pool.

local build = require "support.build"
local expect = require "support.expect"
local pool = require "support.pool"
local selection = require "support.selection"
local share = require "support.share"

local GOOD = [[
  it("is quick", function() io.write "an unfinished line" end)
  it("has a late ack, too #slow", function() end)
  it("is skipped", function() pending "needs a tool" end)]]

-- Returns the output and the exit status of the runner, for specs given by name.
local function run(specs, arguments)
  local tree = build.scratch .. "/tree"
  build.run("rm -rf " .. tree)
  for name, text in pairs(specs) do build.write(("tree/spec/%s_spec.lua"):format(name), text) end
  return build.run(('cd %s && ln -s "$OLDPWD/lua" . && ln -s "$OLDPWD/spec/support" spec && '
    .. "env -u NEAP_LIB -u LUA_INIT -u NEAP_SEEDS luajit spec/support/run_specs.lua %s")
    :format(tree, arguments))
end

describe("the spec runner #once", function()
  it("divides the cases between its variants, and sums up the skipped ones #slow", function()
    local text, status = run({ a = GOOD, b = GOOD }, "quick slow")
    expect.has_in_order(text, "Ran 2 cases", "Ran 2 cases", "\nSkipped: needs a tool (2)\n",
      "4 passed, 0 failed, 2 skipped")
    assert.equal(0, status)
  end)

  it("selects by path or name, and fails if that selects nothing #slow", function()
    local specs = { latency = GOOD, stack = GOOD, other = GOOD }
    expect.has(run(specs, "quick --only=STACK"), "\n2 passed, 0 failed, 1 skipped")
    expect.has(run(specs, "quick --only='late ack'"), "\n3 passed, 0 failed, 0 skipped")
    expect.has(run(specs, "quick --only='spec/stack quick'"), "either paths or the name of a case")
    local text, status = run(specs, "slow --only='is quick'")
    expect.has(text, "No path or name of a spec matches")
    assert.equal(1, status)
  end)

  it("fails a file that fails, crashes, exits early or does not load #slow", function()
    local text, status = run({
      good = GOOD,
      fails = 'it("x", function() error "no" end)',
      crashes = 'it("x", function() os.execute "kill -9 $PPID" end)',
      exits = 'it("x", function() print "1..1" os.exit(0, true) end)',
      broken = "it(",
    }, "quick")
    expect.has_all(text, "FAILED spec/fails", "FAILED spec/crashes", "FAILED spec/exits",
      "FAILED spec/broken", "\n1 passed")
    assert.equal(1, status)
  end)

  it("starts no process for a file without a selected case #slow", function()
    local text = run({ good = GOOD, slow = [[
describe("a subject #slow", function()
  error "this file was loaded"
  it("has a case", function() end)
end)]] }, "quick")
    expect.has(text, "\n1 passed, 0 failed")
  end)

  it("omits no file in which busted finds a case #slow", function()
    local paths = build.run "find spec -name '*_spec.lua' ! -path 'spec/system/interop/*'"
    for _, job in ipairs {
      { {}, { "slow", "sweep", "real" }, "--exclude-tags=slow,sweep,real" },
      { { "real" }, { "slow", "sweep" }, "--tags=real --exclude-tags=slow,sweep" },
      { { "slow" }, { "sweep", "real" }, "--tags=slow --exclude-tags=sweep,real" },
      { {}, { "once", "real" }, "--exclude-tags=once,real" },
    } do
      local omitted = {}
      for path in paths:gmatch "[^\n]+" do
        local text = build.read(path)
        local has_tag = not job[1][1] or text:find("#" .. job[1][1])
        if has_tag and not selection.may_have_case(text, job[1], job[2]) then
          table.insert(omitted, path)
        end
      end
      assert.is_true(#omitted > 0)
      assert.same({ "", 0 }, { build.run(('luajit "$(command -v busted)" --ignore-lua --list %s %s')
        :format(job[3], table.concat(omitted, " "))) })
    end
  end)

  it("reports the quick cases that exceed the limit, alone or in a loop #slow", function()
    local text, status = run({ a = [[
      local function spin(seconds)
        local deadline = os.clock() + seconds
        repeat until os.clock() > deadline
      end
      it("is cheap", function() end)
      it("is costly", function() spin(0.3) end)
      for i = 1, 3 do it("is in a loop " .. i, function() spin(0.06) end) end
      it("is tagged #slow", function() spin(0.3) end)]] }, "quick --only=spec/a")
    expect.has_in_order(text, "the tag #slow: 2 (see ", "a_spec.lua:6: is costly\n",
      "a_spec.lua:7: is in a loop 1\n6 passed")
    assert.equal(0, status)
  end)

  it("puts each item in exactly one share", function()
    assert.same({ 1, 3 }, share.select({ 1, 2, 3 }, "1/2"))
    assert.same({ 2 }, share.select({ 1, 2, 3 }, "2/2"))
    expect.fails("SHARE must be", share.select, {}, "0/2")
  end)
end)

describe("the process pool #once #slow", function()
  it("limits CPU time apart from wall time", function()
    local problems = {}
    pool.run({
      { name = "busy", command = "ulimit -c 0; while :; do :; done", max_cpu_seconds = 1 },
      { name = "idle", command = "sleep 2", max_cpu_seconds = 1 },
      { name = "stuck", command = "sleep 60", max_seconds = 1 },
    }, { slots = 3, on_exit = function(job, result) problems[job.name] = result.problem end })
    assert.same({ busy = "used more than 1 s of CPU time", stuck = "timed out after 1 s" },
      problems)
  end)

  it("removes the temporary files of a job", function()
    local path
    pool.run({ { name = "litter", command = "mktemp" } },
      { slots = 1, on_exit = function(_, result) path = result.output:match "^/%S+" end })
    assert.is_nil(io.open(assert(path)))
  end)

  it("ends the processes that a job leaves behind", function()
    local lock = build.write("pool.lock", "")
    pool.run({ { name = "parent", command = ("exec 9>%s; flock 9; sleep 100 &"):format(lock) } },
      { slots = 1, on_exit = function(_, result) assert.equal(0, result.status) end })
    assert.same({ "", 0 }, { build.run(("flock --timeout 30 %s true"):format(lock)) })
  end)
end)
