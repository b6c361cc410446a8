/* examples/protocols/paxos/paxos.lua for spin, with the same states as in the exhaustive check
 * without reductions. Of three members, the first PROPOSERS propose in turn, and at most TIMEOUTS
 * timers fire. A member is 0 to 2, and a value is its proposer plus 1.
 *
 * The network may lose, duplicate and reorder, so it is the set of all messages sent. A member's
 * messages to itself wait in its outbox, in order, and those to others wait behind them. Only a
 * reply that leaves the member unchanged skips the outbox. See csrc/explore/search.c.
 *
 * Each step is one d_step, so spin stores no state in between. The count of requests and the
 * workload's check follow from the phases and proposals, and need no variables. */

/* A ballot is PROPOSERS * (round - 1) + proposer + 1. Each request or timeout can add a round. */
#define BALLOTS (PROPOSERS * (PROPOSERS + TIMEOUTS))
#define OWNER(b) (((b) - 1) % PROPOSERS)
#define MAX(a, b) ((a) > (b) -> (a) : (b))

#define IDLE 0
#define PREPARING 1
#define PROPOSING 2
#define DECIDED 3

/* A message is a number. It includes its ballot and the acceptor that receives or sends it. The
 * other end is the ballot's owner. A report is a pair of an accepted ballot and a value, or 0. */
#define REPORT(a, v) ((a) -> ((a) - 1) * PROPOSERS + (v) : 0)
#define REPORTS (BALLOTS * PROPOSERS + 1)
#define PREPARE 0
#define ACCEPTED 1
#define ACCEPT(v) (1 + (v))
#define PROMISE(report) (2 + PROPOSERS + (report))
#define CONTENTS PROMISE(REPORTS)
#define MESSAGE(b, acceptor, content) ((((b) - 1) * 3 + (acceptor)) * CONTENTS + (content))
#define BALLOT_OF(m) ((m) / CONTENTS / 3 + 1)
#define ACCEPTOR_OF(m) ((m) / CONTENTS % 3)
#define CONTENT_OF(m) ((m) % CONTENTS)
#define PROMISE_OF(i, b) MESSAGE(b, i, PROMISE(REPORT(accepted[i], value[i])))
#define IS_OWN(m) (OWNER(BALLOT_OF(m)) == ACCEPTOR_OF(m))
#define IS_SENT(m) (network[(m) / 8] & 1 << (m) % 8)

/* spin reports an error if an outbox overflows. */
#define OUTBOX (3 * TIMEOUTS + 6)

byte phase[PROPOSERS], ballot[PROPOSERS], highest[PROPOSERS], proposal[PROPOSERS];
byte replies[PROPOSERS]; /* One bit for each acceptor. */
byte promised[3], accepted[3], value[3];
byte timeouts;
byte network[(BALLOTS * 3 * CONTENTS + 7) / 8];
chan outbox[PROPOSERS] = [OUTBOX] of { short };

/* Each step clears these. The breadth-first search does not allow hidden variables. */
short taken, next, report;
byte other;

/* ---- Sending ---- */

inline transmit(m) { network[(m) / 8] = network[(m) / 8] | 1 << (m) % 8 }

inline send(i, m) {
  if
  :: i < PROPOSERS && (IS_OWN(m) || len(outbox[i]) > 0) ->
     assert(len(outbox[i]) < OUTBOX);
     outbox[i] ! m
  :: else -> transmit(m)
  fi
}

inline start_phase(p, new_phase, content) {
  for (other : 0 .. 2) {
    next = MESSAGE(ballot[p], (p + other) % 3, content);
    send(p, next)
  };
  phase[p] = new_phase;
  replies[p] = 0
}

/* ---- The layer ---- */

#define HAS_MAJORITY(p) (replies[p] & (replies[p] - 1))

inline start_ballot(p) {
  ballot[p] = (MAX(ballot[p], promised[p]) + PROPOSERS - 1) / PROPOSERS * PROPOSERS + p + 1;
  highest[p] = 0;
  start_phase(p, PREPARING, PREPARE)
}

inline on_prepare(i, b) {
  next = PROMISE_OF(i, b);
  if
  :: b == promised[i] && OWNER(b) != i -> transmit(next)
  :: else -> promised[i] = b; send(i, next)
  fi
}

