-- Neap members with different protocol versions must not share a group.

local dissect = require "neap.wire.dissect"
local expect = require "support.expect"
local foreign = require "support.fixtures.jgroups_member"
local neap = require "neap"
local why = require "neap.why"

-- Returns the bytes of an encoded address that begin with "neap" and the version.
local function prefix_of(channel)
  return (channel.address:gsub("-", ""):sub(1, 16):gsub("..", function(hex)
    return string.char(tonumber(hex, 16))
  end))
end

local OTHER = { ann = "bob", bob = "ann" }

-- Carries the packets between ann and bob across a partition for `seconds`, translating addresses
-- so that each channel in `disguises` appears to have that version.
local function relay(sim, disguises, seconds)
  local translation, seen = {}, sim:now() - 1
  for channel, version in pairs(disguises) do
    local real = prefix_of(channel)
    local fake = "neap" .. string.char(version) .. real:sub(6)
    translation[real], translation[fake] = fake, real
  end
  for _ = 1, seconds * 100 do
    sim:run "10ms"
    for _, packet in ipairs(sim:log()) do
      if packet.sent > seen and OTHER[packet.from] == packet.to then
        sim:inject { from = "relay", to = packet.to,
          bytes = packet.bytes:gsub("neap....", translation) }
      end
    end
    seen = sim:now()
  end
end

local OWN = ("; this is %s (protocol 4)"):format(neap.version)

