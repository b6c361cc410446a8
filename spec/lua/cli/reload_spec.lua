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

  it("reads all files by the paths of the join, after a change of directory #slow", function()
    local dir = assert(build.run("mktemp -d"):match "^/%S+")
    finally(function() build.run("rm -r " .. dir) end)
    assert(fs.make_directory(dir .. "/work"))
    local STACK = [[return extend("base.lua", { stable(require %q),
      before("udp", plain {}), encrypted { key_file = "group.key" } })]]
    for name, text in pairs {
      ["app.lua"] = STACK:format "site", ["edited.lua"] = STACK:format "other",
      ["base.lua"] = 'return extend("lan", {})',
      ["site.lua"] = 'return { interval = "5s" }', ["other.lua"] = 'return { interval = "7s" }',
      ["plain.lua"] = 'return require("neap").layer "plain" { doc = "Does nothing." }',
      ["work/app.lua"] = "error 'wrong'", ["work/base.lua"] = "error 'wrong'",
      ["work/other.lua"] = "error 'wrong'",
      ["main.lua"] = [[
        local ffi, neap, text = require "ffi", require "neap", nil
        ffi.cdef "int raise(int); int chdir(const char *);"
        neap.log.configure { sink = function(_, record)
          if record.event == "reload" then text = record.text end
        end }
        neap.run(function()
          local ann = neap.assert(neap.join("moved", { stack = "app.lua", name = "ann" }))
          assert(os.rename("edited.lua", "app.lua") and os.rename("two.key", "group.key"))
          assert(ffi.C.chdir "work" == 0)
          ffi.C.raise(1)
          repeat neap.sleep "10ms" until text
          print(ann.stable.interval, ann.encrypt.keys, text)
          ann:leave()
        end)]],
    } do assert(fs.write_file(dir .. "/" .. name, text)) end
    local output, status = build.run(("cd %s && neap=%s && \"$neap\" keygen group.key && "
      .. 'cp group.key two.key && "$neap" keygen two.key && '
      .. 'NEAP_LOG=info timeout 60 "$neap" run main.lua')
      :format(dir, build.quote(fs.absolute(build.neap))))
    assert(status == 0, output)
    assert.matches("7s\t2\tSIGHUP: ann: app.lua applied; encrypt: keys ", output)
  end)
end)
