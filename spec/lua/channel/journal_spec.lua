-- The journal and its log records name the true author, time and scope of each change.

local group = require "support.group"
local neap = require "neap"

local ALL = { all = true }

describe("the journal", function()
  local g, records

  local function start(stack)
    g, records = group.new { stack = stack or "lan", latency = "1ms" }, {}
    neap.log.configure { level = "info",
      sink = function(_, record) table.insert(records, record) end }
  end

  after_each(function()
    neap.log.configure { level = false, sink = false }
    g:close()
  end)

  local function call(name, method, first, second)
    assert(g:call(function() return g[name].stack[method](g[name].stack, first, second) end))
  end

  local function set_interval(name, interval, options)
    call(name, "set", { stable = { interval = interval } }, options or ALL)
  end

  -- Lists the lines of a member's journal without their times.
  local function lines(name)
    local list = {}
    for line in tostring(g[name].stack:journal()):gmatch "%S+ ([^\n]+)" do
      table.insert(list, line)
    end
    return list
  end

  -- Lists "by scope change" for a member's records of an event.
  local function logged(name, event)
    local list = {}
    g:run "1ms"
    for _, r in ipairs(records) do
      if r.member == name and r.event == (event or "setting") then
        table.insert(list, ("%s %s %s"):format(r.by or "-", r.scope, r.change or "-"))
      end
    end
    return list
  end

  it("gives the scope of a change that leaves a value as it is", function()
    start()
    call("ann", "set", { nakack = { retransmission = "nak" }, stable = { interval = "5s" } }, ALL)
    assert.same({ "by ann  nakack.retransmission = nak (unchanged here), "
      .. "stable.interval: 20s -> 5s at all members" }, lines "bob")
    assert.same({ "ann group 1" }, logged "bob")
  end)

  it("lists the members that a change or its undo names", function()
    start()
    set_interval("cho", "4s")
    set_interval("ann", "5s", { members = { "bob", "cho" } })
    assert.equal("refused", select(2, g.bob.stack:undo()))
    call("ann", "undo")
    g.bob.stable.interval = "6s"
    assert.same({ "by cho  stable.interval: 20s -> 4s at all members",
      "by ann  stable.interval: 4s -> 5s at bob cho [undone]",
      "by ann  stable.interval: 5s -> 4s at bob cho [undo]",
      "by bob  stable.interval: 4s -> 6s at bob" }, lines "bob")
    assert.same({ "cho group 1", "ann members 2", "ann members 3", "bob local -" }, logged "bob")
  end)

  it("blames nobody for what a joiner adopts, even if the author has left", function()
    start "vsync"
    set_interval("cho", "5s")
    call("cho", "insert", "drop", { above = "udp", all = true })
    g:leave("cho"):wait_idle { "ann", "bob" }
    g:join("dee", { stack = "vsync" }):wait_idle { "ann", "bob", "dee" }
    set_interval("bob", "6s")
    assert.same({ "adopted on joining  stable.interval: 20s -> 5s at dee",
      "adopted on joining  inserted drop {} above udp at dee",
      "by bob  stable.interval: 5s -> 6s at all members" }, lines "dee")
    assert.same({ "- inherited -", "bob group 3" }, logged "dee")
    assert.same({ "- inherited -" }, logged("dee", "layer_change"))
    assert.same({ "cho group 2" }, logged("bob", "layer_change"))
    assert.equal("by cho  inserted drop {} above udp at all members", lines("bob")[2])
  end)

  for _, stack in ipairs { "lan", "vsync" } do
    it("blames nobody for what a merge brings on " .. stack, function()
      start(stack)
      g.sim:partition({ "ann", "bob" }, { "cho" })
      g:run_until(function() return g:agrees { "ann", "bob" } and g:agrees { "cho" } end)
      set_interval("cho", "7s")
      set_interval("ann", "5s")
      call("bob", "set", { rsvp = { ack_on = "reception" } }, ALL)
      g.sim:heal()
      g:run_until(function() return g.cho.rsvp.ack_on == "reception" end)
      assert.same({ "by cho  stable.interval: 20s -> 7s at all members", "adopted in a merge  "
        .. "rsvp.ack_on: delivery -> reception, stable.interval: 7s -> 5s at cho" }, lines "cho")
      assert.same({ "cho group 1", "- inherited -", "- inherited -" }, logged "cho")
    end)
  end

  it("marks what has been undone at every member #slow", function()
    start "vsync"
    set_interval("ann", "5s")
    set_interval("ann", "6s")
    call("ann", "insert", "drop", { above = "udp", all = true })
    call("cho", "set", { rsvp = { ack_on = "reception" } }, ALL)
    g.bob.stable.interval = "9s"
    local function undone(name)
      local positions = {}
      for index, entry in ipairs(g[name].stack:journal()) do
        if entry.undone then table.insert(positions, index) end
      end
      return table.concat(positions, " ")
    end
    for _, expected in ipairs { "3", "2 3", "1 2 3" } do
      call("ann", "undo")
      assert.same({ expected, expected, expected }, { undone "ann", undone "bob", undone "cho" })
    end
  end)

  it("logs the start and the end of a trial with its requester", function()
    start()
    call("cho", "tune", { "nakack.retransmission", slot = "200ms", rounds = 3, progress = false })
    assert.same({ "cho group -", "cho group -" }, logged("bob", "trial"))
    assert.equal("the trial has ended", records[#records].text)
  end)

  it("keeps 256 whole changes of several parameters #slow", function()
    start()
    for n = 1, 257 do
      local time = n + 10 .. "s"
      g.ann.stack:set { stable = { interval = time }, rsvp = { timeout = time } }
    end
    local journal = g.ann.stack:journal()
    assert.same({ 256, 2, "12s" }, { #journal, #journal[1], tostring(journal[1][1].to) })
  end)
end)
