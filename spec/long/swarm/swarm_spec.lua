-- Runs the first 20 swarm seeds (`make long WHAT=swarm` runs more) and checks that the oracle
-- detects errors. long/soak/logs_spec.lua tests the oracle with merges.

local Oracle = require "long.swarm.oracle"
local keys = require "neap.base.keys"
local maps = require "long.swarm.maps"
local partitions = require "long.swarm.partitions"
local swarm = require "long.swarm.swarm"

describe("the swarm", function()
  for seed = 1, 20 do
    local tag = seed > 3 and " #heavy" or ""
    it(("upholds all guarantees with seed %d #slow%s"):format(seed, tag), function()
      local failure, plan = swarm.try(seed)
      assert(not failure, ("%s\n%s\nreproduce with: make long WHAT=swarm SEEDS=%d"):format(
        swarm.describe(plan), tostring(failure), seed))
    end)
  end

  -- Runs a plan whose only faults are connection resets and firewalls. Returns the violations.
  local function run_with_resets(seed, verification_timeout)
    local plan = swarm.plan(seed)
    plan.has, plan.drops_packets = { tcp_resets = true, firewalls = true }, false
    plan.stack, plan.count, plan.sends = swarm.stack, 4, 5
    plan.net = { latency = "20ms", middlebox = "proxy" }
    plan.links = { { from = "ann", to = "bob", firewall = "reject_tcp" } }
    for name, with in pairs(plan.with_of) do
      plan.with_of[name] = { nakack = {}, unicast = {}, fd_all = with.fd_all, merge = with.merge,
        verify_suspect = { timeout = verification_timeout } }
    end
    local scenario = swarm.run(plan)
    scenario.sim:close()
    return table.concat(scenario.oracle.violations, "\n")
  end

  it("reports the exclusion of a member that responds #slow", function()
    for seed = 1, 3 do
      assert.equal("", run_with_resets(seed, "1s"))
      assert.matches("which was always reachable", run_with_resets(seed, "1ms"))
    end
  end)

  it("gives the same hash in separate processes with different JIT settings #once #slow", function()
    for _, seed in ipairs { 4, 11, 18 } do
      local hashes = {}
      for _, mode in ipairs { "", "-joff", "-Ohotloop=2" } do
        local pipe = assert(io.popen(("luajit %s spec/long/swarm/main.lua %d 2>&1"):format(
          mode, seed)))
        local text = pipe:read "*a"
        pipe:close()
        hashes[#hashes + 1] = assert(text:match "%x%x%x%x%x%x%x%x%x%x%x%x%x%x%x%x", text)
      end
      assert.equal(hashes[1], hashes[2])
      assert.equal(hashes[1], hashes[3])
    end
  end)
end)

describe("the oracle", function()
  local A, B, C = "address of ann", "address of bob", "address of cho"
  local NAMES = { [A] = "ann", [B] = "bob", [C] = "cho" }

  -- Returns an oracle in which three members have installed the same view.
  local function new_oracle()
    local o = Oracle.new()
    for _, address in ipairs { A, B, C } do
      o:on_view(address, NAMES[address], { id = "ann|2", members = { "ann", "bob", "cho" },
        addresses = { A, B, C }, joined = { "cho" }, left = {} })
    end
    return o
  end

  local function send(o, body, options)
    options = options or {}
    return o:on_send(A, "ann", { body = body, to = options.to, oob = options.oob,
      loopback = options.loopback })
  end

  local function get(o, address, ...)
    for _, body in ipairs { ... } do
      o:on_done(o:on_receive(address, NAMES[address], { from_address = A, body = body }))
    end
  end

  local function verdict(o)
    return table.concat(o:verdict { A, B, C }, "\n")
  end

  local function case(cho_gets, sent)
    local o = new_oracle()
    for _, body in ipairs(sent or { "1", "2", "3" }) do send(o, body) end
    for _, address in ipairs { A, B } do get(o, address, unpack(sent or { "1", "2", "3" })) end
    get(o, C, unpack(cho_gets))
    return verdict(o)
  end

  it("accepts complete delivery in order", function()
    assert.equal("", case { "1", "2", "3" })
    assert.equal("", case({ "", "", "x" }, { "", "", "x" }))
  end)

  it("accepts a reset of the connection from a joiner that crashed without a view", function()
    local o = new_oracle()
    o:on_table_loss("address of dee", A)
    assert.equal("", verdict(o))
  end)

  it("detects a gap, a duplicate, reordering, an unsent message and a lost last message", function()
    assert.matches("fifo: cho .* #3 was delivered after #1", case { "1", "3" })
    assert.matches("fifo: cho", case { "1", "2", "2", "3" })
    assert.matches("fifo: cho", case { "1", "3", "2" })
    assert.matches("fifo: cho .* was never sent", case { "1", "2", "4" })
    assert.matches("reliable: cho never received #3", case { "1", "2" })
    assert.matches("reliable: cho never received #1", case {})
    assert.matches("reliable: cho never received #3", case({ "", "" }, { "", "", "" }))
  end)

  it("does not require delivery to members that joined later or departed", function()
    local o = Oracle.new()
    o:on_view(A, "ann", { id = "ann|0", members = { "ann" }, addresses = { A }, joined = {},
      left = {} })
    send(o, "early")
    for _, address in ipairs { A, B } do
      o:on_view(address, NAMES[address], { id = "ann|1", members = { "ann", "bob" },
        addresses = { A, B }, joined = { "bob" }, left = {} })
    end
    send(o, "late")
    get(o, A, "early", "late")
    get(o, B, "late")
    assert.equal("", table.concat(o:verdict { A, B }))
    o = new_oracle()
    send(o, "1")
    get(o, A, "1")
    get(o, B, "1")
    o:gone(C)
    assert.not_matches("reliable", verdict(o))
  end)

  it("requires delivery to the sender unless loopback is disabled", function()
    local o = new_oracle()
    send(o, "mine")
    send(o, "not mine", { loopback = false })
    for _, address in ipairs { B, C } do get(o, address, "mine", "not mine") end
    assert.matches("reliable: ann never received #1", verdict(o))
    get(o, A, "mine")
    o.violations = {}
    assert.equal("", verdict(o))
  end)

  it("treats a refused send as not sent", function()
    local o = new_oracle()
    send(o, "refused").refused = true
    assert.equal("", verdict(o))
    get(o, B, "refused")
    assert.matches("fifo: bob .* was never sent", verdict(o))
  end)

  it("detects lost, duplicated and unsent out-of-band messages", function()
    local function oob(...)
      local o = new_oracle()
      send(o, "1", { oob = true })
      send(o, "2", { oob = true })
      for address in pairs(NAMES) do
        local list = address == C and { ... } or { "2", "1" }
        for _, body in ipairs(list) do
          o:on_receive(address, NAMES[address], { from_address = A, body = body, oob = true })
        end
      end
      return verdict(o)
    end
    assert.equal("", oob("1", "2"))
    assert.matches("cho missed a message in .* oob", oob("1"))
    assert.matches("cho received a duplicate", oob("1", "2", "1"))
    assert.matches("cho received a message never sent", oob("1", "2", "3"))
  end)

  it("detects views that are out of order, conflict, or omit the installing member", function()
    local o = new_oracle()
    local function view(number, addresses, joined, left)
      local names = {}
      for index, address in ipairs(addresses) do names[index] = NAMES[address] end
      o:on_view(C, "cho", { id = "ann|" .. number, members = names, addresses = addresses,
        joined = joined or {}, left = left or {} })
      local text = table.concat(o.violations, "\n")
      o.violations = {}
      return text
    end
    assert.matches("installed ann|1 after 2", view(1, { A, B, C }), 1, true)
    assert.matches("conflicting member list", view(2, { A, C }, {}, { "bob" }))
    assert.matches("without being a member", view(3, { A, B }, { "bob" }, { "cho" }))
    assert.matches("wrongly reports joined (), left ()", view(4, { A, C }), 1, true)
    assert.matches("ended in", verdict(o))
  end)

  it("counts a message as delivered only after its callback returns", function()
    local o = new_oracle()
    local first, second = send(o, "1"), send(o, "2")
    get(o, B, "1")
    assert.is_true(o:delivered(first, B))
    assert.is_false(o:delivered(second, B))
    local token = o:on_receive(B, "bob", { from_address = A, body = "2" })
    assert.is_false(o:delivered(second, B)) -- Its callback has not returned.
    o:on_done(token)
    assert.is_true(o:delivered(second, B))
    assert.is_false(o:delivered(first, C))
  end)
end)

describe("the check of views in a lasting partition", function()
  -- Takes the members of the views of a, b and c. Their addresses are a1, b1 and c1.
  local function new_views(...)
    local views = {}
    for index, name in ipairs { "a", "b", "c" } do
      local members = select(index, ...)
      local view = { id = table.concat(members), members = members, addresses = {} }
      for rank, member in ipairs(members) do view.addresses[rank] = member .. "1" end
      views[name] = view
    end
    return views
  end

  -- Checks the views while the link from a to b is cut.
  local function check_views(views)
    return partitions.check_views({ { from = "a", to = "b" } }, views,
      { a1 = "a", b1 = "b", c1 = "c" })
  end

  local function check(...) return check_views(new_views(...)) end

  it("accepts only disjoint, fully connected views that cannot merge", function()
    local all = { "a", "b", "c" }
    assert.is_nil(check({ "a", "c" }, { "b" }, { "a", "c" }))
    assert.matches("does not have that view", check({ "a", "c" }, { "b", "c" }, { "a", "c" }))
    assert.matches("a link that is cut", check(all, all, all))
    assert.matches("did not merge", check({ "a" }, { "b" }, { "c" }))
  end)

  it("accepts a member's address in place of its name, but no other name", function()
    local views = new_views({ "a", "c" }, { "b" }, { "a", "c" })
    views.c.members[1] = "a1"
    assert.is_nil(check_views(views))
    views.c.members[1] = "b"
    assert.matches("a is called b", check_views(views))
  end)

  it("does not take a previous incarnation for the live member", function()
    local views = new_views({ "a", "c" }, { "b" }, { "a", "c" })
    views.c.addresses[1] = "a0"
    assert.matches("does not have that view", check_views(views))
  end)
end)

describe("the check of the maps", function()
  local function replica(entries, written)
    return { finished = true, written = written or {}, map = {
      keys = function() return keys.sorted(entries) end,
      get = function(_, key) return entries[key] end,
      channel = { view = function() return { members = { "ann", "bob" } } end },
    } }
  end
  local function check(ann, bob) return maps.check({ "ann", "bob" }, { ann = ann, bob = bob }) end

  it("detects differences, lost writes, revived keys and blocked writers", function()
    assert.is_nil(check(replica({ k = "1" }, { k = "1", removed = false }), replica { k = "1" }))
    assert.matches("is 2 at bob", check(replica { k = "1" }, replica { k = "2" }))
    assert.matches("is absent at ann", check(replica {}, replica { k = "2" }))
    assert.matches("expected 1", check(replica({}, { k = "1" }), replica {}))
    assert.matches("expected absent", check(replica({ k = "" }, { k = false }), replica { k = "" }))
    assert.matches("still joining or writing", check(replica {}, {}))
  end)
end)
