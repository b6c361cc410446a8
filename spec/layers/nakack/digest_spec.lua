-- The effect of digest events on nakack's streams. The tests are in
-- spec/support/fixtures/digest_events.c, a C program that sends the events directly, without a
-- membership layer. It also checks that the member lists in nakack's events do not leak peer
-- references.

local build = require "support.build"

local function run(command)
  -- Do not pass on the sanitizer runtime that may be preloaded for LuaJIT.
  return build.run(("env -u LD_PRELOAD sh -c '%s'"):format(command))
end

describe("nakack digest events", function()
  it("open, advance or redeliver streams according to their kind", function()
    local dir, program = build.dir, build.dir .. "/digest_events"
    -- The list comes from the sources, because the build keeps the objects of files that are gone.
    local sources = ("base schema core config reliable wire channel debug layers/nakack")
      :gsub("%S+", "csrc/%0/*.c")
    local objects = run("echo " .. sources):gsub("csrc/(%S+)%.c\n?", dir .. "/obj/%1.o")
    local text, code = run(("%s -std=c23 -D_GNU_SOURCE -O1 -g -Icsrc "
      .. "-o %s spec/support/fixtures/digest_events.c %s -lsodium -lm")
      :format(build.cc, program, objects))
    assert(code == 0, text)
    text, code = run(program)
    assert(code == 0, text)
    assert.matches("passed", text)
  end)
end)
