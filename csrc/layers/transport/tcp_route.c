/* The routes of tcp: the queue of frames and the connections of each address; see tcp.h. */

#include "layers/transport/tcp.h"

#include "base/alloc.h"
#include "base/array.h"
#include "base/minmax.h"

#include <errno.h>

enum {
  /* Enough for every seed and cached address. Only members get a route beyond this number. */
  MAX_ROUTES = NEAP_SEEDS_MAX + NEAP_FORMER_MEMBERS_MAX + NEAP_NONMEMBERS_MAX + NEAP_MEMBERS_MAX,
  /* Routes whose connection a non-member has opened. Beyond this, the longest unused is closed. */
  MAX_ACCEPTED_NONMEMBERS = 256,
  MAX_OVERLAP_CONNECTIONS = 256, /* With more open, a route has one rescue, to save descriptors. */
  FRAME_COST = 96,       /* Bytes charged to the queue for each frame, apart from its packet. */
  QUEUE_RESERVE = 64000, /* Bytes beyond send_queue for heartbeats and other periodic traffic. */
  /* A packet below this size is copied if it has to wait, so that it does not pin a whole slab. */
  COPY_THRESHOLD = NEAP_SLAB_BYTES / 2,
  FIFO_BYTES = 64000, /* Up to this size, a queue keeps the order of frames of different lanes. */
  EARLY_SEND_BYTES = 256000, /* A queue of this size is written before the turn ends. */
  REPAIR_ROUNDS = 4,         /* TCP may take this many round trips to repair a burst of loss. */
  BLACK_HOLE_STALLS = 4,     /* They take about 4 s, which is well before an exclusion. */
  SAFE_SEGMENT = 1024,       /* A size that nearly every path carries (RFC 4821, section 7.2). */
};

/* The delay before another connect doubles with each failure. The maximum is below the timeouts
 * of discovery and of verify_suspect. */
#define MIN_BACKOFF NEAP_MS(10)
#define MAX_BACKOFF NEAP_MS(640)
/* The time for a connect to a seed while others wait. It lets one discovery round try all seeds,
 * and doubles with each failure, so that a distant seed is reached in the end. */
#define SEED_CONNECT_TIME NEAP_MS(50)
/* A stalled route tries a new connection after this time plus a round trip, or a part of one if
 * rescues overlap. It is the shortest retransmission timeout of Linux. */
#define RESCUE_INTERVAL NEAP_MS(200)
/* With this round trip, single rescues are a second apart, like TCP's own SYNs (RFC 6298). */
#define MAX_ASSUMED_RTT NEAP_MS(800)
/* Connects must fail for this long before a warning. A crashed member is excluded sooner. */
#define WARNING_DELAY NEAP_S(3)

/* Returns the member of the view that has the physical address `addr`, or NULL. */
struct neap_peer *tcp_member_at(const struct tcp *tcp, const struct neap_addr *addr)
{
  const struct neap_view *view = tcp->t.layer.view;
  for (uint32_t i = 0; view && i < view->count; i++) {
    const struct neap_addr_entry *p = neap_peer_state_find(&tcp->t.layer, view->members[i]);
    if (p && p->known && neap_addr_equal(&p->physical_addr, addr)) return p->peer;
  }
  return NULL;
}

/* ---- The table of routes ---- */

static struct tcp_route **find_link(struct tcp *tcp, const struct neap_addr *addr)
{
  uint64_t hash = (addr->words[0] ^ addr->words[1] ^ addr->port) * 0x9e3779b97f4a7c15u;
  struct tcp_route **link = &tcp->buckets[(hash >> 56) % TCP_BUCKETS];
  while (*link && !neap_addr_equal(&(*link)->addr, addr)) link = &(*link)->next;
  return link;
}

static void mark_dirty(struct tcp *tcp, struct tcp_route *r)
{
  if (neap_list_empty(&r->dirty)) neap_link_insert_before(&tcp->dirty, &r->dirty);
}

static void unlist_rescue(struct tcp_route *r, const struct tcp_connection *c)
{
  uint32_t count = 0;
  for (uint32_t i = 0; i < r->rescue_count; i++)
    if (r->rescues[i] != c) r->rescues[count++] = r->rescues[i];
  r->rescue_count = count;
}

/* Closes all rescue connections but the `keep` newest. */
static void close_rescues(struct tcp *tcp, struct tcp_route *r, uint32_t keep)
{
  while (r->rescue_count > keep) tcp_close_connection(tcp, r->rescues[0]);
}

static void on_retry_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  mark_dirty((struct tcp *)layer, NEAP_CONTAINER_OF(timer, struct tcp_route, retry_timer));
}

static void on_stall_timer(struct neap_layer *layer, struct neap_timer *timer);
static void warn_unreachable(struct tcp *tcp, struct tcp_route *r);

/* Returns the route to `addr`, creating it if necessary. Returns NULL if the table is full. */
static struct tcp_route *route_to(struct tcp *tcp, const struct neap_addr *addr)
{
  struct tcp_route **link = find_link(tcp, addr);
  if (*link || (tcp->route_count >= MAX_ROUTES && !tcp_member_at(tcp, addr))) return *link;
  struct tcp_route *r = *link = neap_calloc(1, sizeof *r);
  r->addr = *addr;
  neap_link_init(&r->dirty);
  neap_link_init(&r->queued);
  neap_link_insert_before(&tcp->routes, &r->link);
  neap_timer_init_background(&tcp->t.layer, &r->retry_timer, on_retry_timer);
  neap_timer_init_background(&tcp->t.layer, &r->stall_timer, on_stall_timer);
  tcp->route_count++;
  return r;
}

