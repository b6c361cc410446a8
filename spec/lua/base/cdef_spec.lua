-- The generated FFI declarations have the same memory layout as the C structs.

local core = require "neap.core"
local ffi = require "ffi"

require "neap.base.cdef"

-- Extracts the field name from a declaration such as "struct neap_peer *to" or "char name[64]".
local function name_of(field)
  return field:gsub("%b{}", ""):gsub("%[.*$", ""):match "([%w_]+)$"
end

describe("the FFI declarations", function()
  it("match the field offsets and struct sizes of the C compiler", function()
    local layouts = core.struct_layouts()
    assert.is_true(#layouts > 800)
    for index = 1, #layouts, 4 do
      local struct, field = "struct " .. layouts[index], layouts[index + 1]
      local offset, size = layouts[index + 2], layouts[index + 3]
      if field == "" then
        assert.equal(size, ffi.sizeof(struct), struct)
      else
        assert.equal(offset, (ffi.offsetof(struct, name_of(field))), struct .. " " .. field)
      end
    end
  end)

  it("are not declared again when the module is reloaded", function()
    package.loaded["neap.base.cdef"] = nil
    assert.truthy(require "neap.base.cdef")
  end)
end)
