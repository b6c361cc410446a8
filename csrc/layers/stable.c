/* Message stability: finds the multicasts that all members have processed, so they can be purged.
 *
 * Each member sends the coordinator a vote, which is its digest: the highest applied and received
 * seqno for every sender. A message is "applied" once the application has processed it.
 *
 * A member votes every `interval` on average, after `max_bytes` of multicasts, and on request.
 * When all others have voted, the coordinator adds its own vote and multicasts STABILITY with the
 * minimum applied and the highest sent seqnos. Every member passes the result down to nakack as a
 * STABLE event.
 *
 *     ann (coordinator)       bob            cho
 *       |<----- VOTE 7 5 3 ----|              |     applied seqnos from ann, bob and cho
 *       |<------------------------ VOTE 6 5 3-|
 *       |------ STABILITY 6 5 3 ------------->|     ann can purge her messages up to 6
 *
 * A sender whose window is filling up cannot wait for periodic votes. It sends WANTED to the
 * coordinator, which starts a new round and requests the votes with COLLECT.
 *
 * All of these messages are unreliable. WANTED, COLLECT and votes triggered by `max_bytes` are
 * repeated with backoff. A member that votes twice in a round may have missed the last STABILITY
 * and is sent it again. A view change discards the round in progress.
 *
 * Invariants: a stable seqno is never higher than any vote of its round. A vote never exceeds
 * what nakack's holds allow to be purged.
 *
 * Source: STABLE of JGroups. WANTED and COLLECT are Neap extensions. To make JGroups members vote,
 * a blocked sender instead multicasts *filler*: messages without effect, which count towards their
 * max_bytes. */

#include "base/alloc.h"
#include "base/minmax.h"
#include "base/seqno.h"
#include "core/layer.h"
#include "core/capability.h"
#include "schema/protocols.h"
#include "wire/payload.h"

/* A member delays its stability vote (STABLE gossip) by this time multiplied by its index in the
 * view, so that the votes do not all reach the coordinator at once. */
#define RANK_DELAY NEAP_US(50)
/* Between two stability votes (STABLE gossip), a member waits this time multiplied by the size of
 * the view, or min_interval if that is shorter. The aim is at most 4000 votes per second in the
 * whole group. */
#define MEMBER_SPACING NEAP_US(250)
/* The delay before a vote or a request for a stability round is repeated grows up to these limits.
 * Both values are guesses. */
#define MAX_VOTE_BACKOFF NEAP_S(10)
#define MAX_REQUEST_BACKOFF NEAP_S(1)

/* A suspension without a duration ends after this time, because a forgotten one would block all
 * senders. The value is JGroups' MAX_SUSPEND_TIME. */
#define DEFAULT_SUSPENSION NEAP_S(200)

/* Filler starts at filler_rate. The rate halves after every two rounds' worth (with JGroups'
 * udp.xml), because the link may be slower or a member may have stopped. */
#define FILLER_DELAY NEAP_MS(1) /* Before the first burst. */
enum { FILLER_BURST = 32000, FILLER_PER_HALVING = 8000000, MAX_FILLER_HALVINGS = 10 };

enum { VOTE_FLAGS = NEAP_OOB | NEAP_NO_FC | NEAP_NO_RELIABILITY };
/* JGroups class ids of Digest and MutableDigest. */
enum { CLASS_DIGEST = 9, CLASS_DIGEST_MUTABLE = 10 };
/* Maximum encoded size of a view id and of a digest entry (an address and two seqnos). */
enum { VIEW_ID_MAX = 48, ENTRY_MAX = 40 };

NEAP_HEADER_ACCESSORS(neap_stable_hdr, 0);
NEAP_HEADER_ACCESSORS(neap_stable_ext_hdr, 1);

enum stable_capability {
  USE_EXTENSION,    /* It reads WANTED, and votes on each COLLECT. JGroups cannot be asked. */
  VOTE_DURING_HOLD, /* A hold only caps its votes. JGroups has to suspend the rounds. */
};
static const uint32_t stable_jgroups_capabilities = 0; /* JGroups has none of them. */
NEAP_CAPABILITY_TESTS(stable);

/* Progress through one sender's multicasts: the highest seqno that the application has processed
 * (`applied`), and the highest that has arrived (`received`). */
struct progress {
  uint64_t applied, received;
};

/* Kinds of pending request for a stability round. A higher value supersedes a lower one. */
enum request {
  REQUEST_NONE,
  /* One stability round is wanted. The request ends when the result of any round arrives. */
  REQUEST_ROUND,
  /* The send window needs space. Rounds are requested until more of this member's own multicasts
   * have become stable, or all of them are. */
  REQUEST_SPACE,
};

struct stable {
  struct neap_layer layer;

  /* Parameters and metrics, described in stable_attrs. */
  uint64_t interval, max_bytes, min_interval, filler_rate;
  uint64_t bytes_since_vote, missing_votes;
  bool suspended;
  uint64_t votes_sent, votes_received, duplicate_votes, votes_skipped, rounds;
  uint64_t stability_received, stability_requests, dropped, dropped_suspended, suspend_timeouts;
  uint64_t filler_bytes;

  /* The current view: an owned reference, or NULL before the first view. The per-member arrays in
   * this struct are owned, and are indexed by a member's position in this view (its rank). */
  struct neap_view *view;
  /* The digest being processed, with one entry per sender. It is either decoded from an incoming
   * message, or built locally as this member's stability vote. */
  struct progress *input;

  /* The following fields describe the stability round in progress at the coordinator. In a round,
   * each member sends one vote: a digest of the multicasts that it has processed and received. */

  /* For each sender, the highest sent seqno, and the lowest processed one that the members have
   * reported so far in this stability round. */
  struct progress *combined;
  /* For each sender, the rank of the member that has processed the fewest of its multicasts. */
  uint64_t *slowest;
  uint64_t *voted; /* Nonzero for the members that have voted in this round. */
  /* For each member, the time of its last stability vote, or of the view change if it has not voted
   * since. Used to report for how long a vote has been missing. Stored as time + 1. */
  uint64_t *voted_at;
  uint32_t votes; /* Number of members that have voted in this round. */
  /* The coordinator has sent COLLECT to ask all members for their stability votes. A retry then
   * asks only the members that have not answered. */
  bool collecting;

