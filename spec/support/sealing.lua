-- Key files, stacks and hand-made sealed packets for the specs of the encrypt layer.
--
-- seal() and open() call libsodium directly, so they also check the format independently.

local Field = require "neap.wire.field"
local build = require "support.build"
local checkers = require "neap.stack.checkers"
local core = require "neap.core"
local dissect = require "neap.wire.dissect"
local ffi = require "ffi"
local frames = require "support.frames"
local fs = require "neap.base.fs"
local stacks = require "neap.stack"

local sealing = { PACKET = "\254\1", HANDSHAKE = "\254\2", BARE = "\254\3" }

pcall(ffi.cdef, [[
int crypto_aead_xchacha20poly1305_ietf_encrypt(char *, void *, const char *, uint64_t,
  const char *, uint64_t, void *, const char *, const char *);
int crypto_aead_xchacha20poly1305_ietf_decrypt(char *, void *, void *, const char *, uint64_t,
  const char *, uint64_t, const char *, const char *);
]])
local sodium = ffi.load "sodium"

local file_count = 0

-- Returns an unused path in a directory of this process's own.
local function new_path()
  file_count = file_count + 1
  local path = build.write(("keys/%d/%d.key"):format(core.pid(), file_count), "")
  assert(os.remove(path))
  return path
end

--- Returns a new key: `id` and `hex` as text, and its `line` in a key file.
function sealing.new_key()
  local path = new_path()
  local id = assert(core.keygen(path))
  local line = assert(fs.read_file(path))
  os.remove(path)
  return { id = id, line = line, hex = line:match " (%x+)" }
end

--- Writes keys or other text to a file with mode 0600, and returns its path.
---@param path? string nil for a new file
function sealing.write(path, ...)
  if not path then
    path = new_path()
    assert(core.keygen(path)) -- Sets the mode.
  end
  local file = assert(io.open(path, "wb"))
  for _, key in ipairs { ... } do file:write(key.line or key) end
  file:close()
  return path
end

local function replace_transport(s, transport, discovery)
  return s.extend("tcp", { s.replace("tcp", transport),
    discovery and s.replace("tcpping", discovery) })
end

-- Functions that return a stack without encryption, and the name of its transport.
local BASES = {
  udp = function() return "state", "udp" end,
  tcp = function() return "tcp", "tcp" end,
  ["udp without multicast"] = function(s)
    return replace_transport(s, s.udp { multicast = false, bind_port = 7800 }), "udp"
  end,
  ["tcp with mping"] = function(s) return replace_transport(s, s.tcp {}, s.mping {}), "tcp" end,
}

sealing.NETWORKS = { "udp", "udp without multicast", "tcp", "tcp with mping" }

--- Returns a stack with encrypt and its checker for one of NETWORKS.
function sealing.stack(network)
  return stacks.describe(function(s)
    local base, transport = BASES[network or "udp"](s)
    return s.extend(base,
      { s.before(transport, s.encrypt {}), s.before("encrypt", s.check_sealed {}) })
  end)
end

local checked_stacks = {} -- By network. Adding checkers takes longer than most simulations.

--- Like sealing.stack, with all checkers.
function sealing.checked_stack(network)
  network = network or "udp"
  checked_stacks[network] = checked_stacks[network] or checkers.add_to(sealing.stack(network))
  return checked_stacks[network]
end

--- Returns the bytes of the key that a simulation uses for the key with the hexadecimal `id`.
function sealing.simulation_key(id)
  local label = "neap simulation key"
  return label .. ("\0"):rep(28 - #label) .. Field.bytes(id)
end

--- Returns a sealed packet.
---@param options table `plain`, `session` (16 bytes) and `counter`. Optional: `multicast`,
---  `marker`, `cluster`, `key_id` (default: the built-in key) and `key` (default: its simulation
---  key)
function sealing.seal(options)
  local id = options.key_id or "00000000"
  local head = (options.marker or sealing.PACKET) .. Field.bytes(id)
  local nonce = options.session .. (options.multicast and "\128\0" or "\0\0")
    .. frames.big(options.counter, 6)
  local associated, plain = head .. (options.cluster or "chat"), options.plain
  local out = ffi.new("char[?]", #plain + 16)
  sodium.crypto_aead_xchacha20poly1305_ietf_encrypt(out, nil, plain, #plain, associated,
    #associated, nil, nonce, options.key or sealing.simulation_key(id))
  return head .. nonce .. ffi.string(out, #plain + 16)
end

--- Returns the plaintext of a packet, or nil if its tag is wrong.
---@param key? string default: the simulation key for the packet's key id
---@param cluster? string default: "chat"
function sealing.open(bytes, key, cluster)
  local associated, out = bytes:sub(1, 6) .. (cluster or "chat"), ffi.new("char[?]", #bytes)
  local code = sodium.crypto_aead_xchacha20poly1305_ietf_decrypt(out, nil, nil, bytes:sub(31),
    #bytes - 30, associated, #associated, bytes:sub(7, 30),
    key or sealing.simulation_key(Field.hex(bytes:sub(3, 6))))
  return code == 0 and ffi.string(out, #bytes - 46) or nil
end

--- Returns a valid unsealed multicast to the group "chat" from a member that never joins.
function sealing.plain_packet(body)
  return (dissect.encode { version = 0x2946, list = true, multicast = true, cluster = "chat",
    src = "4a470000-0000-0001-8000-000000000001",
    messages = { { type = "bytes", flags = 0, body = body or "", headers = {} } } })
end

--- Returns session id number `n`.
function sealing.session(n) return frames.big(n, 4):reverse() .. "session-id.." end

--- Returns Ethernet frames with a sealed multicast, a handshake, and a frame of fd_sock.
function sealing.sample_frames()
  local function seal(marker, counter, multicast)
    return sealing.seal { marker = marker, key_id = "3f2a9c1e", session = sealing.session(7),
      counter = counter, multicast = multicast, plain = "hello" }
  end
  local frame, list = seal(sealing.BARE, 3), {}
  for index, packet in ipairs {
    frames.ip4(17, frames.udp(7800, 7600, seal(sealing.PACKET, 70000, true))),
    frames.ip4(17, frames.udp(7800, 7801, seal(sealing.HANDSHAKE, 2))),
    frames.ip4(6, frames.tcp(50123, 7955, 0, "", 2)),
    frames.ip4(6, frames.tcp(50123, 7955, 1, frames.big(#frame, 4) .. frame)),
  } do
    list[index] = frames.ethernet(packet)
  end
  return list
end

--- Returns the warnings of a channel from now on, as a list that grows.
function sealing.warnings(channel)
  local list = {}
  channel:on("warning", function(warning) list[#list + 1] = warning.text end)
  return list
end

return sealing
