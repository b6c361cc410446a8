-- Loading layers from Lua files and C plug-ins. Load errors are reported at the line of the stack
-- file that uses the layer.

local C = require "neap.base.cdef"
local build = require "support.build"
local has = require("support.expect").has
local neap = require "neap"

local SUBDIR = "layer_file/"

-- Writes a stack file and returns the output and exit status of `neap check` for it.
local function check(name, lines, environment)
  local path = build.write(SUBDIR .. name .. ".lua", lines)
  return build.run(("%s %s check %s"):format(environment or "", build.neap, path))
end

local function lua_layer(name)
  return ("return require('neap').layer '%s' { doc = 'For the spec.' }\n"):format(name)
end

describe("a Lua layer file", function()
  it("is found in the stack file's directory and in NEAP_LAYERS #slow", function()
    build.write(SUBDIR .. "besides.lua", lua_layer "besides")
    build.write(SUBDIR .. "far/distant.lua", lua_layer "distant")
    local lines = "return stack 'x' {\n  'S.',\n  besides {},\n  distant {},\n  udp {},\n}\n"
    local far = "NEAP_LAYERS=/nowhere:" .. build.scratch .. "/" .. SUBDIR .. "far"
    local text, code = check("both", lines, far)
    assert(code == 0, text)
    text = build.run(("%s %s help distant"):format(far, build.neap))
    has(text, "distant - For the spec.")
    text, code = check("both", lines)
    assert.equal(1, code)
    has(text, "both.lua:4: no layer called 'distant'")
    assert(not text:find "besides", text)
  end)

  it("must load without errors and return the layer that it is named after #slow", function()
    build.write(SUBDIR .. "five.lua", "return 5\n")
    build.write(SUBDIR .. "other.lua", lua_layer "others")
    build.write(SUBDIR .. "broken.lua", "return {\n")
    build.write(SUBDIR .. "raises.lua", "local x\nreturn x.y\n")
    local text, code = check("wrong", "return stack 'x' {\n 'S.',\n five {},\n other {},\n"
      .. " broken {},\n raises {},\n udp {},\n}\n")
    assert.equal(1, code)
    has(text, "wrong.lua:3: ")
    has(text, "five.lua must return neap.layer \"five\" { ... }, got number")
    has(text, "other.lua must return neap.layer \"other\" { ... }, got layer 'others'")
    has(text, "broken.lua:2: ")
    has(text, "raises.lua:2: attempt to index local 'x'")
  end)
end)

local PLUGIN = [[
#define NEAP_LAYER
#include <neap.h>
#define HDR(FIELD, WHEN) FIELD(clong, number, "seqno")
NEAP_HEADER(hdr, HDR)
static const struct neap_header headers[] = {NEAP_HEADER_DEF(NAME, ID, ID, hdr, "a number"), {0}};
NEAP_HEADER_ACCESSORS(hdr, 0);
struct counting { struct neap_layer layer; uint64_t seen, rounds, next; struct neap_timer tick; };
#define AT(member) offsetof(struct counting, member)
#ifndef SHIFT
#define SHIFT 0
#endif
#ifndef UNIT
#define UNIT "rounds"
#endif
static const struct neap_attr attrs[] = {
  {NEAP_COUNTER, "seen", AT(seen), "messages", .doc = "Messages with a header."},
  {NEAP_COUNTER, "rounds", AT(rounds) + SHIFT, UNIT, .doc = "Timer calls."}, {NEAP_END}};
static void on_tick(struct neap_layer *layer, struct neap_timer *timer)
{
  struct counting *c = NEAP_CONTAINER_OF(timer, struct counting, tick);
  if (++c->rounds == 3) neap_warn(layer, neap_self(layer), "round %d", (int)c->rounds);
  if (c->rounds < 3) neap_timer_start(layer, timer, NEAP_MS(1) + neap_layer_random(layer, 1));
}
static int begin(struct neap_layer *layer, struct neap_error *err)
{
  struct counting *c = (struct counting *)layer;
  neap_timer_init(layer, &c->tick, on_tick);
  neap_timer_start(layer, &c->tick, NEAP_MS(1));
  if (strcmp(layer->class->name, "refuses")) return 0;
  return neap_error(err, NEAP_SYSTEM, "no %s", "device");
}
static void down(struct neap_layer *layer, struct neap_batch *batch)
{
  struct counting *c = (struct counting *)layer;
  for (struct neap_msg *m = batch->first; m; m = m->next)
    *hdr_put(m, layer) = (struct hdr){.number = ++c->next};
  neap_pass_down(layer, batch);
}
static void up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct counting *c = (struct counting *)layer;
  struct neap_batch out = {0};
  struct neap_msg *m;
  while ((m = neap_batch_pop(batch))) {
    c->seen += hdr_get(m, layer) != NULL;
    if (hdr_get(m, layer) && hdr_get(m, layer)->number == 2)
      neap_msg_free(m);
    else
      neap_batch_push(&out, m);
  }
  neap_pass_up(layer, &out);
}
static const struct neap_class class = {.name = NAME, .doc = "Drops the second message.",
  .breaks = "jgroups5 mcast_reliable ucast_reliable mcast_fifo ucast_fifo",
  .size = sizeof(struct counting), .headers = headers, .attrs = attrs, .open = begin, .down = down,
  .up = up};
#ifdef OWN_COPY /* With -Bsymbolic, this stands for a second copy of Neap in the process. */
void neap_pass_up(struct neap_layer *layer, struct neap_batch *batch) {}
#endif
#ifndef VERSION
NEAP_PLUGIN(class);
#elif VERSION
__attribute__((visibility("default"))) extern const struct neap_plugin neap_plugin;
const struct neap_plugin neap_plugin = {
  NEAP_ABI, NEAP_CHECKSUM + 8, &class, neap_pass_up};
#else
__attribute__((visibility("default"))) extern const struct neap_plugin neap_plugin;
const struct neap_plugin neap_plugin = {
  NEAP_ABI + 1, NEAP_CHECKSUM, &class, neap_pass_up};
#endif
]]

