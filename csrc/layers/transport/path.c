/* Detects network paths that carry small unicasts but drop large packets or multicasts. Failure
 * detectors do not notice such a path, and retransmission does not get past it.
 *
 * Each member records the size of the largest unicast and of the largest multicast from each peer.
 * The two can take different routes. A path check reads that record in rounds:
 *
 *     round 0        QUERY ->                     <- REPORT(largest since the previous check)
 *     later rounds   PADDING, PADDING, QUERY ->   <- REPORT(largest since round 0)
 *
 * A check starts after large packets were retransmitted. Other large packets are followed now and
 * then by a NOTICE of their size. Only a receiver that has recently seen none so large answers,
 * with MISSED, which starts a check too. Regular checks would cost a coordinator two packets per
 * member. Notices are unicasts, and those of periodic multicasts go to one member at a time.
 *
 * A check succeeds when the largest size sent of each kind has arrived, so a working path needs no
 * PADDING packets. Otherwise each round sends two of the unconfirmed kind: one of that size, and
 * one that fills the next common MTU above the reported size. After MAX_ROUNDS answered rounds, the
 * reported size becomes the path's limit. Unanswered rounds do not count, so an outage lowers no
 * limit. The transport uses the lowest limit for all destinations, and segment.c splits the packets
 * that no longer fit. Every RAISE_INTERVAL, a check tries the full size again.
 *
 * A check also starts if only unicasts have arrived from a member for MULTICAST_SILENCE. Its
 * queries ask for a multicast. If none arrives in MAX_ROUNDS answered rounds, a warning is raised.
 *
 * Without IP multicast, a check also starts if a peer's packets do not come from the address that
 * it advertises, as happens behind NAT. If no query to that address is answered, both members warn.
 *
 * Nothing is checked over TCP, because the kernel chooses the size of its segments.
 *
 * Paths to JGroups members are not checked. They would log an error for each multicast PADDING, so
 * in a view that has one, the size of multicasts is tested with unicasts.
 *
 * Invariant: the round timer is running while any check is.
 *
 * Source: RFC 8899 (packetization layer path MTU discovery). Neap starts at the interface MTU
 * instead of a base size, because that is nearly always right on a LAN. */

#include "layers/transport/transport.h"

#include "base/minmax.h"

enum {
  MAX_ROUNDS = 24,        /* At 50 % random loss, one check in 16 million fails by mistake. */
  QUERY_TICKS = 4,        /* A query is repeated this many ticks after its report was due. */
  FIRST_QUERY_TICKS = 24, /* The longest wait, and that of round 0, whose path is often slow. */
  TIMEOUT_TICKS = 80,     /* A check is abandoned after this many ticks without a report. */
  /* Checks that may follow each other at once: one after a loss, one that passes on packets from
   * before a failure, and the one that finds it. */
  CHECK_BURST = 3,
  /* BASE_PLPMTU in RFC 8899. Few paths drop smaller packets, so those of a join get no notice. */
  BASE_SIZE = 1200,
  NOTICE_COPIES = 3, /* Nothing confirms a notice. More would be too many in a slow stream. */
};
#define TICK NEAP_MS(25)
/* The time between regular notices or checks, and that from a packet to those that it causes. Both
 * are guesses. */
#define ROUTINE_INTERVAL NEAP_S(30)
#define CHECK_DELAY NEAP_MS(500)
/* A receiver remembers a size for one to two of these, which outlasts the copies of its notice. */
#define SIZE_PERIOD NEAP_S(3)
/* Minimum mean time between checks, per member. On a congested network all members retransmit, and
 * their checks of all paths must not add much to the load. */
#define CHECK_INTERVAL_PER_MEMBER NEAP_MS(250)
#define RAISE_INTERVAL NEAP_S(600) /* PMTU_RAISE_TIMER in RFC 8899. */
/* Longer than a healthy member goes without a multicast at the default heartbeat interval, and
 * short enough that the warning comes before fd_all excludes one end of the link. */
