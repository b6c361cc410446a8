-- The names of enumerated header fields, and the contents of digests, in the debugging tools.

local dissect = require "neap.wire.dissect"
local format = require "neap.wire.format"
local has = require("support.expect").has
local ladder = require "neap.debug.ladder"
local neap = require "neap"
local value_names = require "neap.wire.value_names"

local function new_pair()
  local sim, members = neap.sim { seed = 1, latency = "1ms", log = 1000 }, {}
  for index, name in ipairs { "ann", "bob" } do
    members[index] = sim:join("names",
      { stack = "lan", name = name, on = { message = function() end } })
    sim:run "2s"
  end
  return sim, unpack(members)
end

local function draw(sim, layer)
  return ladder.text(sim:log(), { "ann", "bob" }, { layer = layer })
end

describe("enumerated values", function()
  it("have a name wherever a header's documentation lists them", function()
    for _, header in ipairs(dissect.headers()) do
      for _, field in ipairs(header.fields) do
        local list = (value_names[header.protocol] or {})[field.name]
        if field.name == "type" then
          assert(header.type_names or list, header.name)
        elseif field.doc:find "%d [%a ]+, %d+ " then
          for number in field.doc:gmatch "%d+" do
            local sample = { protocol = header.protocol, fields = { [field.name] = number + 0 } }
            assert(format.value_name(sample, field.name), header.name .. "." .. field.name)
          end
        end
      end
    end
  end)

  it("are printed alike by the ladder and the decoder, also if they have no name #slow", function()
    local sim = new_pair()
    for bits, text in pairs { [0] = "0", [17] = "undo|layers", [65] = "undo|64", [64] = "64" } do
      sim:inject { from = "ann", to = "bob",
        settings = { type = "vote", bits = bits, code = "timeout" } }
      local log = sim:log()
      local decoded = format.message({}, dissect.packet(log[#log].plaintext).messages[1])
      has(decoded, "bits=" .. text .. " ", "code=timeout")
      has(draw(sim, "settings vote"), "bits=" .. text .. " ", "code=timeout")
    end
    sim:close()
  end)

  it("select messages in a rule", function()
    local sim, ann = new_pair()
    local wanted = sim:drop { to = "bob", ack_on = "delivery", times = 1 }
    local other = sim:drop { to = "bob", ack_on = "reception" }
    sim:spawn(function() ann:send("x", { rsvp = true }) end)
    sim:run "1s"
    assert.same({ 1, 0 }, { sim:hits(wanted), sim:hits(other) })
    has(select(2, pcall(sim.drop, sim, { ack_on = "soon" })), "reception, completion, delivery")
    sim:close()
  end)
end)

describe("a ladder", function()
  it("shows the digests of join responses and stability rounds", function()
    local sim, _, bob = new_pair()
    for _ = 1, 5 do bob:send "x" end
    sim:run "60s"
    assert.matches("digest {ann: %d.-, bob: 0}", draw(sim, "join_rsp"))
    has(draw(sim, "stable"), "stable stability, digest {ann: 1, bob: 5}")
    sim:close()
  end)
end)
