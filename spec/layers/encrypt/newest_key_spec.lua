-- After a merge, all members seal with the newest key that any part has selected.

local checkers = require "neap.stack.checkers"
local group = require "support.group"
local neap = require "neap"
local sealing = require "support.sealing"

local KEYS = { sealing.new_key(), sealing.new_key(), sealing.new_key(), sealing.new_key() }
local NAMES = { "ann", "bob", "cho" }

-- `switches` has the keys that each member selects while it is alone. `files` has the order of a
-- member's key file, unless that is 1 to 4.
local CASES = {
  ["the coordinator has the older key"] = { switches = { ann = { 2 }, cho = { 3 } }, key = 3 },
  ["the coordinator has the newer key"] = { switches = { ann = { 3 }, cho = { 2 } }, key = 3 },
  ["the older key has had more switches"] =
    { switches = { ann = { 1, 2, 1, 2 }, bob = { 3 } }, key = 3 },
  ["all parts have switched"] =
    { switches = { ann = { 1, 2 }, bob = { 4 }, cho = { 2, 1, 3 } }, key = 4 },
  ["a switch was for a named member"] =
    { switches = { ann = { 1, 1 }, cho = { 2 } }, named = "cho", key = 2 },
  ["the files have different keys"] = { switches = { ann = { 2, 2 }, bob = { 3 }, cho = { 2 } },
    files = { ann = { 1, 2, 3 }, bob = { 2, 3, 4 }, cho = { 2, 3 } }, key = 3 },
  ["the files differ in order"] = { switches = { ann = { 2 }, bob = { 3 }, cho = { 4, 4 } },
    files = { bob = { 1, 4, 3, 2 }, cho = { 1, 2, 4, 3 } } },
}

local STACKS = { secure = "secure", secure_tcp = "secure_tcp",
  ["changed layers"] = neap.stack(function(s) return s.extend("vsync", { s.encrypted {} }) end) }

local function new_group(stack, files)
  local g = group.empty { stack = checkers.add_to(neap.stack(stack)) }
  for _, name in ipairs(NAMES) do
    local keys = {}
    for index, key in ipairs(files[name] or { 1, 2, 3, 4 }) do keys[index] = KEYS[key] end
    g:join(name, { with = { encrypt = { key_file = sealing.write(nil, unpack(keys)) },
      fd_all = { timeout = "3s", interval = "500ms" } } }):run "3s"
  end
  g:wait(NAMES, 10e9)
  return g
end

local function switch(g, name, key, options)
  assert(g:call(function()
    return g[name].stack:set({ encrypt = { key_id = KEYS[key].id } }, options)
  end))
end

for stack_name, stack in pairs(STACKS) do
  describe(("a merge with %s"):format(stack_name), function()
    for case_name, case in pairs(CASES) do
      local is_quick = stack_name == "secure" and case_name == "all parts have switched"
      local tag = is_quick and "" or " #slow"
      it("ends with one key if " .. case_name .. tag, group.seeds(function()
        local g, warnings = new_group(stack, case.files or {}), {}
        if stack_name == "changed layers" then
          assert(g:call(function()
            return neap.assert(g.ann.stack:insert({ "delay" }, { above = "encrypt", all = true }))
          end))
        end
        g.sim:partition({ "ann" }, { "bob" }, { "cho" })
        g:run "20s"
        for _, name in ipairs(NAMES) do
          for _, key in ipairs(case.switches[name] or {}) do
            switch(g, name, key, case.named == name and { members = { name } } or { all = true })
          end
          warnings[name] = sealing.warnings(g[name])
        end
        g.sim:heal()
        g:wait(NAMES, 120e9)
        local id = g:run("2s").ann.encrypt.key_in_use
        if case.key then assert.equal(KEYS[case.key].id, id) end
        for _, name in ipairs(NAMES) do
          assert.equal(id, g[name].encrypt.key_in_use)
          assert.equal(tostring(g.ann.settings:group()), tostring(g[name].settings:group()))
          -- The newest key is not given up even for a moment.
          if case.key then assert.not_matches("from " .. id, table.concat(warnings[name])) end
        end
      end))
    end
  end)
end

describe("a merge #slow", function()
  it("keeps the newest key if the winning settings have no room for it", function()
    local attrs = {}
    for n = 1, 20 do
      attrs[n] = neap.param { "text" .. n, default = "", live = "now", doc = "Any text." }
    end
    neap.layer "texts" { doc = "Has parameters that fill the group settings.", attrs = attrs }
    local g = new_group(function(s)
      return s.extend("secure", { s.before("settings", s.texts {}) })
    end, {})
    g.sim:partition({ "ann", "bob" }, { "cho" })
    switch(g:run "20s", "cho", 2, { all = true })
    g:call(function()
      for n = 1, #attrs do
        for length = 250, 1, -1 do
          local values = { texts = { ["text" .. n] = ("x"):rep(length) } }
          if g.ann.stack:set(values, { all = true }) then break end
        end
      end
    end)
    g.sim:heal()
    g:wait(NAMES, 120e9)
    g:run "2s"
    for _, name in ipairs(NAMES) do
      assert.same({ KEYS[2].id, "" }, { g[name].encrypt.key_in_use, g[name].texts.text1 })
    end
    g:close()
  end)

  for _, crashed in ipairs(NAMES) do
    it(("ends with one key if %s crashes before any table is sent"):format(crashed),
      group.seeds(function()
        local g, others = new_group("secure", {}), {}
        g.sim:partition({ "ann" }, { "bob" }, { "cho" })
        g:run "20s"
        for index, name in ipairs(NAMES) do
          switch(g, name, index, { all = true })
          if name ~= crashed then others[#others + 1] = name end
        end
        local rule = g.sim:drop { layer = "settings" }
        g.sim:heal()
        g:wait(NAMES, 120e9)
        g:kill(crashed)
        g.sim:clear(rule)
        g:wait(others, 30e9)
        g:run "5s"
        for _, name in ipairs(others) do
          assert.equal(KEYS[crashed == "cho" and 2 or 3].id, g[name].encrypt.key_in_use)
        end
      end))
  end
end)