  /* At the coordinator: the result of the last stability round completed in this view, if any. */
  bool has_result;
  struct progress *result;
  /* For each sender, the rank of its slowest receiver in the last completed stability round. */
  uint64_t *result_slowest;
  uint64_t *stalled_since; /* For each sender, when its stable seqno last changed. */

  /* This member has seen max_bytes of multicasts, which triggers a stability vote. Votes can be
   * lost, so the vote is repeated until the coordinator's STABILITY message arrives. */
  bool repeating_vote;
  /* This layer has asked nakack for the digest to send as its stability vote, and awaits the
   * answer. */
  bool awaiting_digest;
  /* nakack's last digest was unusable, for example because it lacked a member of the view, and is
   * being requested again. If the second attempt also fails, the stability vote is skipped. */
  bool digest_retried;
  /* A stability vote became due while is_suspended() was true.
   * resume_voting() sends the vote later. */
  bool vote_deferred;
  uint64_t last_vote_time;
  /* Delay before an unanswered stability vote is resent. It doubles with each attempt. */
  uint64_t vote_backoff;
  /* Sends this member's vote (its STABLE gossip) every `interval` on average. */
  struct neap_timer periodic_timer;
  /* Sends a stability vote after max_bytes of multicasts, and repeats it until STABILITY
   * arrives. */
  struct neap_timer vote_timer;
  /* Sends a single stability vote when a member has requested a round ahead of the periodic one. */
  struct neap_timer reply_timer;

  /* This member's pending request, if any, for a stability round ahead of the periodic one. */
  enum request request;
  /* Delay before the request for a stability round is repeated. It doubles with each attempt. */
  uint64_t request_backoff;
  /* Highest seqno that this member had sent at its last stability vote. Once that seqno is stable,
   * the member stops requesting rounds to free its send window. */
  uint64_t own_sent;
  /* This member's own multicasts are stable up to this seqno. */
  uint64_t own_stable;
  struct neap_timer request_timer;
  uint64_t filler_start; /* The value of filler_bytes when the request began. */
  struct neap_timer filler_timer;

  bool has_holds; /* nakack has reported that a join, merge or state transfer delays purging. */
  uint64_t suspended_at, suspended_until; /* The period of the `suspend` operation. */
  bool has_duration; /* The operation was given a duration, so its end causes no warning. */
  /* Stability rounds were suspended, so incoming votes may have been dropped. When rounds resume,
   * the coordinator asks the members to vote again. */
  bool was_suspended;
  struct neap_timer suspend_timer; /* Runs while `suspended` is set. */
};

#define AT(member) offsetof(struct stable, member)
static const struct neap_attr stable_attrs[] = {
  {NEAP_PARAM, "interval", AT(interval), "ns", NEAP_S(20), NEAP_MS(1), NEAP_S(86400),
    .or_zero = true, .live = NEAP_TIMER, .visibility = NEAP_COMMON,
    .doc = "Average interval between this member's stability votes, which tell the coordinator "
           "what multicasts it has processed (desired_avg_gossip in JGroups). 0 disables "
           "periodic votes. A change restarts the timer."},
  {NEAP_PARAM, "max_bytes", AT(max_bytes), "bytes", 2000000, 0, 0, .live = NEAP_NOW,
    .doc = "Number of multicast bytes received or sent after which this member sends a stability "
           "vote (STABLE gossip) ahead of the periodic one. 0 disables this. A change does not "
           "reset the byte count."},
  {NEAP_PARAM, "min_interval", AT(min_interval), "ns", NEAP_MS(20), NEAP_MS(1), NEAP_S(10),
    .live = NEAP_NOW,
    .doc = "Rate limit for this member's stability votes (STABLE gossip). Votes are spaced by "
           "this time, or by 250 us times the group size if that is shorter. This is also the "
           "initial delay before an unanswered vote is resent. A change applies to the next vote."},
  {NEAP_PARAM, "filler_rate", AT(filler_rate), "bytes", 8000000, 1000, 10000000000,
    .live = NEAP_NOW,
    .doc = "Maximum number of bytes per second that a blocked sender multicasts to make JGroups "
           "members vote. Without IP multicast, each member's copy counts. Keep it below the "
           "capacity of the slowest link; the default suits 100 Mbit/s."},
  {NEAP_GAUGE, "bytes_since_vote", AT(bytes_since_vote), "bytes",
    .doc = "Number of multicast bytes received or sent since this member's last stability vote. "
           "It votes again when this reaches the `max_bytes` parameter."},
  {NEAP_GAUGE, "missing_votes", AT(missing_votes), "members",
    .doc = "Number of other members whose stability vote (STABLE gossip) this coordinator still "
           "needs before it can send the next STABILITY message."},
  {NEAP_GAUGE, "suspended", AT(suspended), "", .type = NEAP_BOOL,
    .doc = "True while the `suspend` operation keeps this member out of stability rounds."},
  {NEAP_COUNTER, "votes_sent", AT(votes_sent), "messages",
    .doc = "Number of stability votes (STABLE gossip) cast by this member, including those that "
           "it recorded locally because it was the coordinator."},
  {NEAP_COUNTER, "votes_received", AT(votes_received), "messages",
    .doc = "Number of stability votes (STABLE gossip) that this member accepted as coordinator."},
  {NEAP_COUNTER, "dropped", AT(dropped), "messages",
    .doc = "Number of stability messages dropped because they were malformed, for another view "
           "or from a non-member."},
  {NEAP_COUNTER, "dropped_suspended", AT(dropped_suspended), "messages",
    .doc = "Number of stability votes and STABILITY messages dropped while this member took no "
           "part in stability rounds, for example after the `suspend` operation."},
  {NEAP_COUNTER, "duplicate_votes", AT(duplicate_votes), "messages",
    .doc = "Number of stability votes received from a member that had already voted in the "
           "current round. The coordinator answers them with its last STABILITY message."},
  {NEAP_COUNTER, "rounds", AT(rounds), "rounds",
    .doc = "Number of stability rounds completed as coordinator."},
  {NEAP_COUNTER, "stability_received", AT(stability_received), "messages",
    .doc = "Number of STABILITY messages accepted."},
  {NEAP_COUNTER, "stability_requests", AT(stability_requests), "rounds",
    .doc = "Number of stability rounds requested manually or because a send window was filling "
           "up."},
  {NEAP_COUNTER, "filler_bytes", AT(filler_bytes), "bytes",
    .doc = "Number of bytes multicast only to make JGroups members vote, because the send window "
           "was full. A larger `nakack.window_messages` reduces it."},
  {NEAP_COUNTER, "suspend_timeouts", AT(suspend_timeouts), "suspensions",
    .doc = "Number of suspensions of stability rounds without a duration that timed out."},
  {NEAP_COUNTER, "votes_skipped", AT(votes_skipped), "votes",
    .doc = "Number of stability votes not sent because the digest from the reliable multicast "
           "layer did not cover every member of the view, even after a retry."},
  {NEAP_END},
};

