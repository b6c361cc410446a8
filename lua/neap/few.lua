-- few: names in a line that stays short however many there are: "ann bob cho and 197 more".

local ALL, SOME = 10, 3 -- so many are all named; of more, so many

return function(names)
  if #names <= ALL then return table.concat(names, " ") end
  return ("%s and %d more"):format(table.concat(names, " ", 1, SOME), #names - SOME)
end
