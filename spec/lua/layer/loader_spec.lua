-- layer_file: layers in files of their own, in Lua and as plug-ins in C, are used like any other;
-- what cannot be loaded is told at the line that asks for it.

local build = require "support.build"
local has = require("support.expect").has
local neap = require "neap"

local HERE = "layer_file/"

-- What `neap check` says of a stack file here with these lines.
local function check(name, lines, before)
  local path = build.write(HERE .. name .. ".lua", lines)
  return build.run(("%s %s check %s"):format(before or "", build.neap, path))
end

local function lua_layer(name)
  return ("return require('neap').layer '%s' { doc = 'For the spec.' }\n"):format(name)
end

describe("a layer's file", function()
  it("is found beside the stack file, and in the folders of NEAP_LAYERS", function()
    build.write(HERE .. "besides.lua", lua_layer "besides")
    build.write(HERE .. "far/distant.lua", lua_layer "distant")
    local lines = "return stack 'x' {\n  'S.',\n  besides {},\n  distant {},\n  udp {},\n}\n"
    local far = "NEAP_LAYERS=/nowhere:" .. build.scratch .. "/" .. HERE .. "far"
    local text, code = check("both", lines, far)
    assert(code == 0, text)
    text = build.run(("%s %s help distant"):format(far, build.neap))
    has(text, "distant - For the spec.")
    text, code = check("both", lines)
    assert.equal(1, code)
    has(text, "both.lua:4: no layer called 'distant'")
    assert(not text:find "besides", text)
  end)

  it("has to be what it is called", function()
    build.write(HERE .. "five.lua", "return 5\n")
    build.write(HERE .. "other.lua", lua_layer "others")
    build.write(HERE .. "broken.lua", "return {\n")
    build.write(HERE .. "raises.lua", "local x\nreturn x.y\n")
    local text, code = check("wrong", "return stack 'x' {\n 'S.',\n five {},\n other {},\n"
      .. " broken {},\n raises {},\n udp {},\n}\n")
    assert.equal(1, code)
    has(text, "wrong.lua:3: ")
    has(text, "five.lua is no layer 'five': it returns a number, not neap.layer \"five\" { ... }")
    has(text, "other.lua is no layer 'other': it returns the layer others, not")
    has(text, "broken.lua:2: ")
    has(text, "raises.lua:2: attempt to index local 'x'")
  end)
end)

