-- `luarocks make` in this directory installs the Lua module and the neap command. Use
-- `make install` to get the C library and the manual page as well.
--
-- LuaJIT 2.1, libuv 1.44 or later, libedit, libsodium and SQLite come from the system;
-- `make deps` installs or lists them. The build always uses LuaJIT's headers, whichever Lua 5.1
-- runs LuaRocks, and runs the `luajit` executable to generate the FFI declarations.
-- Only `neap import` needs LuaExpat.

rockspec_format = "3.0"
package = "neap"
version = "0.5.0-1"
source = { url = "file://." }
description = {
  summary = "Reliable group communication for LuaJIT",
  license = "MIT",
}
supported_platforms = { "linux" }
dependencies = { "lua == 5.1", "argparse >= 0.6", "luaexpat" }
build = {
  type = "make",
  build_target = "all",
  install_target = "install-lua",
  variables = { CFLAGS = "$(CFLAGS)" },
  install_variables = {
    BINDIR = "$(BINDIR)",
    LUADIR = "$(LUADIR)",
    LUALIBDIR = "$(LIBDIR)",
    -- LuaRocks then moves the files from these directories into the tree. Only their relative
    -- positions there matter.
    FINAL_BINDIR = "/tree/bin",
    FINAL_LUADIR = "/tree/share/lua/5.1",
    FINAL_LUALIBDIR = "/tree/lib/lua/5.1",
  },
  copy_directories = {},
}
