-- The protocols whose mutants are compared. Each of the bounds takes the check under a second.

local function protocol(name, path, workload, bounds)
  local file = assert(io.open(path))
  local source = file:read "*a"
  file:close()
  return { name = name, source = source, workload = workload, bounds = bounds }
end

return {
  protocol("paxos", "examples/protocols/paxos/paxos.lua", "consensus", {
    { requests = 2, timeouts = 0, restarts = 1 }, { requests = 1, timeouts = 1, restarts = 1 } }),
  protocol("abd", "spec/long/search/abd.lua", "register", {
    { requests = 2, timeouts = 0, restarts = 1 } }),
  protocol("commit", "examples/protocols/two-phase-commit/commit.lua", nil, {
    { requests = 1, timeouts = 2, restarts = 2 }, { requests = 2, timeouts = 0, restarts = 0 } }),
}
