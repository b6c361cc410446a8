-- Variants of built-in layers, as `neap new layer --from` writes them. long/variants runs the specs
-- of the layers against unchanged ones.

local build = require "support.build"
local fs = require "neap.base.fs"
local has = require("support.expect").has
local neap = require "neap"

local NEAP = fs.real_path(build.neap)

local function shell(dir, command)
  return build.run(("cd %s && %s"):format(build.quote(dir), (command:gsub("^neap", function()
    return "env -u NEAP_LIB " .. build.quote(NEAP)
  end))))
end

local function succeed(dir, command)
  local text, code = shell(dir, command)
  assert(code == 0, text)
  return text
end

local function make(dir) return succeed(dir, "LD_PRELOAD= MAKEFLAGS= make CFLAGS='-O0 -Werror'") end

local function edit(path, before, after)
  local text = build.read(path)
  local first, last = assert(text:find(before, 1, true))
  assert(fs.write_file(path, text:sub(1, first - 1) .. after .. text:sub(last + 1)))
end

local count = 0

-- Builds the variant `mine` of a layer, after the edits { path in src/, before, after }. Returns
-- its directory and the path of its stack.
local function new_variant(original, edits)
  count = count + 1
  local dir = fs.real_path(build.write(("variant%d/empty"):format(count), ""):match "^(.*)/")
  succeed(dir, "neap new layer mine --from " .. original)
  for _, each in ipairs(edits or {}) do edit(dir .. "/src/" .. each[1], each[2], each[3]) end
  make(dir)
  return dir, dir .. "/mine_stack.lua"
end

local STABLE = "layers/stable.c"
local NEW_PARAMETER = {
  { STABLE, "  struct neap_layer layer;", "  struct neap_layer layer;\n  uint64_t patience;" },
  { STABLE, "  {NEAP_END}", '  {NEAP_PARAM, "patience", AT(patience), "", 7, 0, 9, '
    .. '.live = NEAP_NOW, .doc = "Of the variant."},\n  {NEAP_END}' },
}
local NEW_HEADER = {
  { "variant.h", "// #define", "#define" },
  { STABLE, '#include "core/layer.h"', '#include "variant.h"' },
  { STABLE, "*neap_stable_hdr_put(",
    "added_hdr_put(m, &s->layer)->round = 4242; *neap_stable_hdr_put(" },
}

-- Starts ann on `lan` and bob on `stack`.
local function mixed_group(stack)
  local sim = neap.sim { seed = 1 }
  local with, on = { stable = { interval = "200ms" } }, { message = function() end }
  local ann = sim:join("g", { name = "ann", stack = "lan", with = with, on = on })
  sim:run "2s"
  local bob = sim:join("g", { name = "bob", stack = stack, with = with, on = on })
  sim:run "2s"
  return sim, ann, bob
end

describe("a variant with a parameter of its own #slow", function()
  local dir, stack
  setup(function() dir, stack = new_variant("stable", NEW_PARAMETER) end)

  local function repl(input)
    build.write("variant_input", input)
    local path = fs.real_path(build.scratch .. "/variant_input")
    return (shell(dir, "neap repl mine_stack.lua <" .. build.quote(path)))
  end

  it("takes the place and the settings of its original, and shares a group with it", function()
    local sim, ann, bob = mixed_group(stack)
    assert.same(ann.stack:layers(), bob.stack:layers())
    assert.equal("lan.lua:12", bob.stack:show().stable.max_bytes.source)
    assert.equal(7, bob.stable.patience)
    assert.has_error(function() return ann.stable.patience end)
    ann:send "hello"
    sim:run "5ms"
    assert.equal(1, ann.nakack.retained)
    sim:run "2s"
    assert.equal(0, ann.nakack.retained)
    sim:close()
  end)

  it("differs from its original in diff, and apply refuses to change the code", function()
    local sim, ann, bob = mixed_group(stack)
    assert.equal("no changes", tostring(bob.stack:diff(stack)))
    assert.matches("^stable: built%-in %-> variant .*/mine.so, build %x+ %(needs a restart%)\n"
      .. "restarts can roll this out, one member at a time$", tostring(ann.stack:diff(stack)))
    assert.equal("refused", select(2, bob.stack:apply "lan"))
    local diff
    sim:spawn(function() diff = ann.stack:diff("lan", { all = true }) end)
    sim:run "1s"
    assert.same({ "bob" }, diff[1].members)
    has(diff.refusal, "mine.so")
    has(select(3, bob.stack:remove "stable"), "stable is a variant")
    sim:close()
  end)

  it("is refused after another variant of its layer, except by replace", function()
    succeed(dir, "cp mine.so other.so")
    local function write(name, code)
      assert(fs.write_file(dir .. "/" .. name, "return " .. code))
      return dir .. "/" .. name
    end
    local sim, _, bob = mixed_group(stack)
    for _, code in ipairs { 'extend("lan", { plugin "mine.so" {}, plugin "other.so" {} })',
      'extend("mine_stack.lua", { plugin "other.so" {} })' } do
      local path = write("two.lua", code)
      has(shell(dir, "neap check two.lua"), "two.lua:1: stable already runs the variant mine.so")
      has(select(2, pcall(neap.stack, path)), "use replace()")
      has(select(2, pcall(bob.stack.apply, bob.stack, path)), "use replace()")
    end
    sim:close()
    write("same.lua", 'extend("mine_stack.lua", { plugin "mine.so" { patience = 1 } })')
    succeed(dir, "neap check same.lua")
    write("replaced.lua", 'extend("mine_stack.lua", { replace(plugin "other.so" {}) })')
    has(succeed(dir, "neap show replaced.lua"), "other.so")
  end)

  it("is named by stack, help and show, only where it runs", function()
    for _, input in ipairs { "stack(bob)", 'help "stable"', "help(bob.stable)", "bob.stable" } do
      has(repl(input), "/mine.so")
    end
    has(repl 'help "stable.patience"', "Of the variant.")
    has(succeed(dir, "neap show mine_stack.lua"), "patience")
    local text = repl 'dee = sim:join("repl", { name = "dee", stack = "lan" })\nhelp(dee.stable)'
    has(text, "stable - ")
    assert.is_nil(text:find "mine.so")
  end)

  it("is saved with its parameter", function()
    repl 'bob.stable.patience = 3\nsave(bob, "saved.lua")'
    assert.matches("mine.so.-patience +3", succeed(dir, "neap show saved.lua"))
  end)

  it("is replayed only with --trust, and a rebuild shows in the replay and in diff", function()
    local sim, _, bob = mixed_group(stack)
    has(repl 'bob.stable.patience = 3; run "1s"\nrecord "mine.run"', "--trust")
    has(shell(dir, "neap replay mine.run"), "the variant " .. dir .. "/mine.so")
    local text = succeed(dir, "neap replay mine.run --trust")
    has(text, "same hash")
    assert.is_nil(text:find "has changed")
    edit(dir .. "/src/" .. STABLE, "Of the variant.", "Rebuilt.")
    make(dir)
    has(succeed(dir, "neap replay mine.run --trust"), "mine.so has changed")
    assert.matches("^stable: variant .* %-> variant ", tostring(bob.stack:diff(stack)))
    sim:close()
  end)
end)

