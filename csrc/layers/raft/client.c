/* This member as a client of the log: its proposals and read barriers.
 *
 * A proposal becomes entries that fit in a packet, with consecutive counters. They are kept until
 * they have taken effect here, and sent again to each new leader. The stream to the leader repairs
 * losses. A timeout withdraws a proposal of which no part has gone to any leader, and later ones
 * take over its counters. Otherwise it only ends the application's wait.
 *
 * The gate limits the uncommitted proposals to a window. All members' proposals share the leader's
 * log, so a fixed window would let one writer on a slow path delay the others without bound. The
 * window is instead what this member can commit within a target latency, as in FAST TCP (Wei et al.
 * 2006). One proposal at a time is timed, and the bytes up to its end give the rate. That estimate
 * grows more slowly than a new congestion window, so until a commit is late (slow start), the
 * window is at least what the stream sends in two round trips.
 *
 * One READ is outstanding at a time. It serves all read barriers that began before it was first
 * sent. */

#include "base/alloc.h"
#include "layers/raft/raft.h"

enum {
  INITIAL_WINDOW = 64 << 10, /* Half a second at 1 Mbit/s. */
  /* Added to each estimate, so that competing members tend towards equal shares. */
  MIN_WINDOW = 2 << 10,
  MAX_WINDOW = 2 << 20,
  /* A blocked sender continues when this part of the window is free. Half would leave gaps. */
  WAKE_DIVISOR = 8,
  MAX_PROPOSED_ENTRIES = 16384,
  MAX_REQUESTS = 4096, /* Synchronous sends and read barriers in progress. */
};
/* A follower's commit takes two round trips, and three more if both transfers need repairs. */
#define COMMIT_TRIPS 5
/* The renewal of a lock has 5.5 s by default, which also has to cover overshoots. */
#define TARGET_LATENCY NEAP_MS(1500)

struct request {
  struct neap_link link;
  uint32_t id;
  struct neap_progress_timer limit;
  uint64_t started_at;
  uint64_t awaited; /* The counter of a send's last entry, the read id, or 0. */
  uint64_t index;   /* The request ends when the log is applied up to here; 0 if not known yet. */
  int code;         /* Its result at that time. */
  uint32_t entries; /* The number of a send's own; 0 for flush_sent. */
  bool is_withdrawn;
};

static struct request *first_of(const struct neap_link *list)
{
  return neap_list_empty(list) ? NULL : (struct request *)list->next;
}

static uint64_t last_counter(const struct raft_client *c)
{
  return c->proposals.first + c->proposals.count - 1;
}

/* ---- The window ---- */

static uint64_t min_rtt_of(const struct raft_member *member)
{
  return (uint64_t)member->sender.congestion.estimate.min_rtt;
}

static uint64_t inverted_min_rtt_of(const struct raft_member *member)
{
  return UINT64_MAX - min_rtt_of(member);
}

/* Returns the time that a commit may take without any queue, over the stream to the leader or, at
 * the leader, those to the fastest majority. It is 0 if no such stream has been measured. */
static uint64_t commit_time(const struct raft *r)
{
  uint64_t rtt = r->leader ? min_rtt_of(r->leader) : 0;
  if (r->role == RAFT_LEADER) rtt = UINT64_MAX - raft_quorum(r, inverted_min_rtt_of);
  /* Random loss adds repairs on the way to the leader, and again on the way back. It is taken as
   * half of the tolerance, because measuring it takes longer than slow start. */
  double delivered = 1 - r->congestion.loss_tolerance / 2;
  return (uint64_t)(COMMIT_TRIPS * (double)rtt / (delivered * delivered));
}

/* Returns the congestion window of the stream to the leader or, at the leader, the lowest among
 * those to voters. */
static uint64_t congestion_window(const struct raft *r)
{
  uint64_t min = 0;
  raft_each_member (r, member) {
    if (r->role == RAFT_LEADER ? !member->is_voter : member != r->leader) continue;
    uint64_t window = member->sender.congestion.window;
    if (window && (!min || window < min)) min = window;
  }
  return min;
}

/* Times the latest proposal, unless an older one is being timed. */
static void time_proposal(struct raft *r)
{
  struct raft_client *c = &r->client;
  if (c->timed.counter && c->timed.proposed_at != raft_now(r)) return;
  c->timed.counter = last_counter(c);
  c->timed.bytes = raft_segment_bytes_after(&c->proposals, c->committed);
  c->timed.proposed_at = raft_now(r);
}