#define MULTICAST_SILENCE NEAP_S(8)
/* Added to it for each heartbeat that the members of a large group do not multicast. */
#define SILENCE_PER_HEARTBEAT NEAP_S(2)
/* Minimum time between two checks of, or warnings about, an advertised address. A guess. */
#define ADDRESS_CHECK_INTERVAL NEAP_S(60)

/* The minimum MTUs of IPv4 and IPv6, typical tunnels, Ethernet and jumbo frames. */
static const uint16_t common_mtus[] = {576, 1000, 1280, 1400, 1450, 1500, 4000, 9000};

/* Returns the smallest packet size above `size` that fills a common MTU, or UINT32_MAX. */
static uint32_t next_common_size(const struct neap_transport *t, uint32_t size)
{
  uint32_t headers = t->physical_addr.size == 16 ? NEAP_UDP6_HEADERS : NEAP_UDP4_HEADERS;
  for (size_t i = 0; i < sizeof common_mtus / sizeof *common_mtus; i++)
    if (common_mtus[i] - headers > size) return common_mtus[i] - headers;
  return UINT32_MAX;
}

/* Applies the lowest limit of all paths to the packet size. */
static void update_limit(struct neap_transport *t)
{
  const struct neap_addr_entry *p;
  t->path_limit = 0;
  neap_each_peer (&t->layer, p)
    if (p->known && p->path.limit && (!t->path_limit || p->path.limit < t->path_limit))
      t->path_limit = p->path.limit;
  neap_transport_update_max_packet(t);
  if (t->path_limit) neap_timer_reduce(&t->layer, &t->check_timer, ROUTINE_INTERVAL);
}

/* ---- Unreachable addresses ---- */

/* Returns true, at most once a minute, if the address of `p` may be checked or reported. */
bool neap_transport_is_address_check_due(struct neap_transport *t, struct neap_addr_entry *p)
{
  return neap_rate_limit_allow(
    &p->path.address_checks, neap_now(&t->layer), ADDRESS_CHECK_INTERVAL);
}

/* Warns that `p`, whose packets come from `source`, cannot be reached at its advertised address.
 * Tells it so with a packet to `reply_to`. */
void neap_transport_report_unreachable(struct neap_transport *t, const struct neap_addr_entry *p,
  const struct neap_addr *source, const struct neap_addr *reply_to)
{
  char name[NEAP_ADDR_TEXT], advertised_text[NEAP_ADDR_TEXT], source_text[NEAP_ADDR_TEXT];
  neap_warn(&t->layer, p->peer,
    "cannot reach %s at its advertised address %s; its packets come from %s; check its "
    "external_addr and external_port",
    neap_peer_text(p->peer, name), neap_addr_text(&p->physical_addr, advertised_text),
    neap_addr_text(source, source_text));
  struct neap_addr_entry to = {.peer = p->peer, .physical_addr = *reply_to};
  struct neap_tp_ext_hdr hdr = {.type = NEAP_TP_UNREACHABLE, .source = *source};
  neap_transport_send_control(t, &to, &hdr, (struct neap_slice){0}, true);
}

/* Handles such a packet. */
void neap_transport_on_unreachable(
  struct neap_transport *t, struct neap_peer *from, const struct neap_addr *source)
{
  char sender[NEAP_ADDR_TEXT], advertised[NEAP_ADDR_TEXT], observed[NEAP_ADDR_TEXT];
  if (source->kind != NEAP_ADDR_IP) return;
  if (!neap_rate_limit_allow(&t->unreachable_warnings, neap_now(&t->layer), ADDRESS_CHECK_INTERVAL))
    return;
  t->observed_addr = *source;
  neap_warn(&t->layer, from,
    "the member at %s cannot reach this one at %s, and gets its packets from %s; behind NAT, set "
    "external_addr and external_port",
    neap_addr_text(t->source, sender), neap_addr_text(&t->physical_addr, advertised),
    neap_addr_text(source, observed));
}

/* ---- Running a check ---- */

/* Sends a packet of exactly `size` bytes to `to`, or to all if that is NULL. It is sent alone,
 * because virtual interfaces forward a batch from segmentation offload regardless of their MTU. */
