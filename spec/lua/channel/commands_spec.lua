-- What follows from the declarations of commands and send options, and from the table of requests.

local PRIVATE = require "neap.runtime.private"
local build = require "support.build"
local commands = require "neap.channel.commands"
local group = require "support.group"
local keys = require "neap.base.keys"
local neap = require "neap"
local replay = require "neap.sim.replay"
local send_options = require "neap.channel.send_options"

-- Records what `script` does with two members, and returns the text of the recording.
local function record(stack, script)
  local sim, members = neap.sim { seed = 3, record = true }, {}
  for index, name in ipairs { "ann", "bob" } do
    members[index] = sim:join("chat", { stack = stack, name = name,
      with = { gms = { join_timeout = "50ms" } }, on = { message = function() end } })
    sim:run "200ms"
  end
  script(sim, unpack(members))
  sim:run "200ms"
  local text = sim.world.recorder:contents()
  sim:close()
  return text
end

local function play(text, prepare)
  local player = replay.open(replay.parse(text))
  if prepare then prepare(player.sim) end
  player:play()
  player.sim:close()
  assert.is_true(player.same)
end

-- Returns a table that gets, by body, the options in the struct neap_send of each accepted send.
local function watch_sends(sim)
  local sends = {}
  sim.world:add_observer { on_send = function(_, channel, _, _, body)
    sends[body] = {}
    for _, option in ipairs(send_options.declared) do
      local field = option.field
      if field then sends[body][field] = tostring(channel[PRIVATE].sender.scratch[field]) end
    end
  end }
  return sends
end

describe("a send option", function()
  local VALUES = { true, false, 1, "reception", "2s" } -- One must be valid, and not the default.

  for _, option in ipairs(send_options.declared) do
    local name = option.name

    it(("is documented (%s)"):format(name), function()
      assert.matches("\n---@field " .. name .. "? ", build.read "lua/neap/channel/send_options.lua",
        1, true)
    end)

    if option.field then
      it(("reaches C in a send, a batch, a queued send and a replay (%s) #slow"):format(name),
        function()
        local sends, replayed
        local text = record("vsync", function(sim, ann)
          sends = watch_sends(sim)
          local is_synchronous = option.needs_rsvp or name == "rsvp"
          local plain = is_synchronous and { rsvp = true, wait = false } or {}
          local options = keys.copy(plain)
          ann:send("before", plain)
          for _, value in ipairs(VALUES) do
            options[name] = value
            pcall(ann.send, ann, "send", options)
            if sends.send and not keys.deep_equal(sends.send, sends.before) then break end
          end
          assert.are_not.same(sends.before, sends.send or sends.before)
          ann:send("after", plain)
          assert.same(sends.before, sends.after)

          if send_options.batch_schema[name] then
            assert(ann:send_batch({ "first", "second" }, options))
            assert.same({ sends.send, sends.send }, { sends.first, sends.second })
          end

          ann:on("block", function()
            assert(ann:send("queued", options))
            assert.is_nil(sends.queued)
            ann:send("other", plain)
          end)
          sim:spawn(function() ann:flush_group() end)
          sim:run "200ms"
          if name == "timeout" then sends.queued.timeout = nil end -- The wait has used a part.
          for field, value in pairs(sends.queued) do assert.equal(sends.send[field], value) end
        end)
        play(text, function(sim) replayed = watch_sends(sim) end)
        if name == "timeout" then replayed.queued.timeout = nil end
        assert.same(sends, replayed)
      end)
    end
  end
end)

describe("a command", function()
  it("is replayed with all of its declared fields", function()
    local g = group.together()
    finally(function() g.sim:close() end)
    local RESERVED = keys.set { "after", "at", "by", "call", "drained", "late" }
    for name, row in pairs(commands.declared) do
      local args, entry, replayed = {}, nil, nil
      for _, list in ipairs { row, row.named or {}, row.is_nested and { "any" } or {} } do
        for _, field in ipairs(list) do args[field] = field .. " of " .. name end
      end
      for _, field in ipairs(row.named or {}) do assert.is_nil(RESERVED[field]) end
      args.to = args.to and g.ann[PRIVATE].sender:peer "bob"
      local private = setmetatable({ world = { tracks_input = true,
        input = function(_, recorded) entry = recorded end } }, { __index = g.ann[PRIVATE] })
      commands.declared[name] = { named = row.named, is_nested = row.is_nested,
        run = function(_, given) replayed = given end, unpack(row) }
      local ok, problem = pcall(function()
        commands.run(private, name, args)
        commands.replay(private, keys.deep_copy(entry))
      end)
      commands.declared[name] = row
      assert(ok, problem)
      assert.same(args, replayed)
    end
  end)
end)

describe("pending requests", function()
  it("fail in the order in which they were made, whatever their kind", function()
    local failed = {}
    record("vsync", function(sim, ann)
      local function send() return ann:send("x", { to = "bob", rsvp = true }) end
      local function flush() return ann:flush_group() end
      sim:pause "bob"
      for index, request in ipairs { flush, send, flush, send } do
        sim:spawn(function()
          local _, code = request()
          table.insert(failed, index .. " " .. code)
        end)
      end
      sim:run "10ms"
      ann:close()
    end)
    assert.same({ "1 closed", "2 closed", "3 closed", "4 closed" }, failed)
  end)
end)