/* ---- Helpers ---- */

static uint32_t member_count(const struct stable *s)
{
  return s->view ? s->view->count : 0;
}

static bool is_coordinator(const struct stable *s)
{
  return s->view && s->view->members[0] == neap_self(&s->layer);
}

/* Returns true if this member currently takes no part in stability rounds. That is the case when
 * the application has suspended them. Unless all members can vote during a hold, it is also the
 * case while a join or state transfer needs multicasts to be retained. */
static bool is_suspended(const struct stable *s)
{
  return s->suspended || (s->has_holds && s->view && !all_can(s->view, VOTE_DURING_HOLD));
}

/* Replaces the view and allocates zeroed per-member arrays for it; NULL only frees them. Only the
 * coordinator has those of a round, which share one allocation per element type. */
static void set_view(struct stable *s, struct neap_view *view)
{
  free(s->combined);
  free(s->voted);
  free(s->input);
  neap_view_unref(s->view);
  s->view = neap_view_ref(view);
  s->combined = s->result = s->input = NULL;
  s->voted = s->voted_at = s->slowest = s->result_slowest = s->stalled_since = NULL;
  if (!view) return;
  s->input = neap_calloc(view->count, sizeof *s->input);
  if (!is_coordinator(s)) return;
  s->combined = neap_calloc(2 * (size_t)view->count, sizeof *s->combined);
  s->voted = neap_calloc(5 * (size_t)view->count, sizeof *s->voted);
  s->result = s->combined + view->count;
  s->voted_at = s->voted + view->count;
  s->slowest = s->voted_at + view->count;
  s->result_slowest = s->slowest + view->count;
  s->stalled_since = s->result_slowest + view->count;
}

/* ---- JGroups members ----
 *
 * A JGroups member cannot be asked to vote. It votes about once a minute, or after a number of
 * multicast bytes that a full window of small messages never reaches, and it does not repeat a lost
 * vote. A blocked sender therefore multicasts filler, which counts towards that number and which
 * GMS then discards, until a round has freed space. */

/* Multicasts filler for as long as the send window waits for votes that cannot be requested. */
static void on_filler_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct stable *s = (struct stable *)layer;
  if (!s->view || all_can(s->view, USE_EXTENSION) || is_suspended(s)) return;
  uint64_t halvings = (s->filler_bytes - s->filler_start) / FILLER_PER_HALVING;
  s->filler_bytes += FILLER_BURST;
  neap_event_up(layer, &NEAP_EVENT(send_filler, .bytes = FILLER_BURST));
  uint64_t copies = layer->stack->transport.fan_out ? member_count(s) - 1 : 1;
  uint64_t interval = NEAP_S(1) * FILLER_BURST * copies / s->filler_rate;
  neap_timer_start(layer, timer, interval << neap_min(halvings, MAX_FILLER_HALVINGS));
}

/* ---- Encoding and decoding ---- */

/* Returns a new message whose body is the digest `entries`, or empty if that is NULL. Sets *view to
 * the encoded view id for the header. The id is stored in front of the body, in the same buffer, so
 * that it lives as long as the message. */
static struct neap_msg *new_message(struct stable *s, struct neap_peer *to, unsigned flags,
  const struct progress *entries, struct neap_slice *view)
{
  struct neap_msg *m = neap_msg_new_internal(&s->layer, to, flags);
  if (to) m->marks |= NEAP_EXPEDITED; /* Other members' send windows wait for it. */
  uint8_t bytes[VIEW_ID_MAX + NEAP_MEMBERS_MAX * ENTRY_MAX];
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  neap_write_view_id(&w, &s->view->creator, s->view->number);
  uint32_t id = (uint32_t)(w.at - bytes);
  if (entries) {
    neap_write_u8(&w, 1); /* JGroups object encoding: a non-null marker, then the class id. */
    neap_write_u16(&w, CLASS_DIGEST_MUTABLE);
    neap_write_peers(&w, s->view->members, member_count(s));
    for (uint32_t i = 0; i < member_count(s); i++)
      neap_write_seq2(&w, entries[i].applied, entries[i].received);
  }
  neap_msg_init_body(m, bytes, neap_written(&w, bytes));
  *view = (struct neap_slice){m->body, id};
  m->body += id;
  m->len -= id;
  m->type = entries ? NEAP_TYPE_OBJECT : NEAP_TYPE_EMPTY;
  m->marks |= entries ? 0 : NEAP_NULL_BODY;
  return m;
}

