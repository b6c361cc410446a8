-- neap help: describes a subcommand, layer, attribute, guarantee, stack or Lua function.

local api = require "neap.repl.help.api"
local escape = require "neap.base.escape"
local syntax = require "neap.cli.syntax"
local topics = require "neap.repl.help"

local help = {}

local WIDTH = 100

local SUMMARY = [[
Usage: neap <command> ...

  neap repl            try a simulated group; type help() there
  neap run app.lua     run a program
  neap check my.lua    validate a stack file
  neap show lan        print the parameters of a stack

`neap help TOPIC` takes a name in any case, or text to search for:

]]

-- Points to the functions that have the name of a subcommand.
local function list_namesakes(name)
  local found = {}
  for _, entry in ipairs(api.entries()) do
    if entry.name:match "[.:]([%w_]+)$" == name then table.insert(found, entry.name) end
  end
  return found[1] and "Functions of this name have their own topics: " .. table.concat(found, ", ")
end

--- Runs `neap help`, which prints the help for a topic, or an overview if none is given.
---@param args { topic: string? }
---@return integer status
---@return string? error
function help.main(args)
  if not args.topic then
    io.write(SUMMARY, topics.text(nil, WIDTH), "\n")
    return 0
  end
  local name = args.topic:lower()
  local usage = name == "commands" and syntax.help() or syntax.help(name)
  local text, err = usage and list_namesakes(name), nil
  if not text then text, err = topics.text(args.topic, WIDTH, usage ~= nil) end
  if not usage and not text then return 1, err end
  io.write(usage or "", usage and text and "\n\n" or "", escape.lines(text or ""), "\n")
  return 0
end

return help