/* Frees a frame that has just been taken from either end of the queue. */
static void free_frame(struct tcp *tcp, struct tcp_route *r, const struct tcp_frame *frame)
{
  r->queued_bytes -= frame->packet.len + FRAME_COST;
  tcp->queued_bytes -= frame->packet.len + FRAME_COST;
  if (frame->is_unreliable)
    r->unreliable_bytes -= frame->packet.len + FRAME_COST;
  else
    tcp->reliable_bytes -= frame->packet.len + FRAME_COST;
  neap_slab_free(neap_world_of(&tcp->t.layer), frame->slab);
  if (r->first < r->end) return;
  r->first = r->end = 0;
  memset(r->lane_end, 0, sizeof r->lane_end);
}

static void pop_frame(struct tcp *tcp, struct tcp_route *r)
{
  free_frame(tcp, r, &r->frames[r->first++]);
}

static void route_free(struct tcp *tcp, struct tcp_route *r)
{
  close_rescues(tcp, r, 0);
  while (r->active) tcp_close_connection(tcp, r->active);
  while (r->end) pop_frame(tcp, r);
  neap_timer_stop(&r->retry_timer);
  neap_timer_stop(&r->stall_timer);
  neap_link_remove(&r->dirty);
  neap_link_remove(&r->queued);
  neap_link_remove(&r->link);
  *find_link(tcp, &r->addr) = r->next;
  tcp->route_count--;
  free(r->frames);
  free(r);
}

/* Frees the routes to non-members that have been unused for idle_timeout. */
void tcp_reap_routes(struct tcp *tcp)
{
  neap_list_each (struct tcp_route, r, &tcp->routes) {
    if (neap_now(&tcp->t.layer) - r->used_at < tcp->idle_timeout) continue;
    if (tcp_member_at(tcp, &r->addr)) continue;
    tcp->reaped += r->active != NULL;
    route_free(tcp, r);
  }
}

/* Frees the longest unused route that a non-member has opened, other than `keep`, if there are too
 * many of them. */
static void limit_accepted_nonmembers(struct tcp *tcp, const struct tcp_route *keep)
{
  struct tcp_route *oldest = NULL;
  uint32_t count = 0;
  if (tcp->route_count <= MAX_ACCEPTED_NONMEMBERS) return;
  neap_list_each (struct tcp_route, r, &tcp->routes) {
    if (r == keep || !r->active || r->active->outgoing || tcp_member_at(tcp, &r->addr)) continue;
    if (!oldest || r->used_at < oldest->used_at) oldest = r;
    count++;
  }
  if (count < MAX_ACCEPTED_NONMEMBERS) return;
  tcp_reject(tcp, oldest->active, TCP_TOO_MANY);
  route_free(tcp, oldest);
}

/* ---- Output ---- */

static bool is_connected(const struct tcp_route *r)
{
  return r->active && r->active->state == TCP_ESTABLISHED;
}

static bool is_writable(const struct tcp_route *r)
{
  return is_connected(r) && !r->active->blocked && !r->is_stalled;
}

/* A route that has no round trip yet assumes that of another. On a long path, its connects would
 * otherwise all be overdue, and a single rescue be given up before it can succeed. */
static uint64_t assumed_rtt(const struct tcp *tcp, const struct tcp_route *r)
{
  return r->rtt ? r->rtt : tcp->latest_rtt;
}

static void start_stall_timer(struct tcp *tcp, struct tcp_route *r)
{
  neap_timer_start(&tcp->t.layer, &r->stall_timer, RESCUE_INTERVAL + assumed_rtt(tcp, r));
}

/* Returns the virtual start time of a new frame of `len` bytes, and charges it to its lane. It is
 * never before that of the first frame, which may be partly written. */
static uint64_t schedule_frame(struct tcp_route *r, enum neap_lane lane, uint32_t len)
{
  uint64_t start = 0;
  if (r->end) start = r->frames[r->queued_bytes > FIFO_BYTES ? r->first : r->end - 1].start;
  if (lane == NEAP_LANE_EXPEDITED) return start;
  start = neap_max(start, r->lane_end[lane]);
  r->lane_end[lane] = start + len;
  return start;
}

/* Returns a new entry of the queue, behind all frames that start no later than `start`. */
static struct tcp_frame *insert_frame(struct tcp_route *r, uint64_t start)
{
  if (r->end == r->capacity && r->first > r->capacity / 2) {
    r->end -= r->first;
    memmove(r->frames, r->frames + r->first, r->end * sizeof *r->frames);
    r->first = 0;
  }
  NEAP_ARRAY_RESERVE(r->frames, r->capacity, r->end + 1);
  uint32_t at = r->end++;
  for (; at > r->first && r->frames[at - 1].start > start; at--) r->frames[at] = r->frames[at - 1];
  return &r->frames[at];
}

