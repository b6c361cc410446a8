-- The page of a report in a headless Chromium, looked at and pressed as a person would, where there
-- is one; make test does not install it: it takes longer than all specs of the report.

local build = require "support.build"
local chromium = require "support.chromium"
local sample = require "fixtures.sample_report"

local group, options, story = sample.group, sample.options, sample.run
local HOSTILE = sample.HOSTILE

describe("the page #real", function()
  local page
  local missing = chromium.missing()

  local function open(sim, given)
    local path = build.write("report.html", "")
    assert(sim:report(path, given))
    page = page or chromium.start { width = 1280, height = 900 }
    page:visit(path)
  end

  teardown(function()
    if page then page:close() end
  end)

  -- Presses the button on the first arrow of this name, as a person would.
  local function click(label)
    local place = page:value(([[(() => {
      document.getElementById("diagram").scrollIntoView({ block: "center" });
      return neapReport.place(neapReport.packets.find((one) => one.label === %q).index);
    })()]]):format(label))
    page:click(place.x, place.y)
    return page:value 'document.getElementById("details").innerText'
  end

  it("shows the headers of an arrow that is clicked, and what became of its message", function()
    if missing then pending(missing) end
    local sim, members = story { report = true }
    members.ann:send(HOSTILE)
    sim:run "10ms"
    open(sim, { title = HOSTILE })
    local text = click "xmit_rsp 4"
    for _, words in ipairs { "xmit_rsp 4", "again", "from%s+ann", "to cho", "message 3",
      "nakack xmit_rsp", "seqno%s+4", "asked for%s+3.0%d+ s by cho", "delivered%s+cho, after" } do
      assert(text:find(words), ("no %q in:\n%s"):format(words, text))
    end
    page:value 'document.querySelector("button[data-theme=dark]").click()'
    assert.equal("dark", page:value "document.documentElement.dataset.theme")
    page:value 'document.getElementById("find").focus()'
    page:call("Input.insertText", { text = "window.broken" })
    assert(page:value('document.getElementById("found").textContent'):find "^1 of")
    assert(page:value 'document.title' == HOSTILE and page:value "window.broken === undefined")
    page:call("Input.dispatchKeyEvent", { type = "keyDown", key = "Enter" })
    local details = page:value 'document.getElementById("details").innerText'
    assert(details:find("window.broken", 1, true), details)
    assert(page:value "location.hash":find "^#packet%-%d+$")
    assert.same({}, page:errors())
    assert(page:value "document.documentElement.scrollWidth <= innerWidth", "wider than the window")
  end)

  it("is quick with 20 000 packets", function()
    if missing then pending(missing) end
    local sim, members = group(options { report = true, loss = 0.02 },
      { "ann", "bob", "cho", "dee", "eve" })
    for n = 1, 5000 do
      members.ann:send("message " .. n)
      sim:run "1ms"
    end
    open(sim)
    assert.equal("20.0 k", page:value('document.getElementById("diagram-note").textContent')
      :match "^%S+ %S+")
    page:value 'document.getElementById("zoom-all").click()'
    local took = page:value [[(() => {
      const times = Array.from({ length: 9 }, () => {
        const start = performance.now();
        neapReport.draw();
        return performance.now() - start;
      });
      return times.sort((a, b) => a - b)[4];
    })()]]
    assert(took < 250, ("%d ms to draw all of it"):format(took)) -- 25 ms where nothing else runs
    local function seen(selector) -- Arrows in sight, when this is pressed.
      page:value(([[document.querySelector(%q).click(), neapReport.draw()]]):format(selector))
      return page:value "neapReport.seen()"
    end
    local all = page:value "neapReport.seen()"
    assert(all > 15000, all)
    assert.equal(0, seen "#lanes button:nth-of-type(1)") -- ann alone
    local two = seen "#lanes button:nth-of-type(2)"
    assert(two > 3000 and two < all / 3, two)
    assert(seen "#kinds button:nth-of-type(1)" < two / 10, "data are left out")
    local file = io.open(build.scratch .. "/report.html")
    local size = file:seek "end"
    file:close()
    assert(size < 4e6, size)
    assert.same({}, page:errors())
  end)
end)
