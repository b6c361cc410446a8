-- Drops UDP datagrams on the bridge of a network from support/netns.lua, and verifies the loss.
--
-- The bridge runs the rules once for each port to which it forwards a frame, so the receivers of a
-- multicast lose it independently.

local loss = {}

local TOLERANCE = 0.5 -- Relative to the probability. Several standard deviations at 100 drops.

-- A frame that exceeds the MTU holds many datagrams (segmentation offload), which the rule would
-- count as one and drop together.
local RULES = [[nft 'flush ruleset; table bridge loss {
  counter seen {}; counter oversized {}; counter dropped {};
  chain forward {
    type filter hook forward priority 0;
    ip protocol != udp accept;
    ether type != ip accept;
    counter name seen;
    ip length > %d counter name oversized;
    numgen random mod 10000 < %.0f counter name dropped drop;
  };
}']]

--- Replaces the bridge's rules, and resets its counters.
function loss.start(net, probability)
  net:run(net.BRIDGE, RULES:format(net.mtu, probability * 10000))
end

--- Returns the fraction of the datagrams that the kernel has dropped since loss.start. Raises an
--- error if that is far from `probability`, or if they have not crossed the bridge singly.
function loss.check(net, probability)
  local counts = {}
  local text = net:run(net.BRIDGE, "nft list counters")
  for name, packets in text:gmatch "counter (%a+) {%s*packets (%d+)" do
    counts[name] = tonumber(packets)
  end
  if counts.oversized > 0 then
    error(("%d frames on the bridge were larger than the MTU"):format(counts.oversized), 0)
  end
  local expected = probability * counts.seen
  if counts.seen == 0 or math.abs(counts.dropped - expected) > TOLERANCE * expected then
    error(("the bridge dropped %d of %d datagrams, expected %g%%")
      :format(counts.dropped, counts.seen, 100 * probability), 0)
  end
  return counts.dropped / counts.seen
end

return loss