static void send_padding(struct neap_transport *t, struct neap_addr_entry *to, uint32_t size)
{
  struct neap_tp_ext_hdr hdr = {.type = NEAP_TP_PADDING};
  neap_transport_send_control(t, to, &hdr, (struct neap_slice){NULL, size}, true);
  t->send_queued(t);
}

/* The two sizes that one round tests. `next` is below `full`, or is not sent. */
struct padding_sizes {
  uint32_t full, next;
};

/* Tests the sizes that the check of the path to `p` has not confirmed yet. A multicast serves all
 * paths, so it is omitted if `multicast` shows that it has just been sent for another one. */
static void send_paddings(
  struct neap_transport *t, struct neap_addr_entry *p, struct padding_sizes *multicast)
{
  const struct neap_path_check *c = &p->path.check;
  for (int kind = 0; kind < NEAP_KINDS; kind++) {
    if (c->reported[kind] >= c->size[kind]) continue;
    struct padding_sizes sizes = {c->size[kind], next_common_size(t, c->reported[kind])};
    struct neap_addr_entry *to = kind == NEAP_KIND_UNICAST ? p : NULL;
    if (!to && sizes.full == multicast->full && sizes.next == multicast->next) continue;
    if (!to) *multicast = sizes;
    /* The smaller goes first, because the larger may fill a queue or exhaust a policer. */
    if (sizes.next < sizes.full) send_padding(t, to, sizes.next);
    send_padding(t, to, sizes.full);
  }
}

static void send_query(struct neap_transport *t, struct neap_addr_entry *p)
{
  const struct neap_path_check *c = &p->path.check;
  struct neap_tp_ext_hdr hdr = {
    .type = NEAP_TP_QUERY, .id = c->id, .index = c->round, .multicast = c->awaiting_multicast};
  neap_transport_send_control(t, p, &hdr, (struct neap_slice){0}, true);
}

/* Starts `check`, in which the caller has set what is to be confirmed. */
static void start_check(
  struct neap_transport *t, struct neap_addr_entry *p, struct neap_path_check check)
{
  check.running = true;
  check.id = (uint32_t)++t->metrics.path_checks;
  p->path.check = check;
  neap_timer_reduce(&t->layer, &t->round_timer, TICK);
}

/* Checks whether the advertised address of `p` is reachable, because a packet of that peer has come
 * from the different address `source`. */
void neap_transport_check_address(
  struct neap_transport *t, struct neap_addr_entry *p, const struct neap_addr *source)
{
  if (neap_peer_is_jgroups(p->peer) || p->path.check.running || t->layer.stack->transport.over_tcp)
    return;
  if (!neap_transport_is_address_check_due(t, p)) return;
  p->path.source = *source;
  start_check(t, p, (struct neap_path_check){.of_address = true});
}

static void on_round_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_transport *t = (struct neap_transport *)layer;
  struct neap_addr_entry *p;
  struct padding_sizes multicast = {0};
  neap_each_peer (layer, p) {
    struct neap_path_check *c = &p->path.check;
    /* A peer that has moved now advertises the source, and a member has been reached before. */
    if (c->running && c->of_address && c->ticks == TIMEOUT_TICKS &&
        !neap_in_view(layer->view, p->peer) && !neap_addr_equal(&p->path.source, &p->physical_addr))
      neap_transport_report_unreachable(t, p, &p->path.source, &p->path.source);
    if (!p->known || c->ticks == TIMEOUT_TICKS) c->running = false;
    if (!c->running) continue;
    /* A JGroups member may have joined since the check began. */
    if (c->size[NEAP_KIND_MULTICAST] && !neap_view_all_neap(layer->view))
      c->size[NEAP_KIND_MULTICAST] = 0;
    if (c->round && !c->ticks) send_paddings(t, p, &multicast);
    uint64_t query_ticks = neap_min(QUERY_TICKS + p->peer->reply_time / TICK, FIRST_QUERY_TICKS);
    if (c->ticks++ % (c->round ? query_ticks : FIRST_QUERY_TICKS) == 0) send_query(t, p);
    neap_timer_reduce(layer, timer, TICK);
  }
}

