-- Runs the worked example of 16-debugging.md on three hosts, whose clocks differ by hours.

local build = require "support.build"
local dkjson = require "dkjson"
local fs = require "neap.base.fs"
local guide = require "support.guide"
local netns = require "support.netns"

local CLOCK_OFFSETS = { ann = 7200, bob = 0, cho = 86400 } -- Seconds.

local function with_clock(seconds)
  return ("unshare --time --monotonic %d --fork --kill-child"):format(seconds)
end

-- Removes what depends on the load of the machine: times, remarks about late packets, and acks that
-- happen to share a packet with another message. A line of dots in the guide may stand for no line.
local function without_timing(text)
  text = text:gsub("\n%.%.%.\n", "...\n")
  return (text:gsub(" +%-?%d+%.%d%f[%D]", " TIME"):gsub("; [%l ]+: arrives at TIME", "")
    :gsub("%[[%l ]+: arrives at TIME; ", "["):gsub(" +%[[%l ]+: arrives at TIME%]", "")
    :gsub("%l+ ack seqno=[^|\n]*| ", "")
    :gsub(" | %l+ ack seqno=[^|\n]- B", ""))
end

-- Returns the packets in the diagram of a report that concern bob's multicast `seqno`, as text.
local function packets_in_report(page, seqno)
  local list, time, sent = {}, 0, {}
  for _, packet in ipairs(page.packets) do
    local label, copies, fates = page.strings[packet[4] + 1], packet[9], {}
    time = time + packet[1]
    for at = 1, #copies, 3 do
      fates[#fates + 1] = page.lanes[copies[at] + 1] .. (copies[at + 1] < 0 and " (lost)" or "")
    end
    table.sort(fates)
    local kind = label:match("(xmit_%l+) " .. seqno) or label:match("^(msg) " .. seqno .. "$")
    if kind and not sent[kind] then
      sent[kind], list[#list + 1] = time,
        ("%s from %s to %s"):format(kind, page.lanes[packet[2] + 1], table.concat(fates, ", "))
    end
  end
  return list, sent.xmit_rsp - sent.msg
end

describe("debugging a live group #real #slow #serial", function()
  local unavailable = netns.unavailable()
  if unavailable then return pending(unavailable) end
  local has_time_namespaces = select(2, build.run(with_clock(1) .. " true")) == 0

  local function check_report(run)
    assert.equal(2, run.sessions)
    local html = assert(fs.read_file(run.dir .. "/orders.html"))
    local page = dkjson.decode(html:match '<script type="application/json" id="run">(.-)</script>')
    for _, seqno in ipairs { 3, 7 } do
      local packets, repair_time = packets_in_report(page, seqno)
      assert.same({ "msg from bob to ann, cho (lost)", "xmit_req from cho to bob",
        "xmit_rsp from bob to cho" }, packets)
      assert.is_true(repair_time > 0 and repair_time < 10e9)
    end
    for _, observer in ipairs(has_time_namespaces and page.observers or {}) do
      assert.near(CLOCK_OFFSETS[observer.name] - CLOCK_OFFSETS.ann, observer.ahead / 1e9, 1)
    end
  end

  it("locates a loss and shows its repair, as in the guide", function()
    netns.with({ "ann", "bob", "cho" }, function(net)
      local function prefix(host)
        return ("nsenter --net=%s %s"):format(net:path(host),
          has_time_namespaces and with_clock(CLOCK_OFFSETS[host]) or "")
      end
      guide.run("examples/guides/16-debugging.md", check_report,
        { prefix = prefix, normalize = without_timing })
    end)
  end)
end)
