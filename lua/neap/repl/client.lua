-- attach: neap repl --attach [NAME], the prompt of a member that runs.
--
-- Lines are edited here; chunks run there, in the member's process (door.lua), which says what to
-- print.  NAME is that of a member or the number of its process; without it there has to be one.

local Editor = require "neap.repl.editor"
local core = require "neap.core"
local frames = require "neap.repl.frames"
local history = require "neap.repl.history"
local errors = require "neap.base.errors"
local reader = require "neap.repl.reader"
local session = require "neap.repl.session"
local suggest = require "neap.base.suggest"

local attach = {}

local ANSWER_MS, COMPLETE_MS, LOOK_MS = 3000, 300, 100

-- ---- finding ------------------------------------------------------------------------------------

-- Waits for a frame of this kind; what is to be printed meanwhile is.  nil: it has ended, or time.
local function await(link, wanted, ms)
  local waited = 0
  while true do
    local kind, text, rest = frames.first(link.bytes)
    if kind == false then return nil end
    if kind then
      link.bytes = rest
      if link.owed[kind] then link.owed[kind] = link.owed[kind] - 1 end
      if kind == wanted and link.owed[kind] == 0 then return text end
      if kind == "print" then core.line_print_above(text) end
    elseif core.guard_interrupted() then
      return nil
    elseif not core.unix_wait(link.fd, ms == 0 and 0 or LOOK_MS) then
      waited = waited + LOOK_MS
      if ms and waited > ms then return nil end
    else
      local bytes = frames.read(link.fd, link.bytes)
      if not bytes then
        link.ended = true
        return nil
      end
      link.bytes = bytes
    end
  end
end

-- Answers are counted: one that was not waited for is not that of the next question.
local function ask(link, kind, text, answer)
  link.owed[answer] = (link.owed[answer] or 0) + 1
  frames.write(link.fd, kind, text)
end

-- A link to the process of this number: { fd, bytes, names, process, owed }; nil if nobody is
-- there, false if it does not answer.
local function connect(folder, process, mode)
  local path = folder .. "/" .. process
  local fd, why = core.unix_connect(path)
  if not fd then
    if why == "Connection refused" then os.remove(path) end -- Its process has died.
    return nil
  end
  local link = { fd = fd, bytes = "", process = process, owed = {} }
  ask(link, "hello", mode, "hello")
  link.names = await(link, "hello", ANSWER_MS)
  if link.names then return link end
  core.unix_close(fd)
  return false
end

local function fits(link, name)
  if not name or link.process == name then return true end
  return (" " .. link.names .. " "):find(" " .. name .. " ", 1, true) ~= nil
end

local function listed(links)
  local lines = {}
  for index, link in ipairs(links) do
    lines[index] = ("  %s  %s"):format(link.process, link.names)
  end
  return table.concat(lines, "\n")
end

-- The one link that fits; nil and why.
local function find(name, mode)
  local folder, why = core.unix_socket_dir()
  if not folder then return nil, why end
  local all, found, known, silent = {}, {}, {}, {}
  local processes = core.line_files(folder)
  table.sort(processes)
  for _, process in ipairs(processes) do
    local link = connect(folder, process, mode)
    if link == false then silent[#silent + 1] = process end
    if link then
      all[#all + 1] = link
      known[#known + 1] = link.names
      if fits(link, name) then found[#found + 1] = link end
    end
  end
  for _, link in ipairs(all) do
    if link ~= found[1] or found[2] then core.unix_close(link.fd) end
  end
  if found[2] then
    return nil, ("several processes fit; say which:\n%s"):format(listed(found))
  elseif found[1] then
    return found[1]
  elseif silent[1] then
    return nil, ("process %s does not answer: something holds it up, or too many are attached")
      :format(table.concat(silent, ", "))
  elseif not all[1] then
    return nil, "no process here can be attached to; neap run --repl FILE starts one"
  end
  return nil, ("nobody is called '%s'%s; there are:\n%s"):format(name,
    suggest.nearest(name, table.concat(known, " ")), listed(all))
end

-- ---- prompting ----------------------------------------------------------------------------------

local function run(link, text)
  ask(link, "run", text, "done")
  local _, stopped, result = core.guard_call(nil, 0, errors.source_prefix, await, link, "done")
  if stopped then
    core.line_print_above "(not waited for; the member ends it by itself)\n"
    return core.is_tty(0) and "done" or "over"
  end
  return result
end

local function complete(link, text)
  ask(link, "complete", text, "found")
  local answer = await(link, "found", COMPLETE_MS)
  if not answer or answer == "" then return nil end
  local found = { words = {}, shown = {}, notes = {} }
  for line in (answer .. "\n"):gmatch "([^\n]*)\n" do
    if not found.word then
      found.word = line
    else
      local word, shown, note = line:match "^(.-)\t(.-)\t(.*)$"
      local n = #found.words + 1
      found.words[n], found.shown[n], found.notes[n] = word, shown, note ~= "" and note or nil
    end
  end
  return found
end

local function terminal(link)
  local editor
  local function told(result)
    if link.ended then
      core.line_print_above "the member's process has ended\n"
      editor.over = true
    end
    if result == "over" or result == nil and link.ended then editor.over = true end
    return result == "more" and "more" or "done"
  end
  editor = Editor.new {
    run = function(text) return told(run(link, text)) end,
    complete = function(text) return complete(link, text) end,
    is_over = function() return link.ended end,
    history = history.open(),
    paint = session.painter(reader.colour()),
  }
  while not editor.over do
    editor:start()
    local bytes -- What came in one piece with an answer is read already, and wakes nobody.
    if not frames.first(link.bytes) then bytes = core.line_bytes(link.fd) end
    if bytes ~= nil then
      editor:take(bytes)
    else
      await(link, "nothing", 0)
      if link.ended then told() end
    end
  end
  core.line_end()
  return 0
end

local function piped(link)
  local failed, text = 0, nil
  for line in io.lines() do
    text = text and text .. "\n" .. line or line
    local result = text:match "^%s*$" and "done" or run(link, text)
    if result ~= "more" then text = nil end
    if result == "failed" then failed = 1 end
    if result == "over" or link.ended then break end
  end
  if text then
    core.line_print_above "the input ended in the middle of a chunk\n"
    failed = 1
  end
  return link.ended and 1 or failed
end

-- The exit code.
function attach.main(name, write)
  local mode = (write and "write" or "read") .. (reader.colour() and " colour" or "")
    .. (core.is_tty(0) and "" or " piped")
  local link, why = find(name, mode)
  if not link then
    io.stderr:write("neap repl: ", why, "\n")
    return 1
  end
  if not core.is_tty(0) then return piped(link) end
  core.line_print_above(("attached to %s (process %s)%s; ^D leaves it alone.  help() tells more.\n")
    :format(link.names, link.process, write and "" or ", to look: --write changes things"))
  return terminal(link)
end

return attach
