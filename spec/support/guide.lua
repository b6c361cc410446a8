-- Executes the code blocks of a Markdown guide, in order, in a temporary directory.
--
--     ```lua       If the first line is `-- NAME.lua`, the block is saved under that name for later
--                  blocks. Otherwise it is run with `neap run` and must succeed.
--     ```console   `$ ` starts a shell command, and `neap> ` a line of input for that command. The
--                  other lines must equal its output, where `...` matches any text. The exit status
--                  must be 0, or 1 if the command ends in `# fails`. A command that ends in `&`
--                  runs until the end of the guide, or until `kill %N` names it by its number.
--                  A block with prompts such as `ann$ ` runs on hosts; see guide.run.
--
-- A block in another language is saved if its first line is a comment with only a file name, and is
-- otherwise ignored. The directory has links to examples/ and build/.

local build = require "support.build"
local fs = require "neap.base.fs"

local guide = {}

local TIMEOUT = 120 -- Seconds per background command.

-- Removes trailing spaces and empty lines.
local function normalize(text) return (("\n" .. text .. "\n"):gsub("%s*\n", "\n")) end

--- Compares output with a transcript in which `...` matches any text.
---@param output string
---@param expected string
---@return boolean
function guide.matches(output, expected)
  local pattern = normalize(expected):gsub("%p", "%%%0"):gsub("%%%.%%%.%%%.", ".-")
  return normalize(output):find("^" .. pattern .. "$") ~= nil
end

-- Splits a console block into a list of { line, input, expected }.
local function parse_console(body)
  local commands = {}
  for line in body:gmatch "[^\n]+" do
    local command, input = commands[#commands], line:match "^neap> (.*)"
    input = input or line:match "^n%d> (.*)" -- The prompt after use "n3".
    local host, shell_line = line:match "^(%l*)%$ (.*)"
    if host then
      table.insert(commands, { host = host, line = shell_line, input = "", expected = "" })
    elseif input then
      command.input = command.input .. input .. "\n"
    else
      command.expected = command.expected .. line .. "\n"
    end
  end
  return commands
end

-- Runs a shell command in the guide's directory, with the `neap` under test in PATH.
local function shell(run, line)
  return build.run(("export PATH=\"$(realpath %s):$PATH\" XDG_RUNTIME_DIR=%s; "
    .. "unset NEAP_LIB NEAP_SEED; cd %s; %s\n%s")
    :format(build.dir, run.dir, run.dir, run.setup or "", line))
end

-- Starts a background command and returns its output once it is as expected, or after the timeout.
local function start_background(run, command)
  local line = command.line:gsub("&$", "")
  local file = "output" .. #run.pids + 1
  local pid = shell(run, ("timeout %d %s >%s 2>&1 & echo $!"):format(TIMEOUT, line, file))
  table.insert(run.pids, (assert(pid:match "^%d+", pid)))
  local deadline, output = os.time() + TIMEOUT
  repeat
    output = shell(run, "sleep 0.1; cat " .. file)
  until guide.matches(output, command.expected) or os.time() > deadline
  return output
end

-- Removes the progress lines of a fault search or an exhaustive check. They depend on the speed of
-- the machine, and a terminal erases them.
local function without_progress(output)
  return (output:gsub("%f[^\n%z]%l+ing: %d+/%d+ runs[^\n]*\n", "")
    :gsub("%f[^\n%z]checking: [^\n]*\n", ""))
end

local function run_command(run, command)
  local output, status
  command.line = command.line:gsub("^kill .*", function(line)
    return (line:gsub("%%(%d)", function(job) return run.pids[tonumber(job)] end))
  end)
  if run.hosts then command.line = run.hosts.prefix(command.host) .. " " .. command.line end
  if command.line:find "&$" then
    output, status = start_background(run, command), 0
  else
    assert(fs.write_file(run.dir .. "/input", command.input))
    output, status = shell(run, ("$LIMIT sh -c %s <input"):format(build.quote(command.line)))
    output = without_progress(output)
  end
  if run.hosts then
    output, command.expected = run.hosts.normalize(output), run.hosts.normalize(command.expected)
  end
  local expected_status = command.line:find "# fails$" and 1 or 0
  assert(status == expected_status and guide.matches(output, command.expected),
    ("$ %s\n%sexpected status %d and:\n%sgot status %d and:\n%s")
      :format(command.line, command.input, expected_status, command.expected, status, output))
  run.commands, run.output = run.commands + 1, run.output .. output
  if command.input ~= "" then run.sessions = run.sessions + 1 end
end

-- Runs a Lua code block of a guide. A block that starts with "-- NAME.lua" is only saved under that
-- name, and must be used in `rest`, the text of the guide after the block.
local function run_lua(run, body, rest)
  local name = body:match "^%-%- ([%w_]+)%.lua\n"
  assert(fs.write_file(("%s/%s.lua"):format(run.dir, name or "block"), body .. "\n"))
  if name then
    local is_argument = rest:find("\n%l*%$ [^\n]* " .. name .. "%.lua")
    local is_layer = rest:find(name .. " {", 1, true)
    local is_module = rest:find('require%(? ?"' .. name .. '"')
    assert(is_argument or is_layer or is_module,
      name .. ".lua is not used by a later command or stack")
  elseif not run.hosts then
    local output, status = shell(run, "$LIMIT neap run block.lua")
    assert(status == 0, body .. "\nfailed with:\n" .. output)
  end
  run.lua_blocks = run.lua_blocks + 1
end

--- Runs the code blocks of a Markdown guide. Raises an error for the first block that fails.
---@param path string the Markdown file
---@param check function Called at the end with a table. `lua_blocks`, `commands` and `sessions`
---  count what was run, and `output` is what the commands printed. `dir` is the temporary working
---  directory, which is removed afterwards.
---@param hosts? table If given, only the blocks for hosts run, instead of all others. The function
---  `prefix(name)` returns the prefix of a command for that host, and `normalize(text)` removes
---  what varies between runs from output.
---@param setup? string a shell command that precedes each one of the guide
function guide.run(path, check, hosts, setup)
  local text = assert(fs.read_file(path))
  local run = { dir = assert(build.run("mktemp -d"):match "^/%S+"), pids = {}, hosts = hosts,
    lua_blocks = 0, commands = 0, sessions = 0, output = "", setup = setup }
  build.run(('ln -s "$PWD/examples" %s/examples'):format(run.dir))
  build.run(('ln -s "$(realpath %s)" %s/build'):format(build.dir, run.dir))
  local ok, err = pcall(function()
    for language, body, after in text:gmatch "\n```(%l*)\n(.-)\n```()" do
      if language == "lua" then
        run_lua(run, body, text:sub(after))
      elseif language == "console" then
        for _, command in ipairs(parse_console(body)) do
          if (command.host ~= "") == (hosts ~= nil) then run_command(run, command) end
        end
      else
        assert(not body:find "neap> ", "a REPL session must be in a console block:\n" .. body)
        local name = body:match "^[#/*<!-]+ (%w+%.%l+)[ */>-]*\n"
        if name then assert(fs.write_file(run.dir .. "/" .. name, body .. "\n")) end
      end
    end
    check(run)
  end)
  for _, pid in ipairs(run.pids) do build.run("kill " .. pid) end
  build.run("rm -r " .. run.dir)
  if not ok then error(err, 0) end
end

return guide
