-- Oversized or malformed declarations in a user's layer never crash the process.

local build = require "support.build"
local expect = require "support.expect"
local neap = require "neap"

local function join(layer, settings)
  local stack = neap.stack(function(s)
    return s.stack "test" { "One layer over UDP.", layer(settings or {}), s.udp {} }
  end)
  local sim = neap.sim {}
  finally(function() sim:close() end)
  return sim:join("group", { stack = stack, name = "ann" })
end

describe("a choice parameter", function()
  local choices = { ("x"):rep(100), "random" }
  for n = 1, 40 do choices[#choices + 1] = "mode" .. n end
  local layer = neap.layer "chooser" {
    doc = "Has many choices.",
    attrs = {
      neap.param { "mode", default = "mode1", choices = table.concat(choices, " "), doc = "Mode." },
    },
  }

  it("may have many choices and long ones", function()
    assert.equal("mode40", join(layer, { mode = "mode40" }).chooser.mode)
  end)

  it("rejects a value that is not one of them", function()
    expect.fails('"other" is not one of', join, layer, { mode = "other" })
  end)
end)

describe("a list of guarantees", function()
  local malformed = { "(", "(a=1", "(a)", "(a!)", "(=1)", "(a=1,b)", "(" .. ("a"):rep(64) .. "=1)" }
  for _, key in ipairs { "requires", "requires_above", "conflicts", "provides", "breaks" } do
    it(("in `%s` is rejected if a condition is malformed #slow"):format(key), function()
      for n, conditions in ipairs(malformed) do
        local term = "mcast_fifo" .. conditions
        local layer = neap.layer(key .. n) { doc = "Has a syntax error.", [key] = term }
        expect.fails(("'%s', which is malformed"):format(term), join, layer)
      end
    end)
  end
end)

describe("more headers than a layer may have", function()
  it("are rejected in a Lua layer", function()
    local headers = {}
    for n = 1, 256 do headers[n] = { "h" .. n, id = 2500 + n, { "x", "u8" } } end
    expect.fails("1 to 255", neap.layer "many", { doc = "Has many headers.", headers = headers })
  end)

  it("are rejected in a plug-in #slow", function()
    local source = build.write("class_limits/seven.c", [[
      #define NEAP_LAYER
      #include <neap.h>
      #define H(n) {.name = "seven", .protocol = 2500 + n, .class = 2500 + n}
      static const struct neap_header headers[] = {H(1), H(2), H(3), H(4), H(5), H(6), H(7), {0}};
      static const struct neap_class seven = {.name = "seven", .doc = "Has seven headers.",
        .size = sizeof(struct neap_layer), .headers = headers};
      NEAP_PLUGIN(seven);]])
    local stack = build.write("class_limits/stack.lua",
      "return stack 'test' { 'One layer over UDP.', seven {}, udp {} }")
    local output = build.run(("LD_PRELOAD= cc -fPIC -shared -Icsrc -o %s %s && %s check %s")
      :format(source:gsub("c$", "so"), source, build.neap, stack))
    expect.has(output, "layer seven declares 7 headers; the maximum is 6")
  end)
end)
