-- Rearranges the layers of the total stack. An order is either rejected or keeps its guarantees.

local core = require "neap.core"
local neap = require "neap"
local random = require "support.random"
local seeds = require "support.seeds"
local stacks = require "neap.stack"
local why = require "neap.why"

-- The layers above gms, from the top. The others need gms above them, or are needed by it.
local SHIPPED = { "state_transfer", "rsvp", "sequencer", "flush", "frag", "ufc", "mfc", "settings",
  "barrier" }
local PARAMS = { state_transfer = { mode = "flush" }, delay = { up = "2ms", down = "2ms" },
  frag = { frag_size = "1KB" }, mfc = { max_credits = "10KB" } }
local SENDS = 30

-- Returns the total stack with the named layers in place of SHIPPED.
local function arrange(names)
  return stacks.describe(function(s)
    local changes = { "Rearranged." }
    for _, name in ipairs(SHIPPED) do table.insert(changes, s.remove(name)) end
    local seen = {}
    for _, name in ipairs(names) do
      local params = {}
      for key, value in pairs(PARAMS[name] or {}) do params[key] = value end
      params.as = seen[name] and "second" or nil
      table.insert(changes, s.before("gms", s[name](params)))
      seen[name] = true
    end
    return s.extend("total", changes)
  end)
end

local function problems(names) return table.concat(stacks.problems(arrange(names)), "\n") end

local function index_of(names, name)
  for index, other in ipairs(names) do
    if other == name then return index end
  end
end

-- Returns `names` (default SHIPPED) with `name` added directly above the layer `below`.
local function with(name, below, names)
  local result = { unpack(names or SHIPPED) }
  local index = index_of(result, below) or #result + 1
  table.insert(result, index, name)
  return result
end

local function moved(name, below)
  local names = { unpack(SHIPPED) }
  table.remove(names, index_of(names, name))
  return with(name, below, names)
end

-- Runs concurrent senders under loss, while one member joins with the state and the sequencer
-- crashes. The survivors must end with one log that has all of their own multicasts.
local function exercise(names, seed)
  local stack, logs, finished = arrange(names), {}, 0
  local sim = neap.sim { seed = seed, latency = "1ms", jitter = "1ms" }
  local function join(name)
    logs[name] = ""
    return sim:join("g", { stack = stack, name = name, on = {
      message = function(msg) logs[name] = logs[name] .. msg.body:match "^%S+" .. " " end,
      state_request = function() return logs[name] end,
      state = function(state) logs[name] = state end,
    } })
  end
  local members = {}
  for _, name in ipairs { "ann", "bob", "cho" } do
    members[name] = join(name)
    sim:run "2s"
  end
  sim:set { loss = 0.05 }
  for _, name in ipairs { "ann", "bob", "cho" } do
    sim:spawn(function()
      for n = 1, SENDS do
        local body = ("%s%d %s"):format(name, n, ("x"):rep(n % 7 == 0 and 3000 or 1))
        local ok, code = members[name]:send(body, n % 5 == 0 and { rsvp = true, timeout = 0 } or {})
        assert(ok or name == "ann", code)
        neap.sleep "5ms"
      end
      if name ~= "ann" then finished = finished + 1 end
    end)
  end
  sim:run "20ms"
  members.dee = join "dee"
  sim:spawn(function()
    while not members.dee:view() do neap.sleep "1ms" end
    assert(members.dee:get_state { from = "bob", timeout = "1min" })
    while members.dee:view().coordinator == "ann" do neap.sleep "10ms" end
    assert(members.dee.stack:set({ stable = { interval = "5s" } }, { all = true, timeout = "60s" }))
    finished = finished + 1
  end)
  sim:run "60ms"
  sim:kill "ann"
  repeat sim:run "1s" until finished == 3 or sim:now() > 90e9
  local context = table.concat(names, " ")
  assert(finished == 3, context .. "\n" .. tostring(why(nil, members.bob)))
  assert.equal(logs.bob, logs.cho, context)
  assert.equal(logs.bob, logs.dee, context)
  assert.equal(2 * SENDS, select(2, logs.bob:gsub("[bc][oh][bo]%d+", "")), context)
  assert.same({}, sim:violations())
  sim:close()
end

describe("the order of the layers of total #slow", function()
  for _, case in ipairs {
    { moved("rsvp", "frag"), "flush conflicts with 'rsvp'.*move rsvp above flush" },
    { moved("state_transfer", "frag"), "flush conflicts with 'state'" },
    { moved("state_transfer", "flush"), "sequencer conflicts with 'state'" },
    { moved("sequencer", "frag"), "sequencer requires 'sync'.*flush provides it but is higher" },
    { moved("frag", "flush"), "flush requires 'frag'" },
    { moved("barrier", "flush"), "barrier conflicts with 'sync'.*move flush above barrier" },
    { with("flush", "flush"), "flush conflicts with 'sync'.*remove one of the two" },
    { with("sequencer", "sequencer"), "sequencer conflicts with 'total'.*remove one of the two" },
  } do
    it("is rejected: " .. table.concat(case[1], " "), function()
      assert.matches(case[2], problems(case[1]))
    end)
  end

  it("works after every accepted move of one layer", function()
    local tried, accepted = {}, 0
    for _, name in ipairs(SHIPPED) do
      for _, below in ipairs(with("gms")) do
        local names = moved(name, below)
        local key = table.concat(names, " ")
        if not tried[key] and problems(names) == "" then
          accepted = accepted + 1
          exercise(names, accepted)
        end
        tried[key] = true
      end
    end
    assert(accepted > 20, accepted)
  end)

  it("works in random accepted orders", function()
    seeds.each(20, function(seed)
      local rng, names = random.new(seed), SHIPPED
      for _ = 1, 40 do -- Few permutations are accepted, so walk through those that are.
        local a, b, swapped = 1 + rng:below(#names), 1 + rng:below(#names), { unpack(names) }
        swapped[a], swapped[b] = names[b], names[a]
        if problems(swapped) == "" then names = swapped end
      end
      exercise(names, seed)
    end)
  end)
end)

describe("a layer that loses, reorders or holds multicasts", function()
  local function provides(stack, guarantee)
    return index_of(core.guarantees(stacks.prepare(stack).spec), guarantee) ~= nil
  end

  for _, name in ipairs { "delay", "discard", "drop", "dupl", "fifo", "shuffle" } do
    it(name .. " is rejected between sequencer and flush #slow", function()
      assert.matches(name .. " breaks.* 'sync' %(required by [^)]*sequencer",
        problems(with(name, "flush")))
    end)

    it(name .. " at the top removes the guarantees that it breaks", function()
      local stack = arrange(with(name, "state_transfer"))
      assert.is_false(provides(stack, "sync"))
      assert.equal(name == "delay", provides(stack, "total")) -- A delay keeps the order by default.
    end)

    it(name .. " directly below flush is rejected or harmless #slow", function()
      local names = with(name, "frag")
      if name == "delay" or name == "fifo" then
        seeds.each(5, function(seed) exercise(names, seed) end)
      else
        assert.matches(name .. " breaks.* 'mcast_fifo' %(required by [^)]*flush", problems(names))
      end
    end)
  end
end)
