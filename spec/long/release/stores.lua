-- The last release writes every kind of stored data, and is killed. This build must read all of it,
-- add to it, and read it again. The programs are in stores/.
--
--     luajit spec/long/release/stores.lua OLD_NEAP NEW_NEAP

package.path = "spec/?.lua;" .. package.path

local Process = require "long.release.process"
local build = require "support.build"
local uv = require "luv"

local OLD, NEW = arg[1], arg[2]
local PROGRAMS = uv.cwd() .. "/spec/long/release/stores/"
local OLD_ROUNDS, ALL_ROUNDS = "2", "3" -- See stores/contents.lua.

local directory = build.temp_dir()

local variable -- For the next processes, as NAME=VALUE.

local function start(neap, args, on_line)
  local name = ("the %s build's `neap %s`"):format(neap == OLD and "old" or "new",
    table.concat(args, " "))
  return Process.start { name = name, neap = neap, args = args, directory = directory,
    variable = variable, on_line = on_line or function() end }
end

local function run(neap, ...)
  local process = start(neap, { ... })
  if process:wait() ~= 0 then error(process:describe(), 0) end
end

-- Runs a program until it is done, and kills it, so that its stores are left as after a crash.
local function run_and_crash(neap, program, ...)
  local is_done = false
  local process = start(neap, { "run", PROGRAMS .. program, ... }, function(line)
    is_done = is_done or line == "done"
  end)
  Process.await(process.name, function() return is_done or process.status end)
  if not is_done then error(process:describe(), 0) end
  process:wait "sigkill"
end

local function read_and_extend(program, ...)
  run_and_crash(NEW, program, OLD_ROUNDS, ALL_ROUNDS, ...)
  run_and_crash(NEW, program, ALL_ROUNDS, ALL_ROUNDS, ...)
end

-- Backs up a copy of a voter, because opening the original would empty its write-ahead log.
local function back_up(voter, name)
  local output, status = build.run(([[cd %s && umask 077 && cp -a %s source && mkdir %s &&
    sqlite3 source/raft.db "VACUUM INTO '%s/raft.db'" && rm -r source]])
    :format(directory, voter, name, name))
  assert(status == 0, output)
end

local function move_files(from, to)
  from, to = build.quote(from), build.quote(to)
  local output, status = build.run(("cd %s && mkdir -p %s && mv %s/* %s")
    :format(directory, to, from, to))
  assert(status == 0, output)
end

-- Neap 0.3 kept the white space around a variable in the path, and its stores may still be there.
-- This build must refuse to start beside such a store, even if the variable has been corrected, and
-- its step must keep it.
local function check_untrimmed(value)
  variable = "NEAP_DATA_DIR=unmoved"
  run_and_crash(OLD, "application.lua", "0", OLD_ROUNDS)
  move_files("unmoved", value)
  local from, to
  value = value:gsub('"', "") -- With them, the error only asks to remove them.
  for _, given in ipairs { value, value:match "%S+" or "" } do
    variable = "NEAP_DATA_DIR=" .. given
    local process = start(NEW, { "run", PROGRAMS .. "application.lua", "0", "0" })
    Process.await(process.name, function() return process.status end)
    from, to = process.errors:match "in the directory '(.-)'.*move its files to '(.-)'"
    if not from then error(process:describe(), 0) end
  end
  move_files((from:gsub("\\r", "\r")), to)
  read_and_extend "application.lua"
  variable = nil
end

Process.run(function()
  for _, value in ipairs { "crlf\r", "slash/\r", " " .. directory .. "/leading", "\r",
    '"quoted"\r' } do
    check_untrimmed(value)
  end
  build.run(("rm -r %s/neap-data"):format(directory))

  local programs = { "raft.lua", "layer.lua", "application.lua" }
  for _, program in ipairs(programs) do run_and_crash(OLD, program, "0", OLD_ROUNDS) end
  back_up("ann", "backup")
  back_up("ann", "recovered")
  run(OLD, "recover", "recovered", "--force")
  run(OLD, "run", PROGRAMS .. "stacks.lua", "write")
  run(OLD, "keygen", "keys")

  for _, program in ipairs(programs) do read_and_extend(program) end
  run(NEW, "recover", "backup", "--force")
  read_and_extend("raft.lua", "backup")
  read_and_extend("raft.lua", "recovered")
  run(NEW, "run", PROGRAMS .. "stacks.lua", "read")
  run(NEW, "run", PROGRAMS .. "key.lua", "keys")

  -- A member that goes back to the release keeps its directory.
  for _, program in ipairs(programs) do run_and_crash(OLD, program, ALL_ROUNDS, ALL_ROUNDS) end
  print "Raft directories, backups, the stores of layers and programs, saved stacks and keys open"
end)
