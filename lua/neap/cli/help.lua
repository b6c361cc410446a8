-- neap help: describes a subcommand or any topic of neap.doc.help.

local syntax = require "neap.cli.syntax"
local topics = require "neap.doc.help"

local help = {}

local WIDTH = 100

--- Runs the command.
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
