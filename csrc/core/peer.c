/* The peer table of a stack, the per-peer state of its layers, and the garbage collection of both.
 * Collection runs only after the stack has processed its queued messages and events, so a peer
 * never disappears during a handler. */

#include "core/peer.h"

#include "base/alloc.h"
#include "base/array.h"
#include "base/minmax.h"
#include "base/text.h"
#include "core/layer.h"

#include <stdio.h>

/* How long a peer outside the view is retained after it was last seen. This must be longer
 * than a join takes. */
#define NONMEMBER_TIMEOUT NEAP_S(30)

enum { PEERS_MAX = NEAP_MEMBERS_MAX + NEAP_NONMEMBERS_MAX, INDEX_MIN = 64 };

/* A bucket has the slot number plus 1 in these bits, and the rest of the address's hash as a tag.
 * A lookup thus rarely reads another peer, which in a large group would miss the CPU cache. */
enum { SLOT_MASK = 0xfff };
static_assert((int)PEERS_MAX < SLOT_MASK, "a bucket must hold any slot number plus 1");

struct entry {
  struct neap_peer peer;
  uint64_t rank;       /* Of the peers with one name, the highest is taken to be the newest. */
  uint64_t expires_at; /* Outside the view. Postponed by every neap_peer_intern(). */
};

/* Peers by slot, with a hash index by address (linear probing, at most half full). */
struct neap_peers {
  struct entry **slots;   /* Owned. */
  uint32_t capacity;      /* Of `slots`. */
  uint32_t used;          /* Highest slot ever used, plus 1. */
  uint32_t count;         /* Number of peers in the table. */
  uint32_t *index;        /* Each bucket holds a slot number plus 1 and a tag, or 0. */
  uint32_t index_size;    /* Number of buckets; a power of two. */
  uint64_t next_expiry;   /* No peer outside the view expires before this time. */
  uint64_t last_rank;     /* The highest `rank` of an entry. */
  uint64_t jgroups_until; /* A JGroups member counts as present until this time. */
};

static uint32_t hash(const struct neap_addr *addr)
{
  uint64_t h = (addr->words[0] ^ addr->port) * 0x9e3779b97f4a7c15u;
  h = (h ^ addr->words[1] ^ h >> 29) * 0xbf58476d1ce4e5b9u;
  return (uint32_t)(h >> 32);
}

static uint32_t bucket_for(const struct neap_peer *peer)
{
  return (hash(&peer->addr) & ~(uint32_t)SLOT_MASK) | (peer->slot + 1);
}

static struct entry *entry_in(const struct neap_peers *peers, uint32_t bucket)
{
  return peers->slots[(bucket & SLOT_MASK) - 1];
}

/* Returns the bucket that holds `addr`, or the empty bucket in which it would be inserted. */
static uint32_t *find_bucket(struct neap_peers *peers, const struct neap_addr *addr)
{
  uint32_t h = hash(addr), at = h & (peers->index_size - 1);
  for (uint32_t bucket; (bucket = peers->index[at]); at = (at + 1) & (peers->index_size - 1))
    if ((bucket ^ h) <= SLOT_MASK && neap_addr_equal(&entry_in(peers, bucket)->peer.addr, addr))
      break;
  return &peers->index[at];
}

static void index_build(struct neap_peers *peers, uint32_t size)
{
  free(peers->index);
  peers->index = neap_calloc(size, sizeof *peers->index);
  peers->index_size = size;
  for (uint32_t s = 0; s < peers->used; s++)
    if (peers->slots[s])
      *find_bucket(peers, &peers->slots[s]->peer.addr) = bucket_for(&peers->slots[s]->peer);
}

struct neap_peer *neap_peer_find(struct neap_stack *stack, const struct neap_addr *addr)
{
  uint32_t found = *find_bucket(stack->peers, addr);
  return found ? &entry_in(stack->peers, found)->peer : NULL;
}

/* Returns true if unused peers expire at once. A stack that has names instead of views can meet any
 * number of them in a short time, and its transport holds those whose addresses it has. */
static bool is_crowded(const struct neap_stack *stack)
{
  if (stack->peers->count < PEERS_MAX / 4 * 3) return false;
  return stack->names.required && !stack->layers[stack->count - 1]->view;
}

void neap_peers_collect_if_expired(struct neap_stack *stack)
{
  if (!stack->peers) return;
  if (stack->world->now >= stack->peers->next_expiry || is_crowded(stack))
    stack->collect_due = true;
}

