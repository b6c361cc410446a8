-- Drives a page in headless Chromium through the DevTools protocol.
--
--     local page = chromium.start { width = 1280, height = 900 }
--     page:visit "build/spec/run.html"
--     print(page:value "document.title")
--     page:close()
--
-- Requests and responses are NUL-terminated JSON, sent over two named pipes. Chromium exits when
-- the pipes close, or after TIMEOUT_S seconds.

local build = require "support.build"
local dkjson = require "dkjson"
local json = require "neap.base.json"

local TIMEOUT_S = 300 -- One browser serves all cases of a file, also on a busy host.
local FLAGS = "--headless --disable-gpu --no-first-run --disable-background-networking "
  .. "--disable-component-update --disable-sync --disable-quic"

local chromium = {}
local Page = {}
Page.__index = Page

--- Returns the path of the chromium executable, or nil if it is not installed.
function chromium.path()
  local path = build.run "command -v chromium":match "^%S+"
  return path
end

--- Returns the reason for skipping browser specs, or nil if they can run.
function chromium.missing()
  if os.getenv "NEAP_SAN" then
    return "browser specs do not run under sanitizers"
  end
  if chromium.path() then return nil end
  return "chromium is not installed (apt-get install chromium)"
end

local function read_response(page)
  local parts = {}
  while true do
    local byte = page.from:read(1)
    assert(byte, "chromium exited unexpectedly")
    if byte == "\0" then return assert(dkjson.decode(table.concat(parts), 1, dkjson.null)) end
    parts[#parts + 1] = byte
  end
end

--- Sends a DevTools command and returns its result. Events received meanwhile go to self.events.
function Page:call(method, parameters)
  self.last = self.last + 1
  self.to:write(json.encode { id = self.last, method = method, params = parameters or { none = 0 },
    sessionId = self.session }, "\0")
  self.to:flush()
  while true do
    local response = read_response(self)
    if response.id == self.last then
      assert(not response.error, response.error and response.error.message)
      return response.result
    end
    self.events[#self.events + 1] = response
  end
end

--- Evaluates a JavaScript expression and returns its value, awaiting it if it is a promise.
function Page:value(expression)
  local result = self:call("Runtime.evaluate", { expression = expression, returnByValue = true,
    awaitPromise = true })
  local raised = result.exceptionDetails
  assert(not raised, raised and (raised.exception and raised.exception.description or raised.text))
  return result.result.value
end

--- Clicks the left mouse button at a position in the viewport.
function Page:click(x, y)
  for _, kind in ipairs { "mouseMoved", "mousePressed", "mouseReleased" } do
    self:call("Input.dispatchMouseEvent", { type = kind, x = x, y = y,
      button = kind == "mouseMoved" and "none" or "left", clickCount = 1 })
  end
end

--- Sets the viewport size in pixels.
function Page:size(width, height)
  self:call("Emulation.setDeviceMetricsOverride", { width = width, height = height,
    deviceScaleFactor = 1, mobile = false })
end

--- Sets the preferred colour scheme to "light" or "dark".
function Page:scheme(name)
  self:call("Emulation.setEmulatedMedia", { features = { { name = "prefers-color-scheme",
    value = name } } })
end

--- Returns the page's uncaught exceptions and browser log entries, such as failed loads.
function Page:errors()
  local lines = {}
  self:value "1" -- A round trip collects all pending events.
  for _, event in ipairs(self.events) do
    if event.method == "Runtime.exceptionThrown" then
      local details = event.params.exceptionDetails
      lines[#lines + 1] = details.exception and details.exception.description or details.text
    elseif event.method == "Log.entryAdded" then
      lines[#lines + 1] = event.params.entry.text
    end
  end
  return lines
end

-- Checks text in the DOM. fixtures/label_check.js checks the text that is drawn on the canvas.
local LABEL_PROBLEMS = [[(() => {
  const labels = [], problems = [];
  const walker = document.createTreeWalker(document.querySelector(%q), NodeFilter.SHOW_TEXT);
  for (let node; (node = walker.nextNode());) {
    const range = document.createRange(), text = node.data.trim(), parent = node.parentElement;
    range.selectNodeContents(node);
    const frame = parent.closest("svg, .card") || document.body;
    const bounds = frame.getBoundingClientRect();
    for (const box of text ? range.getClientRects() : []) {
      const isInside = box.left >= bounds.left - 0.5 && box.right <= bounds.right + 0.5
        && box.top >= bounds.top - 0.5 && box.bottom <= bounds.bottom + 0.5;
      if (!isInside && !parent.closest(".scroll")) problems.push(`clipped: ${text}`);
      labels.push({ node, text, box });
    }
  }
  labels.sort((a, b) => a.box.top - b.box.top);
  for (const [i, a] of labels.entries()) {
    for (let j = i + 1; j < labels.length && labels[j].box.top < a.box.bottom - 2; j++) {
      const b = labels[j];
      const overlap = Math.min(a.box.right, b.box.right) - Math.max(a.box.left, b.box.left);
      if (a.node !== b.node && overlap > 0.5) problems.push(`overlap: ${a.text}, ${b.text}`);
    }
  }
  if (!labels.length) problems.push("no labels");
  if (document.documentElement.scrollWidth > innerWidth) problems.push("wider than the window");
  return problems;
})()]]

--- Lists the texts in an element that overlap each other, or extend beyond their SVG image or card.
--- Waits until the page has handled a change of size. Does not see the text on a canvas.
---@param selector string CSS selector of the element
---@return string[] problems
function Page:label_problems(selector)
  self:value "new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)))"
  return self:value(LABEL_PROBLEMS:format(selector))
end

--- Saves the viewport as a PNG file.
function Page:screenshot(path)
  local encoded = self:call("Page.captureScreenshot", { format = "png" }).data
  local file = assert(io.open(path .. ".base64", "wb"))
  file:write(encoded)
  file:close()
  os.execute(("base64 -d %s.base64 >%s; rm %s.base64"):format(path, path, path))
end

--- Opens a local file and waits until it has loaded.
function Page:visit(path)
  self.events = {}
  self:call("Page.navigate", { url = "file://" .. build.run("realpath " .. path):match "^[^\n]+" })
  self:value [[new Promise((done) => {
    if (document.readyState === "complete") done(1);
    else addEventListener("load", () => done(1));
  })]]
end

local function run(page)
  local dir = build.run "mktemp -d":match "%S+"
  page.dir = dir
  assert(os.execute(("mkfifo %s/to %s/from"):format(dir, dir)))
  local root = build.run "id -u":match "^%d+" == "0" -- Chromium refuses to use its sandbox as root.
  os.execute(("timeout %d chromium %s %s --remote-debugging-pipe --user-data-dir=%s/user "
    .. "about:blank 3<%s/to 4>%s/from >/dev/null 2>&1 &"):format(TIMEOUT_S, FLAGS,
    root and "--no-sandbox" or "", dir, dir, dir))
  page.to = assert(io.open(dir .. "/to", "wb"))
  page.from = assert(io.open(dir .. "/from", "rb"))
end

--- Starts Chromium with a blank page. The caller must close the page.
---@param options table `width` and `height` in pixels; `scheme` is "light" (default) or "dark"
function chromium.start(options)
  local page = setmetatable({ last = 0, events = {} }, Page)
  run(page)
  local target = page:call("Target.createTarget", { url = "about:blank" }).targetId
  page.session = page:call("Target.attachToTarget", { targetId = target, flatten = true }).sessionId
  for _, domain in ipairs { "Runtime", "Log", "Page" } do page:call(domain .. ".enable") end
  page:size(options.width, options.height)
  page:scheme(options.scheme or "light")
  return page
end

--- Shuts Chromium down and removes its temporary files.
function Page:close()
  self.session = nil
  self.to:write(json.encode { id = self.last + 1, method = "Browser.close", params = { none = 0 } },
    "\0")
  self.to:flush()
  while self.from:read(4096) do end -- Wait for Chromium to exit.
  self.to:close()
  self.from:close()
  os.execute("rm -rf " .. self.dir)
end

return chromium