/* Starts a check if the path has carried large packets, or if its limit may be out of date. */
static void check_sizes(struct neap_transport *t, struct neap_addr_entry *p)
{
  const struct neap_view *view = t->layer.view;
  uint32_t unicast = (uint32_t)neap_min(p->path.largest_sent, t->metrics.effective_max_packet);
  uint32_t multicast = (uint32_t)neap_min(t->largest_multicast, t->metrics.effective_max_packet);
  if (p->path.limit && neap_now(&t->layer) >= p->path.raise_at)
    unicast = multicast = t->local_limit;
  if (!neap_in_view(view, p->peer)) {
    multicast = 0;
  } else if (!neap_view_all_neap(view)) {
    unicast = (uint32_t)neap_max(unicast, multicast);
    multicast = 0;
  }
  if (neap_max(unicast, multicast) > NEAP_PACKET_MIN)
    start_check(t, p, (struct neap_path_check){.size = {unicast, multicast}});
  p->path.largest_sent = 0;
}

static void on_check_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_transport *t = (struct neap_transport *)layer;
  struct neap_addr_entry *p;
  neap_each_peer (layer, p)
    if (p->known && neap_peer_is_neap(p->peer) && !p->path.check.running) check_sizes(t, p);
  t->largest_multicast = 0;
  uint64_t now = neap_now(layer);
  uint64_t interval = (layer->view ? layer->view->count : 0) * CHECK_INTERVAL_PER_MEMBER;
  uint64_t earliest = now - neap_min(now, (CHECK_BURST - 1) * interval);
  t->check_allowed_at = neap_max(t->check_allowed_at, earliest) + interval;
  update_limit(t);
}

/* Sets the path's limit after a check in which some size was not confirmed. */
static void on_size_check_failed(struct neap_transport *t, struct neap_addr_entry *p)
{
  char name[NEAP_ADDR_TEXT];
  const struct neap_path_check *c = &p->path.check;
  int kind = c->reported[NEAP_KIND_UNICAST] < c->size[NEAP_KIND_UNICAST] ? NEAP_KIND_UNICAST
                                                                         : NEAP_KIND_MULTICAST;
  /* If not even small multicasts arrive, their size is not the cause. The peer's own check for
   * multicasts warns about that case. */
  if (!c->reported[kind]) return;
  uint32_t limit = (uint32_t)neap_max(c->reported[kind], NEAP_PACKET_MIN);
  if (!t->path_limit || limit < t->path_limit)
    neap_warn(&t->layer, p->peer,
      "%s of %u bytes do not reach %s, but smaller ones do; now sending at most %u bytes; "
      "check the MTU of both hosts and the path",
      kind == NEAP_KIND_UNICAST ? "packets" : "multicasts", c->size[kind],
      neap_peer_text(p->peer, name), limit);
  p->path.limit = limit;
  p->path.raise_at = neap_now(&t->layer) + RAISE_INTERVAL;
  update_limit(t);
}

static void on_multicast_check_failed(struct neap_transport *t, struct neap_addr_entry *p)
{
  char name[NEAP_ADDR_TEXT];
  p->path.multicast_blocked = true;
  neap_warn(&t->layer, p->peer,
    "unicasts from %s arrive, but its multicasts do not; check firewalls, IGMP snooping and ip_ttl",
    neap_peer_text(p->peer, name));
}

void neap_transport_on_report(
  struct neap_transport *t, struct neap_addr_entry *p, const struct neap_tp_ext_hdr *hdr)
{
  struct neap_path_check *c = &p->path.check;
  if (!c->running || hdr->id != c->id || hdr->index != c->round) return;
  /* Round 0 may report a packet that arrived before the path changed. */
  c->reported[NEAP_KIND_UNICAST] = c->round ? hdr->size : 0;
  c->reported[NEAP_KIND_MULTICAST] = c->round ? hdr->multicast_size : 0;
  c->awaiting_multicast &= hdr->multicast; /* The peer may have declined to send one. */
  c->ticks = 0;
  bool passed = hdr->size >= c->size[NEAP_KIND_UNICAST] &&
                hdr->multicast_size >= c->size[NEAP_KIND_MULTICAST] && !c->awaiting_multicast;
  if (!passed && c->round++ < MAX_ROUNDS) return;
  c->running = false;
  if (c->awaiting_multicast) {
    on_multicast_check_failed(t, p);
  } else if (!passed) {
    on_size_check_failed(t, p);
  } else if (p->path.limit && c->size[NEAP_KIND_UNICAST] >= t->local_limit) {
    p->path.limit = 0;
    update_limit(t);
  }
}

