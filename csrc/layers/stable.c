/* stable: finds out what everybody has, so that senders may free it.
 *
 * Each member tells the coordinator how far it has applied every sender (a vote).  When all members
 * of the view have voted, the coordinator multicasts for each sender the least that was applied and
 * the most that was received (STABILITY), and everybody passes that down as STABLE.  Its own vote
 * comes last, so it is fresh.
 *
 *     ann (coordinator)    bob            cho
 *       |<---- vote 7 5 3 --|              |     every `interval` on the mean, after `max_bytes` of
 *       |<---------------------- vote 6 5 3|     multicasts, or when asked to
 *       |----- STABILITY 6 5 3 ----------->|     nobody needs ann's up to 6 any more
 *
 * A sender without room cannot wait for everybody's next vote: it tells the coordinator (WANTED),
 * which starts over and asks everybody (COLLECT).  These two are our own and go to Neap members
 * only; a JGroups coordinator is sent a vote instead.
 *
 * Nothing here is reliable and all of it heals: a vote by bytes that no STABILITY follows is
 * repeated with growing pauses, a member that votes twice in a round has missed the last STABILITY
 * and gets it again, and COLLECT goes on until all have voted.  A vote never says more than the
 * digests that this member has handed out promise (HOLD, protocols 2).
 *
 * Invariant: no row of the round says more than any vote in it; a round with all votes is over. */

#include <stdio.h>
#include <stdlib.h>

#include "base/seqno.h"
#include "base/text.h"
#include "core/layer.h"
#include "schema/protocols.h"
#include "wire/payload.h"

NEAP_HEADER_ACCESSORS(neap_stable_hdr, 0);
NEAP_HEADER_ACCESSORS(neap_stable_ext_hdr, 1);

/* What one digest says of one sender. */
struct row {
  uint64_t low, high; /* applied, received */
};

/* A digest that this member has handed out: votes stay at or below it.  Or a suspension. */
struct hold {
  struct hold *next;
  const struct neap_layer *origin; /* its numbers are its own; NULL: an operation */
  uint64_t number, since, until;
  struct neap_digest *digest; /* NULL: not known yet, no vote at all */
  bool suspends;
  bool timed; /* whoever began it said how long */
  char by[NEAP_NAME_MAX];
};

/* What a round is asked for: any, or one that makes room for this member's stream. */
enum want { NOTHING, ROUND, ROOM };

struct stable {
  struct neap_layer layer;
  uint64_t interval, max_bytes, min_interval, hold_timeout, max_suspend_time; /* params */
  uint64_t bytes_since_vote, missing_votes, holds, suspensions;               /* gauges */
  uint64_t votes_sent, votes_received, dropped, duplicate_votes, rounds, stability_received,
    stability_requests; /* counters */
  uint64_t dropped_suspended, hold_timeouts, votes_skipped;

  struct neap_view *view;         /* the one that the arrays are for; counted */
  struct row *sums, *read, *last; /* by rank: this round, a digest being read, last STABILITY */
  uint64_t *voted;                /* by rank: when, in this round, plus 1; 0: not yet */
  uint64_t *seen;                 /* by rank: last vote in this view */
  uint64_t *least;                /* by rank: whose vote, by rank, has the least of it */
  uint64_t *holder, *stuck;       /* by rank: the same in `last`, and since when that is so low */
  uint8_t *scratch;               /* a message being written */
  uint32_t votes;                 /* in this round */
  bool concluded;                 /* `last` holds one */
  bool collecting;                /* the coordinator asked for this round */
  bool repeating;                 /* this member's vote awaits STABILITY */
  bool asking, retried;           /* for the digest */
  bool owed;                      /* a vote was due while a hold forbade it */
  bool unheard;                   /* it was suspended: votes may have come in vain */
  uint64_t voted_last, pause, want_pause;
  uint64_t sent_high;  /* own stream, as of the last vote */
  uint64_t own_stable; /* own stream, as of the last STABILITY */
  enum want want;
  struct hold *first;
  struct neap_member_list *laggards; /* what nakack said last: whom it keeps messages for */
  uint64_t laggards_last;            /* of so many */
  struct neap_timer tick, vote, answer, wanted, hold; /* answer: a vote that was asked for */
};

static inline uint32_t neap_stable_members(const struct stable *s)
{
  return s->view ? s->view->count : 0;
}

static inline bool neap_stable_coordinator(const struct stable *s)
{
  return s->view && s->view->members[0] == neap_self(&s->layer);
}

/* ---- stable/votes.c ---- */

/* `delay`, or more if the last vote was just now. */
uint64_t neap_stable_spaced(const struct stable *s, uint64_t delay);
/* Asks for the digest, which is this member's next vote. */
void neap_stable_ask(struct stable *s);
void neap_stable_digest(struct stable *s, const struct neap_event *event);
/* By `vote`: in the background, repeated until STABILITY comes.  By `answer`: once. */
void neap_stable_vote_soon(struct stable *s, struct neap_timer *timer);
void neap_stable_tick_start(struct stable *s);

/* Forgets the votes of the round. */
void neap_stable_reset(struct stable *s);
/* Adds the digest in `read`; the last vote ends the round. */
void neap_stable_count(struct stable *s, uint32_t rank);
/* What everybody has is known: `rows` by rank. */
void neap_stable_conclude(struct stable *s, const struct row *rows);
void neap_stable_want(struct stable *s, enum want want);

neap_timer_fn neap_stable_vote_due, neap_stable_tick_due, neap_stable_want_due,
  neap_stable_hold_due;

/* ---- stable/holds.c ---- */

/* No votes, no rounds, no STABILITY. */
bool neap_stable_suspended(const struct stable *s);
/* That, or a digest was handed out that is not known yet. */
bool neap_stable_muted(const struct stable *s);
void neap_stable_hold(struct stable *s, const struct neap_event *event);
void neap_stable_release(struct stable *s, const struct neap_event *event);
/* `by` NULL: an operation.  `time` 0: max_suspend_time. */
void neap_stable_suspend(
  struct stable *s, const struct neap_layer *by, uint64_t number, uint64_t time);
