-- neap recover: makes one member's raft storage, or a backup of it, the start of a new cluster.

local C = require "neap.base.cdef"
local World = require "neap.runtime.world"
local escape = require "neap.base.escape"
local ffi = require "ffi"
local fs = require "neap.base.fs"
local neap = require "neap"
local open_store = require("neap.runtime.store").open_for_application

local recover = {}

local WARNING = [[
Recovery makes $name the only voter of a new cluster. Confirmed entries that this log lacks are
lost, and unconfirmed ones that it has are committed. Stop all members of the old cluster first,
and choose the log with the highest term, or of those the longest.
]]
local NEXT_STEPS = [[
$name is now the only voter of a new cluster, whose indexes are 2^32 higher. Confirmed entries may
have been lost. Start $name with all the future voters in NEAP_VOTERS. Then start the others with
that list and new directories, and add each with raft:add_voter. Keep their old directories until
you have checked the data, but never start them again.
]]

-- Returns the summary of the old log, or nil and a message.
local function run(directory, force)
  local store, code, detail = open_store(World.current(), "raft", { directory = directory },
    not force)
  if code == "refused" then return nil, directory .. " is in use; stop its member first" end
  if not store then return nil, detail end
  local summary, err = ffi.new "struct neap_raft_summary", ffi.new "struct neap_error"
  if C.neap_bind_raft_recover(store.world.pointer, store.c, summary, err) < 0 then
    detail = ("cannot use the log in %s: %s"):format(directory, ffi.string(err.text))
  elseif force then
    detail = select(3, store:sync())
  end
  store:close()
  return not detail and summary, detail
end

--- Runs `neap recover`.
---@param args { directory: string, force: boolean? }
---@return integer status
---@return string? message
function recover.main(args)
  if fs.type(args.directory) == "file" then
    return 1, args.directory .. " is a file; name a directory that contains it as raft.db"
  end
  local path = args.directory .. "/raft.db"
  if fs.type(path) ~= "file" then return 1, path .. " does not exist" end
  -- A store without its lock file is a backup. It must stay one until it has been recovered.
  local lock = path .. "-lock"
  local needs_lock = args.force and not fs.type(lock)
  if needs_lock then
    local file, problem = fs.open_private(lock, "a")
    if not file then return 1, problem end
    file:close()
  end
  local summary, problem
  neap.run(function() summary, problem = run(args.directory, args.force) end)
  if needs_lock and not summary then os.remove(lock) end
  if not summary then return 1, problem end
  local name = ffi.string(summary.name)
  io.write(escape.lines(("%s in group %s, cluster %s: last term %d, %d entries\n%s"):format(name,
    ffi.string(summary.group), bit.tohex(summary.cluster), summary.last_term, summary.length,
    (args.force and NEXT_STEPS or WARNING):gsub("%$(%a+)", { name = name }))))
  if summary.is_outvoted then
    print "WARNING: the state of this member differed from the majority's. Prefer another member's."
  end
  io.stdout:flush()
  if args.force then return 0 end
  return 1, "nothing was changed; repeat with --force to recover"
end

return recover