inline on_promise(p, from, r) {
  if
  :: r > 0 && (r - 1) / PROPOSERS + 1 > highest[p] ->
     highest[p] = (r - 1) / PROPOSERS + 1;
     proposal[p] = (r - 1) % PROPOSERS + 1
  :: else
  fi;
  replies[p] = replies[p] | 1 << from;
  if
  :: HAS_MAJORITY(p) -> start_phase(p, PROPOSING, ACCEPT(proposal[p]))
  :: else
  fi
}

inline on_accept(i, b, v) {
  next = MESSAGE(b, i, ACCEPTED);
  if
  :: b == promised[i] && b == accepted[i] && v == value[i] && OWNER(b) != i -> transmit(next)
  :: else -> promised[i] = b; accepted[i] = b; value[i] = v; send(i, next)
  fi
}

inline on_accepted(p, from) {
  replies[p] = replies[p] | 1 << from;
  if
  :: HAS_MAJORITY(p) ->
     for (other : 0 .. PROPOSERS - 1) {
       assert(phase[other] != DECIDED || proposal[other] == proposal[p])
     };
     phase[p] = DECIDED
  :: else
  fi
}

/* Handles the first message of an outbox, after releasing those to others that wait behind it. */
inline on_own(p) {
  outbox[p] ? taken;
  do
  :: len(outbox[p]) > 0 ->
     outbox[p] ? <next>;
     if
     :: IS_OWN(next) -> break
     :: else -> outbox[p] ? next; transmit(next)
     fi
  :: else -> break
  od;
  report = CONTENT_OF(taken) - PROMISE(0);
  if
  :: CONTENT_OF(taken) == PREPARE && BALLOT_OF(taken) >= promised[p] ->
     on_prepare(p, BALLOT_OF(taken))
  :: CONTENT_OF(taken) >= ACCEPT(1) && report < 0 && BALLOT_OF(taken) >= promised[p] ->
     on_accept(p, BALLOT_OF(taken), (CONTENT_OF(taken) - ACCEPT(0)))
  :: report >= 0 && phase[p] == PREPARING && BALLOT_OF(taken) == ballot[p] ->
     on_promise(p, p, report)
  :: CONTENT_OF(taken) == ACCEPTED && phase[p] == PROPOSING && BALLOT_OF(taken) == ballot[p] ->
     on_accepted(p, p)
  :: else
  fi
}

/* ---- The steps ---- */

/* A message stays in the network, so the guards exclude the deliveries that would change nothing.
 * Each would cost spin a lookup in its table. */
#define HAS_REPLIED(p, from) (replies[p] & 1 << from)

#define STEP(guard, action) \
  :: d_step { guard -> action; taken = 0; next = 0; report = 0; other = 0 }

#define REQUEST(p) \
  STEP(phase[p] == IDLE && (p == 0 || phase[MAX(p - 1, 0)] != IDLE), \
    proposal[p] = p + 1; start_ballot(p))
#define FIRE(p) \
  STEP(timeouts < TIMEOUTS && (phase[p] == PREPARING || phase[p] == PROPOSING), \
    timeouts++; start_ballot(p))
#define DELIVER_OWN(p) STEP(len(outbox[p]) > 0, on_own(p))
#define DELIVER_PREPARE(i, b) \
  STEP(IS_SENT(MESSAGE(b, i, PREPARE)) && \
    (b > promised[i] || b == promised[i] && !IS_SENT(PROMISE_OF(i, b))), on_prepare(i, b))
#define DELIVER_PROMISE(p, from, r) \
  STEP(phase[p] == PREPARING && IS_SENT(MESSAGE(ballot[p], from, PROMISE(r))) && \
    (!HAS_REPLIED(p, from) || r > highest[p] * PROPOSERS), on_promise(p, from, r))
#define DELIVER_ACCEPT(i, b, v) \
  STEP(IS_SENT(MESSAGE(b, i, ACCEPT(v))) && b >= promised[i] && \
    !(b == accepted[i] && IS_SENT(MESSAGE(b, i, ACCEPTED))), on_accept(i, b, v))
#define DELIVER_ACCEPTED(p, from) \
  STEP(phase[p] == PROPOSING && IS_SENT(MESSAGE(ballot[p], from, ACCEPTED)) && \
    !HAS_REPLIED(p, from), on_accepted(p, from))

/* ../exhaustive.lua writes steps.pml, which calls these macros with each possible argument. */
active proctype group() {
  do
#include "steps.pml"
  od
}
