-- Describes what a member's discovery layer has tried, and what has failed.

local discovery = {}

local MAX_LISTED_SEEDS = 8

-- The discovery layers, each with what to check if a transport without multicast finds no member.
local LAYERS = {
  { "ping", "replace ping with tcpping, dns_ping, file_ping or mping" },
  { "tcpping", "check that tcpping.initial_hosts has the host and port of a running member" },
  { "dns_ping", "check that dns_ping.dns_query resolves to a running member" },
  { "file_ping", "check that all members share the directory file_ping.location" },
  { "mping", "check that the network forwards IP multicast, and that mping.group is the same" },
}

-- Returns the class of the channel's discovery layer and its advice, or nothing.
local function layer_of(snapshot, channel)
  for _, layer in ipairs(LAYERS) do
    if snapshot:layer_name(channel, layer[1]) then return unpack(layer) end
  end
end

local function add_seeds(answer, snapshot, channel, class)
  local transport = snapshot:transport(channel)
  if transport == "udp" and snapshot:read(channel, "udp", "multicast") then return end
  local seeds = snapshot:inspect(channel, transport, "list_seeds")
  local listed = table.concat(seeds, ", ", 1, math.min(#seeds, MAX_LISTED_SEEDS))
  if #seeds > MAX_LISTED_SEEDS then
    answer:add("seeds tried: %s and %d more (%s:list_seeds)", listed, #seeds - MAX_LISTED_SEEDS,
      transport)
  elseif #seeds > 0 then
    answer:add("seeds tried: %s", listed)
  elseif class ~= "mping" then
    answer:add("%s has no seeds to send its requests to", class)
  end
end

--- Adds the names and files that the discovery layer could not use.
function discovery.add_problems(answer, snapshot, channel)
  local class = layer_of(snapshot, channel)
  for _, problem in ipairs(class and snapshot:inspect(channel, class, "status").problems or {}) do
    answer:add("%s: %s", class, problem)
  end
end

--- Adds the requests, seeds and problems of the discovery layer, if the channel has one.
function discovery.explain(answer, snapshot, channel)
  local class = layer_of(snapshot, channel)
  if not class then return end
  answer:add("discovery requests sent: %d, responses received: %d",
    snapshot:number(channel, class, "requests_sent"),
    snapshot:number(channel, class, "responses_received"))
  if snapshot:inspect(channel, class, "status").awaiting_seeds then
    answer:add("%s is still looking up its seeds", class)
  end
  add_seeds(answer, snapshot, channel, class)
  discovery.add_problems(answer, snapshot, channel)
  for _, other in ipairs(snapshot.channels) do
    local other_class = other.cluster == channel.cluster and layer_of(snapshot, other)
    if other_class and other_class ~= class then
      answer:add("%s uses %s, but %s uses %s", other.name, other_class, channel.name, class)
      answer:suggest "use the same discovery layer at all members"
    end
  end
end

--- Suggests what to check if a member without IP multicast in its transport finds no others.
function discovery.suggest(answer, snapshot, channel)
  local _, advice = layer_of(snapshot, channel)
  if advice then answer:suggest("%s", advice) end
end

return discovery
