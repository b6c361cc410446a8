-- The methods that neap.eventual_map and replica:linearizable_map share. Each case runs on both.

local buffer = require "string.buffer"
local expect = require "support.expect"
local group = require "support.group"
local neap = require "neap"

local fails = expect.fails
local TAG = "000000"

-- `open` joins a group, and returns its map and the object that leaves it. `forge` returns a
-- message that sets the key "k" to stored bytes.
local EVENTUAL, LINEARIZABLE = { name = "an eventual map" }, { name = "a linearizable map" }

function EVENTUAL.open(name, on)
  local map = neap.assert(neap.eventual_map("g", { stack = "state", name = name, on = on }))
  return map, map
end

function EVENTUAL.forge(_, bytes)
  return ("put000000 %.0f forger 1 0 1 %d\nk%s"):format(neap.now() / 1e3, #bytes, bytes)
end

function LINEARIZABLE.open(name, on)
  local replica = neap.assert(neap.replicate("g",
    { name = name, on = on, with = { raft = { voters = "ann,bob" } } }))
  return replica:linearizable_map "m", replica
end

function LINEARIZABLE.forge(map, bytes)
  return "\0R1" .. buffer.encode { { "map", "write", "m", map.prefix .. "k" .. TAG, bytes }, "", 0 }
end

-- Runs f(ann, bob, t) in a simulation, with the maps of two members. t.join(name) adds another.
local function with_maps(kind, f)
  local g, t = group.empty {}, { members = {}, errors = {}, warnings = {} }
  function t.join(name)
    local map
    map, t.members[name] = kind.open(name, {
      error = function(text) table.insert(t.errors, text) end,
      warning = function(warning) table.insert(t.warnings, name .. ": " .. warning.text) end,
    })
    return map
  end
  g:call(function()
    local ann, bob = t.join "ann", t.join "bob"
    neap.sleep "2s"
    f(ann, bob, t)
  end)
  assert.same({}, t.errors)
end

local function settle() neap.sleep "200ms" end
local function results(...) return { n = select("#", ...), ... } end

-- Returns a list that gets the arguments of each call of a new watcher.
local function watch(map)
  local calls = {}
  assert.is_true(map:watch(function(...) table.insert(calls, results(...)) end))
  return calls
end

for _, kind in ipairs { EVENTUAL, LINEARIZABLE } do
  describe(kind.name, function()
    local function case(title, f) it(title .. " #slow", function() with_maps(kind, f) end) end

    case("puts, gets and removes", function(ann, bob)
      assert.same({ results(nil), results {}, results(0) },
        { results(bob:get "k"), results(bob:keys()), results(bob:size()) })
      assert.same({ true }, { ann:put("k", "v") })
      settle()
      assert.same({ results "v", results { "k" }, results(1) },
        { results(bob:get "k"), results(bob:keys()), results(bob:size()) })
      assert.same({ true }, { bob:remove "k" })
      assert.same({ true }, { bob:remove "absent" })
      settle()
      assert.same({ nil, {}, 0 }, { ann:get "k", ann:keys(), ann:size() })
    end)

    case("gives every serializable value to members and to a later joiner", function(ann, bob, t)
      local values = { false, true, 0, -1.5, 2 ^ 53, math.huge, "", "a\0\n", ("x"):rep(70000), {},
        { 1, { a = false }, [true] = "t", [0.5] = 2 }, -7LL, 2ULL ^ 63, neap.duration "2s" }
      for index, value in ipairs(values) do neap.assert(ann:put("k" .. index, value)) end
      settle()
      for _, map in ipairs { ann, bob, t.join "cho" } do
        assert.equal(#values, map:size())
        for index, value in ipairs(values) do
          assert.same({ type(value), value }, { type(map:get("k" .. index)),
            map:get("k" .. index) })
        end
      end
    end)

    case("lists its keys in the order of their bytes", function(ann, bob)
      local sorted = { "", "\0", "10", "9", "B", "a", "a\0", "a b", "ab", "\255" }
      for index = #sorted, 1, -1 do neap.assert(ann:put(sorted[index], index)) end
      settle()
      assert.same(sorted, bob:keys())
    end)

    case("shares no table with a writer, a reader or a watcher", function(ann, bob)
      ann:watch(function(_, value) value.list[1] = "watcher" end)
      local calls, value = watch(ann), { list = { 1 } }
      neap.assert(ann:put("k", value))
      value.list[1] = "writer"
      settle()
      ann:get("k").list[1] = "reader"
      for _, copy in ipairs { ann:get "k", bob:get "k", calls[1][2] } do
        assert.same({ list = { 1 } }, copy)
      end
    end)

    case("tells a watcher the existing keys, and then each change", function(ann, bob)
      for _, key in ipairs { "b", "gone", "a" } do neap.assert(ann:put(key, { key })) end
      neap.assert(ann:remove "gone")
      settle()
      local calls = watch(bob)
      assert.equal(2, #calls)
      neap.assert(ann:put("a", { "a" })) -- Neither this nor the next is a change.
      neap.assert(ann:remove "absent")
      neap.assert(ann:put("a", false))
      neap.assert(ann:remove "a")
      settle()
      assert.same({ results("a", { "a" }, nil), results("b", { "b" }, nil),
        results("a", false, { "a" }), results("a", nil, false) }, calls)
    end)

    case("reports a change once to a watcher that another one adds", function(ann)
      local calls
      ann:watch(function() calls = calls or watch(ann) end)
      neap.assert(ann:put("k", 1))
      settle()
      assert.same({ results("k", 1, nil) }, calls)
    end)

    case("passes the errors of a watcher to the handler, and continues", function(ann, bob, t)
      neap.assert(ann:put("old", 1))
      settle()
      bob:watch(function(key) error("cannot handle " .. key) end)
      local calls = watch(bob)
      neap.assert(ann:put("new", 2))
      settle()
      expect.has(table.remove(t.errors, 1), "cannot handle old")
      expect.has(table.remove(t.errors, 1), "cannot handle new")
      assert.equal(2, #calls)
    end)

    case("raises the same errors for invalid arguments", function(ann)
      local cycle = {}
      cycle.next = cycle
      fails("get: the key must be a string, got 1", ann.get, ann, 1)
      fails("put: the key must be a string, got 1", ann.put, ann, 1, 1)
      fails("remove: the key must be a string, got nil", ann.remove, ann)
      fails("put: the value must not be nil; use remove", ann.put, ann, "k")
      fails("put: value.f: cannot serialize a function", ann.put, ann, "k", { f = print })
      fails("table nesting exceeds", ann.put, ann, "k", cycle)
      fails("watch: the argument must be a function, got 'x'", ann.watch, ann, "x")
      fails("put: unknown option 'stale'", ann.put, ann, "k", 1, { stale = true })
      fails("keys: unknown option 'rsvp'", ann.keys, ann, { rsvp = true })
      fails("soon", ann.size, ann, { timeout = "soon" })
      assert.equal(0, ann:size())
    end)

    case("takes the same options for a read", function(ann)
      neap.assert(ann:put("k", 1))
      settle()
      for _, options in ipairs { {}, { stale = true }, { timeout = "1s" } } do
        assert.same({ 1, { "k" }, 1 }, { ann:get("k", options), ann:keys(options),
          ann:size(options) })
      end
    end)

    case("fails with 'closed' after its member has left", function(ann, _, t)
      neap.assert(ann:put("k", 1))
      neap.assert(t.members.ann:leave())
      local closed = results(nil, "closed", "the channel is closed")
      assert.same({ closed, closed, closed, closed, closed }, { results(ann:get "k"),
        results(ann:keys()), results(ann:size()), results(ann:put("k", 2)),
        results(ann:remove "k") })
      assert.same(closed, results(ann:watch(error)))
    end)

    case("passes each change to all watchers in turn, whatever their parameters", function(ann)
      local seen = {}
      ann:watch(function(key) table.insert(seen, key) end)
      ann:watch(function(_, value, previous) table.insert(seen, { value, previous }) end)
      ann:watch(function(...) table.insert(seen, select(3, ...) or "new") end)
      assert(ann:put("k", 1) and ann:put("k", "longer") and ann:put("k", "longer"))
      assert(ann:remove "k")
      settle()
      assert.same({ "k", { 1 }, "new", "k", { "longer", 1 }, 1, "k", { nil, "longer" }, "longer" },
        seen)
    end)

    case("drops and counts malformed values", function(ann, bob, t)
      local calls = watch(bob)
      local function send(bytes)
        neap.assert(t.members.ann.channel:send(kind.forge(ann, bytes)))
        settle()
      end
      local malformed = { "", "t", TAG, "n" .. TAG, "tt" .. TAG, "s9:a" .. TAG, "s1:ab" .. TAG,
        "T1:nt" .. TAG, "T9999999999:" .. TAG, ("T1:t"):rep(500) .. "t" .. TAG,
        "os.exit()" .. TAG, "\27LJ\2" .. TAG }
      for _, bytes in ipairs(malformed) do send(bytes) end
      neap.sleep "1min" -- Warnings are rate-limited.
      send "?"
      assert.same({ {}, 0 }, { calls, bob:size() })
      expect.has(table.concat(t.warnings, "\n"),
        ("bob: map: dropped a write to 'k' with a malformed value (%d so far)")
          :format(#malformed + 1))
      send("d7;" .. TAG)
      assert.same({ results("k", 7, nil) }, calls)
    end)
  end)
end

describe("what only one map can do", function()
  it("raises an error at an eventual map", function()
    with_maps(EVENTUAL, function(map)
      fails("two members could both find the expected value and succeed; use "
        .. "replica:linearizable_map", map.cas, map, "k", nil, 1)
      fails("for stale = false, use replica:linearizable_map", map.get, map, "k", { stale = false })
      fails("'timeout' requires option 'rsvp'", map.put, map, "k", 1, { timeout = "1s" })
    end)
  end)

  it("raises an error at a linearizable map", function()
    with_maps(LINEARIZABLE, function(map)
      fails("call replica:leave()", map.leave, map)
      for _, name in ipairs { "rsvp", "wait", "block" } do
        fails(("unknown option '%s'"):format(name), map.put, map, "k", 1, { [name] = false })
      end
    end)
  end)
end)

describe("a call of `replica:map`", function()
  it("names both maps", function()
    with_maps(LINEARIZABLE, function(_, _, t)
      for _, name in ipairs { "neap.eventual_map", "replica:linearizable_map" } do
        fails(name, t.members.ann.map, t.members.ann, "m")
      end
    end)
  end)
end)
