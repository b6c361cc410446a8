-- Sample input for the `examples` command, by topic. The samples assume the default members ann,
-- bob and cho. The specs run all of them.

local examples = {}

-- Each entry is { topic, description, input lines }.
local EXAMPLES = {
  { "send", "send a multicast, a unicast and a synchronous multicast", {
    'ann:send "hello"',
    'ann:send("psst", { to = "bob" })',
    'ann:send("now", { rsvp = "delivery", timeout = "2s" })',
    'run "100ms"' } },
  { "loss", "drop a message and watch its retransmission", {
    'drop { from = "ann", to = "cho", layer = "nakack", type = "msg", times = 1 }',
    'for i = 1, 5 do ann:send(i) end',
    'run "100ms"',
    'ladder { layer = "nakack" }',
    'cho.nakack:windows "ann"' } },
  { "partition", "split the group, then heal the network so that it merges", {
    'partition({ "ann" }, { "bob", "cho" })',
    'run "60s"',
    'members()',
    'heal()',
    'run "30s"' } },
  { "crash", "crash a member and wait until the others exclude it", {
    'kill "bob"',
    'run "1s"',
    'view(ann)' } },
  { "toggle", "switch retransmission from NAK to ACK mode and back", {
    'ann.stack:set({ nakack = { retransmission = "ack" } }, { all = true })',
    'run "100ms"',
    'bob.nakack.retransmission',
    'undo()',
    'run "100ms"' } },
  { "slow", "add latency and packet loss to one link", {
    'sim:set { from = "ann", to = "bob", latency = "50ms", loss = 0.1 }',
    'for i = 1, 10 do ann:send(i) end',
    'run "1s"',
    'bob.nakack' } },
  { "change", "change parameters at run time and undo the last change", {
    'ann.stable.interval = "5s"',
    'ann.stack:set { stable = { interval = "2s" }, fd_all = { timeout = "10s" } }',
    'ann.stack:journal()',
    'undo()' } },
  { "pause", "suspend one member while the others keep running", {
    'pause "bob"',
    'ann:send "bob receives this after resuming"',
    'run "100ms"',
    'resume "bob"',
    'run "1s"' } },
}

local function format_example(example)
  return ("-- %s: %s\n%s"):format(example[1], example[2], table.concat(example[3], "\n"))
end

--- Lists the topics of the REPL command `examples`.
---@return table[] topics pairs of name and description
function examples.topics()
  local list = {}
  for index, example in ipairs(EXAMPLES) do list[index] = { example[1], example[2] } end
  return list
end

--- Returns the example whose topic is `name`, or else all examples whose code mentions `name`.
---@param name string a topic or identifier
---@return string|nil text nil if no example matches
function examples.text(name)
  local found = {}
  for _, example in ipairs(EXAMPLES) do
    if example[1] == name then return format_example(example) end
    if name:match "^[%w_]+$" and
      table.concat(example[3], "\n"):find("%f[%w_]" .. name .. "%f[^%w_]") then
      found[#found + 1] = format_example(example)
    end
  end
  return found[1] and table.concat(found, "\n\n")
end

--- Returns all examples, for the specs.
---@return table[] examples each is { topic, description, input lines }
function examples.all() return EXAMPLES end

return examples
