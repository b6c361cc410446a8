-- choices: "did you mean", for lists that are short enough to be told when nothing is near.

local nearest = require "neap.nearest"

return function(wanted, words)
  if type(words) == "table" then words = table.concat(words, " ") end
  local near = nearest(wanted, words)
  return near ~= "" and near or "; there are: " .. words
end