struct neap_peer *neap_peer_intern(struct neap_stack *stack, const struct neap_addr *addr)
{
  struct neap_peers *peers = stack->peers;
  uint32_t *bucket = find_bucket(peers, addr);
  if (*bucket) {
    entry_in(peers, *bucket)->expires_at = stack->world->now + NONMEMBER_TIMEOUT;
    return &entry_in(peers, *bucket)->peer;
  }
  if (addr->kind != NEAP_ADDR_UUID) return NULL;
  /* Start freeing expired peers well before the table is full. */
  if (peers->count >= NEAP_NONMEMBERS_MAX / 2) neap_peers_collect_if_expired(stack);
  uint32_t slot = peers->count == peers->used ? peers->used : 0;
  while (slot < peers->used && peers->slots[slot]) slot++;
  if (slot == PEERS_MAX) return NULL;
  struct entry *entry = neap_calloc(1, sizeof *entry);
  entry->expires_at = stack->world->now + NONMEMBER_TIMEOUT;
  peers->next_expiry = neap_min(peers->next_expiry, entry->expires_at);
  entry->rank = ++peers->last_rank;
  entry->peer.addr = *addr;
  entry->peer.stack = stack;
  entry->peer.slot = slot;
  entry->peer.protocol_version = (uint8_t)neap_addr_protocol_version(addr);
  if (stack->self && entry->peer.protocol_version == NEAP_PROTOCOL_VERSION)
    entry->peer.has_other_stack =
      neap_addr_stack_hash(addr) != neap_addr_stack_hash(&stack->self->addr);
  NEAP_ARRAY_RESERVE(peers->slots, peers->capacity, slot + 1);
  peers->slots[slot] = entry;
  if (slot == peers->used) peers->used++;
  if (++peers->count * 2 > peers->index_size)
    index_build(peers, peers->index_size * 2);
  else
    *bucket = bucket_for(&entry->peer);
  return &entry->peer;
}

/* Chooses between two peers with the same name. A packet from the older one proves nothing, because
 * it may have been delayed. But the order can be wrong for the same reason, and is corrected when
 * only the older one has been heard since the last lookup. */
static struct entry *choose_incarnation(struct neap_stack *stack, struct entry *a, struct entry *b)
{
  if (a->peer.is_foreign != b->peer.is_foreign) return a->peer.is_foreign ? b : a;
  struct entry *newer = a->rank > b->rank ? a : b, *older = newer == a ? b : a;
  if (!newer->peer.heard_at) return older;
  uint64_t looked_up_at = stack->names.next_lookup - NEAP_NAME_LOOKUP_INTERVAL;
  if (newer->peer.heard_at >= looked_up_at || older->peer.heard_at <= looked_up_at) return newer;
  older->rank = ++stack->peers->last_rank;
  return older;
}

struct neap_peer *neap_peer_find_named(struct neap_stack *stack, const char *name)
{
  struct entry *found = NULL;
  if (!strcmp(stack->self->name, name)) return stack->self;
  for (uint32_t s = 0; s < stack->peers->used && name[0]; s++) {
    struct entry *entry = stack->peers->slots[s];
    if (!entry || entry->peer.is_placeholder || strcmp(entry->peer.name, name)) continue;
    if (neap_peer_is_incompatible(&entry->peer)) continue;
    found = found ? choose_incarnation(stack, found, entry) : entry;
  }
  return found ? &found->peer : NULL;
}

void neap_peers_note_jgroups(struct neap_stack *stack)
{
  stack->peers->jgroups_until = stack->world->now + NONMEMBER_TIMEOUT;
}

bool neap_peers_heard_jgroups(const struct neap_stack *stack)
{
  return stack->world->now < stack->peers->jgroups_until;
}

const struct neap_peer *neap_peers_next_heard(const struct neap_stack *stack, uint32_t *slot)
{
  for (const struct neap_peers *peers = stack->peers; *slot < peers->used; ++*slot) {
    const struct neap_peer *peer = peers->slots[*slot] ? &peers->slots[*slot]->peer : NULL;
    if (peer && peer->heard_at && !peer->self && neap_peer_is_neap(peer)) return peer;
  }
  return NULL;
}

bool neap_peers_heard_stranger(const struct neap_layer *layer)
{
  const struct neap_peer *peer;
  for (uint32_t slot = 0; (peer = neap_peers_next_heard(layer->stack, &slot)); slot++)
    if (!neap_peer_is_incompatible(peer) && !neap_peer_state_find(layer, peer)) return true;
  return false;
}

void neap_peer_unref(struct neap_peer *peer)
{
  if (!peer) return;
  NEAP_ASSERT(peer->refs);
  if (!--peer->refs) neap_peers_collect_if_expired(peer->stack);
}

