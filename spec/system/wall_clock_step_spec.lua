-- The wall clock jumps forwards and backwards while a group runs (JGRP-2917, libuv issue 261).
--
-- Timers use the monotonic clock, so no timer may fire early, no synchronous send may time out and
-- no member may be suspected. A negative clock origin is not tested: time counts from the start of
-- the simulation, or from system boot.

local build = require "support.build"

-- LD_PRELOAD library that fakes the wall clock. After 700 ms, when the group has formed, the offset
-- alternates between plus and minus one hour every 50 ms.
local SHIM = [[
#define _GNU_SOURCE
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static long long step(void)
{
  static long long begun;
  struct timespec t;
  syscall(SYS_clock_gettime, CLOCK_MONOTONIC, &t);
  long long now = t.tv_sec * 1000LL + t.tv_nsec / 1000000;
  if (!begun) begun = now;
  return now - begun < 700 ? 0 : (now - begun) / 50 % 2 ? 3600 : -3600;
}
int clock_gettime(clockid_t id, struct timespec *t)
{
  int result = (int)syscall(SYS_clock_gettime, id, t);
  if (id == CLOCK_REALTIME || id == CLOCK_REALTIME_COARSE) t->tv_sec += step();
  return result;
}
int gettimeofday(struct timeval *restrict t, void *restrict zone)
{
  struct timespec now;
  (void)zone;
  clock_gettime(CLOCK_REALTIME, &now);
  t->tv_sec = now.tv_sec;
  t->tv_usec = now.tv_nsec / 1000;
  return 0;
}
time_t time(time_t *at)
{
  struct timespec now;
  clock_gettime(CLOCK_REALTIME, &now);
  if (at) *at = now.tv_sec;
  return now.tv_sec;
}
]]

local SCRIPT = [[
local neap = require "neap"
neap.run(function()
  local group, wall, min, max = "h25-" .. neap.now(), os.time(), 0, 0
  local with = { gms = { join_timeout = "200ms" },
    fd_all = { timeout = "5s", interval = "100ms" },
    stable = { interval = "100ms" }, rsvp = { timeout = "5s" } }
  local function join(name)
    return assert(neap.join(group, { stack = "lan", name = name, with = with,
      on = { message = function() end } }))
  end
  local ann, bob = join "ann", join "bob"
  while #ann:view().members < 2 do neap.sleep "5ms" end
  local since, failed, early, sent, steps, last = neap.now(), 0, 0, 0, 0, 0
  while neap.now() - since < 30e9 and steps < 24 do
    local before = neap.now()
    neap.sleep "20ms"
    local slept = neap.now() - before
    if slept < 20e6 then early = early + 1 end
    sent = sent + 1
    if not ann:send("m", { rsvp = "delivery" }) then failed = failed + 1 end
    local step = os.time() - wall
    min, max = math.min(min, step), math.max(max, step)
    if math.abs(step - last) > 3000 then steps = steps + 1 end
    last = step
  end
  print(("stepped=%s failed=%d early=%d enough=%s suspected=%d members=%d"):format(
    tostring(steps >= 20 and max - min > 7000), failed, early, tostring(sent > 10),
    ann.stack.fd_all.suspected + bob.stack.fd_all.suspected, #bob:view().members))
  bob:close()
  ann:close()
end)
]]

describe("a jumping wall clock", function()
  it("affects neither timers nor failure detection #real #slow", function()
    if os.getenv "NEAP_SAN" then
      pending "the clock shim cannot be preloaded ahead of the sanitizer runtime"
      return
    end
    local source, shim = build.write("h25.c", SHIM), build.scratch .. "/h25.so"
    local output, code = build.run(("cc -shared -fPIC -o %s %s"):format(shim, source))
    assert(code == 0, output)
    local text = build.run(("LD_PRELOAD=%s timeout 60 %s run %s"):format(shim,
      build.neap, build.write("h25.lua", SCRIPT)))
    assert(text:find("stepped=true failed=0 early=0 enough=true suspected=0 members=2",
      1, true), text)
  end)
end)