void neap_transport_on_query(
  struct neap_transport *t, struct neap_addr_entry *p, const struct neap_tp_ext_hdr *hdr)
{
  const struct neap_view *view = t->layer.view;
  struct neap_tp_ext_hdr report = *hdr, padding = {.type = NEAP_TP_PADDING};
  uint32_t *largest = p->path.largest_received;
  report.type = NEAP_TP_REPORT;
  report.size = (uint16_t)largest[NEAP_KIND_UNICAST];
  report.multicast_size = (uint16_t)largest[NEAP_KIND_MULTICAST];
  report.multicast = hdr->multicast && neap_in_view(view, p->peer) && neap_view_all_neap(view);
  if (hdr->id != p->path.last_query_id) memset(largest, 0, sizeof p->path.largest_received);
  p->path.last_query_id = hdr->id;
  if (report.multicast)
    neap_transport_send_control(t, NULL, &padding, (struct neap_slice){0}, true);
  neap_transport_send_control(t, p, &report, (struct neap_slice){0}, true);
}

/* ---- Notices ---- */

/* Counts one copy of `notice` as sent. Returns its size, or 0 if no copy remains. */
static uint32_t take_copy(struct neap_transport *t, struct neap_size_notice *notice)
{
  if (!notice->copies) return 0;
  if (--notice->copies) neap_timer_reduce(&t->layer, &t->notice_timer, CHECK_DELAY);
  return (uint32_t)neap_min(notice->size, t->metrics.effective_max_packet);
}

/* Does nothing if `size` is 0, or if `p` is NULL or would not understand a notice. */
static void send_notice(
  struct neap_transport *t, const struct neap_addr_entry *p, uint32_t size, bool multicast)
{
  if (!size || !p || !p->known || !neap_peer_is_neap(p->peer)) return;
  struct neap_tp_ext_hdr hdr = {
    .type = NEAP_TP_NOTICE, .size = (uint16_t)size, .multicast = multicast};
  neap_transport_send_control(t, p, &hdr, (struct neap_slice){0}, true);
}

static void on_notice_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_transport *t = (struct neap_transport *)layer;
  const struct neap_view *view = layer->view;
  struct neap_addr_entry *p;
  uint32_t multicast = take_copy(t, &t->multicast_notice);
  uint32_t periodic = take_copy(t, &t->periodic_notice);
  neap_each_peer (layer, p) {
    send_notice(t, p, take_copy(t, &p->path.notice), false);
    if (p->known && neap_in_view(view, p->peer)) send_notice(t, p, multicast, true);
  }
  if (!periodic || !view) return;
  struct neap_peer *next = view->members[t->notice_turn++ % view->count];
  send_notice(t, neap_peer_state_find(layer, next), periodic, true);
}

/* Forgets the sizes that arrived before the previous period. */
static void expire_sizes(struct neap_transport_path *path, uint64_t now)
{
  uint32_t period = (uint32_t)(now / SIZE_PERIOD);
  for (int kind = 0; kind < NEAP_KINDS && period != path->period; kind++) {
    path->earlier[kind] = period == path->period + 1 ? path->recent[kind] : 0;
    path->recent[kind] = 0;
  }
  path->period = period;
}

void neap_transport_on_notice(
  struct neap_transport *t, struct neap_addr_entry *p, const struct neap_tp_ext_hdr *hdr)
{
  if (t->layer.stack->transport.over_tcp) return;
  int kind = hdr->multicast ? NEAP_KIND_MULTICAST : NEAP_KIND_UNICAST;
  expire_sizes(&p->path, neap_now(&t->layer));
  uint32_t size = (uint32_t)neap_max(p->path.recent[kind], p->path.earlier[kind]);
  if (size >= hdr->size) return;
  /* The check must not pass on older packets. */
  if (size < p->path.largest_received[kind]) p->path.largest_received[kind] = size;
  struct neap_tp_ext_hdr missed = {.type = NEAP_TP_MISSED};
  neap_transport_send_control(t, p, &missed, (struct neap_slice){0}, true);
}

