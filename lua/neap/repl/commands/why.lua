-- why: what holds the group up.  The questions are those of lua/neap/why; names may stand for
-- members here.

local puzzle = require "neap.repl.puzzle"
local why = require "neap.why"

local words = { title = "Ask" }

words.rows = {
  { "why", "why()", "what is stuck, who holds it up, and what to try" },
  { "why", "why(ann)", "the same of one member" },
  { "why", "why(send)", "for whom a synchronous send waits",
    example = "why(ann:send(\"now\", { rsvp = true, wait = false }))" },
  { "why", "why.blocked(ann)", "why there is no room for a send" },
  { "why", "why.not_purged(ann)", "why what was sent is kept" },
  { "why", "why.message(ann, 1)", "where ann's multicast #1 is, and what became of it" },
  { "why", "why.suspected \"bob\"", "who suspects bob, or put it out, and why" },
  { "why", "why.not_joined()", "why somebody has no view, or one without the others" },
  { "why", "why.settings(ann)", "why a change has not settled" },
  { "why", "why.no_state(ann)", "why no state comes" },
  { "puzzle", "puzzle(1)", "a group in trouble, to be understood; puzzle() lists them",
    simulated = true },
}

local QUESTIONS = { "blocked", "not_purged", "not_joined", "settings", "no_state" }

function words.add(session, word)
  local first = session.member
  local function given(value)
    if type(value) ~= "string" then return (session.raw(value)) end
    return session.member(value)
  end
  word("why", function(value) return why(given(value), first()) end)
  if session.sim then word("puzzle", function(number) return puzzle.begin(session, number) end) end
  local questions = session.words.why
  for _, question in ipairs(QUESTIONS) do
    -- Without a member: of the first whom the answer is about.
    questions[question] = function(value)
      if value ~= nil then return why[question](given(value)) end
      local quiet
      for _, name in ipairs(session.names()) do
        local answer = session.members[name]:is_open() and why[question](session.members[name])
        if answer and answer.stuck then return answer end
        quiet = quiet or answer
      end
      return quiet or why[question](first())
    end
  end
  questions.message = function(value, seqno) return why.message(given(value), seqno) end
  questions.suspected = function(value)
    return why.suspected(type(value) == "table" and value.name or value, first())
  end
end

return words
