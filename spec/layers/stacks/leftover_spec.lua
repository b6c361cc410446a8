-- Subgroups whose layers above flush cannot be reconciled stay apart, and all keep working.

local expect = require "support.expect"
local group = require "support.group"
local neap = require "neap"
local why = require "neap.why"

local has = expect.has
local ALL = { all = true }
local HEALTHY = { "ann", "bob", "cho" }

-- Removes the layout from announcements, as if it had changed after the last of them.
local terse = neap.layer "terse" {
  doc = "Empties the bodies of announcements.",
  headers = { { "unused" } },
  each_down = function(self, m)
    if not m.to and (m.body or ""):find "%.\tmerge\n" and m.body:find "^[*.+]\t" then
      self:set_body(m, "")
    end
    self:pass_down(m)
  end,
}

---@param base string
---@param is_announced boolean false if only a flush reveals the layers
local function stack_of(base, is_announced)
  if is_announced then return base end
  return neap.stack(function(s) return s.extend(base, { "Terse.", s.after("merge", terse {}) }) end)
end

--- Forms each part, `{ NAME, ..., stack = STACK }`, in its own partition. The first is the oldest.
---@param parts table[]
local function form_apart(parts)
  local g, sides = group.empty { latency = "1ms" }, {}
  for index, part in ipairs(parts) do sides[index] = { unpack(part) } end
  g.sim:partition(unpack(sides))
  for index, part in ipairs(parts) do
    for _, name in ipairs(part) do g:join(name, { stack = part.stack }):run "2s" end
    g:agree(sides[index])
  end
  return g
end

local function change(g, name, method, ...)
  local stack, arguments = g[name].stack, { ... }
  assert(g:call(function() return stack[method](stack, unpack(arguments)) end))
end

local function assert_working(g, names)
  g:agree(names)
  for _, name in ipairs(names) do
    assert(g:call(function() return g[name]:send("works", { rsvp = true }) end))
  end
end

local function assert_explained(g, name)
  has((tostring(why(g[name])):gsub("%s+", " ")), "lacks sequencer")
end

for _, is_announced in ipairs { true, false } do
  local total, vsync = stack_of("total", is_announced), stack_of("vsync", is_announced)
  local verb = is_announced and "announce" or "hide"

  describe(("subgroups that %s their layers"):format(verb), function()
    for title, leftovers in pairs { smaller = { "old" }, larger = { "o1", "o2", "o3", "o4" } } do
      for _, is_older in ipairs { true, false } do
        local age = is_older and "older" or "younger #slow"
        it(("stay apart from one that is %s and %s #slow"):format(title, age),
          group.seeds(function()
            local parts = { { stack = total, unpack(HEALTHY) } }
            table.insert(parts, is_older and 1 or 2, { stack = vsync, unpack(leftovers) })
            local g = form_apart(parts)
            local flushes = g.bob.flush.flushes
            g.sim:heal()
            g:run "3min"
            assert_working(g, HEALTHY)
            assert_working(g, leftovers)
            assert.equal(flushes + (is_announced and 0 or 1), g.bob.flush.flushes)
            for _, view in ipairs(g.views.ann) do assert.equal("ann", view.coordinator) end
            for _, name in ipairs { "ann", "cho", leftovers[1] } do assert_explained(g, name) end
            has(table.concat(g.warnings, "\n"), "cannot share a group with ann",
              "cannot share a group with " .. leftovers[1])
            assert.equal(2 * #HEALTHY * #leftovers, #g.warnings)
          end))
      end
    end

    it("keep their messages and settings despite loss #slow", group.seeds(function()
      local g = form_apart { { "old", stack = vsync }, { stack = total, unpack(HEALTHY) } }
      change(g, "old", "set", { stable = { interval = "7s" } }, ALL)
      local interval, sent = tostring(g.ann.stable.interval), 0
      g.sim:spawn(function()
        while sent < 3000 do
          sent = sent + 1
          neap.assert(g.bob:send(tostring(sent)))
          neap.sleep "10ms"
        end
      end)
      g.sim:set { loss = 0.1 }
      g.sim:heal()
      g:run("2min"):agree(HEALTHY):agree { "old" }
      assert.same({ group.sequence(3000), "" }, { g:received "cho", g:received "old" })
      assert.equal(interval, tostring(g.ann.stable.interval))
      assert.is_true(g:call(function() return g.bob:leave() end))
    end))

    for position = 1, 3 do
      it("merge around a stranger of rank " .. position .. " #slow", group.seeds(function()
        local parts = { { "ann", "bob", stack = total }, { "cho", stack = total } }
        table.insert(parts, position, { "o1", "o2", "o3", stack = vsync })
        local g = form_apart(parts)
        g.sim:heal()
        g:run "2min"
        local flushes = g:total("flush", "flushes")
        g:run "3min"
        assert.equal(flushes, g:total("flush", "flushes"))
        assert_working(g, HEALTHY)
        assert_working(g, { "o1", "o2", "o3" })
      end))
    end
  end)
end

describe("subgroups with other layers", function()
  it("merge once the older one has changed its layers to fit", group.seeds(function()
    local g = form_apart { { "old", stack = "vsync" }, { stack = "total", unpack(HEALTHY) } }
    g.sim:heal()
    g:run("1min"):agree(HEALTHY)
    change(g, "old", "insert", "sequencer", { above = "flush", all = true })
    g:run "1min"
    assert_working(g, { "old", unpack(HEALTHY) })
  end))

  it("stay whole while one member cannot adopt the layers #slow", group.seeds(function()
    local g = form_apart { { "old", stack = "vsync" }, { stack = "vsync", unpack(HEALTHY) } }
    g.cho.stack.state_transfer.mode = "applied" -- This rules out a sequencer.
    change(g, "old", "insert", "sequencer", { above = "flush", all = true })
    g.sim:heal()
    g:run "2min"
    assert_working(g, HEALTHY)
    for _, view in ipairs(g.views.ann) do assert.equal("ann", view.coordinator) end
    assert.is_nil(table.concat(g.ann.stack:layers(), " "):find "sequencer")
    change(g, "old", "remove", "sequencer", ALL)
    g:run "3min"
    assert_working(g, { "old", unpack(HEALTHY) })
  end))
end)

describe("a joiner", function()
  it("passes over larger groups whose layers above flush differ #slow", group.seeds(function()
    local no_rsvp =
      neap.stack(function(s) return s.extend("vsync", { "Less.", s.remove "rsvp" }) end)
    local g = form_apart { { "o1", "o2", "o3", stack = "vsync" }, { "p1", "p2", stack = no_rsvp },
      { "ann", stack = "total" } }
    change(g, "o1", "set", { stable = { interval = "7s" } }, ALL)
    g.sim:heal()
    local rule = g.sim:delay { from = "ann", to = "bob", by = "200ms" }
    g:join("bob", { stack = "total" }):run "10s"
    assert_working(g, { "ann", "bob" })
    assert.same({ 1, 0 }, { #g.views.bob, g.ann.gms.merges })
    assert.equal(g.ann.stable.interval, g.bob.stable.interval)
    assert.are_not.equal("7s", tostring(g.bob.stable.interval))
    g:agree({ "o1", "o2", "o3" }):agree { "p1", "p2" }
    g.sim:clear(rule)
    change(g, "o1", "insert", "sequencer", { above = "flush", all = true })
    g:wait({ "o1", "o2", "o3", "ann", "bob" }, 60e9)
  end))
end)
