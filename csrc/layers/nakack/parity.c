/* Repair by parity, for receivers that lose different multicasts.
 *
 * With 40 receivers at 10 % loss, nearly every message is lost somewhere, and takes 2.4
 * transmissions. One parity message (reliable/erasure.h) can replace a different message at each
 * receiver, so a block of seqnos needs only as many as its unluckiest receiver has lost.
 *
 *     sender                                     receiver
 *       |<--- NAK {7} ------------------------------|
 *       |---- PARITY_OFFER, 7 --------------------->|   starts to keep the blocks that follow
 *       |<--- NAK {300, 310, 320}, held {0} --------|   answered once the block has been sent
 *       |---- PARITY, PARITY, PARITY -------------->|   by multicast; one is lost
 *       |<--- NAK {300, 310, 320}, held {2} --------|
 *       |---- PARITY ------------------------------>|   recovers all three
 *       |<--- NAK {900}, held {0} ------------------|   after the sender has stopped using parity
 *       |---- PARITY_END, 900 --------------------->|   discards its blocks
 *
 * Parity messages are numbered like other repairs (reliable/repair.h), so the echo in a NAK shows
 * which of them may still arrive. A NAK still lists all that is missing. The sender can therefore
 * always retransmit instead, and does so for a small message, for the last block of a burst, and
 * for a receiver that parity has not helped.
 *
 *     source symbol   u16 length, u32 checksum, nested message (wire/nested.h)
 *     PARITY body     bitmap of the source symbols in 64-bit words, their XOR
 *
 * A receiver's copy of a message can differ from the sender's, for example if a lower layer changes
 * bodies. The checksum, which is no authentication, then prevents a wrong recovery.
 *
 * Source: NORM (RFC 5740, section 5.4), and Nonnenmacher et al., "Parity-Based Loss Recovery for
 * Reliable Multicast Transmission", 1998. */

#include "base/alloc.h"
#include "base/fnv.h"
#include "core/send_ids.h"
#include "layers/nakack/nakack.h"
#include "reliable/erasure.h"
#include "wire/nested.h"

#include <math.h>
#include <sodium.h>

/* Parity must save this many repairs per message. With less, some are unicasts that cost the other
 * receivers nothing, and simulations show a longer delay but hardly any gain. */
#define MIN_SAVING 0.18
#define MIN_MULTICAST_SAVING 0.1 /* The same if NAKs, and with them repairs, are multicast. */
/* The sender keeps using parity for at least this long after it was worthwhile, and a receiver
 * expects more for as long. Loss fluctuates, and a restart costs the retransmissions of a block. */
#define ACTIVE_TIME NEAP_S(5)
/* In bytes per second. Coding doubles the CPU time per packet, so it halves the rate of a stream
 * that the CPUs limit. `auto` assumes that a slower stream leaves them enough time. */
#define MAX_AUTO_RATE 20e6
#define SAMPLE_TIME NEAP_MS(100) /* Long enough to even out bursts and scheduling. */
/* After this time, a sample needs fewer messages. A stream that consists mostly of repairs would
 * otherwise take ten seconds and more to start parity. */
#define SLOW_SAMPLE_TIME NEAP_MS(300)
/* On a slow link, a repair waits this long for the rest of its block. The next NAK then gets parity
 * for the part that has been sent. */
#define MAX_WAIT NEAP_S(1)

