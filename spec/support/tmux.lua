-- Runs a program in tmux, for specs about what a terminal shows. support/pty.lua sees only the
-- bytes that a program writes.

local build = require "support.build"

local tmux = {}

local Window = {}
Window.__index = Window

local POLLS = 400 -- 50 ms apart

local servers_started = 0

--- Like busted's `it`, or `pending` if tmux is not installed.
function tmux.case(it, pending)
  if select(2, build.run "command -v tmux") == 0 then return it end
  return function(title) pending(title .. " (needs tmux)") end
end

local quote = build.quote

--- Runs a tmux command and returns its output.
function Window:command(arguments)
  return (build.run(("tmux -u -S %s -f /dev/null %s"):format(self.socket, arguments)))
end

--- Starts a shell command in a window of its own server. The caller must close the result.
---@param home string a directory for the sockets and the history
function tmux.start(home, command, columns, rows)
  -- kill-server returns while the server still listens, and a command that reaches it then is lost.
  -- So no socket is used twice.
  servers_started = servers_started + 1
  local self = setmetatable({ socket = home .. "/tmux" .. servers_started }, Window)
  self:command(("new -d -x %d -y %d %s"):format(columns, rows, quote(
    ("HOME=%s XDG_STATE_HOME= XDG_RUNTIME_DIR=%s LC_ALL=C.UTF-8 PAGER=cat %s")
      :format(home, home, command))))
  return self
end

--- Types text, followed by keys such as "Enter" or "C-c".
function Window:type(text, keys)
  if text ~= "" then self:command("send-keys -l " .. quote(text)) end
  if keys then self:command("send-keys " .. keys) end
end

function Window:resize(columns, rows)
  self:command(("resize-window -x %d -y %d"):format(columns, rows))
end

--- Waits until the screen, with its history, matches a pattern. Returns that text.
function Window:await(pattern)
  local screen
  for _ = 1, POLLS do
    screen = self:command "capture-pane -p -S -"
    if screen:find(pattern) then return screen end
    build.run "sleep 0.05"
  end
  error(("timeout while waiting for %q in:\n%s"):format(pattern, screen), 2)
end

function Window:close() self:command "kill-server" end

return tmux
