-- A layer that stores data needs a member name or a directory that survives a restart.

local build = require "support.build"
local expect = require "support.expect"

local PROGRAM = [[
  local neap = require "neap"
  local function count(store)
    local starts = tonumber(store:get "starts" or 0) + 1
    store:put("starts", tostring(starts))
    store:sync()
    print("start " .. starts)
  end
  local layers = {
    durable = neap.layer "keeper" { doc = "Has a durable field.", durable = { last = 0 } },
    store = neap.layer "counter" { doc = "Counts its starts.",
      open = function(self) count(self:open_store "starts") end },
    own = neap.layer "owner" { doc = "Counts its starts in a directory of its own.",
      open = function(self) count(self:open_store("starts", { directory = "own" })) end },
  }
  local function join(group, layer, name)
    local stack = neap.stack(function(s)
      return s.stack "mine" { "Mine.", layer and layer {} or s.fifo {}, s.udp {} }
    end)
    return neap.assert(neap.join(group, { stack = stack, name = name }))
  end
  neap.run(function()
    %s
    neap.stop()
  end)]]

describe("a layer that stores data #real", function()
  local directory
  before_each(function() directory = build.temp_dir() end)
  after_each(function() build.run("rm -r " .. directory) end)

  local function run(code, data_dir)
    local program = build.write("stable_name/main.lua", PROGRAM:format(code))
    return build.run(('neap=$(realpath %s) main=$(realpath %s) && cd %s && NEAP_DATA_DIR=%s '
      .. '"$neap" run "$main"'):format(build.neap, program, directory, data_dir or ""))
  end

  local REFUSED = {
    { "with durable fields", 'join("g", layers.durable)' },
    { "with a store", 'join("g", layers.store)' },
    { "under another channel's generated name", 'join("g", layers.store, join("h").name)' },
    { "at run time",
      'neap.assert(join("g").stack:insert(layers.durable {}, { above = "udp" }))' },
  }
  for _, case in ipairs(REFUSED) do
    it("is refused without a name and a directory " .. case[1], function()
      local text, status = run(case[2])
      assert.equal(1, status)
      expect.has(text, "name is generated", "option 'name'", "NEAP_DATA_DIR")
      assert.equal("", (build.run("ls " .. directory)))
    end)
  end

  local ACCEPTED = {
    { "a name", 'join("g", layers.store, "ann")' },
    { "NEAP_DATA_DIR", 'join("g", layers.store)', "data" },
    { "a directory of its own", 'join("g", layers.own)' },
  }
  for _, case in ipairs(ACCEPTED) do
    it("finds its data again with " .. case[1] .. " #slow", function()
      for start = 1, 2 do expect.has(run(case[2], case[3]), "start " .. start) end
    end)
  end
end)
