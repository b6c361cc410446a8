-- A layer whose operation `run` evaluates its argument as Lua code, which gets the layer as `self`.

local function run(self, code)
  return assert(loadstring("local self, neap = ..., require 'neap' " .. code))(self)
end

return require("neap").layer "probe" {
  doc = "Evaluates code.",
  ops = { run = { doc = "Evaluates its argument.", run = run } },
}