/* The transport's send_packet: queues a frame, or drops it if the queue is full. */
void tcp_send_packet(struct neap_transport *t, const struct neap_addr *to, struct neap_slab *slab,
  const uint8_t *at, uint32_t len, bool background, enum neap_lane lane)
{
  struct tcp *tcp = (struct tcp *)t;
  struct tcp_route *r = route_to(tcp, to);
  uint64_t limit = tcp->send_queue + (background ? QUEUE_RESERVE : 0);
  bool is_unreliable = lane == NEAP_LANE_UNRELIABLE;
  if (r && !is_unreliable) limit += r->unreliable_bytes;
  if (!r || r->queued_bytes + len + FRAME_COST > limit) {
    tcp->send_dropped++;
    if (r) r->dropped++;
    return;
  }
  uint64_t start = schedule_frame(r, lane, len);
  struct tcp_frame *frame = insert_frame(r, start);
  *frame = (struct tcp_frame){
    .packet = {at, len}, .start = start, .background = background, .is_unreliable = is_unreliable};
  frame->ids = neap_world_of(&t->layer)->outgoing_ids;
  neap_write_u32(
    &(struct neap_writer){frame->prefix, frame->prefix + NEAP_FRAME_PREFIX, false}, len);
  if (is_writable(r) || len >= COPY_THRESHOLD) {
    frame->slab = neap_slab_ref(slab);
  } else {
    frame->slab = neap_slab_new_exact(neap_world_of(&t->layer), len);
    frame->packet.at = memcpy(frame->slab->at, at, len);
  }
  r->queued_bytes += len + FRAME_COST;
  tcp->queued_bytes += len + FRAME_COST;
  if (is_unreliable)
    r->unreliable_bytes += len + FRAME_COST;
  else
    tcp->reliable_bytes += len + FRAME_COST;
  r->used_at = neap_now(&t->layer);
  mark_dirty(tcp, r);
  if (is_writable(r) && r->queued_bytes >= neap_min(EARLY_SEND_BYTES, tcp->send_queue / 4))
    t->bundler.urgent = true;
}

/* The transport's drop_queued. A frame that is partly written stays. */
void tcp_drop_queued(struct neap_transport *t, const struct neap_addr *to)
{
  struct tcp *tcp = (struct tcp *)t;
  struct tcp_route *r = *find_link(tcp, to);
  if (!r || !neap_list_empty(&r->queued)) return; /* The connect queue needs a frame. */
  while (r->end - r->first > (r->written ? 1u : 0u)) free_frame(tcp, r, &r->frames[--r->end]);
  memset(r->lane_end, 0, sizeof r->lane_end);
}

static bool has_foreground_frame(const struct tcp_route *r)
{
  for (uint32_t i = r->first; i < r->end; i++)
    if (!r->frames[i].background) return true;
  return false;
}

/* Removes the frames that a write of `len` bytes has completed. */
static void advance(struct tcp *tcp, struct tcp_route *r, uint32_t len)
{
  r->written += len;
  while (r->end && r->written >= NEAP_FRAME_PREFIX + r->frames[r->first].packet.len) {
    struct neap_slice packet = r->frames[r->first].packet;
    r->written -= NEAP_FRAME_PREFIX + packet.len;
    tcp_record_sent(tcp, r->active, packet, r->frames[r->first].ids);
    pop_frame(tcp, r);
  }
}

/* Returns `bytes` without up to *skip bytes at its start, and deducts those from *skip. */
static struct neap_slice skip_bytes(struct neap_slice bytes, uint32_t *skip)
{
  uint32_t len = (uint32_t)neap_min(*skip, bytes.len);
  *skip -= len;
  return (struct neap_slice){bytes.at + len, bytes.len - len};
}

/* Writes as many frames as one call allows, straight from their slabs. */
static void write_frames(struct tcp *tcp, struct tcp_route *r)
{
  struct neap_world *world = neap_world_of(&tcp->t.layer);
  struct neap_slice pieces[NEAP_TCP_PIECES];
  uint32_t count = 0, len = 0, skip = r->written;
  for (uint32_t i = r->first; i < r->end && count + 2 <= NEAP_TCP_PIECES; i++) {
    const struct tcp_frame *frame = &r->frames[i];
    struct neap_slice prefix =
      skip_bytes((struct neap_slice){frame->prefix, NEAP_FRAME_PREFIX}, &skip);
    struct neap_slice packet = skip_bytes(frame->packet, &skip);
    if (prefix.len) pieces[count++] = prefix;
    pieces[count++] = packet;
    len += prefix.len + packet.len;
  }
  /* The simulator classifies bytes by the work that writes them. */
  bool background = world->background;
  world->background = !has_foreground_frame(r);
  uint32_t written = world->class->tcp_write(r->active->socket, pieces, count);
  world->background = background;
  if (written < len) {
    r->active->blocked = true;
    r->blocked_since = neap_now(&tcp->t.layer);
    tcp->send_blocked++;
  }
  advance(tcp, r, written);
  if (!r->stall_timer.armed) start_stall_timer(tcp, r);
}

