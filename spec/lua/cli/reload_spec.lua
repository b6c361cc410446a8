-- SIGHUP under `neap run`.

local build = require "support.build"
local fs = require "neap.base.fs"

describe("SIGHUP #real #once", function()
  it("applies the stack file again, and a broken one changes nothing", function()
    local dir = assert(build.run("mktemp -d"):match "^/%S+")
    finally(function() build.run("rm -r " .. dir) end)
    assert(fs.write_file(dir .. "/main.lua", [[
      local ffi, fs, neap = require "ffi", require "neap.base.fs", require "neap"
      ffi.cdef "int raise(int);"
      local path, records = arg[1] .. "/stack.lua", {}
      local function write(text)
        fs.write_file(path, "return extend('teaching', {" .. text .. "})")
      end
      write "fifo { gap_timeout = '1s' }"
      neap.log.configure { sink = function(_, record)
        if record.event == "reload" then table.insert(records, record) end
      end }
      neap.run(function()
        local ann = neap.assert(neap.join("reload", { stack = path, name = "ann" }))
        for count, text in ipairs { "fifo { gap_timeout = '2s' }", "fifo { gap_timeout = 3 }",
          "udp { ip_ttl = 3 }" } do
          write(text)
          ffi.C.raise(1)
          repeat neap.sleep "10ms" until records[count]
          print(ann.fifo.gap_timeout, records[count].level, records[count].text)
        end
        ann:leave()
      end)]]))
    local output, status = build.run(("NEAP_LOG=info timeout 60 %s run %s/main.lua %s")
      :format(build.neap, dir, dir))
    assert(status == 0, output)
    assert.matches("2s\tinfo\t[^\n]*stack.lua applied\n2s\terror\t[^\n]*stack.lua:1: "
      .. "fifo.gap_timeout[^\n]*\n2s\terror\t[^\n]*udp.ip_ttl %d+ %-> 3 needs a restart", output)
  end)
end)
