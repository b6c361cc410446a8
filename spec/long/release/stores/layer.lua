-- Stores a layer's durable fields and records, in the default directory. See contents.lua.

local contents = require "contents"
local neap = require "neap"

local channel, fields, store
local sync_count = 0

local function count_sync() sync_count = sync_count + 1 end

local keeper = neap.layer "keeper" {
  doc = "Has durable fields and a store.",
  durable = { rounds = 0, text = "", is_used = false, log = {} },
  open = function(self) fields, store = self, self:open_store "records" end,
  each_down = function(self, m)
    local round = tonumber(m.body)
    self.rounds, self.text, self.is_used = round, contents.BYTES, true
    self.log[round] = contents.values(round)
    contents.fill(store, round)
    store:sync(count_sync)
    self:pass_up(self:new { body = "durable" }) -- It leaves the layer once the fields are synced.
  end,
}

local function check(rounds)
  local stack = neap.stack(function(s)
    return s.stack "kept" { "Stores data.", keeper {}, s.udp {} }
  end)
  channel = neap.assert(neap.join("g", { name = "dee", stack = stack }))
  channel:on("message", count_sync)
  local log = {}
  for round = 1, rounds do log[round] = contents.values(round) end
  local is_used = rounds > 0
  contents.expect("durable fields", { rounds, is_used and contents.BYTES or "", is_used, log },
    { fields.rounds, fields.text, fields.is_used, fields.log })
  contents.expect_records(store, rounds)
end

local function write(round)
  sync_count = 0
  neap.assert(channel:send(tostring(round)))
  repeat neap.sleep "10ms" until sync_count == 2
end

contents.main(check, write)