void neap_stable_resume(struct stable *s, const struct neap_layer *by, uint64_t number);
/* What was forbidden and no longer is happens now. */
void neap_stable_speak_up(struct stable *s);
void neap_stable_holds_close(struct stable *s);

/* ---- stable/held.c ---- */

/* The operation held_back_by: first nakack is asked, its answer is kept, then all is told. */
void neap_stable_ask_others(struct neap_layer *layer);
void neap_stable_laggards(struct stable *s, struct neap_get_laggards_event *event);
void neap_stable_forget_laggards(struct stable *s);
int neap_stable_held_back_by(
  struct neap_layer *layer, const char *argument, struct neap_result *result);

/* ---- stable/wire.c ---- */

/* Arrays for this view, zeroed; and without one. */
void neap_stable_arrays(struct stable *s, struct neap_view *view);

/* A vote or STABILITY (rows by rank); WANTED or COLLECT.  `to` NULL: everybody else. */
void neap_stable_send(
  struct stable *s, struct neap_peer *to, unsigned type, const struct row *rows);
void neap_stable_send_own(struct stable *s, struct neap_peer *to, unsigned type);

/* Is it for the view that this member has? */
bool neap_stable_my_view(const struct stable *s, struct neap_slice id);

/* Reads the digest in `m` into `read`; false unless each member of the view is there. */
bool neap_stable_read(struct stable *s, const struct neap_msg *m);

static const struct neap_header stable_headers[] = {
  NEAP_HEADER_DEF("stable", NEAP_P_STABLE, 56, neap_stable_hdr, "votes and stability"),
  NEAP_HEADER_DEF("stable", NEAP_EXT_STABLE, NEAP_EXT_STABLE, neap_stable_ext_hdr, "rounds asked"),
  {0},
};

#define AT(member) offsetof(struct stable, member)
static const struct neap_attr stable_attrs[] = {
  {NEAP_PARAM, "interval", AT(interval), "ns", NEAP_S(20), NEAP_MS(1), NEAP_S(86400),
    .or_zero = true, .live = NEAP_TIMER,
    .doc = "Average interval between this member's stability votes (desired_avg_gossip in "
           "JGroups). 0 disables periodic votes. A change restarts the timer."},
  {NEAP_PARAM, "max_bytes", AT(max_bytes), "bytes", 2000000, 0, 0, .live = NEAP_NOW,
    .doc = "Multicast bytes after which this member sends a stability vote without waiting for "
           "`interval`. 0 disables this. A change does not reset the byte count."},
  {NEAP_PARAM, "min_interval", AT(min_interval), "ns", NEAP_MS(20), NEAP_MS(1), NEAP_S(10),
    .live = NEAP_NOW,
    .doc = "Minimum interval between stability votes, capped at 250 us per member. Also the "
           "initial delay before a vote is repeated. A change applies to the next vote."},
  {NEAP_PARAM, "hold_timeout", AT(hold_timeout), "ns", NEAP_S(200), NEAP_S(1), NEAP_S(86400),
    .live = NEAP_NOW,
    .doc = "Maximum time that a join or state transfer may hold back stability. The hold is then "
           "released with a warning. A change applies to new holds."},
  {NEAP_PARAM, "max_suspend_time", AT(max_suspend_time), "ns", NEAP_S(200), NEAP_MS(1),
    NEAP_S(86400), .live = NEAP_NOW,
    .doc = "Time after which a suspension of stability rounds with no duration of its own ends "
           "with a warning. A change applies to new suspensions."},
  {NEAP_GAUGE, "bytes_since_vote", AT(bytes_since_vote), "bytes",
    .doc = "Multicast bytes counted towards max_bytes since the last vote."},
  {NEAP_GAUGE, "missing_votes", AT(missing_votes), "members",
    .doc = "Other members whose vote this coordinator still needs for the current round."},
  {NEAP_GAUGE, "holds", AT(holds), "digests",
    .doc = "Digests handed out for a join or state transfer that currently cap this member's "
           "votes."},
  {NEAP_GAUGE, "suspensions", AT(suspensions), "suspensions",
    .doc = "Active requests to suspend stability. While there is one, this member takes no part "
           "in stability rounds."},
  {NEAP_COUNTER, "votes_sent", AT(votes_sent), "messages",
    .doc = "Stability votes cast by this member, including those it counted itself as "
           "coordinator."},
  {NEAP_COUNTER, "votes_received", AT(votes_received), "messages",
    .doc = "Stability votes accepted as coordinator."},
  {NEAP_COUNTER, "dropped", AT(dropped), "messages",
    .doc = "Stability messages dropped because they were malformed, for another view or from a "
           "non-member."},
  {NEAP_COUNTER, "dropped_suspended", AT(dropped_suspended), "messages",
    .doc = "Votes and STABILITY messages dropped while stability was suspended."},
  {NEAP_COUNTER, "duplicate_votes", AT(duplicate_votes), "messages",
    .doc = "Repeated votes from a member within one round, answered with the last STABILITY "
           "message."},
  {NEAP_COUNTER, "rounds", AT(rounds), "rounds",
    .doc = "Stability rounds completed as coordinator."},
  {NEAP_COUNTER, "stability_received", AT(stability_received), "messages",
    .doc = "STABILITY messages accepted."},
  {NEAP_COUNTER, "stability_requests", AT(stability_requests), "rounds",
    .doc = "Stability rounds requested manually or because a send window was filling up."},
  {NEAP_COUNTER, "hold_timeouts", AT(hold_timeouts), "holds",
    .doc = "Holds and suspensions ended by hold_timeout or max_suspend_time."},
  {NEAP_COUNTER, "votes_skipped", AT(votes_skipped), "votes",
    .doc = "Votes skipped because the local digest still lacked a member of the view after a "
           "retry."},
  {NEAP_END},
};

static int gossip_now(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct stable *s = (struct stable *)layer;
  (void)argument;
  (void)result;
  if (!s->view) return NEAP_NOT_JOINED;
  neap_stable_want(s, ROUND);
  return 0;
}