/* Frees all routes and their connections, after writing the frames that need not wait. */
void tcp_free_routes(struct tcp *tcp)
{
  while (!neap_list_empty(&tcp->routes)) {
    struct tcp_route *r = NEAP_CONTAINER_OF(tcp->routes.next, struct tcp_route, link);
    if (r->active) r->active->blocked = false; /* The socket of a closing stack takes more. */
    while (r->end && is_writable(r)) write_frames(tcp, r);
    route_free(tcp, r);
  }
}

/* ---- Connecting ---- */

/* True if a member is likely to listen at the address of `r`, which is then no mere seed. */
static bool expects_member(const struct tcp *tcp, const struct tcp_route *r)
{
  const struct neap_addr_entry *p;
  if (r->error) return tcp_member_at(tcp, &r->addr);
  neap_each_peer (&tcp->t.layer, p)
    if (p->known && neap_addr_equal(&p->physical_addr, &r->addr)) return true;
  return false;
}

static void connect_route(struct tcp *tcp, struct tcp_route *r)
{
  tcp_connect(tcp, r);
  if (!r->is_stalled) start_stall_timer(tcp, r);
}

static void connect_or_queue(struct tcp *tcp, struct tcp_route *r)
{
  if (expects_member(tcp, r))
    connect_route(tcp, r);
  else if (neap_list_empty(&r->queued))
    neap_link_insert_before(&tcp->connect_queue, &r->queued);
}

/* Starts the connects from the queue for which there is room. */
static void serve_connect_queue(struct tcp *tcp)
{
  while (!neap_list_empty(&tcp->connect_queue) && tcp->seed_connect_count < TCP_MAX_SEED_CONNECTS) {
    struct tcp_route *r = NEAP_CONTAINER_OF(tcp->connect_queue.next, struct tcp_route, queued);
    neap_link_remove(&r->queued);
    connect_route(tcp, r);
    if (!r->active) continue;
    neap_link_insert_before(&tcp->seed_connects, &r->active->link);
    tcp->seed_connect_count++;
    /* A seed that has waited behind silent ones still gets a joiner's whole time for discovery. */
    uint64_t *due_at = &tcp->t.layer.stack->transport.answer_due_at;
    if (!r->failures) *due_at = neap_max(*due_at, neap_now(&tcp->t.layer));
    if (has_foreground_frame(r)) neap_timer_promote(&r->active->timer);
  }
  if (!neap_list_empty(&tcp->connect_queue))
    neap_timer_reduce(&tcp->t.layer, &tcp->queue_timer, SEED_CONNECT_TIME);
}

/* The callback of queue_timer: ends the connects to seeds that have had their time. */
void tcp_on_queue_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct tcp *tcp = (struct tcp *)layer;
  if (neap_list_empty(&tcp->connect_queue)) return;
  neap_list_each (struct tcp_connection, c, &tcp->seed_connects) {
    uint64_t limit = SEED_CONNECT_TIME << neap_min(c->route->failures, 16);
    if (neap_now(layer) - c->opened_at >= limit && !tcp_member_at(tcp, &c->addr))
      tcp_fail_connect(tcp, c, ETIMEDOUT);
  }
  serve_connect_queue(tcp);
}

static void send_route_queue(struct tcp *tcp, struct tcp_route *r)
{
  uint64_t now = neap_now(&tcp->t.layer);
  if (!r->end) return;
  if (!r->active && now >= r->retry_at) connect_or_queue(tcp, r);
  while (r->end && is_writable(r)) write_frames(tcp, r);
  if (!r->end || !neap_list_empty(&r->queued)) return;
  if (r->is_stalled && is_connected(r) && has_foreground_frame(r))
    neap_timer_promote(&r->stall_timer);
  if (is_connected(r)) return;
  if (!r->active) neap_timer_reduce(&tcp->t.layer, &r->retry_timer, r->retry_at - now);
  if (has_foreground_frame(r)) neap_timer_promote(r->active ? &r->active->timer : &r->retry_timer);
}

/* Writes the queued frames, and starts the connections that they need. */
void tcp_send_queued(struct neap_transport *t)
{
  struct tcp *tcp = (struct tcp *)t;
  if (tcp->reading) return; /* A turn follows. */
  t->bundler.urgent = false;
  while (!neap_list_empty(&tcp->dirty)) {
    struct tcp_route *r = NEAP_CONTAINER_OF(tcp->dirty.next, struct tcp_route, dirty);
    neap_link_remove(&r->dirty);
    send_route_queue(tcp, r);
  }
  serve_connect_queue(tcp);
}

/* ---- Stalls ---- */

static void end_stall(struct tcp *tcp, struct tcp_route *r)
{
  struct neap_peer *member = r->is_stalled ? tcp_member_at(tcp, &r->addr) : NULL;
  if (member) member->resumed_at = neap_now(&tcp->t.layer);
  r->is_stalled = false;
  close_rescues(tcp, r, 0);
  mark_dirty(tcp, r);
}

/* Returns the state of the route's output. A connect that is still running has probably lost its
 * SYN, which TCP repeats only after a second. A stall outlasts the connection on which it began. */
static enum neap_tcp_output examine_output(struct tcp *tcp, struct tcp_route *r)
{
  if (!is_connected(r))
    return r->is_stalled || r->active ? NEAP_OUTPUT_STALLED : NEAP_OUTPUT_DELIVERED;
  enum neap_tcp_output output = tcp_world(tcp)->tcp_output(r->active->socket, &r->rtt);
  tcp->latest_rtt = neap_min(r->rtt, MAX_ASSUMED_RTT);
  return output;
}

