-- A group of two members that exchange numbered unicasts.
--
--     local g = pair.new()
--     pair.send(g, "ann", "bob", 1, 10)
--     pair.await_count(g, "bob", 10)

local assert = require "luassert"
local group = require "support.group"

local pair = {}

--- Like group.new in support/group.lua, with ann and bob as the default members.
function pair.new(options)
  options = options or {}
  options.names = options.names or { "ann", "bob" }
  return group.new(options)
end

--- Like pair.new, with `defaults` for the parameters of unicast. Runs the group until it is idle.
function pair.settled(defaults, options)
  options = options or {}
  options.with = options.with or {}
  for name, value in pairs(options.with.unicast or {}) do defaults[name] = value end
  options.with.unicast = defaults
  local g = pair.new(options)
  g.sim:settle()
  return g
end

--- Sends the numbers from `first` to `last`, one unicast each.
function pair.send(g, from, to, first, last) g:send(from, first, last, { to = to }) end

--- Runs until a member has received `count` messages, for at most 10 s. Returns the elapsed ms.
function pair.await_count(g, name, count)
  local since = g.sim:now()
  g:run_until(function() return #g.bodies[name] >= count end, "250us", 40000)
  return (g.sim:now() - since) / 1e6
end

--- Asserts that the unicast layer of each named member (default: all) holds no messages.
function pair.assert_drained(g, names)
  for _, name in ipairs(names or g.names) do
    local unicast = g[name].stack.unicast
    assert.equal(0, unicast.unacked)
    assert.equal(0, unicast.buffered)
    assert.equal(0, unicast.buffered_early)
  end
end

return pair
