-- Writes the seed corpus for `make long WHAT=fuzz-packet`, mostly from the captures and vectors in
-- spec/support/golden, and from a simulated flush and the operations of operations.lua.
--
--     luajit spec/long/fuzz/corpus.lua DIRECTORY
--
-- The first byte of each file selects the decoder, see packet.c.

local root = arg[0]:match "^(.*)spec/long/fuzz/"
local lib = os.getenv "NEAP_LIB" or root .. "build/lib"
package.cpath = lib .. "/?.so;" .. package.cpath
package.path = ("%slua/?.lua;%slua/?/init.lua;%sspec/?.lua;"):format(root, root, root)
  .. package.path

local capture_reader = require "neap.wire.capture_reader"
local dissect = require "neap.wire.dissect"
local Field = require "neap.wire.field"
local flush_traffic = require "support.flush_traffic"
local golden = require "support.golden"
local operations = require "long.fuzz.operations"

local ALL, FEW, BARE, PAYLOAD = "\0", "\1", "\2", "\3"
local directory, count = arg[1], 0

local function add(bytes)
  count = count + 1
  local file = assert(io.open(("%s/%04d"):format(directory, count), "wb"))
  file:write(bytes)
  file:close()
end

local function add_payloads(messages)
  for _, message in ipairs(messages) do
    if message.payload_kind then add(PAYLOAD .. message.body) end
  end
end

for _, name in ipairs(golden.captures) do
  assert(capture_reader.read(golden.text(name .. ".pcap"), function(item)
    local bytes = item.transport == "udp" and item.bytes or item.bytes:sub(5)
    if item.kind == "message" then add(BARE .. bytes) end
    if item.kind == "packet" and #bytes < 4000 then
      add((count % 2 == 0 and ALL or FEW) .. bytes)
      add_payloads(item.packet.messages)
    end
  end))
end
for _, vector in ipairs(golden.records "vectors.jsonl") do
  add(PAYLOAD .. Field.bytes(vector.hex))
end
for line in golden.text("own.hex"):gmatch "[^\n]+" do
  local hex = line:match "^(%x+)%s"
  if hex then add(BARE .. "\0\0\0\0\1" .. Field.bytes(hex)) end
end

-- JGroups sends no extension headers. These are multicasts of the vsync stack.
local stamped = {}
for n = 1, 8 do
  stamped[n] = { type = "bytes", flags = 0, body = ("x"):rep(n), headers = {
    { protocol = 1036, class = 1036, fields = { view = 7, count = n, no_loopback = false } },
    { protocol = 41, class = 78, fields = { type = 1, seqno = 252 + n } },
    { protocol = 57, class = 60, fields = { cluster = "gold", flag = 0 } },
  } }
end
add(ALL .. dissect.encode { version = 0x2946, list = true, multicast = true, cluster = "gold",
  src = "4a470000-0000-0001-8000-000000000001", messages = stamped })
for _, bytes in ipairs(flush_traffic.packets()) do add(ALL .. bytes) end
for _, bytes in ipairs(operations.packets()) do add(ALL .. bytes) end
io.write(("wrote %d corpus files\n"):format(count))
