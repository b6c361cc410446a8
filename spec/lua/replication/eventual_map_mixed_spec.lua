-- neap.eventual_map with a member that knows no dots, for which a plain channel stands in here.
-- long/release/ runs the last release itself.

local PRIVATE = require "neap.runtime.private"
local Sync = require "neap.replication.eventual_map_sync"
local neap = require "neap"

describe("neap.eventual_map with a member of release 0.4", function()
  local has_dots = Sync.has_dots
  local sim, maps, old, received, warning

  local function join_old()
    local address
    function Sync.has_dots(other) return other ~= address and has_dots(other) end
    old = sim:join("map", { stack = "state", name = "old", on = {
      message = function(msg) table.insert(received, msg.body) end,
    } })
    address = old.address
    sim:run "3s"
  end

  local function fetch_state()
    local text
    old:on("state", function(state) text = state end)
    sim:spawn(function() neap.assert(old:get_state()) end)
    sim:run "1s"
    return text
  end

  local function leave_old()
    sim:spawn(function() neap.assert(old:leave()) end)
    sim:run "3s"
  end

  -- Pushes the entries of a state to ann, as its requester would after a merge.
  local function push(state)
    old:send("add000001 " .. state:match "\n(.*)", { to = "ann" })
    sim:run "1s"
  end

  local function count_records()
    for _, field in pairs(maps.bob) do
      if rawget(field, "store") then return (field.store.entries:size()) end
    end
  end

  local function churn(count)
    sim:spawn(function()
      for n = 1, count do neap.assert(maps.ann:put("k" .. n, n) and maps.ann:remove("k" .. n)) end
    end)
    sim:run "3s"
  end

  before_each(function()
    sim, maps, received, warning = neap.sim { seed = 1, latency = "1ms" }, {}, {}, nil
    for _, name in ipairs { "ann", "bob" } do
      sim:spawn(function()
        maps[name] = neap.assert(neap.eventual_map("map", { stack = "state", name = name,
          on = { warning = function(found) warning = found.text end } }))
      end)
      sim:run "3s"
    end
    maps.ann:put("before", 1)
    join_old()
  end)

  after_each(function()
    Sync.has_dots = has_dots
    sim:close()
  end)

  it("sends it only the messages and the state of its release", function()
    maps.bob:put("during", 2)
    maps.bob:remove "during"
    sim:run "1s"
    local kinds = {}
    assert.matches("^inf\n%d+ [%x-]+ %d+ %d+ 6 %d+\nbefore.*%d+ 6 %-1\nduring$", fetch_state())
    for _, body in ipairs(received) do kinds[body:sub(1, 3)] = true end
    assert.same({ put = true, sum = true }, kinds)
  end)

  it("does not let it restore what was removed or replaced while it was away", function()
    maps.bob:put("during", 2)
    maps.bob:put("replaced", 3)
    local state = fetch_state()
    leave_old()
    maps.ann:put("replaced", 4)
    for _, key in ipairs { "during", "replaced" } do maps.ann:remove(key) end
    churn(1100)
    maps.ann:remove "before"
    sim:run "11min"
    assert.equal(2, count_records()) -- Only the writes without a dot leave a tombstone.
    join_old()
    push(state)
    assert.same({ 0, 0 }, { maps.ann:size(), maps.bob:size() })
  end)

  it("gives it tombstones for the recent removals, which it may have to pass on", function()
    leave_old()
    maps.ann:remove "before"
    sim:run "1s"
    assert.equal(0, count_records())
    join_old()
    assert.matches("^inf\n%d+ %- 0 %d+ 6 %-1\nbefore$", fetch_state())
  end)

  it("refuses the copy of a removed write that has lost its dot at such a member", function()
    local state = fetch_state()
    leave_old()
    maps.ann:remove "before"
    maps.bob.channel:send("new000001 " .. state:match "\n(.*)", { to = "ann" })
    sim:run "1s"
    assert.same({ 0, 0 }, { maps.ann:size(), maps.bob:size() })
  end)

  it("passes on an update with a dot that arrives after its join", function()
    leave_old()
    local sent
    local on_message = maps.bob.channel[PRIVATE].handlers.message
    maps.bob.channel[PRIVATE].reserved = nil
    maps.bob.channel:on("message", function(msg)
      if not sent and msg.body:find "^set" then sent = msg.body end
      on_message(msg)
    end)
    maps.ann:put("late", 5)
    sim:run "1s"
    join_old()
    old:on("message", function(msg) -- Every hash differs, and it lacks every entry.
      local kind, id = msg.body:match "^(%l+)(%x%x%x%x%x%x) "
      table.insert(received, msg.body)
      if msg.to then old:send("ack" .. id .. " " .. ("1"):rep(kind == "add" and 0 or 99),
        { to = msg.from }) end
    end)
    sim:run "1min"
    received = {}
    maps.ann.channel:send((sent:gsub("#%d+", "#9"):gsub("late", "next")))
    sim:run "1s"
    assert.matches("add%x+ %d+ [^#]*next", table.concat(received))
  end)

  it("expires tombstones as it does, and warns if a key may then return #slow", function()
    local state = fetch_state()
    maps.ann:remove "before"
    churn(1100)
    sim:run "11min"
    churn(2100)
    assert.equal(2100, count_records())
    push((state:gsub(" 0000000%d%d%d%d%d ", " 000000700000 "))) -- The entries are older now.
    assert.equal(1, maps.bob:get "before")
    assert.matches("removed keys may have returned", warning)
  end)
end)
