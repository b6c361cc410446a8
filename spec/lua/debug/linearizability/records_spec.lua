-- Exact values in histories, and files with torn or invalid records.

local build = require "support.build"
local fs = require "neap.base.fs"
local has = require("support.expect").has_all
local history = require "neap.history"

local PATH = build.write("records.jsonl", "")

local function file_with(text)
  assert(fs.write_file(PATH, text))
  return PATH
end

-- Returns the status and the text of the verdict on a file's contents, or "refused" and the reason.
local function check(text, model)
  local recorded, _, problem = history.read { file_with(text) }
  if not recorded then return "refused", problem end
  local ok, raised, _, verdict = pcall(recorded.check, recorded, { model = model })
  if not ok then return "refused", raised end
  return verdict.status, verdict.text
end

local function record(time, kind, fields)
  return ('{"time":%s,"type":"%s","client":"a"%s}\n'):format(time, kind,
    fields and "," .. fields or "")
end

local function write(time, value)
  return record(time, "invoke", '"op":"write","value":' .. value) .. record(time, "ok")
end

local function read(time, result)
  return record(time, "invoke", '"op":"read"') .. record(time, "ok", '"result":' .. result)
end

describe("the values of a history #once", function()
  -- Each of these is linearizable only if a equals b.
  local USES = {
    function(h, a, b)
      h:invoke { client = 1, op = "write", value = a }:ok()
      h:invoke { client = 1, op = "read" }:ok(b)
    end,
    function(h, a, b)
      h:invoke { client = 1, op = "write", value = { ids = { a } } }:ok()
      h:invoke { client = 1, op = "read" }:ok { ids = { b } }
    end,
    function(h, a, b)
      h:invoke { client = 1, op = "write", key = a, value = 1 }:ok()
      h:invoke { client = 1, op = "read", key = b }:ok(1)
    end,
    function(h, a, b)
      h:invoke { client = 1, op = "write", value = a }
      h:invoke { client = 1, op = "cas", expect = b }:ok(true)
    end,
    function(h, a, b)
      h:invoke { client = a, op = "acquire" }:ok(true)
      h:invoke { client = b, op = "release" }:ok(true)
      return { model = "lock" }
    end,
  }

  for _, case in ipairs {
    { 5, 5LL, true }, { 2 ^ 60, 2LL ^ 60, true }, { 2LL ^ 62 + 1, 2ULL ^ 62 + 1, true },
    { -2 ^ 63, -2LL ^ 63, true }, { 2 ^ 63, 2ULL ^ 63, true }, { 1e300, 1e300, true },
    { 1, 2 }, { 2 ^ 53, 2LL ^ 53 + 1 }, { -1LL, -1ULL }, { -1, -1ULL }, { -2ULL, -1ULL },
    { -2LL ^ 63, 2ULL ^ 63 }, { 1.5, 1LL }, { -1ULL, "18446744073709551615" }, { 5LL, "5LL" },
  } do
    local a, b, is_equal = case[1], case[2], case[3] or false
    it(("%s and %s are %s #slow"):format(a, b, is_equal and "equal" or "different"), function()
      for index, use in ipairs(USES) do
        local recorded, path = history.new(), file_with ""
        assert.equal(is_equal or nil, recorded:check(use(recorded, a, b)), index)
        local options = use(history.new(path), a, b)
        assert.equal(is_equal or nil, history.read { path }:check(options), index)
      end
    end)
  end

  it("are exact as times and ids", function()
    local first, second = "1798761600000000001", "1798761600000000002"
    assert.equal("not linearizable", (check(write(first, 1) .. read(second, "null"))))
    assert.equal("linearizable", (check(write(-1, 1) .. read(second, 1))))
    local invocation = record(1, "invoke", '"op":"read","id":' .. first)
    assert.equal("linearizable", (check(invocation .. record(2, "ok", '"id":' .. first))))
    assert.equal("refused", (check(invocation .. record(2, "ok", '"id":' .. second))))
  end)
end)