/* Sends a VOTE or STABILITY message to `to`, or to all other members if `to` is NULL. */
static void send_digest(
  struct stable *s, struct neap_peer *to, unsigned type, const struct progress *entries)
{
  struct neap_slice view;
  unsigned flags = type == NEAP_STABLE_STABILITY ? VOTE_FLAGS | NEAP_NO_RELAY : VOTE_FLAGS;
  struct neap_msg *m = new_message(s, to, flags, entries, &view);
  if (!to) m->marks |= NEAP_NO_LOOPBACK;
  *neap_stable_hdr_put(m, &s->layer) = (struct neap_stable_hdr){.type = (int8_t)type, .view = view};
  neap_pass_down_msg(&s->layer, m);
}

/* Sends a request for a stability round (WANTED) or for votes (COLLECT) to `to`, or to all other
 * members if `to` is NULL. */
static void send_request(struct stable *s, struct neap_peer *to, unsigned type)
{
  struct neap_slice view;
  struct neap_msg *m = new_message(s, to, VOTE_FLAGS, NULL, &view);
  if (!to) m->marks |= NEAP_NO_LOOPBACK;
  *neap_stable_ext_hdr_put(m, &s->layer) =
    (struct neap_stable_ext_hdr){.type = (uint8_t)type, .view = view};
  neap_pass_down_msg(&s->layer, m);
}

static bool is_current_view(const struct stable *s, struct neap_slice id)
{
  if (!s->view || !id.at) return false;
  struct neap_addr creator;
  uint64_t number;
  neap_view_id_of(id, &creator, &number);
  return !neap_view_compare(s->view, number, &creator);
}

/* Decodes the digest in `m` into s->input. It consists of a count, the addresses, and a seqno pair
 * for each address. Returns false if it is malformed or omits a member of the view. */
static bool decode_digest(struct stable *s, const struct neap_msg *m)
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
  for (uint32_t i = 0; i < member_count(s); i++)
    s->input[i] = (struct progress){1, 0}; /* applied > received marks an entry not yet decoded. */
  for (int i = 0; i < count && !pairs.fault && !addrs.fault; i++) {
    uint64_t applied, received;
    neap_read_addr(&addrs, &addr);
    neap_read_seq2(&pairs, &applied, &received);
    if (!neap_seqno_range_valid(applied, received)) return false;
    const struct neap_peer *peer = neap_peer_find(s->layer.stack, &addr);
    int rank = peer ? neap_rank(s->view, peer) : NEAP_NO_RANK;
    if (rank < 0) continue;
    found += s->input[rank].applied > s->input[rank].received;
    s->input[rank] = (struct progress){applied, received};
  }
  return !pairs.fault && !addrs.fault && !neap_reader_remaining(&pairs) && found == member_count(s);
}

/* ---- Rounds ---- */

/* Asks nakack for this member's digest. When the answer arrives, on_digest() sends it to the
 * coordinator as this member's stability vote. */
static void start_vote(struct stable *s)
{
  if (s->awaiting_digest || !s->view) return;
  s->awaiting_digest = true;
  neap_query_down(&s->layer, &NEAP_EVENT(get_digest, .within_holds = true));
}

static void reset_round(struct stable *s)
{
  for (uint32_t i = 0; s->voted && i < member_count(s); i++) s->voted[i] = 0;
  s->votes = 0;
  s->missing_votes = 0;
  s->collecting = false;
}

static void schedule_request_retry(struct stable *s)
{
  neap_timer_start(&s->layer, &s->request_timer, s->request_backoff);
  s->request_backoff = neap_min(2 * s->request_backoff, MAX_REQUEST_BACKOFF);
}

/* Passes the result of a stability round down as a STABLE event, and stops repeating this member's
 * vote. If this member had requested a round, the request ends unless its send window still needs
 * space. */
static void apply_result(struct stable *s, const struct progress *entries)
{
  struct neap_event stable = NEAP_EVENT(stable, .digest = neap_digest_new(member_count(s)));
  for (uint32_t i = 0; i < member_count(s); i++)
    neap_digest_add(stable.stable.digest, (struct neap_digest_entry){.peer = s->view->members[i],
                                            .delivered = entries[i].applied,
                                            .received = entries[i].received});
  neap_event_down(&s->layer, &stable);

  s->bytes_since_vote = 0;
  s->repeating_vote = false;
  neap_timer_stop(&s->vote_timer);
  neap_timer_stop(&s->reply_timer);
  int rank = neap_rank(s->view, neap_self(&s->layer));
  uint64_t own = rank < 0 ? s->own_stable : entries[rank].applied;
  bool made_space = own != s->own_stable || !neap_seqno_after(s->own_sent, own);
  s->own_stable = own;
  if (s->request == REQUEST_ROUND || (s->request == REQUEST_SPACE && made_space)) {
    s->request = REQUEST_NONE;
    neap_timer_stop(&s->request_timer);
    neap_timer_stop(&s->filler_timer);
  } else if (s->request == REQUEST_SPACE) {
    schedule_request_retry(s);
  }
}

/* Counts s->input as the vote of member `rank`, and completes the stability round if it is the last
 * one. The coordinator votes last, so that its own vote is as recent as possible. */
static void count_vote(struct stable *s, uint32_t rank)
{
  uint32_t count = member_count(s);
  NEAP_ASSERT(!s->voted[rank]);
  for (uint32_t i = 0; i < count; i++) {
    const struct progress *vote = &s->input[i];
    if (!s->votes || neap_seqno_after(s->combined[i].applied, vote->applied)) {
      s->combined[i].applied = vote->applied;
      s->slowest[i] = rank;
    }
  }
  /* Only the sender knows what it has sent. After a join or merge, other members start beyond the
   * multicasts that still wait in its pacer. */
  s->combined[rank].received = s->input[rank].received;
  s->voted[rank] = s->voted_at[rank] = neap_now(&s->layer) + 1;
  s->votes++;
  s->votes_received++;
  if (s->votes < count) {
    s->missing_votes = count - 1 - s->votes;
    if (!s->missing_votes) start_vote(s);
    return;
  }

  /* Each vote was valid, but the seqnos of different votes can still be 2^63 or more apart. One of
   * the votes must then be forged. There is no way to tell which, so discard the round. */
  for (uint32_t i = 0; i < count; i++) {
    if (neap_seqno_range_valid(s->combined[i].applied, s->combined[i].received)) continue;
    s->dropped++;
    reset_round(s);
    return;
  }

  for (uint32_t i = 0; i < count; i++) {
    if (!s->has_result || s->result[i].applied != s->combined[i].applied)
      s->stalled_since[i] = neap_now(&s->layer);
    s->result_slowest[i] = s->slowest[i];
    s->result[i] = s->combined[i];
  }
  s->has_result = true;
  s->rounds++;
  reset_round(s);
  if (count > 1) send_digest(s, NULL, NEAP_STABLE_STABILITY, s->result);
  apply_result(s, s->result);
}

