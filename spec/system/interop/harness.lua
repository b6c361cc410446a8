-- Clusters of JGroups and Neap members. Each member is a process in its own network namespace.
--
--     local interop = require "system.interop.harness"
--
--     interop.each("messages", function(setting)      -- A `describe` per configuration and role.
--       local cluster
--       lazy_setup(function() cluster = interop.cluster(setting):form() end)
--       lazy_teardown(function() if cluster then cluster:close() end end)
--
--       it("survive loss", function()
--         cluster.net:lose(0.15)                      -- See support/netns.lua for other faults.
--         cluster:await_delivery(cluster.n1:send { count = 300, size = 1000 })
--         cluster.net:heal()
--         cluster:assert_no_strays()
--       end)
--     end)
--
-- `make interop` runs every block of `each` as a process of its own, many at a time. The cases of
-- a block run in order, and can share a cluster. Those tagged #short also run in CI. To run a part:
--
--     NEAP_CONFIGS="udp tcp" NEAP_ROLES=joiner NEAP_VERSIONS=5.5.9 busted FILE
--
-- Members are named after their hosts: j1, j2 and j3 run JGroups, n1 and n2 run Neap. Both kinds
-- obey the same commands; see members/. Their output is kept in build/interop/members/.
-- Times are in seconds, on the clock of interop.now. Waits raise an error when they time out.

local build = require "support.build"
local busted = require "busted"
local jgroups = require "support.jgroups"
local json = require "dkjson"
local netns = require "support.netns"

local interop = { now = netns.now }

-- The Neap stack for each XML file of JGroups.
local STACKS = { udp = "jgroups_udp", ["udp-new"] = "jgroups_udp_new", tcp = "jgroups_tcp" }
local CONFIGS = { "udp", "udp-new", "tcp" }
-- "udp-old" is udp.xml with these protocols instead, and runs only in the blocks that name it.
-- Its Neap stack is imported. The long verification leaves time to resume a paused member.
local ALL_CONFIGS = { "udp", "udp-new", "tcp", "udp-old" }
local OLD_DETECTORS = { FD_SOCK2 = "<FD_SOCK/>", FD_ALL3 = '<FD_ALL timeout="10s" interval="2s"/>',
  VERIFY_SUSPECT2 = '<VERIFY_SUSPECT timeout="4s"/>' }
local ROLES = { "joiner", "coordinator" }
local HOSTS = { "j1", "j2", "j3", "n1", "n2" }

local JAVA = "java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Xshare:auto -XX:-UsePerfData -Xmx256m"
  .. " -Dstdin.encoding=UTF-8"
local PATIENCE = 60 -- For things that take a moment, unless the machine is overloaded.
local JOIN_ATTEMPTS = 3
local POLL_SECONDS = 0.05
local REPORTED_LINES = 12 -- Per member, in the message of a failed wait.

local function write_file(path, text)
  local file = assert(io.open(path, "w"))
  file:write(text)
  file:close()
  return path
end

local function index_of(list, wanted)
  for index, value in ipairs(list) do if value == wanted then return index end end
end

-- ---- Settings -----------------------------------------------------------------------------------

