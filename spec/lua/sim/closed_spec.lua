-- A closed simulation has no C world, and the FFI would pass a null pointer on without complaint.
-- The methods come from the declarations behind the Lua API reference, so a new one is covered.

local api = require "neap.repl.help.api"
local build = require "support.build"
local group = require "support.group"
local has = require("support.expect").has
local keys = require "neap.base.keys"
local manual_sim = require "support.fixtures.manual_sim"

local function nothing() end

local LINK = { from = "ann", to = "bob" }

-- Arguments that an open simulation accepts, for the methods that need some.
local ARGUMENTS = {
  capture = { build.scratch .. "/closed.pcapng" },
  choose = { "ann", 1 },
  clear = { 1 },
  cut = { LINK },
  delay = { { by = "1ms" } },
  deliver = { 1 },
  dns = { { name = "x.test", records = { "ann" } } },
  drift = { "ann", 1.5 },
  drop = { LINK },
  duplicate = { LINK },
  fail_disk = { "ann" },
  fire = { "ann" },
  follow = { { from = "ann", seqno = 1 } },
  globals = { "ann" },
  hits = { 1 },
  hold_own = { "ann" },
  inject = { { from = "eve", bytes = "junk" } },
  inject_view = { "ann", { "ann" } },
  interface = { "ann", { up = false } },
  join = { "chat", { name = "dee", stack = "bare" } },
  kill = { "ann" },
  manual = { false },
  partition = { { "ann" }, { "bob" } },
  pause = { "ann" },
  record = { build.scratch .. "/closed.recording" },
  report = { build.scratch .. "/closed.html" },
  reset = { LINK },
  restart = { "ann" },
  resume = { "ann" },
  run = { "1ms" },
  run_until = { nothing },
  set = { { loss = 0.1 } },
  spawn = { nothing },
  stall_disk = { "ann" },
  start = { "eve", nothing },
  step = { "ann" },
  stop_when = { { member = "ann" } },
  wipe = { "ann" },
  write_file = { "path", "content" },
}

-- These need nothing from C, and return normally.
local RETURNING =
  keys.set { "choose", "close", "fire", "hold_own", "now", "spawn", "stall_disk", "start" }

-- The errors that do not say that the simulation is closed.
local OTHER_ERRORS = { globals = "does not run a file" }

local MANUAL_METHODS =
  keys.set { "choose", "deliver", "fire", "hold_own", "in_flight", "manual", "stall_disk" }

local function new_sim(method)
  if MANUAL_METHODS[method] then return manual_sim() end
  local _, sim = group.bare { log = 10 }
  sim:drop(LINK)
  sim:stop_when { member = "bob" }
  return sim
end

describe("a closed simulation", function()
  for _, entry in ipairs(api.entries()) do
    local method = entry.kind ~= "type" and entry.name:match "^sim:(.*)"
    if method then
      it(("%s from %s"):format(RETURNING[method] and "returns" or "raises", entry.name), function()
        local sim = new_sim(method)
        sim:close()
        local ok, problem = pcall(sim[method], sim, unpack(ARGUMENTS[method] or {}))
        assert.equal(RETURNING[method] == true, ok, problem)
        if not ok then has(problem, OTHER_ERRORS[method] or "closed") end
      end)
    end
  end
end)
