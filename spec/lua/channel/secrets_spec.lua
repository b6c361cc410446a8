-- Parameters that are declared secret, in a Lua layer and in a plug-in. Every planted text contains
-- "S3CRET", and every planted number "481516".

local ReplSession = require "support.repl_session"
local build = require "support.build"
local complete = require "neap.repl.complete"
local ffi = require "ffi"
local fs = require "neap.base.fs"
local group = require "support.group"
local has = require("support.expect").has
local neap = require "neap"
local remote = require "neap.debug.remote"
local show = require "neap.repl.show"

ffi.cdef "int setenv(const char *, const char *, int); int unsetenv(const char *);"

local ALL = { all = true }
local FIXTURES = fs.real_path "spec/support/fixtures"

-- Returns the text of some values, and all keys and values in them.
local function dump(...)
  local texts, seen = {}, {}
  local function add(value)
    table.insert(texts, tostring(value))
    if type(value) ~= "table" or seen[value] then return end
    seen[value] = true
    for key, field in pairs(value) do
      add(key)
      add(field)
    end
  end
  add { ... }
  return table.concat(texts, "\n")
end

local function assert_masked(text)
  assert.is_nil(text:match "[^\n]*S3CRET[^\n]*" or text:match "[^\n]*481516[^\n]*")
end

local function compile_plugin()
  local path = build.write("secrets/c_vault.so", "")
  local text, code = build.run(("env -u LD_PRELOAD %s -fPIC -shared -Icsrc -o %s %s/c_vault.c")
    :format(build.cc, path, FIXTURES))
  assert(code == 0, text)
  return fs.real_path(path)
end

