-- The cost of a view change, in round trips and in bytes.

local group = require "support.group"

local MS = 1e6
local ROUND_TRIP = 2 * MS -- The one-way latency is 1 ms.
local names = {}
for n = 1, 8 do names[n] = "m" .. n end

local function group_of(count)
  local g, list = group.empty(), {}
  for n = 1, count do list[n] = "m" .. n end
  g:form(list)
  g:run "5s"
  return g
end

local function without(name)
  local rest = {}
  for _, other in ipairs(names) do
    if other ~= name then rest[#rest + 1] = other end
  end
  return rest
end

-- Returns the nanoseconds from when `has_started()` first holds until the members share a view.
local function time_to_agree(g, list, has_started)
  local since
  for _ = 1, 200000 do
    since = since or has_started() and g.sim:now()
    if since and g:agrees(list) then return g.sim:now() - since end
    g:run "100us"
  end
  error "the members did not agree on a view within 20 s"
end

local function within_two_round_trips(time)
  assert.is_true(time <= 2 * ROUND_TRIP, ("%.1f ms"):format(time / MS))
end

describe("gms view change in a group of eight", function()
  it("completes within two round trips of a join request #slow", function()
    local g = group_of(8)
    g:join "new"
    local all = { "new", unpack(names) }
    local time = time_to_agree(g, all, function() return g:gms "m1".join_requests == 8 end)
    within_two_round_trips(time + ROUND_TRIP / 2) -- Add the transit time of the request.
    g:close()
  end)

  it("completes within two round trips of a leave request #slow", function()
    for _, name in ipairs { "m1", "m5", "m8" } do
      local g = group_of(8)
      g:leave(name)
      within_two_round_trips(time_to_agree(g, without(name), function() return true end))
      g:close()
    end
  end)

  it("completes within two round trips of a suspicion #slow", function()
    for _, name in ipairs { "m1", "m5", "m8" } do
      local g, suspected = group_of(8), false
      g[name == "m1" and "m2" or "m1"]:on("decision", function(decision)
        suspected = suspected or decision.text:find "suspected" ~= nil
      end)
      g:kill(name)
      within_two_round_trips(time_to_agree(g, without(name), function() return suspected end))
      g:close()
    end
  end)
end)

describe("gms view change traffic", function()
  it("does not grow with the size of the group #slow", function()
    local sent = {}
    for _, count in ipairs { 8, 40 } do
      local g = group_of(count)
      local udp = g.m1.stack.udp
      local before = udp.bytes_sent
      -- Run only until the new view has been sent. The coordinator later sends a unicast ack for
      -- each member's VIEW_ACK, and those bytes would grow with the size of the group.
      g:leave("m" .. count):run "2500us"
      sent[count] = udp.bytes_sent - before
      assert.equal(count - 1, g:gms("m1").members)
      g:close()
    end
    assert.is_true(sent[40] < sent[8] + 100, sent[8] .. " and " .. sent[40])
    assert.is_true(sent[8] > 50)
  end)
end)

describe("joiners that hear each other long before the group #slow", function()
  for _, stack in ipairs { "tcp", "secure", "secure_tcp" } do
    for _, latency in ipairs { "260ms", "280ms", "300ms" } do
      it(("wait for their handshakes on %s, at a latency of %s"):format(stack, latency), function()
        group.each_seed(5, function(seed)
          local g = group.new { seed = seed, stack = stack, names = { "ann" }, latency = latency }
          g:join("bob", { stack = stack }):run(seed * 170 % 900 .. "ms")
          g:join("cho", { stack = stack })
          g.sim:set { from = "bob", to = "cho", latency = "1ms" }
          g.sim:set { from = "cho", to = "bob", latency = "1ms" }
          g:run_until(function() return g.bob:view() and g.cho:view() end, "10ms", 2000)
          assert.same({ "ann", "ann" }, { g.bob:view().members[1], g.cho:view().members[1] })
          g:close()
        end)
      end)
    end
  end
end)

describe("joiners on a LAN that start one after another", function()
  for _, stack in ipairs { "lan", "secure" } do
    it("do not wait for the later ones, on " .. stack, function()
      group.each_seed(3, function(seed)
        local g = group.empty { seed = seed, stack = stack }
        for index = 1, 6 do g:join(names[index]):run "400ms" end
        assert.truthy(g.m1:view())
        g:close()
      end)
    end)
  end
end)
