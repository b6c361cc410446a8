-- neap help: describes a subcommand, layer, attribute, guarantee, stack or Lua function.

local syntax = require "neap.cli.syntax"
local topics = require "neap.doc.help"

local help = {}

local WIDTH = 100

--- Runs `neap help`, which prints the help for a topic, or an overview if none is given.
---@param args { topic: string? }
---@return integer status
---@return string? error
function help.main(args)
  local usage = syntax.help(args.topic)
  local text, err = topics.text(args.topic, WIDTH, usage ~= nil)
  if not usage and not text then return 1, err end
  io.write(usage or "", usage and text and "\n\n" or "", text or "", "\n")
  return 0
end

return help
