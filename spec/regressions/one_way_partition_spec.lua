-- The coordinator hears both ends of a cut, so nobody is put out; senders stood without a word.

local group = require "support.group"

describe("a lasting cut of one way", function()
  it("is trouble at both ends, once, and loses nothing", function()
    local g, said = group.new { with = { nakack = { window_messages = 16 } } }, {}
    for _, name in ipairs(g.names) do
      g[name]:on("warning", function(trouble) table.insert(said, name .. " " .. trouble.text) end)
    end
    g.sim:cut { from = "cho", to = "bob" }
    g.sim:spawn(function()
      for n = 1, 40 do g.cho:send(n) end
    end)
    g.sim:run "5min"
    assert.equal(2, #said)
    assert.matches("^cho .*send to the group blocked for a minute", said[1])
    assert.matches("^bob .*no traffic from cho", said[2])
    g.sim:heal()
    g:quiesce()
    assert.equal(group.sequence(40), g:got "bob")
  end)
end)
