-- join: why has a member no view, or one without the others?

local Answer = require "neap.why.answer"
local Scene = require "neap.why.snapshot"
local keys = require "neap.base.keys"
local member = require "neap.why.member"

local join = {}

-- Packets that a transport dropped because they were none of its group's.
local STRANGE = { bad_cluster = "of another group on the same port",
  bad_version = "of another version", bad_header = "with headers that no layer here knows" }
local ORDER = { "bad_cluster", "bad_version", "bad_header" }

local function strange(scene, channel, answer)
  for _, name in ipairs(ORDER) do
    local count = scene:number(channel, "udp", name)
    if count > 0 then
      answer:add("%s has dropped %d packet%s %s (udp.%s)", channel.name, count,
        count == 1 and "" or "s", STRANGE[name], name)
    end
  end
end

local function searches(scene, channel, answer)
  if not scene:layer(channel, "ping") then return end
  answer:add("ping has asked %d times and was answered %d times",
    scene:number(channel, "ping", "requests_sent"),
    scene:number(channel, "ping", "responses_received"))
end

local function same_place(scene, a, b)
  return scene:read(a, "udp", "group") == scene:read(b, "udp", "group")
end

-- Groups of other names at its place: neither hears the other.
local function strangers(scene, channel, answer)
  local clusters, names = {}, {}
  for _, other in ipairs(scene.channels) do
    local cluster = other.cluster
    if cluster ~= channel.cluster and same_place(scene, channel, other) then
      if not names[cluster] then
        names[cluster] = {}
        clusters[#clusters + 1] = cluster
      end
      table.insert(names[cluster], other.name)
      answer:held_by(other.name)
    end
  end
  for _, cluster in ipairs(clusters) do
    local list = names[cluster]
    answer:add("%s %s at the same place in another group, %q: neither hears the other",
      Scene.names(list), #list == 1 and "is" or "are", cluster)
    strange(scene, scene:member(list[1], cluster), answer)
    answer:attempt(("join %q there, if they belong together; else give one group a udp.group of "
      .. "its own"):format(cluster))
  end
end

-- Members of its own group that it has not found: in a simulation they are all to be seen.
local function unmet(scene, channel, answer)
  for _, other in ipairs(scene.channels) do
    if other ~= channel and other.cluster == channel.cluster then
      answer:held_by(other.name)
      if not same_place(scene, channel, other) then
        answer:add("%s is in the same group at another place, %s", other.name,
          tostring(scene:read(other, "udp", "group")))
        answer:attempt "give both the same udp.group"
      end
      answer:found(member.findings(scene, channel, other.name))
    end
  end
end

local function sentence_of(scene, channel)
  local view = channel:view()
  local doing = scene:inspect(channel, "gms", "status")
  if not view then return ("%s has not joined: %s"):format(channel.name, doing) end
  if #view.members == 1 then return ("%s is alone: %s"):format(channel.name, doing) end
  return ("%s is a member of view %s { %s }"):format(channel.name, view.id,
    table.concat(view.members, " "))
end

-- Does it lack somebody of its group who can be seen?
local function lacks(scene, channel)
  local view, list = channel:view(), {}
  local known = keys.set(view and view.members or {})
  for _, other in ipairs(scene.channels) do
    if other ~= channel and other.cluster == channel.cluster and not known[other.name] then
      list[#list + 1] = other.name
    end
  end
  return list
end

-- Has it what it wanted?
function join.is_in(scene, channel)
  if not scene:layer(channel, "gms") then return true end
  local view = channel:view()
  return view ~= nil and #lacks(scene, channel) == 0 and (#view.members > 1 or #scene.channels == 1)
end

function join.explain(scene, channel)
  if not scene:layer(channel, "gms") then
    return Answer.new(("the stack of %s has no membership (no layer gms): nobody joins, and who is "
      .. "there is heard"):format(channel.name), false)
  end
  local answer = Answer.new(sentence_of(scene, channel), not join.is_in(scene, channel))
  local place = scene:read(channel, "udp", "group")
  local inside, missing = Scene.inside(channel), lacks(scene, channel)
  if inside.failure then
    answer:add("it was told: %s, %s", inside.failure[1], inside.failure[2])
  end
  if not answer.stuck then return answer end
  if place then answer:add("%s is in group %q, at %s", channel.name, channel.cluster, place) end
  if channel:view() and #missing > 0 then answer:add("not with %s", Scene.names(missing)) end
  answer:found(member.inside(scene, channel))
  if scene:fate(channel.name) then answer:found(member.findings(scene, channel, channel.name)) end
  strangers(scene, channel, answer)
  unmet(scene, channel, answer)
  searches(scene, channel, answer)
  strange(scene, channel, answer)
  if not scene.sim and #answer.try == 0 then
    answer:attempt "is the group's name the same everywhere, and udp.group; is a firewall between?"
    answer:attempt "set udp.bind_addr to an address that members on other hosts can reach"
  end
  return answer
end

return join