enum {
  /* The range of body sizes that parity covers. Smaller messages share packets, and are cheap to
   * retransmit. Beyond a jumbo frame, a block would outgrow the credits. */
  MIN_BODY = 256,
  MAX_BODY = 9000,
  PREFIX_SIZE = 6, /* Of a source symbol. */
  /* A symbol may exceed the transport's packet_body by this much. With the bitmap, the message is
   * then no larger than a unicast with the usual headers. */
  SYMBOL_HEADROOM = 48,
  MAX_PARITY = 2 * NEAP_BLOCK_SIZE, /* Per block; enough for 60 % loss. */
  /* A receiver that holds none of this many parity messages probably cannot get them. */
  MAX_LOST_PARITY = 48,
  SAMPLE_MESSAGES = NEAP_BLOCK_SIZE / 2,     /* Fewer say too little about the loss. */
  MIN_WINDOW_MESSAGES = 4 * NEAP_BLOCK_SIZE, /* A smaller send window fills while repairs wait. */
  /* The limits for the blocks of one sender. Beyond them, its messages are retransmitted. They
   * cover the five round trips that a block can take at 1 Gbit/s and 400 ms. */
  MAX_BLOCKS = 1024,
  MAX_BYTES = 64000000, /* In addition to the copies of the messages in the window. */
  /* Added to each answer, because a random symbol can be redundant. Each one about halves the
   * chance that the requester needs another round, which is up to 23 % with this many. */
  SPARE_PARITY = 2,
  NO_PARITY = 255, /* In `held`: the receiver cannot decode this block. */
};
#define SMOOTHED_SAMPLES 3 /* More would delay the start of parity. */

struct block {
  struct block *next; /* The one with the next lower seqnos. */
  uint64_t first;     /* A multiple of NEAP_BLOCK_SIZE. */
  struct neap_block symbols;

  /* At a receiver. */
  uint64_t covered[NEAP_BLOCK_WORDS]; /* The source symbols that parity has included. */
  bool has_failed;                    /* A wrong message was decoded. */

  /* At the sender. */
  uint64_t end;           /* Parity covers the seqnos before this one. */
  uint64_t awaited_since; /* The first request for a seqno that is not covered yet, or 0. */
  uint32_t count;         /* The parity messages since `end` last changed. */
  uint64_t repairs[];     /* Their numbers as repairs. */
};

struct parity {
  struct block *blocks; /* Owned list. */
  uint32_t count;
  uint64_t bytes; /* Of the symbols in all blocks. */
  uint64_t active_until;
  uint64_t lowest; /* No block starts before this seqno. */
};

/* ---- Blocks ---- */

static uint64_t first_of(uint64_t seqno)
{
  return seqno - seqno % NEAP_BLOCK_SIZE;
}

static uint64_t last_of(uint64_t seqno)
{
  return first_of(seqno) + NEAP_BLOCK_SIZE - 1;
}

/* Returns true if parity may include `m`, which may be NULL. A parity message is as large as the
 * largest one that it includes, so the sender leaves out those that are small for its packets. */
static bool may_cover(const struct nakack *n, const struct neap_msg *m)
{
  if (!m || (m->from->self && m->len < n->layer.stack->transport.packet_body / 4)) return false;
  return m->len >= MIN_BODY && m->len <= MAX_BODY && !(m->marks & NEAP_STRAY) &&
         !(m->present & n->layer.stack->registry.unowned_mask);
}

/* Returns the stream under which the ids of a member's multicasts are saved (core/send_ids.h). */
static uint64_t id_stream(const struct neap_peer *sender)
{
  char text[NEAP_ADDR_TEXT];
  neap_addr_text(&sender->addr, text);
  return neap_fnv64(NEAP_FNV64_BASIS, text, strlen(text));
}

/* Returns a new source symbol for the multicast `m`. */
static struct neap_symbol *new_source(struct nakack *n, struct neap_msg *m, uint64_t seqno)
{
  struct neap_send_ids *ids = neap_world_of(&n->layer)->send_ids;
  if (ids && m->send_id) neap_send_ids_save(ids, id_stream(m->from), seqno, m->send_id);
  struct neap_slab *nested = neap_nested_pack(&n->layer, m);
  uint8_t key[crypto_shorthash_KEYBYTES] = {0}, hash[crypto_shorthash_BYTES];
  neap_write_u64(&(struct neap_writer){key, key + sizeof key, false}, seqno);
  crypto_shorthash(hash, nested->at, nested->used, key);
  struct neap_symbol *symbol = neap_symbol_new(PREFIX_SIZE + nested->used);
  struct neap_writer w = {symbol->bytes, symbol->bytes + symbol->len, false};
  neap_write_u16(&w, (uint16_t)nested->used);
  neap_write_bytes(&w, hash, sizeof(uint32_t));
  neap_write_bytes(&w, nested->at, nested->used);
  neap_slab_free(n->layer.stack->world, nested);
  symbol->sources[seqno % NEAP_BLOCK_SIZE / 64] = (uint64_t)1 << seqno % 64;
  return symbol;
}