/* Called after output. Gives a non-member that has long sent nothing a last chance to answer. A
 * dead connection would otherwise prevent a merge for ever, or cut off a voter of raft, for which
 * every peer is a non-member. */
static void expire_if_silent(struct tcp *tcp, struct tcp_route *r)
{
  struct neap_layer *layer = &tcp->t.layer;
  struct tcp_connection *c = r->active;
  /* Without merges or lookups of names, nothing makes the receiver of a stream answer. */
  if (!layer->view && !layer->stack->names.required) return;
  if (!is_writable(r) || c->timer.armed) return;
  if (neap_now(layer) - c->heard_at < tcp->stall_timeout || tcp_member_at(tcp, &r->addr)) return;
  c->doubted_at = neap_now(layer);
  neap_timer_start(layer, &c->timer, tcp->connect_timeout);
}

/* Starts a rescue if nothing has arrived from `member` for connect_timeout plus REPAIR_ROUNDS. That
 * is also the time that a new connection gets to prove itself. Any byte counts, so a slow link is
 * left alone. So is a connection that has accepted nothing for connect_timeout: its member may just
 * be paused, and stall_timeout ends it otherwise. One that keeps draining a backlog may lead to a
 * proxy. */
void tcp_replace_if_silent(struct tcp *tcp, const struct neap_peer *member)
{
  const struct neap_addr_entry *p = neap_peer_state_find(&tcp->t.layer, member);
  struct tcp_route *r = p && p->known ? *find_link(tcp, &p->physical_addr) : NULL;
  uint64_t now = neap_now(&tcp->t.layer);
  if (!r || !is_connected(r) || r->is_stalled || r->rescue_count) return;
  if (r->active->blocked && now - r->blocked_since >= tcp->connect_timeout) return;
  uint64_t max_silence = tcp->connect_timeout + REPAIR_ROUNDS * neap_min(r->rtt, MAX_ASSUMED_RTT);
  if (now - neap_max(r->active->heard_at, r->active->doubted_at) < max_silence) return;
  r->active->doubted_at = now;
  tcp_connect_rescue(tcp, r);
}

/* True if a stall of `r`, which leads to `member` or to none, justifies a rescue. JGroups may
 * refuse a second connection, so only Neap members and routes without any connection qualify.
 *
 * A joiner would found its own group before TCP repeats a lost SYN. An address that has already
 * failed is spared, because a stack without views is a joiner for ever. */
static bool may_rescue(
  const struct tcp *tcp, const struct tcp_route *r, const struct neap_peer *member)
{
  if (!tcp->t.layer.view) {
    bool has_room = 2 * tcp->seed_connect_count <= TCP_MAX_SEED_CONNECTS;
    return r->active && !is_connected(r) && !r->spare && !r->error && has_room;
  }
  return member && neap_peer_is_neap(member);
}

static void on_stall_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct tcp *tcp = (struct tcp *)layer;
  struct tcp_route *r = NEAP_CONTAINER_OF(timer, struct tcp_route, stall_timer);
  enum neap_tcp_output output = examine_output(tcp, r);
  if (output != NEAP_OUTPUT_DELIVERED) start_stall_timer(tcp, r);
  expire_if_silent(tcp, r);
  struct neap_peer *member = output == NEAP_OUTPUT_STALLED ? tcp_member_at(tcp, &r->addr) : NULL;
  if (output == NEAP_OUTPUT_STALLED && may_rescue(tcp, r, member)) {
    if (!r->is_stalled && !r->error) r->failing_since = neap_now(layer);
    r->is_stalled = true;
    bool may_overlap = member && tcp->open_connections < MAX_OVERLAP_CONNECTIONS;
    close_rescues(tcp, r, may_overlap ? TCP_MAX_RESCUES - 1 : 0);
    if (may_overlap)
      neap_timer_reduce(layer, timer, RESCUE_INTERVAL + assumed_rtt(tcp, r) / TCP_MAX_RESCUES);
    tcp_connect_rescue(tcp, r);
    mark_dirty(tcp, r);
    if (!is_connected(r)) warn_unreachable(tcp, r);
  } else if (r->is_stalled) {
    end_stall(tcp, r);
  }
}

/* Returns true if `c` has not yet lasted long enough to show that the path works. */
static bool is_young(const struct tcp *tcp, const struct tcp_connection *c)
{
  return neap_now(&tcp->t.layer) - c->opened_at < tcp->stall_timeout;
}

/* Lowers the segment size and warns if new connections keep opening and then stall, as they do if
 * the path drops full segments and no ICMP error says so (RFC 2923, section 2.1). A connection is
 * replaced before the kernel's own detection would act. */
