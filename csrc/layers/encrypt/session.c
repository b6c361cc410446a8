/* The sessions of other members: anti-replay windows, challenges and replies. See encrypt.h.
 *
 * The plaintext of a handshake packet starts with these fields, of which the unused are zero:
 *
 *     | flags 1 | receiver's session 16 | challenge 16 | echo 16 | unicast 8 | multicast 8 |
 *                                                      |<------------- reply ------------>|
 *
 * With NEAP_HANDSHAKE_AGE, eight bytes follow with the age of a challenge in nanoseconds.
 * A reply may continue with the sender's address, and the ids of the keys that it has besides that
 * of the packet; see choice.c. It then exceeds the challenge that causes it by at most 45 bytes. */

#include "layers/encrypt/encrypt.h"

#include "base/alloc.h"
#include "base/minmax.h"

#include <sodium.h>

enum {
  WINDOW_PACKETS = 8192,
  WINDOW_WORDS = WINDOW_PACKETS / 64 + 1, /* The newest word is only partly in use. */
  CHALLENGE_BYTES = 16,
  HANDSHAKE_BYTES = 1 + NEAP_SESSION_BYTES + 2 * CHALLENGE_BYTES + 2 * sizeof(uint64_t),
  MAX_HOLDER_BYTES = 17 + (ENCRYPT_MAX_KEYS - 1) * sizeof(uint32_t),
  /* Challenges of one session that are sent at the short interval. They outlast a discovery round
   * under heavy loss. A session that answers none of them is probably a recording. */
  QUICK_CHALLENGES = 16,
  CLOCK_TOLERANCE = 8, /* The rates of two clocks may differ by one part in this many. */
};

/* Minimum times between the answers to one session. Replies have the shortest, so that jitter does
 * not make a member ignore a challenge. */
#define REPLY_INTERVAL NEAP_MS(10)
#define QUICK_INTERVAL NEAP_MS(20)
#define SLOW_INTERVAL NEAP_MS(500)
/* A challenge is repeated with the same value for this long, which exceeds any round-trip time. */
#define CHALLENGE_LIFETIME NEAP_S(10)
/* An unconfirmed session is not evicted for this long. It then has time to answer, and a recording
 * with more sessions than the table holds cannot cause challenges at will. */
#define MIN_UNCONFIRMED_LIFETIME NEAP_S(1)
/* A session counts as heard for this long after an accepted packet. That bridges the loss of some
 * heartbeats. A guess. */
#define HEARD_TIME NEAP_S(2)

/* The counters that have been accepted. Bit n % 64 of word n / 64 % WINDOW_WORDS stands for n. */
struct window {
  uint64_t floor; /* Counters up to this one were used before the session was confirmed. */
  uint64_t highest;
  uint32_t key_id; /* The key of the packet or reply that set `highest`. */
  uint64_t words[WINDOW_WORDS];
};

struct encrypt_session {
  struct encrypt_session *next; /* Next in the bucket. */
  uint8_t id[NEAP_SESSION_BYTES];
  struct window *windows;       /* Owned; for unicasts and multicasts. NULL until confirmed. */
  struct encrypt_holder holder; /* Valid once it is confirmed. */
  uint64_t last_answered;       /* Highest counter of a challenge that it has sent. */
  uint64_t reply_due;

  /* Used until the session is confirmed. */
  struct neap_link link; /* In unconfirmed_list. */
  uint64_t created_at;
  struct window dropped[2]; /* The unicasts and multicasts that were dropped. */
  bool needs_event;         /* A packet was dropped since the last repeat_request. */
  uint8_t challenge[CHALLENGE_BYTES];
  uint64_t challenges, challenge_due, challenge_expires_at;
};

/* Records `counter` and returns true, unless it has been recorded before or is too old to tell. */
static bool window_add(struct window *w, uint64_t counter, uint32_t key_id)
{
  if (counter <= w->floor || counter + WINDOW_PACKETS <= w->highest) return false;
  if (counter > w->highest) {
    uint64_t newest = w->highest / 64, count = neap_min(counter / 64 - newest, WINDOW_WORDS);
    for (uint64_t i = 1; i <= count; i++) w->words[(newest + i) % WINDOW_WORDS] = 0;
    w->highest = counter;
    w->key_id = key_id;
  }
  uint64_t *word = &w->words[counter / 64 % WINDOW_WORDS], bit = (uint64_t)1 << counter % 64;
  if (*word & bit) return false;
  *word |= bit;
  return true;
}

/* ---- The table ---- */