void neap_transport_on_missed(struct neap_transport *t, struct neap_addr_entry *p)
{
  if (!p->path.check.running &&
      neap_rate_limit_allow(&p->path.missed_checks, neap_now(&t->layer), SIZE_PERIOD))
    check_sizes(t, p);
}

/* ---- Observing traffic ---- */

/* Records that `b` was sent, with more than NEAP_PACKET_MIN bytes. `to` is NULL for a multicast. */
void neap_transport_path_sent(
  struct neap_transport *t, struct neap_addr_entry *to, uint32_t len, const struct neap_bundle *b)
{
  if (t->layer.stack->transport.over_tcp) return;
  uint32_t *largest = to ? &to->path.largest_sent : &t->largest_multicast;
  if (len > *largest) *largest = len;
  struct neap_size_notice *notice = to ? &to->path.notice : &t->multicast_notice;
  if (!to && b->background) notice = &t->periodic_notice;
  uint64_t now = neap_now(&t->layer);
  if (!notice->due) *notice = (struct neap_size_notice){now + ROUTINE_INTERVAL, BASE_SIZE, 0};
  if (b->marks & NEAP_RETRANSMITTED) {
    uint64_t due = neap_max(now + CHECK_DELAY, t->check_allowed_at);
    neap_timer_reduce(&t->layer, &t->check_timer, due - now);
  } else if (!t->check_timer.armed && (len > notice->size || now >= notice->due)) {
    *notice = (struct neap_size_notice){now + ROUTINE_INTERVAL, (uint16_t)len, NOTICE_COPIES};
    if (to && b->background) notice->copies = 1; /* The next notice takes the place of a copy. */
    neap_timer_reduce(&t->layer, &t->notice_timer, CHECK_DELAY);
  }
}

/* Records the arrival of a packet of `len` bytes from a peer whose address is known. */
void neap_transport_path_received(
  struct neap_transport *t, struct neap_addr_entry *p, uint32_t len, bool multicast)
{
  if (t->layer.stack->transport.over_tcp) return;
  struct neap_transport_path *path = &p->path;
  uint64_t now = neap_now(&t->layer);
  int kind = multicast ? NEAP_KIND_MULTICAST : NEAP_KIND_UNICAST;
  if (len > path->largest_received[kind]) path->largest_received[kind] = len;
  expire_sizes(path, now);
  if (len > path->recent[kind]) path->recent[kind] = (uint16_t)len;
  if (multicast) {
    path->multicast_blocked = path->check.awaiting_multicast = false;
  } else if (path->multicast_due) {
    if (now < path->multicast_due || path->check.running || path->multicast_blocked) return;
    if (neap_peer_is_neap(p->peer) && neap_in_view(t->layer.view, p->peer))
      start_check(t, p, (struct neap_path_check){.awaiting_multicast = true});
  }
  path->multicast_due = now + MULTICAST_SILENCE + t->heartbeats_skipped * SILENCE_PER_HEARTBEAT;
}

/* ---- Lifecycle ---- */

/* Removes the packet size limits of the members that have left. */
void neap_transport_path_view(struct neap_transport *t, const struct neap_view *view)
{
  t->heartbeats_skipped = neap_view_stride(view) - 1;
  for (uint32_t i = 0; i < view->left_count; i++) {
    struct neap_addr_entry *p = neap_peer_state_find(&t->layer, view->left[i]);
    if (p) p->path.limit = 0;
  }
  if (t->path_limit) update_limit(t);
}

/* Initializes the timers for path checks. */
void neap_transport_path_open(struct neap_transport *t)
{
  neap_timer_init_background(&t->layer, &t->check_timer, on_check_timer);
  neap_timer_init_background(&t->layer, &t->round_timer, on_round_timer);
  neap_timer_init_background(&t->layer, &t->notice_timer, on_notice_timer);
}
