-- Key files, `neap keygen`, and the rotation of keys in a running group (E3).

local build = require "support.build"
local expect = require "support.expect"
local fs = require "neap.base.fs"
local group = require "support.group"
local neap = require "neap"
local sealing = require "support.sealing"

local OLD, NEW = sealing.new_key(), sealing.new_key()
local OTHERS = {}
for index = 1, 7 do OTHERS[index] = sealing.new_key() end

describe("neap keygen #once", function()
  local dir
  before_each(function() dir = build.temp_dir() end)
  after_each(function() build.run("rm -rf " .. dir) end)

  local function keygen(path) return build.run(("%s keygen %s"):format(build.neap, path)) end

  it("creates a private file, appends to it, and prints only the id #slow", function()
    local path = dir .. "/group.key"
    local first = build.run(("umask 0; %s keygen %s"):format(build.neap, path))
    assert.equal("600\n", (build.run("stat -c %a " .. path)))
    local before = fs.read_file(path) .. "# no newline"
    sealing.write(path, before)
    local second, status = keygen(path)
    assert.equal(0, status)
    assert.equal(before, fs.read_file(path):sub(1, #before))
    assert.same({ first:match "^(%x+)\n$", second:match "^(%x+)\n$" },
      { fs.read_file(path):match(("^(%s) %s\n# no newline\n(%s) %s\n$"):format(("%x"):rep(8),
        ("%x"):rep(64), ("%x"):rep(8), ("%x"):rep(64))) })
    assert.not_equal(first, second)
  end)

  it("leaves a file alone that is not a key file, is full or is public #slow", function()
    local function refuses(path, message)
      local before = fs.read_file(path)
      local text, status = keygen(path)
      expect.has(text, ("neap keygen: key file %s: %s"):format(path, message))
      assert.same({ 1, before }, { status, (fs.read_file(path)) })
    end
    refuses(sealing.write(nil, "root:x:0:0\n"), "line 1: expected a key id and a key")
    refuses(dir .. "/missing/group.key", "No such file or directory")
    local path = dir .. "/group.key"
    for _ = 1, 8 do keygen(path) end
    refuses(path, "full; remove the keys that are no longer in use")
    build.run("chmod 644 " .. path)
    refuses(path, "other users can access it")
    if select(2, build.run(("chmod 600 %s; chown 65534 %s"):format(path, path))) == 0 then
      refuses(path, "belongs to another user")
    end
  end)
end)

describe("a key file", function()
  local sim
  before_each(function() sim = neap.sim {} end)
  after_each(function() sim:close() end)

  local function join(settings)
    return sim:join("chat", { name = "ann", stack = "secure", with = { encrypt = settings } })
  end

  it("is not named in the metrics", function()
    local path = sealing.write(nil, OLD)
    assert(join { key_file = path })
    local text
    sim:spawn(function() text = neap.metrics.text() end)
    sim:run "1ms"
    expect.has(text, "neap_encrypt_")
    assert.is_nil(text:find(path, 1, true))
  end)

  it("may have comments, empty lines, indents, CRLF and a byte order mark", function()
    local path = sealing.write(nil, "\239\187\191# keys\r\t", OLD.id .. " " .. OLD.hex .. "\r\n\n",
      NEW.line:sub(1, -2))
    local ann = join { key_file = path }
    assert.same({ OLD.id, NEW.id }, { unpack(ann.encrypt:status().keys) })
    assert.equal(OLD.id, ann.encrypt.key_in_use)
  end)

  for _, case in ipairs {
    { "is empty", "# nothing\n", "has no key; add one with `neap keygen`" },
    { "has a key without id", OLD.hex, "line 1: expected a key id and a key" },
    { "has a short key", "\n" .. OLD.line:sub(1, -3), "line 2: expected a key id and a key" },
    { "has other characters", OLD.line:sub(1, -4) .. "zz", "line 1: expected a key id and a key" },
    { "has a damaged key", NEW.id .. " " .. OLD.hex, "line 1: the key does not match its id" },
    { "repeats a key", OLD.line .. OLD.line, "line 2: the key is listed twice" },
    { "is too large", OLD.line .. ("#"):rep(9000), "larger than 8192 bytes" },
  } do
    it("fails the join, without being quoted, if it " .. case[1], function()
      local path = sealing.write(nil, case[2])
      local channel, _, detail = join { key_file = path }
      assert.is_nil(channel)
      expect.has(detail, ("encrypt: cannot open: key file %s: %s"):format(fs.absolute(path),
        case[3]))
      assert.is_nil(detail:find(OLD.hex:sub(1, 12), 1, true))
    end)
  end

  it("fails the join if it is missing, is no file, or lacks key_id", function()
    local fifo = sealing.write(nil) .. ".fifo"
    build.run("mkfifo " .. fifo)
    expect.has(select(3, join { key_file = fifo }), "not a regular file")
    expect.has(select(3, join { key_file = "/none" }), "/none: No such file or directory")
    expect.has(select(3, join { key_file = sealing.write(nil, OLD), key_id = NEW.id }),
      "has no key " .. NEW.id)
    os.remove(fifo)
  end)

  local function warning_for(mode)
    local path = sealing.write(nil, OLD)
    build.run(("chmod %s %s"):format(mode, path))
    local warnings = sealing.warnings(join { key_file = path })
    sim:run "1ms"
    return warnings[1]
  end

  for _, mode in ipairs { "604", "602", "660" } do
    it("causes a warning with mode " .. mode, function()
      expect.has(warning_for(mode), "other users can access the key file; run chmod 600")
    end)
  end

  it("may be readable by its group", function() assert.is_nil(warning_for "640") end)
end)

for _, network in ipairs(sealing.NETWORKS) do
  -- Returns a group whose members each have their own file with OLD.
  local function new_group(options)
    local g = group.new { names = {}, loss = options and options.loss }
    g.files = {}
    function g.start(name, ...)
      g.files[name] = sealing.write(nil, ...)
      g:join(name, { stack = sealing.checked_stack(network),
        with = { encrypt = { key_file = g.files[name] } } })
      g.sim:run "2s"
    end
    function g.load(name, ...)
      sealing.write(g.files[name], ...)
      return g[name].encrypt:reload()
    end
    function g.switch(key)
      return g:call(function()
        return g.bob.stack:set({ encrypt = { key_id = key.id } }, { all = true })
      end)
    end
    g.names = { "ann", "bob", "cho" }
    for _, name in ipairs(g.names) do g.start(name, OLD) end
    return g
  end

  describe("key rotation over " .. network .. " #slow", function()
    it("drops no packet and changes no view under load (E3)", group.seeds(function()
      local g = new_group()
      local view, count, stop = g.ann:view().id, 0, false
      g.sim:set { jitter = "2ms", reorder = 0.1 }
      g.sim:spawn(function()
        while not stop do
          count = count + 1
          g.ann:send(tostring(count), { reliable = false, oob = true })
          neap.sleep "1ms"
        end
      end)
      for _, keys in ipairs { { OLD, NEW }, { NEW } } do
        for _, name in ipairs(g.names) do
          assert.equal(#keys, #g.load(name, unpack(keys)))
          g.sim:run "20ms"
        end
        if #keys == 2 then assert(g.switch(NEW)) end
      end
      stop = true
      g.sim:settle()
      for _, name in ipairs(g.names) do
        local e = g[name].encrypt
        assert.same({ NEW.id, 1, 0, 2 },
          { e.key_in_use, e.keys, e.dropped_unknown_key, e.confirmations })
        assert.same({ view, count }, { g[name]:view().id, #g.bodies[name] })
      end
      assert.same({}, g.sim:violations())
    end))

    it("admits joiners at every step", group.seeds(function()
      local g, number = new_group(), 0
      local function admits(expected, ...)
        number = number + 1
        local name = "joiner" .. number
        g.start(name, ...)
        assert.same({ 4, 1, expected.id },
          { #g.ann:view().members, g[name].gms.views, g[name].encrypt.key_in_use })
        g.sim:kill(name)
        g.sim:run "3s"
      end
      admits(OLD, OLD, NEW)
      admits(OLD, NEW, OLD)
      for _, name in ipairs(g.names) do assert(g.load(name, OLD, NEW)) end
      admits(OLD, OLD)
      assert(g.switch(NEW))
      admits(NEW, OLD, NEW)
      admits(NEW, NEW)
      for _, name in ipairs(g.names) do assert(g.load(name, NEW)) end
      admits(NEW, OLD, NEW)
      admits(NEW, NEW)
    end))

    it("admits a joiner whose eighth key is the group's", group.seeds(function()
      local g, keys = new_group(), { [8] = OLD }
      for index = 1, 7 do keys[index] = OTHERS[index] end
      g.start("dan", unpack(keys))
      assert.same({ 4, 1, OLD.id },
        { #g.ann:view().members, g.dan.gms.views, g.dan.encrypt.key_in_use })
    end))
  end)

  if network == "udp" then
    describe("key rotation", function()
      it("is refused by a member that lacks the key #slow", function()
        local g = new_group()
        assert(g.load("ann", OLD, NEW) and g.load("bob", OLD, NEW))
        local ok, code, detail = g.switch(NEW)
        assert.same({ nil, "refused" }, { ok, code })
        assert.matches("cho.*key " .. NEW.id .. " is not loaded; add it to the key file",
          tostring(detail))
        for _, name in ipairs(g.names) do assert.equal(OLD.id, g[name].encrypt.key_in_use) end
      end)

      it("keeps the keys if the file is bad or lacks the key in use #slow", function()
        local g = new_group()
        local function fails(text, ok, _, detail)
          assert.is_nil(ok)
          expect.has(detail, text .. "; the keys are unchanged")
        end
        fails("which is in use; change key_id first", g.load("ann", NEW))
        fails("as written by `neap keygen`", g.load("ann", NEW, OLD, "garbage"))
        os.remove(g.files.ann)
        fails("No such file or directory", g.ann.encrypt:reload())
        g.ann:send "1"
        g.sim:settle()
        assert.same({ 1, "1" }, { g.ann.encrypt.keys, g:received "bob" })
      end)

      it("keeps a key for which the member has voted", function()
        local g = new_group()
        for _, name in ipairs(g.names) do assert(g.load(name, OLD, NEW)) end
        g.sim:pause "cho"
        g.sim:spawn(function()
          g.ann.stack:set({ encrypt = { key_id = NEW.id } }, { all = true })
        end)
        g.sim:run "10ms"
        expect.has(select(3, g.load("bob", OLD)), "to which the group is changing")
        g.sim:resume "cho"
        g.sim:settle()
        assert.equal(NEW.id, g.bob.encrypt.key_in_use)
      end)

      it("survives a restart in the middle of the last step", function()
        local g = new_group()
        for _, name in ipairs(g.names) do g.sim:kill(name) end
        g.start("dan", OLD, NEW)
        g.start("eve", NEW)
        assert.equal(2, #g.eve:view().members)
        assert(g.load("dan", NEW))
      end)

      it("lets parts merge that have switched differently", group.seeds(function()
        local g = new_group()
        for _, name in ipairs(g.names) do assert(g.load(name, OLD, NEW)) end
        g.sim:partition({ "ann", "bob" }, { "cho" })
        g.sim:run "1min"
        assert(g.switch(NEW))
        g.sim:heal()
        g.sim:run "1min"
        assert.same({ 3, NEW.id }, { #g.cho:view().members, g.cho.encrypt.key_in_use })
      end))
    end)
  end
end