/* Returns true if all members except the coordinator have voted in the current stability round. */
static bool last_to_vote(const struct stable *s)
{
  return !s->voted[0] && s->votes + 1 == member_count(s);
}

/* ---- Voting ---- */

/* Returns `delay`, extended if the next vote would otherwise follow the previous one too soon. The
 * required spacing grows with the group size, up to min_interval. A fixed spacing would slow small
 * groups: one stability round per 20 ms limits a sender with a 4 MB window to 200 MB/s. */
static uint64_t rate_limited_delay(const struct stable *s, uint64_t delay)
{
  uint64_t spacing = neap_min(member_count(s) * MEMBER_SPACING, s->min_interval);
  uint64_t ready = s->last_vote_time + spacing;
  uint64_t now = neap_now(&s->layer);
  return s->last_vote_time && ready > now + delay ? ready - now : delay;
}

/* Schedules this member's stability vote. If `timer` is s->vote_timer, the vote is repeated until
 * STABILITY arrives. If it is s->reply_timer, the vote is sent once. */
static void schedule_vote(struct stable *s, struct neap_timer *timer)
{
  int rank = neap_rank(s->view, neap_self(&s->layer));
  if (rank < 0 || (is_coordinator(s) && !last_to_vote(s))) return;
  if (timer == &s->vote_timer) {
    s->repeating_vote = true;
    s->vote_backoff = s->min_interval;
  }
  neap_timer_reduce(&s->layer, timer, rate_limited_delay(s, (uint64_t)rank * RANK_DELAY));
}

static void on_vote_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct stable *s = (struct stable *)layer;
  start_vote(s);
  if (timer != &s->vote_timer || !s->repeating_vote) return;
  neap_timer_start(layer, timer, s->vote_backoff);
  s->vote_backoff = neap_min(2 * s->vote_backoff, MAX_VOTE_BACKOFF);
}

static void restart_periodic_timer(struct stable *s)
{
  if (s->interval)
    neap_timer_start(
      &s->layer, &s->periodic_timer, 1 + neap_layer_random(&s->layer, 2 * s->interval));
  else
    neap_timer_stop(&s->periodic_timer);
}

/* Starts the timer as if it had always run at this interval, so that votes have their usual rate
 * at once. At a random moment, the time that is left is distributed as the lesser of two delays. */
static void resume_periodic_timer(struct stable *s)
{
  if (!s->interval) {
    neap_timer_stop(&s->periodic_timer);
    return;
  }
  uint64_t a = neap_layer_random(&s->layer, 2 * s->interval);
  uint64_t b = neap_layer_random(&s->layer, 2 * s->interval);
  neap_timer_start(&s->layer, &s->periodic_timer, 1 + neap_min(a, b));
}

static void on_periodic_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct stable *s = NEAP_CONTAINER_OF(timer, struct stable, periodic_timer);
  if (s->view && (!is_coordinator(s) || last_to_vote(s))) start_vote(s);
  restart_periodic_timer(s);
}

/* Builds this member's stability vote in s->input from its local `digest`. Returns false if
 * the digest omits a member of the view or yields an invalid seqno range. */
static bool build_vote(struct stable *s, const struct neap_digest *digest)
{
  for (uint32_t i = 0; i < member_count(s); i++) {
    const struct neap_peer *member = s->view->members[i];
    const struct neap_digest_entry *entry = neap_digest_find(digest, member);
    if (!entry) return false;
    s->input[i] = (struct progress){entry->delivered, entry->received};
    /* A join or state transfer can cap the processed seqno (`applied`) with a digest from the
     * network, which may be forged. Do not vote if the result is implausibly far below
     * `received`. */
    if (!neap_seqno_range_valid(s->input[i].applied, s->input[i].received)) return false;
  }
  return true;
}

/* Sends the digest in `event`, nakack's answer to GET_DIGEST, to the coordinator as this member's
 * stability vote. The coordinator counts its own vote directly. While voting is blocked, the vote
 * is postponed. */
static void on_digest(struct stable *s, const struct neap_event *event)
{
  s->awaiting_digest = false;
  int rank = neap_rank(s->view, neap_self(&s->layer));
  if (rank < 0) return;
  s->vote_deferred = is_suspended(s);
  if (s->vote_deferred) return;
  if (event->unhandled || !build_vote(s, event->get_digest.digest)) {
    /* nakack may not have the same view yet. Retry once, then skip this vote. */
    s->votes_skipped += s->digest_retried;
    s->digest_retried = !s->digest_retried;
    if (s->digest_retried) neap_timer_reduce(&s->layer, &s->vote_timer, s->min_interval);
    return;
  }
  s->digest_retried = false;
  if (is_coordinator(s) && !last_to_vote(s)) return;
  s->last_vote_time = neap_now(&s->layer);
  s->own_sent = s->input[rank].received;
  s->bytes_since_vote = 0;
  s->votes_sent++;
  if (is_coordinator(s))
    count_vote(s, 0);
  else
    send_digest(s, s->view->members[0], NEAP_STABLE_VOTE, s->input);
}

/* ---- Rounds on request ---- */

