-- chromium: a page in a headless Chromium, driven as a person would, by its DevTools protocol.
--
--     local page = chromium.start { width = 1280, height = 900 }
--     page:visit "build/spec/run.html"
--     page:value "document.title"            what an expression of the page comes to
--     page:click(120, 300)                   a press of the left button, down and up
--     page:screenshot("shot.png")               what it looks like
--     page:close()
--
-- Commands and answers go over two pipes of the file system, each ended by a zero byte.  Chromium
-- ends with them, and after LIMIT seconds in any case.

local build = require "support.build"
local dkjson = require "dkjson"
local json = require "neap.base.json"

local LIMIT = 60
local ALONE = "--headless --disable-gpu --no-first-run --disable-background-networking "
  .. "--disable-component-update --disable-sync --disable-quic"

local chromium = {}
local Page = {}
Page.__index = Page

-- Where it is, or nil.
function chromium.path()
  local path = build.run "command -v chromium":match "^%S+"
  return path
end

-- Why a spec that needs it is skipped here, or nil.
function chromium.missing()
  if os.getenv "NEAP_SAN" then return "a program of its own, without the sanitizers" end
  if chromium.path() then return nil end
  return "there is no chromium (apt-get install chromium)"
end

-- ---- commands -----------------------------------------------------------------------------------

local function answer_of(page)
  local parts = {}
  while true do
    local byte = page.from:read(1)
    assert(byte, "chromium ended")
    if byte == "\0" then return assert(dkjson.decode(table.concat(parts), 1, dkjson.null)) end
    parts[#parts + 1] = byte
  end
end

-- Sends a command and waits for its answer; what is told meanwhile is kept in page.told.
function Page:call(method, parameters)
  self.last = self.last + 1
  self.to:write(json.encode { id = self.last, method = method, params = parameters or { none = 0 },
    sessionId = self.session }, "\0")
  self.to:flush()
  while true do
    local answer = answer_of(self)
    if answer.id == self.last then
      assert(not answer.error, answer.error and answer.error.message)
      return answer.result
    end
    self.told[#self.told + 1] = answer
  end
end

function Page:value(expression)
  local result = self:call("Runtime.evaluate", { expression = expression, returnByValue = true,
    awaitPromise = true })
  local raised = result.exceptionDetails
  assert(not raised, raised and (raised.exception and raised.exception.description or raised.text))
  return result.result.value
end

function Page:click(x, y)
  for _, kind in ipairs { "mouseMoved", "mousePressed", "mouseReleased" } do
    self:call("Input.dispatchMouseEvent", { type = kind, x = x, y = y,
      button = kind == "mouseMoved" and "none" or "left", clickCount = 1 })
  end
end

function Page:size(width, height)
  self:call("Emulation.setDeviceMetricsOverride", { width = width, height = height,
    deviceScaleFactor = 1, mobile = false })
end

-- "light" or "dark", as the system of the reader would say.
function Page:scheme(name)
  self:call("Emulation.setEmulatedMedia", { features = { { name = "prefers-color-scheme",
    value = name } } })
end

-- What the page complained of: errors that nobody caught, and what it might not load.
function Page:errors()
  local lines = {}
  self:value "1" -- What was told before this is here by then.
  for _, event in ipairs(self.told) do
    if event.method == "Runtime.exceptionThrown" then
      local details = event.params.exceptionDetails
      lines[#lines + 1] = details.exception and details.exception.description or details.text
    elseif event.method == "Log.entryAdded" then
      lines[#lines + 1] = event.params.entry.text
    end
  end
  return lines
end

function Page:screenshot(path)
  local encoded = self:call("Page.captureScreenshot", { format = "png" }).data
  local file = assert(io.open(path .. ".base64", "wb"))
  file:write(encoded)
  file:close()
  os.execute(("base64 -d %s.base64 >%s; rm %s.base64"):format(path, path, path))
end

-- Opens a file of this machine, and waits until all of it is there.
function Page:visit(path)
  self.told = {}
  self:call("Page.navigate", { url = "file://" .. build.run("realpath " .. path):match "^[^\n]+" })
  self:value [[new Promise((done) => {
    if (document.readyState === "complete") done(1);
    else addEventListener("load", () => done(1));
  })]]
end

-- ---- beginning and end --------------------------------------------------------------------------

local function run(page)
  local folder = build.run "mktemp -d":match "%S+"
  page.folder = folder
  assert(os.execute(("mkfifo %s/to %s/from"):format(folder, folder)))
  local root = build.run "id -u":match "^%d+" == "0" -- For root it does not start with its sandbox.
  os.execute(("timeout %d chromium %s %s --remote-debugging-pipe --user-data-dir=%s/user "
    .. "about:blank 3<%s/to 4>%s/from >/dev/null 2>&1 &"):format(LIMIT, ALONE,
    root and "--no-sandbox" or "", folder, folder, folder))
  page.to = assert(io.open(folder .. "/to", "wb"))
  page.from = assert(io.open(folder .. "/from", "rb"))
end

-- One with an empty page.
function chromium.start(options)
  local page = setmetatable({ last = 0, told = {} }, Page)
  run(page)
  local target = page:call("Target.createTarget", { url = "about:blank" }).targetId
  page.session = page:call("Target.attachToTarget", { targetId = target, flatten = true }).sessionId
  for _, domain in ipairs { "Runtime", "Log", "Page" } do page:call(domain .. ".enable") end
  page:size(options.width, options.height)
  page:scheme(options.scheme or "light")
  return page
end

function Page:close()
  self.session = nil
  self.to:write(json.encode { id = self.last + 1, method = "Browser.close", params = { none = 0 } },
    "\0")
  self.to:flush()
  while self.from:read(4096) do end -- Until it is gone.
  self.to:close()
  self.from:close()
  os.execute("rm -rf " .. self.folder)
end

return chromium
