-- Describes what a member's discovery layer has tried, and what has failed.

local discovery = {}

local MAX_LISTED_HOSTS = 8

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

local function seed_hosts(snapshot, channel)
  return snapshot:inspect(channel, snapshot:transport(channel), "list_seed_hosts")
end

--- Returns true if no other host with seeds has answered, and one has done worse than to refuse.
function discovery.has_fault(snapshot, channel)
  local first = seed_hosts(snapshot, channel)[1]
  return first ~= nil and first.advice ~= nil
end

--- Adds what became of the packets to each other host that has seeds.
function discovery.add_hosts(answer, snapshot, channel)
  local hosts = seed_hosts(snapshot, channel)
  for index = 1, math.min(#hosts, MAX_LISTED_HOSTS) do
    answer:add("seed %s", hosts[index].text)
    if hosts[index].advice then answer:suggest("%s", hosts[index].advice) end
  end
  if #hosts > MAX_LISTED_HOSTS then
    answer:add("%d more hosts have seeds (%s:list_seed_hosts)", #hosts - MAX_LISTED_HOSTS,
      snapshot:transport(channel))
  end
end

local function add_seeds(answer, snapshot, channel, class)
  if snapshot:transport_status(channel).multicast then return end
  discovery.add_hosts(answer, snapshot, channel)
  if class == "mping" or seed_hosts(snapshot, channel)[1] then return end
  local has_seeds = snapshot:inspect(channel, snapshot:transport(channel), "list_seeds")[1]
  answer:add("%s has no seeds %s", class,
    has_seeds and "on other hosts" or "to send its requests to")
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
    local other_class = other.group == channel.group and layer_of(snapshot, other)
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