/* Adjusts the window, because the timed proposal has been committed. */
static void update_window(struct raft *r)
{
  struct raft_client *c = &r->client;
  /* A long election_timeout indicates slow disks or paths that this member cannot measure. */
  uint64_t target = neap_max(TARGET_LATENCY, r->election_timeout / 2);
  target = neap_max(target, commit_time(r));
  /* However small the window is, an entry waits for the running sync and then for its own. */
  target = neap_max(target, 2 * r->log.peak_sync_time);
  uint64_t latency = neap_max(raft_now(r) - c->timed.proposed_at, 1);
  uint64_t window = MIN_WINDOW + c->timed.bytes * target / latency;
  /* A timely commit does not show that more would be late, and a late one of a few bytes says
   * little about the rate. */
  if (latency <= target)
    window = neap_max(window, c->window);
  else if (c->timed.bytes < c->window / 2)
    window = neap_max(window, c->window / 2);
  c->window = neap_min(window, MAX_WINDOW);
  c->timed.counter = 0;
}

static void end_slow_start_if_late(struct raft *r)
{
  struct raft_client *c = &r->client;
  if (!c->is_in_slow_start || !c->timed.counter) return;
  uint64_t limit = commit_time(r);
  c->is_in_slow_start = !limit || raft_now(r) - c->timed.proposed_at <= limit;
}

/* Returns the limit on the uncommitted bytes. */
static uint64_t current_window(const struct raft *r)
{
  uint64_t two_trips = r->client.is_in_slow_start ? 2 * congestion_window(r) : 0;
  return neap_min(neap_max(r->client.window, two_trips), MAX_WINDOW);
}

/* ---- Requests ---- */

/* Returns true if a proposal is uncommitted, or a read barrier is in progress. */
bool raft_client_is_waiting(const struct raft *r)
{
  return r->client.committed < last_counter(&r->client) || first_of(&r->client.reads);
}

/* Returns true if a multicast that the channel has accepted is not known to be committed. */
bool raft_client_has_uncommitted(const struct raft *r)
{
  return r->client.committed < last_counter(&r->client) ||
         r->client.charge_count < neap_gate_count_sends(r->layer.stack, &r->layer, NULL);
}

/* Returns NULL if the send is not synchronous, has timed out, or has been proposed already. */
static struct request *find_announced(struct raft_client *c, uint32_t id)
{
  for (struct neap_link *at = c->announced.next; id && at != &c->announced; at = at->next)
    if (((struct request *)at)->id == id) return (struct request *)at;
  return NULL;
}

static void finish_request(struct raft *r, struct request *request, int code)
{
  neap_event_up(&r->layer,
    &NEAP_EVENT(rsvp_done, .request_id = request->id, .code = code,
      .index = code ? 0 : request->index + r->machine.jump, .withdrawn = request->is_withdrawn));
  if (request->entries) neap_histogram_add(&r->metrics.latency, raft_now(r) - request->started_at);
  neap_timer_stop(&request->limit.timer);
  neap_link_remove(&request->link);
  free(request);
  r->client.finished_requests++;
  if (!code) r->client.progress_at = raft_now(r);
}

/* Removes the entries of a send. A flush_sent that waits for them fails too. */
static void withdraw(struct raft *r, struct request *request)
{
  struct raft_client *c = &r->client;
  uint64_t first = request->awaited - request->entries + 1;
  raft_segment_remove(&c->proposals, first, request->entries);
  if (c->timed.counter >= first) c->timed.counter = 0;
  request->is_withdrawn = true;
  for (struct neap_link *at = request->link.next; at != &c->sends;) {
    struct request *later = (struct request *)at;
    at = at->next;
    later->awaited -= request->entries;
    if (!later->entries && !later->code) later->code = NEAP_TIMEOUT;
    if (later->awaited <= c->committed) finish_request(r, later, later->code);
  }
}

static void on_timeout(struct neap_layer *layer, struct neap_timer *timer)
{
  struct request *request = NEAP_CONTAINER_OF(timer, struct request, limit.timer);
  struct raft *r = (struct raft *)layer;
  bool is_uncommitted_send = request->entries && !request->index;
  if (is_uncommitted_send && request->awaited - request->entries >= r->client.max_sent)
    withdraw(r, request);
  finish_request(r, request, NEAP_TIMEOUT);
}