describe("a variant #slow", function()
  it("can add a header, and then shares no group with its original or JGroups", function()
    local dir, stack = new_variant("stable", NEW_HEADER)
    local sim, ann, bob = mixed_group(stack)
    assert.same({ "ann" }, ann:view().members)
    assert.is_false(bob:is_open())
    sim:close()
    has(succeed(dir, "neap check mine_stack.lua"), "incompatible with JGroups: stable")
    build.write("variant_input", 'ann:send "x"; stable.interval = "1s"; run "5s"\n'
      .. 'ladder { layer = "stable", background = true }')
    has(succeed(dir, "neap repl mine_stack.lua <"
      .. build.quote(fs.real_path(build.scratch .. "/variant_input"))), "4242")
  end)

  it("is refused if it lacks the name, the headers or an attribute of its original", function()
    for _, case in ipairs {
      { '.name = "stable"', '.name = "mine"', "keep the name of a built-in layer, got 'mine'" },
      { ".headers = neap_stable_headers,", "", "a variant of stable must keep .headers" },
      { 'NEAP_PARAM, "interval"', 'NEAP_PARAM, "period"', "must keep the attribute interval" },
    } do
      local dir = new_variant("stable", { { STABLE, case[1], case[2] } })
      has(shell(dir, "neap check mine_stack.lua"), case[3])
    end
  end)

  it("is refused if it was built against other headers, until make has run again", function()
    local dir = new_variant "barrier"
    succeed(dir, "mkdir -p old/plugin && echo '#define NEAP_CHECKSUM 1u' >old/plugin/checksum.def")
    succeed(dir, "LD_PRELOAD= make CC='cc -Iold' CFLAGS=-O0")
    has(shell(dir, "neap check mine_stack.lua"), "the headers of another Neap; rebuild it")
    make(dir)
    succeed(dir, "neap check mine_stack.lua")
  end)

  it("has a test that finds a premature purge, and a layer that does nothing", function()
    for _, case in ipairs {
      { "|| neap_seqno_after(s->combined[i].applied, vote->applied)", "", "checker violation" },
      { "neap_pass_down_msg(&s->layer, m);", "neap_msg_free(m);", "eventually" },
    } do
      local dir = new_variant("stable", { { STABLE, case[1], case[2] } })
      local text, code = shell(dir, "neap run mine_spec.lua")
      assert.equal(1, code, text)
      has(text, case[3])
    end
  end)

  it("has a test that requires each step to succeed without faults", function()
    for _, case in ipairs {
      { "rsvp", "layers/rsvp/receiver.c", "if (peer->self) { /* A local ack",
        "return;\n  if (peer->self) { /* A local ack", '"timeout"' },
      { "barrier", "layers/barrier.c", "if (!(b->barrier_id & MANUAL_CLOSE))", "if (0)",
        "eventually" },
      { "barrier", "layers/barrier.c", "if (!b->closed) {", "if (1) {", "nothing is held back" },
      { "stable", STABLE, "const struct progress *entries)\n{",
        "const struct progress *entries)\n{\n  return;", "eventually" },
    } do
      local dir = new_variant(case[1], { { unpack(case, 2, 4) } })
      local text, code = shell(dir, "neap run mine_spec.lua 5")
      assert.equal(1, code, text)
      has(text, "mine without faults", case[5])
    end
  end)
end)

describe("neap new layer --from", function()
  it("says why it cannot copy a layer, and writes nothing", function()
    local dir = build.write("variant0/empty", ""):match "^(.*)/"
    for _, case in ipairs {
      { "nakak", "did you mean 'nakack'" },
      { "mfc", "it shares its sources with other layers" },
      { "fifo_lua", "it is written in Lua; copy " },
      { "raft", "none has this layer" },
    } do
      local text, code = shell(dir, "neap new layer mine --from " .. case[1])
      assert.equal(1, code, text)
      has(text, case[2])
    end
    has(shell(dir, "neap new protocol mine --from stable"), "--from needs the kind 'layer'")
    assert.same({ "empty" }, fs.list(dir))
  end)
end)
