-- Tests every cell of the README's table of guarantees. Each row has an experiment that a stack
-- without the guarantee fails.

local neap = require "neap"
local source = require "project.source"

local NAMES = { "ann", "bob", "cho" }

-- Adds a member that logs its multicasts, and its views as "view:" and their size.
local function join(g, name)
  local log = {}
  g.logs[name] = log
  g[name] = g.sim:join("g", { stack = g.stack, name = name, on = {
    message = function(msg) table.insert(log, msg.body) end,
    view = function(view) table.insert(log, "view:" .. #view.members) end,
    state_request = function() return "state of " .. name end,
    state = function(state) table.insert(log, state) end,
  } })
  -- On a stack with flush, a fetch would add a view.
  if g[name].state_transfer then g[name]:state_transfers():keep() end
  g.sim:run "2s"
end

local function start(stack)
  local g = { sim = neap.sim { seed = 1, latency = "1ms" }, stack = stack, logs = {} }
  for _, name in ipairs(NAMES) do join(g, name) end
  for _, name in ipairs(NAMES) do
    for index in ipairs(g.logs[name]) do g.logs[name][index] = nil end
  end
  return g
end

local function log(g, name) return table.concat(g.logs[name], " ") end

-- Cuts cho off until it is excluded, and lets both sides send.
local function partition(g)
  g.sim:partition({ "ann", "bob" }, { "cho" })
  g.sim:run "2min"
  g.ann:send "majority"
  g.cho:send "minority"
  g.sim:run "1s"
end

local function heal(g)
  g.sim:heal()
  g.sim:run "1min"
end

local EXPERIMENTS = {
  ["Each sender's messages arrive once and in order"] = function(g)
    g.sim:drop { from = "ann", to = "bob", body = "2", times = 1 }
    g.sim:duplicate { from = "ann", to = "bob", body = "3", times = 1 }
    for n = 1, 3 do g.ann:send(tostring(n)) end
    g.sim:run "1s"
    return log(g, "bob") == "1 2 3"
  end,

  ["A view has the same members everywhere, and views come in the same order"] = function(g)
    join(g, "dee")
    g.sim:kill "ann"
    g.sim:run "2min"
    return log(g, "bob") == "view:4 view:3" and log(g, "cho") == log(g, "bob")
  end,

  ["No member skips a view that the others install"] = function(g)
    join(g, "dee")
    local rule = g.sim:drop { from = "ann", to = "cho" }
    g.sim:spawn(function() g.dee:leave() end)
    g.sim:run "3s"
    join(g, "eve")
    g.sim:clear(rule)
    heal(g)
    return log(g, "bob"):find "view:4$" ~= nil and log(g, "cho") == log(g, "bob")
  end,

  ["A new member can fetch the application state"] = function(g)
    join(g, "dee")
    g.sim:spawn(function() pcall(g.dee.get_state, g.dee) end)
    g.sim:run "5s"
    return log(g, "dee"):find "state of ann" ~= nil
  end,

  ["If a sender crashes, all survivors deliver the same multicasts"] = function(g)
    g.sim:drop { from = "cho", to = "bob", body = "last" }
    g.cho:send "last"
    g.sim:run "5ms"
    g.sim:kill "cho"
    g.sim:run "2min"
    assert.matches("^last", log(g, "ann"))
    return log(g, "bob") == log(g, "ann")
  end,

  ["A reliable multicast is delivered in the view in which it was sent"] = function(g)
    local rule = g.sim:drop { from = "cho", to = "bob", body = "early" }
    g.cho:send "early"
    join(g, "dee")
    g.sim:clear(rule)
    g.sim:run "1min"
    return log(g, "bob") == "early view:4"
  end,

  ["All members deliver multicasts in the same order"] = function(g)
    g.bob:send "b"
    g.cho:send "c"
    g.sim:run "1s"
    assert.equal(2, #g.logs.bob)
    return log(g, "ann") == log(g, "bob") and log(g, "bob") == log(g, "cho")
  end,

  ["In a partition, every side keeps sending and delivering"] = function(g)
    partition(g)
    return log(g, "bob"):find "majority" ~= nil and log(g, "cho"):find "minority" ~= nil
  end,

  ["When the partition heals, the sides merge into one view"] = function(g)
    partition(g)
    heal(g)
    return log(g, "bob"):find "view:3$" ~= nil and log(g, "cho"):find "view:3$" ~= nil
  end,

  ["Multicasts sent during a partition reach the other side later"] = function(g)
    partition(g)
    heal(g)
    return log(g, "cho"):find "majority" ~= nil or log(g, "bob"):find "minority" ~= nil
  end,
}

local function read_table()
  local rows = {}
  for line in source.read("README.md"):match "\n(| Guarantee |.-\n)\n":gmatch "[^\n]+" do
    local cells = {}
    for cell in line:gsub("`", ""):gmatch "| ([^|]-) %f[|]" do cells[#cells + 1] = cell end
    if #cells > 0 then rows[#rows + 1] = cells end
  end
  return table.remove(rows, 1), rows
end

describe("the README's table of guarantees", function()
  local heading, rows = read_table()

  it("covers the stacks for applications, and every experiment", function()
    assert.same({ "Guarantee", "bare", "lan", "state", "vsync", "total" }, heading)
    assert.equal(#require("neap.base.keys").sorted(EXPERIMENTS), #rows)
  end)

  for _, row in ipairs(rows) do
    it(row[1] .. " #slow", function()
      local function check(stack, expected)
        local g = start(stack)
        assert.equal(expected, EXPERIMENTS[row[1]](g) and "yes" or "no", stack)
        g.sim:close()
      end
      for column = 2, #heading do
        check(heading[column], row[column])
        if heading[column] == "state" then
          for _, stack in ipairs { "tcp", "secure", "secure_tcp" } do check(stack, row[column]) end
        end
      end
    end)
  end
end)