/* Like neap_block_add(), and counts the memory. */
static bool add_symbol(struct parity *p, struct block *b, struct neap_symbol *symbol)
{
  p->bytes -= b->symbols.bytes;
  bool is_new = neap_block_add(&b->symbols, symbol);
  p->bytes += b->symbols.bytes;
  return is_new;
}

/* Adds message `seqno` of the window to `b`, if parity can cover it. */
static void add_source(struct nakack *n, struct stream *s, struct block *b, uint64_t seqno)
{
  struct neap_msg *m = neap_window_get(&s->win, seqno);
  uint32_t packet_body = n->layer.stack->transport.packet_body;
  if (!may_cover(n, m) || neap_block_source(&b->symbols, seqno % NEAP_BLOCK_SIZE)) return;
  struct neap_symbol *symbol = new_source(n, m, seqno);
  if (s == n->own && symbol->len > packet_body + SYMBOL_HEADROOM)
    free(symbol);
  else
    add_symbol(s->parity, b, symbol);
}

static void activate(const struct nakack *n, struct stream *s, uint64_t duration)
{
  if (!s->parity) s->parity = neap_calloc(1, sizeof *s->parity);
  s->parity->active_until = neap_now(&n->layer) + duration;
}

static bool is_active(const struct nakack *n, const struct stream *s)
{
  return s->parity && neap_now(&n->layer) < s->parity->active_until;
}

/* Returns the block of `seqno`, or NULL if it cannot be used. A receiver can start a block only
 * while none of its messages has left the window. */
static struct block *find_block(struct nakack *n, struct stream *s, uint64_t seqno)
{
  struct parity *p = s->parity;
  struct block **link = &p->blocks;
  uint64_t first = first_of(seqno);
  if (p->bytes > MAX_BYTES + s->win.bytes) return NULL;
  while (*link && (*link)->first > first) link = &(*link)->next;
  if (*link && (*link)->first == first) return (*link)->has_failed ? NULL : *link;
  if (!is_active(n, s) || (s != n->own && first <= s->win.hd)) return NULL;
  if (p->count == MAX_BLOCKS) return NULL;
  struct block *b = neap_calloc(1, sizeof *b + (s == n->own ? MAX_PARITY : 0) * sizeof *b->repairs);
  b->first = b->end = first;
  b->next = *link;
  p->count++;
  p->lowest = neap_min(p->lowest, first);
  for (unsigned i = 0; i < NEAP_BLOCK_SIZE && s != n->own; i++) add_source(n, s, b, first + i);
  *link = b;
  return b;
}

static void free_blocks(struct parity *p, struct block **link)
{
  while (*link) {
    struct block *b = *link;
    *link = b->next;
    p->count--;
    p->bytes -= b->symbols.bytes;
    neap_block_clear(&b->symbols);
    free(b);
  }
}

void nakack_parity_free(struct stream *s)
{
  if (s->parity) free_blocks(s->parity, &s->parity->blocks);
  free(s->parity);
  s->parity = NULL;
}

void nakack_parity_purge(struct nakack *n, struct stream *s)
{
  if (!s->parity) return;
  struct block **link = &s->parity->blocks;
  /* An idle sender can rebuild its last block, unlike a receiver. */
  uint64_t low = s == n->own && !s->win.stored ? UINT64_MAX : s->win.low;
  if (last_of(s->parity->lowest) <= low) { /* This is called for each packet. */
    for (; *link && last_of((*link)->first) > low; link = &(*link)->next)
      s->parity->lowest = (*link)->first;
    free_blocks(s->parity, link);
  }
  if ((!s->parity->blocks || !s->win.stored) && !is_active(n, s)) nakack_parity_free(s);
}