local PLUGIN = [[
#define NEAP_LAYER
#include <neap.h>
#define HEAD(FIELD, WHEN) FIELD(clong, number, "of this message")
NEAP_HEADER(head, HEAD)
static const struct neap_header headers[] = {NEAP_HEADER_DEF(NAME, ID, ID, head, "a number"), {0}};
NEAP_HEADER_ACCESSORS(head, 0);
struct counting { struct neap_layer layer; uint64_t seen, rounds, next; struct neap_timer tick; };
#define AT(member) offsetof(struct counting, member)
#ifndef BEHIND
#define BEHIND 0
#endif
#ifndef UNIT
#define UNIT "rounds"
#endif
static const struct neap_attr attrs[] = {
  {NEAP_COUNTER, "seen", AT(seen), "messages", .doc = "With a number."},
  {NEAP_COUNTER, "rounds", AT(rounds) + BEHIND, UNIT, .doc = "Of the timer."}, {NEAP_END}};
static void due(struct neap_layer *layer, struct neap_timer *timer)
{
  struct counting *c = NEAP_CONTAINER_OF(timer, struct counting, tick);
  if (++c->rounds == 3) neap_warn(layer, neap_self(layer), "round %d", (int)c->rounds);
  if (c->rounds < 3) neap_timer_start(layer, timer, NEAP_MS(1) + neap_layer_random(layer, 1));
}
static int begin(struct neap_layer *layer, struct neap_error *trail)
{
  struct counting *c = (struct counting *)layer;
  neap_timer_init(layer, &c->tick, due);
  neap_timer_start(layer, &c->tick, NEAP_MS(1));
  if (strcmp(layer->class->name, "refuses")) return 0;
  return neap_error(trail, NEAP_SYSTEM, "no %s", "wish");
}
static void down(struct neap_layer *layer, struct neap_batch *batch)
{
  struct counting *c = (struct counting *)layer;
  for (struct neap_msg *m = batch->first; m; m = m->next)
    *head_put(m, layer) = (struct head){.number = ++c->next};
  neap_pass_down(layer, batch);
}
static void up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct counting *c = (struct counting *)layer;
  struct neap_batch out = {0};
  struct neap_msg *m;
  while ((m = neap_batch_pop(batch))) {
    c->seen += head_get(m, layer) != NULL;
    if (head_get(m, layer) && head_get(m, layer)->number == 2)
      neap_msg_free(m);
    else
      neap_batch_push(&out, m);
  }
  neap_pass_up(layer, &out);
}
static const struct neap_class class = {.name = NAME, .doc = "Loses the second message.",
  .breaks = "jgroups5 mcast_reliable ucast_reliable mcast_fifo ucast_fifo",
  .size = sizeof(struct counting), .headers = headers, .attrs = attrs, .open = begin, .down = down,
  .up = up};
#ifndef VERSION
NEAP_PLUGIN(class);
#elif VERSION
__attribute__((visibility("default"))) extern const struct neap_plugin neap_plugin;
const struct neap_plugin neap_plugin = {
  NEAP_ABI, (uint32_t)NEAP_LAYOUT_HASH + 8, &class, &neap_core_table};
#else
__attribute__((visibility("default"))) extern const struct neap_plugin neap_plugin;
const struct neap_plugin neap_plugin = {
  NEAP_ABI + 1, (uint32_t)NEAP_LAYOUT_HASH, &class, &neap_core_table};
#endif
]]