bool neap_peer_is_newer(const struct neap_peer *a, const struct neap_peer *b)
{
  if (a->was_admitted != b->was_admitted) return a->was_admitted;
  if (!a->was_admitted && !a->heard_at != !b->heard_at) return a->heard_at != 0;
  if (a->arrival != b->arrival) return a->arrival > b->arrival;
  return neap_addr_compare(&a->addr, &b->addr) > 0;
}

bool neap_peer_has_name(const struct neap_peer *peer, const char *name)
{
  char text[NEAP_ADDR_TEXT];
  return !strcmp(peer->name, name) || !strcmp(neap_addr_text(&peer->addr, text), name);
}

const char *neap_peer_text(const struct neap_peer *peer, char *text)
{
  if (!peer->name[0]) return neap_addr_text(&peer->addr, text);
  struct neap_text name = neap_text_of(text, NEAP_ADDR_TEXT);
  neap_text_add_bytes(&name, peer->name, strlen(peer->name));
  return text;
}

void neap_peer_set_name(struct neap_peer *peer, const char *name, uint32_t len)
{
  if (len >= NEAP_NAME_MAX) {
    len = NEAP_NAME_MAX - 1;
    while (len && ((uint8_t)name[len] & 0xc0) == 0x80) len--; /* Do not split a UTF-8 sequence. */
  }
  memcpy(peer->name, name, len);
  peer->name[len] = 0;
}

const char *neap_peer_ip(const struct neap_peer *peer, char *text)
{
  char with_port[NEAP_ADDR_TEXT];
  if (!peer->physical_addr.size) return NULL;
  neap_addr_text(&peer->physical_addr, with_port);
  int brackets = with_port[0] == '[';
  int len = (int)(strrchr(with_port, ':') - with_port) - 2 * brackets;
  snprintf(text, NEAP_ADDR_TEXT, "%.*s", len, with_port + brackets);
  return text;
}

const char *neap_peer_metadata(const struct neap_peer *peer)
{
  return neap_addr_has_metadata(&peer->addr) ? peer->metadata : "";
}

void neap_peer_set_metadata(struct neap_peer *peer, struct neap_slice metadata)
{
  NEAP_ASSERT(!peer->metadata && metadata.len && metadata.len <= NEAP_METADATA_LEN_MAX);
  peer->metadata = neap_calloc(1, metadata.len + 1);
  memcpy(peer->metadata, metadata.at, metadata.len);
  peer->metadata_len = (uint16_t)metadata.len;
}

void neap_peer_set_departure(struct neap_peer *peer, const char *reason)
{
  free(peer->departure);
  peer->departure = reason && *reason ? neap_strdup(reason) : NULL;
}

void neap_peer_set_stack_difference(struct neap_peer *peer, const char *text)
{
  free(peer->stack_difference);
  peer->stack_difference = neap_strdup(text);
}

/* ---- Per-peer layer state ---- */

void *neap_peer_state_create(struct neap_layer *layer, struct neap_peer *peer)
{
  NEAP_ASSERT(layer->class->peer_size);
  if (peer->slot >= layer->peers_capacity) {
    uint32_t capacity = layer->peers_capacity ? layer->peers_capacity : 8;
    while (capacity <= peer->slot) capacity *= 2;
    layer->peers = neap_realloc(layer->peers, capacity * sizeof *layer->peers);
    layer->held = neap_realloc(layer->held, (capacity + 63) / 64 * sizeof *layer->held);
    for (uint32_t s = layer->peers_capacity; s < capacity; s++) layer->peers[s] = NULL;
    for (uint32_t w = (layer->peers_capacity + 63) / 64; w < (capacity + 63) / 64; w++)
      layer->held[w] = 0;
    layer->peers_capacity = capacity;
  }
  if (!layer->peers[peer->slot]) {
    layer->peers[peer->slot] = neap_calloc(1, layer->class->peer_size);
  }
  return layer->peers[peer->slot];
}

void *neap_peer_next(const struct neap_layer *layer, uint32_t *slot)
{
  while (*slot < layer->peers_capacity && !layer->peers[*slot]) ++*slot;
  return *slot < layer->peers_capacity ? layer->peers[*slot] : NULL;
}

static bool is_held(const struct neap_layer *layer, uint32_t slot)
{
  return slot < layer->peers_capacity && (layer->held[slot / 64] >> (slot % 64) & 1);
}

void neap_peer_hold(struct neap_layer *layer, struct neap_peer *peer)
{
  neap_peer_state(layer, peer);
  layer->held[peer->slot / 64] |= (uint64_t)1 << (peer->slot % 64);
}

void neap_peer_release(struct neap_layer *layer, struct neap_peer *peer)
{
  if (!is_held(layer, peer->slot)) return;
  layer->held[peer->slot / 64] &= ~((uint64_t)1 << (peer->slot % 64));
  neap_peers_collect_if_expired(layer->stack);
  neap_stack_ready(layer->stack);
}