void nakack_parity_check(const struct stream *s)
{
  uint64_t count = 0, bytes = 0;
  for (const struct block *b = s->parity->blocks; b; b = b->next) {
    NEAP_ASSERT(b->next ? b->next->first < b->first : s->parity->lowest <= b->first);
    count++;
    bytes += b->symbols.bytes;
  }
  NEAP_ASSERT(count == s->parity->count && bytes == s->parity->bytes);
}

/* ---- The sender ---- */

static void queue_parity(struct nakack *n, struct block *b)
{
  struct neap_symbol *symbol = neap_block_encode(&b->symbols, &n->layer.stack->random);
  uint8_t body[sizeof symbol->sources + MAX_BODY + SYMBOL_HEADROOM];
  struct neap_writer w = {body, body + sizeof body, false};
  for (unsigned i = 0; i < NEAP_BLOCK_WORDS; i++) neap_write_u64(&w, symbol->sources[i]);
  neap_write_bytes(&w, symbol->bytes, symbol->len);
  free(symbol);
  /* Not internal: lower layers must treat it like the application's data, which it contains. */
  struct neap_msg *m = neap_msg_new(n->layer.stack);
  m->marks |= NEAP_NO_LOOPBACK;
  *neap_nak_ext_hdr_put(m, &n->layer) =
    (struct neap_nak_ext_hdr){.type = NEAP_NAK_PARITY, .first = b->first, .last = b->end - 1};
  neap_msg_init_body(m, body, neap_written(&w, body));
  neap_pacer_add_repair(&n->pacer, m);
  b->repairs[b->count++] = n->pacer.repairs_sent + n->pacer.repairs.count;
  n->metrics.xmit_rsps_sent++;
  n->metrics.xmit_rsps_multicast++;
  n->metrics.parity_sent++;
}

/* Returns true if parity would have raised the goodput of the recent samples. */
static bool is_worthwhile(const struct nakack *n)
{
  const struct nakack_parity_sample *sample = &n->sender.parity_sample;
  const struct neap_path *limiting = neap_pacer_limiting_path(&n->pacer);
  if (!limiting || !sample->max_len || sample->rate > MAX_AUTO_RATE) return false;
  if (neap_min(n->sender.window.messages, n->sender.window.bytes / sample->max_len) <
      MIN_WINDOW_MESSAGES)
    return false;
  double sum = 0, max = 0;
  for (const struct neap_path *path = n->pacer.paths; path; path = path->next) {
    double loss = path->congestion.estimate.loss;
    sum += loss;
    max = fmax(max, loss);
  }
  /* A slow receiver with little loss would have to carry the parity for the others. */
  if (limiting->congestion.estimate.loss < max / 4) return false;
  /* Retransmission repeats whatever any receiver lacks, and parity as much as the worst one lacks.
   * Requests beyond `sum` are due to an overflow, which receivers usually have in common. A repair
   * that is saved would have had to be repeated until it arrived. */
  double saving = (fmin(sample->requested, sum) - max) / (1 - max);
  return saving > (n->repair.multicasts_naks ? MIN_MULTICAST_SAVING : MIN_SAVING);
}

/* If the sample is complete, decides whether to use parity, and starts the next one. */
static void evaluate_sample(struct nakack *n)
{
  struct nakack_parity_sample *sample = &n->sender.parity_sample;
  uint64_t now = neap_now(&n->layer), elapsed = now - sample->started_at;
  uint64_t seqno = nakack_highest_transmitted(n), count = seqno - sample->seqno;
  uint64_t sent = n->pacer.sent - n->pacer.direct;
  uint64_t min_count = elapsed < SLOW_SAMPLE_TIME ? SAMPLE_MESSAGES : SAMPLE_MESSAGES / 4;
  if (elapsed < SAMPLE_TIME || count < min_count) return;
  /* Requests come in bursts, and often belong to the messages of the previous sample. */
  double requested = (double)sample->requested_bytes / (double)neap_max(count * sample->max_len, 1);
  sample->requested += (requested - sample->requested) / SMOOTHED_SAMPLES;
  /* The end of slow start can be several times faster than the stream. */
  double rate = (double)(sent - sample->sent) * NEAP_S(1) / (double)elapsed;
  sample->rate += (rate - sample->rate) / SMOOTHED_SAMPLES;
  /* On a slow link, a sample takes several seconds. */
  if (is_worthwhile(n)) activate(n, n->own, ACTIVE_TIME + 2 * neap_min(elapsed, ACTIVE_TIME));
  /* A rare large message enlarges all parity of its block, but is not lost in every sample. */
  *sample = (struct nakack_parity_sample){.max_len = sample->max_len - sample->max_len / 8,
    .started_at = now,
    .sent = sent,
    .rate = sample->rate,
    .requested = sample->requested,
    .seqno = seqno};
}

