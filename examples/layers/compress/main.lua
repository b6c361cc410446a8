-- Sends the same records with and without compress.lua, over a network that loses packets.
--
--     neap run examples/layers/compress/main.lua

local neap = require "neap"

-- s.compress is loaded from the directory of this file.
local compressed = neap.stack(function(s)
  return s.extend("lan", { "The lan stack with compression.", s.before("frag", s.compress {}) })
end)

local function document(n)
  local lines = {}
  for i = 1, 40 * n do lines[i] = ('{"account": %d, "balance": %d}'):format(i, i * n % 997) end
  return table.concat(lines, "\n")
end

local function run(title, stack)
  local sim, members, intact = neap.sim { seed = 1 }, {}, 0
  for n, name in ipairs { "ann", "bob", "cho" } do
    local count = 0
    members[n] = assert(sim:join("group", { stack = stack, name = name, on = {
      message = function(m)
        count = count + 1
        if m.body == document(count) then intact = intact + 1 end
      end } }))
    sim:run "2s"
  end
  sim:set { loss = 0.02 }
  sim:spawn(function()
    for n = 1, 60 do assert(members[1]:send(document(n))) end
  end)
  sim:run "10s"
  print(("%s: %d of 180 delivered intact, %d bytes sent"):format(title, intact,
    members[1].udp.bytes_sent))
  sim:close()
end

run("plain", "lan")
run("compressed", compressed)