describe("a plug-in", function()
  local folder = build.scratch .. "/" .. HERE

  local function read(name)
    local file = assert(io.open(folder .. name, "rb"))
    local bytes = file:read "*a"
    file:close()
    return bytes
  end

  -- The same object, with another text in the place of one.
  local function changed(name, before, after)
    local bytes, count = read("counting.so"):gsub(before .. "%z",
      (after .. ("\0"):rep(#before - #after + 1)))
    assert(count >= 1, before)
    build.write(HERE .. name, bytes)
  end

  setup(function()
    local source, commands = build.write(HERE .. "plugin.c", PLUGIN), {}
    for name, options in pairs { -- any order: a file each
      counting = "-DID=2401", low = "-DID=60", older = "-DID=2401 -DVERSION=0",
      shape = "-DID=2401 -DVERSION=1", unit = "-DID=2401 -DUNIT=0",
      outside = "-DID=2401 -DBEHIND=200", inside = "-DID=2401 -DBEHIND=-200",
    } do
      commands[#commands + 1] = ("LD_PRELOAD= cc -w -O0 -fPIC -shared -Icsrc -DNAME='\"%s\"' "
        .. "%s -o %s%s.so %s"):format(name, options, folder, name, source)
    end
    local text, code = build.run(table.concat(commands, " && "))
    assert(code == 0, text)
    changed("twice.so", "counting", "counting")
    changed("misnamed.so", "counting", "another")
    changed("taken.so", "counting", "nakack")
    changed("refuses.so", "counting", "refuses")
    changed("none.so", "neap_plugin", "no_plug_in")
    build.write(HERE .. "text.so", "no shared object\n")
  end)

  it("is used like any other layer", function()
    local stack = build.write(HERE .. "good.lua",
      "return stack 'x' {\n  'S.',\n  counting {},\n  udp {},\n}\n")
    local sim, got, trouble = neap.sim { seed = 1 }, {}, nil
    local ann = sim:join("g", { stack = stack, name = "ann" })
    local bob = sim:join("g", { stack = stack, name = "bob",
      on = { message = function(m) got[#got + 1] = m.body end } })
    ann:on("warning", function(t) trouble = t.peer .. " " .. t.text end)
    sim:drop { layer = "counting", number = 4 }
    for i = 1, 5 do ann:send(tostring(i), { loopback = false }) end
    sim:settle()
    assert.equal("1 3 5", table.concat(got, " "))
    assert.equal(4, bob.counting.seen)
    assert.equal("ann counting: round 3", trouble)
    sim:close()
  end)

  it("can be named by its file", function()
    local text, code = check("named", "local it = plugin 'counting.so'\nassert(it and plugin(env("
      .. "'NONE', 'counting.so')))\nreturn stack 'x' {\n 'S.', it { as = 'it' }, udp {} }")
    assert(code == 0, text)
    local pwd = build.run("pwd"):match "%S+"
    local absolute = folder:match "^/" and folder or pwd .. "/" .. folder
    text, code = check("absolute", ("local it = plugin '%scounting.so'\n"):format(absolute)
      .. "return stack 'x' { 'S.', it {}, udp {} }")
    assert(code == 0, text)
  end)

  it("is refused with the reason, at the line that names it", function()
    local lines, wanted = {}, {
      { "plugin 'missing.so'", "no file ", "missing.so" },
      { "plugin 'none/missing.so'", "none/missing.so: there is no folder" },
      { "plugin 'text.so'", "text.so: ", "file too short" },
      { "plugin 'none.so'", "symbol neap_plugin not found; export the layer with NEAP_PLUGIN" },
      { "plugin 'older.so'", "plug-in has ABI version 4, expected 3" },
      { "plugin 'shape.so'", "plug-in was built against incompatible Neap headers" },
      { "plugin 'low.so'", "low: the header id 60 (class 60) is below 2048" },
      { "plugin 'unit.so'",
        "unit.rounds has a NULL unit; use \"\" for an attribute without a unit" },
      { "plugin 'outside.so'", "outside.rounds has an offset outside the layer's own fields" },
      { "plugin 'inside.so'", "inside.rounds has an offset outside the layer's own fields" },
      { "plugin 'taken.so'", "there is a layer 'nakack' already: a layer of neap" },
      { "plugin 'counting.so', plugin 'twice.so'", "there is a layer 'counting' already: ",
        "counting.so" },
      { "misnamed {}", "misnamed.so has a layer called 'another'" },
      { "plugin()", "plugin is followed by the path of a shared object" },
    }
    for n, row in ipairs(wanted) do lines[n] = ("local l%d = %s"):format(n, row[1]) end
    local text, code = check("bad", table.concat(lines, "\n")
      .. "\nreturn stack 'x' { 'S.', l1 {}, udp {} }")
    assert.equal(1, code)
    for n, row in ipairs(wanted) do
      local line = text:match(("bad%%.lua:%d: ([^\n]*)"):format(n))
      assert(line, ("nothing of line %d in:\n%s"):format(n, text))
      for index = 2, #row do has(line, row[index]) end
    end
  end)

  it("clashes with other layers' headers when the stack is checked", function()
    build.write(HERE .. "same.lua", "return require('neap').layer 'same' { doc = 'S.', "
      .. "headers = { id = 2401, { 'x', 'u8' } } }\n")
    local text, code = check("ids",
      "return stack 'x' {\n 'S.',\n counting {},\n same {},\n udp {} }")
    assert.equal(1, code)
    has(text, "2401")
    has(text, "ids.lua:4: ")
  end)

  it("says itself why it cannot open", function()
    local stack = build.write(HERE .. "refusing.lua",
      "return stack 'x' {\n  'S.',\n  refuses {},\n  udp {},\n}\n")
    local ok, code, detail = neap.sim({}):join("g", { stack = stack, name = "ann" })
    assert(not ok and code == "system", code)
    has(detail, "refuses: cannot open: no wish")
  end)
end)
