-- Holds this build to the promise of examples/guides/compatibility.md. If a case fails, undo the
-- change; see support/release.lua for the fixtures. long/release/ runs the last release itself.

local Field = require "neap.wire.field"
local build = require "support.build"
local classes = require "neap.stack.classes"
local core = require "neap.core"
local dissect = require "neap.wire.dissect"
local has = require("support.expect").has
local history = require "neap.history"
local incident = require "neap.debug.timeline.incident"
local json = require "neap.base.json"
local neap = require "neap"
local release = require "support.release"
local stack = require "neap.stack"

describe("the version #once", function()
  it("is the same in the header, the module, the command, the library and the rock", function()
    local numbers = {}
    for number in build.read("csrc/neap.h"):gmatch "#define NEAP_VERSION_%u+ (%d+)" do
      table.insert(numbers, number)
    end
    local version = table.concat(numbers, ".")
    assert.equal(version, neap.version)
    assert.equal(version, build.run(build.neap .. " --version"):match "^neap (%S+)")
    assert.equal("libneap.so." .. version,
      build.run("realpath " .. build.lib .. "/libneap.so"):match "([^/]*)\n")
    assert.equal(version, build.read("neap-" .. version .. "-1.rockspec"):match 'version = "(.-)%-')
    assert.equal(version, build.read("CHANGELOG.md"):match "\n## (%d%S+)")
  end)
end)

-- Members share a group only if these numbers are equal. They are those of release 0.4.
describe("what a member's address says #once", function()
  local NO_SIGNATURE = "811c9dc5"
  local LAYERS = { fifo = "6062000f", flush = "acb6a7f3", frag = "8fae3d8e", gms = "6013fc61",
    merge = "d642ac53", mfc = "6eaa8a88", nakack = "b2997f97", raft = "94935215", rsvp = "b78cad1e",
    sequencer = "d4bcc4f5", settings = "d4378374", stable = "c99436a6", state_transfer = "c64e1662",
    tcp = "d6a7f85b", udp = "d6a7f85b", ufc = "df5a8a2b", unicast = "61ed50d7" }
  local STACKS = { bare = "d6a7f85b", jgroups_tcp = "8e6266a0", jgroups_udp = "8e6266a0",
    jgroups_udp_new = "f26f4a78", lan = "0bc86814", lossy = "0bc86814", raft = "ae8ed243",
    secure = "a5ca86bf", secure_tcp = "a5ca86bf", state = "a5ca86bf", tcp = "a5ca86bf",
    teaching = "3dd71bb5", total = "e4320969", vsync = "e4320969" }

  it("has the signature of each built-in layer", function()
    local found = {}
    for _, name in ipairs(classes.names()) do
      if classes.is_built_in(name) then
        local spec = stack.prepare_layer(stack.layer(classes.find(name), {})).spec
        local hash = ("%08x"):format(core.stack_hash(spec))
        found[name] = hash ~= NO_SIGNATURE and hash or nil
      end
    end
    assert.same(LAYERS, found)
  end)

  it("has protocol 4 and the hash of each shipped stack #slow", function()
    local found = {}
    for name in build.run("ls stacks"):gmatch "(%S+)%.lua" do
      local sim = neap.sim {}
      local with = name == "raft" and { raft = { voters = "ann" } } or nil
      local address = sim:join("g", { name = "ann", stack = name, with = with }).address
      sim:close()
      assert.equal(4, (core.member_traits(address)))
      found[name] = address:sub(-8)
    end
    assert.same(STACKS, found)
  end)
end)