static int suspend(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct stable *s = (struct stable *)layer;
  uint64_t time = 0;
  if (*argument &&
      neap_quantity_parse(argument, "ns", &time, result->error, sizeof result->error) < 0)
    return NEAP_REFUSED;
  neap_stable_suspend(s, NULL, 0, time);
  return 0;
}

static int resume(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  (void)argument;
  (void)result;
  neap_stable_resume((struct stable *)layer, NULL, 0);
  return 0;
}

static const struct neap_op stable_ops[] = {
  {"gossip_now", "Starts a stability round immediately.", gossip_now},
  {"held_back_by",
    "Lists what prevents this member from purging sent messages; at the coordinator, what prevents "
    "any member. Each entry has a member, a reason (lagging, no_vote, suspended, "
    "unconfirmed_digest or ask_coordinator) and, where known, an age.",
    neap_stable_held_back_by},
  {"suspend",
    "Suspends stability rounds, and with them purging in nak mode, for a duration such as \"30s\". "
    "The default duration is max_suspend_time.",
    suspend},
  {"resume", "Ends a suspension started by `suspend` and runs any overdue round.", resume},
  {0},
};

/* ---- what others say ---- */

static void take_vote(struct stable *s, const struct neap_msg *m, int rank)
{
  if (!neap_stable_coordinator(s) || rank < 1 || !neap_stable_read(s, m)) {
    s->dropped++;
  } else if (s->voted[rank]) {
    s->duplicate_votes++;
    if (s->concluded) neap_stable_send(s, m->from, NEAP_STABLE_STABILITY, s->last);
  } else {
    neap_stable_count(s, (uint32_t)rank);
  }
}

static void take_stability(struct stable *s, const struct neap_msg *m, int rank)
{
  if (m->from == neap_self(&s->layer)) return;
  if (rank < 0 || !neap_stable_read(s, m)) {
    s->dropped++;
    return;
  }
  s->stability_received++;
  neap_stable_conclude(s, s->read);
}

static void take(struct stable *s, const struct neap_msg *m)
{
  const struct neap_stable_hdr *head = neap_stable_hdr_get(m, &s->layer);
  const struct neap_stable_ext_hdr *own = neap_stable_ext_hdr_get(m, &s->layer);
  int rank = neap_rank(s->view, m->from);
  if (!neap_stable_my_view(s, head ? head->view : own->view)) {
    s->dropped++;
  } else if (head && neap_stable_suspended(s)) {
    s->dropped_suspended++;
    s->unheard = true;
  } else if (head && head->type == NEAP_STABLE_VOTE) {
    take_vote(s, m, rank);
  } else if (head && head->type == NEAP_STABLE_STABILITY) {
    take_stability(s, m, rank);
  } else if (own && own->type == NEAP_STABLE_WANTED && rank > 0 && neap_stable_coordinator(s)) {
    neap_stable_want(s, ROUND);
  } else if (own && own->type == NEAP_STABLE_COLLECT && rank == 0 && !neap_stable_coordinator(s)) {
    neap_stable_vote_soon(s, &s->answer);
  } else {
    s->dropped++;
  }
}

/* ---- life ---- */

static void new_view(struct stable *s, struct neap_view *view)
{
  neap_stable_arrays(s, view);
  s->concluded = false;
  neap_stable_reset(s);
  for (uint32_t i = 0; i < view->count; i++) s->seen[i] = neap_now(&s->layer) + 1;
  bool again = s->repeating;
  s->repeating = false;
  neap_timer_stop(&s->vote);
  neap_timer_stop(&s->answer);
  if (again) neap_stable_vote_soon(s, &s->vote);
  if (s->want != NOTHING) neap_timer_reduce(&s->layer, &s->wanted, neap_stable_spaced(s, 0));
  neap_stable_speak_up(s); /* A member of JGroups may have left. */
}

/* stable's messages: a vote and STABILITY carry a digest with the members of the view, in order;
 * WANTED and COLLECT only say for which view they are. */

enum { VOTE_FLAGS = NEAP_OOB | NEAP_NO_FC | NEAP_NO_RELIABILITY };
enum { CLASS_DIGEST = 9, CLASS_DIGEST_MUTABLE = 10 };
/* Bytes that a view id, and a member with its two seqnos, take at most. */
enum { VIEW_ID_MAX = 48, ROW_MAX = 40 };

void neap_stable_arrays(struct stable *s, struct neap_view *view)
{
  free(s->sums);
  free(s->voted);
  free(s->scratch);
  neap_view_unref(s->view);
  s->view = neap_view_ref(view);
  s->sums = NULL;
  s->voted = NULL;
  s->scratch = NULL;
  if (!view) return;
  s->sums = calloc(3 * (size_t)view->count, sizeof *s->sums);
  s->voted = calloc(5 * (size_t)view->count, sizeof *s->voted);
  s->scratch = malloc(VIEW_ID_MAX + (size_t)view->count * ROW_MAX);
  NEAP_ASSERT(s->sums && s->voted && s->scratch);
  s->read = s->sums + view->count;
  s->last = s->read + view->count;
  s->seen = s->voted + view->count;
  s->least = s->seen + view->count;
  s->holder = s->least + view->count;
  s->stuck = s->holder + view->count;
}

/* A message of this layer; the view's id stands in the body's slab, before the body, so that the
 * header's slice lives as long as the message.  Rows NULL: no digest. */
