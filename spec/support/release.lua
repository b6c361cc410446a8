-- Produces the packets and the stored data to which spec/project/release_spec.lua holds a build.
--
--     build/neap run spec/support/release.lua record
--
-- writes those of this build, so run it only at the commit of a release. Its packets replace the
-- earlier ones, because only consecutive releases share a group. Its stored data gets a directory
-- of its own, which must never change. The recording "secure" is encrypted with the test key of all
-- simulations: the text "neap simulation key", padded with zeros.

package.path = "spec/?.lua;" .. package.path

local Field = require "neap.wire.field"
local MapStore = require "neap.replication.eventual_map_store"
local MapSync = require "neap.replication.eventual_map_sync"
local build = require "support.build"
local core = require "neap.core"
local dissect = require "neap.wire.dissect"
local fs = require "neap.base.fs"
local history = require "neap.history"
local neap = require "neap"
local sealing = require "support.sealing"
local tcp_peer = require "support.tcp_peer"

local release = {}

local DIR = "spec/support/golden/"

-- ---- Packets ----

local function join(name, stack, note)
  return neap.assert(neap.join("g", { name = name, stack = stack, metadata = "of " .. name, on = {
    message = function(msg) note("%s: %s (%d)", msg.from, msg.body:sub(1, 9), #msg.body) end,
    state_request = function() return "the state" end,
    state = function(state) note("state: %s", state) end,
  } }))
end

local function group_programs(stack)
  return {
    duration = "9s",
    ann = function(note)
      local ann = join("ann", stack, note)
      ann:serve("price", function(item)
        if item == "tea" then return { 3 } end
        return nil, "sold out", item
      end)
      neap.sleep "4s"
      neap.assert(ann:send "multicast")
      neap.assert(ann:send("confirmed", { rsvp = true }))
      neap.assert(ann:send("unicast", { to = "bob", rsvp = true }))
      neap.assert(ann:send(("fragments"):rep(400)))
      neap.assert(ann:call("bob", "order", { item = "tea", 1.5, true }))
      neap.assert(ann.stack:set({ nakack = { retransmission = "ack" } }, { all = true }))
      neap.assert(ann:send("with acks", { rsvp = true }))
      ann:leave()
    end,
    bob = function(note)
      neap.sleep "3s"
      local bob = join("bob", stack, note)
      bob:serve("order", function(args)
        note("call: %s %s %s", args.item, args[1], args[2])
        return true
      end)
      note("view: %s, %s", table.concat(bob:view().members, " "), bob:view().metadata[1])
      neap.assert(bob:get_state())
      note("price: %d", neap.assert(bob:call("ann", "price", "tea"))[1])
      note("price: %s %s", select(2, bob:call("ann", "price", "gin")))
      neap.sleep "5s"
      note("view: %s, %s", table.concat(bob:view().members, " "), bob.nakack.retransmission)
    end,
  }
end

local function with_small_packets(base)
  return neap.stack(function(s) return s.extend(base, { s.udp { max_packet = "1400B" } }) end)
end

local ANN_TCP, BOB_TCP = "10.0.0.1:7800", "10.0.0.2:7800"

local TCP = neap.stack(function(s)
  return s.extend("tcp", { s.tcpping { initial_hosts = ANN_TCP .. "," .. BOB_TCP } })
end)

local RAFT = neap.stack(function(s)
  return s.extend("raft", { s.raft { voters = "ann", snapshot_bytes = "300B" } })
end)

local MAP = neap.stack(function(s)
  return s.extend("state", { s.fd_all { timeout = "1s", interval = "400ms" },
    s.verify_suspect { timeout = "500ms" },
    s.merge { min_interval = "500ms", max_interval = "1s" } })
end)

-- The map's messages contain the time.
local function sleep_until(seconds) neap.sleep(("%dns"):format(seconds * 1e9 - neap.now())) end

--- The programs of two members for each recording. They call `note` with what they observe.
release.PROGRAMS = {
  state = group_programs(with_small_packets "state"),
  total = group_programs(with_small_packets "total"),
  secure = group_programs(with_small_packets "secure"),
  tcp = group_programs(TCP),
  -- bob is a learner, which gets a snapshot and then entries.
  raft = {
    duration = "2500ms",
    ann = function()
      local replica = neap.assert(neap.replicate("g", { name = "ann", stack = RAFT }))
      local map = replica:linearizable_map "stock"
      for count = 1, 20 do neap.assert(map:put("tea", { count = count })) end
      neap.sleep "1500ms"
      neap.assert(map:put("gin", { count = 7 }))
    end,
    bob = function(note)
      neap.sleep "1s"
      local replica = neap.assert(neap.replicate("g", { name = "bob", stack = RAFT }))
      local map = replica:linearizable_map "stock"
      map:watch(function(key, value) note("%s: %d", key, value.count) end)
    end,
  },
  map = {
    duration = "4s",
    faults = function(sim) -- The replicas then have to compare and copy entries.
      sim:run "6500ms"
      sim:partition({ "ann" }, { "bob" })
      sim:run "4s"
      sim:heal()
    end,
    ann = function()
      local map = neap.assert(neap.eventual_map("g", { name = "ann", stack = MAP }))
      sleep_until(2)
      neap.assert(map:put("tea", 3))
      sleep_until(5)
      neap.assert(map:put("gin", { 7 }))
      neap.assert(map:put("rum", "9"))
      neap.assert(map:remove "rum")
      sleep_until(10)
      neap.assert(map:put("ale", true))
    end,
    bob = function(note)
      neap.sleep "3s"
      local map = neap.assert(neap.eventual_map("g", { name = "bob", stack = MAP }))
      neap.sleep "3s"
      note("%s %s %s", map:get "tea", map:get("gin")[1], map:get "rum")
    end,
  },
}

local function ignore() end

-- Calls `f` with the fields of each raft header of a decoded packet.
local function each_raft_header(decoded, f)
  for _, message in ipairs(decoded.messages) do
    for _, header in ipairs(message.headers) do
      if header.name == "raft" then f(header.fields) end
    end
  end
end

local ADDRESS = "........neap...." -- A pattern for a member's address. The low half comes first.

local function is_handshake(bytes) return bytes:sub(1, 2) == sealing.HANDSHAKE end

local function is_sealed(bytes) return bytes:sub(1, 2) == sealing.PACKET or is_handshake(bytes) end

local function unseal(bytes)
  if not is_sealed(bytes) then return bytes end
  return (assert(sealing.open(bytes, nil, "g"), "cannot decrypt a sealed packet"))
end

-- Returns `plain`, with the marker and the nonce of the packet `original` if that is sealed.
local function seal_like(original, plain)
  if not is_sealed(original) then return plain end
  return sealing.seal { plain = plain, cluster = "g", marker = original:sub(1, 2),
    session = original:sub(7, 22), multicast = original:byte(23) >= 128,
    counter = tonumber(Field.hex(original:sub(25, 30)), 16) }
end

--- Returns the plaintext of a packet, or nil for a handshake of encrypt, which has no messages.
function release.plaintext(packet)
  if not is_handshake(packet.bytes) then return unseal(packet.bytes) end
end

-- Returns bob's random values, as far as its packets show them: its `storage` id, and the bytes of
-- its `address`, its `session` and its first `challenge`.
local function find_ids(packets)
  local ids = {}
  for _, packet in ipairs(packets) do
    if packet.from == "bob" and is_handshake(packet.bytes) then
      ids.challenge = ids.challenge or unseal(packet.bytes):sub(18, 33)
    elseif packet.from == "bob" then
      local plain = unseal(packet.bytes)
      if is_sealed(packet.bytes) then ids.session = packet.bytes:sub(7, 22) end
      ids.address = ids.address or plain:match(ADDRESS)
      each_raft_header(dissect.packet(plain), function(raft) ids.storage = raft.storage end)
    end
  end
  return ids
end

local function replace(text, old, new)
  local first, last = text:find(old, 1, true)
  return first and text:sub(1, first - 1) .. new .. replace(text:sub(last + 1), old, new) or text
end

--- Returns the path of the recording `name` for the protocol version of this build.
function release.packets_path(name)
  local sim = neap.sim {}
  local version = core.member_traits(sim:join("g", { name = "ann", stack = "bare" }).address)
  sim:close()
  return ("%sprotocol-%d/%s.txt"):format(DIR, version, name)
end

--- Runs both programs of a recording.
---@return neap.LoggedPacket[] packets those that have arrived at the other member
function release.run(name)
  local programs, packets = release.PROGRAMS[name], {}
  local sim = neap.sim { seed = 1, latency = "1ms", log = 10000 }
  sim:start("ann", programs.ann, ignore)
  sim:start("bob", programs.bob, ignore)
  if programs.faults then programs.faults(sim) end
  sim:run(programs.duration)
  for _, packet in ipairs(sim:log()) do
    if packet.from ~= packet.to and not packet.lost then table.insert(packets, packet) end
  end
  sim:close()
  return packets
end

-- Returns a line for each packet: send time, sender and bytes.
local function format_packets(packets)
  local lines = {}
  for index, packet in ipairs(packets) do
    lines[index] = ("%d %s %s\n"):format(packet.sent, packet.from, Field.hex(packet.bytes))
  end
  return table.concat(lines)
end

--- Reads a recording.
---@return { sent: number, from: string, bytes: string }[] packets
function release.read_packets(name)
  local path, packets = release.packets_path(name), {}
  local text = assert(fs.read_file(path))
  for sent, from, hex in text:gmatch "(%d+) (%a+) (%x+)" do
    table.insert(packets, { sent = tonumber(sent), from = from, bytes = Field.bytes(hex) })
  end
  return packets
end

-- Returns the text of ann's address in `packets`.
local function find_sender(packets)
  for _, packet in ipairs(packets) do
    if packet.from == "ann" then
      local decoded = dissect.packet(packet.bytes)
      return decoded.src or decoded.messages[1].src
    end
  end
end

--- Like release.run, but ann writes to a map under the address that it has in the recording. An
--- address depends on the release, and the map's payloads contain it and hashes of it. Both
--- members write as they would to a member of the last release.
---@return neap.LoggedPacket[] packets
function release.run_as_recorded(name)
  local own, recorded = find_sender(release.run(name)), find_sender(release.read_packets(name))
  local new_entry, on_view, has_dots = MapStore.new_entry, MapSync.on_view, MapSync.has_dots
  function MapStore.new_entry(store, key, writer, ...)
    assert(writer == own, "the writer of an entry is not ann's address")
    return new_entry(store, key, recorded, ...)
  end
  function MapSync.on_view(sync, ...) -- The writer must be a member, or its entries are pushed on.
    on_view(sync, ...)
    sync.members[recorded] = sync.members[own]
  end
  function MapSync.has_dots() return false end
  local ok, packets = pcall(release.run, name)
  MapStore.new_entry, MapSync.on_view, MapSync.has_dots = new_entry, on_view, has_dots
  return assert(ok and packets, packets)
end

-- Returns a recorded packet of ann, in which the values of own_ids() replace the `recorded` ones.
local function readdress(sim, bytes, recorded, own_ids)
  local plain = unseal(bytes)
  if is_handshake(bytes) then
    local own = own_ids()
    plain = replace(plain, recorded.session, own.session)
    if own.challenge then plain = replace(plain, recorded.challenge, own.challenge) end
    return seal_like(bytes, plain)
  end
  local function own_storage() return own_ids().storage end
  local decoded = dissect.packet(plain)
  each_raft_header(decoded, function(raft)
    if raft.target ~= recorded.storage then return end
    assert(sim:run_until(own_storage))
    raft.target = own_storage()
    plain = dissect.encode(decoded)
  end)
  return seal_like(bytes, replace(plain, recorded.address, own_ids().address))
end

-- Creates ann's host. Returns a function that sends a datagram from there to bob, and one that
-- returns the ids that bob has shown so far.
local function udp_host(sim)
  sim:interface "ann"
  local function send(bytes) sim:inject { from = "ann", to = "bob", bytes = bytes } end
  return send, function() return find_ids(sim:log()) end
end

-- Like udp_host, but sends frames over the connection that bob opens.
local function tcp_host(sim)
  local connection = tcp_peer.new(sim, "ann"):listen(ANN_TCP)
  local function send(bytes) connection:write_now(tcp_peer.frame(bytes)) end
  local function address() return connection:input():match(ADDRESS) end
  return send, function()
    for _ = 1, 100 do
      if address() then return { address = address() } end
      sim:run "1ms"
    end
    error "bob has sent no packet"
  end
end

--- Runs bob's program against the recorded packets of ann.
---@return string[] notes
---@return neap.LoggedPacket[] log
function release.replay(name, seed)
  local packets = release.read_packets(name)
  local sim, notes = neap.sim { seed = seed, latency = "1ms", log = 10000 }, {}
  local new_host = name == "tcp" and tcp_host or udp_host
  local send, own_ids = new_host(sim) -- The hosts get their IP addresses in this order.
  sim:start("bob", release.PROGRAMS[name].bob, function(format, ...)
    table.insert(notes, format:format(...))
  end)
  local recorded = find_ids(packets)
  for _, packet in ipairs(packets) do
    if packet.from == "ann" then
      sim:run(("%dns"):format(math.max(0, packet.sent - sim:now())))
      send(readdress(sim, packet.bytes, recorded, own_ids))
    end
  end
  sim:run(release.PROGRAMS[name].duration)
  local log = sim:log()
  sim:close()
  return notes, log
end

-- ---- A TCP connection ----

-- The packet log has no framing, so the bytes of one connection are recorded separately.

--- Returns all that ann writes to a connection if it starts to look for members and then closes.
function release.run_connection()
  local sim = neap.sim { seed = 1, latency = "1ms" }
  sim:interface "ann"
  local connection = tcp_peer.new(sim, "bob"):listen(BOB_TCP)
  local ann = sim:join("g", { name = "ann", stack = TCP })
  sim:run "200ms"
  ann:close()
  sim:run "10ms"
  local bytes = connection:input()
  sim:close()
  return bytes
end

--- Reads the recorded result of run_connection.
function release.read_connection()
  return Field.bytes(assert(fs.read_file(release.packets_path "tcp-connection")):match "%x+")
end

--- Writes `bytes` from ann's host to a new connection to bob, and returns bob's answer.
function release.replay_connection(bytes)
  local sim = neap.sim { seed = 2, latency = "1ms" }
  local ann = tcp_peer.new(sim, "ann")
  sim:join("g", { name = "bob", stack = TCP })
  sim:run "3s"
  local answer = ann:connect(BOB_TCP, bytes):input()
  sim:close()
  return answer
end

-- ---- Stored data ----

--- Has a directory for each release whose data is pinned, such as "0.4".
release.STORED = DIR .. "stored/"

--- Starts a single voter on `directory`, with a state machine that appends its commands to a list.
---@return neap.Replica replica
---@return fun(): table list
function release.open_replica(directory)
  local list = {}
  local stack = neap.stack(function(s)
    return s.extend("raft", { s.udp { group = "239.7.7.7:7692" },
      s.raft { voters = "ann", directory = directory, snapshot_bytes = "2kB" } })
  end)
  local replica = neap.assert(neap.replicate("release", { name = "ann", stack = stack,
    apply = function(command) table.insert(list, command) end,
    snapshot = function() return { list = list, same = list } end,
    restore = function(state) list = state.same end,
  }))
  return replica, function() return list end
end

release.COMMAND = { 1, 2.5, "three", false, true, { nested = {} }, 7LL }

-- Makes each kind of change twice: once for the snapshot, and once for the log after it.
local function write_store(directory)
  neap.run(function()
    local replica = release.open_replica(directory)
    local map = replica:linearizable_map "stock"
    for round, name in ipairs { "snapshot", "log" } do
      neap.assert(replica:submit(release.COMMAND))
      neap.assert(map:put(name, { count = 1 }))
      neap.assert(map:cas(name, { count = 1 }, { count = 2 }))
      assert(not map:cas(name, "another", "wrong"))
      neap.assert(replica:lock(name, { lease = "1h" }):acquire())
      neap.assert(replica:set_quota(round .. "MB"))
      if round == 1 then
        neap.assert(map:put("large", ("x"):rep(2000)))
        repeat neap.sleep "10ms" until replica.channel.raft:status().snapshot_index > 0
      end
    end
    replica.channel:close() -- Leaving would release the locks.
  end)
end

-- Runs a fixture with the command that runs this file, and returns its output.
local function run_program(variable, name)
  return build.run(("env %s %s run spec/support/fixtures/%s"):format(variable, build.neap, name))
end

local function write_incident(path)
  local directory = build.temp_dir()
  local output = run_program("NEAP_INCIDENTS=" .. directory, "exclusion.lua")
  local written = assert(fs.find(directory, "%-ann%-exclusion%.incident$")[1], output)
  assert(fs.write_file(path, build.read(written)))
  build.run("rm -r " .. directory)
end

local function write_case(path)
  local output = run_program("", "stored_scenario.lua")
  assert(fs.write_file(path, build.read(assert(output:match "NEAP_CASE=(%S+)", output))))
end

local function write_history(path)
  local recorded = neap.assert(history.new(path))
  recorded:invoke { client = "ann", op = "write", key = "x", value = { 1, "two" } }:ok()
  recorded:invoke { client = "bob", op = "write", key = "x", value = 3 }:fail()
  recorded:invoke { client = "bob", op = "read", key = "x" }:ok { 1, "two" }
  recorded:invoke { client = "cho", op = "write", key = "x", value = 4 }
end

local function record()
  for name in pairs(release.PROGRAMS) do
    local path = release.packets_path(name)
    assert(os.execute("mkdir -p " .. path:match "^.*/") == 0)
    assert(fs.write_file(path, format_packets(release.run(name))))
  end
  local connection = Field.hex(release.run_connection())
  assert(fs.write_file(release.packets_path "tcp-connection", connection .. "\n"))
  local directory = release.STORED .. neap.version:match "^%d+%.%d+"
  if fs.type(directory) then return end
  write_store(directory)
  write_incident(directory .. "/ann.incident")
  write_case(directory .. "/scenario.case")
  write_history(directory .. "/history.jsonl")
end

if ... == "record" then record() end

return release
