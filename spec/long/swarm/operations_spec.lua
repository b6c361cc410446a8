-- Checks that swarm runs use the whole API of a channel, and that the oracle for calls detects
-- errors.

local CallOracle = require "long.swarm.call_oracle"
local Channel = require "neap.channel"
local Oracle = require "long.swarm.oracle"
local flush = require "long.swarm.flush"
local keys = require "neap.base.keys"
local neap = require "neap"
local swarm = require "long.swarm.swarm"

local UNUSED = {
  ["channel:read_barrier"] = "needs raft, whose swarm calls it through the reads of its map",
  ["channel:packet_buffer"] = "needs a real network",
  ["channel:ladder"] = "needs a real network",
  ["channel:follow"] = "needs a real network",
  ["channel:report"] = "needs a real network",
  ["stack:save"] = "writes a file, and neither sends nor changes anything",
  ["stack:tune"] = "has a long test of its own, WHAT=tune",
  ["channel:expose"] = "only stores a function for readers",
}

local function public_methods()
  local pipe, set = assert(io.popen "grep -rhE '^---@api (channel|stack):' lua/neap"), {}
  for line in pipe:lines() do set[line:match "%S+$"] = true end
  pipe:close()
  return set
end

-- Removes each method from `missing` that the swarm's own code looks up through `metatable`.
-- Returns a function that ends this.
local function watch(metatable, prefix, missing)
  local index = metatable.__index
  function metatable.__index(object, key)
    local method = prefix .. tostring(key)
    if missing[method] and debug.getinfo(2, "S").source:find "long/swarm/" then
      missing[method] = nil
    end
    return index(object, key)
  end
  return function() metatable.__index = index end
end

it("the swarm uses every public method of a channel and its stack #slow #once", function()
  local missing, sim = public_methods(), neap.sim {}
  for method in pairs(UNUSED) do
    assert(missing[method], method .. " is not a public method")
    missing[method] = nil
  end
  local restore_stack = watch(getmetatable(sim:join("g", { stack = "lan" }).stack), "stack:",
    missing)
  local restore_channel = watch(Channel, "channel:", missing)
  finally(function()
    restore_stack()
    restore_channel()
    sim:close()
  end)
  assert.is_nil((swarm.try(1)))
  for seed = 1, 40 do
    if next(missing) then assert.is_nil((swarm.try(seed, false, flush.plan))) end
  end
  assert.same({}, keys.sorted(missing), "add these to operations.lua, or to UNUSED with a reason")
end)

describe("the oracle for calls", function()
  local o, first, second

  before_each(function()
    o = CallOracle.new(Oracle.new())
    for _, name in ipairs { "a", "b" } do
      o.oracle:on_view(name, name, { id = "a|1", addresses = { "a", "b" } })
    end
    first = o:on_call("a", "a", { is_update = true })
    second = o:on_call("a", "a", { is_update = true })
  end)

  local function run(addresses, request)
    for address in addresses:gmatch "%a" do
      o:on_start(address, request)
      o:on_end(address, request)
    end
  end

  local function verdict()
    o:check_end()
    return table.concat(o.oracle.violations, "\n")
  end

  it("detects a request that starts twice or out of order", function()
    run("a b", second)
    assert.equal("", verdict())
    run("a b", first)
    run("b", second)
    assert.matches("starts after request 2 at a.*request 2 of a starts again at b", verdict())
  end)

  it("detects that an update that a state contains runs again", function()
    run("a", first)
    o:on_state("b", o:state_of "a")
    assert.equal("", verdict())
    run("b", first)
    assert.matches("is applied twice at b", verdict())
  end)

  it("detects that a joiner lacks an update that was running at its provider", function()
    run("b", first)
    o:on_start("a", first)
    o.oracle:member("c", "c")
    o:on_state("c", o:state_of "a")
    o:on_end("a", first)
    assert.matches("is missing from the state at c", verdict())
  end)

  it("detects each false status", function()
    run("a", first)
    o:on_status("a", first, "not run")
    o:on_status("b", first, "ran")
    o:on_status("b", first, "not run")
    run("b", first)
    assert.matches("has run at a.*has not run at b.*reported as not run, but starts", verdict())
  end)
end)