/* Whatever is applied precedes the request, unless a layer above still has its message. */
static uint64_t request_progress_at(struct neap_layer *layer, struct neap_timer *timer)
{
  const struct request *request = NEAP_CONTAINER_OF(timer, struct request, limit.timer);
  return request->awaited ? ((struct raft *)layer)->client.advanced_at : 0;
}

static struct request *add_request(
  struct raft *r, struct neap_link *list, uint32_t id, uint64_t timeout)
{
  struct request *request = neap_malloc(sizeof *request);
  *request = (struct request){.id = id, .started_at = raft_now(r)};
  neap_link_insert_before(list, &request->link);
  bool is_default = timeout == UINT64_MAX;
  neap_progress_timer_init(&request->limit, r->layer.stack, &r->layer,
    is_default ? request_progress_at : NULL, on_timeout);
  neap_progress_timer_start(&request->limit, is_default ? r->timeout : timeout);
  return request;
}

static void finish_applied(struct raft *r, struct neap_link *list)
{
  for (struct request *q; (q = first_of(list)) && q->index && q->index <= r->applied;)
    finish_request(r, q, q->code);
}

/* Ends the requests whose entries have been applied, and lets the application make more. */
void raft_client_finish(struct raft *r)
{
  struct raft_client *c = &r->client;
  finish_applied(r, &c->applying);
  if (!r->snapshot.needs_install) finish_applied(r, &c->reads); /* It may be half installed. */
  uint64_t bytes = raft_segment_bytes_after(&c->proposals, c->committed);
  uint64_t entries = last_counter(c) - c->committed;
  if (bytes <= c->proposals.size / 2) raft_segment_drop_through(&c->proposals, c->committed);
  struct neap_gate_position admitted = neap_gate_admitted(&r->layer, NULL);
  end_slow_start_if_late(r);
  uint64_t window = current_window(r);
  neap_gate_set_ample_space(&r->layer, window / WAKE_DIVISOR);
  neap_gate_set_limit(&r->layer, NULL, admitted.bytes + window - neap_min(bytes, window),
    admitted.messages + MAX_PROPOSED_ENTRIES - neap_min(entries, MAX_PROPOSED_ENTRIES));
  neap_gate_set_rsvp_limit(&r->layer, c->finished_requests + MAX_REQUESTS);
}

/* ---- From the application ---- */

/* Copies a multicast of the application. */
void raft_client_propose(struct raft *r, const struct neap_msg *m)
{
  struct raft_client *c = &r->client;
  uint32_t done = 0, max_len = raft_body_limit(r) - RAFT_ENTRY_OVERHEAD;
  struct request *request = find_announced(c, m->request_id);
  c->charge_count += m->charge_count;
  if (m->len > RAFT_MAX_PROPOSAL) { /* The channel refuses those of the application. */
    neap_warn(&r->layer, NULL,
      "dropping a multicast of %u bytes from a layer above; an entry has at most %d",
      (unsigned)m->len, RAFT_MAX_PROPOSAL);
    c->has_lost_proposals |= !request;
    if (request) finish_request(r, request, NEAP_TOO_BIG);
    return;
  }
  if (!raft_client_is_waiting(r)) c->progress_at = raft_now(r);
  for (bool is_last = false; !is_last;) {
    uint32_t len = (uint32_t)neap_min(m->len - done, max_len);
    is_last = m->flags & NEAP_LITERAL ? !len : done + len == m->len; /* See RAFT_ENTRY_DATA. */
    raft_segment_append(
      &c->proposals, &(struct raft_entry){is_last ? RAFT_ENTRY_DATA : RAFT_ENTRY_PART,
                       .payload = {len ? m->body + done : NULL, len}});
    done += len;
    if (request) request->entries++;
  }
  time_proposal(r);
  if (!request) return;
  request->awaited = last_counter(c);
  neap_link_remove(&request->link);
  neap_link_insert_before(&c->sends, &request->link);
}

static void on_flush_sent(struct raft *r, const struct neap_flush_sent_event *event)
{
  struct raft_client *c = &r->client;
  struct request *request = add_request(r, &c->sends, event->request_id, event->timeout);
  request->awaited = last_counter(c);
  if (!event->is_announced) request->limit.progress_at = request_progress_at;
  /* A leave relies on this wait, so the other proposals are committed even if some were lost. */
  request->code = c->has_lost_proposals ? NEAP_RESET : 0;
  if (!last_counter(c))
    finish_request(r, request, request->code);
  else if (last_counter(c) == c->committed)
    raft_client_on_committed(r, c->committed);
  c->has_lost_proposals = false;
}