/* Starts a stability round by asking all members for votes. A retry asks only those yet to vote. */
static void collect_votes(struct stable *s)
{
  bool is_retry = s->collecting;
  /* Fresh votes allow more to be purged, so discard the earlier ones if they can be replaced. */
  bool asks_all = !is_retry && all_can(s->view, USE_EXTENSION);
  if (asks_all) reset_round(s);
  s->collecting = true;
  s->missing_votes = member_count(s) - 1 - s->votes;
  if (last_to_vote(s)) {
    start_vote(s);
  } else if (asks_all && non_members_can(s->layer.stack, USE_EXTENSION)) {
    send_request(s, NULL, NEAP_STABLE_COLLECT);
  } else {
    for (uint32_t i = 1; i < member_count(s); i++)
      if (!s->voted[i] && peer_can(s->view->members[i], USE_EXTENSION))
        send_request(s, s->view->members[i], NEAP_STABLE_COLLECT);
  }
}

static void on_request_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct stable *s = NEAP_CONTAINER_OF(timer, struct stable, request_timer);
  if (!s->view || s->request == REQUEST_NONE || is_suspended(s)) return;
  schedule_request_retry(s);
  if (is_coordinator(s))
    collect_votes(s);
  else if (peer_can(s->view->members[0], USE_EXTENSION))
    send_request(s, s->view->members[0], NEAP_STABLE_WANTED);
  else /* The coordinator cannot be asked for a round, but a vote may complete one. */
    schedule_vote(s, &s->reply_timer);
}

/* Requests a stability round as soon as possible. REQUEST_ROUND asks for one round, and
 * REQUEST_SPACE for as many as it takes to free send window space. Only one request is pending at a
 * time; REQUEST_SPACE takes precedence. */
static void request_round(struct stable *s, enum request request)
{
  if (s->request == REQUEST_NONE) {
    s->request_backoff = s->min_interval;
    s->stability_requests++;
    s->filler_start = s->filler_bytes;
    neap_timer_start(&s->layer, &s->request_timer, rate_limited_delay(s, 0));
  }
  if (request > s->request) s->request = request;
  if (request == REQUEST_SPACE && s->view && !all_can(s->view, USE_EXTENSION) &&
      !s->filler_timer.armed)
    neap_timer_start(&s->layer, &s->filler_timer, FILLER_DELAY);
}

/* ---- Suspension ----
 *
 * A suspended member does not vote, and drops votes and STABILITY. If any votes became due in the
 * meantime, a single one is sent afterwards. */

/* Sends the stability vote and the request for a round that were postponed while rounds were
 * suspended. Does nothing if they still are. */
static void resume_voting(struct stable *s)
{
  if (is_suspended(s)) return;
  if (s->vote_deferred) start_vote(s);
  if (s->request != REQUEST_NONE && s->view && !s->request_timer.armed)
    neap_timer_start(&s->layer, &s->request_timer, rate_limited_delay(s, 0));
  if (!s->was_suspended) return;
  s->was_suspended = false;
  /* Votes that arrived during the suspension were dropped, so collect them again. */
  if (is_coordinator(s)) request_round(s, REQUEST_ROUND);
}

static void end_suspension(struct stable *s)
{
  s->suspended = false;
  s->was_suspended = true;
  neap_timer_stop(&s->suspend_timer);
  resume_voting(s);
}

static void on_suspend_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct stable *s = (struct stable *)layer;
  if (!s->has_duration) {
    s->suspend_timeouts++;
    neap_warn(layer, NULL, "stability suspended for too long; resumed");
  }
  end_suspension(s);
}

/* ---- Operations ---- */

/* The held_back_by operation lists what keeps multicasts from being purged, in this order:
 *
 * 1. A local suspension of stability rounds, and nakack's holds.
 * 2. Members that have not processed all of this member's multicasts, according to nakack. In nak
 *    mode, nakack knows only the members that it polled because its window was filling up.
 * 3. At the coordinator: members that have not voted, and the slowest receiver of each sender. */

static uint64_t floor_to_ms(uint64_t ns)
{
  return ns - ns % NEAP_MS(1);
}

/* Starts a result record that names a member that delays stability, and the reason. The caller adds
 * further fields and ends the record. */
static void begin_blocker(
  struct neap_result *result, const struct neap_peer *member, const char *reason)
{
  neap_result_record(result, NULL);
  neap_result_peer(result, "member", member);
  neap_result_string(result, "reason", reason);
}

