-- The client side of `neap repl --attach [NAME]`.
--
-- The client only edits lines and prints output. Evaluation and completion happen in the target
-- process (server.lua). To find that process, the client connects to every socket in the user's
-- runtime directory and asks for the member names, unless it is given the path of a socket.
-- frames.lua describes the protocol.

local C = require "neap.base.cdef"
local Editor = require "neap.repl.editor"
local core = require "neap.core"
local errors = require "neap.base.errors"
local frames = require "neap.repl.frames"
local fs = require "neap.base.fs"
local input_history = require "neap.repl.input_history"
local keys = require "neap.base.keys"
local pager = require "neap.repl.pager"
local reader = require "neap.repl.reader"
local session = require "neap.repl.session"
local suggest = require "neap.base.suggest"

local client = {}

-- Time to wait for the server's hello. It exceeds the 2 s for which another client's code may block
-- the server by default.
local HELLO_TIMEOUT_MS = 3000
-- Once the wanted member has answered, time to wait for another process with the same member name.
local DUPLICATE_TIMEOUT_MS = 100
local HELLO_POLL_MS = 10
local COMPLETE_TIMEOUT_MS = 300 -- Wait for Tab completions. Short, because typing is blocked.
local INTERRUPT_TIMEOUT_MS = 500 -- Wait for the server to confirm Ctrl-C, or a detach.
local POLL_INTERVAL_MS = 100
local OTHER_SOCKETS_MAX = 10 -- Sockets of other directories that an error message lists.

-- ---- Connecting ---------------------------------------------------------------------------------

local function report_incomplete(conn, reason)
  local text = ("neap: the output is incomplete: %s\n"):format(reason)
  if core.is_tty(1) then core.line_print_above(text) else io.stderr:write(text) end
  conn.has_failed = true
end

local function print_output(conn, text, is_result)
  if pager.write(text, is_result) or conn.cannot_print then return end
  conn.cannot_print = true
  report_incomplete(conn, "cannot write to standard output")
end

-- Writes the `data` frames received so far to a file. The process may be less privileged than this
-- client, so it can only name a file that the user has typed in quotes.
local function write_file(conn, path)
  local ok, problem = false, ("refusing to write %q: type the file name as a string"):format(path)
  if conn.quoted and conn.quoted[path] then
    ok, problem = fs.write_private_file(path, table.concat(conn.data or {}))
  end
  core.line_print_above((ok and "wrote " .. path or problem) .. "\n")
  conn.data, conn.has_failed = nil, conn.has_failed or not ok
end

-- Waits for the response of kind `wanted` to the latest request, printing any output that arrives.
-- Returns its text, or nil on Ctrl-C, disconnection, an invalid frame or after `ms` (if given).
local function await(conn, wanted, ms)
  local waited = 0
  while true do
    conn.writer:send_queued()
    local kind, text, rest = frames.parse(conn.bytes)
    if kind == false then
      conn.closed = true
      return nil
    elseif kind then
      conn.bytes = rest
      if conn.outstanding[kind] then conn.outstanding[kind] = conn.outstanding[kind] - 1 end
      if kind == wanted and conn.outstanding[kind] == 0 then return text end
      if kind == "print" or kind == "result" then print_output(conn, text, kind == "result") end
      if kind == "lost" then report_incomplete(conn, text) end
      if kind == "frame" then C.neap_bind_line_frame(text) end
      if kind == "secret" then conn.is_secret = true end
      if kind == "used" then conn.used = text ~= "" and text or nil end
      if kind == "watching" then conn.is_watching = true end
      if kind == "data" then conn.data = { table.concat(conn.data or {}), text } end
      if kind == "file" then write_file(conn, text) end
    elseif core.guard_interrupted() then
      return nil
    elseif not C.neap_bind_unix_wait(conn.fd, ms == 0 and 0 or POLL_INTERVAL_MS) then
      if wanted == "done" then C.neap_bind_line_interrupted(0) end -- Redraws after a resize.
      waited = waited + POLL_INTERVAL_MS
      if ms and waited > ms then return nil end
    else
      local bytes = frames.read(conn.fd, conn.bytes)
      if not bytes then
        conn.closed = true
        return nil
      end
      conn.bytes = bytes
    end
  end
