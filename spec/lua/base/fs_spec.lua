-- File system helpers.

local build = require "support.build"
local fs = require "neap.base.fs"
local lfs = require "lfs"

describe("fs", function()
  local root = build.scratch .. "/fs"
  before_each(function() build.run("rm -rf " .. root) end)

  it("lists and finds files in order, omitting hidden ones", function()
    assert(fs.make_directory(root .. "/it's here"))
    for _, name in ipairs { "z.lua", ".hidden.lua", "a.txt", "it's here/b.lua" } do
      assert(fs.write_file(root .. "/" .. name, name))
    end
    assert.same({ "a.txt", "it's here", "z.lua" }, fs.list(root))
    assert.same({ root .. "/it's here/b.lua", root .. "/z.lua" }, fs.find(root, "%.lua$"))
    assert.same({}, fs.list(root .. "/missing"))
  end)

  it("reports read and write errors with the path", function()
    assert.same({ nil, "/: Is a directory" }, { fs.read_file "/" })
    assert.same({ nil, "/dev/full: No space left on device" }, { fs.write_file("/dev/full", "x") })
  end)

  it("creates a private file without truncating an existing one", function()
    local path = root .. "/private/file"
    assert(fs.create_private_file(path))
    assert.equal("rw-------", lfs.attributes(path, "permissions"))
    assert.equal("rwx------", lfs.attributes(root .. "/private", "permissions"))
    assert(fs.write_file(path, "secret"))
    assert(fs.create_private_file(path))
    assert.equal("secret", fs.read_file(path))
  end)
end)
