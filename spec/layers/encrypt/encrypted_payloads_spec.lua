-- Empty and tiny payloads pass through encryption unchanged (JGRP-2153).
--
-- Neap's API has no absent payload: a message without a body is empty. There is no compression.

local group = require "support.group"
local sealing = require "support.sealing"

-- Sizes around the blocks of Poly1305 (16 bytes) and ChaCha20 (64), and one that needs fragments.
local SIZES = { 0, 1, 15, 16, 17, 63, 64, 65, 1000000 }

describe("payloads of any size under encryption", function()
  local function check(stack, sizes)
    local g, expected = group.new { names = { "ann", "bob" }, stack = stack }, {}
    for _, to in ipairs { false, "bob" } do
      for _, size in ipairs(sizes) do
        expected[#expected + 1] = ("\0\1\254"):rep(size):sub(1, size)
        assert(g:call(function() return g.ann:send(expected[#expected], { to = to or nil }) end))
        g.sim:settle()
      end
    end
    assert.equal(#expected, #g.bodies.bob)
    for index, body in ipairs(expected) do assert.is_true(body == g.bodies.bob[index]) end
    assert.same({}, g.sim:violations())
    g.sim:close()
  end

  for _, network in ipairs { "udp", "tcp" } do
    it("arrive unchanged over " .. network .. " #slow", function()
      check(sealing.checked_stack(network), SIZES)
    end)
  end

  it("arrive unchanged without frag", function()
    check(function(s) return s.extend("secure", { s.remove "frag" }) end, { unpack(SIZES, 1, 8) })
  end)
end)
