-- List fields, body replacement and nested messages in a C plug-in.

local build = require "support.build"
local fails = require("support.expect").fails
local group = require "support.group"

-- Wraps each message and moves the last byte of its encoding into a list in the header.
local PLUGIN = [[
#define NEAP_LAYER
#include <neap.h>
#define HDR(FIELD, WHEN) FIELD(list, moved, "bytes of the body", .of = OF)
NEAP_HEADER(hdr, HDR)
static const struct neap_header headers[] = {NEAP_HEADER_DEF(NAME, 2402, 2402, hdr, "list"), {0}};
NEAP_HEADER_ACCESSORS(hdr, 0);
static void down(struct neap_layer *layer, struct neap_batch *batch)
{
  struct neap_msg *m;
  while ((m = neap_batch_pop(batch))) {
    m = neap_msg_unshare(m);
    neap_nested_wrap(layer, m);
    uint8_t list[] = {0, 1, m->body[m->len - 1]};
    *hdr_put(m, layer) = (struct hdr){neap_msg_store(m, list, sizeof list)};
    neap_msg_set_body(m, m->body, m->len - 1);
    neap_pass_down_msg(layer, m);
  }
}
static void up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct neap_msg *m;
  while ((m = neap_batch_pop(batch))) {
    uint8_t whole[1000];
    m = neap_msg_unshare(m);
    memcpy(whole, m->body, m->len);
    whole[m->len] = hdr_get(m, layer)->moved.at[2];
    neap_msg_set_body(m, whole, m->len + 1);
    if (neap_nested_unwrap(layer, m)) neap_pass_up_msg(layer, m);
  }
}
static const struct neap_class class = {.name = NAME, .doc = "Wraps messages.", .traits = TRAITS,
  .size = sizeof(struct neap_layer), .headers = headers, .down = down, .up = up};
NEAP_PLUGIN(class);
]]

-- Compiles the plug-in with the item type `of`, and returns the path of a stack that uses it.
local function stack_with(name, of, traits)
  local source = build.write("wrapping/plugin.c", PLUGIN)
  local text, code = build.run(("LD_PRELOAD= cc -w -fPIC -shared -Icsrc -DNAME='\"%s\"' "
    .. "-DOF='\"%s\"' -DTRAITS=%s -o %s/wrapping/%s.so %s")
    :format(name, of, traits or 0, build.scratch, name, source))
  assert(code == 0, text)
  return build.write(("wrapping/%s_stack.lua"):format(name),
    ("return extend('lan', { 'S.', before('udp', %s {}) })"):format(name))
end

describe("a plug-in", function()
  it("wraps messages, replaces their bodies and sends a list that fault rules match", function()
    local m, sim = group.together { stack = stack_with("wrapping", "u8") }
    local rule = sim:drop { layer = "wrapping", moved = ("!"):byte(), times = 2 }
    m.ann:send "one!"
    m.ann:send "two"
    sim:run "3s"
    assert.same({ "one!", "two" }, m.bodies.bob)
    assert.equal(2, sim:hits(rule))
    sim:close()
  end)

  it("is named if it changes a body although it is optional #slow", function()
    local stack = stack_with("lacking", "u8", "NEAP_OPTIONAL")
    fails("drop NEAP_OPTIONAL", group.together, { stack = stack })
  end)

  it("is named in the log if it closes without freeing its messages #slow", function()
    local source = build.write("leaking/leaking.c", [[
#define NEAP_LAYER
#include <neap.h>
static void down(struct neap_layer *layer, struct neap_batch *batch)
{
  if (batch->first->len == 4) neap_msg_clone(batch->first);
  neap_pass_down(layer, batch);
}
static const struct neap_class class = {.name = "leaking", .doc = "Leaks.",
  .size = sizeof(struct neap_layer), .down = down};
NEAP_PLUGIN(class);
]])
    local text, code = build.run(("LD_PRELOAD= cc -w -fPIC -shared -Icsrc -o %s %s")
      :format(source:gsub("c$", "so"), source))
    assert(code == 0, text)
    local stack = build.write("leaking/stack.lua", "return stack 's' { 'S.', leaking {}, udp {} }")
    local script = build.write("leaking/main.lua", ([[
      local sim = require("neap").sim {}
      sim:join("g", { stack = %q }):send "leak"
      sim:run "1s"
      sim:close()]]):format(stack))
    text = build.run(("ASAN_OPTIONS=detect_leaks=0 NEAP_LOG=error %s run %s")
      :format(build.neap, script))
    assert.truthy(text:find "1 messages were neither passed on nor freed.*leaking", text)
  end)

  it("is refused if the item type of a list is invalid #slow", function()
    fails("invalid .of", group.bare, { stack = stack_with("mistyped", "addr=u8") })
  end)
end)
