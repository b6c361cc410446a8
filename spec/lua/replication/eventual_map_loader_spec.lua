-- Joiners of neap.eventual_map start an empty map exactly if no member of their view has the
-- contents.

local PRIVATE = require "neap.runtime.private"
local neap = require "neap"

local Group = {}
Group.__index = Group

local KEYS = 100

-- Starts a join. self.sizes[name] is set to the initial size of the map, or to the error code.
function Group:join(name, options)
  options = options or {}
  self.sim:spawn(function()
    local map, code = neap.eventual_map("prices", { stack = self.stack, name = name,
      progress = options.progress, on = {
        view = function(view) self.views = math.max(self.views, tonumber(view.number)) end,
        warning = function(warning)
          self.warning = warning.text
          if warning.text:find "^map: no member" then table.insert(self.founders, name) end
        end,
      } })
    self.maps[name], self.sizes[name] = map, map and map:size() or code
    if map and options.key then map:put(options.key, "1") end
  end)
end

function Group:add_tool(name)
  self.sim:join("prices", { stack = self.stack, name = name }):on("message", tostring)
  self.sim:run "2s"
end

-- Returns a group in which ann holds a map that takes about a second to transfer.
local function new(stack)
  local g = setmetatable({ sim = neap.sim { capacity = "1MB", queue = "64kB", mtu = "1472B" },
    stack = stack, maps = {}, sizes = {}, founders = {}, views = 0 }, Group)
  g:join "ann"
  g.sim:run "3s"
  for n = 1, KEYS do g.maps.ann:put("k" .. n, ("x"):rep(10000)) end
  g.sim:run "2s"
  g.sizes.ann = nil
  return g
end

for _, stack in ipairs { "state", "total" } do
  describe("joiners of a map on " .. stack, function()
    for _, case in ipairs { { 1, false }, { 2, true }, { 8, false } } do
      local count, has_tool = unpack(case)
      it(("start one empty map if the holder crashes: %d joiners #slow"):format(count), function()
        local g = new(stack)
        if has_tool then g:add_tool "tool" end
        for n = 1, count do g:join("m" .. n, { key = "first" }) end
        g.sim:run "500ms"
        g.sim:kill "ann"
        g.sim:run "15s"
        assert.equal(1, #g.founders)
        for n = 1, count do
          assert.equal("m" .. n == g.founders[1] and 0 or 1, g.sizes["m" .. n])
        end
        assert(g.views <= 8 + 3 * count, g.views)
      end)
    end

    it("start an empty map among members that have none", function()
      local g = new(stack)
      g:add_tool "tool"
      g.sim:kill "ann"
      g.sim:run "3s"
      g:join "bob"
      g.sim:run "5s"
      assert.same({ bob = 0 }, g.sizes)
    end)

    it("wait for a joiner that has received the map when its holder crashes #slow", function()
      local g = new(stack)
      g:join("bob", { progress = function(done, total)
        if done < total then return end
        neap.sleep "100ms"
        g.sim:kill "ann"
        neap.sleep "20s"
      end })
      g.sim:run "3s"
      g:join "cho"
      g:join "dee"
      g.sim:run "40s"
      assert.same({ bob = KEYS, cho = KEYS, dee = KEYS }, g.sizes)
      assert(g.views < 15, g.views)
    end)

    it("wait for a holder that refuses while it fetches a state itself #slow", function()
      local g = new(stack)
      g:join "bob"
      g.sim:run "3s"
      g.sim:spawn(function()
        g.maps.bob.channel:get_state { progress = function() neap.sleep "400ms" end }
      end)
      g.sim:run "1s"
      g.maps.ann.channel[PRIVATE].reserved = nil
      g.maps.ann.channel:on("state_request", function() error "busy" end)
      g.maps.ann.channel:on("error", function() g.sim:kill "ann" end)
      g:join "cho"
      g.sim:run "1min"
      assert.same({ bob = KEYS, cho = KEYS }, g.sizes)
    end)

    it("do not take a holder that answers no poll for a member without a map #slow", function()
      local g = new(stack)
      g:join "bob"
      g.sim:run "3s"
      g.sim:kill "ann"
      g.maps.bob.channel[PRIVATE].reserved = nil
      g.maps.bob.channel:on("message", function() end)
      g.maps.bob.channel:on("state_request", function() error "busy" end)
      g.maps.bob.channel:on("error", function() end)
      g.sim:run "3s"
      g:join "cho"
      g.sim:run "1min"
      assert.same({ bob = KEYS }, g.sizes)
      assert(g.views < 15, g.views)
      g.sim:run "5s"
      assert.matches("still waiting for bob", g.warning)
    end)
  end)
end

describe("a joiner whose coordinator crashes before a holder has learned of the join #slow",
  function()
    for _, stack in ipairs { "state", "vsync", "total" } do
      for _, joiners in ipairs { { "cho" }, { "cho", "dee" } } do
        it(("gets the holder's map on %s, with %d joiners"):format(stack, #joiners), function()
          local g = new(stack)
          g:join "bob"
          g.sim:run "5s"
          g.sim:drop { layer = "gms", from = "ann", to = "bob" }
          for _, name in ipairs(joiners) do g:join(name) end
          local gms = g.maps.ann.channel.gms
          g.sim:run_until(function() return gms.joins > 1 end, "5s")
          g.sim:run "5ms"
          g.sim:kill "ann"
          g.sim:run "1min"
          assert.same({ bob = KEYS, cho = KEYS, dee = joiners[2] and KEYS }, g.sizes)
          assert.same({}, g.founders)
        end)
      end
    end
  end)