/* Returns the reason why this member cannot send parity, or NULL if it can. */
static const char *find_obstacle(const struct nakack *n)
{
  const struct neap_stack *stack = n->layer.stack;
  if (stack->transport.fan_out) return "it needs the udp transport with IP multicast";
  if (!n->params.use_mcast_xmit) return "it needs use_mcast_xmit = true";
  if (!n->all_can[USE_EXTENSION])
    return "the view has a JGroups member, which cannot decode parity";
  if (stack->transport.packet_body > MAX_BODY)
    return "the packets are too large; set udp.max_packet to 9000 bytes or less";
  return NULL;
}

void nakack_parity_warn(struct nakack *n)
{
  bool is_wanted = n->params.parity == NAKACK_PARITY_ON && n->layer.view;
  const char *obstacle = is_wanted ? find_obstacle(n) : NULL;
  if (obstacle && obstacle != n->sender.parity_obstacle)
    neap_warn(&n->layer, NULL, "parity = \"on\" has no effect: %s", obstacle);
  n->sender.parity_obstacle = obstacle;
}

struct neap_slice nakack_parity_on_nak(struct nakack *n, const struct neap_msg *m)
{
  const struct neap_nak_ext_hdr *ext = neap_nak_ext_hdr_get(m, &n->layer);
  if (find_obstacle(n) || !n->pacer.paths) return (struct neap_slice){0};
  if (n->params.parity == NAKACK_PARITY_AUTO) evaluate_sample(n);
  if (n->params.parity == NAKACK_PARITY_ON) activate(n, n->own, ACTIVE_TIME);
  bool expects_parity = ext->type == NEAP_NAK_PARITY_ECHO;
  if (expects_parity == is_active(n, n->own))
    return expects_parity ? ext->held : (struct neap_slice){0};
  struct neap_msg *notice = neap_msg_new_internal(&n->layer, m->from, NEAP_OOB | NEAP_NO_FC);
  *neap_nak_ext_hdr_put(notice, &n->layer) =
    (struct neap_nak_ext_hdr){.type = expects_parity ? NEAP_NAK_PARITY_END : NEAP_NAK_PARITY_OFFER};
  neap_pass_down_msg(&n->layer, notice);
  return (struct neap_slice){0};
}

/* Returns true if the rest of `b` is about to be sent: it waits in the pacer, or the application
 * waits for the pacer. */
static bool will_complete(struct nakack *n, const struct block *b)
{
  return last_of(b->first) <= n->own->win.high ||
         (n->pacer.queue.first && neap_gate_has_waiter(&n->layer, NULL));
}

/* Lets parity cover the transmitted messages of `b`, unless it is better to wait for the rest.
 * Early parity is of no use to a receiver whose losses are yet to come. */
static void extend_block(struct nakack *n, struct block *b)
{
  uint64_t last = neap_min(nakack_highest_transmitted(n), last_of(b->first));
  bool is_overdue = b->awaited_since && neap_now(&n->layer) - b->awaited_since >= MAX_WAIT;
  if (b->end > last) return;
  if (last < last_of(b->first) && !is_overdue) return;
  for (; b->end <= last; b->end++) add_source(n, n->own, b, b->end);
  b->awaited_since = 0;
  b->count = 0;
}

/* Returns how many of the messages that `b` covers are among `seqno` and the `rest` of a NAK. */
static uint32_t count_requested(const struct block *b, uint64_t seqno, struct neap_seqnos rest)
{
  uint32_t count = 0;
  do {
    if (neap_block_source(&b->symbols, seqno % NEAP_BLOCK_SIZE)) count++;
  } while (neap_seqnos_next(&rest, &seqno) && first_of(seqno) == b->first);
  return count;
}