/* Returns true if the event is a request for this file. */
bool raft_client_on_event(struct raft *r, const struct neap_event *event)
{
  struct raft_client *c = &r->client;
  if (event->kind == NEAP_EVENT_RSVP_REQUEST) {
    add_request(r, &c->announced, event->rsvp_request.request_id, event->rsvp_request.timeout);
  } else if (event->kind == NEAP_EVENT_FLUSH_SENT) {
    on_flush_sent(r, &event->flush_sent);
  } else if (event->kind == NEAP_EVENT_READ_BARRIER) {
    if (!raft_client_is_waiting(r)) c->progress_at = raft_now(r);
    add_request(r, &c->reads, event->read_barrier.request_id, event->read_barrier.timeout);
    c->has_new_reads = true;
  } else if (event->kind == NEAP_EVENT_MSG_DROPPED && event->msg_dropped.msg->request_id) {
    struct request *request = find_announced(c, event->msg_dropped.msg->request_id);
    if (request) finish_request(r, request, NEAP_REFUSED);
  } else {
    return false;
  }
  return true;
}

/* ---- Sending ---- */

/* Arranges to repeat all requests, because r->leader has changed. */
void raft_client_on_leader(struct raft *r)
{
  r->client.sent = r->client.committed;
  r->client.timed.counter = 0; /* Its latency would include the election. */
  r->client.progress_at = raft_now(r);
  r->client.is_in_slow_start = true;
  r->client.is_open_sent = r->client.is_read_sent = false;
}

static void send_to_leader(struct raft *r, struct neap_raft_hdr hdr, struct neap_slice body)
{
  if (r->role == RAFT_LEADER)
    raft_leader_receive(r, r->self, &hdr, body);
  else if (body.len)
    raft_stream_send(r, r->leader, hdr, body);
  else
    raft_send(r, r->leader, hdr, body);
}

static bool may_propose(const struct raft *r)
{
  if (r->role == RAFT_LEADER) return raft_leader_has_space(r);
  return r->leader && raft_stream_has_space(r, r->leader);
}

static void send_open(struct raft *r)
{
  uint8_t bytes[RAFT_ENTRY_OVERHEAD + NEAP_NAME_MAX];
  struct neap_writer out = {bytes, bytes + sizeof bytes, false};
  raft_write_entry(&out, &(struct raft_entry){RAFT_ENTRY_OPEN, .session = r->max_sessions,
                           .payload = neap_text_slice(r->state.name)});
  send_to_leader(r, (struct neap_raft_hdr){NEAP_RAFT_PROPOSE, .counter = r->client.nonce},
    (struct neap_slice){bytes, (uint32_t)(out.at - bytes)});
  r->client.is_open_sent = true;
}

/* Returns true if proposals are ready to go to the leader. */
bool raft_client_has_unsent(const struct raft *r)
{
  return r->client.session && r->client.sent < last_counter(&r->client);
}

static void send_proposals(struct raft *r)
{
  struct raft_client *c = &r->client;
  struct neap_raft_hdr hdr = {NEAP_RAFT_PROPOSE, .session = c->session};
  if (!c->session && !c->is_open_sent && may_propose(r)) send_open(r);
  uint32_t count;
  for (; raft_client_has_unsent(r) && may_propose(r); c->sent += count) {
    hdr.counter = c->sent + 1;
    send_to_leader(
      r, hdr, raft_segment_read(&c->proposals, hdr.counter, raft_body_limit(r), &count));
  }
  c->max_sent = neap_max(c->max_sent, c->sent);
}

static void begin_read(struct raft_client *c)
{
  c->read_id++;
  c->awaits_read = true;
  c->is_read_sent = c->has_new_reads = false;
  neap_list_each (struct request, request, &c->reads)
    if (!request->awaited) request->awaited = c->read_id;
}

/* Sends the leader the proposals and the READ that it lacks. */
void raft_client_send(struct raft *r)
{
  struct raft_client *c = &r->client;
  if (c->committed < last_counter(c)) send_proposals(r);
  if (c->has_new_reads && !c->awaits_read) begin_read(c);
  if (!c->awaits_read || c->is_read_sent || !r->leader) return;
  c->is_read_sent = true;
  send_to_leader(
    r, (struct neap_raft_hdr){NEAP_RAFT_READ, .read = c->read_id}, (struct neap_slice){0});
}