/* Returns the link that points to the session `id`, or the NULL link at the end of its bucket. Only
 * key holders choose ids, so their first bytes serve as the hash. */
static struct encrypt_session **find_link(struct encrypt *e, const uint8_t *id)
{
  struct encrypt_session **link = &e->buckets[(id[0] << 8 | id[1]) % ENCRYPT_BUCKETS];
  while (*link && memcmp((*link)->id, id, NEAP_SESSION_BYTES)) link = &(*link)->next;
  return link;
}

/* Returns true if a packet of the session has been accepted recently. */
bool encrypt_is_heard(struct encrypt *e, const uint8_t *session_id)
{
  const struct encrypt_session *s = *find_link(e, session_id);
  return s && s->windows && neap_now(&e->layer) - s->holder.heard_at < HEARD_TIME;
}

static void remove_session(struct encrypt *e, struct encrypt_session *s)
{
  *find_link(e, s->id) = s->next;
  if (s->windows) {
    e->confirmed--;
    e->remembers_since = neap_now(&e->layer);
    neap_link_remove(&s->holder.link);
  } else {
    e->unconfirmed--;
    neap_link_remove(&s->link);
  }
  free(s->windows);
  free(s);
}

/* Returns the session `id`, which is added as unconfirmed if it is unknown. Returns NULL if there
 * is no space for it. */
static struct encrypt_session *get_session(struct encrypt *e, const uint8_t *id)
{
  struct encrypt_session *s = *find_link(e, id);
  if (s) return s;
  if (e->unconfirmed == ENCRYPT_MAX_UNCONFIRMED) {
    s = NEAP_CONTAINER_OF(e->unconfirmed_list.next, struct encrypt_session, link);
    if (neap_now(&e->layer) - s->created_at < MIN_UNCONFIRMED_LIFETIME) return NULL;
    remove_session(e, s);
    e->evictions++;
  }
  s = *find_link(e, id) = neap_calloc(1, sizeof *s);
  memcpy(s->id, id, sizeof s->id);
  s->created_at = neap_now(&e->layer);
  neap_link_insert_before(&e->unconfirmed_list, &s->link);
  e->unconfirmed++;
  return s;
}

/* Removes the confirmed session that has been silent for the longest time. */
static void evict_confirmed(struct encrypt *e)
{
  struct encrypt_session *oldest = NULL;
  for (unsigned i = 0; i < ENCRYPT_BUCKETS; i++)
    for (struct encrypt_session *s = e->buckets[i]; s; s = s->next)
      if (s->windows && (!oldest || s->holder.heard_at < oldest->holder.heard_at)) oldest = s;
  remove_session(e, oldest);
  e->evictions++;
}

static void confirm(struct encrypt *e, struct encrypt_session *s, const uint64_t counters[2],
  uint32_t key_id, const struct encrypt_holder *holder)
{
  if (e->confirmed == ENCRYPT_MAX_CONFIRMED) evict_confirmed(e);
  s->windows = neap_calloc(2, sizeof *s->windows);
  for (int i = 0; i < 2; i++) {
    s->windows[i].floor = s->windows[i].highest = counters[i];
    s->windows[i].key_id = key_id;
  }
  s->holder = *holder;
  neap_link_insert_before(&e->holders, &s->holder.link);
  neap_link_remove(&s->link);
  e->unconfirmed--;
  e->confirmed++;
  e->confirmations++;
  /* The answer to a repeated request takes another round trip. This allows twice as long. */
  uint64_t now = neap_now(&e->layer), round_trip = now - s->created_at;
  e->answers_due = neap_max(e->answers_due, now + 2 * round_trip);
  encrypt_choose_keys(e);
}

/* Forgets the progress of all handshakes, which the holder of a removed key may have forged. */
void encrypt_reset_handshakes(struct encrypt *e)
{
  while (e->unconfirmed)
    remove_session(e, NEAP_CONTAINER_OF(e->unconfirmed_list.next, struct encrypt_session, link));
  for (unsigned i = 0; i < ENCRYPT_BUCKETS; i++)
    for (struct encrypt_session *s = e->buckets[i]; s; s = s->next) s->last_answered = 0;
}

/* Frees all sessions. */
void encrypt_free_sessions(struct encrypt *e)
{
  for (unsigned i = 0; i < ENCRYPT_BUCKETS; i++)
    while (e->buckets[i]) remove_session(e, e->buckets[i]);
}

