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
