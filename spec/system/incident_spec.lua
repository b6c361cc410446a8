-- Incident files, their report, and `neap timeline`, with real channels.

local build = require "support.build"
local chromium = require "support.chromium"
local expect = require "support.expect"
local fs = require "neap.base.fs"
local json = require "neap.base.json"
local pty = require "support.pty"

local has = expect.has_all

-- bob is excluded on request and merges back. Then a layer of cho fails, and quotes a message.
local GROUP = [[
local neap = require "neap"
neap.layer "audit" { doc = "Fails on request.",
  attrs = { neap.param { "token", default = "hunter2", secret = true, live = "now",
    doc = "A secret." } },
  each_up = function(self, m)
    if m.body == "CARD-4711" then
      self:log("warning", "saw " .. m.body, { reason = m.body })
      self:event_up("warning", { text = m.body })
    end
    if m.body == "CARD-0815" then error("bad " .. m.body .. ": x.lua:1: y", 0) end
    self:pass_up(m)
  end }
local function await(condition) while not condition() do neap.sleep "10ms" end end
neap.run(function()
  local members, errors = {}, 0
  for _, name in ipairs { "ann", "bob" } do
    members[name] = neap.assert(neap.join(arg[1], { stack = "lan", name = name,
      with = { gms = { join_timeout = "200ms" }, fd_all = { timeout = "5min" } },
      on = { message = function(msg) error("cannot handle " .. msg.body) end,
        error = function() errors = errors + 1 end } }))
  end
  local ann = members.ann
  await(function() return #ann:view().members == 2 end)
  ann.stack:insert({ "audit" }, { above = "gms" })
  ann.audit.token = "swordfish"
  ann:send("CARD-4711", { to = "ann" })
  await(function() return errors == 1 end)
  ann.gms:suspect "bob"
  await(function() return #ann:view().members == 1 end)
  ann:send("CARD-0815", { to = "ann" })
  await(function() return errors == 2 end)
  ann:close()
  members.bob:close()
end)
]]

-- ann leaves instead of answering cho's join request.
local HANDOVER = [[
local neap = require "neap"
local members, is_asked = {}, false
local function join(name)
  members[name] = neap.assert(neap.join(arg[1], { stack = "lan", name = name,
    with = { gms = { join_timeout = "200ms" } } }))
end
neap.layer "deaf" { doc = "Drops what a joiner sends.", each_up = function(self, m)
  if members[m.from.name] then return self:pass_up(m) end
  is_asked = true
end }
neap.run(function()
  join "ann"
  join "bob"
  members.ann.stack:insert({ "deaf" }, { below = "gms" })
  neap.spawn(function()
    repeat neap.sleep "10ms" until is_asked
    members.ann:leave()
  end)
  join "cho"
  print(members.cho:timeline())
  members.cho:leave()
  members.bob:leave()
end)
]]

-- Returns the contents of a file whose member's clock is `skew` seconds ahead.
local function file_of(member, skew, records)
  for number, record in ipairs(records) do record.number = number end
  return { format = "neap incident 1", group = "g", member = member, cause = "merge", why = "ok",
    now = 60e9, epoch = 1800000000 + skew, records = records, incomplete = {},
    samples = { span = 2e9, ends = { 1e9, 0 }, series = { { 5, -1 } }, views = {}, changes = {} } }
end

local function view_at(time, id)
  return { time = time, kind = "view", event = "arrival", text = "", view = "ann|1 (ann bob)",
    id = id or "run 1", by = "ann", peer = "bob" }
end

describe("an incident #real #slow", function()
  local directory

  local function report(...)
    return build.run(("cd %s && %s report %s -o page.html"):format(directory,
      fs.absolute(build.neap), table.concat({ ... }, " ")))
  end

  local function save(name, data)
    assert(fs.write_file(directory .. "/" .. name, type(data) == "table" and json.encode(data)
      or data))
    return name
  end

  before_each(function() directory = build.temp_dir() end)
  after_each(function() build.run("rm -rf " .. directory) end)

  it("leaves private files without bodies or secrets, and a bounded number of them", function()
    for n = 1, 100 do save(("20200101T000000.%06dZ-old.incident"):format(n), "") end
    save("notes.txt", "")
    local text, code = build.run(("env NEAP_INCIDENTS=%s %s run %s incident-%d"):format(directory,
      build.neap, build.write("incident.lua", GROUP), os.time()))
    assert.equal(0, code, text)
    assert.equal(101, #fs.list(directory))
    local files = fs.find(directory, "%-ann%-.*%.incident$")
    assert.matches("^%S+exclusion.incident %S+failure.incident$", table.concat(files, " "))
    for _, path in ipairs(files) do
      assert.equal("600\n", (build.run("stat -c %a " .. path)))
      local contents = build.read(path)
      has(contents, "audit.token changed", "requested by gms:suspect", "incident.lua:")
      for _, secret in ipairs { "CARD", "hunter2", "swordfish" } do
        assert.is_nil(contents:find(secret), contents)
      end
    end
    has(report(unpack(files)), "wrote page.html from 2 incident files")
    local page = build.read(directory .. "/page.html")
    assert.equal(1, select(2, page:gsub("excluded bob: requested by gms:suspect", "")))
  end)

  it("is not a join that turns to the successor of a leaving coordinator", function()
    local text, code = build.run(("env NEAP_INCIDENTS=%s %s run %s handover-%d"):format(directory,
      build.neap, build.write("handover.lua", HANDOVER), os.time()))
    assert.equal(0, code, text)
    has(text, "lost the coordinator ann before the join completed")
    assert.same({}, fs.list(directory))
  end)

  it("needs a directory that can be written", function()
    local text, code = build.run(("env NEAP_INCIDENTS=%s/%s/x %s run %s g"):format(directory,
      save("file", ""), build.neap, build.write("incident.lua", GROUP)))
    assert.equal(1, code)
    has(text, "NEAP_INCIDENTS: cannot write to the directory")
  end)

  it("is drawn in the true order if the hosts' clocks differ, and its texts stay texts", function()
    local attack = "</script><img src=x onerror=\"document.title='hacked'\">\27[2J"
    local ann = file_of("ann", 0, { view_at(10e9),
      { time = 30e9, kind = "warning", event = "warning", text = "second" } })
    local bob = file_of("bob", 3600, { view_at(10e9),
      { time = 20e9, kind = "warning", event = "warning", text = "first " .. attack } })
    bob.why, bob.cause = attack, attack
    local _, code = report(save("a.incident", ann), save("b.incident", "\239\187\191"
      .. json.encode(bob) .. "\r\n"))
    assert.equal(0, code)
    expect.has_in_order(build.read(directory .. "/page.html"), '"first ', '"second"')
    if chromium.missing() then return end
    local page = chromium.start { width = 1280, height = 900 }
    finally(function() page:close() end)
    page:visit(directory .. "/page.html")
    has(page:value 'document.getElementById("timeline").innerText', "bob joined", "</script><img")
    assert.equal("Incidents of group g", page:value "document.title")
    assert.equal(1, page:value 'document.querySelectorAll("#recent-charts svg").length > 0 ? 1 : 0')
    assert.same({}, page:errors())
  end)

  it("keeps its time beside one of another run with the same names", function()
    local _, code = report(save("a.incident", file_of("ann", 0, { view_at(10e9) })),
      save("b.incident", file_of("ann", 3600, { view_at(11e9, "run 2") })))
    assert.equal(0, code)
    has(build.read(directory .. "/page.html"):match '"timeline":%b[]', "2027-01-15 08:00:10.0",
      "2027-01-15 09:00:11.0")
  end)

  it("is named and skipped if its file is damaged, too large or of another group", function()
    local good = file_of("ann", 0, { view_at(2 ^ 60) })
    good.now = 2 ^ 60
    save("good.json", good)
    good.group, good.now = "other", 0
    for contents, problem in pairs { [json.encode(good):sub(1, -9)] = "is not a valid",
      [(" "):rep(2 ^ 21 + 1)] = "larger than 2 MiB", ["{}"] = "its format is not",
      [""] = "it is empty", [json.encode(good)] = "of group other, which --group selects" } do
      local text, code = report(save("bad", contents), "good.json")
      assert.equal(0, code, text)
      has(text, "warning: skipped", problem, "bad", "from 1 incident file")
      has(build.read(directory .. "/page.html"), "bob joined", problem)
    end
    local text, code = report(save("bad.incident", ""))
    assert.equal(2, code)
    has(text, "there is no valid incident file")
  end)

  it("leaves an earlier report whole if the new one cannot be written", function()
    save("a.incident", file_of("ann", 0, { view_at(10e9) }))
    save("page.html", "earlier")
    local text, code = build.run(("cd %s && trap '' XFSZ && ulimit -f 8 && %s report a.incident "
      .. "-o page.html"):format(directory, fs.absolute(build.neap)))
    assert.equal(2, code, text)
    assert.equal("earlier", build.read(directory .. "/page.html"))
    assert.same({ "a.incident", "page.html" }, fs.list(directory))
  end)

  it("is drawn by the median clock", function()
    report(save("a.incident", file_of("ann", 300, { view_at(10e9) })),
      save("b.incident", file_of("bob", 0, { view_at(10e9) })),
      save("c.incident", file_of("cho", 0.1, { view_at(10e9) })))
    has(build.read(directory .. "/page.html"), "2027-01-15 08:00:10.1",
      "The clock of ann is 300s ahead of that of cho")
  end)

  it("of each group is saved with its distinct errors, even if the process exits", function()
    local path = build.write("exits.lua", [[
      local neap = require "neap"
      neap.layer "fragile" { doc = "Fails.", each_up = function(self, m)
        if m.body == "fail" then error "failed" end
        self:pass_up(m)
      end }
      local errors = 0
      local on = { message = function(msg) error("got " .. msg.body) end, error = function()
        errors = errors + 1
        if errors == 8 then os.exit(3) end
      end }
      neap.run(function()
        for _, group in ipairs { "a/" .. arg[1], "a_" .. arg[1] } do
          local ann = neap.assert(neap.join(group, { stack = "lan", name = "ann", on = on,
            with = { gms = { join_timeout = "100ms" } } }))
          ann.stack:insert({ "fragile" }, { above = "gms" })
          for _, body in ipairs { "404", "503", "503" } do ann:send(body, { rsvp = true }) end
          ann:send "fail"
        end
      end)
    ]])
    local text, code = build.run(("env ASAN_OPTIONS=detect_leaks=0 NEAP_INCIDENTS=%s %s run %s %d")
      :format(directory, build.neap, path, os.time()))
    assert.equal(3, code, text)
    local files = fs.list(directory)
    assert.equal(2, #files)
    has(report(files[2]), "from 1 incident file")
    has(build.read(directory .. "/page.html"), "(2 times until")
  end)

  it("makes no directory for a switch, or for a name that no shell has expanded", function()
    local path = fs.absolute(build.write("empty.lua", 'require("neap").run(function() end)'))
    for value, expected in pairs { ["0"] = 0, ["1"] = 1, ["~/inc"] = 1, ["$HOME/inc"] = 1 } do
      local text, code = build.run(("cd %s && env NEAP_INCIDENTS='%s' %s run %s"):format(directory,
        value, fs.absolute(build.neap), path))
      assert.equal(expected, code, text)
      assert.equal(expected == 1, text:find "NEAP_INCIDENTS must be a directory" ~= nil)
    end
    assert.same({}, fs.list(directory))
  end)
end)

it("`neap timeline` and why() show the past of another process #real #slow #serial", function()
  local path = build.write("timeline.lua", [[
    local neap = require "neap"
    neap.run(function()
      local channel = neap.assert(neap.join(arg[1], { stack = "lan", name = arg[2],
        with = { gms = { join_timeout = "300ms" }, fd_all = { timeout = "5min" } } }))
      print "joined"
      while #channel:view().members < 2 do neap.sleep "10ms" end
      if arg[2] == "bob" then os.execute "sleep 0.6" end
      while not channel:timeline { kind = "loop" }[1] do neap.sleep "10ms" end
      print "ready"
    end, { repl = true })
  ]])
  local members = {}
  finally(function() for _, member in ipairs(members) do member:close() end end)
  local group = "timeline-" .. os.time()
  for index, name in ipairs { "ann", "bob" } do
    members[index] = pty.start(("%s run %s %s %s"):format(build.neap, path, group, name), {})
    members[index]:expect "joined"
  end
  members[2]:expect "ready"
  local command = ("%s timeline %d --member bob --kind loop --since 1h"):format(build.neap,
    members[1].pid)
  assert.matches("%d%d:%d%d:%d%d%.%d  bob  event loop blocked for %S+, by no single handler",
    (build.run(command)))
  assert.equal("loop", json.decode(build.run(command .. " --json")).entries[1].kind)
  local function attach(member, input)
    return (build.run(("echo '%s' | %s repl --attach %d --write"):format(input, build.neap,
      member.pid)))
  end
  attach(members[2], 'stable.interval = "1h"')
  has(attach(members[1], "why()"), "bob has made 1 change", "from 20s to 1h", "timeline()")
end)