static struct neap_msg *write_msg(struct stable *s, struct neap_peer *to, unsigned flags,
  const struct row *rows, struct neap_slice *view)
{
  struct neap_msg *m = neap_msg_new_internal(&s->layer, to, flags);
  struct neap_writer w = {
    s->scratch, s->scratch + VIEW_ID_MAX + neap_stable_members(s) * ROW_MAX, false};
  neap_write_view_id(&w, &s->view->creator, s->view->number);
  uint32_t id = (uint32_t)(w.at - s->scratch);
  if (rows) {
    neap_write_u8(&w, 1);
    neap_write_u16(&w, CLASS_DIGEST_MUTABLE);
    neap_write_peers(&w, s->view->members, neap_stable_members(s));
    for (uint32_t i = 0; i < neap_stable_members(s); i++)
      neap_write_seq2(&w, rows[i].low, rows[i].high);
  }
  NEAP_ASSERT(!w.full);
  neap_msg_set_body(m, s->scratch, (uint32_t)(w.at - s->scratch));
  *view = (struct neap_slice){m->body, id};
  m->body += id;
  m->len -= id;
  m->type = rows ? NEAP_TYPE_OBJECT : NEAP_TYPE_EMPTY;
  m->marks |= rows ? 0 : NEAP_NULL_BODY;
  return m;
}

void neap_stable_send(struct stable *s, struct neap_peer *to, unsigned type, const struct row *rows)
{
  struct neap_slice view;
  unsigned flags = type == NEAP_STABLE_STABILITY ? VOTE_FLAGS | NEAP_NO_RELAY : VOTE_FLAGS;
  struct neap_msg *m = write_msg(s, to, flags, rows, &view);
  if (!to) m->marks |= NEAP_NO_LOOPBACK;
  *neap_stable_hdr_put(m, &s->layer) = (struct neap_stable_hdr){.type = (int8_t)type, .view = view};
  neap_pass_down_msg(&s->layer, m);
}

void neap_stable_send_own(struct stable *s, struct neap_peer *to, unsigned type)
{
  struct neap_slice view;
  struct neap_msg *m = write_msg(s, to, VOTE_FLAGS, NULL, &view);
  if (!to) m->marks |= NEAP_NO_LOOPBACK;
  *neap_stable_ext_hdr_put(m, &s->layer) =
    (struct neap_stable_ext_hdr){.type = (uint8_t)type, .view = view};
  neap_pass_down_msg(&s->layer, m);
}

bool neap_stable_my_view(const struct stable *s, struct neap_slice id)
{
  if (!s->view || !id.at) return false;
  struct neap_addr creator;
  uint64_t number;
  neap_view_id_of(id, &creator, &number);
  return !neap_view_compare(s->view, number, &creator);
}

bool neap_stable_read(struct stable *s, const struct neap_msg *m)
{
  uint16_t class;
  struct neap_slice content;
  if (!neap_object_of(m, &class, &content)) return false;
  if (class != CLASS_DIGEST && class != CLASS_DIGEST_MUTABLE) return false;

  struct neap_reader addrs = neap_reader_of(content.at, content.len), pairs;
  struct neap_addr addr;
  int16_t count = (int16_t)neap_read_u16(&addrs);
  pairs = addrs;
  for (int i = 0; i < count && !pairs.fault; i++) neap_read_addr(&pairs, &addr);

  uint32_t found = 0;
  for (uint32_t i = 0; i < neap_stable_members(s); i++)
    s->read[i] = (struct row){1, 0}; /* not there yet */
  for (int i = 0; i < count && !pairs.fault && !addrs.fault; i++) {
    uint64_t low, high;
    neap_read_addr(&addrs, &addr);
    neap_read_seq2(&pairs, &low, &high);
    if (!neap_seqno_range_valid(low, high)) return false;
    const struct neap_peer *peer = neap_peer_find(s->layer.stack, &addr);
    int rank = peer ? neap_rank(s->view, peer) : NEAP_NO_RANK;
    if (rank < 0) continue;
    found += s->read[rank].low > s->read[rank].high;
    s->read[rank] = (struct row){low, high};
  }
  return !pairs.fault && !addrs.fault && !neap_reader_remaining(&pairs) &&
         found == neap_stable_members(s);
}

/* stable's votes: when this member votes and what it says, rounds, and rounds on demand. */

/* Votes by bytes are told apart by rank, so that the coordinator is not hit by all at once. */
#define RANK_DELAY NEAP_US(50)
/* Time between two votes for each member of the view, `spacing` at most. */
#define MEMBER_SPACING NEAP_US(250)
/* Pauses between repeats double from `spacing` up to these: of votes, and of requests for a round
 * while there is no room because somebody is slow. */
#define PAUSE_MAX NEAP_S(10)
#define WANT_PAUSE_MAX NEAP_S(1)

/* ---- rounds ---- */

void neap_stable_ask(struct stable *s)
{
  if (s->asking || !s->view) return;
  s->asking = true;
  neap_query_down(&s->layer, &NEAP_EVENT(get_digest));
}

void neap_stable_reset(struct stable *s)
{
  for (uint32_t i = 0; i < neap_stable_members(s); i++) s->voted[i] = 0;
  s->votes = 0;
  s->missing_votes = 0;
  s->collecting = false;
}

static void want_again(struct stable *s)
{
  neap_timer_start(&s->layer, &s->wanted, s->want_pause);
  s->want_pause = s->want_pause * 2 < WANT_PAUSE_MAX ? s->want_pause * 2 : WANT_PAUSE_MAX;
}

/* What everybody has is known: `rows` by rank.  Tells those below, and ends what waited for it. */
void neap_stable_conclude(struct stable *s, const struct row *rows)
{
  struct neap_event stable = NEAP_EVENT(stable, .digest = neap_digest_new(neap_stable_members(s)));
  for (uint32_t i = 0; i < neap_stable_members(s); i++)
    neap_digest_add(stable.stable.digest,
      (struct neap_digest_entry){
        .peer = s->view->members[i], .delivered = rows[i].low, .received = rows[i].high});
  neap_event_down(&s->layer, &stable);

  s->bytes_since_vote = 0;
  s->repeating = false;
  neap_timer_stop(&s->vote);
  neap_timer_stop(&s->answer);
  int rank = neap_rank(s->view, neap_self(&s->layer));
  uint64_t own = rank < 0 ? s->own_stable : rows[rank].low;
  bool room = own != s->own_stable || !neap_seqno_after(s->sent_high, own);
  s->own_stable = own;
  if (s->want == ROUND || (s->want == ROOM && room)) {
    s->want = NOTHING;
    neap_timer_stop(&s->wanted);
  } else if (s->want == ROOM) {
    want_again(s);
  }
}

