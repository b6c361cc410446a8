-- The contract of csrc/core/store.h in both worlds, and the faults of a real disk.
-- spec/core/sim/process_spec.lua has the simulated faults.

local build = require "support.build"
local expect = require "support.expect"
local keys = require "neap.base.keys"
local neap = require "neap"

local directory
local function open() return neap.open_store("test", { directory = directory .. "/a/b" }) end
local function path() return directory .. "/a/b/test.db" end
local function shell(command) assert.same({ "", 0 }, { build.run(command) }) end

local function with_directory()
  before_each(function() directory = build.temp_dir() end)
  after_each(function() shell("rm -r " .. directory) end)
end

local function run_real(f)
  local done
  neap.run(function()
    f()
    done = true
    neap.stop()
  end)
  assert.is_true(done)
end

local function run_simulated(f)
  local sim, done = neap.sim {}, false
  finally(function() sim:close() end)
  sim:start("ann", function()
    f()
    done = true
  end)
  sim:run "60s"
  assert.is_true(done)
end

-- Applies random operations to a store and to a table, and compares what they read.
local function compare_with_model(seed)
  math.randomseed(seed)
  local store, model, synced = assert(open()), {}, {}
  local function random_key()
    local key = ("a\0\255b"):sub(math.random(4)):sub(1, math.random(2))
    return math.random(9) == 1 and ("\255"):rep(255) or key .. ("\0"):rep(math.random(0, 3))
  end
  local function bound() return math.random(6) > 1 and random_key() or nil end
  local function range(from, to)
    local found = {}
    for _, key in ipairs(keys.sorted(model)) do
      if key >= (from or "") and (not to or key < to) then found[#found + 1] = key end
    end
    return found
  end
  for step = 1, 4000 do
    local choice, key, from, to = math.random(100), random_key(), bound(), bound()
    if choice <= 35 then
      model[key] = tostring(step):rep(({ 0, 1, 1, 3000 })[math.random(4)])
      store:put(key, model[key])
    elseif choice <= 50 then
      model[key] = nil
      store:remove(key)
    elseif choice <= 53 then
      for _, removed in ipairs(range(from, to)) do model[removed] = nil end
      store:remove_range(from, to)
    elseif choice <= 57 then -- The next operations run while this batch is on its way.
      synced = keys.copy(model)
      local syncing = store
      neap.spawn(function() syncing:sync() end)
      neap.sleep(choice == 57 and "5ms" or "1us")
    elseif choice == 58 and step % 4 == 0 then
      store:close()
      store, model = assert(open()), keys.copy(synced)
    else
      local found = range(from, to)
      assert.equal(model[key], (store:get(key)))
      assert.same({ found[1], model[found[1]] }, { store:first(from, to) })
      assert.same({ found[#found], model[found[#found]] }, { store:last(from, to) })
    end
  end
  store:close()
end

for _, world in ipairs {
  { "simulated", run_simulated, "" }, { "real", run_real, " #real #slow" },
} do
  local run = world[2]
  describe(("a %s store #once%s"):format(world[1], world[3]), function()
    with_directory()

    it("is an ordered map that shows writes before their sync", function()
      run(function()
        local store = assert(open())
        for _, key in ipairs { "b", "a\255", "c", "a", "ab", "d" } do
          store:put(key, key:upper())
        end
        store:put("c", "")
        store:remove "a"
        assert.same({ "AB", "" }, { store:get "ab", store:get "c", (store:get "a") })
        assert.same({ "a\255", "A\255" }, { store:last("a", "b") })
        assert.is_nil(store:first("aa", "ab"))
        assert.is_nil(store:last("ac", "ad"))
        store:remove_range("ac", "c")
        local found = {}
        for key in store:each() do found[#found + 1] = key end
        assert.same({ "ab", "c", "d" }, found)
        assert.equal("refused", select(2, open()))
        assert.error_matches(function() store:put("", "x") end, "the length of the key")
        assert.error_matches(function() neap.open_store "../x" end, "the name must have")
        store:close()
        assert.is_nil(open():first())
      end)
    end)

    it("agrees with a model across syncs and reopening #slow", function()
      run(function() compare_with_model(1) end)
    end)

    it("reports a layer's batches in order", function()
      local reported, name = {}, "batches_" .. world[1]:match "%a+"
      neap.layer(name) {
        doc = "Writes batches, of which every second is empty.",
        open = function(self)
          local store = self:open_store("log", { directory = directory })
          for n = 1, 50 do
            if n % 2 == 1 then store:put("n", tostring(n)) end
            store:sync(function() table.insert(reported, n) end)
          end
        end,
      }
      run(function()
        local stack = neap.stack(function(s) return s.stack "s" { "S.", s[name] {}, s.udp {} } end)
        assert(neap.join("store_spec", { stack = stack, name = "ann" }))
        while #reported < 50 do neap.sleep "1ms" end
      end)
      for n = 1, 50 do assert.equal(n, reported[n]) end
    end)
  end)
end

describe("a store on a real disk #real #once #slow", function()
  with_directory()

  -- Appends batches to a log of 2,000 entries, and prints the last index of each durable one.
  local WRITER = [[
    local neap = require "neap"
    local function key(index) return ("log/%012d"):format(index) end
    neap.run(function()
      local store = neap.assert(neap.open_store "test")
      local last = tonumber(store:get "last" or 0)
      for _ = 1, tonumber(os.getenv "BATCHES") do
        for index = last + 1, last + 100 do store:put(key(index), key(index):rep(index % 99)) end
        last = last + 100
        store:remove_range(key(0), key(math.max(last - 1999, 0)))
        store:put("last", tostring(last))
        local ok, _, detail = store:sync()
        io.stdout:write(ok and last or detail, "\n")
        io.stdout:flush()
        if not ok then break end
      end
    end)]]

  local function writer(batches)
    return ("env BATCHES=%d NEAP_DATA_DIR=%s/a/b %s run %s"):format(batches, directory, build.neap,
      build.write("store_writer.lua", WRITER))
  end

  -- Runs the writer for `batches`, calls f, and kills it. Returns the last index that it printed.
  local function kill_writer(batches, f)
    local pipe = assert(io.popen("echo $$; exec " .. writer(1e6)))
    local pid, last = pipe:read "*n", nil
    for _ = 1, batches do last = pipe:read "*n" end
    local ok, problem = pcall(f or tostring, last)
    shell("kill -KILL " .. pid)
    last = tonumber(pipe:read("*a"):match "(%d+)\n$") or last
    pipe:close()
    assert(ok, problem)
    return (assert(last))
  end

  local function check_log(confirmed)
    run_real(function()
      local store = assert(open())
      local last = tonumber(store:get "last")
      assert(last == confirmed or last == confirmed + 100, last)
      local index = math.max(last - 2000, 0)
      for key, value in store:each "log/" do
        index = index + 1
        assert(key == ("log/%012d"):format(index) and value == key:rep(index % 99), key)
      end
      assert.equal(last, index)
    end)
  end

  local function expect_refusal(code, text)
    run_real(function()
      local store, actual, detail = open()
      assert.same({ nil, code }, { store, actual })
      expect.has(detail, path() .. text)
    end)
  end

  local function overwrite(file, find, bytes)
    local at = type(find) == "number" and find or build.read(file):find(find, 1, true) - 1
    local handle = assert(io.open(file, "r+b"))
    handle:seek("set", at)
    handle:write(bytes)
    handle:close()
  end

  it("keeps whole batches, and all the confirmed ones, when its process is killed", function()
    for batches = 1, 31, 6 do check_log(kill_writer(batches)) end
  end)

  it("is refused while another process has it open", function()
    check_log(kill_writer(1, function() expect_refusal("refused", " is already open") end))
  end)

  -- Runs `code` in a program that has `store` open. Returns its output.
  local function run_forking(code)
    local program = build.write("store_fork.lua", [[
      local neap, ffi = require "neap", require "ffi"
      ffi.cdef "int fork(void), wait(int *), close(int), raise(int), sleep(int);"
      io.stdout:setvbuf "no"
      neap.run(function()
        local C, store = ffi.C, assert(neap.open_store "forked")
    ]] .. code .. " end)")
    return (build.run(("NEAP_DATA_DIR=%s timeout 20 %s run %s"):format(directory, build.neap,
      program)))
  end

  for _, ending in ipairs { "store:close() assert(neap.open_store 'forked')", "C.raise(9)" } do
    it("is not kept locked by a forked child after " .. ending:match "^%S+", function()
      local text = run_forking([[
        local child = C.fork()
        if child == 0 then C.close(1) C.close(2) C.sleep(60) C.raise(9) end
        print(child) ]] .. ending)
      local second = run_forking "print 'open'"
      shell("kill -KILL " .. text:match "%d+")
      assert.is_nil(text:find "refused")
      assert.equal("open\n", second)
    end)
  end

  it("cannot be read by a forked child", function()
    assert.matches("belongs to the parent process", run_forking [[
      if C.fork() == 0 then return print(pcall(store.get, store, "key")) end
      C.wait(nil)]])
  end)

  it("stays locked and usable if a forked child closes it or exits", function()
    assert.equal(("closed refused 0 refused true\n"):rep(2), run_forking [[
      for round = 1, 2 do
        if C.fork() == 0 then
          io.write(select(2, store:sync()), " ")
          if round == 1 then store:close() end
          io.write(select(2, neap.open_store "forked"), " ")
          return
        end
        local status = ffi.new "int[1]"
        C.wait(status)
        store:put("key", "value")
        io.write(status[0], " ", select(2, neap.open_store "forked"), " ")
        print(store:sync())
      end]])
  end)

  it("reuses the space of removed entries", function()
    expect.has(build.run(writer(300)), "\n30000\n")
    assert.is_true(#build.read(path()) < 4e6) -- 25 MB were written, and 1.7 MB remain.
  end)

  it("reports a full disk and loses nothing", function()
    if select(2, build.run "unshare --mount true") ~= 0 then return pending "needs root" end
    local text = build.run(("unshare --mount sh -c 'cd %s && mkdir a b && mount -t tmpfs -o "
      .. "size=1m none a && cd - && %s; cp -r %s/a/b %s'"):format(directory, writer(99), directory,
      directory))
    expect.has(text:lower(), ("has failed: %s: no space left on device"):format(path():lower()))
    shell(("mv %s/b %s/a"):format(directory, directory))
    check_log(tonumber(text:match "(%d+)\nthe store"))
  end)

  local DAMAGE = {
    { "a changed value", function() overwrite(path(), ("log/000000000110"):rep(3), "L") end },
    { "a changed page", function() overwrite(path(), 4096, ("\7"):rep(4096)) end },
    { "a changed header", function() overwrite(path(), 0, "garbage") end },
    { "half a file", function() shell("truncate -s 65536 " .. path()) end },
    { "an emptied file", function() shell("truncate -s 0 " .. path()) end },
    { "a lost write-ahead log", function()
      kill_writer(2)
      assert(os.remove(path() .. "-wal"))
    end },
    { "a damaged write-ahead log", function()
      kill_writer(2)
      overwrite(path() .. "-wal", 100, "garbage")
    end },
    { "an older copy", function()
      shell(("cp %s %s/old && %s >/dev/null && cp %s/old %s"):format(path(), directory, writer(1),
        directory, path()))
    end },
  }
  for _, damage in ipairs(DAMAGE) do
    it("is refused with " .. damage[1], function()
      build.run(writer(2))
      damage[2]()
      expect_refusal("system", " is corrupt: ")
    end)
  end

  it("leaves the database of another program unchanged", function()
    build.run(writer(1))
    overwrite(path(), 68, "\0\0\0\0") -- SQLite's application id.
    local before = build.read(path())
    expect_refusal("system", " is the database of another program")
    assert.is_true(before == build.read(path()))
  end)

  for _, has_log in ipairs { false, true } do
    local place = has_log and "log" or "file"
    it(("is refused untouched if its %s has an unknown version #slow"):format(place), function()
      build.run(writer(1))
      shell(("sqlite3 %s %s 'PRAGMA user_version = 99' >/dev/null")
        :format(has_log and "-cmd '.dbconfig no_ckpt_on_close on'" or "", path()))
      local function files() return build.run(("cd %s/a/b && md5sum *"):format(directory)) end
      local before = files()
      assert.equal(has_log, before:find "-wal" ~= nil)
      expect_refusal("system",
        " has store format version 99, but this version of Neap reads only 1")
      assert.equal(before, files())
    end)
  end

  it("is refused if it is a copy without the lock file", function()
    build.run(writer(1))
    assert(os.remove(path() .. "-lock"))
    expect_refusal("system", " has no lock file, so it is a backup")
    shell(("touch %s-lock"):format(path()))
    check_log(100)
  end)

  local MOVES = {
    { "its directory is deleted", "rm -r a", "deleted or moved" },
    { "its directory is renamed", "mv a/b a/c", "deleted or moved" },
    { "its directory is replaced by a copy", "mv a c && cp -r c a", "replaced" },
    { "its file is replaced", "cp a/b/test.db copy && mv copy a/b/test.db", "replaced" },
    { "its log is deleted", "rm a/b/test.db-wal", "deleted or moved" },
    { "its lock file is deleted", "rm a/b/test.db-lock", "deleted or moved" },
    { "a link in its path is changed", "cp -r c d && ln -sfn d a", "replaced",
      before = "mkdir c && ln -s c a" },
  }
  for _, move in ipairs(MOVES) do
    it("fails the next sync after " .. move[1], function()
      shell(("cd %s && %s"):format(directory, move.before or "true"))
      run_real(function()
        local store = assert(open())
        store:put("x", "1")
        assert(store:sync())
        shell(("cd %s && %s"):format(directory, move[2]))
        store:put("x", "2")
        local ok, code, detail = store:sync()
        assert.same({ nil, "system" }, { ok, code })
        expect.has(detail, "the open file was " .. move[3], "test.db")
        assert.equal("system", (select(2, store:get "x")))
      end)
    end)
  end

  it("does not depend on the working directory once it is open", function()
    local program = build.write("store/chdir.lua", [[
      local ffi, neap = require "ffi", require "neap"
      ffi.cdef "int chdir(const char *);"
      neap.run(function()
        assert(ffi.C.chdir(arg[1] .. "/start") == 0)
        local store = neap.assert(neap.open_store("test", { directory = "../.data" }))
        assert(ffi.C.chdir "/" == 0 and os.remove(arg[1] .. "/start"))
        store:put("x", "1")
        neap.assert(store:sync())
        assert(os.remove(arg[1] .. "/.data/test.db"))
        io.write((select(2, store:sync())))
      end)]])
    shell(("mkdir %s/start"):format(directory))
    local command = ("%s run %s %s"):format(build.neap, program, directory)
    assert.same({ "system", 0 }, { build.run(command) })
  end)

  it("says why it cannot create its directory", function()
    shell(("touch %s/a"):format(directory))
    run_real(function() expect.has(select(3, open()), "cannot create the directory") end)
  end)
end)

describe("an application's writes without a sync", function()
  with_directory()

  it("make close fail", function()
    run_real(function()
      for _, method in ipairs { "put", "remove", "remove_range" } do
        local store = assert(open())
        store[method](store, unpack(method == "put" and { "a", "b" } or { "a" }))
        local ok, code, detail = store:close()
        assert.same({ nil, "closed" }, { ok, code })
        expect.has(detail, "'test' has lost the writes since its last sync")
        assert.is_true(store:close())
      end
      local store = assert(open())
      store:put("a", "b")
      assert(store:sync())
      assert.is_true(store:close())
    end)
  end)

  it("make neap.run fail if it has to close the store", function()
    expect.fails("'test' has lost the writes", neap.run, function() open():put("a", "b") end)
  end)
end)