end

-- Sends a request frame of type `kind`. `response` is the frame type of the expected reply.
-- Outstanding replies are counted, so that late replies to abandoned requests can be skipped.
local function request(conn, kind, text, response)
  conn.outstanding[response] = (conn.outstanding[response] or 0) + 1
  conn.writer:write(kind, text)
end

-- Connects to a process and sends hello. Returns the connection, or nil and the system's error.
local function connect(path, mode)
  local fd = C.neap_unix_connect(path)
  if fd < 0 then return nil, errors.strerror(-fd) end
  local conn = { fd = fd, bytes = "", pid = path:match "[^/]*$", outstanding = {},
    writer = frames.writer(fd) }
  request(conn, "hello", mode, "hello")
  return conn
end

local function has_member(conn, name)
  return (" " .. conn.names .. " "):find(" " .. frames.name_word(name) .. " ", 1, true) ~= nil
end

local function matches(conn, name)
  if not name or conn.pid == name or conn.pid:match "^%d+" == name then return true end
  return has_member(conn, name)
end

-- Waits for the hellos of all connections at once, and sets `names` in those that answer. A process
-- that does not respond causes little delay if another one matches `name`.
local function await_hellos(conns, name)
  local remaining = HELLO_TIMEOUT_MS
  while true do
    local pending
    for _, conn in ipairs(conns) do
      if not conn.names and not conn.closed then
        conn.names = await(conn, "hello", 0)
        if conn.names and name and matches(conn, name) then
          remaining = math.min(remaining, DUPLICATE_TIMEOUT_MS)
        end
        if not conn.names and not conn.closed then pending = conn end
      end
    end
    if not pending or remaining <= 0 then return end
    C.neap_bind_unix_wait(pending.fd, HELLO_POLL_MS)
    remaining = remaining - HELLO_POLL_MS
  end
end

local function format_processes(conns)
  local lines = {}
  for index, conn in ipairs(conns) do
    lines[index] = ("  %s  %s"):format(conn.pid, conn.names)
  end
  return table.concat(lines, "\n")
end

local NOT_RESPONDING = "process %s is not responding: it is blocked, stopped or has too many REPLs"

-- Connects to the socket at `path`. Returns the connection, or nil and an error message.
local function open_path(path, mode)
  local conn, err = connect(path, mode)
  if not conn then return nil, ("cannot connect to %s: %s"):format(path, err) end
  await_hellos { conn }
  if conn.names then return conn end
  fs.close_fd(conn.fd)
  return nil, NOT_RESPONDING:format("at " .. path)
end

