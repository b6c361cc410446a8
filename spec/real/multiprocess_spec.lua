-- Processes that are stopped, killed and cut off while they talk: the group is one again, each
-- sender's messages came in order, and what a synchronous send promised is kept.

local processes = require "support.processes"

local here = require("neap.core").pid()
local PORT = 21000 + here % 20000
local function space(name) return ("neapc%d-%s"):format(here, name) end

-- Quick to suspect: nobody here is far.
local function crowd(n, more)
  local words = {
    cluster = "crowd", ["udp.group"] = ("239.7.7.%d:%d"):format(20 + n, PORT),
    ["fd_all.timeout"] = "1s", ["fd_all.interval"] = "250ms", ["verify_suspect.timeout"] = "300ms",
    ["gms.join_timeout"] = "500ms", ["gms.max_rediscovery_interval"] = "500ms",
  }
  for key, value in pairs(more or {}) do words[key] = value end
  return processes.cluster(words)
end

local function list(...)
  local names = { ... }
  table.sort(names)
  return table.concat(names, " ")
end

-- In order; and whoever stayed in the view of a promise's sender has what was promised.
local function kept(told)
  local looked = 0
  for name, row in pairs(told) do
    assert.equal(0, row.wrong, name .. "\n" .. row.text)
    local promised = row.acked
    for other, theirs in pairs(told) do
      local got = promised and theirs.got[row.address]
      if got and promised.of:find(theirs.address, 1, true) then
        looked = looked + 1
        assert.is_true(got[2] >= promised.n, ("%s was promised %d at %s, which has %d..%d"):format(
          name, promised.n, other, got[1], got[2]))
      end
    end
  end
  assert.is_true(looked > 1, "nothing was promised")
end

-- Calls f(crowd) and leaves nobody behind.
local function with(group, f)
  local ok, problem = xpcall(f, debug.traceback, group)
  group:close()
  if not ok then error(problem, 0) end
end

local reason = processes.no_namespaces()

-- Two hosts with a wire between them, as network namespaces; where there can be none, f gets nils.
local function with_network(crowd_of, f)
  local sh, left, right = processes.shell, space "left", space "right"
  if reason then return with(crowd_of(), f) end
  sh("ip netns add " .. left)
  sh("ip netns add " .. right)
  sh(("ip link add eth0 netns %s type veth peer name eth0 netns %s"):format(left, right))
  for n, ns in ipairs { left, right } do
    sh(("ip -n %s addr add 10.78.0.%d/24 dev eth0"):format(ns, n))
    sh(("ip -n %s link set eth0 up"):format(ns))
    sh(("ip -n %s link set lo up"):format(ns))
  end
  local ok, problem = pcall(with, crowd_of { ["udp.interface"] = "eth0" }, function(group)
    f(group, left, right)
  end)
  sh("ip netns del " .. left)
  sh("ip netns del " .. right)
  if not ok then error(problem, 0) end
end

local function in_network(n, f)
  with_network(function(more) return crowd(n, more) end, f)
end

describe("processes over real sockets #real", function()
  it("take back who was stopped (SIGSTOP) and goes on", function()
    in_network(1, function(group, left, right)
      group:start("ann", left)
      group:start("bob", right)
      group:start("cho", left)
      group:agree(5, { "ann", "bob", "cho" })
      group:signal("bob", "STOP")
      group:agree(5, { "ann", "cho" })
      group:signal("bob", "CONT")
      group:agree(8, { "ann", "bob", "cho" })
      kept(group:stop { "ann", "bob", "cho" })
    end)
  end)

  it("outlive a coordinator killed while ten join at once", function()
    in_network(2, function(group, left, right)
      local names = { "bob" }
      group:start("ann", right)
      group:await(5, function() return group:view "ann" == "ann" end, "no ann")
      group:start("bob", left)
      group:agree(5, { "ann", "bob" })
      for n = 1, 10 do
        names[#names + 1] = "m" .. n
        group:start("m" .. n, n % 2 == 0 and left or right)
      end
      group:await(5, function() return group:view "ann" ~= list("ann", "bob") end, "no joiner")
      group:signal("ann", "KILL")
      group:agree(15, names)
      kept(group:stop(names))
    end)
  end)

  it("know that who is killed on their own host is dead, by its port", function()
    in_network(4, function(group, left)
      group:start("ann", left)
      group:start("bob", left)
      group:agree(5, { "ann", "bob" })
      group:signal("ann", "KILL")
      group:agree(5, { "bob" })
      assert.matches("ann suspected: .*its port is closed", group:text "bob")
    end)
  end)

  it("find each other when an interface was down (H29)", function()
    if reason then pending(reason) return end
    in_network(3, function(group, left, right)
      local function ip(words)
        assert(processes.shell(("ip -n %s %s"):format(right, words)))
      end
      group:start("ann", left)
      group:start("bob", left)
      group:start("cho", right)
      group:agree(5, { "ann", "bob", "cho" })
      ip "link set eth0 down"
      group:agree(5, { "ann", "bob" })
      group:await(5, function() return group:view "cho" == "cho" end, "cho is not alone")
      ip "link set eth0 up"
      group:agree(8, { "ann", "bob", "cho" })
      -- Without an address cho hears that it is out, and cannot even begin anew before it has one.
      for round = 1, 2 do
        local before = #group:text "cho"
        ip "addr del 10.78.0.2/24 dev eth0"
        group:agree(5, { "ann", "bob" })
        group:await(5, function()
          return group:text("cho"):find("rejoining: excluded", before, true)
        end, "no word")
        if round == 2 then break end -- It may end between two lives, too.
        ip "addr add 10.78.0.2/24 dev eth0"
        group:agree(8, { "ann", "bob", "cho" })
      end
      kept(group:stop { "ann", "bob", "cho" })
    end)
  end)
end)