/* Adds the digest in `read`.  The coordinator's own vote is asked for when it is the last that
 * lacks; with it the round is over. */
void neap_stable_count(struct stable *s, uint32_t rank)
{
  uint32_t count = neap_stable_members(s);
  NEAP_ASSERT(!s->voted[rank]);
  for (uint32_t i = 0; i < count; i++) {
    const struct row *read = &s->read[i];
    if (!s->votes || neap_seqno_after(s->sums[i].low, read->low)) {
      s->sums[i].low = read->low;
      s->least[i] = rank;
    }
    if (!s->votes || neap_seqno_after(read->high, s->sums[i].high)) s->sums[i].high = read->high;
  }
  s->voted[rank] = s->seen[rank] = neap_now(&s->layer) + 1;
  s->votes++;
  s->votes_received++;
  if (s->votes < count) { /* Its own comes last. */
    s->missing_votes = count - 1 - s->votes;
    if (!s->missing_votes) neap_stable_ask(s);
    return;
  }

  /* Votes that are valid one by one can still be too far apart to combine. At least one of them is
   * forged, and there is no way to tell which, so the round is discarded. */
  for (uint32_t i = 0; i < count; i++) {
    if (neap_seqno_range_valid(s->sums[i].low, s->sums[i].high)) continue;
    s->dropped++;
    neap_stable_reset(s);
    return;
  }

  for (uint32_t i = 0; i < count; i++) {
    if (!s->concluded || s->last[i].low != s->sums[i].low) s->stuck[i] = neap_now(&s->layer);
    s->holder[i] = s->least[i];
    s->last[i] = s->sums[i];
  }
  s->concluded = true;
  s->rounds++;
  neap_stable_reset(s);
  if (count > 1) neap_stable_send(s, NULL, NEAP_STABLE_STABILITY, s->last);
  neap_stable_conclude(s, s->last);
}

/* Is it time for the coordinator's own vote? */
static bool last_to_vote(const struct stable *s)
{
  return !s->voted[0] && s->votes + 1 == neap_stable_members(s);
}

/* ---- this member's votes ---- */

/* A coordinator can take some thousands of votes a second, so few members may vote more often: at
 * 20 ms a sender whose window is 4 MB would be held to 200 MB/s. */
uint64_t neap_stable_spaced(const struct stable *s, uint64_t delay)
{
  uint64_t few = neap_stable_members(s) * MEMBER_SPACING;
  uint64_t ready = s->voted_last + (few < s->min_interval ? few : s->min_interval);
  uint64_t now = neap_now(&s->layer);
  return s->voted_last && ready > now + delay ? ready - now : delay;
}

void neap_stable_vote_soon(struct stable *s, struct neap_timer *timer)
{
  int rank = neap_rank(s->view, neap_self(&s->layer));
  if (rank < 0 || (neap_stable_coordinator(s) && !last_to_vote(s))) return;
  if (timer == &s->vote) {
    s->repeating = true;
    s->pause = s->min_interval;
  }
  neap_timer_reduce(&s->layer, timer, neap_stable_spaced(s, (uint64_t)rank * RANK_DELAY));
}

void neap_stable_vote_due(struct neap_layer *layer, struct neap_timer *timer)
{
  struct stable *s = (struct stable *)layer;
  neap_stable_ask(s);
  if (timer != &s->vote || !s->repeating) return;
  neap_timer_start(layer, timer, s->pause);
  s->pause = s->pause * 2 < PAUSE_MAX ? s->pause * 2 : PAUSE_MAX;
}

void neap_stable_tick_start(struct stable *s)
{
  if (s->interval)
    neap_timer_start(&s->layer, &s->tick, 1 + neap_layer_random(&s->layer, 2 * s->interval));
  else
    neap_timer_stop(&s->tick);
}

void neap_stable_tick_due(struct neap_layer *layer, struct neap_timer *timer)
{
  struct stable *s = NEAP_CONTAINER_OF(timer, struct stable, tick);
  (void)layer;
  if (s->view && (!neap_stable_coordinator(s) || last_to_vote(s))) neap_stable_ask(s);
  neap_stable_tick_start(s);
}

/* Fills `read` from this member's digest, within what it has promised; false: a member lacks. */
static bool own_rows(struct stable *s, const struct neap_digest *digest)
{
  for (uint32_t i = 0; i < neap_stable_members(s); i++) {
    const struct neap_peer *member = s->view->members[i];
    const struct neap_digest_entry *row = neap_digest_find(digest, member);
    if (!row) return false;
    s->read[i] = (struct row){row->delivered, row->received};
    for (const struct hold *h = s->first; h; h = h->next) {
      const struct neap_digest_entry *cap = neap_digest_find(h->digest, member);
      if (cap && neap_seqno_after(s->read[i].low, cap->delivered)) s->read[i].low = cap->delivered;
    }
    /* A forged digest can move a stream far away from a hold that was taken earlier. */
    if (!neap_seqno_range_valid(s->read[i].low, s->read[i].high)) return false;
  }
  return true;
}

void neap_stable_digest(struct stable *s, const struct neap_event *event)
{
  s->asking = false;
  int rank = neap_rank(s->view, neap_self(&s->layer));
  if (rank < 0) return;
  s->owed = neap_stable_muted(s);
  if (s->owed) return;
  if (event->unhandled ||
      !own_rows(s, event->get_digest.digest)) { /* A view is on its way: once more, then not. */
    s->votes_skipped += s->retried;
    s->retried = !s->retried;
    if (s->retried) neap_timer_reduce(&s->layer, &s->vote, s->min_interval);
    return;
  }
  s->retried = false;
  if (neap_stable_coordinator(s) && !last_to_vote(s)) return;
  s->voted_last = neap_now(&s->layer);
  s->sent_high = s->read[rank].high;
  s->bytes_since_vote = 0;
  s->votes_sent++;
  if (neap_stable_coordinator(s))
    neap_stable_count(s, 0);
  else
    neap_stable_send(s, s->view->members[0], NEAP_STABLE_VOTE, s->read);
}