/* ---- Lifecycle ---- */

void neap_peers_open(struct neap_stack *stack)
{
  stack->peers = neap_calloc(1, sizeof *stack->peers);
  index_build(stack->peers, INDEX_MIN);
}

static bool in_some_view(const struct neap_stack *stack, const struct neap_peer *peer)
{
  const struct neap_view *checked = NULL;
  for (uint32_t i = 0; i < stack->count; i++) {
    const struct neap_view *view = stack->layers[i]->view;
    if (view == checked) continue; /* Adjacent layers usually have the same view. */
    checked = view;
    if (neap_in_view(view, peer)) return true;
  }
  return neap_in_view(stack->view, peer);
}

static bool is_in_use(const struct neap_stack *stack, const struct neap_peer *peer)
{
  for (uint32_t i = 0; i < stack->count; i++)
    if (is_held(stack->layers[i], peer->slot)) return true;
  return peer->refs;
}

static void state_free(struct neap_layer *layer, struct neap_peer *peer)
{
  void *state = neap_peer_state_find(layer, peer);
  if (!state) return;
  if (layer->class->peer_gone) layer->class->peer_gone(layer, peer, state);
  layer->peers[peer->slot] = NULL;
  layer->held[peer->slot / 64] &= ~((uint64_t)1 << (peer->slot % 64));
  free(state);
}

static void entry_free(struct entry *entry)
{
  free(entry->peer.departure);
  free(entry->peer.stack_difference);
  free(entry->peer.metadata);
  free(entry);
}

static void peer_free(struct neap_stack *stack, struct entry *entry)
{
  struct neap_peers *peers = stack->peers;
  peers->slots[entry->peer.slot] = NULL;
  peers->count--;
  uint32_t gate = entry->peer.slot + 1;
  if (gate < stack->gate.capacity) {
    free(stack->gate.classes[gate]);
    stack->gate.classes[gate] = NULL;
  }
  if (stack->owner) stack->owner->ops->peer_freed(stack->owner, &entry->peer);
  entry_free(entry);
  index_build(peers, peers->index_size);
}

void neap_peers_collect(struct neap_stack *stack)
{
  struct neap_peers *peers = stack->peers;
  uint64_t now = stack->world->now;
  bool needs_space = is_crowded(stack);
  stack->collect_due = false;
  peers->next_expiry = UINT64_MAX;
  for (uint32_t s = 0; s < peers->used; s++) {
    struct entry *entry = peers->slots[s];
    if (!entry || entry->peer.self) continue;
    if (in_some_view(stack, &entry->peer)) {
      entry->peer.was_member = true;
      continue;
    }
    /* A member expires as soon as it leaves. If it is heard again, it is like any non-member. */
    if (entry->peer.was_member) entry->expires_at = now;
    entry->peer.was_member = false;
    peers->next_expiry = neap_min(peers->next_expiry, entry->expires_at);
    if (now < entry->expires_at && (!needs_space || is_in_use(stack, &entry->peer))) continue;
    for (uint32_t i = 0; i < stack->count; i++)
      if (!is_held(stack->layers[i], s)) state_free(stack->layers[i], &entry->peer);
    if (!is_in_use(stack, &entry->peer)) peer_free(stack, entry);
  }
}

void neap_peers_close(struct neap_stack *stack)
{
  struct neap_peers *peers = stack->peers;
  for (uint32_t s = 0; s < peers->used; s++) {
    if (!peers->slots[s]) continue;
    for (uint32_t i = 0; i < stack->count; i++)
      state_free(stack->layers[i], &peers->slots[s]->peer);
  }
}

void neap_peers_remove_layer(struct neap_layer *layer)
{
  struct neap_stack *stack = layer->stack;
  for (uint32_t s = 0; s < stack->peers->used; s++) {
    if (!stack->peers->slots[s]) continue;
    state_free(layer, &stack->peers->slots[s]->peer);
    neap_gate_clear_limit(layer, &stack->peers->slots[s]->peer);
  }
  neap_gate_clear_limit(layer, NULL);
  if (layer->gate_owner) stack->gate.owners[layer->gate_owner - 1] = NULL;
  stack->collect_due = true;
}

void neap_peers_free(struct neap_stack *stack)
{
  struct neap_peers *peers = stack->peers;
  for (uint32_t s = 0; s < peers->used; s++)
    if (peers->slots[s]) entry_free(peers->slots[s]);
  free(peers->slots);
  free(peers->index);
  free(peers);
  stack->peers = NULL;
}
