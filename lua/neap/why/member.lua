-- member: what holds up one member, as far as it can be seen from another.
--
-- Findings, the plainest first: { text =, try =, afar = true where nothing is wrong for sure }.
-- In a simulation the truth about a member is looked at (paused, killed, cut off, a callback that
-- does not return); of a live one only what the asking member knows itself.

local Scene = require "neap.why.snapshot"
local quantity = require "neap.base.quantity"
local format_arguments = require("neap.base.format").arguments

local member = {}

local time, set_to = Scene.time, Scene.set_to
local CALLBACK_LONG = 100e6 -- ns; a callback that takes less is at work, not stuck
local LOSS_MUCH = 0.3 -- of the packets: repairs come, and late
local SLACK = 1.2 -- of the time that detection takes at most

local function add(list, try, format, ...)
  list[#list + 1] = { text = format:format(...), try = try }
end

-- ---- how it is watched --------------------------------------------------------------------------

-- "last heard 1.0 s ago, fd_all suspects at 40 s", or nil where nobody watches.
function member.heard(scene, from, name)
  local age, suspected = scene:heard(from, name)
  if not age then return end
  local limit = set_to(scene:read(from, "fd_all", "timeout"))
  if suspected then return ("last heard %s ago, suspected (fd_all.timeout %s)"):format(time(age),
    limit) end
  return ("last heard %s ago, fd_all suspects at %s"):format(time(age), limit)
end

function member.in_view(channel, name)
  local view = channel:view()
  for _, other in ipairs(view and view.members or {}) do
    if other == name then return true end
  end
  return false
end

-- Until when a silent member is put out, at most: "50s"; nil where nobody watches.
local function detection(scene, from)
  local timeout = scene:number(from, "fd_all", "timeout")
  if timeout == 0 then return end
  local pace = math.min(scene:number(from, "fd_all", "interval"), timeout / 4)
  local all = timeout + pace + 2 * scene:number(from, "verify_suspect", "timeout")
  return tostring(quantity.time(math.ceil(all * SLACK / 1e9) * 1e9))
end

-- ---- what was done to it ------------------------------------------------------------------------

local function fate(scene, list, from, name)
  local what = scene:fate(name)
  if what == "paused" then
    add(list, ("sim:resume %q"):format(name), "%s is paused: its packets and its timers wait", name)
  elseif what == "killed" and not member.in_view(from, name) then
    add(list, ("join %q"):format(name), "%s was killed", name)
  elseif what == "killed" then
    local out = detection(scene, from)
    add(list, out and ("sim:run %q (by then it is put out)"):format(out),
      "%s was killed, and %s has not put it out so far", name, from.name)
  end
  return what
end

local function ways(scene, list, from, name)
  local there, back = scene:is_cut(from.name, name), scene:is_cut(name, from.name)
  if there and back then
    add(list, "sim:heal()", "%s and %s are cut off from each other", from.name, name)
  elseif there then
    add(list, "sim:heal()", "the way from %s to %s is cut: %s hears nothing from it", from.name,
      name, name)
  elseif back then
    add(list, "sim:heal()", "the way from %s to %s is cut: what %s answers is lost", name,
      from.name, name)
  end
  for _, ends in ipairs { { from.name, name }, { name, from.name } } do
    local loss = scene:loss(ends[1], ends[2])
    if loss >= LOSS_MUCH then
      add(list, ("sim:set { from = %q, to = %q, loss = 0 }"):format(ends[1], ends[2]),
        "from %s to %s %.0f %% of the packets get lost", ends[1], ends[2], loss * 100)
    end
    for _, rule in ipairs(scene:rules(ends[1], ends[2])) do
      add(list, ("sim:clear(%d)"):format(rule.id),
        "rule %d of the network, %s { %s }, has hit %s", rule.id, rule.what,
        format_arguments(rule.given), rule.hits == 1 and "once" or rule.hits .. " times")
    end
  end
end

-- ---- what its application does ------------------------------------------------------------------

-- Files of neap's own lie in the folder above this one.
local OURS = debug.getinfo(1, "S").source:match "^(.*/)why/[^/]*$" or "@neap/"

-- Where a callback waits: the first place that is the user's.
local function place_of(co)
  for level = 0, 20 do
    local info = debug.getinfo(co, level, "Sl")
    if not info then return end
    if info.what ~= "C" and info.source:sub(1, #OURS) ~= OURS then
      return ("%s:%d"):format(info.short_src, info.currentline)
    end
  end
end

-- Callbacks that have not returned: { sender, seqno, since, place }.
function member.callbacks(channel)
  local receiving, list = Scene.inside(channel).dispatcher, {}
  for slot = 0, receiving.top do
    local worker = receiving.workers[slot]
    local box = worker and worker.busy and worker.box
    if box and box.m ~= nil then
      list[#list + 1] = { sender = box.from, seqno = box.seqno, to = box.to, since = worker.since,
        place = place_of(worker.co) }
    end
  end
  return list
end

local function message_name(callback)
  if not callback.seqno then return "a message of " .. callback.sender end
  return ("%s#%s%s"):format(callback.sender, tostring(callback.seqno), callback.to and " to "
    .. callback.to or "")
end

local function callbacks(scene, list, channel)
  for _, callback in ipairs(member.callbacks(channel)) do
    local age = scene.world:now() - callback.since
    if age >= CALLBACK_LONG then
      add(list, ("let the callback of %s return; what waits belongs into neap.spawn"):format(
        channel.name), "a callback of %s has %s and has not returned for %s%s", channel.name,
        message_name(callback), time(age), callback.place and ", it waits at " .. callback.place
        or "")
    end
  end
end

local function deaf(scene, list, channel)
  local handlers = Scene.inside(channel).handlers
  if handlers.message or handlers.batch then return end
  local count, bytes = 0, 0
  for _, inbox in ipairs(scene:inboxes(channel)) do
    count, bytes = count + inbox.count, bytes + inbox.bytes
  end
  if count == 0 then return end
  add(list, ("%s:on(\"message\", f)"):format(channel.name),
    "nothing takes messages at %s: %d wait for a handler (%s)", channel.name, count,
    tostring(quantity.size(bytes)))
end

-- ---- what its layers do -------------------------------------------------------------------------

-- Layers written in Lua that keep messages.
local function holding(list, channel)
  for _, layer in ipairs(Scene.instances(channel)) do
    local held = layer.instance.held
    if #held > 0 then
      local first = held[1]
      add(list, ("trace { member = %q, layer = %q }"):format(channel.name, layer.name),
        "layer %s of %s holds %d message%s, the first is of %s", layer.name, channel.name, #held,
        #held == 1 and "" or "s",
        (first.seqno or 0) == 0 and first.from -- No reliable layer below has numbered it.
          or message_name { sender = first.from, seqno = first.seqno, to = first.to })
    end
  end
end

local function barrier(scene, list, channel)
  if not scene:read(channel, "barrier", "closed") then return end
  add(list, ("%s.%s:open()"):format(channel.name, scene:layer(channel, "barrier")),
    "the barrier of %s is closed: %d messages wait", channel.name,
    scene:number(channel, "barrier", "buffered"))
end

-- How far `channel` is with the multicasts of `sender`, which has sent up to `last`.
local function stream(list, scene, channel, sender, last)
  local row = scene:stream(channel, sender)
  if not row then
    add(list, nil, "%s does not know the stream of %s", channel.name, sender)
  elseif row.unrecoverable then
    add(list, ("%s:close(), and join it again"):format(channel.name),
      "%s lacks %s#%d, which nobody has any more, and asks no longer", channel.name, sender,
      row.received + 1)
  elseif row.received < last or row.missing > 0 then
    add(list, nil, "%s has %s of %s#%d%s", channel.name, row.received > 0 and "#" .. row.received
      or "nothing", sender, last, row.missing > 0 and (", and lacks %d before that"):format(row.missing)
      or "")
  elseif row.applied < last then
    add(list, nil, "%s has received %s#%d, and is done with #%d", channel.name, sender,
      row.received, row.applied)
  end
end

local function views(list, from, channel)
  local mine, its = from:view(), channel:view()
  if not its then
    add(list, nil, "%s has no view yet", channel.name)
  elseif mine and mine.id ~= its.id then
    add(list, nil, "%s is in view %s { %s }, %s in view %s { %s }", from.name, mine.id,
      table.concat(mine.members, " "), channel.name, its.id, table.concat(its.members, " "))
  end
end

-- ---- all of it ----------------------------------------------------------------------------------

-- A stack whose layer in Lua raised stands still.
local function broken(list, channel)
  local text = Scene.inside(channel).layer_error
  if not text then return false end
  local layer = text:match "^layer (%S+) stopped"
  add(list, layer and ("mend %s, close %s and join it again"):format(layer, channel.name),
    "the stack of %s stands still: %s", channel.name, text:match "^[^\n]*")
  return true
end

-- What a member does to what it got: callbacks, handlers, layers that keep messages.
function member.inside(scene, channel)
  local list = {}
  if broken(list, channel) then return list end
  callbacks(scene, list, channel)
  deaf(scene, list, channel)
  barrier(scene, list, channel)
  holding(list, channel)
  return list
end

-- What only the asking member knows of one that is elsewhere.
local function from_afar(scene, list, from, name)
  local heard = member.heard(scene, from, name)
  if heard then add(list, nil, "%s: %s", name, heard) end
  for _, line in ipairs(scene:inspect(from, "gms", "decisions")) do
    if line.member == name then add(list, nil, "decided: %s", line) end
  end
  add(list, ("on(%q, \"why\"), or neap repl --attach where it runs"):format(name),
    "what %s does is not seen from here", name)
  list[#list].afar = true
end

-- What holds up `name`, seen from `from`.  last: the seqno of from's stream that it should have.
function member.findings(scene, from, name, last)
  local list = {}
  local what = fate(scene, list, from, name)
  if name ~= from.name then ways(scene, list, from, name) end
  if what == "killed" then return list end
  local channel = name == from.name and from:is_open() and from
    or scene:member(name, from.cluster)
  if not channel and scene.sim then
    add(list, nil, "%s has closed its channel, or never opened one", name)
  elseif not channel then
    from_afar(scene, list, from, name)
  else
    for _, finding in ipairs(member.inside(scene, channel)) do list[#list + 1] = finding end
    if last then stream(list, scene, channel, from.name, last) end
    if channel ~= from then views(list, from, channel) end
  end
  return list
end

-- Does one of them say that something is wrong, rather than how far things are?
function member.are_wrong(findings)
  for _, finding in ipairs(findings) do
    if finding.try and not finding.afar then return true end
  end
  return false
end

-- Names of a channel's group that can be seen, or that it believes in: each once, in order.
function member.others(scene, channel)
  local list, seen = {}, { [channel.name] = true }
  local function learn(name)
    if not seen[name] then list[#list + 1] = name end
    seen[name] = true
  end
  local view = channel:view()
  for _, name in ipairs(view and view.members or {}) do learn(name) end
  for _, other in ipairs(scene.channels) do
    if other.cluster == channel.cluster then learn(other.name) end
  end
  return list
end

return member