bool nakack_parity_repair(struct nakack *n, struct neap_nak *nak, struct parity_request *request,
  uint64_t seqno, const struct neap_seqnos *rest)
{
  const struct neap_msg *m = neap_window_get(&n->own->win, seqno);
  struct nakack_parity_sample *sample = &n->sender.parity_sample;
  if (!may_cover(n, m)) return false;
  if (neap_repair_log_add(&n->repair_log, &n->own->win, seqno)) {
    sample->requested_bytes += m->len;
    sample->max_len = neap_max(sample->max_len, m->len);
  }

  uint64_t index = seqno / NEAP_BLOCK_SIZE - rest->first / NEAP_BLOCK_SIZE;
  if (index >= request->held.len || request->held.at[index] == NO_PARITY) return false;
  struct block *b = find_block(n, n->own, seqno);
  if (!b) return false;
  if (request->answered != b) extend_block(n, b);
  if (seqno >= b->end) {
    if (!b->awaited_since) b->awaited_since = neap_now(&n->layer);
    return will_complete(n, b); /* The requester repeats its NAK. */
  }
  if (!neap_block_source(&b->symbols, seqno % NEAP_BLOCK_SIZE)) return false;
  if (request->answered == b) return true;

  uint32_t held = request->held.at[index], missing = count_requested(b, seqno, *rest);
  uint32_t under_way = 0;
  while (under_way < b->count && b->repairs[b->count - 1 - under_way] > nak->checkpoint.repairs)
    under_way++;
  /* Retransmit if the requester cannot use its parity, or does not get enough of it. */
  if (held >= missing || b->count == MAX_PARITY ||
      (!held && b->count - under_way > MAX_LOST_PARITY))
    return false;
  if (under_way) nak->checkpoint.deferred = true;
  uint32_t count = held + under_way < missing ? missing - held - under_way + SPARE_PARITY : 0;
  for (; count && b->count < MAX_PARITY && neap_pacer_accepts_repair(&n->pacer); count--)
    queue_parity(n, b);
  request->answered = b;
  return true;
}

/* ---- The receiver ---- */

static bool is_missing(const struct stream *s, uint64_t seqno)
{
  return seqno > s->win.hd && !neap_window_get(&s->win, seqno);
}

/* Returns the message in the decoded `symbol`, or NULL if it is not the one that was sent. */
static struct neap_msg *unpack(struct nakack *n, const struct neap_symbol *symbol, uint64_t seqno)
{
  struct neap_reader r = neap_reader_of(symbol->bytes, symbol->len);
  uint16_t len = neap_read_u16(&r);
  neap_read_u32(&r);
  struct neap_slice nested = neap_read_slice(&r, len);
  struct neap_msg *m = r.fault ? NULL : neap_nested_unpack(&n->layer, nested);
  if (!m) return NULL;
  /* Encoding it again verifies the checksum, and that this stack has understood every header. */
  struct neap_symbol *source = new_source(n, m, seqno);
  bool is_intact = source->len <= symbol->len && !memcmp(source->bytes, symbol->bytes, source->len);
  free(source);
  if (is_intact) return m;
  neap_msg_free(m);
  return NULL;
}

/* Appends to `recovered` the missing messages that `b` has decoded. */
static void recover(
  struct nakack *n, struct stream *s, struct block *b, struct neap_batch *recovered)
{
  for (unsigned i = 0; i < NEAP_BLOCK_SIZE; i++) {
    const struct neap_symbol *symbol = neap_block_source(&b->symbols, i);
    if (!symbol || !is_missing(s, b->first + i)) continue;
    struct neap_msg *m = unpack(n, symbol, b->first + i);
    if (!m) {
      b->has_failed = true;
      n->metrics.parity_failures++;
      return;
    }
    neap_msg_set_from(m, s->peer);
    struct neap_send_ids *ids = neap_world_of(&n->layer)->send_ids;
    if (ids) m->send_id = neap_send_ids_load(ids, id_stream(m->from), b->first + i);
    *neap_nak_hdr_put_form(m, &n->layer, nakack_form(n, s->mode)) =
      (struct neap_nak_hdr){.type = NEAP_NAK_MSG, .seqno = b->first + i};
    neap_batch_push(recovered, m);
  }
}