static void count_stall(struct tcp *tcp, struct tcp_route *r)
{
  char name[NEAP_ADDR_TEXT];
  uint64_t now = neap_now(&tcp->t.layer);
  struct neap_peer *member = tcp_member_at(tcp, &r->addr);
  if (!is_young(tcp, r->active)) r->short_lived_stalls = 0;
  if (++r->short_lived_stalls < BLACK_HOLE_STALLS) return;
  r->max_segment = SAFE_SEGMENT;
  if (!member || !neap_may_warn(&tcp->stall_warnings, now)) return;
  r->short_lived_stalls = 0;
  neap_warn(&tcp->t.layer, member,
    "connections to %s keep opening and then stalling; the path has outages or heavy loss, or "
    "it drops large packets (check the MTU); using segments of %d bytes",
    neap_peer_text(member, name), SAFE_SEGMENT);
}

/* Closes the active connection if it is stalled. Its bytes will be repaired on another, so TCP
 * must not go on sending them. */
static void abandon_stalled(struct tcp *tcp, struct tcp_route *r)
{
  if (!r->is_stalled || !is_connected(r) || examine_output(tcp, r) != NEAP_OUTPUT_STALLED) return;
  count_stall(tcp, r);
  tcp_world(tcp)->tcp_set_timeout(r->active->socket, NEAP_MS(1));
  tcp_close_connection(tcp, r->active);
}

/* Makes the rescue connection `c`, which has just connected, the active one. Returns false,
 * after closing it, if the stall or the silence is over. */
bool tcp_route_accept_rescue(struct tcp *tcp, struct tcp_connection *c)
{
  struct tcp_route *r = c->route;
  bool is_silent = is_connected(r) && tcp_is_silent(r->active);
  if (!is_silent && examine_output(tcp, r) != NEAP_OUTPUT_STALLED) {
    end_stall(tcp, r);
    return false;
  }
  if (r->spare) tcp_close_connection(tcp, r->spare);
  abandon_stalled(tcp, r);
  unlist_rescue(r, c);
  tcp_route_activate(tcp, r, c);
  tcp->rescues++;
  return true;
}

/* ---- Choosing the connection ---- */

/* True if `r` keeps its active connection although the other side has just opened `c`. */
static bool keeps_active(
  const struct tcp *tcp, const struct tcp_route *r, const struct tcp_connection *c)
{
  /* The first frame of `c` has been slow, and a newer connection has overtaken it. */
  if (is_connected(r) && c->opened_at + tcp->connect_timeout <= r->active->opened_at) return true;
  if (!r->active || !r->active->outgoing) return false;
  if (r->active->state == TCP_CONNECTING) return c->needs_address_check;
  bool is_simultaneous = c->opened_at < r->active->opened_at + tcp->connect_timeout;
  return is_simultaneous && neap_addr_compare(&tcp->t.physical_addr, &r->addr) > 0;
}

static void set_spare(struct tcp *tcp, struct tcp_route *r, struct tcp_connection *c)
{
  r->spare = c;
  c->route = r;
  c->heard_at = neap_now(&tcp->t.layer);
  neap_timer_start(&tcp->t.layer, &c->timer, tcp->connect_timeout);
}

/* Makes `c` the active connection of `r`, which has no spare. The previous one becomes the spare,
 * or is closed if it is connecting or in the middle of a frame. */
void tcp_route_activate(struct tcp *tcp, struct tcp_route *r, struct tcp_connection *c)
{
  if (r->active && (r->written || r->active->state == TCP_CONNECTING))
    tcp_close_connection(tcp, r->active);
  if (r->active) set_spare(tcp, r, r->active);
  r->active = c;
  c->route = r;
  neap_link_remove(&r->queued);
}

/* Tells the member at the other end of the active connection that its advertised address is
 * unreachable, and closes the connection. */
static void fail_address_check(struct tcp *tcp, struct tcp_route *r)
{
  struct neap_addr_entry *p;
  neap_each_peer (&tcp->t.layer, p)
    if (p->known && neap_addr_equal(&p->physical_addr, &r->addr) &&
        neap_transport_is_address_check_due(&tcp->t, p))
      neap_transport_report_unreachable(&tcp->t, p, &r->active->socket->addr, &r->addr);
  while (r->end && is_writable(r)) write_frames(tcp, r);
  tcp_close_connection(tcp, r->active);
}

static void clear_error(struct tcp_route *r)
{
  r->error = 0;
  r->warned = false;
}

/* True if `c`, on which a packet has just arrived, may come from behind NAT. JGroups members are
 * exempt, because they would close one of two connections. */
static bool needs_address_check(
  const struct tcp *tcp, const struct tcp_route *r, const struct tcp_connection *c)
{
  if (r->has_connected || neap_addr_same_host(&c->socket->addr, &c->addr)) return false;
  return tcp->t.sender && neap_peer_is_neap(tcp->t.sender) && !tcp_member_at(tcp, &c->addr);
}

/* Attaches the newly identified connection `c` to its route. Returns false, after closing `c`, if
 * there is no space for a route or its address is unreachable. */
bool tcp_route_on_identified(struct tcp *tcp, struct tcp_connection *c)
{
  struct tcp_route *r = route_to(tcp, &c->addr);
  if (!r) {
    tcp_reject(tcp, c, TCP_TOO_MANY);
    return false;
  }
  neap_timer_stop(&c->timer);
  if (r->spare) tcp_close_connection(tcp, r->spare);
  abandon_stalled(tcp, r);
  if (r->is_stalled) end_stall(tcp, r);
  r->used_at = neap_now(&tcp->t.layer);
  c->needs_address_check = needs_address_check(tcp, r, c);
  if (keeps_active(tcp, r, c))
    set_spare(tcp, r, c);
  else
    tcp_route_activate(tcp, r, c);
  if (c->needs_address_check && c == r->active) {
    if (r->spare) tcp_close_connection(tcp, r->spare);
    tcp_connect(tcp, r);
    if (!r->active) return false; /* The check has failed at once. */
  }
  clear_error(r);
  mark_dirty(tcp, r);
  limit_accepted_nonmembers(tcp, r);
  return true;
}

