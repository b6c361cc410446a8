-- Variables, lists, text files and escapes, as users really type them.

local build = require "support.build"
local escape = require "neap.base.escape"
local format = require "neap.base.format"
local fs = require "neap.base.fs"
local has = require("support.expect").has_all
local input = require "neap.base.input"
local neap = require "neap"
local scan = require "neap.stack.scan"

local BOM = "\239\187\191"

local function random_text(pieces)
  local parts = {}
  for index = 1, math.random(0, 12) do parts[index] = pieces[math.random(#pieces)] end
  return table.concat(parts)
end

local function utf16(text, template) return (text:gsub(".", template)) end

describe("input", function()
  it("trims and splits random text as Lua's patterns do", function()
    math.randomseed(97)
    for _ = 1, 500 do
      local text, items = random_text { " ", "\t", "\r", "\n", ",", "a", "é", ";", "[1]" }, {}
      for item in text:gmatch "[^,%s]+" do table.insert(items, item) end
      assert.equal(text:match "^%s*(.-)%s*$", input.trim(text))
      assert.same(items, input.list(text))
    end
  end)

  it("reads a file the same with a byte order mark and CRLF", function()
    for _, text in ipairs { "", "a", "é\n", "one\n\ntwo\n" } do
      assert.equal(text, fs.read_text(build.write("bom.txt", BOM .. text:gsub("\n", "\r\n"))))
    end
  end)

  it("refuses UTF-16 as that, and an endless file at its first bytes", function()
    local text = "return 1\n"
    for _, bytes in ipairs { "\255\254" .. utf16(text, "%0\0"), "\254\255" .. utf16(text, "\0%0"),
      utf16(text, "%0\0"), utf16(text, "\0%0") } do
      local path = build.write("utf16.lua", bytes)
      has(select(2, fs.read_text(path)), path, "UTF-16")
      local sim = neap.sim {}
      has(select(2, pcall(sim.join, sim, "g", { stack = path })), path, "UTF-16")
      sim:close()
    end
    has(select(2, fs.read_text "/dev/zero"), "not a text")
  end)

  it("names UTF-16 in a script, its module, a model and piped input #slow #once", function()
    local path = build.write("wide/module.lua", "\255\254" .. utf16("return 1\n", "%0\0"))
    local main = build.write("wide/main.lua", 'require "module"')
    local history = build.write("wide/empty.jsonl", "")
    for _, arguments in ipairs { "run " .. path, "run " .. main, "repl bare <" .. path,
      "history " .. path .. " --model register", "history " .. history .. " --model " .. path,
      "replay " .. path } do
      local output, status = build.run(build.neap .. " " .. arguments)
      has(output, "UTF-16")
      assert.not_equal(0, status)
    end
  end)
end)

describe("escape", function()
  it("shows control, format and unusual space characters", function()
    assert.equal([[a\r\u{A0}\u{200B}\u{FEFF}\u{3000}\u{E0041} é😀]],
      escape.line "a\r\u{A0}\u{200B}\u{FEFF}\u{3000}\u{E0041} é😀")
  end)

  it("gives Lua's notation of any bytes, and leaves its own result alone", function()
    math.randomseed(97)
    for _ = 1, 500 do
      local text = random_text { "\0", "\r", "\n", "\27", "a", " ", "é", "\195", "\128",
        "\226\128", "\u{AD}", "\u{2028}", "😀", "\237\160\128", "\255", "\237", "\205" }
      local shown = escape.line(text)
      assert.equal(text, assert(load("return '" .. shown .. "'"))())
      assert.equal(shown, escape.line(shown))
      assert.is_nil(shown:find "%c")
    end
  end)

  it("keeps the lines of a message, but not of a quoted value", function()
    assert.equal("5% 'a\\x0ab': c\n\td\\r", escape.format("%d%% '%s': %s", 5, "a\nb", "c\n\td\r"))
  end)

  it("aligns a table by the characters that it shows", function()
    assert.equal("  zoë  1\n  a\\r  2\\x1b", format.columns { { "zoë", "1" }, { "a\r", "2\27" } })
  end)
end)

describe("a name or value with an invisible character", function()
  local sim
  before_each(function() sim = neap.sim {} end)
  after_each(function() sim:close() end)

  local function refusal(options, group)
    options.stack = options.stack or "lan"
    return select(2, assert.is_false(pcall(sim.join, sim, group or "g", options)))
  end

  it("is shown in errors", function()
    has(refusal { with = { nakack = { retransmission = "ack\u{200B}" } } }, [["ack\u{200B}"]])
    has(refusal { with = { stable = { interval = "5s\r" } } }, [["5s\r"]])
    has(refusal { with = { stable = { ["interval\n"] = "5s" } } }, [['interval\x0a']])
    has(refusal { with = { ["\u{A0}stable"] = {} } }, [['\u{A0}stable']])
    has(refusal { with = { stable = { interval = "5s\0\r" } } }, [["5s\x00\r"]])
    has(refusal { with = { stable = { interval = "1,5s" } } }, "with a point")
    has(refusal { stack = build.write("pasted.lua", 'return\u{A0}extend "lan"') }, [[\u{A0}]])
    has(refusal { stack = build.write("curly.lua", "return extend(“lan”, {})") }, "typographic")
    has(refusal { stack = build.write("dollar.lua", 'return env("$X", 1)') }, "'$X' is not")
  end)

  it("is used whole", function()
    has(refusal({}, "g\0a"), "NUL", [['g\x00a']])
    has(refusal { name = "ann\0x" }, "NUL")
    local ann = sim:join("g", { stack = "lan", name = "ann" })
    sim:run "3s"
    assert.same({ nil, "not a member", [['ann\x00x' is not in view ann|0]] },
      { ann:send("x", { to = "ann\0x" }) })
    local problem
    sim:spawn(function() problem = select(2, pcall(ann.call, ann, "ann\0x", "x")) end)
    sim:run "1ms"
    has(problem, "NUL")
  end)

  it("is shown in the table of status()", function()
    local ann, text = sim:join("g", { stack = "lan", name = "ann\27[2J\nx" }), nil
    sim:run "3s"
    sim:spawn(function() text = tostring(ann:status()) end)
    sim:run "3s"
    has(text, [[ann\x1b[2J\x0ax|0 (1)]])
  end)

  it("is refused in a list if it is left over from another syntax", function()
    for _, voters in ipairs { "a;b", '"a,b"', "'ann'", "[a, b]", "{ann}", "“a,b”", "a # b" } do
      has(refusal { stack = "raft", name = "ann", with = { raft = { voters = voters } } },
        "raft.voters", "without quotes, brackets")
    end
    has(refusal { stack = "tcp", with = { tcpping = { initial_hosts = " , " } } }, "list of up to")
  end)

  local function start_voters(voters, names)
    local members, warnings = {}, {}
    for _, name in ipairs(names) do
      members[name] = sim:join("g", { stack = "raft", name = name,
        with = { raft = { voters = voters } },
        on = { warning = function(warning) warnings[name] = warning.text end } })
    end
    sim:run "20s"
    return members, warnings
  end

  it("separates voters if it is white space", function()
    local members, warnings = start_voters("ann\r\nbob,\tcho\r", { "ann", "bob", "cho" })
    assert.is_string(members.ann.raft:status().leader)
    assert.same({}, warnings)
  end)

  it("is named by the voters that wait for another", function()
    local members, warnings = start_voters("ann,bob", { "ann", "Bob" })
    has(warnings.ann, "waiting for bob; it hears instead Bob")
    has(tostring(require "neap.why"(members.ann)), "ann hears instead Bob")
    has(warnings.Bob, "is not listed as a voter")
  end)
end)

describe("scan.has_surplus_value", function()
  it("finds an assignment with more values than targets", function()
    for _, text in ipairs { "a = 0,25", "a.b[1]=1,000", "local a, b = 1, 2, 3", "a = f(1, 2), 3",
      "a = b or not c, 5", "f(function() a = 0,5 end)", "for i = 1, 2 do a = 0,5 end",
      "a = function() return 1 end, 2", "a = { 1, 2 }, 3", "f 'x' a = 'y', 2" } do
      assert.is_true(scan.has_surplus_value(text), text)
    end
  end)

  it("accepts any other comma", function()
    for _, text in ipairs { "a, b = 1, 2", "a = f(1, 2)", "a = { b = 1, c = 2 }", "a = '0,25'",
      "for i = 1, 10, 2 do a = i end", "for k, v in next, t do end", "a = 1 b, c = 2, 3",
      "a = 1; b, c = 2, 3", "a = 1 return a, 2", "a = ... b, c = 1, 2", "t[1]==2, 3",
      "a = 1 -- , 2", "local function f(a, b) c = a return a, b end", "a = {} local b, c",
      "é = 1 ü, b = 1, 2", "a = 1. b, c = 1, 2", "a = 1 ::l:: b, c = 1, 2" } do
      assert.is_false(scan.has_surplus_value(text), text)
    end
  end)
end)
