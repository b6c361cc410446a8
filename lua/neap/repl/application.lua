-- The application that the members of `neap repl` run. It prints what a member receives, and has a
-- state to transfer: a text that lists the latest multicasts, such as "ann: hello, bob: hi".

local Services = require "neap.channel.services"
local State = require "neap.channel.state"
local inquiry = require "neap.channel.inquiry"
local shape = require "neap.base.shape"
local show = require "neap.repl.show"

local application = {}

local MAX_STATE_BYTES = 200 -- A state is printed whole, so it should fit in a few lines.
local IS_REPL = "is_repl" -- An inspection query that only a REPL answers with true.

-- Returns the name of a sender. Without gms, messages identify their sender only by address.
local function sender_name(session, from)
  for _, name in ipairs(session.order) do
    if session.members[name].address == from then return name end
  end
  return from
end

local function shorten(state)
  return #state > MAX_STATE_BYTES and "..." .. state:sub(#"..." - MAX_STATE_BYTES) or state
end

-- A live REPL may have joined the group of another program, which must not load the REPL's state.
-- The question is an inspection query, because those pass a barrier and a flush.
local function provide_only_to_repls(channel, provide)
  local inspect = Services.INSPECT
  channel:serve(inspect, function(query)
    return query == IS_REPL or Services.defaults[inspect](channel, query)
  end)
  -- The test lives as long as `provide`, which the channel holds, so it must not hold the channel.
  local weak = setmetatable({ channel = channel }, { __mode = "v" })
  State.restrict(provide, function(requester)
    return inquiry.ask(weak.channel, requester, IS_REPL, shape.flag) == true
  end)
end

--- Opens a member that runs the application.
---@param session ReplSession
---@param name string the member's name
---@param open fun(on: neap.Handlers): neap.Channel?, string?, string? joins with these handlers
---@return neap.Channel? channel
---@return neap.ErrorCode? code
---@return string? detail
function application.join(session, name, open)
  local state = ""
  local channel, code, detail = open {
    message = function(msg)
      local from = sender_name(session, msg.from)
      session.notify(show.message(name, from, msg))
      if msg.to then return end
      local separator = state == "" and "" or ", "
      local body = show.body(msg.body, msg.literal)
      state = shorten(("%s%s%s: %s"):format(state, separator, from, body))
    end,
    view = function(view)
      if not session.is_forming then session.notify(show.view(name, view)) end
    end,
    warning = function(warning) session.notify(show.warning(name, warning.text)) end,
  }
  if not channel then return nil, code, detail end
  if not channel.state_transfer then return channel end
  local function provide() return state end
  channel:state_transfers():keep() -- The user decides when to fetch, and from which program.
  channel:on("state_request", provide)
  channel:on("state", function(fetched)
    state = shorten(fetched)
    session.notify(show.state(name, state))
  end)
  if not session.sim then provide_only_to_repls(channel, provide) end
  return channel
end

return application
