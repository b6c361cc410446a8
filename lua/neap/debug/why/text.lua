-- Formats values for the text of a `why` diagnosis.

local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"
local to_text = require "neap.base.to_text"

local text = {}

local MAX_NAMES = 6 -- Longer lists of member names are abbreviated to fit on one line.

--- Formats a measured duration, such as "1.0 s" or "12.3 ms".
---@param duration number|neap.Duration a number is in nanoseconds
---@return string text
function text.elapsed(duration)
  local ns = tonumber(quantity.is(duration) and duration.ns or duration)
  if ns >= 1e9 then return ("%.1f s"):format(ns / 1e9) end
  return ("%.1f ms"):format(ns / 1e6)
end

text.count = require("neap.base.format").count

--- Formats a seqno, which may be a 64-bit integer.
---@param seqno integer
---@return string text
function text.seqno(seqno) return (to_text(seqno):gsub("U?LL$", "")) end

--- Formats a range of seqnos, such as "#3" or "#3..#5".
---@param first integer
---@param last integer
---@return string text
function text.seqnos(first, last)
  if last <= first then return "#" .. text.seqno(first) end
  return ("#%s..#%s"):format(text.seqno(first), text.seqno(last))
end

--- Names a message as "ann#5", or as "a message from ann" if no reliable layer gave it a seqno.
---@param message neap.Message
---@return string text
function text.message(message)
  if (message.seqno or 0) == 0 then return "a message from " .. message.from end
  return ("%s#%d%s"):format(message.from, message.seqno, message.to and " to " .. message.to or "")
end

--- Formats a list such as "ann, bob and cho". Long lists are abbreviated.
---@param names string[]
---@return string text
function text.names(names)
  if #names < 2 then return names[1] or "no member" end
  if #names > MAX_NAMES then
    local shown = MAX_NAMES - 1
    return ("%s and %d more"):format(table.concat(names, ", ", 1, shown), #names - shown)
  end
  return table.concat(names, ", ", 1, #names - 1) .. " and " .. names[#names]
end

--- Returns the expression for a local member in REPL input. Its name may not be an identifier.
---@param name string
---@return string code
function text.variable(name) return keys.is_name(name) and name or ("_G[%q]"):format(name) end

--- Formats a view, such as "view ann|2 { ann bob }".
---@param view neap.View
---@return string text
function text.view(view)
  return ("view %s { %s }"):format(view.id, table.concat(view.members, " "))
end

--- Describes a decision of gms about a member, such as admitting or excluding it.
---@param decider string name of the member that made it
---@param decision table an item of Snapshot:decisions
---@return string text
function text.decision(decider, decision)
  return ("decision at %s: %s %s (%s), %s ago"):format(decider, decision.member, decision.action,
    decision.reason, text.elapsed(decision.age))
end

return text
