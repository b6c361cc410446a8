-- A simulated group with checker layers, for specs of group-wide settings.
--
--     local g = settings_group.group { seed = 3, loss = 0.1 }
--     g:call(function() return g.bob.stack:set({ ... }, { all = true }) end)
--     settings_group.assert_consistent(g)

local group = require "support.group"
local neap = require "neap"

local settings_group = {}

settings_group.stack = neap.stack(function(s)
  return s.extend("lan", {
    "The lan stack with checkers for group settings and FIFO order.",
    s.before("settings", s.check_settings {}),
    s.before("unicast", s.check_fifo {}),
    s.fd_all { timeout = "3s", interval = "500ms" },
  })
end)

--- Like group.new in support/group.lua, with settings_group.stack as the default stack.
function settings_group.group(options)
  options.stack = options.stack or settings_group.stack
  options.names = options.names or { "ann", "bob", "cho" }
  local g = group.new(options)
  g.gone = {}
  return g
end

--- Crashes a member and excludes it from later assertions.
function settings_group.kill(g, name)
  g.sim:kill(name, { silent = true })
  g.gone[name] = true
end

--- Returns the names of the members that have neither crashed nor closed their channel.
function settings_group.alive(g)
  local list = {}
  for _, name in ipairs(g.names) do
    if not g.gone[name] and g[name]:is_open() then list[#list + 1] = name end
  end
  return list
end

--- Runs until the live members share a view, plus one second. Raises an error after 60 s.
function settings_group.await_view(g)
  local alive = settings_group.alive(g)
  for _ = 1, 600 do
    g.sim:run "100ms"
    local same_view = true
    for _, name in ipairs(alive) do
      local view, first = g[name]:view(), g[alive[1]]:view()
      same_view = same_view and view and first and view.id == first.id and #view.members == #alive
    end
    if same_view then
      g.sim:run "1s"
      return
    end
  end
  error "the live members did not reach a common view within 60 s"
end

-- Returns a member's group-wide settings, and a description that includes their version (epoch).
local function table_of(channel)
  local current, lines = channel.stack.settings:group(), {}
  for i, setting in ipairs(current.settings) do
    lines[i] = ("%s=%s\n"):format(setting.name, setting.value)
  end
  return current.epoch > 0 and table.concat(lines) or nil, tostring(current)
end

--- Asserts that all live members report the same group settings and have applied them.
--- Returns those settings.
function settings_group.assert_consistent(g)
  local alive = settings_group.alive(g)
  local first, whole = table_of(g[alive[1]])
  for _, name in ipairs(alive) do
    local rows, text = table_of(g[name])
    assert(text == whole, ("%s: %s\n%s: %s"):format(alive[1], whole, name, text))
    for layer, attr, value in (rows or ""):gmatch "([%w_]+)%.([%w_]+)=([^\n]*)\n" do
      local actual = g[name].stack[layer][attr]
      actual = type(actual) == "boolean" and (actual and "on" or "off") or tostring(actual)
      assert(actual == value,
        ("%s.%s is %s at %s, but the group setting is %s"):format(layer, attr, actual, name, value))
    end
  end
  assert(#g.sim:violations() == 0, table.concat(g.sim:violations(), "\n"))
  return first
end

--- Makes each member send `count` numbered multicasts, and as many unicasts to the next member,
--- one of each per `interval`. Check the outcome with assert_delivered.
function settings_group.traffic(g, count, interval)
  g.traffic = { count = count, unicasts = {} }
  for index, name in ipairs(g.names) do
    local neighbor = g.names[index % #g.names + 1]
    g.sim:spawn(function()
      for n = 1, count do
        if g.gone[name] or not g[name]:is_open() then return end
        g[name]:send(("%s all %d"):format(name, n))
        if not g.gone[neighbor] then
          local ok = g[name]:send(("%s one %d"):format(name, n), { to = neighbor })
          if not ok then return end -- The destination has left.
        end
        neap.sleep(interval)
      end
    end)
  end
end

--- Asserts that live members received the traffic in order and without duplicates, including
--- every multicast from a live member.
function settings_group.assert_delivered(g)
  for _, name in ipairs(settings_group.alive(g)) do
    local last = {}
    for _, body in ipairs(g.bodies[name]) do
      local stream, n = body:match "^(%w+ %w+) (%d+)$"
      n = tonumber(n)
      assert(n == (last[stream] or 0) + 1,
        ("%s received %s after %s"):format(name, body, tostring(last[stream])))
      last[stream] = n
    end
    for _, other in ipairs(settings_group.alive(g)) do
      assert((last[other .. " all"] or 0) == g.traffic.count,
        ("%s received only %s multicasts from %s"):format(name, tostring(last[other .. " all"]),
        other))
    end
  end
  assert(#g.sim:violations() == 0, table.concat(g.sim:violations(), "\n"))
end

return settings_group
