-- The verdicts of support/run_specs.lua on a tree of small specs, and the limits of its pool.

local build = require "support.build"
local expect = require "support.expect"
local pool = require "support.pool"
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
    .. "env -u NEAP_LIB -u LUA_INIT luajit spec/support/run_specs.lua %s"):format(tree, arguments))
end

describe("the spec runner #once", function()
  it("divides the cases between its variants, and sums up the skipped ones", function()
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
