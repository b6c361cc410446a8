-- disturb: faults by name: those of a simulated network and of its members; on real ones what the
-- layers drop, delay and dupl can do, where a stack has them.
--
-- Every rule made here has a number, which hits, clear and rules know; on real members one number
-- stands for the rule in each stack that has the layer.

local Record = require "neap.runtime.recorder"
local keys = require "neap.base.keys"
local errors = require "neap.base.errors"
local format = require "neap.base.format"

local disturb = { title = "Disturb", changes = true }

disturb.rows = {
  { "drop", "drop { layer = \"nakack\", seqno = 5, times = 1 }",
    "lose what fits: from, to, layer and its header's fields, body; gives the rule's number" },
  { "delay", "delay { to = \"bob\", by = \"30ms\" }", "the same, but it only comes later" },
  { "dupl", "dupl { to = \"bob\", times = 3 }", "the same, but it comes twice" },
  { "rules", "rules()", "what is in force, and how often each has hit", looks = true },
  { "hits", "hits(1)", "how often rule 1 has hit", looks = true,
    example = "hits(drop { to = \"bob\" })" },
  { "clear", "clear(1)", "ends rule 1; clear() ends all" },
  { "loss", "loss(0.1)", "lose one packet in ten", simulated = true },
  { "latency", "latency \"5ms\"", "how long a packet takes", simulated = true },
  { "partition", "partition({ \"ann\" }, { \"bob\" })", "no packets between them; heal() ends it",
    simulated = true },
  { "cut", "cut { from = \"ann\", to = \"bob\" }", "one way; heal() ends it", simulated = true },
  { "heal", "heal()", "ends what partition and cut did", simulated = true },
  { "pause", "pause \"bob\"", "bob stands still, and packets wait; resume \"bob\"",
    simulated = true },
  { "resume", "resume \"bob\"", "bob goes on", simulated = true },
  { "kill", "kill \"bob\"", "bob stops without a goodbye", simulated = true },
  { "join", "join \"dee\"", "one more member", simulated = true },
}

-- ---- rules --------------------------------------------------------------------------------------

-- Rules are the world's, not a prompt's: whoever is attached next finds them.  By their number:
-- what, given, cleared; of real members also two functions, hits and clear.
local function ruled(session)
  local owner = session.sim or session.world or session
  owner.ruled = owner.ruled or {}
  return owner.ruled
end

local function each_rule(session, f)
  local all = ruled(session)
  for _, id in ipairs(keys.sorted(all)) do
    if not all[id].cleared then f(all[id], id) end
  end
end

local function rule_of(session, id)
  local rule = ruled(session)[id]
  if rule and not rule.cleared then return rule end
  errors.raise("there is no rule %s; rules() lists them", tostring(id))
end

local function hits_of(session, id)
  return session.sim and session.sim:hits(id) or rule_of(session, id).hits()
end

local function list(session)
  local lines = {}
  each_rule(session, function(rule, id)
    lines[#lines + 1] = { id = id, what = rule.what == "duplicate" and "dupl" or rule.what,
      rule = format.arguments(rule.given), hits = hits_of(session, id) }
  end)
  for _, one in ipairs(session.sim and session.sim.divided or {}) do
    lines[#lines + 1] = { id = "-", what = one.what, rule = one.text .. "; heal() ends it",
      hits = "" }
  end
  for _, key in ipairs(keys.sorted(session.sim and session.sim.chances or {})) do
    local one = session.sim.chances[key]
    lines[#lines + 1] = { id = "-", what = one.what, hits = "",
      rule = ("%s of %s; 0 ends it"):format(one.value, one.link or "all packets") }
  end
  return lines[1] and lines or "no rules"
end

local function clear(session, id)
  if id == nil then
    each_rule(session, function(_, n) clear(session, n) end)
    return true
  end
  local rule = rule_of(session, id)
  if session.sim then return session.sim:clear(id) end
  rule.cleared = true
  rule.clear()
  return true
end

-- ---- simulated ----------------------------------------------------------------------------------

local SIM = { drop = "drop", delay = "delay", dupl = "duplicate" }

local function simulated_rule(session, word)
  local sim = session.sim
  return function(options) return sim[SIM[word]](sim, options) end
end

local function name_of(member)
  return type(member) == "table" and member.name or member
end

local function network(sim, word)
  word("loss", function(chance)
    if chance == nil then errors.raise("loss takes a chance: loss(0.1)") end
    return sim:set { loss = chance }
  end)
  word("latency", function(time)
    if time == nil then errors.raise("latency takes a time: latency \"5ms\"") end
    return sim:set { latency = time }
  end)
  word("partition", function(...) return sim:partition(...) end)
  word("cut", function(ends) return sim:cut(ends) end)
  word("heal", function() return sim:heal() end)