-- Says that `directory` was searched, and lists the sockets that are visible in the usual
-- directories of all users.
local function describe_search(directory)
  local lines = { ("Looked in %s, for processes with the same user and XDG_RUNTIME_DIR.\n"
    .. "For another process, use the path that it logs at level info: neap repl --attach PATH")
    :format(directory) }
  local function add(other)
    for _, file in ipairs(other ~= directory and core.line_files(other) or {}) do
      if file:find "^[%d.]+$" and #lines <= OTHER_SOCKETS_MAX then
        lines[#lines + 1] = ("  found %s/%s"):format(other, file)
      end
    end
  end
  for _, user in ipairs(core.line_files "/run/user") do add("/run/user/" .. user .. "neap") end
  for _, entry in ipairs(core.line_files "/tmp") do
    if entry:find "^neap%-%d+/$" then add("/tmp/" .. entry:sub(1, -2)) end
  end
  return table.concat(lines, "\n")
end

-- Connects to the process whose pid or member name is `name`. Returns the connection, or nil and an
-- error message unless exactly one process matches. If `is_optional`, an unknown name is ignored.
local function find(name, mode, is_optional)
  local directory, err = frames.directory()
  if not directory then return nil, err end
  local all, found, known, unresponsive = {}, {}, {}, {}
  local pids = core.line_files(directory)
  table.sort(pids)
  local conns = {}
  for _, pid in ipairs(pids) do
    local path = directory .. "/" .. pid
    local conn, problem = connect(path, mode)
    if problem == "Connection refused" then os.remove(path) end -- Stale socket of a dead process.
    conns[#conns + 1] = conn
  end
  await_hellos(conns, name)
  for _, conn in ipairs(conns) do
    if not conn.names then
      unresponsive[#unresponsive + 1] = conn.pid
    else
      all[#all + 1] = conn
      known[#known + 1] = conn.names
      if matches(conn, name) then found[#found + 1] = conn end
    end
  end
  if is_optional and not (found[1] or unresponsive[1]) then found = all end
  for _, conn in ipairs(conns) do
    if conn ~= found[1] or found[2] then fs.close_fd(conn.fd) end
  end
  if found[2] then
    return nil, ("several processes match; specify a member name or pid:\n%s")
      :format(format_processes(found))
  elseif found[1] then
    return found[1]
  elseif unresponsive[1] then
    return nil, NOT_RESPONDING:format(table.concat(unresponsive, ", "))
  elseif not all[1] then
    return nil, "no process to attach to; start one with: neap run --repl FILE\n"
      .. describe_search(directory)
  end
  return nil, ("unknown member '%s'%s; available processes:\n%s\n%s"):format(name,
    suggest.nearest(name, table.concat(known, " ")), format_processes(all),
    describe_search(directory))
end

-- ---- Input loop ---------------------------------------------------------------------------------

local function run(conn, text, files)
  conn.is_watching, conn.is_secret = false, false
  if text:find "report" or text:find "tune" then
    conn.quoted = keys.set(files or {})
    for _, quoted in text:gmatch "([\"'])(.-)%1" do conn.quoted[quoted] = true end
  end
  request(conn, "run", text, "done")
  local ok, stopped, result = core.guard_call(nil, 0, await, conn, "done")
  if not ok and not stopped then error(result, 0) end
  conn.is_interrupted = stopped
  if stopped then
    conn.writer:write("interrupt", "")
    if not result and not (conn.is_watching and await(conn, "done", INTERRUPT_TIMEOUT_MS)) then
      core.line_print_above "(stopped waiting; the code runs on until it finishes or times out)\n"
      conn.has_failed = conn.has_failed or not core.is_tty(0)
    end
    result = core.is_tty(0) and "done" or "quit"
  end
  C.neap_bind_line_frame ""
  if conn.closed then report_incomplete(conn, "the attached process closed the connection") end
  return result
end

local function complete(conn, text)
  request(conn, "complete", text, "found")
  local response = await(conn, "found", COMPLETE_TIMEOUT_MS)
  if not response or response == "" then return nil end
  local found = { words = {}, labels = {}, details = {} }
  for line in (response .. "\n"):gmatch "([^\n]*)\n" do
    if not found.word then
      found.word = line
    else
      local word, label, detail = line:match "^(.-)\t(.-)\t(.*)$"
      local n = #found.words + 1
      found.words[n], found.labels[n] = word, label
      found.details[n] = detail ~= "" and detail or nil
    end
  end
  return found
end

local function terminal(conn)
  local editor
  local function handle_status(result)
    if result == "quit" or conn.closed then editor.exiting = true end
    return result == "more" and "more" or conn.is_secret and "secret" or "done"
  end
  editor = Editor.new {
    run = function(text)
      if reader.can_redraw() then pager.expect() end
      local result = run(conn, text)
      pager.show() -- Meanwhile, the process queues its output.
      return handle_status(result)
    end,
    complete = function(text) return complete(conn, text) end,
    should_exit = function() return conn.closed end,
    member = function() return conn.used end,
    history = input_history.open(),
    paint = session.painter(reader.colour()),
  }
  while not editor.exiting do
    editor:start()
    -- Do not block if a frame is already buffered: it would not make the socket readable.
    local bytes
    if not frames.parse(conn.bytes) then bytes = core.line_bytes(conn.fd) end
    if bytes ~= nil then
      editor:feed(bytes)
    else
      await(conn, "nothing", 0) -- "nothing" matches no response, so this only prints output.
      if conn.closed then
        core.line_print_above "the attached process closed the connection\n"
        editor.exiting = true
      end
    end
  end
  C.neap_bind_line_end()
  if not conn.closed then
    request(conn, "detach", "", "done")
    await(conn, "done", INTERRUPT_TIMEOUT_MS)
  end
  return conn.has_failed and 1 or 0
end

local function piped(conn)
  local failed, text = 0, nil
  for line in io.lines() do
    text = text and text .. "\n" .. line or line
    local result = text:match "^%s*$" and "done" or run(conn, text)
    if result ~= "more" then text = nil end
    if result == "failed" then failed = 1 end
    if result == "quit" or conn.closed then break end
  end
  if text then
    core.line_print_above "unexpected end of input: the last statement is incomplete\n"
    failed = 1
  end
  return conn.has_failed and 1 or failed
end

-- Returns the part of a hello that offers to redraw frames in place.
local function redraw_mode()
  return reader.can_redraw() and " redraw width=" .. C.neap_bind_line_width() or ""
end

--- What a subcommand is aimed at.
---@class Target
---@field name? string A member name, a pid, or the path of a socket, which must contain a slash.
---  May be omitted if only one process is listening.
---@field is_optional? boolean `name` may also be no target at all, but another argument
---@field group? string one of the groups of that process

-- Connects to a target, and chooses its group. Returns the connection, or nil and an error.
local function open(target, mode)
  local name = target.name
  -- A member's name may have a slash too, so a relative path must start with a dot or name a file.
  local is_path = name and name:find "/"
    and (name:find "^%.*/" or (fs.type(name) or "directory") ~= "directory")
  local conn, err = (is_path and open_path or find)(name, mode, target.is_optional)
  if not (conn and target.group) then return conn, err end
  if run(conn, ("local _ = use { group = %q }"):format(target.group)) == "done" then return conn end
  return nil, "cannot choose that group; a process of release 0.4 cannot choose any"
end

--- Runs one line of Lua in a process, and prints its output.
---@param target Target
---@param write boolean allow changes
---@param make_line fun(member?:string):string gets the target's name if that is a member's
---@param files? string[] the paths that the process may have this client write
---@return integer status
---@return string? error
---@return string? used what the command `use` has chosen in the end
function client.execute(target, write, make_line, files)
  local conn, err = open(target, (write and "write" or "read") .. " piped" .. redraw_mode())
  if not conn then return 1, err end
  local is_member = target.name and has_member(conn, target.name)
  local result = run(conn, make_line(is_member and target.name or nil), files)
  return result == "done" and not (conn.has_failed or conn.is_interrupted) and 0 or 1, nil,
    conn.used
end

--- Attaches to a process and runs a REPL on standard input until the user quits.
---@param target Target
---@param write? boolean allow changes; by default the session is read-only
---@return integer status 1 if attaching or any piped input failed or output was lost, otherwise 0
---@return string? error
function client.main(target, write)
  local mode = (write and "write" or "read") .. (reader.colour() and " colour" or "")
    .. (core.is_tty(0) and " pager" or " piped") .. redraw_mode()
  local conn, err = open(target, mode)
  if not conn then return 1, err end
  if not core.is_tty(0) then return piped(conn) end
  core.line_print_above(("Attached to %s (pid %s)%s.\nType help() for help, or Ctrl-D to detach.\n")
    :format(conn.names, conn.pid, write and "" or ", read-only; --write allows changes"))
  return terminal(conn)
end

return client