/* ---- on demand ---- */

/* The coordinator starts over, or asks those that have not answered. */
static void collect(struct stable *s)
{
  bool again = s->collecting;
  if (!again) neap_stable_reset(s);
  s->collecting = true;
  s->missing_votes = neap_stable_members(s) - 1 - s->votes;
  if (last_to_vote(s)) {
    neap_stable_ask(s);
  } else if (!again && neap_view_all_neap(s->view)) {
    neap_stable_send_own(s, NULL, NEAP_STABLE_COLLECT);
  } else {
    for (uint32_t i = 1; i < neap_stable_members(s); i++)
      if (!s->voted[i] && s->view->members[i]->generation)
        neap_stable_send_own(s, s->view->members[i], NEAP_STABLE_COLLECT);
  }
}

void neap_stable_want_due(struct neap_layer *layer, struct neap_timer *timer)
{
  struct stable *s = NEAP_CONTAINER_OF(timer, struct stable, wanted);
  (void)layer;
  (void)timer;
  if (!s->view || s->want == NOTHING || neap_stable_suspended(s)) return;
  want_again(s);
  if (neap_stable_coordinator(s))
    collect(s);
  else if (s->view->members[0]->generation)
    neap_stable_send_own(s, s->view->members[0], NEAP_STABLE_WANTED);
  else
    neap_stable_vote_soon(s, &s->answer);
}

void neap_stable_want(struct stable *s, enum want want)
{
  if (s->want == NOTHING) {
    s->want_pause = s->min_interval;
    s->stability_requests++;
    neap_timer_start(&s->layer, &s->wanted, neap_stable_spaced(s, 0));
  }
  if (want > s->want) s->want = want;
}

/* stable's holds: what keeps this member from voting as it would.
 *
 *     hold, digest known       it votes, but not beyond what the digest says   (protocols 2)
 *     hold, digest to follow   it does not vote at all
 *     suspension               it does not vote, and takes neither votes nor STABILITY
 *
 * A hold ends by RELEASE, a suspension by RESUME or when its time is over; each ends by itself at
 * last, with trouble.  A member of JGroups does not know about holds: while it is in the view a
 * hold suspends as well.  A vote that was due meanwhile follows at once, one only. */

/* Views, merges and states that are under way; many more than there ever are. */
enum { HOLDS_MAX = 4096 };

bool neap_stable_suspended(const struct stable *s)
{
  return s->suspensions || (s->first && s->view && !neap_view_all_neap(s->view));
}

bool neap_stable_muted(const struct stable *s)
{
  for (const struct hold *h = s->first; h; h = h->next)
    if (!h->digest) return true;
  return neap_stable_suspended(s);
}

static void hold_free(struct stable *s, struct hold **at)
{
  struct hold *h = *at;
  *at = h->next;
  if (h->suspends) {
    s->suspensions--;
    s->unheard = true;
  } else {
    s->holds--;
  }
  neap_digest_unref(h->digest);
  free(h);
}

/* What a hold forbade may be said now, and asked for. */
void neap_stable_speak_up(struct stable *s)
{
  if (neap_stable_muted(s)) return;
  if (s->owed) neap_stable_ask(s);
  if (s->want != NOTHING && s->view && !s->wanted.armed)
    neap_timer_start(&s->layer, &s->wanted, neap_stable_spaced(s, 0));
  if (!s->unheard) return;
  s->unheard = false;
  if (neap_stable_coordinator(s)) neap_stable_want(s, ROUND); /* They would vote in a while. */
}

/* Ends by itself: a fault of who began it, unless a time was named. */
static void give_up(struct stable *s, const struct hold *h)
{
  if (h->timed) return;
  s->hold_timeouts++;
  if (h->suspends)
    neap_warn(&s->layer, NULL, "%s suspended the votes and never resumed them: they go on", h->by);
  else
    neap_warn(&s->layer, NULL, "hold %llu was never ended: what its digest promised may be lost",
      (unsigned long long)h->number);
}

void neap_stable_hold_due(struct neap_layer *layer, struct neap_timer *timer)
{
  struct stable *s = NEAP_CONTAINER_OF(timer, struct stable, hold);
  uint64_t now = neap_now(layer), next = UINT64_MAX;
  for (struct hold **at = &s->first; *at;) {
    if ((*at)->until <= now) {
      give_up(s, *at);
      hold_free(s, at);
      continue;
    }
    if ((*at)->until < next) next = (*at)->until;
    at = &(*at)->next;
  }
  if (s->first) neap_timer_start(layer, timer, next - now);
  neap_stable_speak_up(s);
}

/* The one of this number by this layer, or a new one. */
static struct hold *hold_of(
  struct stable *s, const struct neap_layer *by, uint64_t number, bool suspends)
{
  struct hold *h = s->first;
  while (h && (h->number != number || h->origin != by || h->suspends != suspends)) h = h->next;
  if (h) return h;
  h = calloc(1, sizeof *h);
  NEAP_ASSERT(h && s->holds + s->suspensions < HOLDS_MAX);
  *h = (struct hold){.next = s->first,
    .origin = by,
    .number = number,
    .since = neap_now(&s->layer),
    .suspends = suspends};
  snprintf(h->by, sizeof h->by, "%s", by ? by->name : "somebody");
  s->first = h;
  if (suspends)
    s->suspensions++;
  else
    s->holds++;
  return h;
}

static void ends_after(struct stable *s, struct hold *h, uint64_t time)
{
  h->until = neap_now(&s->layer) + time;
  neap_timer_reduce(&s->layer, &s->hold, time);
}

static void end(struct stable *s, const struct neap_layer *by, uint64_t number, bool suspends)
{
  for (struct hold **at = &s->first; *at;)
    if ((*at)->number == number && (*at)->origin == by && (*at)->suspends == suspends)
      hold_free(s, at);
    else
      at = &(*at)->next;
  if (!s->first) neap_timer_stop(&s->hold);
  neap_stable_speak_up(s);
}