describe("a plug-in", function()
  local dir = build.scratch .. "/" .. SUBDIR

  local function read(name)
    local bytes = build.read(dir .. name)
    return bytes
  end

  -- Copies counting.so to `name`, replacing the C string `before` with `after`.
  local function write_patched(name, before, after)
    local bytes, count = read("counting.so"):gsub(before .. "%z",
      (after .. ("\0"):rep(#before - #after + 1)))
    assert(count >= 1, before)
    build.write(SUBDIR .. name, bytes)
  end

  setup(function()
    local source, commands = build.write(SUBDIR .. "plugin.c", PLUGIN), {}
    for name, options in pairs { -- any order: the files are independent
      counting = "-DID=2401", low = "-DID=60", older = "-DID=2401 -DVERSION=0",
      shape = "-DID=2401 -DVERSION=1", unit = "-DID=2401 -DUNIT=0",
      outside = "-DID=2401 -DSHIFT=200", inside = "-DID=2401 -DSHIFT=-200",
      second = "-DID=2401 -DOWN_COPY -Wl,-Bsymbolic",
    } do
      commands[#commands + 1] = ("LD_PRELOAD= cc -w -O0 -fPIC -shared -Icsrc -DNAME='\"%s\"' "
        .. "%s -o %s%s.so %s"):format(name, options, dir, name, source)
    end
    local text, code = build.run(table.concat(commands, " && "))
    assert(code == 0, text)
    write_patched("copy.so", "counting", "counting")
    write_patched("misnamed.so", "counting", "another")
    write_patched("taken.so", "counting", "nakack")
    write_patched("refuses.so", "counting", "refuses")
    write_patched("none.so", "neap_plugin", "no_plug_in")
    build.write(SUBDIR .. "text.so", "no shared object\n")
  end)

  it("is used like any other layer #slow", function()
    local stack = build.write(SUBDIR .. "good.lua",
      "return stack 'x' {\n  'S.',\n  counting {},\n  udp {},\n}\n")
    local sim, received, warning = neap.sim { seed = 1 }, {}, nil
    local ann = sim:join("g", { stack = stack, name = "ann" })
    local bob = sim:join("g", { stack = stack, name = "bob",
      on = { message = function(m) received[#received + 1] = m.body end } })
    ann:on("warning", function(t) warning = t.peer .. " " .. t.text end)
    sim:drop { layer = "counting", number = 4 }
    for i = 1, 5 do ann:send(tostring(i), { loopback = false }) end
    sim:settle()
    assert.equal("1 3 5", table.concat(received, " "))
    assert.equal(4, bob.counting.seen)
    assert.equal("ann counting: round 3", warning)
    sim:close()
  end)

  it("can be loaded by a relative or absolute path #slow", function()
    local text, code = check("named", "local it = plugin 'counting.so'\nassert(it and plugin(env("
      .. "'NONE', 'counting.so')))\nreturn stack 'x' {\n 'S.', it { as = 'it' }, udp {} }")
    assert(code == 0, text)
    local pwd = require("lfs").currentdir()
    local absolute = dir:match "^/" and dir or pwd .. "/" .. dir
    text, code = check("absolute", ("local it = plugin '%scounting.so'\n"):format(absolute)
      .. "return stack 'x' { 'S.', it {}, udp {} }")
    assert(code == 0, text)
  end)

  it("stays loaded when a link in its path changes, and a diff names a new build #slow", function()
    build.write(SUBDIR .. "linked.lua",
      "return extend('lan', { before('rsvp', plugin 'current/counting.so' {}) })")
    build.write(SUBDIR .. "flip.lua", [[
      local sim = require("neap").sim {}
      local ann = sim:join("g", { name = "ann", stack = "linked.lua" })
      for _, release in ipairs { "r2", "r3" } do
        os.execute("ln -sfn " .. release .. " current")
        print(release .. ": " .. tostring(ann.stack:diff "linked.lua"))
      end]])
    local text, code = build.run(("neap=$(realpath %s) && cd %s && for r in r1 r2 r3; do mkdir $r "
      .. "&& cp counting.so $r; done && echo >>r3/counting.so && ln -s r1 current "
      .. '&& "$neap" run flip.lua'):format(build.neap, dir))
    assert(code == 0, text)
    has(text, "r2: no changes\nr3: ", "ann: counting: the new code in counting.so")
  end)

  it("is rejected with a reason and a line number if it is invalid #slow", function()
    local lines, cases = {}, {
      { "plugin 'missing.so'", "cannot read plug-in ", "missing.so" },
      { "plugin 'none/missing.so'", "none/missing.so: directory ", "none/ not found" },
      { "plugin 'text.so'", "text.so: ", "file too short" },
      { "plugin 'none.so'", "symbol neap_plugin not found; export the layer with NEAP_PLUGIN" },
      { "plugin 'older.so'",
        ("plug-in has ABI version %d, expected %d"):format(C.NEAP_ABI + 1, C.NEAP_ABI) },
      { "plugin 'shape.so'", "plug-in was built against the headers of another Neap" },
      { "plugin 'second.so'", "plug-in was linked to another copy of Neap in this process" },
      { "plugin 'low.so'", "low: the header id 60 (class 60) is below 2048" },
      { "plugin 'unit.so'",
        "unit.rounds has a NULL unit; use \"\" for an attribute without a unit" },
      { "plugin 'outside.so'", "outside.rounds has an offset outside the layer's own fields" },
      { "plugin 'inside.so'", "inside.rounds has an offset outside the layer's own fields" },
      { "plugin 'taken.so'", "layer 'nakack' is already defined by Neap itself" },
      { "plugin 'counting.so', plugin 'copy.so'", "layer 'counting' is already defined by ",
        "counting.so" },
      { "misnamed {}", "misnamed.so defines layer 'another', expected 'misnamed'" },
      { "plugin()", "plugin: expected the path of a shared object, got nil" },
    }
    for n, case in ipairs(cases) do lines[n] = ("local l%d = %s"):format(n, case[1]) end
    local text, code = check("bad", table.concat(lines, "\n")
      .. "\nreturn stack 'x' { 'S.', l1 {}, udp {} }")
    assert.equal(1, code)
    for n, case in ipairs(cases) do
      local line = text:match(("bad%%.lua:%d: ([^\n]*)"):format(n))
      assert(line, ("no error for line %d in:\n%s"):format(n, text))
      for index = 2, #case do has(line, case[index]) end
    end
  end)

  it("is rejected if another layer in the stack uses its header id #slow", function()
    build.write(SUBDIR .. "same.lua", "return require('neap').layer 'same' { doc = 'S.', "
      .. "headers = { id = 2401, { 'x', 'u8' } } }\n")
    local text, code = check("ids",
      "return stack 'x' {\n 'S.',\n counting {},\n same {},\n udp {} }")
    assert.equal(1, code)
    has(text, "2401")
    has(text, "ids.lua:4: ")
  end)

  it("reports the error from its open callback to the caller of join", function()
    local stack = build.write(SUBDIR .. "refusing.lua",
      "return stack 'x' {\n  'S.',\n  refuses {},\n  udp {},\n}\n")
    local ok, code, detail = neap.sim({}):join("g", { stack = stack, name = "ann" })
    assert(not ok and code == "system", code)
    has(detail, "refuses: cannot open: no device")
  end)
end)