describe("a member of another protocol version", function()
  local sim, ann, bob, warnings, received

  local function start(stack)
    sim, warnings, received = neap.sim { latency = "1ms", log = 100 }, { ann = {}, bob = {} }, {}
    local function join(name)
      return sim:join("g", { stack = stack, name = name, on = {
        message = function(msg) if msg.from ~= name then table.insert(received, msg.body) end end,
        warning = function(warning) table.insert(warnings[name], warning.text) end,
      } })
    end
    sim:partition({ "ann" }, { "bob" })
    ann = join "ann"
    sim:run "2s"
    bob = join "bob"
  end

  after_each(function() sim:close() end)

  -- Each member has warned once about the other, which is `age` than itself.
  local function expect_warnings(age_of_ann, age_of_bob)
    for name, age in pairs { bob = age_of_ann, ann = age_of_bob } do
      assert.equal(1, #warnings[name], name)
      expect.has(warnings[name][1], ("runs an incompatible, %s version of Neap"):format(age), OWN)
    end
  end

  it("cannot join, and both sides say why #slow", function()
    start "lan"
    relay(sim, { [ann] = 2, [bob] = 5 }, 2)
    assert.is_nil(bob:view())
    expect.has((tostring(why.not_joined(bob)):gsub("%s+", " ")),
      "ann runs an incompatible, older version of Neap (protocol 2)" .. OWN)
    assert.same({ 1, 0 }, { ann.gms.views, ann.gms.join_requests })
    expect_warnings("older", "newer")
  end)

  it("cannot join a group that also has a JGroups member #slow", function()
    start "lan"
    local fay = foreign.new(sim, "fay", "g")
    for _ = 1, 10 do
      fay:answer_discovery(false)
      relay(sim, { [ann] = 2 }, 0.2)
    end
    assert.is_false(bob:is_open())
    expect.has((tostring(why.not_joined(bob)):gsub("%s+", " ")), "ann runs an incompatible")
  end)

  for _, version in ipairs { 1, 2, 5 } do
    it(("of version %d gets no join request #slow"):format(version), function()
      start "lan"
      relay(sim, { [ann] = version }, 2)
      local requests = 0
      for _, packet in ipairs(sim:log()) do
        for _, header in ipairs(dissect.packet(packet.bytes).messages[1].headers) do
          if packet.from == "bob" and header.name == "gms" then requests = requests + 1 end
        end
      end
      assert.same({ nil, 0 }, { bob:view(), requests })
    end)
  end

  it("is not taken for the sender of malformed packets", function()
    start "bare"
    bob:send "cut short"
    sim:run "10ms"
    local bytes = sim:log()[#sim:log()].bytes:sub(1, -2)
    sim:inject { from = "relay", to = "ann", bytes = bytes:gsub("neap.", "neap\5") }
    sim:run "10ms"
    assert.equal(1, ann.udp.bad_version)
  end)

  describe("is passed over for a group of the joiner's version", function()
    -- The last name starts to join. The coordinator ann is on the other side of the relay.
    local function start_groups(own)
      sim = neap.sim { latency = "1ms", log = 100 }
      sim:partition({ "ann", "dee" }, own)
      local members = {}
      for _, name in ipairs { "ann", "dee", unpack(own) } do
        sim:run "2s"
        members[name] = sim:join("g", { stack = "lan", name = name })
      end
      return members
    end

    for _, delay in ipairs { "15ms", "100ms" } do -- The relay takes 10 ms.
      it("that is smaller and answers after " .. delay .. " #slow", function()
        local members = start_groups { "cho", "bob" }
        sim:delay { from = "cho", to = "bob", by = delay }
        relay(sim, { [members.ann] = 2 }, 2)
        assert.same({ "cho", "bob" }, members.bob:view().members)
      end)
    end

    it("that has not received the first join request #slow", function()
      local members = start_groups { "cho", "bob" }
      sim:delay { from = "cho", to = "bob", by = "15ms" } -- Both coordinators answer in time.
      local rule = sim:drop { from = "bob", to = "cho", layer = "gms" }
      relay(sim, { [members.ann] = 2 }, 3)
      assert.is_nil(members.bob:view())
      sim:clear(rule)
      relay(sim, { [members.ann] = 2 }, 3)
      assert.same({ "cho", "bob" }, members.bob:view().members)
    end)

    it("whose coordinator has just failed #slow", function()
      local members = start_groups { "cho", "eve", "bob" }
      sim:partition({ "ann", "dee" }, { "cho" }, { "eve", "bob" })
      relay(sim, { [members.ann] = 2 }, 15)
      assert.same({ "eve", "bob" }, members.bob:view().members)
    end)
  end)

  it("is not the member that its name stands for #slow", function()
    local direct = neap.layer "direct" { doc = "Sends to ann.", fixed_members = true,
      headers = { { "data", "body" } }, on = { data = function() end },
      each_down = function(self, m) self:send("ann", "data", { body = m.body }) end }
    for version, is_sent in pairs { [4] = true, [3] = false } do
      start(neap.stack(function(s)
        return s.stack "t" { "S.", direct { members = "ann,bob" }, s.ping {}, s.udp {} }
      end))
      bob:send "for ann"
      relay(sim, { [ann] = version }, 2)
      local found = false
      for _, packet in ipairs(sim:log()) do found = found or packet.bytes:find "for ann" ~= nil end
      assert.equal(is_sent, found)
      sim:close()
    end
  end)

  it("is not merged with #slow", function()
    start "lan"
    sim:run "2s"
    relay(sim, { [ann] = 5, [bob] = 2 }, 15)
    assert.same({ { "ann" }, { "bob" } }, { ann:view().members, bob:view().members })
    expect_warnings("newer", "older")
  end)

  for version, count in pairs { [4] = 100, [5] = 0 } do
    it(("delivers %d of 100 bundled messages without gms #slow"):format(count), function()
      start "bare"
      for _ = 1, 100 do ann:send "x" end
      relay(sim, { [ann] = version }, 1)
      assert.same({ count, 100 - count }, { #received, bob.udp.bad_version })
    end)
  end

  it("has no say in raft #slow", function()
    start(neap.stack(function(s) return s.extend("raft", { s.raft { voters = "ann,bob" } }) end))
    relay(sim, { [ann] = 5, [bob] = 2 }, 5)
    assert.same({ 0, 0 }, { ann.raft:status().term, bob.raft:status().term })
    expect_warnings("newer", "older")
    expect.has((tostring(why(ann)):gsub("%s+", " ")), "from another version of Neap")
  end)
end)
