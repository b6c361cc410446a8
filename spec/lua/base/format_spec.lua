-- Text formatting.

local format = require "neap.base.format"

describe("format.printable #once", function()
  it("keeps printable ASCII and UTF-8, and its own output", function()
    for _, text in ipairs { "", 'ann "b" \\x1b', "Zoë", "日本", "\240\159\152\128" } do
      assert.equal(text, format.printable(text))
    end
  end)

  it("escapes everything that a terminal would interpret", function()
    assert.equal("\\x1b[2J\\x0a\\x00\\x7f", format.printable "\27[2J\n\0\127")
    assert.equal("\\x9b \\u{9B}", format.printable "\155 \194\155") -- CSI, raw and in UTF-8.
    assert.equal("é\\xc0\\x9b\\xc3", format.printable "é\192\155\195") -- Overlong and incomplete.
    assert.equal("\\u{202E}", format.printable "\226\128\174") -- Right-to-left override.
  end)

  it("cuts long text", function()
    assert.equal("abc", format.printable("abc", 3))
    assert.equal("ab\\xc3...", format.printable("abé", 3))
  end)
end)

describe("format.columns", function()
  it("aligns wide and combining characters by the columns that they take", function()
    assert.equal("  東京  1\n  e\204\129     2\n  abcd  3",
      format.columns { { "東京", "1" }, { "e\204\129", "2" }, { "abcd", "3" } })
  end)

  it("continues columns that do not fit in a table that repeats the first one", function()
    local rows = { { "name", "alpha", "beta", "gamma" }, { "ann", "1", "2", "3" },
      { "bob", "gone" } }
    assert.equal("  name  alpha  beta\n  ann   1      2\n  bob   gone\n\n  name  gamma\n  ann   3",
      format.columns(rows, 20))
  end)

  it("wraps a last column of text beside the others, or else below them", function()
    assert.equal("  a  one two three\n     four",
      format.columns({ { "a", "one two three four" } }, 20))
    assert.equal("  a_long_name  1\n      one two three\n      four",
      format.columns({ { "a_long_name", "1", "one two three four" } }, 20))
  end)

  it("fits any table into 80 columns without losing a word #slow", function()
    math.randomseed(1)
    for _ = 1, 300 do
      local rows, words, count = {}, {}, math.random(12)
      for r = 1, math.random(4) do
        rows[r] = {}
        for c = 1, r > 1 and math.random(3) == 1 and math.random(count) or count do
          local first = #words + 1
          for _ = 1, math.random(4) == 1 and math.random(20) or 1 do
            local word = ("<%d%s>"):format(#words, ("語"):rep(math.random(0, 6)))
            table.insert(words, word)
          end
          rows[r][c] = table.concat(words, " ", first)
        end
      end
      local text = format.columns(rows)
      for line in text:gmatch "[^\n]+" do assert.is_true(#line:gsub("語", "xx") <= 80, text) end
      for _, word in ipairs(words) do assert.truthy(text:find(word, 1, true), text) end
    end
  end)
end)
