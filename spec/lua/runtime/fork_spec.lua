-- A program that forks during neap.run.

local build = require "support.build"
local expect = require "support.expect"
local namespace = require "support.namespace"

-- The learner bob holds a lock when the process forks. The child runs the code in place of %s.
local PROGRAM = [[
  local neap, ffi = require "neap", require "ffi"
  ffi.cdef "int fork(void), wait(int *);"
  io.stdout:setvbuf "no"
  neap.run(function()
    local function start(name)
      return neap.assert(neap.replicate("forking", { name = name,
        with = { raft = { voters = "ann", directory = arg[1] .. "/" .. name } } }))
    end
    local ann, bob = start "ann", start "bob"
    neap.assert(bob:lock "printer":acquire())
    if ffi.C.fork() == 0 then %s end
    local status = ffi.new "int[1]"
    ffi.C.wait(status)
    print("status", status[0] / 256)
    print("put", bob:linearizable_map "m":put("key", 1, { timeout = "10s" }))
    print("acquire", ann:lock "printer":acquire { timeout = "200ms" })
    print("repl", io.popen("find " .. arg[1] .. " -type s | wc -l"):read())
    neap.stop()
  end, { repl = true })]]

describe("a forked child #real #once", function()
  local directory
  setup(namespace.enter)
  teardown(namespace.leave)
  before_each(function() directory = build.temp_dir() end)
  after_each(function() build.run("rm -r " .. directory) end)

  for _, case in ipairs {
    { "os.exit(3)", "status\t3" },
    { "return", "status\t0" },
    { "error 'failed'", "status\t1", "failed" },
    { "bob.channel:close()", "status\t1", "a forked child cannot use the event loop" },
    { "bob:leave()", "status\t1", "a forked child cannot use the event loop" },
    { "neap.sleep '1s'", "status\t1", "a forked child cannot use the event loop" },
  } do
    local tag = case[1] == "os.exit(3)" and "" or " #slow"
    it("leaves the members of its parent alone after " .. case[1] .. tag, function()
      local text = build.run(("XDG_RUNTIME_DIR=%s timeout 60 %s run %s %s"):format(directory,
        build.neap, build.write("forking.lua", PROGRAM:format(case[1])), directory))
      expect.has(text, "put\ttrue", "acquire\tnil\ttimeout", "repl\t1", unpack(case, 2))
    end)
  end
end)
