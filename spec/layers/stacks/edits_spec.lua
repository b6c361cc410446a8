-- Applies the edits over_tcp and encrypted, alone and in both orders, to every shipped stack. The
-- result either forms a group that delivers, or is rejected with the reason.

local fs = require "neap.base.fs"
local neap = require "neap"
local stacks = require "neap.stack"

local NO_DISCOVERY, HAS_TCP = "the stack has no discovery layer", "the stack already runs over tcp"
local HAS_ENCRYPT = "the stack already has an encrypt layer"

-- The reasons for which an edit does not apply, by stack and edit.
local REJECTED = {
  bare = { over_tcp = NO_DISCOVERY },
  teaching = { over_tcp = NO_DISCOVERY },
  tcp = { over_tcp = HAS_TCP },
  jgroups_tcp = { over_tcp = HAS_TCP },
  secure = { encrypted = HAS_ENCRYPT },
  secure_tcp = { over_tcp = HAS_TCP, encrypted = HAS_ENCRYPT },
}

local HAS_NO_VIEWS = { bare = true, teaching = true, raft = true }

local COMBINATIONS = {
  { "over_tcp" }, { "encrypted" }, { "over_tcp", "encrypted" }, { "encrypted", "over_tcp" },
}

local function edited(base, edits)
  return function(s)
    local list = {}
    for index, edit in ipairs(edits) do list[index] = s[edit] {} end
    return s.extend(base, list)
  end
end

-- Returns the layers of a stack, from the top, each as its name and its settings.
local function contents(source)
  local layers = {}
  for index, layer in ipairs(neap.stack(source).layers) do
    layers[index] = { layer.name }
    for _, setting in ipairs(layer.settings) do layers[index][setting.name] = setting.value end
  end
  return layers
end

local function assert_delivers(stack, has_views, with)
  local sim, members, received = neap.sim { seed = 1 }, {}, {}
  for _, name in ipairs { "ann", "bob", "cho" } do
    local function on_message(msg) received[name] = msg.body end
    members[name] = sim:join("group", { stack = stack, name = name, with = with,
      on = { message = on_message } })
    sim:run "3s"
  end
  sim:run "30s" -- With `lossy`, the members may have to merge.
  if has_views then
    assert.equal(3, #members.ann:view().members)
  else -- encrypt drops a member's first packet, and challenges it. These stacks do not retransmit.
    members.bob:send "first"
    sim:run "1s"
  end
  members.bob:send "hello"
  sim:run "5s"
  sim:close()
  assert.same({ ann = "hello", bob = "hello", cho = "hello" }, received)
end

for _, path in ipairs(fs.find("stacks", "%.lua$")) do
  local base = path:match "([^/]+)%.lua$"

  describe("the stack " .. base, function()
    for _, edits in ipairs(COMBINATIONS) do
      local stack, reasons = edited(base, edits), {}
      for _, edit in ipairs(edits) do
        local reason = REJECTED[base] and REJECTED[base][edit]
        if reason then table.insert(reasons, edit .. ": " .. reason) end
      end

      if #reasons > 0 then
        it("rejects " .. table.concat(edits, " and "), function()
          local problems = stacks.problems(stack)
          assert.equal(#reasons, #problems, table.concat(problems, "\n"))
          for index, reason in ipairs(reasons) do
            assert.matches("edits_spec.lua:%d+: " .. reason, problems[index])
          end
        end)
      else
        it("delivers with " .. table.concat(edits, " and ") .. " #slow", function()
          local layers = contents(stack)
          for _, edit in ipairs(edits) do
            if edit == "over_tcp" then assert.equal("tcp", layers[#layers][1]) end
            if edit == "encrypted" then assert.equal("encrypt", layers[#layers - 1][1]) end
          end
          assert_delivers(neap.stack(stack), not HAS_NO_VIEWS[base],
            base == "raft" and { raft = { voters = "ann,bob,cho" } } or nil)
        end)
      end
    end

    if not REJECTED[base] then
      it("is the same in both orders of the edits", function()
        assert.same(contents(edited(base, { "over_tcp", "encrypted" })),
          contents(edited(base, { "encrypted", "over_tcp" })))
      end)
    end
  end)
end
