-- seeds: a story over many seeds; a failure says which.
--
-- NEAP_SEEDS: no more than so many, for the variants of `make test` that are slow.

local MOST = tonumber(os.getenv "NEAP_SEEDS" or "") or math.huge
assert(MOST >= 1, "NEAP_SEEDS is 1 at least")

local seeds = {}

-- f(seed) for 1 .. count, in every variant: for specs that judge the sum of them.
function seeds.all(count, f)
  for seed = 1, count do
    local ok, problem = xpcall(f, debug.traceback, seed)
    if not ok then error(("seed %d: %s"):format(seed, tostring(problem)), 3) end
  end
end

-- The same where each seed is judged by itself.
function seeds.each(count, f) return seeds.all(math.min(count, MOST), f) end

return seeds
