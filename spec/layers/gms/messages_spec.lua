-- The format and order of the messages and events that gms sends, and its handling of bad input.

local group = require "support.group"
local neap = require "neap"
local seeds = require "support.seeds"

describe("gms", function()
  it("places a hold before fetching the digest and releases it after the view acks", function()
    local seen = {}
    local stub = neap.layer "stub" {
      doc = "Records the events that gms sends down.",
      event = function(_, event, up)
        local kinds = { hold = true, release = true, get_digest = true, view = true }
        if up or not kinds[event.kind] then return end
        local id = event.hold_id or event.query_id
        seen[#seen + 1] = event.kind .. (id and " " .. id or "")
      end,
    }
    local g = group.empty {
      latency = "1ms", stack = group.stack_with(stub {}, "gms"),
    }
    g:form { "ann" }
    seen = {}
    g:join "bob":run "1030ms"
    -- gms stops all purging ("hold"), reads the digest, and then allows purging up to that digest
    -- (second "hold"). ann and bob each install the view, and gms lifts the limit ("release").
    assert.equal("hold 1, get_digest 1, hold 1, view, view, release 1", table.concat(seen, ", "))
    g:close()
  end)

  it("uses the JGroups flags and payload type for each message", function()
    local dissect = require "neap.wire.dissect"
    local g = group.empty { log = 4096 }:form { "ann", "bob", "cho" }
    assert(g.sim:inject_view("cho", { "bob", "ann", "cho" }))
    g:join("dee"):run "2500ms"
    g:join("eve"):run("1s"):leave("dee"):run "100ms"
    local formats = {}
    for _, packet in ipairs(g.sim:log()) do
      for _, message in ipairs(dissect.packet(packet.bytes).messages) do
        for _, header in ipairs(message.headers) do
          if header.name == "gms" and header.protocol == 12 then
            local format = ("%d %s%s"):format(message.flags, message.type,
              message.type == "bytes" and not message.body and " null" or "")
            local kind = header.type_name .. (packet.multicast and " to all" or "")
            assert.equal(formats[kind] or format, format, kind)
            formats[kind] = format
          end
        end
      end
    end
    assert.same({
      join_req = "1 bytes null", join_rsp = "0 bytes", leave_req = "1 empty",
      leave_rsp = "17 empty", view_ack = "5 empty", get_view = "5 bytes",
      ["view to all"] = "68 bytes", view = "5 bytes",
    }, formats)
    g:close()
  end)

  it("sends leave responses before the view and join responses after it", function()
    local dissect = require "neap.wire.dissect"
    group.each_seed(20, function(seed)
      local g = group.empty { seed = seed, jitter = "1ms", log = 4096 }:form { "ann", "bob", "cho" }
      g:leave "bob":join "dee":run "1s"
      local sent = {}
      for _, packet in ipairs(g.sim:log()) do
        local messages = packet.from == "ann" and dissect.packet(packet.bytes).messages or {}
        for _, message in ipairs(messages) do
          for _, header in ipairs(message.headers) do
            if header.name == "gms" and header.protocol == 12 then
              sent[#sent + 1] = header.type_name .. (packet.multicast and " to all" or "")
            end
          end
        end
      end
      local text = table.concat(sent, ", ")
      assert(text:find("leave_rsp, view to all", 1, true), text)
      assert(text:find("view to all, join_rsp", 1, true), text)
    end)
  end)

  it("delivers a view after the messages that the coordinator sent before it", function()
    group.each_seed(10, function(seed)
      local g = group.empty { seed = seed }:form { "ann", "bob", "cho" }
      local delivered = {}
      g.bob:on("message", function(msg) delivered[#delivered + 1] = msg.body end)
      g.bob:on("view", function(view) delivered[#delivered + 1] = view.id end)
      -- Drop the message once, so that it is passed up in the same batch as the view.
      g.sim:drop { layer = "nakack", type = "msg", body = "before", to = "bob", times = 1 }
      g.sim:spawn(function() g.ann:send "before" end)
      g:gms("ann"):suspect "cho"
      g:run "500ms"
      assert.equal("before", delivered[1])
      assert.truthy(delivered[2]:find "^ann|3")
    end)
  end)

  it("starts a joiner at each member's next multicast", function()
    local g, received = group.empty(), {}
    local function send(body)
      for _, name in ipairs { "ann", "bob" } do
        assert(g[name]:send(name .. " " .. body))
        g:run "1s"
      end
    end
    g:form { "ann", "bob" }
    -- The digest covers only the multicasts that a callback has processed.
    for _, name in ipairs { "ann", "bob" } do g[name]:on("message", function() end) end
    send "before"
    g:join("cho", { message = function(_, _, msg) table.insert(received, msg.body) end })
    g:wait({ "ann", "bob", "cho" }, 1e9)
    send "after"
    assert.same({ "ann after", "bob after" }, received)
    g:close()
  end)

  it("includes each stream's retransmission mode in the join response", function()
    local g = group.empty():form { "ann", "bob" }
    g.sim:spawn(function()
      g.bob.stack:set { nakack = { retransmission = "ack" } }
    end)
    g:run "1s"
    -- cho gets no nakack traffic from bob, so it can learn bob's retransmission mode only from the
    -- digest in the join response.
    g.sim:drop { from = "bob", to = "cho", layer = "nakack" }
    g:join "cho":wait({ "ann", "bob", "cho" }, 1e9)
    local bob = g.cho.stack.nakack:windows():get "bob"
    assert.same({ "ack", 1 }, { bob.mode, bob.epoch })
    g:close()
  end)

  it("drops and counts truncated messages #slow", function()
    local cut = neap.layer "cut" {
      doc = "Removes the last byte of every third incoming message.",
      each_up = function(self, box, peer)
        peer.seen = peer.seen + 1
        if peer.seen % 3 == 0 and box.m.len > 0 then box.m.len = box.m.len - 1 end
        self:pass_up(box)
      end,
      peer = function() return { seen = 0 } end,
    }
    local malformed = 0
    seeds.all(20, function(seed)
      local g = group.empty {
        seed = seed, latency = "1ms", stack = group.stack_with(cut {}, "gms"),
      }
      g:form { "ann", "bob", "cho", "dee" }
      g:leave("bob"):run "2s"
      g:gms("ann"):suspect "cho"
      g:run "30s"
      for _, name in ipairs { "ann", "cho", "dee" } do
        malformed = malformed + g:gms(name).malformed
      end
      g:close()
    end)
    assert.is_true(malformed > 20)
  end)
end)
