-- The generated FFI declarations have the same memory layout as the C structs.

local build = require "support.build"
local core = require "neap.core"
local ffi = require "ffi"

local C = require "neap.base.cdef"

-- Lists C conditions that state each size, offset and constant as LuaJIT has computed it.
local function conditions()
  local list = {}
  local function add(format, ...) list[#list + 1] = format:format(...) end
  for struct, body in core.cdef():gmatch "%f[^\n%z](struct [%w_]+) ?(%b{})" do
    add("sizeof(%s) == %d", struct, ffi.sizeof(struct))
    add("_Alignof(%s) == %d", struct, ffi.alignof(struct))
    for word in body:gmatch "[%a_][%w_]*" do
      local offset, bit = ffi.offsetof(struct, word)
      if offset and not bit then add("offsetof(%s, %s) == %d", struct, word, offset) end
    end
  end
  for body in core.cdef():gmatch "%f[%w_]enum [%w_]* ?(%b{})" do
    for name in body:gmatch "[{,] ?([%a_][%w_]*)" do add("%s == %d", name, C[name]) end
  end
  return list
end

describe("the FFI declarations", function()
  it("match the field offsets, struct sizes and constants of the C compiler #slow", function()
    local list = conditions()
    assert.is_true(#list > 800)
    local headers = build.run(("grep -o 'csrc/[a-z_/]*\\.h' %s/obj/bind/declarations.d | sort -u")
      :format(build.dir))
    local path = build.write("cdef.c", headers:gsub("csrc/(%S+)", '#include "%1"')
      .. table.concat(list, "\n"):gsub("[^\n]+", '_Static_assert(%0, "%0");'))
    local text, code = build.run("env -u LD_PRELOAD ${CC:-cc} -std=c23 -D_GNU_SOURCE -Icsrc "
      .. "$(pkg-config --cflags luajit libuv) -fsyntax-only " .. path)
    assert(code == 0, text)
  end)

  it("include every function and constant that the library uses", function()
    local names = build.run "grep -rhoE '[^.]\\bC\\.(neap|NEAP)_\\w+' lua | sort -u"
    assert.matches("C.neap_bind_send", names, 1, true)
    for name in names:gmatch "C%.(%S+)" do assert.truthy(C[name]) end
  end)

  it("say why they leave out a function with a 32-bit unsigned result", function()
    local path = build.write("narrow.i",
      '# 1 "csrc/narrow.h"\n__attribute__((visibility("default"))) uint32_t neap_narrow(void);\n')
    local text = build.run("${LUAJIT:-luajit} csrc/bind/cdef.lua < " .. path)
    assert.matches("Left out: uint32_t neap_narrow.* all 64 bits", text)
  end)

  it("are not declared again when the module is reloaded", function()
    package.loaded["neap.base.cdef"] = nil
    assert.truthy(require "neap.base.cdef")
  end)
end)
