-- The definitions for editors, and `neap editor`. language_server_spec.lua has a server read them.

local build = require "support.build"
local classes = require "neap.stack.classes"
local fs = require "neap.base.fs"
local json = require "neap.base.json"
local luals = require "neap.cli.luals"

local function has(text, expected) assert.matches(expected, text, 1, true) end

describe("the definitions for editors", function()
  it("are valid Lua that defines the functions of stack files and every shipped layer #slow",
    function()
    local globals = {}
    setfenv(assert(loadstring(luals.built_in())), globals)()
    for name in ("stack extend before after replace remove env find_address plugin over_tcp "
      .. "from_jgroups encrypted nakack udp fifo_lua check_order"):gmatch "%S+" do
      assert.is_function(globals[name], name)
    end
  end)

  it("give a parameter its choices, default, range and unit", function()
    local text = luals.layer(classes.find "rsvp")
    has(text, '---@field ack_on? "reception"|"completion"|"delivery"\n')
    has(text, "---@field timeout? neap.DurationLike\n")
    has(text, "--- - Default: `all`\n--- - Values: 1 .. 1024 | all | majority (acks)\n")
  end)

  it("make a renamed layer a field of a channel, but no global", function()
    local text = luals.layer(classes.find "discard", "outer")
    has(text, "---@field outer NeapChannelLayer.outer\n")
    assert.is_nil(text:find "\nfunction ")
  end)
end)

describe("neap editor", function()
  local dir
  before_each(function() dir = build.temp_dir() end)
  after_each(function() build.run("rm -r " .. dir) end)

  local function editor(arguments)
    local neap = build.quote(fs.real_path(build.neap))
    return build.run(("cd %s && %s editor %s"):format(dir, neap, arguments))
  end

  it("writes settings, and definitions for the layers of a stack that are not Neap's #slow",
    function()
    local stack = fs.real_path "examples/layers/flow-control/stack.lua"
    local output = editor("--stack " .. build.quote(stack))
    assert.equal("wrote .luarc.json\nwrote window.d.lua\n", output)
    has(build.read(dir .. "/window.d.lua"), "---@field size? number|string\n")
    assert.same({ fs.real_path "lua", (fs.real_path(build.lib .. "/neap")) },
      json.decode(build.read(dir .. "/.luarc.json"))["workspace.library"])
  end)

  it("keeps existing settings, and says what they need", function()
    assert(fs.write_file(dir .. "/.luarc.json", "{}"))
    has(editor "", '"workspace.library" must have ["' .. fs.real_path "lua")
    assert.equal("{}", build.read(dir .. "/.luarc.json"))
  end)

  it("writes nothing if a stack cannot be loaded", function()
    local output, status = editor "--stack missing.lua"
    has(output, "cannot read stack file missing.lua")
    assert.equal(2, status)
    assert.same({}, fs.list(dir))
  end)
end)
