-- Advances a simulation to a point that sim:position returned in another one with the same seed and
-- inputs. Ignores breakpoints, and raises an error if the run does not reach the position.

return function(sim, position)
  local function is_there()
    local now = sim:position()
    return now.steps == position.steps and now.items == position.items
  end
  local stepping = { steps = position.steps, items = position.items }
  while position.halted and not is_there() do
    local result = sim.world:drive(position.time, false, nil, stepping)
    assert(result == "halt", "the run did not reach the given position")
  end
  while not position.halted and sim.world:drive(position.time) == "halt" do end
  sim.world:raise_errors()
end
