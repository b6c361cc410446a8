-- A host program whose locale has a decimal comma.

local build = require "support.build"

local LOCALE = 'LC_NUMERIC\ndecimal_point ","\nthousands_sep ""\ngrouping -1\nEND LC_NUMERIC\n'

local PROGRAM = [[
local ffi, neap, serialize = require "ffi", require "neap", require "neap.base.serialize"
ffi.cdef "int snprintf(char *, size_t, const char *, ...);"
local function format_in_host(number)
  local text = ffi.new "char[32]"
  ffi.C.snprintf(text, 32, "%g", number)
  return ffi.string(text)
end
assert(os.setlocale("comma", "numeric"))

local sim = neap.sim {}
local ann = sim:join("g", { stack = "lan", name = "ann" })
sim:run "5s"
sim:spawn(function()
  neap.assert(ann.stack:set({ mfc = { min_threshold = "0.25" } }, { all = true }))
end)
sim:run "1s"
local bob = sim:join("g", { stack = "lan", name = "bob" })
sim:run "5s"
print(bob.mfc.min_threshold, tostring(bob.stack:show()):match "min_threshold%D*([%d.,]+)")
print(select(2, pcall(function() bob.mfc.min_threshold = 1.5 end)):match "%S+ is outside")
print(serialize.write(1.5e-300), (serialize.read "d1.25e-300;"))
print(format_in_host(0.5))
]]

describe("a locale with a decimal comma #slow", function()
  it("changes no number of Neap's, and stays in force for the host", function()
    local directory = build.temp_dir()
    finally(function() build.run("rm -r " .. directory) end)
    build.run(("localedef -c -i %s %s/comma"):format(build.write("comma.def", LOCALE), directory))
    local text = build.run(("LOCPATH=%s %s run %s")
      :format(directory, build.neap, build.write("comma.lua", PROGRAM)))
    assert.equal("0.25\t0.25\n1.5 is outside\nd1.5000000000000001e-300;\t1.25e-300\n0,5\n", text)
  end)
end)