describe("null in an array #once", function()
  it("keeps its place, and is refused at the end", function()
    assert.equal("not linearizable", (check(write(1, "[null,1]") .. read(2, "[1]"))))
    for _, value in ipairs { "[1,null]", "[null]", '{"a":[{},null]}' } do
      has(select(2, check(write(1, value) .. read(2, "[1]"))), ":1: null cannot end an array")
    end
  end)
end)

describe("a torn record #once", function()
  local VALUE = '{"a":[-1.5e+3,true,null,{}],"b":"{\\"\\u00e9"}'
  local INVOKE = record(20, "invoke", '"op":"write","value":' .. VALUE)

  it("is listed and gives no false verdict, wherever it is cut #slow", function()
    for length = 1, #INVOKE - 2 do
      local torn = INVOKE:sub(1, length)
      assert.equal("not linearizable", check(write(1, 1) .. read(2, 2) .. torn), torn)
      for _, separator in ipairs { "\n", "", torn } do
        local start = write(1, 1) .. torn .. separator
        has(select(2, check(start .. read(30, 1))), "linearizable: 2 operations", ":3: skipped")
        assert.equal("undecided", check(start .. read(30, VALUE)), torn)
      end
    end
  end)

  it("leaves the result unknown if it is a completion, and excuses no violation", function()
    local start = INVOKE .. '{"time":21,"type":"ok","cl'
    assert.equal("linearizable", (check(start .. read(30, VALUE))))
    assert.equal("not linearizable", (check(start .. read(30, 7))))
  end)

  it("counts if only its newline is missing", function()
    assert.equal("not linearizable", (check(write(1, 1):sub(1, -2) .. read(2, "null"))))
  end)

  it("does not pass its completion to another operation", function()
    assert.equal("refused", (check(INVOKE .. INVOKE:sub(1, 50) .. record(30, "ok"))))
  end)

  it("gets a line of its own when Neap continues the file", function()
    local path = build.write("continued.jsonl", '{"ti')
    history.new(path):invoke { client = "a", op = "read" }:ok()
    assert.equal(path .. ":2", history.read { path }.operations[1].location)
  end)
end)

describe("an invalid record #once", function()
  it("is refused with its file and line", function()
    for _, case in ipairs {
      { "garbage", "expected a JSON object" },
      { '{"time":oops', "invalid JSON" },
      { "{oops" .. read(2, 1), "invalid JSON" },
      { '{"type":"ok","id":1}', "'time' is missing" },
      { '{"time":1,"id":1}', "'type' is missing" },
      { record(2, "info"), 'got "info"' },
      { record(2, "ok", '"reslt":1'), "did you mean 'result'" },
      { record(2, "ok", '"result":1,"result":2'), "repeated field" },
      { record(2, "ok", '"key":"y"'), "'key' differs" },
      { record(2, "ok", '"id":[]'), "'id' must be" },
      { record(2, "fail", '"result":1'), "only the type 'ok'" },
      { record(2, "invoke", '"op":"wirte"') .. record(3, "fail"), "no operation 'wirte'" },
      { record(2, "invoke", '"op":"cas"') .. record(3, "ok"), "must be boolean" },
      { record(2, "invoke", '"op":"write","expect":1'), "takes no 'expect'" },
      { write(2, "0x10"), "invalid JSON" },
      { write(2, '"\\x41"'), "invalid JSON" },
      { write(2, "18446744073709551616"), "64 bits" },
      { write(2, "-9223372036854775809"), "64 bits" },
      { write(2, "9007199254740993.0"), "64 bits" },
      { write(2, "1e999"), "64 bits" },
    } do
      local status, text = check(record(1, "invoke", '"op":"read"') .. case[1])
      assert.equal("refused", status, case[1])
      has(text, "records.jsonl:2: ", case[2])
    end
  end)

  it("is named in the error of the user's model", function()
    local _, text = check(read(1, 1), { apply = function() error "what?" end })
    has(text, "records.jsonl:1: ", "what?")
  end)
end)