/* Called when a valid packet has arrived on the spare of `r`. May close the active connection. */
void tcp_route_on_spare_packet(struct tcp *tcp, struct tcp_route *r)
{
  uint64_t silent_for = neap_now(&tcp->t.layer) - r->active->valid_packet_at;
  if (!r->active->outgoing && silent_for >= tcp->connect_timeout)
    tcp_close_connection(tcp, r->active);
}

/* Records that the member at the other end has taken more of the lanes that have a backlog. The
 * reliable layers do not learn that in time, because their probes wait in the same queue. */
static void record_progress(struct tcp *tcp, const struct tcp_route *r)
{
  struct neap_peer *member = r->end ? tcp_member_at(tcp, &r->addr) : NULL;
  if (!member) return;
  uint64_t start = r->frames[r->first].start;
  if (r->lane_end[NEAP_LANE_MULTICAST] > start) neap_note_acked(member, true);
  if (r->lane_end[NEAP_LANE_UNICAST] > start) neap_note_acked(member, false);
}

/* Called when a host has accepted or refused the first connect `c` to one of its ports. Either
 * tells a joiner the round trip, and that a member may yet answer from that host. With one loss,
 * that takes two round trips. */
void tcp_route_on_reached(struct tcp *tcp, const struct tcp_connection *c)
{
  struct neap_layer *layer = &tcp->t.layer;
  if (layer->view || c->route->has_connected) return;
  tcp->latest_rtt = neap_min(neap_now(layer) - c->opened_at, MAX_ASSUMED_RTT);
  uint64_t *due_at = &layer->stack->transport.answer_due_at;
  *due_at = neap_max(*due_at, neap_now(layer) + 2 * tcp->latest_rtt);
}

/* Called when the active connection of `r` is established, or has buffer space again. */
void tcp_route_on_writable(struct tcp *tcp, struct tcp_route *r)
{
  r->has_connected |= r->active->outgoing;
  if (r->queued_bytes > FIFO_BYTES) record_progress(tcp, r);
  clear_error(r);
  send_route_queue(tcp, r);
}

/* Called when the active connection of `r` has connected. */
void tcp_route_on_established(struct tcp *tcp, struct tcp_route *r)
{
  if (r->is_stalled) end_stall(tcp, r);
  tcp_route_on_writable(tcp, r);
}

static uint64_t next_backoff(const struct tcp_route *r)
{
  return neap_min(MIN_BACKOFF << neap_min(r->failures, 16), MAX_BACKOFF);
}

static void back_off(struct tcp *tcp, struct tcp_route *r)
{
  r->retry_at = neap_now(&tcp->t.layer) + next_backoff(r);
  r->failures++;
}

/* True if the next connect need not wait after `c`. A member that only receives sends nothing for
 * long, so a connection to it need only have lasted. */
static bool has_worked(const struct tcp *tcp, const struct tcp_connection *c)
{
  if (c->has_valid_packet) return true;
  return c->state == TCP_ESTABLISHED && tcp_member_at(tcp, &c->addr) &&
         neap_now(&tcp->t.layer) - c->opened_at >= next_backoff(c->route);
}

/* Removes `c`, which is being closed, from its route. */
void tcp_route_detach(struct tcp *tcp, struct tcp_connection *c)
{
  struct tcp_route *r = c->route;
  if (c != r->active && c->state == TCP_CONNECTING) {
    unlist_rescue(r, c);
    return;
  }
  if (c == r->active) {
    r->active = r->spare;
    r->written = 0;
    if (r->active) neap_timer_stop(&r->active->timer);
    if (has_worked(tcp, c)) {
      r->retry_at = r->failures = 0;
    } else if (c->state == TCP_ESTABLISHED) {
      clear_error(r);
      back_off(tcp, r);
    }
    mark_dirty(tcp, r);
  }
  r->spare = NULL;
}

/* ---- Failures ---- */

/* Returns the member, or else a peer to which unicasts are failing, that advertises the address of
 * `r`. Returns NULL for a mere seed, at which no member needs to be listening. */
static struct neap_peer *expected_peer(const struct tcp *tcp, const struct tcp_route *r)
{
  struct neap_peer *peer = tcp_member_at(tcp, &r->addr);
  const struct neap_addr_entry *p;
  if (peer) return peer;
  neap_each_peer (&tcp->t.layer, p)
    if (p->known && neap_addr_equal(&p->physical_addr, &r->addr) &&
        p->last_used >= r->failing_since + WARNING_DELAY)
      peer = p->peer;
  return peer;
}

