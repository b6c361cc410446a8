-- Coding conventions that clang-format and luacheck cannot check.

local source = require "project.source"

local C = source.files("csrc", "%.[ch]$")
local LAYERS = source.files("csrc/layers", "%.[ch]$")
local LUA = source.files("lua", "%.lua$")
local ALL = source.files("csrc lua stacks spec examples", "%.[chlua]+$")

-- Layers allocate from pools. These files may also call malloc, for the stated purpose.
local MAY_ALLOCATE = {
  ["check/check_raft.c"] = "checker state",
  ["check/check_rsvp.c"] = "checker state",
  ["check/check_stable.c"] = "checker state",
  ["check/pending.h"] = "each multicast that the application has not finished processing",
  ["check/check_sync.c"] = "checker state",
  ["discovery/file_ping.c"] = "the content of a file",
  ["discovery/hosts.c"] = "the list of hosts, when the layer is opened",
  ["encrypt/session.c"] = "each session of another member",
  ["flush/flush.c"] = "the streams of each view, and their buffers for forwarded multicasts",
  ["flush/report.c"] = "each report and cut",
  ["flush/stream.c"] = "the ring of copies, and the bodies that cannot share a slab",
  ["frag.c"] = "a buffer, when the layer is opened",
  ["nakack/digest.c"] = "each stream that is redelivered after a state transfer",
  ["nakack/holds.c"] = "each hold",
  ["nakack/jgroups.c"] = "each stream that waits for a JGroups member after a join or merge",
  ["nakack/parity.c"] = "each stream and block that is repaired by parity",
  ["nakack/receiver.c"] = "each stream whose sender sends congestion probes",
  ["raft/client.c"] = "each synchronous send and read barrier",
  ["raft/machine.c"] = "each proposal that has several parts, and the sessions in a snapshot",
  ["raft/snapshot.c"] = "the sessions in a snapshot",
  ["raft/stream.c"] = "each packet of entries that is on its way or waits, and the rings",
  ["raft/voters.c"] = "each member",
  ["rsvp/receiver.c"] = "each synchronous send that is not yet acked",
  ["rsvp/sender.c"] = "each synchronous send and its targets",
  ["sequencer.c"] = "the queues of each view",
  ["settings/coordinator.c"] = "each queued group-wide change",
  ["settings/member.c"] = "the plan of a change, at the first vote",
  ["stable.c"] = "a buffer for each view",
  ["transport/seed_hosts.c"] = "each report on the hosts of the seeds",
  ["transport/tcp_connection.c"] = "each connection",
  ["transport/tcp_route.c"] = "each address in use",
}

local VAGUE_FILE_NAMES = { util = true, utils = true, common = true, misc = true, helper = true,
  helpers = true, manager = true, data = true, info = true }

local function forbid_calls(paths, functions, is_exempt)
  return source.rule(function(report)
    for _, path in ipairs(paths) do
      local code = is_exempt and is_exempt(path) and "" or source.code(path)
      for name in functions:gmatch "%S+" do
        if code:find("%f[%w_]" .. name .. "%s*%(") then report("%s calls %s", path, name) end
      end
    end
  end)
end

describe("C code #once #slow", function()
  it("takes randomness from the world and never sleeps",
    forbid_calls(C, "rand random drand48 usleep sleep gettimeofday"))

  it("writes what the layers share about a peer only in core/progress.h", source.line_rule(
    source.files("csrc", "%.c$"), function(line)
      return line:find "cast_progress[%w_.]* = " or line:find "progress%->%w+_at = "
        or line:find "%f[%w]peer%->[%w_]*reply_time = " or line:find "%f[%w]peer%->base_rtt = "
        or line:find "%w%w%->alive_at = "
    end))

  it("reads numbers only with neap_text_read_number, which ignores the locale",
    forbid_calls(C, "strtod strtof strtold atof", function(path) return path:find "/text%.c$" end))

  it("writes numbers only with neap_text_add, likewise", source.rule(function(report)
    for _, path in ipairs(C) do
      local code = source.read(path):gsub("/%*.-%*/", " "):gsub("%%%%", "")
      for statement in code:gmatch ".-[;{}]\n" do
        local has_conversion = statement:find '"[^\n]-%%[-+#%d.*]*[lL]?[aefgEG][^\n]-"'
        if has_conversion and not statement:find "neap_text_add%(" then
          report("%s: %s", path, statement)
        end
      end
    end
  end))

  it("reads the clock only in csrc/real", forbid_calls(C, "time clock_gettime uv_hrtime",
    function(path) return path:find "^csrc/real/" end))
end)