for _, class in ipairs { "lua_vault", "c_vault" } do
  describe(("a secret parameter of %s%s"):format(class, class == "c_vault" and " #slow" or ""),
    function()
    local dir, layer_file, file, g, log

    -- Writes a stack file in which the layer is called "vault".
    local function write(name, parameters)
      local path = dir .. "/" .. name
      assert(fs.write_file(path, ('return extend("vsync", { before("rsvp", plugin %q { '
        .. 'as = "vault", %s }) })'):format(layer_file, parameters)))
      return path
    end

    local function call(method, ...)
      local arguments = { ... }
      return g:call(function() return g.ann.stack[method](g.ann.stack, unpack(arguments)) end)
    end

    local function ask(request)
      return g:call(function() return remote.ask(g.bob, "ann", request) end)
    end

    local function refusal(...)
      local ok, code, detail = call(...)
      assert.same({ nil, "refused" }, { ok, code })
      return detail
    end

    local function error_of(f, ...) return select(2, pcall(f, ...)) end

    local function command(arguments) return (build.run(build.neap .. " " .. arguments)) end

    local function save()
      local _, notes = neap.assert(g.ann.stack:save(dir .. "/saved.lua", { overwrite = true }))
      return fs.read_file(dir .. "/saved.lua"), notes
    end

    local function repl(...)
      local session, texts = ReplSession.new({ "ann", "bob" }, { stack = file }), {}
      for index, line in ipairs { ... } do texts[index] = session:eval(line) end
      table.insert(texts, dump(complete.at(session.session, 'ann.vault.password = "')))
      session:close()
      return table.concat(texts, "\n")
    end

    setup(function()
      layer_file = class == "c_vault" and compile_plugin() or FIXTURES .. "/lua_vault.lua"
    end)

    -- ann has had a password from each origin, and the layer has been removed and inserted again.
    before_each(function()
      dir, log = build.temp_dir(), {}
      neap.log.configure { level = "debug", sink = function(line) table.insert(log, line) end }
      file = write("app.lua", 'password = "S3CRET-file", pin = 4815161')
      g = group.empty { stack = file }
      g.sim:capture(dir .. "/packets.pcap")
      g:join("ann", { with = { vault = { password = "S3CRET-with" } } }):run "2s"
      g:form { "bob" }
      g.ann.vault.password, g.ann.vault.pin = "S3CRET-set", 4815162
      assert(call("remove", "vault"))
      assert(call "undo")
      g:run "1s"
    end)

    after_each(function()
      ffi.C.unsetenv "SECRETS_SPEC"
      if g then g:close() end
      neap.log.configure { level = false, sink = false }
      build.run("rm -r " .. dir)
    end)

    -- Each output has a title, a text that shows that it covers the layer, and a function.
    local OUTPUTS = {
      { "the metrics", "_limit", function() return neap.metrics.text(g.ann), call "metrics" end },
      { "the log", "vault.password changed", function() return log end },
      { "the journal", "<secret> -> <secret>", function() return call "journal" end },
      { "stack:effect", "vault", function() return call("effect", 1), call "effect" end },
      { "stack:show", "vault.password", function() return call "show" end },
      { "the layer's proxy", "<secret>", function()
        return tostring(g.ann.vault), g.ann.vault.password, g.ann.vault.pin
      end },
      { "why", "ann", function() return tostring(require "neap.why"(g.ann)), ask "progress" end },
      { "remote inspection", "vault.password", function()
        return ask "params", ask "show", ask "journal", ask "vault", ask "vault.password",
          ask { "config" }, ask { "effect", 1 }
      end },
      { "a local diff and apply", "vault.pin <secret> -> <secret>", function()
        return call("diff", file), call("apply", write("new.lua", "pin = 4815163"))
      end },
      { "a diff that inserts the layer", "<secret>", function()
        assert(call("remove", "vault"))
        return call("diff", file), call("apply", file)
      end },
      { "a group-wide diff and apply", "vault.password is left alone", function()
        local new = write("new.lua", 'password = "S3CRET-new", limit = 5000000')
        return call("diff", new, ALL), { call("apply", new, ALL) }, g.bob.settings:group()
      end },
      { "a saved file", "vault.password is left out", function()
        g.ann.vault.password = "S3CRET-again"
        return save()
      end },
      { "errors about invalid values", "vault.pin (<secret>) must not exceed", function()
        local vault, errors = g.ann.vault, {}
        for _, value in ipairs { "S3CRET${x}", "S3CRET\0", 4815162 } do
          table.insert(errors, error_of(function() vault.password = value end))
          table.insert(errors, error_of(g.ann.stack.diff, g.ann.stack,
            write("bad.lua", ("password = %s"):format(tonumber(value) or ("%q"):format(value)))))
        end
        for _, value in ipairs { "S3CRET", 48151623, 4815162.5 } do
          table.insert(errors, error_of(function() vault.pin = value end))
        end
        assert.equal(9, #errors)
        return errors, error_of(function() vault.limit = 1 end)
      end },
      { "a printed stack", "layer vault", function()
        local stack = neap.stack(file)
        return show.value(stack), show.value(stack.layers)
      end },
      { "the REPL #slow", "password=<secret>", function()
        return repl("ann.vault", "vault", "vault.password", "stack(ann)", "show(ann)",
          'ann.vault.password = "S3CRET-typed"', 'vault.password = "S3CRET-all"', "journal(ann)",
          "journal(ann)[1][1]", "diff(ann, bob)", "undo()", 'help "' .. class .. '"',
          'help "' .. class .. '.password"')
      end },
      { "the commands #slow", "<secret>", function()
        return command("show " .. file), command("check " .. file), command("doctor " .. file),
          command("check " .. write("bad.lua", 'pin = "S3CRET"'))
      end },
      { "a report #slow", "vault.password", function()
        local sim = neap.sim { report = true }
        local ann = sim:join("g", { stack = file, name = "ann" })
        sim:run "2s"
        ann.vault.password = "S3CRET-set"
        sim:run "1s"
        assert(sim:report(dir .. "/report.html"))
        sim:close()
        return fs.read_file(dir .. "/report.html")
      end },
      { "the report of a failed scenario #slow", "<secret>", function()
        local script = dir .. "/fails.lua"
        assert(fs.write_file(script, ([[
require "neap.scenario" { "fails", seeds = 1, stack = %q, always = function() end,
  with = { vault = { password = "S3CRET-with" } },
  search = { workload = false, vary = { ["vault.limit"] = { 5000000 } } } }]]):format(file)))
        local text = command("run " .. script)
        local report = assert(text:match "report: (%S+)", text)
        local html = fs.read_file(report)
        os.remove(report)
        assert.not_matches("S3CRET%-[fw]i", fs.read_file(text:match "neap replay (%S+)"))
        os.remove(text:match "neap replay (%S+)")
        return text, (html:gsub("\\u003[cC]", "<"):gsub("\\u003[eE]", ">"))
      end },
      { "packets", "-\tvault", function()
        local layer = { class, as = "other", password = "S3CRET-insert" }
        local refusals = {
          refusal("set", { vault = { password = "S3CRET-all" } }, ALL),
          refusal("set", { vault = { pin = 4815163 } }, { members = { "bob" } }),
          refusal("insert", layer, { above = "rsvp", all = true }),
          refusal("replace", "vault", layer, ALL),
        }
        assert(call("remove", "vault", ALL))
        table.insert(refusals, refusal "undo")
        table.insert(refusals, refusal("apply", write("new.lua", "pin = 4815163"), ALL))
        for _, text in ipairs(refusals) do has(text, "vault.p") end
        g:close()
        g = nil
        return refusals, fs.read_file(dir .. "/packets.pcap")
      end },
    }

    for _, output in ipairs(OUTPUTS) do
      local title, expected, produce = unpack(output)
      it("does not appear in " .. title .. " #slow", function()
        local text = dump(produce())
        has(text, expected)
        assert_masked(text)
      end)
    end

    for _, value in ipairs { "S3CRET", "S3CRET.x", "x.S3CRET.y", "S3CRET-x", "x-S3CRET", "S3CRET()",
      'S3CRET"x"', '"x" .. S3CRET', "x,S3CRET", "4815162x", '"S3CRET', '"S3CRET\\q"', "x S3CRET",
      '"x"S3CRET"', "x:S3CRET()", "[[S3CRET", "S3CRET!" } do
      it("does not appear in the error for password = " .. value .. " #slow", function()
        local text = error_of(neap.stack, write("bad.lua", "pin = 1, password = " .. value))
        has(text, "bad.lua:1: ")
        if not value:find "^%[" then has(text, "password") end
        assert_masked(text)
      end)
    end

    it("does not appear in the error for a value without its parameter #slow", function()
      for _, fields in ipairs { '"S3CRET"', "4815162", "S3CRET", "pasword = S3CRET",
        'pasword = "S3CRET${x}"', 'pasword = "S3CRET\\0"', "password = drop.S3CRET",
        'password = env("X", S3CRET)', "password = { S3CRET }", 'password = ("x").S3CRET.y',
        '}, atuh { password = S3CRET', '}), "S3CRET", remove({',
        '}), "vault.password = S3CRET", remove({' } do
        local text = error_of(g.ann.stack.apply, g.ann.stack, write("bad.lua", fields))
        has(text, "bad.lua:1: ")
        assert_masked(text)
      end
      for _, params in ipairs { { "S3CRET" }, { pasword = "S3CRET${x}" } } do
        local stack = g.ann.stack
        assert_masked(error_of(g.join, g, "cho", { with = { vault = params } }))
        assert_masked(error_of(stack.set, stack, { vault = params }))
        assert_masked(error_of(stack.replace, stack, "vault", { class, params[1],
          pasword = params.pasword }))
      end
      assert_masked(error_of(neap.stack, 'extend("lan", { vault { password = "S3CRET" } })'))
      assert_masked(error_of(g.ann.stack.replace, g.ann.stack, "vault", 'v { pin = "S3CRET" }'))
    end)

    it("does not appear in the errors of the REPL #slow", function()
      local text = repl("ann.vault.password = S3CRET", "vault.password = S3CRET.x",
        "ann.vault.pin = 4815162x", 'ann.vault.password = "S3CRET\\q"', "vault.password S3CRET",
        "set { vault { password = S3CRET } }", 'set { vault { "S3CRET" } }',
        "ann.vault.password = S3CRET-1", "ann.vault.password = S3CRET()", "journal(ann)")
      has(text, "a name is not defined", "malformed number after 'pin ='")
      assert_masked(text)
    end)

    it("does not appear in the syntax error of a program or a layer #slow", function()
      local path = dir .. "/broken.lua"
      assert(fs.write_file(path, 'local with = {\n  vault = { password = "S3CRET } }\n'))
      local text = command("run " .. path) .. error_of(neap.stack, function(s)
        return s.plugin(path)
      end)
      local _, count = text:gsub("broken.lua:2: unfinished string after 'password ='", "")
      assert.equal(2, count)
      assert_masked(text)
    end)

    it("reaches the layer, also after an undo, an apply and a rejoin", function()
      assert.is_true(g.bob.vault:has "S3CRET-file")
      assert.is_true(g.ann.vault:has "S3CRET-set")
      assert(call "undo")
      assert(call "undo")
      assert.is_true(g.ann.vault:has "S3CRET-with")
      assert(g.bob.stack:apply(write("new.lua", 'password = "S3CRET-new"')))
      assert.is_true(g.bob.vault:has "S3CRET-new")
      assert(g.bob.stack:apply(write("new.lua", "")))
      assert.is_true(g.bob.vault:has "S3CRET-default")
      assert(g.bob.stack:undo())
      local address = g.bob.address
      assert(g.bob.stack:insert(require "support.fixtures.restart", { above = "gms" }))
      g.bob.restart:now()
      g:run "20s"
      assert.not_equal(address, g.bob.address)
      assert.is_true(g.bob.vault:has "S3CRET-new")
    end)

    it("stays as it is when the group applies a file", function()
      assert(call("apply", write("new.lua", 'password = "S3CRET-new", limit = 5000000'), ALL))
      assert.same({ true, true, 5000000 },
        { g.ann.vault:has "S3CRET-set", g.bob.vault:has "S3CRET-file", g.bob.vault.limit })
    end)

    it("is not set by a member whose layer does not declare it secret", function()
      local plain = neap.layer "plain_vault" { doc = "Has no secrets.",
        attrs = { neap.param { "password", default = "", live = "now", doc = "A text." } } }
      assert(g.ann.stack:replace("vault", plain { as = "vault" }))
      has(refusal("set", { vault = { password = "x" } }, ALL), "bob: vault.password: the group")
    end)

    it("cannot be set to its mask", function()
      has(error_of(function() g.ann.vault.password = g.bob.vault.password end), "the real value")
      has(error_of(g.bob.stack.apply, g.bob.stack, write("new.lua", 'password = "<secret>"')),
        "the real value")
    end)

    it("is saved as its variable, without the default", function()
      ffi.C.setenv("SECRETS_SPEC", "S3CRET-env", 1)
      g:close()
      g = group.new { names = { "ann" }, stack = "vsync" }
      assert(call("apply", write("new.lua", 'password = env("SECRETS_SPEC", "S3CRET-x"), '
        .. 'pin = env("SECRETS_SPEC_UNSET", 4815163)')))
      local text = save()
      has(text, 'password = env("SECRETS_SPEC")')
      assert_masked(text)
      assert.not_matches("<secret>", text)
    end)

    -- The recorded source of the layer has its default.
    local function recorded()
      return (fs.read_file(dir .. "/vault.run"):gsub('\n{ "layer",[^\n]*', ""))
    end

    it("is left out of a recording, and read from the environment in a replay #slow", function()
      ffi.C.setenv("SECRETS_SPEC", "S3CRET-env", 1)
      local sim = neap.sim { record = dir .. "/vault.run" }
      local ann = sim:join("g", { name = "ann",
        stack = write("env.lua", 'password = env "SECRETS_SPEC", pin = 4815161') })
      sim:run "2s"
      assert(ann.stack:apply(write("new.lua", 'password = "S3CRET-new", pin = 4815161')))
      assert(ann.stack:insert({ class, as = "other", pin = 4815161 }, { above = "rsvp" }))
      sim:close()
      assert_masked(recorded())
      ffi.C.unsetenv "SECRETS_SPEC"
      local function replay(variables)
        return (build.run(("env %s %s replay %s/vault.run --trust")
          :format(variables, build.neap, dir)))
      end
      has(replay "", "'password'; set the environment variable SECRETS_SPEC")
      local variables = "SECRETS_SPEC=S3CRET-env NEAP_SECRET_1=4815161"
      has(replay(variables), "'password'; set the environment variable NEAP_SECRET_2")
      has(replay(variables .. " NEAP_SECRET_2=S3CRET-new"), "with the same hash")
    end)

    it("is left out of a recording when it is typed #slow", function()
      assert(fs.write_file(dir .. "/input", ('ann.vault.password = "S3CRET-typed"\n'
        .. "ann.vault.limit = 5000000\nrecord %q\n"):format(dir .. "/vault.run")))
      command(("repl %s <%s/input"):format(file, dir))
      has(recorded(), "ann.vault.limit = 5000000")
      assert_masked(recorded())
    end)
  end)
end

describe("a key in place of its file or its id", function()
  it("does not appear in the error", function()
    local key = "3f2a9c1e " .. ("481516ab"):rep(8)
    for name, expected in pairs { key_file = "the path of a key file", key_id = "a key id" } do
      local problems = require("neap.stack").problems("secure", { encrypt = { [name] = key } })
      has(problems[1], ("encrypt.%s: expected %s"):format(name, expected))
      assert_masked(problems[1])
    end
  end)
end)
