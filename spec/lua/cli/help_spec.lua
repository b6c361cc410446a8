-- Help for the names that a user of JGroups knows, and its length.

local build = require "support.build"
local fs = require "neap.base.fs"
local has = require("support.expect").has
local help = require "neap.repl.help"
local jgroups = require "neap.repl.help.jgroups"
local protocols = require "neap.stack.jgroups.protocols"
local reference = require "neap.stack.reference"

local function text(topic) return (assert(help.text(topic, 80))) end

local function assert_one_screen(output)
  assert(select(2, output:gsub("\n", "")) < 24, output)
end

local function repl(input)
  return (build.run(build.neap .. " repl --nodes ann <" .. build.write("help.txt", input .. "\n")))
end

describe("help", function()
  it("ignores case and Java packages #slow", function()
    for _, topic in ipairs { "stable", "rsvp.ack_on", "lan", "channel:send", "add_seed" } do
      assert.equal(text(topic), text(topic:upper()))
    end
    assert.equal(text "stable", text "org.jgroups.protocols.pbcast.STABLE")
  end)

  it("knows every protocol and attribute that can be imported #slow", function()
    for name, protocol in pairs(protocols.SUPPORTED) do
      has(text("org.jgroups.protocols." .. name):match "[^\n]*", protocol.layer or "needs no layer")
      for _, param in ipairs(protocol.params or {}) do
        local title = ("%s.%s - "):format(protocol.layer, param.as or param[1])
        has(text(name .. "." .. param[1]), title)
        has(text(param[1]), title)
      end
      for attribute in (protocol.ignored or ""):gmatch "[%w_]+" do
        has(text(name .. "." .. attribute), attribute)
      end
    end
  end)

  it("knows converted attributes, unsupported protocols and messages #slow", function()
    has(text "ack_on_delivery", "rsvp.ack_on - ")
    has(text "UDP.mcast_port", "udp.group - ")
    has(text "MFC_NB", "the closest layer is mfc")
    has(text "pbcast.STATE", "the closest layer is state_transfer")
    has(text "GET-FIRST-SEQNO", '"send_first"', "JGRP-1875")
    has(text "SYNC-ACK", "JGRP-1875")
    has(text "NAKACK2.XMIT_REQ", "A message of nakack,")
  end)

  it("leads from an issue to its setting and its session", function()
    for _, mechanism in ipairs(jgroups.MECHANISMS) do
      local page, number = text(mechanism.issue), mechanism.issue:match "%d+"
      has(page, mechanism.layer .. "." .. mechanism.params[1], jgroups.GUIDE)
      has(fs.read_file(jgroups.GUIDE), "\n## " .. mechanism.issue)
      has(text(mechanism.layer), mechanism.issue, mechanism.params[1] .. " = ")
      assert.equal(page, text(number))
      assert.equal(page, text("jgrp" .. number))
      assert_one_screen(page)
    end
  end)

  it("takes these names at the REPL, also without quotes #slow", function()
    local output = repl "help(1389)\n?JGRP-1742\nhelp jgrp1875\nhelp(JGRP-1904)\nhelp 'SETTLE'"
    has(output, "JGRP-1389 - ", "JGRP-1742 - ", "JGRP-1875 - ", "JGRP-1904 - ", "settle()")
  end)

  it("fits the overview, a layer and a search on one screen #slow", function()
    assert_one_screen(repl "help()")
    assert_one_screen((build.run(build.neap .. " help")))
    assert_one_screen(text "synchronous")
    for _, name in ipairs(reference.layer_names()) do
      assert_one_screen(text(name):match "^.-%.NAME " or text(name .. ".all"))
    end
  end)
end)