void nakack_parity_on_data(
  struct nakack *n, struct stream *s, uint64_t seqno, struct neap_batch *recovered)
{
  struct block *b = find_block(n, s, seqno);
  if (!b) return;
  uint32_t unsolved = b->symbols.unsolved;
  add_source(n, s, b, seqno);
  if (b->symbols.unsolved < unsolved) recover(n, s, b, recovered);
}

void nakack_parity_on_offer(struct nakack *n, struct stream *s)
{
  activate(n, s, ACTIVE_TIME);
}

void nakack_parity_receive(
  struct nakack *n, struct stream *s, const struct neap_msg *m, struct neap_batch *recovered)
{
  const uint32_t bitmap_size = NEAP_BLOCK_SIZE / 8;
  uint64_t first = neap_nak_ext_hdr_get(m, &n->layer)->first;
  if (m->len < bitmap_size || m->len > bitmap_size + MAX_BODY + SYMBOL_HEADROOM ||
      first % NEAP_BLOCK_SIZE) {
    n->metrics.malformed++;
    return;
  }
  s->gaps.received_size += neap_pacer_size(m->len, 1);
  if (first > s->gaps.highest_known || last_of(first) <= s->win.hd) return;
  if (!neap_window_missing(&s->win, first, last_of(first))) return;
  activate(n, s, ACTIVE_TIME);
  struct block *b = find_block(n, s, first);
  if (!b) return;
  struct neap_reader r = neap_reader_of(m->body, m->len);
  struct neap_symbol *symbol = neap_symbol_new(m->len - bitmap_size);
  for (unsigned i = 0; i < NEAP_BLOCK_WORDS; i++) {
    symbol->sources[i] = neap_read_u64(&r);
    b->covered[i] |= symbol->sources[i];
  }
  memcpy(symbol->bytes, r.at, symbol->len);
  if (!add_symbol(s->parity, b, symbol)) return;
  s->gaps.repaired_at = neap_now(&n->layer);
  neap_note_received(s->peer, true);
  recover(n, s, b, recovered);
}

/* Returns how many missing messages in [from, to] the symbols of `b` stand for. Those that are
 * missing outside the range use up symbols too. Returns NO_PARITY if parity includes a message that
 * this member has skipped, or cannot encode. */
static uint8_t count_held(const struct stream *s, const struct block *b, uint64_t from, uint64_t to)
{
  uint64_t held = 0, unlisted = 0;
  for (uint64_t i = 0, seqno = b->first; i < NEAP_BLOCK_SIZE; i++, seqno++) {
    bool is_covered = b->covered[i / 64] >> i % 64 & 1;
    if (!is_missing(s, seqno)) {
      if (is_covered && !neap_block_source(&b->symbols, (unsigned)i)) return NO_PARITY;
      continue;
    }
    if (b->symbols.rows[i]) held++;
    if (is_covered && (seqno < from || seqno > to)) unlisted++;
  }
  return (uint8_t)neap_min(held - neap_min(unlisted, held), NO_PARITY);
}

void nakack_parity_extend_nak(
  struct nakack *n, struct stream *s, struct neap_msg *m, uint64_t from, uint64_t to)
{
  uint8_t held[NEAP_SEQNOS_MAX / NEAP_BLOCK_SIZE + 1];
  uint32_t count = 0;
  if (!is_active(n, s)) return; /* The sender may offer again. */
  for (uint64_t first = first_of(from); first <= to; first += NEAP_BLOCK_SIZE) {
    const struct block *b = find_block(n, s, first);
    held[count++] = b ? count_held(s, b, from, to) : NO_PARITY;
  }
  struct neap_nak_ext_hdr *ext = neap_nak_ext_hdr_put(m, &n->layer);
  ext->type = NEAP_NAK_PARITY_ECHO;
  ext->held = neap_msg_store(m, held, count);
}