/* ---- holds ---- */

void neap_stable_hold(struct stable *s, const struct neap_event *event)
{
  struct hold *h = hold_of(s, event->origin, event->hold.hold_id, false);
  neap_digest_unref(h->digest);
  h->digest = neap_digest_ref(event->hold.digest);
  ends_after(s, h, s->hold_timeout);
  neap_stable_speak_up(s);
}

void neap_stable_release(struct stable *s, const struct neap_event *event)
{
  end(s, event->origin, event->release.hold_id, false);
}

/* ---- suspensions ---- */

/* Said again with the same number, it begins anew. */
void neap_stable_suspend(
  struct stable *s, const struct neap_layer *by, uint64_t number, uint64_t time)
{
  struct hold *h = hold_of(s, by, number, true);
  h->timed = time != 0;
  ends_after(s, h, time ? time : s->max_suspend_time);
}

void neap_stable_resume(struct stable *s, const struct neap_layer *by, uint64_t number)
{
  end(s, by, number, true);
}

void neap_stable_holds_close(struct stable *s)
{
  while (s->first) hold_free(s, &s->first);
  neap_timer_stop(&s->hold);
}

/* The held_back_by operation lists, in this order:
 *
 * 1. Local holds and suspensions.
 * 2. Members that have not applied all of this member's multicasts, according to nakack. In nak
 *    mode, nakack knows only the members that it polled because its window was filling up.
 * 3. At the coordinator: members that have not voted, and the slowest receiver of each sender. */

static uint64_t floor_to_ms(uint64_t ns)
{
  return ns - ns % NEAP_MS(1);
}

/* Opens a record of held_back_by. The caller adds further fields and closes it. */
static void begin_blocker(
  struct neap_result *result, const struct neap_peer *member, const char *reason)
{
  neap_result_record(result, NULL);
  neap_result_peer(result, "member", member);
  neap_result_string(result, "reason", reason);
}

static void describe_holds(const struct stable *s, struct neap_result *result)
{
  uint64_t now = neap_now(&s->layer);
  for (const struct hold *h = s->first; h; h = h->next) {
    begin_blocker(result, neap_self(&s->layer), h->suspends ? "suspended" : "unconfirmed_digest");
    neap_result_duration(result, "age", floor_to_ms(now - h->since));
    if (h->origin) neap_result_string(result, "layer", h->by);
    if (h->suspends) neap_result_duration(result, "expires_in", floor_to_ms(h->until - now));
    neap_result_end(result);
  }
}

static void describe_lag(struct neap_result *result, const struct neap_peer *member,
  uint64_t applied, const struct neap_peer *sender, uint64_t sent, uint64_t age)
{
  begin_blocker(result, member, "lagging");
  neap_result_duration(result, "age", floor_to_ms(age));
  neap_result_peer(result, "sender", sender);
  neap_result_uint(result, "applied", applied);
  neap_result_uint(result, "sent", sent);
  neap_result_end(result);
}

/* Lists the lagging receivers. Returns the number of members whose progress is unknown. */
static unsigned describe_laggards(const struct stable *s, struct neap_result *result)
{
  unsigned unknown = 0;
  for (uint32_t i = 0; s->laggards && i < s->laggards->count; i++) {
    const struct neap_member_info *row = &s->laggards->entries[i];
    if (row->is_exact)
      describe_lag(
        result, row->peer, row->seqno, neap_self(&s->layer), s->laggards_last, row->stalled_for);
    else
      unknown++;
  }
  return unknown;
}

/* Something was multicast, or was not applied everywhere, when the last round was over. */
static bool something_waits(const struct stable *s)
{
  if (!s->concluded || s->bytes_since_vote) return true;
  for (uint32_t i = 0; i < neap_stable_members(s); i++)
    if (s->last[i].low != s->last[i].high) return true;
  return false;
}

/* Lists the missing votes and the slowest receiver of each sender. Coordinator only. */
static void describe_votes(const struct stable *s, struct neap_result *result)
{
  uint64_t now = neap_now(&s->layer);
  for (uint32_t i = 1; i < neap_stable_members(s); i++) {
    if (s->voted[i] || !something_waits(s)) continue;
    begin_blocker(result, s->view->members[i], "no_vote");
    neap_result_duration(result, "age", floor_to_ms(now + 1 - s->seen[i]));
    neap_result_end(result);
  }
  for (uint32_t i = 0; s->concluded && i < neap_stable_members(s); i++)
    if (s->last[i].low != s->last[i].high)
      describe_lag(result, s->view->members[s->holder[i]], s->last[i].low, s->view->members[i],
        s->last[i].high, now - s->stuck[i]);
}

void neap_stable_forget_laggards(struct stable *s)
{
  neap_member_list_unref(s->laggards);
  s->laggards = NULL;
}

/* The answer came. */
void neap_stable_laggards(struct stable *s, struct neap_get_laggards_event *event)
{
  neap_stable_forget_laggards(s);
  s->laggards = event->members;
  event->members = NULL;
  s->laggards_last = event->highest_sent;
}

void neap_stable_ask_others(struct neap_layer *layer)
{
  neap_query_down(layer, &NEAP_EVENT(get_laggards));
}

int neap_stable_held_back_by(
  struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct stable *s = (struct stable *)layer;
  (void)argument;
  if (!s->view) return NEAP_NOT_JOINED;
  neap_result_list(result, NULL);
  describe_holds(s, result);
  unsigned unknown = describe_laggards(s, result);
  neap_stable_forget_laggards(s);
  if (neap_stable_coordinator(s)) {
    describe_votes(s, result);
  } else if (unknown) {
    begin_blocker(result, s->view->members[0], "ask_coordinator");
    neap_result_end(result);
  }
  return 0;
}

static int stable_open(struct neap_layer *layer, struct neap_error *trail)
{
  struct stable *s = (struct stable *)layer;
  (void)trail;
  neap_timer_init_background(layer, &s->tick, neap_stable_tick_due);
  neap_timer_init_background(layer, &s->vote, neap_stable_vote_due);
  neap_timer_init_background(layer, &s->hold, neap_stable_hold_due);
  neap_timer_init(layer, &s->answer, neap_stable_vote_due); /* Somebody waits for it. */
  neap_timer_init(layer, &s->wanted, neap_stable_want_due);
  neap_stable_tick_start(s);
  return 0;
}