/* Asserts the invariants of the session table. */
void encrypt_check_sessions(const struct encrypt *e)
{
  NEAP_ASSERT(e->confirmed <= ENCRYPT_MAX_CONFIRMED && e->unconfirmed <= ENCRYPT_MAX_UNCONFIRMED);
  NEAP_ASSERT(neap_list_empty(&e->unconfirmed_list) == !e->unconfirmed);
}

/* ---- Handshakes ---- */

/* Returns the value with which to challenge `s` now. */
static const uint8_t *next_challenge(struct encrypt *e, struct encrypt_session *s)
{
  struct neap_world *world = neap_world_of(&e->layer);
  uint64_t now = neap_now(&e->layer);
  if (now >= s->challenge_expires_at) {
    world->class->entropy(world, s->challenge, sizeof s->challenge);
    s->challenge_expires_at = now + CHALLENGE_LIFETIME;
  }
  s->challenge_due = now + (++s->challenges < QUICK_CHALLENGES ? QUICK_INTERVAL : SLOW_INTERVAL);
  e->challenges_sent++;
  return s->challenge;
}

/* Writes the end of a reply that is sealed with `key`. */
static void write_holder(struct encrypt *e, struct neap_writer *w, const struct encrypt_key *key)
{
  neap_write_addr(w, &neap_self(&e->layer)->addr);
  for (uint32_t i = 0; i < e->keyring->count; i++)
    if (&e->keyring->keys[i] != key) neap_write_u32(w, e->keyring->keys[i].id);
}

/* Reads the rest of a handshake packet that is sealed with `key`. */
static struct encrypt_holder read_holder(
  struct encrypt *e, struct neap_reader *r, const struct encrypt_key *key)
{
  struct encrypt_holder holder = {
    .keys = encrypt_key_bit(e->keyring, key), .heard_at = neap_now(&e->layer)};
  if (!neap_reader_remaining(r)) return holder;
  neap_read_addr(r, &holder.member);
  if (holder.member.kind != NEAP_ADDR_UUID) neap_fault(r, NEAP_FAULT_ADDRESS);
  for (int i = 1; i < ENCRYPT_MAX_KEYS && neap_reader_remaining(r); i++) {
    uint32_t id = neap_read_u32(r);
    holder.keys |= encrypt_key_bit(e->keyring, encrypt_keyring_find(e->keyring, id));
  }
  return holder;
}

/* Returns a value of a counter after which all packets are younger than another member's `age`. */
static uint64_t counter_before(const struct encrypt *e, bool is_multicast, uint64_t age)
{
  uint64_t counter = e->counters[is_multicast], now = neap_now(&e->layer);
  uint64_t oldest = counter - neap_min(counter, ENCRYPT_SEAL_TIMES);
  age -= age / CLOCK_TOLERANCE;
  while (counter > oldest && now - e->sealed_at[is_multicast][counter % ENCRYPT_SEAL_TIMES] < age)
    counter--;
  return counter;
}

/* Returns a handshake packet for `s`: a challenge unless `s` is confirmed, and a reply to `echo`
 * and `age` unless `echo` is NULL. It has the key of `cause`, which the other side has. */
static struct neap_buffer new_handshake(struct encrypt *e, struct encrypt_session *s,
  const struct encrypt_packet *cause, const uint8_t *echo, uint64_t age)
{
  static const uint8_t unused[CHALLENGE_BYTES];
  uint8_t bytes[HANDSHAKE_BYTES + sizeof age + MAX_HOLDER_BYTES];
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  uint8_t flags = (s->windows ? 0 : NEAP_HANDSHAKE_CHALLENGE) | (echo ? NEAP_HANDSHAKE_REPLY : 0);
  if (!s->windows && e->sealer.recovers_packets) flags |= NEAP_HANDSHAKE_AGE;
  neap_write_u8(&w, flags);
  neap_write_bytes(&w, s->id, sizeof s->id);
  neap_write_bytes(&w, s->windows ? unused : next_challenge(e, s), CHALLENGE_BYTES);
  neap_write_bytes(&w, echo ? echo : unused, CHALLENGE_BYTES);
  for (int i = 0; i < 2; i++) neap_write_u64(&w, echo ? counter_before(e, i, age) : 0);
  if (flags & NEAP_HANDSHAKE_AGE) neap_write_u64(&w, neap_now(&e->layer) - e->remembers_since);
  if (echo) write_holder(e, &w, cause->key);
  return encrypt_seal(e, cause->key, NEAP_SEALED_HANDSHAKE, false,
    (struct neap_slice){bytes, neap_written(&w, bytes)});
}

static void raise_repeat_request(struct encrypt *e, struct encrypt_session *s)
{
  s->needs_event = false;
  neap_event_up(&e->layer, &NEAP_EVENT(repeat_request));
  neap_stack_ready(e->layer.stack);
}