static void describe_suspension(const struct stable *s, struct neap_result *result)
{
  uint64_t now = neap_now(&s->layer);
  begin_blocker(result, neap_self(&s->layer), "suspended");
  neap_result_duration(result, "age", floor_to_ms(now - s->suspended_at));
  neap_result_duration(result, "expires_in", floor_to_ms(s->suspended_until - now));
  neap_result_end(result);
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

/* Appends to `result` the holds, and the members that have not processed all of this member's
 * multicasts. Omits those for which nakack has no current ack, and returns the number omitted. */
static unsigned describe_send_status(const struct stable *s, struct neap_result *result)
{
  unsigned unknown = 0;
  struct neap_event query = NEAP_EVENT(get_send_status);
  const struct neap_get_send_status_event *status = &query.get_send_status;
  neap_ask_down(&s->layer, &query);
  if (status->held_by[0]) {
    begin_blocker(result, neap_self(&s->layer), "hold");
    neap_result_duration(result, "age", floor_to_ms(status->held_for));
    neap_result_string(result, "layers", status->held_by);
    neap_result_end(result);
  }
  for (uint32_t i = 0; status->laggards && i < status->laggards->count; i++) {
    const struct neap_member_info *entry = &status->laggards->entries[i];
    if (entry->is_exact)
      describe_lag(result, entry->peer, entry->seqno, neap_self(&s->layer), status->highest_sent,
        entry->stalled_for);
    else
      unknown++;
  }
  neap_event_release(&query);
  return unknown;
}

/* Returns true if some multicast may not be stable yet. Only then does a member delay purging by
 * not sending its stability vote. */
static bool has_unstable_messages(const struct stable *s)
{
  if (!s->has_result || s->bytes_since_vote) return true;
  for (uint32_t i = 0; i < member_count(s); i++)
    if (s->result[i].applied != s->result[i].received) return true;
  return false;
}

/* Appends to `result` the members that delay purging: those that have not voted in this stability
 * round, and the slowest receiver of each sender. Only the coordinator has this information. */
static void describe_votes(const struct stable *s, struct neap_result *result)
{
  uint64_t now = neap_now(&s->layer);
  for (uint32_t i = 1; i < member_count(s); i++) {
    if (s->voted[i] || !has_unstable_messages(s)) continue;
    begin_blocker(result, s->view->members[i], "no_vote");
    neap_result_duration(result, "age", floor_to_ms(now + 1 - s->voted_at[i]));
    neap_result_end(result);
  }
  for (uint32_t i = 0; s->has_result && i < member_count(s); i++)
    if (s->result[i].applied != s->result[i].received)
      describe_lag(result, s->view->members[s->result_slowest[i]], s->result[i].applied,
        s->view->members[i], s->result[i].received, now - s->stalled_since[i]);
}

static int held_back_by(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct stable *s = (struct stable *)layer;
  if (!s->view) return NEAP_NOT_JOINED;
  neap_result_list(result, NULL);
  if (s->suspended) describe_suspension(s, result);
  unsigned unknown = describe_send_status(s, result);
  if (is_coordinator(s)) {
    describe_votes(s, result);
  } else if (unknown) {
    begin_blocker(result, s->view->members[0], "ask_coordinator");
    neap_result_end(result);
  }
  return 0;
}

static int gossip_now(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct stable *s = (struct stable *)layer;
  if (!s->view) return NEAP_NOT_JOINED;
  request_round(s, REQUEST_ROUND);
  return 0;
}

static int suspend(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct stable *s = (struct stable *)layer;
  uint64_t time = 0;
  if (*argument &&
      neap_quantity_parse(argument, "ns", &time, result->error, sizeof result->error) < 0)
    return NEAP_REFUSED;
  if (!s->suspended) s->suspended_at = neap_now(layer);
  s->suspended = true;
  s->has_duration = time != 0;
  if (!time) time = DEFAULT_SUSPENSION;
  s->suspended_until = neap_now(layer) + time;
  neap_timer_start(layer, &s->suspend_timer, time);
  return 0;
}

static int resume(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct stable *s = (struct stable *)layer;
  if (s->suspended) end_suspension(s);
  return 0;
}

static const struct neap_op stable_ops[] = {
  {"gossip_now", "Starts a stability round immediately.", gossip_now},
  {"held_back_by",
    "Lists what prevents this member from purging sent messages; at the coordinator, what prevents "
    "any member. Each entry has a member, a reason (lagging, no_vote, suspended, "
    "hold or ask_coordinator) and, where known, an age.",
    held_back_by},
  {"suspend",
    "Suspends stability rounds, and with them purging in nak mode, for a duration such as \"30s\". "
    "Without one, they resume with a warning after 200 s.",
    suspend, .takes_argument = true},
  {"resume", "Resumes stability rounds after `suspend` and runs any overdue round.", resume},
  {0},
};

/* ---- Message and event handlers ---- */

/* Counts a vote at the coordinator. A repeated vote is answered with the last STABILITY message,
 * which the voter may have missed. */
static void on_vote(struct stable *s, const struct neap_msg *m, int rank)
{
  if (!is_coordinator(s) || rank < 1 || !decode_digest(s, m)) {
    s->dropped++;
  } else if (s->voted[rank]) {
    s->duplicate_votes++;
    if (s->has_result) send_digest(s, m->from, NEAP_STABLE_STABILITY, s->result);
  } else {
    count_vote(s, (uint32_t)rank);
  }
}

static void on_stability(struct stable *s, const struct neap_msg *m, int rank)
{
  if (m->from == neap_self(&s->layer)) return;
  if (rank < 0 || !decode_digest(s, m)) {
    s->dropped++;
    return;
  }
  s->stability_received++;
  apply_result(s, s->input);
}

/* Acts on a stability message: counts a vote, passes the result of a round down, or schedules the
 * requested round or vote. Ignores messages for another view. The caller frees `m`. */
static void on_message(struct stable *s, const struct neap_msg *m)
{
  const struct neap_stable_hdr *hdr = neap_stable_hdr_get(m, &s->layer);
  const struct neap_stable_ext_hdr *ext = neap_stable_ext_hdr_get(m, &s->layer);
  int rank = neap_rank(s->view, m->from);
  if (!is_current_view(s, hdr ? hdr->view : ext->view)) {
    s->dropped++;
  } else if (hdr && is_suspended(s)) {
    s->dropped_suspended++;
    s->was_suspended = true;
  } else if (hdr && hdr->type == NEAP_STABLE_VOTE) {
    on_vote(s, m, rank);
  } else if (hdr && hdr->type == NEAP_STABLE_STABILITY) {
    on_stability(s, m, rank);
  } else if (ext && ext->type == NEAP_STABLE_WANTED && rank > 0 && is_coordinator(s)) {
    request_round(s, REQUEST_ROUND);
  } else if (ext && ext->type == NEAP_STABLE_COLLECT && rank == 0 && !is_coordinator(s)) {
    schedule_vote(s, &s->reply_timer);
  } else {
    s->dropped++;
  }
}

/* Installs `view` and discards the stability round in progress. An unanswered vote or request for a
 * round is sent again in the new view. */
static void on_view(struct stable *s, struct neap_view *view)
{
  set_view(s, view);
  s->has_result = false;
  reset_round(s);
  for (uint32_t i = 0; s->voted && i < view->count; i++) s->voted_at[i] = neap_now(&s->layer) + 1;
  bool was_repeating = s->repeating_vote;
  s->repeating_vote = false;
  neap_timer_stop(&s->vote_timer);
  neap_timer_stop(&s->reply_timer);
  if (was_repeating) schedule_vote(s, &s->vote_timer);
  if (s->request != REQUEST_NONE)
    neap_timer_reduce(&s->layer, &s->request_timer, rate_limited_delay(s, 0));
  /* The members of the new view may be able to vote during a hold, so send any postponed vote. */
  resume_voting(s);
}

static int stable_open(struct neap_layer *layer, struct neap_error *err)
{
  struct stable *s = (struct stable *)layer;
  neap_timer_init_background(layer, &s->periodic_timer, on_periodic_timer);
  neap_timer_init_background(layer, &s->vote_timer, on_vote_timer);
  neap_timer_init_background(layer, &s->suspend_timer, on_suspend_timer);
  /* These two are not background timers: a simulation must not count as idle while a requested
   * stability round is pending. */
  neap_timer_init(layer, &s->reply_timer, on_vote_timer);
  neap_timer_init(layer, &s->request_timer, on_request_timer);
  neap_timer_init_background(layer, &s->filler_timer, on_filler_timer);
  restart_periodic_timer(s);
  return 0;
}

/* Adds `bytes` to the count of multicast bytes. When the count reaches max_bytes, schedules a
 * stability vote so that the senders can purge those multicasts. */
static void count_bytes(struct stable *s, uint64_t bytes)
{
  s->bytes_since_vote += bytes;
  if (s->max_bytes && s->bytes_since_vote >= s->max_bytes && !s->repeating_vote)
    schedule_vote(s, &s->vote_timer);
}

static void stable_down(struct neap_layer *layer, struct neap_batch *batch)
{
  struct stable *s = (struct stable *)layer;
  uint64_t bytes = 0;
  for (const struct neap_msg *m = batch->first->to ? NULL : batch->first; m; m = m->next)
    /* Count only multicasts that are not delivered locally. stable_up() counts the others on
     * delivery. */
    if (m->marks & NEAP_NO_LOOPBACK) bytes += m->len;
  neap_pass_down(layer, batch);
  if (bytes) count_bytes(s, bytes);
}

static void stable_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct stable *s = (struct stable *)layer;
  struct neap_batch out = {0};
  struct neap_msg *m;
  uint64_t bytes = batch->first && !batch->first->to ? batch->bytes : 0;
  bool has_control = neap_batch_has(batch, layer, 0) || neap_batch_has(batch, layer, 1);

  while (has_control && (m = neap_batch_pop(batch))) {
    if (!neap_stable_hdr_get(m, layer) && !neap_stable_ext_hdr_get(m, layer)) {
      neap_batch_push(&out, m);
      continue;
    }
    on_message(s, m);
    neap_msg_free(m);
  }
  neap_pass_up(layer, has_control ? &out : batch);
  if (bytes) count_bytes(s, bytes);
}

