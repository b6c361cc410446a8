-- Deprecated names and their replacements.
--
-- Every public name that was renamed after release 0.1 is listed here as `old = "new"`, and nowhere
-- else. The old names keep working for one release. They do not appear in help, completion or
-- listings. This module depends on no other, so any module may use it.

local aliases = {}

-- Paths for `require`. They work once any part of Neap that uses this module has been loaded.
aliases.modules = {
  ["neap.follow"] = "neap.debug.follow",
  ["neap.ladder"] = "neap.debug.ladder",
  ["neap.look"] = "neap.debug.remote",
  ["neap.replay"] = "neap.sim.replay",
  ["neap.report.beside"] = "neap.report.compare",
}

-- Parameters and metrics, by layer name.
aliases.attributes = {
}

-- Layer operations, by layer name.
aliases.operations = {
  check_fifo = { settled = "check_complete" },
  fd_all = { ages = "last_heard" },
  gms = { doing = "status" },
  ping = { known = "list_members" },
  rsvp = { waiting = "list_pending" },
  udp = { where = "list_addresses" },
  unicast = { forget = "drop_receiver", lose = "drop_sender" },
}

-- Keys of the table that is passed to neap.layer, and of the declarations in it.
aliases.layer_keys = {
  ask = "prepare_op",
  falling_all = "down_mcast",
  falling_one = "down_ucast",
  gives = "provides",
  hears = "requires_above",
  looks = "readonly",
  may = "validate",
  needs = "requires",
  rising_all = "up_mcast",
  rising_one = "up_ucast",
  still = "end_turn",
  ticket = "request_id",
  unseen = "bypass",
}

-- Methods of `self` in a Lua layer.
aliases.layer_methods = {
  asks = "set_rsvp_limit",
  complain = "violation",
  give = "attach",
  horizon = "set_send_limit",
  keep_member = "hold_member",
  note = "mark",
  room = "send_space",
  sooner = "no_later_than",
  tally = "byte_counter",
  trouble = "warn",
  will_be = "pending_value",
}

-- Fields of a message.
aliases.message_fields = {
  ticket = "request_id",
}

-- Kinds of the events that layers exchange.
aliases.layer_events = {
}

-- Event names for channel:on.
aliases.channel_events = {
  trouble = "warning",
}

-- Fields of the channels in a scenario.
aliases.channel_fields = {
  got = "received",
}

-- Keys of option tables, by the function that takes the table.
aliases.options = {
  run = { prompt = "repl" },
  scenario = { lasts = "holds_for" },
  sim = { keep = "record" },
  stop_when = { complaint = "violation" },
  trace = { own = "internal" },
}

-- Functions and methods, by the module or class that has them.
aliases.methods = {
  random = { yes = "chance" },
  sim = { complaints = "violations", keep = "record", place = "position" },
}

-- REPL commands.
aliases.repl_commands = {
  keep = "record",
}

-- Command-line flags.
aliases.flags = {
  ["--prompt"] = "--repl",
}

-- Environment variables.
aliases.environment = {
  NEAP_PROMPT = "NEAP_REPL",
}

--- Returns the current name for a name that may be deprecated.
---@param renames? table<string, string> a section of this module, such as aliases.attributes.udp
---@param name any
---@return any name the replacement, or `name` itself if it is not deprecated
function aliases.resolve(renames, name)
  return renames and renames[name] or name
end

--- Replaces the deprecated keys of a table. If both keys are present, the new one wins.
---@param renames? table<string, string> a section of this module
---@param given any not modified
---@return any translated a copy, or `given` itself if it is not a table or has no deprecated key
function aliases.translate(renames, given)
  if not renames or type(given) ~= "table" then return given end
  local result = given
  for old, new in next, renames do -- any order: the keys are independent
    if rawget(given, old) ~= nil then
      if result == given then
        result = {}
        for key, value in next, given do result[key] = value end -- any order: a copy
      end
      if result[new] == nil then result[new] = given[old] end
      result[old] = nil
    end
  end
  return result
end

--- Makes the deprecated names readable in a table of functions, without adding keys to it.
---@param renames table<string, string> a section of this module
---@param functions table a module or method table that has no metatable
---@return table functions
function aliases.install(renames, functions)
  return setmetatable(functions, {
    __index = function(_, name) return rawget(functions, renames[name]) end,
  })
end

--- Reads an environment variable, falling back to its deprecated name.
---@param name string the current name
---@return string|nil value
function aliases.getenv(name)
  for old, new in next, aliases.environment do -- any order: at most one entry matches
    if new == name then return os.getenv(name) or os.getenv(old) end
  end
  return os.getenv(name)
end

for old, new in next, aliases.modules do -- any order: the modules are independent
  package.preload[old] = function() return require(new) end
end

return aliases
