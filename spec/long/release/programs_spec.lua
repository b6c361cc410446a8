-- The checks of programs.lua must be able to fail.

local build = require "support.build"
local fs = require "neap.base.fs"
local programs = require "long.release.programs"

describe("the check of a release's programs #once", function()
  local dir, jobs

  setup(function()
    dir, jobs = build.temp_dir(), {}
    build.run(("cd %s && mkdir -p release/spec release/stacks release/examples/guides && cd release"
      .. " && touch README.md .busted examples/guides/empty.md stacks/lan.lua"):format(dir))
    for _, job in ipairs(programs.jobs(dir .. "/release")) do jobs[job.name] = job end
  end)

  teardown(function() build.run("rm -r " .. dir) end)

  it("fails if a valid stack file cannot share a group with today's #slow", function()
    local job = jobs["the release's stack files"]
    for base, can_share in pairs { lan = true, state = false } do
      local text = ("return extend(%q, {})"):format(fs.absolute("stacks/" .. base .. ".lua"))
      assert(fs.write_file(dir .. "/release/stacks/lan.lua", text))
      local output, status = build.run(job.command)
      assert(status == 0, output)
      assert.equal(can_share, (job.judge { output = output }))
    end
  end)

  it("fails if all cases of a spec are skipped", function()
    local judge = jobs["the release's system/paxos"].judge
    assert.is_true((judge { output = "ok 1 - runs\n1..1\n" }))
    assert.same({ false, "no case has run" }, { judge { output = "ok 1 - # SKIP runs\n1..1\n" } })
  end)
end)
