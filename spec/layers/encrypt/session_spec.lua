-- Replay windows, challenges and the session table of encrypt, against a scripted key holder.

local frames = require "support.frames"
local neap = require "neap"
local sealing = require "support.sealing"

local ZERO = ("\0"):rep(16)
local CHALLENGE, REPLY, AGE = 1, 2, 4

local Script = {}
Script.__index = Script

-- Returns a simulation with one member that sends nothing more of its own accord.
local function new_script(settings)
  local sim = neap.sim { latency = "1us", log = 8 }
  local ann = sim:join("chat", { name = "ann",
    stack = function(s)
      return s.extend("bare", { s.before("udp", s.encrypt(settings or {})) })
    end })
  sim:run "1ms"
  return setmetatable({ sim = sim, ann = ann, e = ann.encrypt, handshakes = 1e6 }, Script)
end

-- Sends a packet. Returns ann's answer as { flags, target, challenge, echo, to, bytes }, or nil.
function Script:send(options)
  options.plain = options.plain or sealing.plain_packet()
  options.key_id = self.key_id
  options.session = sealing.session(options.session or 1)
  local before = self.e.sealed
  self.sim:inject { from = options.from or "eve", to = "ann", bytes = sealing.seal(options) }
  self.sim:run "10us"
  if self.e.sealed == before then return nil end
  local log = self.sim:log()
  local bytes = log[#log].bytes
  local plain = assert(sealing.open(bytes))
  self.ann_session = bytes:sub(7, 22)
  return { flags = plain:byte(), target = plain:sub(2, 17), challenge = plain:sub(18, 33),
    echo = plain:sub(34, 49), to = log[#log].to, bytes = bytes, age = plain:sub(66, 73) }
end

function Script:handshake(options)
  self.handshakes = self.handshakes + 1
  return self:send { marker = sealing.HANDSHAKE, session = options.session,
    counter = options.counter or self.handshakes,
    plain = string.char((options.challenge and CHALLENGE or 0) + (options.echo and REPLY or 0))
      .. (options.target or self.ann_session) .. (options.challenge or ZERO)
      .. (options.echo or ZERO) .. frames.big(options.unicast or 0, 8)
      .. frames.big(options.multicast or 0, 8) }
end

function Script:confirm(session, unicast, multicast)
  local answer = self:send { session = session, counter = 1 }
  self:handshake { session = session, echo = answer.challenge, unicast = unicast or 1,
    multicast = multicast }
end

function Script:accepts(counter, multicast, session)
  local before = self.ann.udp.messages_received
  self:send { counter = counter, multicast = multicast, session = session }
  return self.ann.udp.messages_received > before
end

describe("an encrypt session", function()
  local s
  before_each(function() s = new_script() end)
  after_each(function() s.sim:close() end)

  it("accepts only packets after the counters of its reply (E2)", function()
    s:confirm(1, 100, 7)
    assert.same({ false, false, true }, { s:accepts(1), s:accepts(100), s:accepts(101) })
    assert.same({ false, true, true },
      { s:accepts(7, true), s:accepts(8, true), s:accepts(101, true) })
  end)

  it("accepts each counter once within a window of 8192 (E2) #slow", function()
    s:confirm(1)
    assert.is_true(s:accepts(20000))
    assert.same({ false, true, false },
      { s:accepts(20000 - 8192), s:accepts(20000 - 8191), s:accepts(20000 - 8191) })
    local seen, highest, state = { [20000] = true, [20000 - 8191] = true }, 20000, 1
    for _ = 1, 4000 do
      state = state * 16807 % 2147483647
      local steps = { state % 129 - 64, -(state % 8400), 64 * (state % 5), 8000 + state % 600 }
      local counter = highest + steps[state % 23 == 0 and 4 or state % 3 + 1]
      assert.equal(not seen[counter] and counter > highest - 8192, s:accepts(counter))
      seen[counter], highest = true, math.max(highest, counter)
    end
  end)

  it("is confirmed only by the echo of a current challenge, and only once", function()
    local first = s:send { counter = 1 }
    assert.same({ CHALLENGE + AGE, sealing.session(1), "eve" },
      { first.flags, first.target, first.to })
    s:handshake { echo = ZERO }
    s:handshake { echo = first.challenge, target = ZERO }
    s:handshake { echo = first.challenge, session = 2 }
    s:handshake { echo = ZERO, session = 2 } -- No challenge has been drawn for this one.
    s.sim:run "10s"
    s:handshake { echo = first.challenge }
    assert.equal(0, s.e.sessions)

    local second = s:send { counter = 2 }
    assert.not_equal(first.challenge, second.challenge)
    s:handshake { echo = second.challenge }
    assert.is_true(s:accepts(5))
    s:handshake { echo = second.challenge } -- Must not reset the window.
    assert.is_false(s:accepts(5))
    assert.equal(1, s.e.confirmations)
  end)

  it("answers a challenge once, at a limited rate and with no more bytes", function()
    s:confirm(1)
    local value = ("c"):rep(16)
    local answer = s:handshake { challenge = value, counter = 2e6 }
    assert.same({ REPLY, value, 46 + 65 + 17 }, { answer.flags, answer.echo, #answer.bytes })
    assert.is_nil(s:handshake { challenge = value, counter = 2e6 + 1 })
    s.sim:run "1s"
    assert.is_nil(s:handshake { challenge = value, counter = 2e6 + 1 })
    assert.is_table(s:handshake { challenge = value, counter = 2e6 + 2 })
  end)

  it("challenges a replayed capture a few times, and not at all when it repeats #slow", function()
    for _ = 1, 2 do
      for counter = 1, 1000 do
        s:send { counter = counter }
        s.sim:run "5ms"
      end
      assert.is_true(s.e.challenges_sent > 16 and s.e.challenges_sent <= 16 + 10)
    end
    assert.equal(0, s.e.accepted)
  end)

  it("cannot be kept unconfirmed by replays from a forged address", function()
    s:send { counter = 500 } -- This challenge is lost.
    for counter = 1, 100 do
      s.sim:run "1ms"
      assert.is_nil(s:send { counter = counter, from = "mallory" })
    end
    assert.equal("eve", s:send { counter = 501 }.to)
  end)

  it("is not evicted by a capture of thousands of sessions, which costs bounded memory #slow",
    function()
    s:confirm(1)
    assert.is_true(s:accepts(10))
    for session = 2, 3000 do s:send { session = session, counter = 1 } end
    assert.same({ 1024, 1 + 1024 }, { s.e.unconfirmed_sessions, s.e.challenges_sent })
    s.sim:run "1s"
    s:confirm(5000)
    assert.same({ 2, 1 }, { s.e.sessions, s.e.evictions })
    assert.same({ false, true }, { s:accepts(10), s:accepts(11) })
  end)

  it("is evicted when it has been silent longest, and then needs a new challenge (E2) #slow",
    function()
    for session = 1, 2048 do s:confirm(session) end
    assert.is_true(s:accepts(10, false, 1))
    s:confirm(2049)
    assert.same({ 2048, 1 }, { s.e.sessions, s.e.evictions })
    assert.same({ true, false }, { s:accepts(11, false, 1), s:accepts(11, false, 2) })
  end)

  it("holds only the latest 4 MiB until it is confirmed #slow", function()
    local answer, plain = s:send { counter = 1 }, sealing.plain_packet(("x"):rep(60000))
    for counter = 2, 100 do s:send { counter = counter, plain = plain } end
    assert.equal(0, s.e.accepted)
    s:handshake { echo = answer.challenge }
    assert.same({ 69, false }, { s.e.accepted, s:accepts(100) })
  end)

  it("drops malformed handshakes, and bare messages that arrive as packets", function()
    s:confirm(1)
    s:send { marker = sealing.HANDSHAKE, counter = 2, plain = "\1" }
    s:send { marker = sealing.HANDSHAKE, counter = 3, plain = ("\255"):rep(65) }
    s:send { marker = sealing.BARE, counter = 4 }
    assert.same({ 3, 0 }, { s.e.malformed, s.e.accepted })
  end)
end)

describe("an encrypt session, after a key was removed,", function()
  local OLD, NEW = sealing.new_key(), sealing.new_key()
  local FAR = 2 ^ 40
  local s, path
  before_each(function()
    path = sealing.write(nil, NEW, OLD)
    s = new_script { key_file = path, key_id = NEW.id }
    s.key_id = OLD.id
  end)
  after_each(function() s.sim:close() end)

  local function remove_old_key()
    sealing.write(path, NEW)
    assert(s.e:reload())
    s.key_id = NEW.id
    s.sim:run "1s"
  end

  local function recovers()
    local answer = assert(s:send { counter = 11 }, "no challenge")
    s:handshake { echo = answer.challenge, unicast = 11 }
    assert.same({ false, false, true }, { s:accepts(10), s:accepts(11), s:accepts(12) })
  end

  it("recovers from a counter that was forged with that key", function()
    s:confirm(1)
    assert.same({ true, true }, { s:accepts(10), s:accepts(FAR) })
    remove_old_key()
    recovers()
  end)

  it("asks for no packet that the forgotten session may have accepted (E2)", function()
    s:confirm(1, FAR)
    remove_old_key()
    assert.equal(frames.big(0, 8), s:send { counter = 11 }.age)
  end)

  it("recovers from a forged reply", function()
    s:confirm(1, FAR)
    remove_old_key()
    recovers()
  end)

  it("recovers from a counter that was forged before the confirmation", function()
    s:send { counter = FAR }
    remove_old_key()
    recovers()
  end)

  it("answers challenges again after a forged one", function()
    s:confirm(1)
    assert.is_table(s:handshake { challenge = ZERO, counter = FAR })
    remove_old_key()
    assert.is_table(s:handshake { challenge = ZERO })
  end)

  it("otherwise continues, and still rejects replays (E2)", function()
    s:confirm(1)
    assert.same({ true, true }, { s:accepts(10), s:accepts(10, true) })
    s.key_id = NEW.id
    assert.is_true(s:accepts(12))
    remove_old_key()
    assert.same({ false, true, true, true, false }, { s:accepts(12), s:accepts(11), s:accepts(13),
      s:accepts(11, true), s:accepts(11, true) })
    assert.same({ 1, 1 }, { s.e.challenges_sent, s.e.confirmations })
  end)
end)