describe("the recorded packets of the last release #once", function()
  local GROUP = { "view: ann bob, of ann", "state: the state", "price: 3",
    "price: sold out gin", "ann: multicast (9)",
    "ann: confirmed (9)", "ann: unicast (7)", "ann: fragments (3600)", "call: tea 1.5 true",
    "ann: with acks (9)", "view: bob, ack" }
  local EXPECTED = { state = GROUP, total = GROUP, secure = GROUP, tcp = GROUP, map = { "3 7 nil" },
    raft = { "tea: 16", "tea: 17", "tea: 18", "tea: 19", "tea: 20", "gin: 7" } }

  for name in pairs(release.PROGRAMS) do
    it("are decoded and encoded exactly: " .. name .. " #slow", function()
      local packets = release.read_packets(name)
      assert.is_true(#packets > 10)
      for _, packet in ipairs(packets) do
        local plain = release.plaintext(packet)
        if plain then
          local decoded = dissect.packet(plain)
          assert.is_nil(decoded.fault)
          assert.equal(plain, dissect.encode(decoded))
        end
      end
    end)

    it("are understood by a member of this build: " .. name .. " #slow", function()
      assert.same(EXPECTED[name], release.replay(name, 2))
    end)
  end

  -- Returns the set of the payloads of the application, of calls and of the map.
  local function payloads(packets)
    local CARRIERS = { tp = true, nakack = true, unicast = true, rsvp = true, rpc = true }
    local set = {}
    for _, packet in ipairs(packets) do
      for _, message in ipairs(dissect.packet(packet.bytes).messages) do
        local is_payload = #(message.body or "") > 0
        for _, header in ipairs(message.headers) do
          is_payload = is_payload and CARRIERS[header.name:gsub("_ext$", "")]
        end
        if is_payload then set[message.body] = true end
      end
    end
    return set
  end

  for _, name in ipairs { "state", "map" } do
    it("have the payloads that this build sends: " .. name .. " #slow", function()
      local recorded = payloads(release.read_packets(name))
      assert.is_not_nil(next(recorded))
      assert.same(recorded, payloads(release.run_as_recorded(name)))
    end)
  end
end)

describe("the recorded TCP connection of the last release #once", function()
  local GREETING_BYTES, LENGTH_BYTES = 15, 4

  -- Returns the name of the first header in each frame, and the bytes after the last whole frame.
  local function read_frames(bytes)
    local names = {}
    while #bytes > LENGTH_BYTES do
      local last = LENGTH_BYTES + tonumber(Field.hex(bytes:sub(1, LENGTH_BYTES)), 16)
      if last > #bytes then break end
      local decoded = dissect.packet(bytes:sub(LENGTH_BYTES + 1, last))
      table.insert(names, decoded.fault or decoded.messages[1].headers[1].name)
      bytes = bytes:sub(last + 1)
    end
    return names, bytes
  end

  it("has the greeting, the framing and the end that this build writes", function()
    local function outline(bytes)
      local names, rest = read_frames(bytes:sub(GREETING_BYTES + 1))
      return { Field.hex(bytes:sub(1, GREETING_BYTES)), names[1], Field.hex(rest) }
    end
    assert.same(outline(release.read_connection()), outline(release.run_connection()))
  end)

  it("is answered by a member of this build", function()
    local without_end = release.read_connection():sub(1, -LENGTH_BYTES - 1)
    assert.equal("tcpping", read_frames(release.replay_connection(without_end))[1])
  end)
end)

for _, version in ipairs { "0.2", "0.4" } do
  it(("the store of release %s is read with its snapshot and log #once #real"):format(version),
    function()
      local directory = build.temp_dir()
      finally(function() build.run("rm -r " .. directory) end)
      local copy = ("cp %s%s/raft.db* %s"):format(release.STORED, version, directory)
      assert.same({ "", 0 }, { build.run(copy) })
      local found
      neap.run(function()
        local replica, list = release.open_replica(directory)
        local map = replica:linearizable_map "stock"
        found = { snapshot = map:get "snapshot", log = map:get "log", large = #map:get "large",
          list = replica:read(list), quota = replica:usage().quota,
          holders = { (replica:lock("snapshot"):holder()), (replica:lock("log"):holder()) } }
        found.swapped = map:cas("snapshot", { count = 2 }, 3) and map:cas("log", { count = 2 }, 3)
        replica:leave()
      end)
      assert.same({ snapshot = { count = 2 }, log = { count = 2 }, large = 2000, quota = 2e6,
        list = { release.COMMAND, release.COMMAND }, holders = { "ann", "ann" }, swapped = true },
        found)
    end)
end

describe("the stored data of release 0.4 #once", function()
  local DIR = release.STORED .. "0.4/"

  it("has an incident file that is read and drawn whole #slow", function()
    local path = DIR .. "ann.incident"
    local written = json.decode(build.read(path))
    local read = assert(incident.read(path))
    assert.same({ "ann", "exclusion", written.why }, { read.name, read.cause, read.why })
    assert.is_true(#written.records > 2)
    assert.equal(#written.records, #read.records)
    for index, record in ipairs(written.records) do
      for field, value in pairs(record) do assert.same(value, read.records[index][field], field) end
    end
    local page = build.write("incident.html", "")
    has(build.run(("%s report %s -o %s"):format(build.neap, path, page)), "from 1 incident file")
    has(build.read(page), "excluded bob: requested by gms:suspect")
  end)

  it("has a history that is read and checked", function()
    local read = neap.assert(history.read { DIR .. "history.jsonl" })
    local outcomes = {}
    for index, operation in ipairs(read.operations) do
      outcomes[index] = ("%s %s %s"):format(operation.client, operation.op, operation.status)
    end
    assert.same({ "ann write ok", "bob write fail", "bob read ok", "cho write unknown" }, outcomes)
    assert.same({ 1, "two" }, read.operations[3].result)
    neap.assert(read:check { model = "register" })
  end)

  it("has a saved case that fails again #slow", function()
    local directory = build.temp_dir()
    finally(function() build.run("rm -r " .. directory) end)
    local output, status = build.run(("TMPDIR=%s NEAP_CASE=%sscenario.case %s run %s")
      :format(directory, DIR, build.neap, "spec/support/fixtures/stored_scenario.lua"))
    assert.equal(1, status)
    has(output, "two messages: seed 1", "because it comes from NEAP_CASE")
  end)
end)