-- Returns the values in `list` that an environment variable selects; all if it is empty.
local function selected(list, variable, known)
  local wanted, result = {}, {}
  for word in (os.getenv(variable) or ""):gmatch "[^%s,]+" do
    if not index_of(known, word) then
      error(("%s: '%s' is not one of %s"):format(variable, word, table.concat(known, ", ")), 0)
    end
    wanted[#wanted + 1] = word
  end
  for _, value in ipairs(list) do
    if #wanted == 0 or index_of(wanted, value) then result[#result + 1] = value end
  end
  return result
end

--- Defines a block of specs for each combination of configuration, role of Neap and version.
---@param options? table lists that replace the defaults: `configs` ("udp", "udp-new", "tcp"),
---  `roles` ("joiner", "coordinator") and `versions` (the newest of jgroups.VERSIONS)
---@param body function gets the setting: `config`, `role`, `version`, `xml` (as in "udp.xml") and
---  `stack` (the name of the matching Neap stack)
function interop.each(title, options, body)
  if not body then options, body = {}, options end
  local versions = options.versions or { jgroups.VERSIONS[1] }
  for _, version in ipairs(selected(versions, "NEAP_VERSIONS", jgroups.VERSIONS)) do
    for _, config in ipairs(selected(options.configs or CONFIGS, "NEAP_CONFIGS", ALL_CONFIGS)) do
      for _, role in ipairs(selected(options.roles or ROLES, "NEAP_ROLES", ROLES)) do
        local setting = { config = config, role = role, version = version, xml = config .. ".xml",
          stack = STACKS[config], title = title:gsub(" #%a+", "") }
        busted.describe(("%s [%s %s %s]"):format(title, version, config, role),
          function() body(setting) end)
      end
    end
  end
end

--- Adds a measurement, such as "2.1 s", to the result that `make interop` prints for this case.
function interop.note(format, ...) print("# note: " .. format:format(...)) end

local function class_path(version)
  return assert(jgroups.compile(version, "spec/system/interop/members/InteropMember.java"))
end

--- Returns the path of a copy of the setting's XML file. The files that it includes are beside it.
function interop.xml_path(setting)
  class_path(setting.version)
  return jgroups.xml_path(setting.version, setting.xml)
end

--- Values for the option `uuid` that sort before and after the address of every Neap member.
function interop.low_uuid(n) return ("10000000-0000-4000-8000-%012d"):format(n) end
function interop.high_uuid(n) return ("7f000000-0000-4000-8000-%012d"):format(n) end

-- ---- Members ------------------------------------------------------------------------------------

-- A member has `name`, `is_java`, `process` (see support/netns.lua), `address` once it has
-- connected, and `active` while it is connected and not killed.
local Member = {}
Member.__index = Member

-- Processes the complete lines that the member has written since the last call.
local function read_output(member)
  member.reader = member.reader or assert(io.open(member.process.log))
  member.reader:seek "cur" -- Clears the end-of-file condition.
  local text = member.partial .. member.reader:read "*a"
  local rest = text:match "^.*\n()" or 1
  member.partial = text:sub(rest)
  for line in text:sub(1, rest - 1):gmatch "[^\n]+" do
    local entry = line:find "^{" and json.decode(line) or { event = "output", text = line }
    if entry.reply then
      member.replies[entry.reply] = entry
    else
      entry.line = line
      table.insert(member.log, entry)
    end
  end
end

--- Returns the events of one kind, each with its `time`, optionally only those after `since`:
--- "view" (`number`, `members`, `merged`, `parts`), "suspect" (`peer`; before verification),
--- "failed" (`peer`; after verification), "warning" (`text`; for JGroups, what it logs as a warning
--- or error), "log" (`text`) and "request" (the handler of calls has started).
function Member:events(kind, since)
  read_output(self)
  local events = {}
  for _, entry in ipairs(self.log) do
    if entry.event == kind and (not since or entry.time > since) then
      events[#events + 1] = entry
    end
  end
  return events
end

--- Returns the latest "view" event, or nil.
function Member:view()
  local view = table.remove(self:events "view")
  -- JGroups gives the address of a member whose name it has not learned yet.
  for index, name in ipairs(view and view.members or {}) do
    view.members[index] = self.cluster.names[name] or name
  end
  return view
end

--- Sends a command without waiting.
---@param args? table values must not contain spaces; a member stands for its name
---@return function wait `wait(seconds)` returns the result, or nil and the member's error message
function Member:request(command, args)
  self.last_id = self.last_id + 1
  local id, words = self.last_id, { self.last_id, command }
  for key, value in pairs(args or {}) do
    value = type(value) == "table" and value.name or value
    if value then words[#words + 1] = key .. "=" .. tostring(value) end
  end
  self.input:write(table.concat(words, " "), "\n")
  self.input:flush()
  return function(seconds)
    local reply = self.cluster:await(seconds or PATIENCE, function()
      local is_running = self.process:is_running()
      read_output(self)
      if self.replies[id] or is_running then return self.replies[id] end
      error(("%s has exited\n%s"):format(self.name, self.cluster:report()), 0)
    end, ("%s did not finish `%s`"):format(self.name, table.concat(words, " ", 2)))
    if reply.error then return nil, ("%s: %s: %s"):format(self.name, command, reply.error) end
    return reply.result == nil or reply.result
  end
end

--- Runs a command and returns its result. Raises an error if it fails.
function Member:call(command, args, seconds)
  local result, problem = self:request(command, args)(seconds)
  if problem then error(problem, 2) end
  return result
end

--- Joins the cluster. A member that has left can connect again.
---@return table|nil self
---@return string? problem
function Member:try_connect()
  local result, problem = self:request("connect", { config = self.config, uuid = self.options.uuid,
    extended = self.options.extended, fork = self.options.fork,
    view_delay_ms = self.options.view_delay_ms, metadata = self.options.metadata,
    alias = self.options.alias, cluster = self.options.cluster or "interop" })(2 * PATIENCE)
  if not result then return nil, problem end
  self.address, self.active = result.address, true
  self.cluster.names[self.address] = self.name
  return self
end

--- Like try_connect, but raises an error.
function Member:connect() return (assert(self:try_connect())) end

--- Leaves gracefully. The process keeps running.
function Member:leave()
  self.active = false
  return self:call "leave"
end

--- Sends SIGKILL, SIGSTOP or SIGCONT.
function Member:kill()
  self.active = false
  self.process:kill()
end
function Member:pause() self.process:pause() end
function Member:resume() self.process:resume() end

local Stream = {}
Stream.__index = Stream

--- Waits until all messages are sent.
---@return table|nil result `sent`, `seconds`, and `longest`: the duration of the slowest send
---@return string? problem
function Stream:wait(seconds) return self.wait_for_reply(seconds) end

--- Ends the stream early.
function Stream:stop()
  self.sender:call("stop", { stream = self.id })
  return self
end

--- Starts to send a stream of numbered messages, as fast as possible unless `interval_ms` is set.
---@param options? table `count` (default 1; math.huge: until Stream:stop), `size` (default 100, at
---  least 7), `to` (a member; default all), `interval_ms`, `oob`, `rsvp`, and for JGroups `object`,
---  which sends each byte array in an ObjectMessage, and `forked`, which uses the fork channel
---@return table stream
function Member:send(options)
  local cluster, args = self.cluster, { size = 100 }
  for key, value in pairs(options or {}) do args[key] = value end
  cluster.last_stream = cluster.last_stream + 1
  args.stream, args.count = cluster.last_stream, math.min(args.count or 1, 2 ^ 30)
  return setmetatable({ id = args.stream, sender = self, options = args,
    wait_for_reply = self:request("send", args) }, Stream)
end

--- Returns what the member has delivered of a stream: `count` (of different messages), `first` and
--- `highest` (numbers), `smallest` and `largest` (sizes), and how many were `oob`, `duplicates`,
--- `corrupt` or `reordered` (not the successor of the highest).
function Member:received(stream) return self:call("received", { stream = stream.id }) end

--- Returns the `count` of delivered messages that belong to no stream, and describes the `first`.
function Member:strays() return self:call "strays" end

--- Sets what the member answers to state requests.
---@param options table `size` of the filler in bytes, or `empty` or `fail`
function Member:provide_state(options) self:call("provide_state", options) end

--- Fetches the state. Afterwards, Member:received includes the multicasts that the state covers.
---@param options? table `from` (a member), `timeout_ms`
---@return table|nil result `size` of the filler and whether it is `intact`, or `empty`
---@return string? problem
function Member:get_state(options)
  options = options or {}
  local timeout_ms = options.timeout_ms or PATIENCE * 1000
  return self:request("get_state", { from = options.from, timeout_ms = timeout_ms })(
    timeout_ms / 1000 + PATIENCE)
end

--- Returns an attribute of a layer, as in `n1:get("nakack", "sent")`, or the result of an operation
--- without parameters. For JGroups, `name` is a field or a method, as in `j1:get("STABLE", "gc")`.
function Member:get(layer, name) return self:call("get", { layer = layer, name = name }) end

-- ---- Clusters -----------------------------------------------------------------------------------

-- A cluster has `setting`, `net` (see support/netns.lua), and the latest member of each name.
local Cluster = {}
Cluster.__index = Cluster

-- Writes the XML file of "udp-old" and its stack to the cluster's directory. Returns their paths.
local function derive_old_config(cluster)
  local dir, version = cluster.net.dir, cluster.setting.version
  local xml, stack = dir .. "/udp-old.xml", dir .. "/udp-old.lua"
  local original = build.read(jgroups.xml_path(version, "udp.xml"))
  write_file(xml, (original:gsub("<([%w_]+)[^>]*>", OLD_DETECTORS)))
  write_file(dir .. "/udp-default.xml", build.read(jgroups.xml_path(version, "udp-default.xml")))
  local text, code =
    build.run(("%s import --jgroups %s %s >%s"):format(build.neap, version, xml, stack))
  assert(code == 0, text)
  return xml, stack
end

--- Creates the hosts, without starting a member. The caller closes the cluster.
---@param options? table defaults for the options of Cluster:start
function interop.cluster(setting, options)
  local cluster = setmetatable({ setting = setting, options = options or {}, started = {},
    names = {}, -- By address.
    last_stream = 0, class_path = class_path(setting.version), net = netns.new(HOSTS) }, Cluster)
  local hosts = {}
  for index, host in ipairs(HOSTS) do
    cluster.net:run(host, "ip route add 224.0.0.0/4 dev eth0")
    hosts[index] = cluster.net:address(host) .. "[7800]"
  end
  cluster.initial_hosts = table.concat(hosts, ",")
  if setting.config == "udp-old" then cluster.xml, cluster.stack = derive_old_config(cluster) end
  return cluster
end

--- Calls f(cluster) with a new cluster, and closes it even if f raises an error.
function interop.with(setting, options, f)
  if not f then options, f = {}, options end
  local cluster = interop.cluster(setting, options)
  local ok, problem = pcall(f, cluster)
  cluster:close()
  if not ok then error(problem, 0) end
end

local function java_command(cluster, name, options, prefix)
  local config = cluster.xml or cluster.setting.xml -- JGroups finds the latter in its jar.
  if options.xml then
    local original = build.read(cluster.xml or interop.xml_path(cluster.setting))
    local derived = options.xml(original)
    assert(derived ~= original, "the option xml has changed nothing")
    config = write_file(prefix .. ".xml", derived)
  end
  return ("%s -cp %s -Djava.net.preferIPv4Stack=true -Djgroups.bind_addr=%s "
    .. "-Djgroups.tcpping.initial_hosts=%s %s InteropMember %s"):format(JAVA, cluster.class_path,
    cluster.net:address(name), cluster.initial_hosts, options.java_options or "", name), config
end

local function neap_command(cluster, name, options, prefix)
  local config = options.stack or cluster.stack or cluster.setting.stack
  if options.edits then
    config = write_file(prefix .. ".lua",
      ('return extend(%q, { "A derived stack.", %s })'):format(config, options.edits))
  end
  return ("env NEAP_LOG=%s NEAP_INTERFACE=eth0 NEAP_HOSTS=%s NEAP_JGROUPS_VERSION=%s "
    .. "%s %s run spec/system/interop/members/member.lua %s"):format(options.log or "info",
    cluster.initial_hosts, cluster.setting.version, options.env or "", build.neap, name), config
end

--- Starts the process of a member, without connecting it.
---@param options? table For both kinds, `cluster` is the name of the group, and `alias` that of
---  the member in it. For JGroups, `uuid` is
---  the address, `xml` a function that derives a configuration from the text of the setting's file,
---  `java_options` more arguments for the JVM, `extended` selects an ExtendedUUID, `fork` adds a
---  fork channel, and `view_delay_ms` delays each view.
---  For Neap, `stack` is another name or path,
---  `edits` is Lua source for `extend`, such as 'before("frag", rsvp {})', `log` is NEAP_LOG, and
---  `env` sets more variables, as in "A=1 B=2". `metadata` is the join option, without spaces.
function Cluster:start(name, options)
  options = setmetatable(options or {}, { __index = self.options })
  local is_java = name:find "^j" ~= nil
  local prefix = ("%s/%d-%s"):format(self.net.dir, #self.started + 1, name)
  local command, config = (is_java and java_command or neap_command)(self, name, options, prefix)
  assert(select(2, build.run("mkfifo " .. prefix .. ".in")) == 0)
  self[name] = setmetatable({ cluster = self, name = name, is_java = is_java, options = options,
    config = config, log = {}, replies = {}, partial = "", last_id = 0,
    input = assert(io.open(prefix .. ".in", "r+")), -- Unlike "w", this does not wait for a reader.
    process = self.net:spawn(name, ("sh -fc 'exec %s <%s.in'"):format(command, prefix)) }, Member)
  table.insert(self.started, self[name])
  return self[name]
end

--- Connects a member, and waits until all active members have the same view, which it returns.
--- Discovery waits for one second. On a busy machine, a JVM that has just started needs longer to
--- ask or to answer, and the member founds a second group. It then gets further attempts.
function Cluster:admit(member)
  local is_first = #self:members() == 0
  member:connect()
  for _ = 2, JOIN_ATTEMPTS do
    if is_first or #member:view().members > 1 then break end
    interop.note("%s repeated its discovery", member.name)
    member:leave()
    member:connect()
  end
  return (self:await_view())
end

--- Starts and admits a member, and returns it.
function Cluster:join(name, options)
  self:admit(self:start(name, options))
  return self[name]
end

--- Joins members in order. The default is j1, j2 and n1, with n1 first if Neap is the coordinator.
--- Closes the cluster if that fails.
---@param names? string[]
---@param options? table the options of Cluster:start, by name
function Cluster:form(names, options)
  names = names or self.setting.role == "joiner" and { "j1", "j2", "n1" } or { "n1", "j1", "j2" }
  local ok, problem = pcall(function()
    for _, name in ipairs(names) do self:start(name, options and options[name]) end
    for _, name in ipairs(names) do self:admit(self[name]) end
    assert(table.concat(self[names[1]]:view().members, " ") == table.concat(names, " "),
      "the members have not joined in order")
  end)
  if ok then return self end
  self:close()
  error(problem, 0)
end

--- Returns the active members.
function Cluster:members()
  local members = {}
  for _, member in ipairs(self.started) do
    if member.active then members[#members + 1] = member end
  end
  return members
end

--- Returns the latest output of every member.
function Cluster:report()
  local lines = { ("at time %.3f:"):format(netns.now()) }
  for _, member in ipairs(self.started) do
    read_output(member)
    for index = math.max(1, #member.log - REPORTED_LINES + 1), #member.log do
      lines[#lines + 1] = member.name .. ": " .. member.log[index].line:sub(1, 300)
    end
    if not member.process:is_running() then lines[#lines + 1] = member.name .. " has exited" end
  end
  return table.concat(lines, "\n")
end

--- Polls until condition() returns a true value, and returns it. Otherwise raises `failure`, with
--- the second result of the condition.
function Cluster:await(seconds, condition, failure)
  local deadline = netns.now() + seconds
  while true do
    local is_late = netns.now() > deadline
    local result, detail = condition()
    if result then return result end
    if is_late then
      error(("%s within %g s%s\n%s"):format(failure, seconds, detail and ": " .. detail or "",
        self:report()), 0)
    end
    netns.sleep(POLL_SECONDS)
  end
end

--- Waits until the members have the same view, which consists of exactly them.
---@param members? table[] default: the active members
---@return table view as from Member:view
---@return number time when the last of them installed it
function Cluster:await_view(members, seconds)
  members = members or self:members()
  local names, time = {}, 0
  for index, member in ipairs(members) do names[index] = member.name end
  local function text(view) return view and view.number .. table.concat(view.members, " ") end
  return self:await(seconds or PATIENCE, function()
    local common = members[1]:view()
    if not common or #common.members ~= #members then return false end
    for _, member in ipairs(members) do
      local view = member:view()
      if text(view) ~= text(common) or not index_of(view.members, member.name) then return false end
      time = math.max(time, view.time)
    end
    return common
  end, "no common view of " .. table.concat(names, ", ")), time
end

--- Waits until a stream has been sent and delivered. Raises an error unless every message arrived
--- intact, exactly once, and in order if it is not OOB.
---@param options? table `at`: the receivers (default: the destination, or the active members),
---  `seconds` for each of sending and delivery, `late`: the receivers may lack a prefix
---@return table result as from Stream:wait
function Cluster:await_delivery(stream, options)
  options = options or {}
  local seconds, sent = options.seconds or PATIENCE, stream.options
  local result = assert(stream:wait(seconds))
  for _, member in ipairs(options.at or sent.to and { sent.to } or self:members()) do
    local what = ("%d messages from %s at %s"):format(result.sent, stream.sender.name, member.name)
    local got = self:await(seconds, function()
      local got = member:received(stream)
      local first = options.late and got.first or 1
      return got.count == result.sent - first + 1 and got, json.encode(got)
    end, "no delivery of " .. what)
    -- The sizes are 0 if the member has all the messages from a state.
    local has_size = got.largest == 0 or got.smallest == sent.size and got.largest == sent.size
    if got.duplicates + got.corrupt > 0 or got.reordered > 0 and not sent.oob or not has_size then
      error(("wrong delivery of %s: %s\n%s"):format(what, json.encode(got), self:report()), 2)
    end
  end
  return result
end

--- Checks that every active member can multicast, and unicast to each of the others.
---@param options? table for Member:send; `count` defaults to 20
function Cluster:exchange(options)
  local streams = {}
  for _, sender in ipairs(self:members()) do
    for _, to in ipairs(self:members()) do
      local args = { count = 20, to = to ~= sender and to or nil }
      for key, value in pairs(options or {}) do args[key] = value end
      streams[#streams + 1] = sender:send(args)
    end
  end
  for _, stream in ipairs(streams) do self:await_delivery(stream) end
end

--- Raises an error if an active member has delivered a message that no application sent.
function Cluster:assert_no_strays()
  for _, member in ipairs(self:members()) do
    local strays = member:strays()
    if strays.count > 0 then
      error(("%s has delivered %d stray messages:\n%s"):format(member.name, strays.count,
        table.concat(strays.first, "\n")), 2)
    end
  end
end

--- Raises an error if a member has had an event of this kind after the time `since`.
function Cluster:assert_no(kind, since)
  for _, member in ipairs(self.started) do
    local event = member:events(kind, since)[1]
    if event then error(("%s: %s\n%s"):format(member.name, event.line, self:report()), 2) end
  end
end

--- Drops all frames from and to a member for a time, and then removes all faults.
---@param during? function is called at the start of the outage
function Cluster:outage(member, seconds, during)
  self.net:cut { from = member.name }
  self.net:cut { to = member.name }
  if during then during() end
  netns.sleep(seconds)
  self.net:heal()
end

--- Kills the members, saves their output and removes the hosts. May be called more than once.
function Cluster:close()
  local setting = self.setting
  local dir = ("%s/interop/members/%s-%s-%s-%s"):format(build.dir,
    (setting.title or "cluster"):gsub("%W+", "-"), setting.version, setting.config, setting.role)
  if #self.started > 0 then
    build.run(("mkdir -p %s && cp %s/*.log %s"):format(dir, self.net.dir, dir))
  end
  for _, member in ipairs(self.started) do
    member.input:close()
    if member.reader then member.reader:close() end
  end
  self.started = {}
  self.net:close()
end

return interop