/* Handles a READ_OK. */
void raft_client_receive(struct raft *r, const struct neap_raft_hdr *hdr)
{
  struct raft_client *c = &r->client;
  if (!c->awaits_read || hdr->read != c->read_id || !hdr->index) return;
  c->awaits_read = false;
  neap_list_each (struct request, request, &c->reads)
    if (request->awaited == c->read_id) request->index = hdr->index;
}

/* ---- Outcomes ---- */

/* Notes that this member's entries up to `counter` have taken effect by machine.index. */
void raft_client_on_committed(struct raft *r, uint64_t counter)
{
  struct raft_client *c = &r->client;
  c->committed = neap_max(c->committed, neap_min(counter, last_counter(c)));
  c->sent = neap_max(c->sent, c->committed);
  if (c->timed.counter && c->timed.counter <= c->committed) update_window(r);
  for (struct request *q; (q = first_of(&c->sends)) && q->awaited <= c->committed;) {
    q->index = r->machine.index;
    neap_link_remove(&q->link);
    neap_link_insert_before(&c->applying, &q->link);
  }
}

static void abandon_sends(struct raft *r, uint64_t counter)
{
  for (struct request *q; (q = first_of(&r->client.sends)) && q->awaited <= counter;)
    finish_request(r, q, NEAP_RESET);
}

static void reset_session(struct raft *r)
{
  struct raft_client *c = &r->client;
  c->nonce = 1 + neap_layer_random(&r->layer, RAFT_NUMBER_LIMIT - 1);
  c->session = c->committed = c->sent = c->max_sent = c->timed.counter = 0;
  c->is_open_sent = false;
  c->proposals.first = 1;
}

/* Moves the uncommitted proposals to a new session. */
static void renew_session(struct raft *r)
{
  struct raft_client *c = &r->client;
  neap_list_each (struct request, request, &c->sends) request->awaited -= c->committed;
  raft_segment_drop_through(&c->proposals, c->committed);
  reset_session(r);
}

/* Looks for this member's session, after an OPEN entry or a snapshot has changed the table.
 * `may_repeat` means that no uncommitted proposal can have taken effect, even in part. */
void raft_client_on_sessions(struct raft *r, bool may_repeat)
{
  struct raft_client *c = &r->client;
  const struct raft_session *session = raft_machine_find_nonce(&r->machine, c->nonce);
  if (session && !c->session) {
    c->session = session->id;
  } else if (session && session->id == c->session) {
    if (session->counter <= c->committed) return;
    abandon_sends(r, session->counter); /* A snapshot does not tell their indexes. */
    raft_client_on_committed(r, session->counter);
  } else if (may_repeat && c->committed) { /* Unused sessions could expire each other for ever. */
    renew_session(r);
  } else if (c->session) { /* A late copy of the OPEN entry may have opened another. */
    if (c->committed < last_counter(c)) {
      c->has_lost_proposals = true;
      neap_warn(&r->layer, NULL,
        "the session of this member has expired, so its latest proposals may be lost");
    }
    abandon_sends(r, UINT64_MAX);
    raft_segment_drop_through(&c->proposals, last_counter(c));
    reset_session(r);
  }
}

void raft_client_open(struct raft *r)
{
  struct raft_client *c = &r->client;
  neap_link_init(&c->announced);
  neap_link_init(&c->sends);
  neap_link_init(&c->applying);
  neap_link_init(&c->reads);
  c->window = INITIAL_WINDOW;
  /* An answer to an earlier process of this member must not match. */
  c->read_id = neap_layer_random(&r->layer, RAFT_NUMBER_LIMIT / 2);
  reset_session(r);
}

void raft_client_close(struct raft *r)
{
  struct raft_client *c = &r->client;
  struct neap_link *lists[] = {&c->applying, &c->sends, &c->announced, &c->reads};
  for (size_t i = 0; i < sizeof lists / sizeof *lists; i++) {
    for (struct request *request; (request = first_of(lists[i])); free(request)) {
      neap_timer_stop(&request->limit.timer);
      neap_link_remove(&request->link);
    }
  }
  raft_segment_free(&c->proposals);
}