static void count_bytes(struct stable *s, uint64_t bytes)
{
  s->bytes_since_vote += bytes;
  if (s->max_bytes && s->bytes_since_vote >= s->max_bytes && !s->repeating)
    neap_stable_vote_soon(s, &s->vote);
}

static void stable_down(struct neap_layer *layer, struct neap_batch *batch)
{
  struct stable *s = (struct stable *)layer;
  uint64_t bytes = 0;
  for (const struct neap_msg *m = batch->first->to ? NULL : batch->first; m; m = m->next)
    if (m->marks & NEAP_NO_LOOPBACK) bytes += m->len; /* These do not come up again. */
  neap_pass_down(layer, batch);
  if (bytes) count_bytes(s, bytes);
}

static void stable_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct stable *s = (struct stable *)layer;
  struct neap_batch out = {0};
  struct neap_msg *m;
  uint64_t bytes = batch->first && !batch->first->to ? batch->bytes : 0;
  bool ours = neap_batch_has(batch, layer, 0) || neap_batch_has(batch, layer, 1);

  while (ours && (m = neap_batch_pop(batch))) {
    if (!neap_stable_hdr_get(m, layer) && !neap_stable_ext_hdr_get(m, layer)) {
      neap_batch_push(&out, m);
      continue;
    }
    take(s, m);
    neap_msg_free(m);
  }
  neap_pass_up(layer, ours ? &out : batch);
  if (bytes) count_bytes(s, bytes);
}

static enum neap_verdict stable_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct stable *s = (struct stable *)layer;
  (void)up;
  switch (event->kind) {
  case NEAP_EVENT_VIEW:
    if (s->view != event->view.view) new_view(s, event->view.view);
    return NEAP_PASS;
  case NEAP_EVENT_GET_DIGEST:
    if (!event->answered) return NEAP_PASS; /* Somebody else's. */
    neap_stable_digest(s, event);
    return NEAP_STOP;
  case NEAP_EVENT_REQUEST_STABLE:
    neap_stable_want(s, ROOM);
    return NEAP_STOP;
  case NEAP_EVENT_HOLD:
    neap_stable_hold(s, event);
    return NEAP_PASS;
  case NEAP_EVENT_RELEASE:
    neap_stable_release(s, event);
    return NEAP_PASS;
  case NEAP_EVENT_SUSPEND_STABLE:
    neap_stable_suspend(
      s, event->origin, event->suspend_stable.suspension_id, event->suspend_stable.timeout);
    return NEAP_STOP;
  case NEAP_EVENT_RESUME_STABLE:
    neap_stable_resume(s, event->origin, event->resume_stable.suspension_id);
    return NEAP_STOP;
  case NEAP_EVENT_GET_LAGGARDS:
    if (!event->answered) return NEAP_PASS;
    neap_stable_laggards(s, &event->get_laggards);
    return NEAP_STOP;
  default:
    return NEAP_PASS;
  }
}

static void stable_changed(struct neap_layer *layer, const struct neap_attr *attr)
{
  struct stable *s = (struct stable *)layer;
  if (attr->at == AT(interval)) neap_stable_tick_start(s);
  if (attr->at == AT(max_bytes)) count_bytes(s, 0);
  if (s->max_bytes || !s->repeating) return;
  s->repeating = false; /* Off: nor is the vote repeated that bytes brought about. */
  neap_timer_stop(&s->vote);
}

/* Before held_back_by. */
static void stable_ask(struct neap_layer *layer, const struct neap_op *op)
{
  if (op->run == neap_stable_held_back_by) neap_stable_ask_others(layer);
}

static void stable_close(struct neap_layer *layer)
{
  struct stable *s = (struct stable *)layer;
  neap_timer_stop(&s->tick);
  neap_timer_stop(&s->vote);
  neap_timer_stop(&s->answer);
  neap_timer_stop(&s->wanted);
  neap_stable_holds_close(s);
  neap_stable_forget_laggards(s);
  neap_stable_arrays(s, NULL);
}

static void stable_check(const struct neap_layer *layer)
{
  const struct stable *s = (const struct stable *)layer;
  uint32_t votes = 0, holds = 0, suspensions = 0, count = neap_stable_members(s);
  for (uint32_t i = 0; i < count; i++) votes += s->voted[i] != 0;
  for (const struct hold *h = s->first; h; h = h->next) {
    holds += !h->suspends;
    suspensions += h->suspends;
  }
  NEAP_ASSERT(votes == s->votes && holds == s->holds && suspensions == s->suspensions);
  NEAP_ASSERT(!count || votes < count); /* With all votes it is over. */
  NEAP_ASSERT(!s->votes || (!s->voted[0] && s->missing_votes == count - 1 - votes));
  NEAP_ASSERT(!s->repeating || s->vote.armed);
  NEAP_ASSERT(s->want == NOTHING || !s->view || s->wanted.armed || neap_stable_suspended(s));
  NEAP_ASSERT(!s->first || s->hold.armed);
}

const struct neap_class neap_stable = {
  .name = "stable",
  .doc = "Finds out what everybody has, so that senders may free it.",
  .requires = "multicast unicast digest",
  .requires_above = "view",
  .provides = "stable(interval!=0) stable(max_bytes!=0)",
  .size = sizeof(struct stable),
  .headers = stable_headers,
  .attrs = stable_attrs,
  .ops = stable_ops,
  .readonly = "held_back_by",
  .open = stable_open,
  .down = stable_down,
  .up = stable_up,
  .bypass = NEAP_BYPASS_UP_UCAST | NEAP_BYPASS_DOWN_UCAST,
  .event = stable_event,
  .prepare_op = stable_ask,
  .changed = stable_changed,
  .close = stable_close,
  .check = stable_check,
};
