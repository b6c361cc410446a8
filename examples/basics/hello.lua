-- Two members join a group over loopback UDP and exchange a multicast and a unicast.
--
--     neap run examples/basics/hello.lua

local neap = require "neap"

neap.log.configure { level = "warning" } -- By default, `neap run` also logs each view.

local function join(name)
  local function on_message(msg)
    print(("%s received from %s: %s"):format(name, msg.from, msg.body))
  end
  return neap.assert(neap.join("hello", {
    stack = "lan", name = name, on = { message = on_message },
  }))
end

neap.run(function()
  local ann, bob = join "ann", join "bob"
  print("view " .. bob:view().id .. ": " .. table.concat(bob:view().members, " "))

  -- With `rsvp`, send waits until the message handler of every destination has returned.
  neap.assert(ann:send("hello", { rsvp = "delivery", timeout = "2s" }))
  neap.assert(bob:send("nice to meet you", { to = "ann", rsvp = true }))

  bob:leave()
  ann:leave()
end)