static bool is_valid_echo(
  const struct encrypt *e, const struct encrypt_session *s, const uint8_t *echo)
{
  return !s->windows && neap_now(&e->layer) < s->challenge_expires_at &&
         !sodium_memcmp(echo, s->challenge, CHALLENGE_BYTES);
}

static enum neap_unseal_result on_handshake(
  struct encrypt *e, const struct encrypt_packet *packet, struct neap_buffer *answer)
{
  uint64_t now = neap_now(&e->layer), counters[2];
  struct neap_reader r = neap_reader_of(packet->plain.at, packet->plain.len);
  uint8_t flags = neap_read_u8(&r);
  const uint8_t *target = neap_read_slice(&r, NEAP_SESSION_BYTES).at;
  const uint8_t *challenge = neap_read_slice(&r, CHALLENGE_BYTES).at;
  const uint8_t *echo = neap_read_slice(&r, CHALLENGE_BYTES).at;
  for (int i = 0; i < 2; i++) counters[i] = neap_read_u64(&r);
  uint64_t age = flags & NEAP_HANDSHAKE_AGE ? neap_read_u64(&r) : 0;
  struct encrypt_holder holder = read_holder(e, &r, packet->key);
  if (r.fault || neap_reader_remaining(&r) || (counters[0] | counters[1]) & NEAP_SEALED_MULTICAST) {
    e->malformed++;
    return NEAP_UNSEAL_REJECTED;
  }
  if (memcmp(target, e->session, sizeof e->session)) {
    e->dropped_replay++;
    return NEAP_UNSEAL_REJECTED;
  }

  struct encrypt_session *s = get_session(e, packet->header.session);
  if (!s) return NEAP_UNSEAL_HANDSHAKE;
  bool confirms = flags & NEAP_HANDSHAKE_REPLY && is_valid_echo(e, s, echo);
  if (confirms) confirm(e, s, counters, packet->key->id, &holder);
  if (flags & NEAP_HANDSHAKE_CHALLENGE && packet->header.counter > s->last_answered) {
    s->last_answered = packet->header.counter;
    if (now >= s->reply_due) {
      s->reply_due = now + REPLY_INTERVAL;
      e->replies_sent++;
      *answer = new_handshake(e, s, packet, challenge, age);
    }
  }
  /* The other side accepts what follows a reply, so a request can be repeated right behind it. */
  if (answer->slab || (s->windows && s->needs_event)) raise_repeat_request(e, s);
  return confirms ? NEAP_UNSEAL_CONFIRMED : NEAP_UNSEAL_HANDSHAKE;
}

/* Decides whether `packet` is fresh, or handles it if it is a challenge or a reply. Sets `answer`
 * if there is one to send. */
enum neap_unseal_result encrypt_on_packet(
  struct encrypt *e, const struct encrypt_packet *packet, struct neap_buffer *answer)
{
  if (packet->header.marker == NEAP_SEALED_HANDSHAKE) return on_handshake(e, packet, answer);
  bool is_multicast = packet->header.counter & NEAP_SEALED_MULTICAST;
  uint64_t counter = packet->header.counter & ~NEAP_SEALED_MULTICAST;
  struct encrypt_session *s = get_session(e, packet->header.session);
  if (s && s->windows) {
    struct window *window = &s->windows[is_multicast];
    if (window_add(window, counter, packet->key->id)) {
      encrypt_on_heard(e, &s->holder, packet);
      return NEAP_UNSEAL_ACCEPTED;
    }
    if (encrypt_keyring_find(e->keyring, window->key_id)) {
      e->dropped_replay++;
      return NEAP_UNSEAL_REJECTED;
    }
    remove_session(e, s); /* The window may have been forged with the removed key. */
    s = get_session(e, packet->header.session);
  }
  e->dropped_unconfirmed++;
  /* The transport may hold what is not rejected, so each packet gets past here only once. */
  if (!s || !window_add(&s->dropped[is_multicast], counter, 0)) return NEAP_UNSEAL_REJECTED;
  /* An older packet may be a replay attack from a forged address. A challenge sent there would be
   * wasted, and would delay the one that the real sender needs. */
  if (counter < s->dropped[is_multicast].highest) return NEAP_UNSEAL_HANDSHAKE;
  s->needs_event = true;
  if (neap_now(&e->layer) >= s->challenge_due) *answer = new_handshake(e, s, packet, NULL, 0);
  return NEAP_UNSEAL_HANDSHAKE;
}