static void warn_unreachable(struct tcp *tcp, struct tcp_route *r)
{
  uint64_t now = neap_now(&tcp->t.layer);
  char name[NEAP_ADDR_TEXT], addr[NEAP_ADDR_TEXT];
  if (r->warned || now - r->failing_since < WARNING_DELAY) return;
  struct neap_peer *peer = expected_peer(tcp, r);
  if (!peer || !neap_may_warn(&tcp->unreachable_warnings, now)) return;
  r->warned = true;
  neap_warn(&tcp->t.layer, peer, "cannot connect to %s at %s: %s", neap_peer_text(peer, name),
    neap_addr_text(&r->addr, addr), strerror(r->error ? r->error : ETIMEDOUT));
}

/* Records that a connect has failed with the errno value `error`, and drops the queued frames. */
void tcp_route_on_connect_failed(struct tcp *tcp, struct tcp_route *r, int error)
{
  if (!r->error && !r->is_stalled) r->failing_since = neap_now(&tcp->t.layer);
  r->error = error;
  neap_link_remove(&r->queued);
  tcp->connect_failures++;
  back_off(tcp, r);
  tcp->dropped_unreachable += r->end - r->first;
  while (r->end) pop_frame(tcp, r);
  if (r->active && r->active->needs_address_check) fail_address_check(tcp, r);
  if (error == ECONNREFUSED) neap_transport_on_refused(&tcp->t.layer, &r->addr);
  warn_unreachable(tcp, r);
}

/* ---- Inspection ---- */

static const char *state_of(const struct tcp_route *r)
{
  if (r->error) return "unreachable";
  if (!r->active) return neap_list_empty(&r->queued) ? "closed" : "connecting";
  return r->active->state == TCP_CONNECTING ? "connecting" : "connected";
}

/* The transport's seed_state. */
enum neap_seed_state tcp_seed_state(
  struct neap_transport *t, const struct neap_addr *addr, int *error)
{
  const struct tcp_route *r = *find_link((struct tcp *)t, addr);
  if (!r) return NEAP_SEED_UNKNOWN;
  *error = r->error;
  if (r->error) return r->error == ECONNREFUSED ? NEAP_SEED_REFUSED : NEAP_SEED_FAILED;
  if (r->active && r->active->has_valid_packet) return NEAP_SEED_ANSWERED;
  if (r->has_connected) return NEAP_SEED_SILENT;
  return r->active ? NEAP_SEED_CONNECTING : NEAP_SEED_UNKNOWN;
}

/* Implements the `list_connections` operation. Ignores `argument` and always returns 0. */
int tcp_list_connections(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  const struct tcp *tcp = (const struct tcp *)layer;
  char text[NEAP_ADDR_TEXT];
  neap_result_list(result, NULL);
  neap_list_each (const struct tcp_route, r, &tcp->routes) {
    struct neap_peer *member = tcp_member_at(tcp, &r->addr);
    neap_result_record(result, NULL);
    neap_result_string(result, "address", neap_addr_text(&r->addr, text));
    struct neap_peer *expected = r->error && !member ? expected_peer(tcp, r) : NULL;
    if (member) neap_result_peer(result, "member", member);
    if (expected) neap_result_peer(result, "advertised_by", expected);
    neap_result_string(result, "state", state_of(r));
    if (r->active) neap_result_bool(result, "outgoing", r->active->outgoing);
    neap_result_uint(result, "queued_bytes", r->queued_bytes);
    neap_result_uint(result, "dropped", r->dropped);
    if (r->active && r->active->blocked)
      neap_result_duration(result, "blocked_for", neap_now(layer) - r->blocked_since);
    if (r->max_segment && r->active && is_young(tcp, r->active))
      neap_result_uint(result, "max_segment", r->max_segment);
    if (r->error) {
      neap_result_string(result, "error", strerror(r->error));
      neap_result_duration(result, "failing_for", neap_now(layer) - r->failing_since);
    }
    neap_result_end(result);
  }
  return 0;
}

/* Asserts the invariants of the routes. */
void tcp_check_routes(const struct tcp *tcp)
{
  uint64_t bytes = 0, connections = tcp->unidentified_connections;
  neap_list_each (const struct tcp_route, r, &tcp->routes) {
    bytes += r->queued_bytes;
    connections += (uint64_t)(r->active != NULL) + (r->spare != NULL) + r->rescue_count;
    NEAP_ASSERT(!r->is_stalled || r->stall_timer.armed);
    NEAP_ASSERT(!r->written || (r->active && r->end));
    NEAP_ASSERT(!r->active || (r->active->route == r && r->active->state != TCP_UNIDENTIFIED));
    NEAP_ASSERT(!r->spare || (r->active && r->spare->route == r && r->spare->timer.armed));
    bool is_queued = !neap_list_empty(&r->queued);
    NEAP_ASSERT(!is_queued || (!r->active && r->end && tcp->queue_timer.armed));
    bool is_waiting = r->active ? !is_writable(r) : r->retry_timer.armed || is_queued;
    NEAP_ASSERT(!r->end || is_waiting || !neap_list_empty(&r->dirty));
  }
  NEAP_ASSERT(bytes == tcp->queued_bytes && connections == tcp->open_connections);
  NEAP_ASSERT(tcp->unidentified_connections <= TCP_MAX_UNIDENTIFIED);
  NEAP_ASSERT(tcp->seed_connect_count <= TCP_MAX_SEED_CONNECTS);
}
