-- Fixed membership: a layer addresses members by name, without views.

local neap = require "neap"
local sealing = require "support.sealing"

local heard -- by member, the "sender:body" of each message

neap.layer "by_name" {
  doc = "Sends to names, and notes the names of senders.",
  requires = "unicast",
  headers = { id = 3001 },
  attrs = { neap.param { "announce", default = true, doc = "Call require_names." } },
  open = function(self) if self.announce then self:require_names() end end,
  ops = {
    tell = { doc = "Sends a message.", run = function(self, to, body)
      self:pass_down(self:put(self:new { to = to, body = body }, {}))
    end },
  },
  each_up = function(self, m)
    if not self:get(m) then return self:pass_up(m) end
    if m.body == "" then return end
    local name = self:name_of(self:address())
    heard[name] = (heard[name] or "") .. ("%s:%s "):format(self:name_of(m), m.body)
  end,
}

local function stack_of(over_tcp, key_file)
  return neap.stack(function(s)
    local base = s.stack "fixed" { "Fixed members.", s.by_name {}, s.ping {}, s.udp {} }
    local edits = {}
    if over_tcp then table.insert(edits, s.over_tcp {}) end
    if key_file then table.insert(edits, s.encrypted { key_file = key_file }) end
    return s.extend(base, edits)
  end)
end

describe("addressing by name #once", function()
  local key_file, sim, warnings = sealing.write(nil, sealing.new_key()), nil, nil
  before_each(function() heard, warnings, sim = {}, {}, neap.sim() end)
  after_each(function() sim:close() end)

  local function join(name, stack, with)
    return sim:join("g", { stack = stack, name = name, with = with,
      on = { warning = function(warning) table.insert(warnings, warning.text) end } })
  end

  for _, variant in ipairs { "udp", "tcp", "udp, encrypted", "tcp, encrypted" } do
    local function stack() return stack_of(variant:find "tcp", variant:find "enc" and key_file) end

    it("waits for a member that starts later, and follows its restarts: " .. variant .. " #slow",
      function()
      local ann = join("ann", stack())
      ann.by_name:tell("bob", "1")
      ann.by_name:tell("bob", "2")
      sim:run "600ms"
      join("bob", stack())
      sim:run "500ms"
      for _, silent in ipairs { false, true } do
        sim:kill("bob", { silent = silent })
        for _ = 1, 20 do
          ann.by_name:tell("bob", "")
          sim:run "1s"
        end
        local bob = sim:restart "bob"
        bob.by_name:tell("ann", "back")
        sim:run "100ms"
        ann.by_name:tell("bob", "again")
        sim:run "100ms"
      end
      assert.same({ ann = "bob:back bob:back ", bob = "ann:1 ann:2 ann:again ann:again " }, heard)
    end)

    it("finds a restarted member that does not announce itself: " .. variant, function()
      local ann = join("ann", stack())
      join("bob", stack(), { by_name = { announce = false } })
      sim:run "1s"
      sim:restart "bob"
      for _ = 1, 10 do
        ann.by_name:tell("bob", "x")
        sim:run "100ms"
      end
      assert.matches("^" .. ("ann:x "):rep(5), heard.bob)
    end)

    it("works between real sockets #real: " .. variant, function()
      neap.run(function()
        local name = "names" .. require("neap.core").pid()
        local ann = neap.assert(neap.join(name, { stack = stack(), name = "ann" }))
        for _ = 1, 2 do
          local bob = neap.assert(neap.join(name, { stack = stack(), name = "bob" }))
          local deadline = neap.now() + 30e9
          heard.bob = nil
          while not heard.bob and neap.now() < deadline do
            ann.by_name:tell("bob", "x")
            neap.sleep "20ms"
          end
          bob:close()
          assert.matches("^ann:x", heard.bob)
        end
        ann:close()
      end)
    end)
  end

  it("holds a message until its sender's name is known", function()
    local ann = join("ann", stack_of(), { by_name = { announce = false } })
    local rule = sim:drop { layer = "ping" }
    join("bob", stack_of())
    ann.by_name:tell(false, "x")
    sim:run "500ms"
    assert.is_nil(heard.bob)
    sim:clear(rule)
    sim:run "500ms"
    assert.equal("ann:x ", heard.bob)
  end)

  it("keeps a name at its new address when a packet from the old one arrives late", function()
    local ann, bob = join("ann", stack_of()), join("bob", stack_of())
    sim:run "1s"
    sim:delay { from = "bob", to = "ann", times = 1, by = "100ms" }
    bob.by_name:tell("ann", "late")
    sim:run "1ms"
    sim:restart "bob"
    for n = 1, 3 do
      sim:run "200ms"
      ann.by_name:tell("bob", tostring(n))
    end
    sim:run "10ms"
    assert.same({ ann = "bob:late ", bob = "ann:1 ann:2 ann:3 " }, heard)
  end)

  it("corrects a name whose old address became known after the new one", function()
    local ann = join("ann", stack_of())
    sim:run "1s"
    local rule = sim:delay { from = "bob", to = "ann", by = "100ms" }
    join("bob", stack_of())
    sim:run "10ms"
    sim:clear(rule)
    sim:restart "bob"
    for n = 1, 9 do
      sim:run "200ms"
      ann.by_name:tell("bob", tostring(n))
    end
    sim:run "10ms"
    assert.matches("ann:3 ann:4 ann:5 ann:6 ann:7 ann:8 ann:9 $", heard.bob)
  end)

  it("bounds the messages to a name that nobody has, and warns once", function()
    local ann = join("ann", stack_of())
    for _ = 1, 300 do ann.by_name:tell("bbo", "x") end
    sim:run "1s"
    assert.equal(300 - 256, ann.udp.dropped_no_address)
    sim:run "2s"
    assert.equal(300, ann.udp.dropped_no_address)
    assert.same({ "udp: dropping messages to 'bbo': no member with that name has been found" },
      warnings)
  end)
end)
