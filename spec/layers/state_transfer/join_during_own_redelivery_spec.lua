-- ann purges her own multicasts during a slow state transfer, and then applies them again because
-- the state lacks them. She used to give a joiner a digest from before those multicasts, so that it
-- asked for purged messages and never received any from her. Found by make long WHAT=swarm
-- STACKS=secure.

local neap = require "neap"

describe("a coordinator that applies its own purged multicasts again", function()
  it("starts a joiner after them", function()
    local sim, received = neap.sim { latency = "1ms" }, {}
    local function join(name)
      received[name] = {}
      local channel = sim:join("g", { stack = "state", name = name, on = {
        message = function(msg)
          table.insert(received[name], msg.body)
          if #received[name] == 2 then neap.sleep "5s" end
        end,
        state_request = function() return "state" end,
        state = function() neap.sleep "3s" end,
      }, with = { nakack = { retransmission = "ack" },
        stable = { interval = "1h" } } }) -- A vote would also raise the later digests.
      sim:run "2s"
      return channel
    end
    local ann = join "ann"
    join "bob"
    sim:drop { from = "ann", to = "bob", body = "old", times = 3 }
    ann:send "old"
    sim:spawn(function() neap.assert(ann:get_state()) end)
    sim:run "3500ms"
    assert.same({ "old", "old" }, received.ann)
    assert.equal(0, ann.nakack.retained)
    join "cho"
    ann:send "new"
    sim:run "20s"
    assert.same({ "new" }, received.cho)
  end)
end)