describe("layer code #once #slow", function()
  it("neither prints nor reads the environment",
    forbid_calls(LAYERS, "printf getenv neap_input_variable"))

  it("allocates from pools", forbid_calls(LAYERS,
    "malloc calloc realloc neap_malloc neap_calloc neap_realloc",
    function(path) return MAY_ALLOCATE[path:match "^csrc/layers/(.*)"] end))

  -- Messages are pooled, so a new header still contains the fields of an earlier message. Assigning
  -- the whole struct ensures that no stale field remains.
  it("assigns a new header as a whole", source.line_rule(LAYERS, function(line)
    return line:find "_hdr_put%(.-%)%s*%->"
  end))

  it("leaves the ids of its headers to schema/headers.def", forbid_calls(LAYERS, "NEAP_HEADER_DEF"))

  it("has no conditional compilation", source.line_rule(LAYERS, function(line)
    return line:find "^#if" and not line:find "_H$"
  end))
end)

describe("Lua code #once #slow", function()
  it("calls print only in the REPL",
    forbid_calls(LUA, "print", function(path)
      return path:find "repl" or path:find "cli/variant" -- The latter, in a script that it writes.
    end))

  -- A loop over `pairs` or `next` can hang in a finalizer; see keys.each.
  it("iterates with keys.each instead of pairs or next", source.rule(function(report)
    for _, path in ipairs(LUA) do
      local code = source.code(path)
      if code:find "%f[%w_]pairs%s*[({]" or code:find "%sin[%s(]+next%f[^%w_]" then
        report("%s uses pairs or next for a loop", path)
      end
    end
  end))

  -- The iteration order of a table varies between runs, but a seed must reproduce a simulation.
  -- Each use therefore needs an "any order" comment to confirm that the order does not matter.
  it("marks each keys.each as independent of order", source.line_rule(LUA, function(line)
    return line:find " in keys%.each%f[^%w_]" and not line:find "%-%- any order"
  end))

  -- After an append such as `t[#t + 1] = VALUE`, where VALUE also reads the length of `t`, code
  -- compiled by LuaJIT 2.1.0-beta3 can still see the old length.
  it("does not use a table's length in a value appended to it", source.line_rule(ALL, function(line)
    local list, value = line:match "([%w_.]+)%[#[%w_.]+ %+ 1%] = (.*)"
    if not list then list, value = line:match "table%.insert%(([%w_.]+), (.*)" end
    return list and value:gsub("[%w_.]+", { [list] = "\1" }):find "#\1"
  end))

  it("declares no FFI function that returns uint32_t", source.line_rule(LUA, function(line)
    return line:find "^%s*uint32_t%s+[%w_]+%s*%("
  end))
end)

describe("every source file #once #slow", function()
  it("fits in 100 columns and has no trailing spaces", source.line_rule(ALL, function(line)
    return #line > 100 and not line:find "https?://" or line:find "%s$"
  end))

  it("starts with a comment, unless its header does", source.rule(function(report)
    local exists = {}
    for _, path in ipairs(ALL) do exists[path] = true end
    for _, path in ipairs(ALL) do
      local start = source.read(path):sub(1, 2)
      local is_exempt = path:find "^stacks/" or path:find "%.c$" and exists[path:sub(1, -2) .. "h"]
      if not (is_exempt or start == "/*" or start == "--" or start == "#!") then
        report("%s has no file comment", path)
      end
    end
  end))

  it("is named after its responsibility", source.rule(function(report)
    for _, path in ipairs(ALL) do
      if VAGUE_FILE_NAMES[path:match "([^/]+)%.%w+$"] then report("%s", path) end
    end
  end))

  -- The patterns below contain brackets so that this check does not report its own source lines.
  it("has no unfinished work", source.line_rule(ALL, function(line)
    for _, pattern in ipairs { "TO[D]O", "FIX[M]E", "X[X]X" } do
      if line:find(pattern) then return true end
    end
  end))
end)