static enum neap_verdict stable_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct stable *s = (struct stable *)layer;
  switch (event->kind) {
  case NEAP_EVENT_VIEW:
    if (s->view != event->view.view) on_view(s, event->view.view);
    return NEAP_PASS;
  case NEAP_EVENT_GET_DIGEST:
    /* An unanswered event is another layer's query on its way to nakack, so let it pass. */
    if (!event->answered) return NEAP_PASS;
    on_digest(s, event);
    return NEAP_STOP;
  case NEAP_EVENT_REQUEST_STABLE:
    request_round(s, REQUEST_SPACE);
    return NEAP_STOP;
  case NEAP_EVENT_HOLDS_CHANGED:
    s->has_holds = event->holds_changed.has_holds;
    resume_voting(s);
    return NEAP_STOP;
  default:
    return NEAP_PASS;
  }
}

static void stable_changed(struct neap_layer *layer, const struct neap_attr *attr)
{
  struct stable *s = (struct stable *)layer;
  if (attr->at == AT(interval)) resume_periodic_timer(s);
  if (attr->at == AT(max_bytes)) count_bytes(s, 0);
  if (s->max_bytes || !s->repeating_vote) return;
  /* Setting max_bytes to 0 disables stability votes triggered by traffic, so cancel the pending
   * one. */
  s->repeating_vote = false;
  neap_timer_stop(&s->vote_timer);
}

static void stable_close(struct neap_layer *layer)
{
  struct stable *s = (struct stable *)layer;
  set_view(s, NULL);
}

static void stable_check(const struct neap_layer *layer)
{
  const struct stable *s = (const struct stable *)layer;
  uint32_t votes = 0, count = member_count(s);
  for (uint32_t i = 0; s->voted && i < count; i++) votes += s->voted[i] != 0;
  NEAP_ASSERT(votes == s->votes);
  NEAP_ASSERT(!count || votes < count); /* The last vote completes and resets the round. */
  NEAP_ASSERT(!s->votes || (!s->voted[0] && s->missing_votes == count - 1 - votes));
  NEAP_ASSERT(!s->repeating_vote || s->vote_timer.armed);
  NEAP_ASSERT(s->request == REQUEST_NONE || !s->view || s->request_timer.armed || is_suspended(s));
  NEAP_ASSERT(s->suspended == s->suspend_timer.armed);
}

const struct neap_class neap_stable = {
  .name = "stable",
  .doc = "Finds the multicasts that all members have processed, so that senders can purge them.",
  .requires = "multicast unicast digest",
  .requires_above = "view",
  .provides = "stable(interval!=0) stable(max_bytes!=0) idle_stable(interval!=0)",
  .size = sizeof(struct stable),
  .headers = neap_stable_headers,
  .attrs = stable_attrs,
  .ops = stable_ops,
  .readonly = "held_back_by",
  .open = stable_open,
  .down = stable_down,
  .up = stable_up,
  .bypass = NEAP_BYPASS_UP_UCAST | NEAP_BYPASS_DOWN_UCAST,
  .event = stable_event,
  .changed = stable_changed,
  .close = stable_close,
  .check = stable_check,
};
