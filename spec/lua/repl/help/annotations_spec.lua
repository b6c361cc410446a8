-- Parsing of documentation comments in Lua and C.

local annotations = require "neap.repl.help.annotations"
local c_api = require "support.doc.c_api"

describe("Lua annotations", function()
  it("yield a function's description, parameters and results", function()
    assert.same({ {
      kind = "function", name = "box:each", text = "Visits items.\n\n    box:each(print)",
      params = { { name = "f", type = "fun(a: any, b: any): boolean", optional = true,
        text = "called for each item" } },
      returns = { { name = "code", type = '"too big"|nil', optional = false, text = "the error" } },
      fields = {},
    } }, annotations.parse [[
      --- Visits items.
      ---
      ---     box:each(print)
      ---@api box:each
      ---@param f? fun(a: any, b: any): boolean called for
      ---  each item
      ---@return "too big"|nil code the error]])
  end)

  it("omit internal functions, classes and fields", function()
    local entries = annotations.parse [[
      --- Has no public name.
      ---@param x number

      ---@class Internal

      --- A box.
      ---@class neap.Box: neap.Container
      ---@field items table<string, any>
      ---@field private count integer]]
    assert.equal(1, #entries)
    assert.same({ "neap.Box", "neap.Container" }, { entries[1].name, entries[1].base })
    assert.same({ { name = "items", type = "table<string, any>", text = "", optional = false } },
      entries[1].fields)
  end)
end)

describe("Doxygen comments", function()
  it("become one Markdown section for each declaration", function()
    assert.equal(table.concat({
      "Boxes.",
      "## `struct box`", "```c\nstruct box {\n  int size; /**< In bytes. */\n};\n```", "A box.",
      "## `box_new`", "```c\nstruct box *box_new(int size);\n```", "Creates a box.",
      "- `size`: In bytes.", "**Returns:** The box.",
    }, "\n\n"), c_api.markdown [[
/** @file
 * Boxes. */

/** A box. */
struct box {
  int size; /**< In bytes. */
};

/** Creates a box.
 * @param size In bytes.
 * @return The box. */
NEAP_API struct box *box_new(int size);]])
  end)
end)