end

-- A member is called by its name, which has to be a name of Lua's and no word of the prompt.
local function check_name(session, name)
  local word = rawget(session.words, name)
  if not name:match "^[%a_][%w_]*$" or not load("local " .. name .. " = 1") then
    errors.raise("a member called %q could not be typed here: letters, digits and _", name)
  elseif word ~= nil and not (type(word) == "table" and word.stack) then
    errors.raise("a member called %q could not be typed here: that is a word already", name)
  end
end

local function members(session, word)
  local sim = session.sim
  for _, name in ipairs { "pause", "resume", "kill" } do
    word(name, function(member)
      local ok, code, detail = sim[name](sim, name_of(member))
      if not ok and detail then errors.raise("%s (%s)", detail, code) end
      return ok, code
    end)
  end
  word("join", function(name)
    if type(name) ~= "string" then errors.raise("join takes a name: join \"dee\"") end
    local there = session.members[name]
    if there and there:is_open() then errors.raise("%s is here already", name) end
    check_name(session, name)
    return session.join(name)
  end)
end

-- ---- real ---------------------------------------------------------------------------------------

-- How a layer is told of a rule; gives what tells its hits and what ends it.
local LAYERS = {}

function LAYERS.drop(member, options)
  local id, code, detail = member.drop:rule(options)
  if not id then errors.raise("%s", tostring(detail or code)) end
  return function()
    for _, rule in ipairs(member.drop:list()) do
      if rule.id == id then return rule.hits end
    end
    return 0
  end, function() return member.drop:clear(id) end
end

local function ended(member, layer)
  return function() return member.stack:set { [layer] = { when = "", up = 0, down = 0 } } end
end

function LAYERS.delay(member, options)
  local by, rest, before = options.by or "10ms", {}, member.delay.delayed
  for _, key in ipairs(keys.sorted(options)) do
    if key ~= "by" then rest[key] = options[key] end
  end
  member.stack:set { delay = { when = format.arguments(rest), up = by, down = by } }
  return function() return member.delay.delayed - before end, ended(member, "delay")
end

function LAYERS.dupl(member, options)
  local before = member.dupl.copies_up + member.dupl.copies_down
  member.stack:set { dupl = { when = format.arguments(options), up = 1, down = 1 } }
  return function() return member.dupl.copies_up + member.dupl.copies_down - before end,
    ended(member, "dupl")
end

-- A member that has closed has taken its part of the rule along.
local function while_open(member, f)
  return function() return member:is_open() and f() or 0 end
end

local function layered_rule(session, word)
  return function(options)
    if type(options) ~= "table" then
      errors.raise("%s takes a table: %s { layer = \"nakack\", times = 1 }", word, word)
    end
    options = Record.plain(options)
    each_rule(session, function(rule, id)
      if rule.what ~= word or word == "drop" then return end
      errors.raise("the layer %s has one rule at a time: clear(%d) first", word, id)
    end)
    local hits, ends = {}, {}
    for _, name in ipairs(session.names()) do
      local member = session.members[name]
      if member:is_open() and member[word] then
        local count, finish = LAYERS[word](member, options)
        hits[#hits + 1], ends[#ends + 1] = while_open(member, count), while_open(member, finish)
      end
    end
    if not hits[1] then
      errors.raise("no stack here has the layer %s: extend(\"lan\", { \"...\", before(\"udp\", "
        .. "%s {}) }) in a stack file makes one", word, word)
    end
    table.insert(ruled(session), { what = word, given = options, hits = function()
      local all = 0
      for _, count in ipairs(hits) do all = all + count() end
      return all
    end, clear = function()
      for _, finish in ipairs(ends) do finish() end
    end })
    return #ruled(session)
  end
end

function disturb.add(session, word)
  local make = session.sim and simulated_rule or layered_rule
  for _, name in ipairs { "drop", "delay", "dupl" } do
    local rule = make(session, name)
    word(name, function(options) return rule(options) end)
  end
  word("rules", function() return list(session) end)
  word("hits", function(id)
    if type(id) ~= "number" then
      errors.raise("hits takes a rule's number: hits(1)")
    end
    return hits_of(session, id)
  end)
  word("clear", function(id) return clear(session, id) end)
  if not session.sim then return end
  network(session.sim, word)
  members(session, word)
end

return disturb
